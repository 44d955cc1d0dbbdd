//! Node start-up: loads the identity, opens the database, recovers the core and spawns the loops.
//!
//! A start locks the data directory, checks its format and identity, and durably increments the
//! boot number. It opens the index, replays the segment files after it, and refuses a store that
//! ends before the last recorded sync. An older directory is migrated. The node recovers the
//! metadata from its snapshot and log, and each partition from its checkpoint and log, then starts
//! the drivers.

mod channels;
mod cluster;
mod membership;
// Excluded from unit tests, which start no node.
#[cfg(not(any(madsim, test)))]
mod real;
pub(crate) mod recovery;
mod supervisor;

use std::num::NonZeroU64;
use std::sync::Arc;

use sprawl_core::broker::{Shard, ShardOptions, ShardSeed};
use sprawl_core::cluster::ClusterClock;
use sprawl_core::cluster::Control;
use sprawl_core::cluster::control::ControlInit;
use sprawl_core::cluster::event::Report;
use sprawl_core::cluster::gossip::{MEMBER_NAME_BYTES_MAX, ZONE_BYTES_MAX};
use sprawl_core::cluster::metadata::{Registration, View};
use sprawl_core::cluster::time::{is_far_ahead, start_time};
use sprawl_core::ids::{Boot, ClusterId, DiskId, PartitionId, SHARDS_MAX, ShardId};
use sprawl_core::tasks::PageStore;
use sprawl_core::time::{Now, WallTime};
use sprawl_core::zoo::is_planted;
use tokio::sync::mpsc;

use crate::archive::{Archive, ArchiveClient, MetadataUploader};
use crate::call::{ExitReason, ShardSenders};
use crate::clock::Clock;
use crate::cluster_time::ClusterTime;
use crate::data_dir::{BootHistory, Directory, Identity, IdentityError, Name};
use crate::dead_letter_link::DeadLetterLink;
use crate::discovery::Discovery;
use crate::driver::control::Outputs;
use crate::driver::inbound::{InboundLanes, ShardInbound};
use crate::driver::tasks::{ExtensionSlot, TaskLink, TaskResources};
use crate::driver::{ControlLoop, InboundLoop, LoopIo, ShardLoop, control, shard};
use crate::handle::{INBOX_REQUESTS_MAX, NodeHandle};
use crate::inspect::{Inspector, Inspectors};
use crate::keyring::Keyring;
use crate::load::{Gauge, Gauges};
use crate::monitoring::MonitorLink;
use crate::partition_stats::StatsCollector;
use crate::peer::{Counters, Inbound, Incoming, Lane, Network, Peers, Sockets};
use crate::raft::{
    BadMetadata, EventReporter, MemberIo, RaftHandle, RaftLanes, RaftMember, StoredState,
};
use crate::scrubber::Scrubber;
use crate::spawn::{spawn, spawn_task};
use crate::storage::stripes::{Stripes, stripes_for};
use crate::storage::{Disk, OpenError, ReadError, Storage};
use crate::sync::watch::{WatchReceiver, WatchSender};
use crate::trace::NodeObserver;
use crate::transport::Transport;
use crate::writer::{WriterHandle, spawn_writers};
use crate::{contacts, peer};
use channels::{ShardChannels, task_answers};
pub use cluster::Cluster;
use cluster::spawn_discovery;
use membership::GossipHandle;
#[cfg(not(any(madsim, test)))]
pub use real::start_here;
use recovery::{RecoveredReplicas, recover};
use supervisor::{Supervisor, SupervisorEvents};

/// The options that a node starts with.
#[derive(Clone, Debug)]
pub struct Options {
    /// The node name, fixed at the first start.
    pub name: Name,
    /// The number of shards, from 1 to core's `SHARDS_MAX`.
    pub shards: u16,
    /// The node's addresses and cluster settings.
    pub cluster: Cluster,
    /// Resource limits for the whole node, which are divided among the shards.
    pub budget: ShardOptions,
    /// The object store for old messages, if any.
    pub archive: Option<Archive>,
    /// Random bytes, used for the ids that a first start creates.
    pub entropy: [u8; 32],
}

