//! RecoveryMatchesArchive: a partition that is recovered from the object store has its committed
//! messages, hides the uncommitted ones, and delivers exactly those that were not acknowledged.
//! A new cluster keeps them although they are older than its retention, and although the source's
//! archive is deleted.
//!
//! The scenario runs last, on new machines without faults, so that the expected result is exact.

mod cluster;
pub(super) mod transactions;
mod workload;

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::remote::RemotePartition;
use sprawl_core::time::WallTime;
use sprawl_io::archive::ArchivedTopic;
use tokio::time::sleep;

use self::cluster::{BACKOFF, Cluster, retry, topic_name};
use self::workload::Workload;
use super::ClusterPlan;
use super::machine::{Machine, MachineState};
use super::world::World;
use crate::env::net::{LinkConfig, SimNetwork};
use crate::env::object_store::SimObjectStore;
use crate::invariants::wording;
use crate::plan::{ObjectStorePlan, SimRng};

/// RNG streams of the workload, the network, the object store and the power failure.
const WORKLOAD_STREAM: u64 = 78_500;
const NET_STREAM: u64 = 78_501;
const STORE_STREAM: u64 = 78_502;
const POWER_STREAM: u64 = 78_503;
/// The size of a cluster that loses its quorum.
const NODES: usize = 3;
/// The time for two passes of the object store's garbage collector.
const COLLECTION_TIME: Duration = Duration::from_secs(11);
/// The retention of a topic in a new cluster. It outlasts the checks, but has passed for every
/// message when the restore begins.
const RETENTION: Duration = Duration::from_secs(120);
/// The time in which retention would have removed an expired message.
const TRIM_TIME: Duration = Duration::from_secs(2);

/// The way in which a partition is lost and recovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RecoveryKind {
    /// One node continues after an unsafe recovery, and replaces the partition.
    LostQuorum,
    /// A new cluster restores the topic, usually to an earlier time.
    NewCluster,
}

impl RecoveryKind {
    /// Seeds take turns, so that a small sweep has both kinds.
    pub(super) fn of_seed(seed: u64) -> Option<Self> {
        match seed % 12 {
            8 => Some(Self::LostQuorum),
            11 => Some(Self::NewCluster),
            _ => None,
        }
    }
}

/// Ends the world's own cluster, and runs the plan's recovery, if it has one.
pub(super) async fn run(world: &World) {
    let Some(kind) = world.plan.recovery else { return };
    for machine in world.machines.iter().filter(|machine| machine.state() != MachineState::Gone) {
        machine.set_state(MachineState::Gone);
        machine.kill(true);
    }
    let mut scenario = Scenario::new(world);
    let workload = Workload::new(SimRng::new(world.plan.seed, WORKLOAD_STREAM));
    let result = match kind {
        RecoveryKind::LostQuorum => scenario.lose_quorum(workload).await,
        RecoveryKind::NewCluster => scenario.restore_into_new_cluster(workload).await,
    };
    for cluster in &scenario.clusters {
        cluster.kill();
        world.observer.log_client(&format!("recovery: {:?}", cluster.observer.chain()));
    }
    if let Err(problem) = result {
        world.findings.violated(
            "RecoveryMatchesArchive",
            format!("in the {} scenario, {problem}", wording::in_words(&kind)),
        );
    }
}

/// Returns the number of a recovery's first machine. Earlier checks have used two numbers, and at
/// most one for each backup.
fn first_machine(world: &World) -> usize {
    let backups = world.backups.as_ref().map_or(0, |it| it.state().requested.len());
    world.machines.len() + 2 + backups
}

/// The clusters of a recovery, with their network and their object store.
struct Scenario<'a> {
    world: &'a World,
    net: SimNetwork,
    store: SimObjectStore,
    next_machine: usize,
    clusters: Vec<Cluster>,
}

impl<'a> Scenario<'a> {
    fn new(world: &'a World) -> Self {
        let seed = world.plan.seed;
        let link = LinkConfig::reliable((200, 2_000));
        let net = SimNetwork::new(link, SimRng::new(seed, NET_STREAM));
        let mut rng = SimRng::new(seed, STORE_STREAM);
        let plan = ObjectStorePlan {
            segment_bytes: rng.log_range(500, 20_000),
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
        Self { world, net, store, next_machine: first_machine(world), clusters: Vec::new() }
    }

    async fn lose_quorum(&mut self, mut workload: Workload) -> Result<(), String> {
        let cluster = self.start_cluster("the cluster that loses its quorum", NODES);
        cluster.await_ready().await?;
        workload.write_history(&cluster).await?;
        await_archived(&cluster, workload.end()).await?;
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
        workload.check_recovered(&cluster).await
    }

    async fn restore_into_new_cluster(&mut self, mut workload: Workload) -> Result<(), String> {
        let original = self.start_cluster("the cluster that is lost", 1);
        original.await_ready().await?;
        workload.write_history(&original).await?;
        await_archived(&original, workload.end()).await?;
        let view = original.node()?.view();
        original.kill();
        sleep(RETENTION).await;

        let cluster = self.start_cluster("the cluster that restores", 1);
        cluster.await_ready().await?;
        let until = workload.pick_time();
        let mut archived =
            retry("read the archive", || read_archive(&cluster, &view, until)).await?;
        archived.config.retention = Some(RETENTION);
        if let Some(until) = until {
            workload.cut(until, end_of(&archived))?;
        }
        cluster.control(archived.request()).await?;

        let mut rng = SimRng::new(self.world.plan.seed, POWER_STREAM);
        sleep(Duration::from_millis(rng.log_range(1, 2_000))).await;
        cluster.machines[0].restart(true, BACKOFF);
        await_copied(&cluster).await?;
        self.store.delete_archive(view.cluster.ok_or("the lost cluster has no id")?);
        sleep(TRIM_TIME).await;
        workload.check_recovered(&cluster).await
    }

    fn start_cluster(&mut self, name: &'static str, nodes: usize) -> Cluster {
        let (observer, _) = self.world.observer.for_second_cluster(name);
        // Of this plan, only the settings of the nodes are used.
        let plan = Arc::new(ClusterPlan::of_seed(self.world.plan.seed, Some(nodes as u32), true));
        let store = Some(self.store.clone());
        let first = self.next_machine;
        self.next_machine += nodes;
        let mut machines = Vec::new();
        for number in first..first + nodes {
            let machine =
                Machine::new(number, &plan, &self.net, &store, &observer, None, self.world.began);
            let machine =
                if nodes == 1 { machine.bootstrapping() } else { machine.with_first_peer(first) };
            machine.start();
            machines.push(machine);
        }
        let cluster = Cluster { machines, observer };
        self.clusters.push(cluster.clone());
        cluster
    }
}

/// Waits for a checkpoint that covers the last message, and so all that was committed before it.
async fn await_archived(cluster: &Cluster, end: u64) -> Result<(), String> {
    retry("archive the topic", || async move {
        let view = cluster.node()?.view();
        let archived = end_of(&read_archive(cluster, &view, None).await?);
        if archived == end { Ok(()) } else { Err(format!("it ends at {archived}, not at {end}")) }
    })
    .await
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
