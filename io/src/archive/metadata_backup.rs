//! Backs up the cluster metadata (topics, their configuration, subscriptions) to the object store.
//!
//! With the backup and the partition states, a bucket holds all that another cluster needs to
//! restore topics.
//!
//! A restore finds a partition only through the backup. So a node uploads a partition's state only
//! after it has uploaded a backup that knows the partition (rule O5).
//!
//! *Without it:* the Raft leader's next upload is seconds away, or never comes because that node
//! cannot reach the store. The cluster is lost, and nothing names the messages that it archived.

use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use sprawl_core::cluster::consensus::RaftStatus;
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::metadata::{Pins, View};
use sprawl_core::cluster::remote::StoreMark;
use sprawl_core::ids::{Boot, ClusterId, DiskId, PartitionId};
use tokio::sync::{mpsc, oneshot};

use super::gc::GarbageCollector;
use super::objects::ObjectError;
use super::{ArchiveClient, ArchiveError, Superseded};
use crate::call::{Call, ExitReason};
use crate::sync::watch::WatchReceiver;

/// Interval between checks that the metadata backup is current. A shorter interval applies until
/// the cluster has chosen its object store.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const INITIAL_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Number of checks after which a Raft follower proposes its own object store as the cluster's, in
/// case the leader has none configured.
const FOLLOWER_CHECKS_MAX: u32 = 40;

/// The name prefix of a cluster's metadata backups.
pub(super) fn prefix(cluster: ClusterId) -> String {
    format!("{cluster}/metadata/")
}

/// The partitions that this node has backed up the metadata of.
#[derive(Debug, Default)]
pub(super) struct BackedUpPartitions {
    /// The store and the highest partition id of the last upload. Partition ids only rise.
    last_upload: Mutex<Option<(StoreMark, PartitionId)>>,
    /// Held during an upload that a partition waits for, so that new partitions share one.
    turn: tokio::sync::Mutex<()>,
}

impl BackedUpPartitions {
    fn contains(&self, store: Option<StoreMark>, partition: PartitionId) -> bool {
        let last_upload = *self.last_upload.lock().unwrap_or_else(PoisonError::into_inner);
        last_upload.is_some_and(|(marker, last_id)| Some(marker) == store && partition <= last_id)
    }

    fn on_upload(&self, view: &View) {
        let upload = view.store.map(|marker| (marker, view.partitions.last_id()));
        *self.last_upload.lock().unwrap_or_else(PoisonError::into_inner) = upload;
    }
}

/// Background task that maintains this node's marker in the object store.
///
/// On the leader of the metadata Raft group, it also proposes the cluster's object store, and
/// uploads the metadata whenever topics, subscriptions or settings change, except for the pins of
/// load balancing. A version has the same content on every node, and the highest version wins.
pub(crate) struct MetadataUploader {
    pub(crate) client: ArchiveClient,
    /// This node's disk and current boot.
    pub(crate) node: (DiskId, Boot),
    pub(crate) view: Arc<RwLock<Arc<View>>>,
    pub(crate) raft_status: WatchReceiver<RaftStatus>,
    pub(crate) control: mpsc::Sender<Call<ControlRequest, ControlResponse>>,
    pub(crate) stopped: WatchReceiver<Option<ExitReason>>,
}

impl MetadataUploader {
    /// Runs until the node stops.
    pub(crate) async fn run(mut self) {
        let mut uploaded: Option<Arc<View>> = None;
        let mut collector = GarbageCollector::default();
        let mut interval = INITIAL_CHECK_INTERVAL;
        let mut checks = 0;
        loop {
            tokio::select! {
                biased;
                _ = self.stopped.wait_for(Option::is_some) => return,
                () = tokio::time::sleep(interval) => {}
            }
            let view = self.view.read().unwrap_or_else(PoisonError::into_inner).clone();
            let is_same = uploaded.as_ref().is_some_and(|uploaded| {
                uploaded.topics.ptr_eq(&view.topics)
                    && uploaded.subscriptions.ptr_eq(&view.subscriptions)
                    && Pins::are_other_settings_equal(uploaded, &view)
                    && uploaded.store == view.store
            });
            let Some(cluster) = view.cluster else { continue };
            let is_leader = self.raft_status.get().is_leader_ready;
            if view.store.is_none() {
                checks += 1;
                interval = INITIAL_CHECK_INTERVAL;
                if (is_leader || checks > FOLLOWER_CHECKS_MAX)
                    && let Err(error) = self.propose_store().await
                {
                    tracing::warn!(%error, "failed to commit the cluster's object store; will \
                         retry");
                    interval = CHECK_INTERVAL;
                }
                continue;
            }
            interval = CHECK_INTERVAL;
            // Write nothing to a store that is not the cluster's.
            if self.client.check_store_cached(cluster).await.is_err() {
                continue;
            }
            if let Err(error) = self.ensure_node_marker(cluster).await {
                tracing::warn!(%error, "failed to write the node marker to the object store; \
                     will retry");
            }
            if !is_leader {
                continue;
            }
            if !is_same {
                match self.client.upload_metadata(cluster, &view).await {
                    Ok(()) => uploaded = Some(view.clone()),
                    Err(error) => {
                        tracing::warn!(%error, "failed to upload the metadata backup; will retry")
                    }
                }
            }
            // Collect one partition per pass, so that metadata uploads are not delayed.
            collector.collect(&self.client, cluster, &view).await;
        }
    }