/// An error that prevents start-up, displayed as one line. Only the boot number has changed on
/// disk.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The node's identity cannot be established.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The database could not be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The metadata could not be read.
    #[error(transparent)]
    Metadata(#[from] BadMetadata),
    /// A partition's log could not be read.
    #[error("recovery failed: {0}")]
    Recovery(#[from] ReadError),
    /// The disk holds a partition that is not in the metadata log, so that log is incomplete.
    #[error("the metadata log is damaged: partition {0} is on disk but not in the log")]
    UnknownPartition(PartitionId),
    /// A seed did not resolve. A node without a cluster must contact every seed, or two clusters
    /// could form.
    #[error("cannot resolve seed {0}; all seeds must resolve until the node has joined a cluster")]
    LostSeed(String),
    /// The node name or zone is too long to send to other nodes.
    #[error(
        "node name or zone is too long; the limits are {MEMBER_NAME_BYTES_MAX} bytes for a name \
         and {ZONE_BYTES_MAX} for a zone"
    )]
    Texts,
    /// The number of shards is out of range.
    #[error("the number of shards must be 1 to {SHARDS_MAX}, not {0}")]
    Shards(u16),
    /// A thread could not be spawned.
    #[error("cannot start a thread: {0}")]
    Thread(#[from] std::io::Error),
}

/// Starts a node from its disk. Returns once recovery has finished and the loops are running.
///
/// # Errors
///
/// Returns a [`StartError`] if the node cannot start. It then serves nothing.
pub async fn start<D, C, T, S>(
    disk: D,
    clock: C,
    trace: T,
    sockets: S,
    options: Options,
) -> Result<NodeHandle, StartError>
where
    D: Disk,
    C: Clock,
    S: Sockets,
    T: NodeObserver + Clone,
{
    if !(1..=SHARDS_MAX).contains(&options.shards) {
        return Err(StartError::Shards(options.shards));
    }
    let origin = clock.now();
    let (fresh, cluster) = identities(&options.entropy);
    let mut directory = Directory::open(disk, &options.name, fresh, run_id(&options)).await?;
    let stores = directory.open_stripes(stripes_for(options.shards)).await?;
    let storage = Stripes::new(stores, options.shards).await?;
    let directory = Arc::new(directory);
    let stored = StoredState::load(&storage).await?;
    let applied = stored.applied()?;
    let view = applied.view.clone();
    let partitions = known_partitions(&storage, &stored.apply_all()?.view).await?;
    let replicas = recover(&storage, partitions, options.shards).await?;

    let known = stored.cluster();
    check_seeds(&options.cluster.lost_seeds, known)?;

    let stop = WatchSender::new(None);
    let (to_writer, database_closed) = spawn_writers(&storage, &directory, &stop)?;
    let own_registration = registration(&directory.identity, &options);
    let peers = peer_options(&own_registration, directory.history.clone(), known, &options);
    let (network, mut inbound) = Peers::start(sockets, peers);
    let search = options.cluster.bootstrap_config(&own_registration, &view, cluster);
    let raft_io = RaftLanes::new(network.clone(), &mut inbound);
    let io = MemberIo {
        clock: clock.clone(),
        writer: to_writer.clone(),
        events: EventReporter::new(trace.raft()),
    };
    let (member, group) =
        RaftMember::new(stored, applied, search.clone(), raft_io, io, stop.clone())?;
    spawn("sprawl-raft".to_owned(), &stop, member.run())?;
    let discovery = spawn_discovery(search, network.clone(), &group, &stop)?;
    let others = contacts::read(directory.disk.files()).await;
    let io = LoopIo { clock: clock.clone(), trace: trace.clone(), network: network.clone() };
    let seed = membership::gossip_init(&own_registration, known, others, &view, &options)?;
    let is_known = view.nodes.contains_key(&own_registration.disk);
    let gauges: Vec<Arc<Gauge>> = (0..options.shards).map(|_| Arc::default()).collect();
    let load = Gauges::new(gauges.clone(), origin.since_start);
    let (gossip, gossip_stopped) =
        membership::spawn_gossip(seed, io, &mut inbound, load, &discovery, &stop, is_known)?;
    let registered = gossip.registered.subscribe();
    let bootstrap_id = Some(known.unwrap_or(cluster));
    let view = Arc::new(view);
    let newest = newest_entry_time(&replicas);
    let origin = cluster_origin(origin, newest, &view);
    let seed = ControlInit { said: own_registration, founds: bootstrap_id, view, origin, newest };
    let fence = WatchSender::new(None);
    let links = ClusterLinks::open(&network, &mut inbound, group, gossip, discovery, &fence);
    let keys = directory.disk.keyring().cloned();
    let pages = directory.disk.page_store()?;
    let history = directory.history.clone();
    let resources = LoopResources {
        origin,
        history,
        storage,
        keys,
        pages,
        clock,
        trace,
        to_writer,
        gauges,
        stop,
    };
    let (shutdown_sender, shutdown_requests) = mpsc::channel(1);
    let ended = WatchSender::new(None);
    let identity = directory.identity.clone();
    let exit = ExitChannels { stop: shutdown_sender, ended: ended.subscribe() };
    let handle = resources.spawn_loops(identity, seed, links, replicas, &options, exit)?;
    let LoopResources { to_writer: writer, stop, .. } = resources;
    let membership = handle.membership.clone();
    let fenced = network.fenced();
    let close_network = move || network.close();
    let events = SupervisorEvents {
        membership,
        shutdown_requests,
        database_closed,
        gossip_stopped,
        fenced,
        registered,
    };
    let supervisor =
        Supervisor { directory, events, writer, stop: stop.clone(), ended, fence, close_network };
    spawn("sprawl-keeper".to_owned(), &stop, supervisor.run())?;
    Ok(handle)
}

