//! The handle through which the server sends requests to a running node, and learns when it stops.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use futures_util::FutureExt as _;
use sprawl_core::broker::log::PublishRequest;
use sprawl_core::broker::request::{
    LocalRequest, Request, Response, Routed, entry_partition, entry_shard,
};
use sprawl_core::broker::status::ShardStatus;
use sprawl_core::cluster::consensus::RaftStatus;
use sprawl_core::cluster::control::HANDOVER_TIMEOUT;
use sprawl_core::cluster::creation::CreationPolicy;
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
pub use sprawl_core::cluster::gossip::PeerLatency;
use sprawl_core::cluster::metadata::View;
use sprawl_core::error::Refused;
use sprawl_core::ids::{ChangeIndex, PartitionId, ShardId, shard_of};
use sprawl_core::level::OLDEST_LEVEL;
use sprawl_core::small_limits::Limit;
use sprawl_core::streams::Extensions;
use sprawl_core::time::WallTime;
use tokio::sync::{mpsc, oneshot};

use crate::archive::ArchiveClient;
use crate::archive::backups::{BackupStore, LocationError};
use crate::call::ExitReason;
use crate::call::{Call, ShardSenders, describe, enqueue};
use crate::cluster_time::ClusterTime;
use crate::data_dir::Identity;
use crate::dead_letter_link::DeadLetterLink;
use crate::driver::tasks::ExtensionSlot;
use crate::entry_pins::EntryPins;
use crate::key_compaction::KeyCompactor;
use crate::keyring::{EncryptionError, Keyring};
use crate::membership::Membership;
use crate::monitoring::MonitorLink;
use crate::partition_stats::PartitionStats;
use crate::peer::Counters;
use crate::reclaim::{ReclaimProgress, Reclaimer};
use crate::storage::StorageStats;
use crate::sync::watch::WatchReceiver;

/// Maximum number of requests queued for one state machine. Further requests are rejected.
pub(crate) const INBOX_REQUESTS_MAX: Limit<usize> =
    Limit::new(16_384, "queued-requests", &[32, 64]);

/// Interval at which a starting node checks whether it is serving the partitions that it leads.
const SETTLED_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A handle to a running node, used by the server to serve clients. Clones refer to the same node.
#[derive(Clone, Debug)]
pub struct NodeHandle {
    pub(crate) identity: Arc<Identity>,
    pub(crate) view: Arc<RwLock<Arc<View>>>,
    pub(crate) view_version: WatchReceiver<ChangeIndex>,
    pub(crate) time: ClusterTime,
    pub(crate) extensions: ExtensionSlot,
    pub(crate) control: mpsc::Sender<Call<ControlRequest, ControlResponse>>,
    pub(crate) shards: ShardSenders,
    pub(crate) pins: EntryPins,
    pub(crate) stats: mpsc::Sender<Call<Vec<PartitionId>, Vec<PartitionStats>>>,
    pub(crate) monitor: MonitorLink,
    pub(crate) inspectors: Arc<crate::inspect::Inspectors>,
    pub(crate) scrubber: Arc<crate::scrubber::Scrubber>,
    pub(crate) dead_letters: Arc<[DeadLetterLink]>,
    pub(crate) raft_status: WatchReceiver<RaftStatus>,
    pub(crate) wait_reason: WatchReceiver<Option<String>>,
    pub(crate) membership: WatchReceiver<Arc<Membership>>,
    pub(crate) latencies: WatchReceiver<Arc<[PeerLatency]>>,
    pub(crate) foreign_seeds: WatchReceiver<BTreeSet<std::net::SocketAddr>>,
    pub(crate) traffic: Arc<Counters>,
    pub(crate) router: crate::peer::RouterLink,
    pub(crate) reclaimer: Reclaimer,
    pub(crate) disk_wait: crate::writer::DiskWait,
    pub(crate) archive: Option<ArchiveClient>,
    pub(crate) keyring: Option<Keyring>,
    pub(crate) creation: CreationPolicy,
    pub(crate) stop: mpsc::Sender<()>,
    pub(crate) ended: WatchReceiver<Option<ExitReason>>,
}

impl NodeHandle {
    /// Provides the message formats and custom functions of SQL jobs, which wait for them. Only
    /// the first call has an effect.
    pub fn set_extensions(&self, extensions: Arc<dyn Extensions>) {
        self.extensions.get_or_init(|| extensions);
    }

    /// Waits for a view whose version is above `version`.
    pub async fn view_after(&self, version: ChangeIndex) -> Arc<View> {
        self.view_version.clone().wait_for(|newest| *newest > version).await;
        self.view()
    }