    /// Writes the node marker for this boot if it is missing.
    async fn ensure_node_marker(&self, cluster: ClusterId) -> Result<(), ArchiveError> {
        let (disk, boot) = self.node;
        match self.client.find_unmarked_node(cluster, &[self.node]).await? {
            Some(_) => self.client.write_node_marker(cluster, disk, boot).await,
            None => Ok(()),
        }
    }

    /// Proposes this node's object store as the cluster's.
    async fn propose_store(&self) -> Result<(), ArchiveError> {
        let (disk, boot) = self.node;
        let Some(request) = self.client.mark_store(disk, boot).await? else { return Ok(()) };
        let (answer, response) = oneshot::channel();
        // Any outcome other than a rejection shows up in the metadata.
        if self.control.send(Call { request, reply: answer }).await.is_ok()
            && let Ok(ControlResponse::Refused(reason)) = response.await
        {
            return Err(ArchiveError::StoreRefused(reason));
        }
        Ok(())
    }
}

impl ArchiveClient {
    /// Uploads the metadata and deletes older backups.
    ///
    /// # Errors
    ///
    /// Fails if the object store is unavailable, or is not the cluster's.
    pub async fn upload_metadata(&self, cluster: ClusterId, view: &View) -> Result<(), String> {
        self.back_up_metadata(cluster, view).await.map_err(|error| error.to_string())
    }

    /// Uploads the metadata, unless this node has already uploaded a version that knows
    /// `partition` to the cluster's current store.
    pub(super) async fn ensure_metadata_of(
        &self,
        cluster: ClusterId,
        partition: PartitionId,
    ) -> Result<(), ArchiveError> {
        if self.backed_up.contains(self.view().store, partition) {
            return Ok(());
        }
        let _turn = self.backed_up.turn.lock().await;
        // This view is at least as new as that of the shard which leads the partition.
        let view = self.view();
        if self.backed_up.contains(view.store, partition) {
            return Ok(());
        }
        self.back_up_metadata(cluster, &view).await
    }

    /// Does the work of [`upload_metadata`](Self::upload_metadata), with a typed error.
    async fn back_up_metadata(&self, cluster: ClusterId, view: &View) -> Result<(), ArchiveError> {
        // Backups made after an unsafe recovery must outrank those of the nodes that were left
        // behind.
        let version = (view.partitions.successions() << 48) + view.version.0;
        let prefix = prefix(cluster);
        let snapshot = view.snapshot();
        let name = format!("{prefix}{version:016x}");
        let older = Superseded::From(prefix.clone());
        let replaced = self.replace(cluster, &prefix, &name, snapshot.into(), older).await;
        // Another node may replace this version with a newer one before it is read back.
        let has_vanished =
            matches!(replaced, Err(ArchiveError::Upload { error: ObjectError::Absent, .. }));
        let is_superseded = has_vanished && self.has_newer_metadata(cluster, &name).await?;
        if !is_superseded {
            replaced?;
        }
        self.backed_up.on_upload(view);
        Ok(())
    }