/// The timestamp of the newest entry in any replica.
fn newest_entry_time(replicas: &RecoveredReplicas) -> WallTime {
    replicas.values().flatten().map(|(replica, _)| replica.time()).max().unwrap_or_default()
}

/// Returns the start-up clock reading, with the wall clock replaced by an initial estimate of
/// cluster time. Warns if stored entries have timestamps far in the future.
fn cluster_origin(now: Now, newest: WallTime, view: &View) -> Now {
    if is_far_ahead(newest, now.wall) {
        let ahead_s = (newest.0 - now.wall.0) / 1_000;
        tracing::warn!(
            ahead_s,
            "stored entries have timestamps in the future; the system clock is wrong, or was \
             wrong earlier"
        );
    }
    Now { wall: start_time(now.wall, newest, view.nodes.len()), ..now }
}

/// Fails on an unresolved seed, unless the node already belongs to a cluster.
fn check_seeds(lost: &[String], cluster: Option<ClusterId>) -> Result<(), StartError> {
    for seed in lost {
        if cluster.is_none() {
            return Err(StartError::LostSeed(seed.clone()));
        }
        tracing::warn!(seed, "failed to resolve seed; continuing without it");
    }
    Ok(())
}

/// The random id of this boot.
fn run_id(options: &Options) -> u64 {
    u64::from_be_bytes(*options.entropy.last_chunk().expect("the entropy has 32 bytes"))
}

/// Builds this boot's registration.
fn registration(identity: &Identity, options: &Options) -> Registration {
    let Cluster { address, http, zone, capacity, level, .. } = options.cluster.clone();
    Registration {
        disk: identity.disk,
        boot: identity.boot,
        run: run_id(options),
        name: identity.name.clone(),
        address,
        http,
        zone,
        capacity,
        level,
        clean: identity.clean,
    }
}

/// Builds the options of the peer network.
fn peer_options(
    own_registration: &Registration,
    history: BootHistory,
    cluster: Option<ClusterId>,
    options: &Options,
) -> peer::Options {
    let mut entropy = options.entropy;
    entropy.reverse();
    peer::Options {
        name: own_registration.name.clone(),
        cluster,
        key: options.cluster.key.clone(),
        run: own_registration.run,
        history,
        compresses: options.cluster.compresses,
        ..peer::Options::new(
            (own_registration.disk, own_registration.boot),
            own_registration.address,
            entropy,
        )
    }
}

