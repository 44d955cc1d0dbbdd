//! The recovery of data: of a partition from the archive or from a backup, or of dead letters.
//!
//! A recovery runs last, on new machines. They meet no faults but those that it aims at its own
//! steps, so the expected result is exact. The seed draws its sizes, those faults, the
//! administration beside it, and the clients that return afterwards.
//!
//! This file has the recoveries from the archive, for RecoveryMatchesArchive. The partition has its
//! committed messages, hides the uncommitted ones, and delivers exactly those that were not
//! acknowledged. A new cluster keeps them although they are older than its retention, and although
//! the source's archive is deleted.

mod backups;
mod cluster;
mod faults;
mod redrives;
pub(super) mod transactions;
mod workload;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use madsim::runtime::Handle;
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::remote::RemotePartition;
use sprawl_core::time::WallTime;
use sprawl_io::archive::ArchivedTopic;
use tokio::time::{Instant, sleep};

use self::cluster::{Cluster, Counts, STEP_LIMIT, retry, topic_name};
use self::workload::Workload;
use super::ClusterPlan;
use super::machine::{Machine, MachineState};
use super::observer::ClusterObserver;
use super::steps::{await_change, is_reached, stored_entries};
use super::world::World;
use crate::env::net::{LinkConfig, SimNetwork};
use crate::env::object_store::SimObjectStore;
use crate::invariants::{Findings, wording};
use crate::plan::{ObjectStorePlan, SimRng};

/// RNG streams of the workload, the network, the object store and the scenario's choices.
const WORKLOAD_STREAM: u64 = 78_500;
const NET_STREAM: u64 = 78_501;
const STORE_STREAM: u64 = 78_502;
const CHOICES_STREAM: u64 = 78_503;
/// The address of the clients' machine.
const CLIENTS_IP: [u8; 4] = [10, 0, 1, 78];
/// The size of a cluster that has several nodes.
const NODES: usize = 3;
/// The time for two passes of the object store's garbage collector.
const COLLECTION_TIME: Duration = Duration::from_secs(11);
/// The retention of a topic in a new cluster. It outlasts the checks, but has passed for every
/// message when the restore begins.
const RETENTION: Duration = Duration::from_secs(120);
/// The faults that a restore from the archive counts.
const RESTORE_FAULTS: [&str; 3] = ["outages of the store", "isolated nodes", "stopped nodes"];
/// The longest wait for the step of such a restore at which a fault strikes.
const STEP_WAIT: Duration = Duration::from_secs(2);
/// The time in which retention would have removed an expired message.
const TRIM_TIME: Duration = Duration::from_secs(2);

/// The way in which data is lost and recovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RecoveryKind {
    /// One node continues after an unsafe recovery, and replaces the partition.
    LostQuorum,
    /// A new cluster restores the topic, usually to an earlier time.
    NewCluster,
    /// The topic or the whole cluster is restored from one of several backups.
    Backup,
    /// Dead letters return to their topic.
    Redrives,
}

impl RecoveryKind {
    /// Seeds take turns, so that a small sweep has all kinds.
    pub(super) fn of_seed(seed: u64) -> Option<Self> {
        match seed % 12 {
            1 | 6 => Some(Self::Backup),
            3 | 10 => Some(Self::Redrives),
            8 => Some(Self::LostQuorum),
            11 => Some(Self::NewCluster),
            _ => None,
        }
    }

    pub(crate) fn uses_archive(self) -> bool {
        matches!(self, Self::LostQuorum | Self::NewCluster)
    }

    fn report(self, findings: &Findings, detail: String) {
        match self {
            Self::LostQuorum | Self::NewCluster => {
                findings.violated("RecoveryMatchesArchive", detail)
            }
            Self::Backup => findings.violated("BackupRestores", detail),
            Self::Redrives => findings.violated("RedrivenOnce", detail),
        }
    }

    /// Returns the events that are counted.
    fn counted(self) -> Vec<&'static str> {
        match self {
            Self::LostQuorum => workload::COUNTED.to_vec(),
            Self::NewCluster => [&workload::COUNTED[..], &RESTORE_FAULTS].concat(),
            Self::Backup => backups::counted().chain(workload::COUNTED).collect(),
            Self::Redrives => redrives::counted().collect(),
        }
    }
}

/// Ends the world's own cluster, and runs the plan's recovery, if it has one.
pub(super) async fn run(world: &mut World) {
    let Some(kind) = world.plan.recovery else { return };
    for machine in world.machines.iter().filter(|machine| machine.state() != MachineState::Gone) {
        machine.set_state(MachineState::Gone);
        machine.kill(true);
    }
    let scenario = Scenario::new(world, kind);
    let counts = scenario.counts.clone();
    let clients = Handle::current().create_node().name("recovery").ip(CLIENTS_IP.into()).build();
    let result = clients.spawn(scenario.play(kind)).await.expect("the clients are not killed");
    Handle::current().kill(clients.id());
    let counts = counts.lock().unwrap_or_else(PoisonError::into_inner).clone();
    world.outcome.recovery = counts.into_iter().collect();
    if let Err(problem) = result {
        let detail = format!("in the {} scenario, {problem}", wording::in_words(&kind));
        kind.report(&world.findings, detail);
    }
}