    /// Whether the cluster's store has a backup that outranks the one with this name.
    async fn has_newer_metadata(
        &self,
        cluster: ClusterId,
        name: &str,
    ) -> Result<bool, ArchiveError> {
        let names = self.list_all(&prefix(cluster)).await.map_err(ArchiveError::Request)?;
        // The listing may be that of a store which was swapped in meanwhile.
        self.check_store(cluster).await?;
        Ok(names.last().is_some_and(|newest| newest.as_str() > name))
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::fs;
    use std::net::SocketAddr;
    use std::path::Path;

    use bytes::Bytes;
    use sprawl_core::broker::ArchiveOptions;
    use sprawl_core::broker::event::ArchiveWork;
    use sprawl_core::cluster::metadata::{CAPACITY_NORMAL, Change, FEATURE_LEVEL, Registration};
    use sprawl_core::cluster::remote::{Origin, RemotePartition};
    use sprawl_core::ids::{ChangeIndex, EntryIndex, Epoch, TopicName};

    use super::*;
    use crate::archive::Archive;
    use crate::archive::folder::Folder;
    use crate::storage::sample;

    const CLUSTER: ClusterId = ClusterId(7);
    const DISK: DiskId = DiskId(1);

    /// Returns the client of a single node that has no `MetadataUploader`.
    async fn client(bucket: &Path) -> ArchiveClient {
        let objects = Arc::new(Folder::open(bucket).expect("open folder"));
        let archive = Archive { objects, options: ArchiveOptions::default() };
        let client = ArchiveClient::new(archive, None, Arc::default());
        let address = SocketAddr::from(([127, 0, 0, 1], 7946));
        let registration = Registration {
            disk: DISK,
            boot: Boot(1),
            run: 1,
            name: "a".to_owned(),
            address,
            http: address,
            zone: String::new(),
            capacity: CAPACITY_NORMAL,
            level: FEATURE_LEVEL,
            clean: true,
        };
        apply(&client, &Change::Bootstrap { cluster: CLUSTER });
        apply(&client, &Change::Register(registration));
        apply(&client, &Change::Raise { level: FEATURE_LEVEL });
        adopt_store(&client).await;
        client
    }

    fn apply(client: &ArchiveClient, change: &Change) {
        let mut view = View::clone(&client.view());
        let index = ChangeIndex(view.version.0 + 1);
        view.apply(index, change);
        *client.view.write().expect("the lock is not poisoned") = Arc::new(view);
    }

    async fn adopt_store(client: &ArchiveClient) {
        let request = client.mark_store(DISK, Boot(1)).await.expect("the marker is written");
        let Some(ControlRequest::SetObjectStore { store, instead_of }) = request else {
            panic!("the store is already the cluster's");
        };
        apply(client, &Change::SetObjectStore { store, instead_of });
    }

    fn create_topic(client: &ArchiveClient, name: &str) -> PartitionId {
        let name: TopicName = name.parse().expect("the name is valid");
        let change = Change::CreateTopic {
            name: name.clone(),
            config: Default::default(),
            settings: Vec::new(),
            planned_from: None,
        };
        apply(client, &change);
        client.view().partition_number(&name, 0).expect("the topic exists").id
    }

    /// Uploads a state of the partition, and returns the metadata that a restore would then find.
    async fn upload_state(client: &ArchiveClient, partition: PartitionId) -> View {
        let (storage, _folder) = sample::batches(1..=5).await;
        let home = RemotePartition { cluster: CLUSTER, partition };
        let origin = Origin { home, epoch: Epoch(1), index: EntryIndex(1) };
        let work = ArchiveWork::Keep { origin, state: Bytes::from_static(b"state"), before: None };
        client.execute(&storage, CLUSTER, partition, 1, work).await.expect("the upload succeeds");
        let backup = client.metadata(CLUSTER).await.expect("the store is readable");
        backup.expect("the store has metadata")
    }

    #[tokio::test]
    async fn only_the_state_of_a_new_partition_uploads_the_metadata() {
        let bucket = tempfile::tempdir().expect("create temp dir");
        let client = client(bucket.path()).await;
        let old = create_topic(&client, "old");
        assert!(upload_state(&client, old).await.partitions.contains_key(&old));

        let new = create_topic(&client, "new");
        assert!(!upload_state(&client, old).await.partitions.contains_key(&new));
        assert!(upload_state(&client, new).await.partitions.contains_key(&new));
    }

    #[tokio::test]
    async fn adopted_store_gets_the_metadata_with_its_first_state() {
        let bucket = tempfile::tempdir().expect("create temp dir");
        let client = client(bucket.path()).await;
        let partition = create_topic(&client, "t");
        upload_state(&client, partition).await;

        fs::remove_dir_all(bucket.path().join(CLUSTER.to_string())).expect("empty the store");
        adopt_store(&client).await;
        assert!(upload_state(&client, partition).await.partitions.contains_key(&partition));
    }
}