/// The disk id and the cluster id that a first start uses.
fn identities(entropy: &[u8; 32]) -> (u128, ClusterId) {
    let (disk, cluster) = entropy.split_at(16);
    let number =
        |bytes: &[u8]| u128::from_be_bytes(bytes.try_into().expect("each half has 16 bytes"));
    (number(disk), ClusterId(number(cluster)))
}

/// Lists the partitions on disk, and checks that the metadata log knows each of them.
async fn known_partitions(
    storage: &impl Storage,
    view: &View,
) -> Result<Vec<PartitionId>, StartError> {
    let partitions = storage.partitions().await?;
    // A partition that was deleted but not yet erased is known. Its shard erases it.
    match partitions
        .iter()
        .find(|id| !view.partitions.has_known(**id) && !is_planted("snapshot-head-first"))
    {
        Some(unknown) => Err(StartError::UnknownPartition(*unknown)),
        None => Ok(partitions),
    }
}

/// The resources shared by all driver loops.
struct LoopResources<S, C, T> {
    /// One reading of both clocks at the start, shared by all loops.
    origin: Now,
    history: BootHistory,
    storage: S,
    keys: Option<Keyring>,
    pages: Option<Arc<dyn PageStore>>,
    clock: C,
    trace: T,
    to_writer: WriterHandle,
    /// The load counters, one per shard.
    gauges: Vec<Arc<Gauge>>,
    stop: WatchSender<Option<ExitReason>>,
}

/// The channels through which the node's handle asks for a shutdown, and learns of the exit.
struct ExitChannels {
    stop: mpsc::Sender<()>,
    ended: WatchReceiver<Option<ExitReason>>,
}

/// The channels to and from the running shard loops.
struct RunningShards {
    senders: ShardSenders,
    updates: Vec<mpsc::UnboundedSender<control::ControlUpdate>>,
    inbound: Vec<ShardInbound>,
    reports: mpsc::UnboundedReceiver<(ShardId, Report)>,
    dead_letters: Arc<[DeadLetterLink]>,
    extensions: ExtensionSlot,
    inspectors: Arc<Inspectors>,
    scrubber: Arc<Scrubber>,
}

/// The node's inputs from other nodes, and its handles to Raft, gossip and discovery.
struct ClusterLinks<N> {
    network: N,
    peers: mpsc::Receiver<Incoming>,
    /// Messages from the shards of other nodes.
    data: InboundLanes,
    /// Requests for partition statistics.
    stats_requests: mpsc::Receiver<Incoming>,
    raft: RaftHandle,
    traffic: Arc<Counters>,
    router: peer::RouterLink,
    gossip: GossipHandle,
    discovery: Discovery,
    /// Set to the reason when the cluster permanently rejects this data directory, to prevent
    /// further starts from it.
    fence: WatchSender<Option<String>>,
}

impl<S: Sockets> ClusterLinks<Peers<S>> {
    fn open(
        network: &Peers<S>,
        inbound: &mut Inbound,
        group: RaftHandle,
        gossip: GossipHandle,
        discovery: Discovery,
        fence: &WatchSender<Option<String>>,
    ) -> Self {
        let requests = inbound.lane(Lane::Data);
        let replicas = inbound.lane(Lane::Replica);
        Self {
            network: network.clone(),
            peers: inbound.lane(Lane::Control),
            data: InboundLanes { requests, replicas },
            stats_requests: inbound.lane(Lane::Census),
            raft: group,
            traffic: network.counters().clone(),
            router: network.router(),
            gossip,
            discovery,
            fence: fence.clone(),
        }
    }
}