    /// The time for which the oldest unfinished write or sync has waited for the disk.
    #[must_use]
    pub fn disk_wait(&self) -> Duration {
        self.disk_wait.longest()
    }

    /// The node's estimate of cluster time.
    #[must_use]
    pub fn cluster_time(&self) -> WallTime {
        self.time.now()
    }

    /// The node's identity.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The node's latest view of the metadata.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        self.view.read().unwrap_or_else(std::sync::PoisonError::into_inner).clone()
    }

    /// The status of the metadata Raft group, as seen by this node.
    #[must_use]
    pub fn group(&self) -> RaftStatus {
        self.raft_status.get()
    }

    /// The reason why the node has not joined a cluster yet, or `None` once it has.
    #[must_use]
    pub fn waits(&self) -> Option<String> {
        self.wait_reason.get()
    }

    /// The gossip membership, as seen by this node.
    #[must_use]
    pub fn membership(&self) -> Arc<Membership> {
        self.membership.get()
    }

    /// The measured latency to every other member, sorted by disk id. Up to a few seconds old.
    #[must_use]
    pub fn peer_latencies(&self) -> Vec<PeerLatency> {
        self.latencies.get().to_vec()
    }

    /// The seeds that belong to another cluster.
    #[must_use]
    pub fn foreign_seeds(&self) -> BTreeSet<std::net::SocketAddr> {
        self.foreign_seeds.get()
    }

    /// The peers whose direct link is broken, each with the member that relays to it.
    #[must_use]
    pub fn broken_links(&self) -> Vec<(std::net::SocketAddr, std::net::SocketAddr)> {
        self.router.relays.get().iter().map(|(to, relay)| (*to, *relay)).collect()
    }

    /// The counters of the peer network.
    #[must_use]
    pub fn traffic(&self) -> &Counters {
        &self.traffic
    }

    /// The handles on the dead letters of each shard.
    #[must_use]
    pub fn dead_letter_links(&self) -> &[DeadLetterLink] {
        &self.dead_letters
    }

    /// The interface for sampling this node, and for calling the monitors of others.
    #[must_use]
    pub fn monitor(&self) -> &MonitorLink {
        &self.monitor
    }

    /// The node's limits on creating topics and subscriptions.
    #[must_use]
    pub fn creation_policy(&self) -> CreationPolicy {
        self.creation
    }

    /// The client for the object store, if one is configured.
    #[must_use]
    pub fn archive(&self) -> Option<&ArchiveClient> {
        self.archive.as_ref()
    }

    /// The keys for encryption at rest, if it is on.
    #[must_use]
    pub fn encryption(&self) -> Option<&Keyring> {
        self.keyring.as_ref()
    }

    /// Reloads the root keys, and creates new keys for later writes and uploads. Other root keys
    /// than this node's no longer unwrap the keys in the object store afterwards.
    ///
    /// # Errors
    ///
    /// Fails if a key cannot be read or stored. All data stays readable.
    pub async fn rotate_encryption_keys(&self) -> Result<(), EncryptionError> {
        let keyring = self.keyring.as_ref().ok_or(EncryptionError::Disabled)?;
        #[cfg(not(madsim))]
        keyring.reload().await?;
        // The archive comes first, so that retries during its outage do not use up data keys.
        if let Some(archive) = &self.archive {
            let rotated = archive.rotate_key().await;
            rotated.map_err(|error| EncryptionError::Archive(error.to_string()))?;
        }
        if let Ok(backups) = self.backup_store(None) {
            let rotated = backups.rotate_keys(self.view().cluster).await;
            rotated.map_err(|error| EncryptionError::Archive(error.to_string()))?;
        }
        keyring.rotate_data_key().await
    }

    /// Opens the backups in a bucket (`s3://BUCKET/PREFIX`), in a folder, or by default in the
    /// cluster's object store.
    ///
    /// # Errors
    ///
    /// Fails if the location is malformed, or if this node cannot use it.
    pub fn backup_store(&self, location: Option<&str>) -> Result<BackupStore, LocationError> {
        BackupStore::open(location, self.archive.as_ref(), self.keyring.clone(), &self.view)
    }

    /// Requests that this node's files be rewritten without deleted entries, after compacting by
    /// key the partitions that do so without an object store. Returns the request's number. The
    /// compaction is done when `ReclaimProgress::completed` reaches that number.
    #[must_use]
    pub fn compact(&self) -> u64 {
        let view = self.view.clone();
        let shards = self.shards.clone();
        KeyCompactor { disk: self.identity.disk, view, shards }.compact(&self.reclaimer)
    }

    /// The progress of compaction.
    #[must_use]
    pub fn reclaimed(&self) -> ReclaimProgress {
        self.reclaimer.progress()
    }

    /// The statistics of the segment files. `None` if the storage has none, or is closed.
    #[must_use]
    pub fn storage_stats(&self) -> Option<StorageStats> {
        self.reclaimer.storage_stats()
    }

    /// Waits until the node is registered and serves all partitions that it leads. Returns `false`
    /// if the node stops or `wait` elapses first.
    pub async fn settled(&self, wait: Duration) -> bool {
        let settled = async {
            while !self.is_serving_led_partitions().await {
                if self.ended.get().is_some() {
                    return false;
                }
                tokio::time::sleep(SETTLED_POLL_INTERVAL).await;
            }
            true
        };
        tokio::time::timeout(wait, settled).await.unwrap_or(false)
    }

    async fn is_serving_led_partitions(&self) -> bool {
        let view = self.view();
        let me = &self.identity;
        if !view.nodes.has_registered(me.disk, me.boot) || view.level < OLDEST_LEVEL {
            return false;
        }
        let Some(shards) = self.describe().await else { return false };
        let partitions = shards.iter().flat_map(|shard| &shard.partitions);
        let serving: BTreeSet<PartitionId> =
            partitions.filter(|status| status.serving).map(|status| status.partition).collect();
        let led = view.partitions.values().filter(|partition| partition.leader == me.disk);
        led.map(|partition| partition.id).all(|id| serving.contains(&id))
    }

    /// Sends a request to the data plane. Always returns a response: `Refused` if the inbox is
    /// full, and `Unknown` if the node stops meanwhile.
    ///
    /// The request is enqueued when the future is first polled. Publishes of one source and topic
    /// that share a key or producer are stored in the order in which they were enqueued. After a
    /// key range has moved, a producer's messages keep that order only within each key.
    pub async fn request(&self, request: Request) -> Response {
        self.submit(request).await
    }

    /// Like [`Self::request`], but enqueues the request at once. The future then need not hold it,
    /// and is much smaller.
    pub fn submit(&self, request: Request) -> impl Future<Output = Response> + use<> {
        let view = self.view();
        // Publishes to a topic that does not exist yet enter at shard 0. The pin is held until the
        // response, so that later ordered publishes enter there too and cannot overtake.
        let pinned = if let Request::Publish(submission) = &request {
            self.pins.pin(&view, std::slice::from_ref(submission))
        } else if let Request::PublishBatch(items, _) = &request {
            self.pins.pin(&view, items)
        } else {
            None
        };
        let entry = match pinned {
            Some(_) => ShardId(0),
            None => entry_shard(&view, self.shard_count(), &request),
        };
        enqueue(&self.shards, entry, request).inspect(move |_| drop(pinned))
    }

    /// Sends a request to partitions that this node leads. Unlike [`Self::request`], it enqueues
    /// the request at once, so requests to one partition run in the order of the calls.
    pub fn submit_local(&self, request: LocalRequest) -> impl Future<Output = Response> + use<> {
        let shard = request.partition().map(|partition| self.shard_of(partition));
        enqueue(&self.shards, shard.unwrap_or_default(), Request::Local(Box::new(request)))
    }

    /// The shard that hosts a partition on this node.
    #[must_use]
    pub fn shard_of(&self, partition: PartitionId) -> ShardId {
        shard_of(partition, self.shard_count())
    }

    /// The number of shards.
    #[must_use]
    pub fn shard_count(&self) -> u16 {
        u16::try_from(self.shards.len()).expect("the shard count fits in u16")
    }

    /// Publishes a batch, sending each message to the shard of its partition. Returns one response
    /// per message, in order.
    pub async fn publish_batch(&self, mut items: Vec<PublishRequest>) -> Vec<Response> {
        let count = items.len();
        if count == 1 {
            // Only a single publish can share a pack with those of other requests.
            let response = self.submit(Request::Publish(items.swap_remove(0)));
            return vec![response.await];
        }

        let view = self.view();
        let pinned = self.pins.pin(&view, &items);
        let routed = Routed::by(&view, &items);
        // The previous entry partition and its shard, which takes a hash to compute.
        let mut previous = (None, ShardId(0));
        let entries = items.iter().zip(&routed.partitions).map(|(item, partition)| {
            // The entry shard does not depend on leaders or moves, so that the order is kept.
            let is_pinned = pinned.as_ref().is_some_and(|pinned| pinned.holds(&item.topic));
            let entry = if is_pinned { None } else { entry_partition(&view, item).or(*partition) };
            if entry != previous.0 {
                previous = (entry, entry.map_or(ShardId(0), |id| self.shard_of(id)));
            }
            previous.1
        });
        let entries: Vec<ShardId> = entries.collect();
        if let Some(&first) = entries.first()
            && entries.iter().all(|entry| *entry == first)
        {
            let response = enqueue(&self.shards, first, Request::PublishBatch(items, routed));
            return outcomes_of(response.await, count);
        }

        let empty_routing = Routed { version: routed.version, partitions: Vec::new() };
        let mut parts = vec![(Vec::new(), empty_routing); self.shards.len()];
        for ((item, partition), entry) in items.into_iter().zip(routed.partitions).zip(&entries) {
            let (part, routed) = &mut parts[usize::from(entry.0)];
            part.push(item);
            routed.partitions.push(partition);
        }
        // Enqueue all parts before awaiting the first response.
        let pending = (0..).map(ShardId).zip(parts).map(|(entry, (part, routed))| {
            let count = part.len();
            let request = (count > 0).then(|| Request::PublishBatch(part, routed));
            request.map(|request| (enqueue(&self.shards, entry, request), count))
        });
        let mut outcomes = Vec::with_capacity(self.shards.len());
        for part in pending.collect::<Vec<_>>() {
            let of_part = match part {
                Some((response, count)) => outcomes_of(response.await, count),
                None => Vec::new(),
            };
            outcomes.push(of_part.into_iter());
        }
        let next_of = |entry: &ShardId| outcomes[usize::from(entry.0)].next();
        entries.iter().map(next_of).map(|outcome| outcome.unwrap_or(Response::Unknown)).collect()
    }

    /// Sends a request to the control plane.
    pub async fn control(&self, request: ControlRequest) -> ControlResponse {
        let (reply, pending_response) = oneshot::channel();
        match self.control.try_send(Call { request, reply }) {
            Ok(()) => pending_response.await.unwrap_or(ControlResponse::Unknown),
            Err(mpsc::error::TrySendError::Full(_)) => {
                ControlResponse::Refused(Refused::Overloaded("too many requests are waiting"))
            }
            Err(mpsc::error::TrySendError::Closed(_)) => {
                ControlResponse::Refused(Refused::NotReady)
            }
        }
    }

    /// Returns the status of each shard, or `None` if a shard has stopped or is overloaded.
    pub async fn describe(&self) -> Option<Vec<ShardStatus>> {
        describe(&self.shards).await
    }

    /// Returns the bytes that each replica has on disk, or `None` if the node has stopped.
    pub async fn replica_sizes(&self) -> Option<Vec<(PartitionId, u64)>> {
        let mut all = Vec::new();
        for shard in &self.inspectors.shards {
            all.extend(shard.run(|shard, _| shard.partitions().replica_sizes()).await?);
        }
        Some(all)
    }

    /// Returns partition statistics: from each partition's leader if it responds within a second,
    /// otherwise from this node's replica. Returns `None` in the same cases as
    /// [`NodeHandle::describe`].
    pub async fn figures(
        &self,
        of: Vec<PartitionId>,
    ) -> Option<BTreeMap<PartitionId, PartitionStats>> {
        let (reply, pending_response) = oneshot::channel();
        // If the collector's queue is full, only local replicas are reported.
        let enqueued = self.stats.try_send(Call { request: of, reply }).is_ok();
        let shards = self.describe().await?;
        let own =
            shards.iter().flat_map(|shard| &shard.partitions).map(PartitionStats::from_status);
        let mut all: BTreeMap<_, _> = own.map(|one| (one.partition, one)).collect();
        let others = if enqueued { pending_response.await.unwrap_or_default() } else { Vec::new() };
        for one in others {
            all.insert(one.partition, one);
        }
        Some(all)
    }

    /// Performs a controlled shutdown, and returns once the node has stopped.
    ///
    /// Leadership is handed over as far as possible within a short timeout. Pending writes are
    /// synced and acknowledged. The outcome of other requests is unknown.
    pub async fn shutdown(&self) -> ExitReason {
        // The node stops whatever the outcome. Failure detection covers partitions that were not
        // handed over.
        let handover = self.control(ControlRequest::Shutdown);
        let _ = tokio::time::timeout(HANDOVER_TIMEOUT * 2, handover).await;
        // An error means that the node has already stopped; `ended` returns the reason.
        let _ = self.stop.send(()).await;
        self.ended().await
    }

    /// Waits until the node has stopped, and returns the reason.
    pub async fn ended(&self) -> ExitReason {
        let mut ended = self.ended.clone();
        let reason = ended.wait_for(Option::is_some).await;
        reason.expect("wait_for returns only once a reason is set")
    }
}

/// Returns the outcome of each of the `count` messages of a batch, also if it failed as a whole.
fn outcomes_of(response: Response, count: usize) -> Vec<Response> {
    if let Response::Batch(outcomes) = response { outcomes } else { vec![response; count] }
}