/// Returns the number of a recovery's first machine. Earlier checks have used two numbers, and at
/// most one for each backup.
fn first_machine(world: &World) -> usize {
    let backups = world.backups.as_ref().map_or(0, |it| it.state().requested.len());
    world.machines.len() + 2 + backups
}

/// The clusters of a recovery, with their network and their object store.
struct Scenario {
    seed: u64,
    rng: SimRng,
    /// The observer and the findings of the world, from which those of each cluster derive.
    observer: ClusterObserver,
    findings: Findings,
    began: Instant,
    net: SimNetwork,
    store: SimObjectStore,
    next_machine: usize,
    clusters: Vec<Cluster>,
    counts: Counts,
}

impl Scenario {
    fn new(world: &World, kind: RecoveryKind) -> Self {
        let seed = world.plan.seed;
        let link = LinkConfig::reliable((200, 2_000));
        let net = SimNetwork::new(link, SimRng::new(seed, NET_STREAM));
        let mut rng = SimRng::new(seed, STORE_STREAM);
        let plan = ObjectStorePlan {
            segment_bytes: rng.log_range(200, 10_000),
            segment_age_ms: 500,
            keep_ms: rng.pick(&[0, 600_000]),
            linger_ms: 1_000,
            answer_us_max: 5_000,
            fail_permille: 0,
            away_ms: Vec::new(),
            lost_permille: 0,
            astray_percent: 0,
        };
        // A store resets the tier checker of its findings, so it must not get the world's.
        let findings = world.findings.for_cluster("the object store of the recovery");
        let store = SimObjectStore::new(plan, rng, world.began, findings);
        let counts = kind.counted().into_iter().map(|event| (event, 0)).collect();
        Self {
            seed,
            rng: SimRng::new(seed, CHOICES_STREAM),
            observer: world.observer.clone(),
            findings: world.findings.clone(),
            began: world.began,
            net,
            store,
            // The first number is that of the restored transactions.
            next_machine: first_machine(world) + 1,
            clusters: Vec::new(),
            counts: Arc::new(Mutex::new(counts)),
        }
    }

    async fn play(mut self, kind: RecoveryKind) -> Result<(), String> {
        let workload = Workload::new(SimRng::new(self.seed, WORKLOAD_STREAM));
        let result = match kind {
            RecoveryKind::LostQuorum => self.lose_quorum(workload).await,
            RecoveryKind::NewCluster => self.restore_into_new_cluster(workload).await,
            RecoveryKind::Backup => self.back_up_and_restore(workload).await,
            RecoveryKind::Redrives => self.redrive_letters().await,
        };
        for cluster in &self.clusters {
            cluster.kill();
            self.observer.log_client(&format!("recovery: {:?}", cluster.observer.chain()));
        }
        result
    }

    async fn lose_quorum(&mut self, mut workload: Workload) -> Result<(), String> {
        let cluster = self.start_cluster("the cluster that loses its quorum", NODES);
        cluster.await_ready().await?;
        self.archive_history(&cluster, &mut workload).await?;
        let lost = cluster.lose_quorum().await?;
        let view = cluster.node()?.view();
        let archived = retry("read the archive", || read_archive(&cluster, &view, None)).await?;
        let origin = archived.left[0].as_ref().map(|point| point.origin);
        let partitions = vec![(lost, origin)];
        cluster
            .control(ControlRequest::ReplaceLostPartitions { topic: topic_name(), partitions })
            .await?;
        // Nothing is read until then, so no cache hides a deleted segment.
        sleep(COLLECTION_TIME).await;
        workload.check_recovered(&cluster, false).await
    }

    async fn restore_into_new_cluster(&mut self, mut workload: Workload) -> Result<(), String> {
        let original = self.start_cluster("the cluster that is lost", 1);
        original.await_ready().await?;
        self.archive_history(&original, &mut workload).await?;
        let view = original.node()?.view();
        original.kill();
        sleep(RETENTION).await;

        let nodes = self.rng.pick(&[1, 1, NODES]);
        let cluster = self.start_cluster("the cluster that restores", nodes);
        cluster.await_ready().await?;
        let until = workload.pick_time();
        let mut archived =
            retry("read the archive", || read_archive(&cluster, &view, until)).await?;
        archived.config.retention = Some(RETENTION);
        if let Some(until) = until {
            workload.cut(until, end_of(&archived))?;
        }
        cluster.control(archived.request()).await?;
        self.strike_restore(&cluster).await;
        cluster.settle().await?;
        await_copied(&cluster).await?;
        self.store.delete_archive(view.cluster.ok_or("the lost cluster has no id")?);
        sleep(TRIM_TIME).await;
        workload.check_recovered(&cluster, false).await
    }