impl<S, C, T> LoopResources<S, C, T>
where
    S: Storage,
    C: Clock,
    T: NodeObserver + Clone,
{
    /// Spawns the shard and control loops and their helpers, and returns the handle to them.
    fn spawn_loops<N: Network>(
        &self,
        identity: Identity,
        seed: ControlInit,
        links: ClusterLinks<N>,
        replicas: RecoveredReplicas,
        options: &Options,
        ExitChannels { stop, ended }: ExitChannels,
    ) -> std::io::Result<NodeHandle> {
        let node = (identity.disk, identity.boot);
        let view = links.discovery.view.clone();
        let client = |archive| ArchiveClient::new(archive, self.keys.clone(), view.clone());
        let archive = options.archive.clone().map(client);
        let running = self.spawn_shards(node, &links, replicas, options, archive.as_ref());
        let RunningShards { senders, updates: shards, inbound, reports, .. } = running;
        let ClusterLinks { network, peers, raft, traffic, gossip, fence, .. } = links;
        let (monitor, port) = MonitorLink::new(running.inspectors.clone());
        let stats = StatsCollector::spawn(
            identity.disk,
            view.clone(),
            network.clone(),
            links.stats_requests,
            senders.clone(),
            port,
            &self.stop,
        );

        let (control, requests) = mpsc::channel(INBOX_REQUESTS_MAX.get());
        let GossipHandle { membership, liveness, latencies, retired, is_leaving, registered } =
            gossip;
        let stopped = self.stop.subscribe();
        let inbox = control::Inbox { reports, requests, peers, liveness, stopped };
        let time = ClusterTime::new(self.clock.clone(), self.origin);
        let version = WatchSender::new(seed.view.version);
        let view_version = version.subscribe();
        let outputs = Outputs {
            shards,
            view: view.clone(),
            version,
            time: time.clone(),
            retired,
            is_leaving,
            registered,
            fence,
        };
        let raft_status = raft.status.clone();
        let wait_reason = raft.wait_reason.clone();
        let io = LoopIo { clock: self.clock.clone(), trace: self.trace.clone(), network };
        let creation = options.budget.creation;
        let writer = self.to_writer.clone();
        let machine =
            Control::recover(seed).with_policy(creation).with_history(self.history.clone());
        let driver = ControlLoop::new(machine, inbox, io, raft, self.stop.clone(), writer, outputs);
        spawn("sprawl-control".to_owned(), &self.stop, driver.run())?;

        let stopped = self.stop.subscribe();
        let data = InboundLoop::new(links.data, inbound, view.clone(), traffic.clone(), stopped);
        spawn_task(&self.stop, data.run());
        if let Some(client) = archive.clone() {
            let view = view.clone();
            let raft_status = raft_status.clone();
            let uploader = MetadataUploader {
                client,
                node,
                view,
                raft_status,
                control: control.clone(),
                stopped: self.stop.subscribe(),
            };
            spawn("sprawl-catalogue".to_owned(), &self.stop, uploader.run())?;
        }
        Ok(NodeHandle {
            identity: Arc::new(identity),
            view,
            view_version,
            time,
            extensions: running.extensions,
            dead_letters: running.dead_letters,
            inspectors: running.inspectors,
            scrubber: running.scrubber,
            control,
            shards: senders,
            pins: crate::entry_pins::EntryPins::default(),
            stats,
            monitor,
            raft_status,
            wait_reason,
            membership,
            latencies,
            foreign_seeds: links.discovery.foreign_seeds.subscribe(),
            traffic,
            router: links.router,
            reclaimer: self.to_writer.reclaimer.clone(),
            disk_wait: self.to_writer.disk_wait.clone(),
            archive,
            keyring: self.keys.clone(),
            creation,
            stop,
            ended,
        })
    }

    fn spawn_shards<N: Network>(
        &self,
        node: (DiskId, Boot),
        links: &ClusterLinks<N>,
        mut replicas: RecoveredReplicas,
        options: &Options,
        archive: Option<&ArchiveClient>,
    ) -> RunningShards {
        // Bounded by the work that the shards have in flight (core's `*_MAX`).
        let (report_sender, reports) = mpsc::unbounded_channel();
        let ShardChannels { control_updates, requests, local_messages, inbound, inboxes } =
            ShardChannels::open(options.shards, &self.stop);
        let transport = Transport::new(local_messages);
        let network = links.network.clone();
        let traffic = links.traffic.clone();
        let latencies = links.gossip.latencies.clone();
        let uses_latencies = options.budget.adaptive.near_source_lag.is_some();
        let shard_links =
            shard::ShardLinks { transport, network, traffic, latencies, uses_latencies };
        let share = ShardOptions {
            archive: options.archive.as_ref().map(|archive| archive.options),
            ..shard_budget(options.budget, options.shards)
        };
        let senders = ShardSenders::from(requests);
        let resources = TaskResources {
            clock: self.clock.clone(),
            trace: self.trace.clone(),
            node: node.0,
            pages: self.pages.clone(),
        };
        let answers = task_answers(&inboxes);
        let extensions = ExtensionSlot::default();
        let shards = || inboxes.iter().map(|(_, to)| inspector(to.clone())).collect();
        let time = ClusterClock::new(self.origin);
        let tasks = TaskLink::new(
            resources,
            senders.clone(),
            shards(),
            time,
            answers,
            self.stop.clone(),
            extensions.clone(),
        );
        let dead_letters = inboxes.iter().map(|(_, to)| dead_letter_link(to.clone())).collect();
        let inspectors = Arc::new(Inspectors { shards: shards(), tasks: tasks.inspector() });
        let scrubber =
            Scrubber::spawn(self.storage.clone(), inspectors.clone(), self.stop.subscribe());
        for (number, (inbox, completions)) in (0..).zip(inboxes) {
            let me = ShardId(number);
            let replicas = replicas.remove(&me).unwrap_or_default();
            let shards = options.shards;
            let origin = self.origin;
            let seed = shard_rng_seed(&options.entropy, number);
            let seed = ShardSeed { me, shards, node, options: share, origin, replicas, seed };
            let io = shard::ShardIo {
                storage: self.storage.clone(),
                clock: self.clock.clone(),
                trace: self.trace.clone(),
                links: shard_links.clone(),
            };
            let gauge = self.gauges[usize::from(number)].clone();
            let reports = report_sender.clone();
            let tasks = tasks.clone();
            let outbox = shard::Outbox { reports, completions, gauge, tasks };
            let mut shard = Shard::recover(seed);
            shard.partitions_mut().scale_replay(crate::memory::scaled);
            let writer = self.to_writer.clone();
            let driver = ShardLoop::new(shard, me, inbox, io, archive.cloned(), writer, outbox);
            spawn_task(&self.stop, driver.run());
        }
        let updates = control_updates;
        RunningShards {
            senders,
            updates,
            inbound,
            reports,
            dead_letters,
            extensions,
            inspectors,
            scrubber,
        }
    }
}

/// Derives the RNG seed of a shard.
fn shard_rng_seed(entropy: &[u8; 32], number: u16) -> u64 {
    let first = u64::from_le_bytes(*entropy.first_chunk().expect("the entropy has 32 bytes"));
    first.wrapping_add(u64::from(number))
}

/// Minimum size of a shard's admission queue in bytes, unless the node's total is smaller.
const WAITING_BYTES_MIN: usize = 32 << 20;

/// Returns one shard's share of the node's budget.
fn shard_budget(budget: ShardOptions, shards: u16) -> ShardOptions {
    let parts = NonZeroU64::new(shards.into()).unwrap_or(NonZeroU64::MIN);
    let shards = usize::from(shards);
    ShardOptions {
        cache_bytes: budget.cache_bytes / shards,
        in_flight_bytes: budget.in_flight_bytes / shards,
        // Leaves space for a large message alongside others. The server already holds the queued
        // data, under its own limit.
        waiting_bytes: (budget.waiting_bytes / shards)
            .max(WAITING_BYTES_MIN.min(budget.waiting_bytes)),
        older_rate: budget.older_rate.map(|rate| rate.div_ceil(parts)),
        ..budget
    }
}

fn inspector(completions: mpsc::UnboundedSender<shard::Completion>) -> Inspector<Shard> {
    Inspector(Box::new(move |work| drop(completions.send(shard::Completion::Inspect(work)))))
}

fn dead_letter_link(completions: mpsc::UnboundedSender<shard::Completion>) -> DeadLetterLink {
    // If the shard has stopped, the caller sees that `reply` is dropped.
    DeadLetterLink(Arc::new(move |allowances, reply| {
        drop(completions.send(shard::Completion::Allowances(allowances, reply)));
    }))
}