    /// Writes the history, and returns as soon as the archive claims to have it. After an outage of
    /// the store, the checkpoints before that one are ahead of their segments.
    async fn archive_history(
        &mut self,
        cluster: &Cluster,
        workload: &mut Workload,
    ) -> Result<(), String> {
        if self.rng.percent(50) {
            self.store.fail_for(Duration::from_millis(self.rng.range(500, 3_000)));
        }
        workload.write_history(cluster).await?;
        let started = Instant::now();
        while let Err(problem) = check_archived(cluster, workload.end()).await {
            if started.elapsed() > STEP_LIMIT {
                return Err(format!("the topic is not archived within {STEP_LIMIT:?}: {problem}"));
            }
            sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    }

    /// Aims a fault at the creation of a restored partition, or at one of its first entries, which
    /// begin its epoch and record the copies of its objects.
    async fn strike_restore(&mut self, cluster: &Cluster) {
        let view = cluster.observer.newest_view();
        let partition = view.partition_number(&topic_name(), 0).map(|partition| partition.id);
        for _ in 0..self.rng.range(0, 3) {
            let entry = await_change(|| stored_entries(&cluster.endpoints, partition));
            is_reached(entry, sleep(STEP_WAIT)).await;
        }
        cluster.strike(&cluster.pick(&mut self.rng), true, &mut self.rng).await;
    }

    fn start_cluster(&mut self, name: &'static str, nodes: usize) -> Cluster {
        let (observer, _) = self.observer.for_second_cluster(name);
        // Of this plan, only the settings of the nodes are used.
        let plan = Arc::new(ClusterPlan::of_seed(self.seed, Some(nodes as u32), true));
        let store = Some(self.store.clone());
        let first = self.next_machine;
        self.next_machine += nodes;
        let mut machines = Vec::new();
        for number in first..first + nodes {
            let machine =
                Machine::new(number, &plan, &self.net, &store, &observer, None, self.began)
                    .with_first_peer(first);
            let machine = if nodes == 1 { machine.bootstrapping() } else { machine };
            machine.start();
            machines.push(machine);
        }
        let cluster = Cluster::new(machines, observer, self.store.clone(), self.counts.clone());
        self.clusters.push(cluster.clone());
        cluster
    }
}

/// Looks for a checkpoint that covers the last message, and so all that was committed before it.
async fn check_archived(cluster: &Cluster, end: u64) -> Result<(), String> {
    let archived = read_archive(cluster, &cluster.node()?.view(), None).await?;
    // A checkpoint without retained segments reports the log's end, and its messages as lost.
    let lost = archived.left[0].as_ref().map_or(0, |point| point.lost);
    match end_of(&archived) {
        archived if archived == end && lost == 0 => Ok(()),
        archived => Err(format!("it ends at {archived}, not at {end}, and lacks {lost}")),
    }
}

/// Waits until the restored topic needs nothing of its source's archive.
async fn await_copied(cluster: &Cluster) -> Result<(), String> {
    retry("copy the objects of the source", || async move {
        let node = cluster.node()?;
        let view = node.view();
        let archive = node.archive().ok_or("the node has no object store")?;
        let own = view.cluster.ok_or("the node has no metadata")?;
        let partition = view.partition_number(&topic_name(), 0).ok_or("the topic is missing")?;
        let Some(origin) = partition.origin else { return Ok(()) };
        let home = RemotePartition { cluster: own, partition: partition.id };
        match archive.bytes_to_copy(home, origin).await.map_err(|error| error.to_string())? {
            None => Ok(()),
            Some(bytes) => Err(format!("{bytes} bytes are left")),
        }
    })
    .await
}

/// Finds the topic in the archive of the cluster whose metadata is `view`.
async fn read_archive(
    reader: &Cluster,
    view: &View,
    until: Option<WallTime>,
) -> Result<ArchivedTopic, String> {
    let node = reader.node()?;
    let archive = node.archive().ok_or("the node has no object store")?;
    let topic = view.topics.get(&topic_name()).ok_or("the topic does not exist")?;
    let archived = archive.archived_topic(view, topic).await;
    let mut archived = archived.map_err(|error| error.to_string())?;
    if let Some(until) = until {
        let cut = archive.find_cut(&archived, until).await.map_err(|error| error.to_string())?;
        archived.cut(&cut);
    }
    Ok(archived)
}

fn end_of(archived: &ArchivedTopic) -> u64 {
    archived.left[0].as_ref().map_or(0, |point| point.end.0)
}
