//! The mass-failure world: a third of the cluster fails while every partition is being written to.
//! The run measures the write outage and the time to re-replicate, and checks that no acknowledged
//! message is lost.
//!
//! Partitions are classified by the number of surviving ISR members. A partition with none must
//! report that it is unavailable. Without a metadata quorum, only partitions that lost no replica
//! stay writable.

mod plan;
mod recovery;
mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sprawl_core::broker::request::Response;
use sprawl_core::cluster::metadata::Partition;
use sprawl_core::ids::{DiskId, Offset, TopicName};

pub(crate) use plan::{MassFailurePlan, Scenario};
use writers::Writers;

use super::final_checks::{divergence, poll_until, running_nodes, under_replicated};
use super::machine::{Machine, MachineState};
use super::messaging::topic;
use super::observer::ClusterObserver;
use super::world::World;
use super::{Outcome, messaging};
use crate::invariants::Findings;

/// Time limit for the cluster to converge, and for all partitions to be fully replicated.
const CONVERGE_LIMIT: Duration = Duration::from_secs(60);
/// Longest write outage allowed for a partition with enough survivors.
const WRITABLE_LIMIT: Duration = Duration::from_secs(5);
/// Longest time to keep waiting for a partition to become writable, even after it has exceeded
/// `WRITABLE_LIMIT`.
const WAIT_MAX: Duration = Duration::from_secs(20);
/// Minimum time for which writing continues after the failure.
const WRITE_AFTER_MIN: Duration = Duration::from_secs(9);
/// Time limit for re-replicating all partitions, if enough nodes remain. Includes the minute for
/// which the controller waits for a dead node.
const REREPLICATE_LIMIT: Duration = Duration::from_secs(120);
const REPLICATION_FACTOR: usize = 3;
/// Fewest acknowledged messages for which a run is meaningful.
const ACKNOWLEDGED_MIN: u64 = 10_000;

/// The state of a partition after the failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Survivors {
    /// This many ISR members survive.
    Left(usize),
    /// This many ISR members survive, but the metadata Raft group has lost its quorum.
    NoQuorum(usize),
}

/// The measurements of a mass-failure run.
#[derive(Clone, Debug, Default)]
pub(crate) struct MassFailureStats {
    pub(crate) acknowledged: u64,
    /// For each partition, the time from the failure until it accepted a message again, if it did.
    pub(crate) gaps: Vec<(Survivors, Option<Duration>)>,
    /// Time until all partitions were fully replicated again, if the failure was permanent.
    pub(crate) restored_after: Option<Duration>,
}

impl MassFailureStats {
    /// Whether too few messages were written for the run to prove anything.
    pub(crate) fn is_vacuous(&self) -> bool {
        let had_quorum = self.gaps.iter().all(|(class, _)| matches!(class, Survivors::Left(_)));
        had_quorum && self.acknowledged < ACKNOWLEDGED_MIN
    }
}

/// Runs a plan, from the start of the cluster to the final checks.
pub(super) async fn run(
    plan: MassFailurePlan,
    findings: Findings,
    observer: ClusterObserver,
) -> (Outcome, MassFailureStats) {
    let mut world = World::new(plan.cluster.clone(), findings, observer);
    world.start_machines();
    let writers = Writers::new(world.messages.clone(), world.endpoints.clone());
    let mut stats = MassFailureStats::default();
    if let Some(classes) = inject_failure(&mut world, &plan, &writers).await {
        check_recovery(&mut world, &plan, &writers, &classes, &mut stats).await;
    }
    (world.finish().await, stats)
}

/// The surviving ISR members of each partition, by topic number.
type SurvivorsByTopic = BTreeMap<u64, Survivors>;

/// Waits for the cluster to form, starts the writers, and fails a third of the machines. Returns
/// the survivors of each partition.
async fn inject_failure(
    world: &mut World,
    plan: &MassFailurePlan,
    writers: &Writers,
) -> Option<SurvivorsByTopic> {
    let settled = |world: &World| divergence(world).is_none().then_some(());
    if poll_until(world, CONVERGE_LIMIT, settled).await.is_none() {
        let why = divergence(world).unwrap_or_default();
        world.findings.violated(
            "Converges",
            format!("not converged {CONVERGE_LIMIT:?} after the start: {why}"),
        );
        return None;
    }
    writers.start(plan.partitions, Duration::from_millis(plan.pause_ms), plan.cluster.seed);
    let all_begun = |world: &World| {
        let is_replicated = running_nodes(world)
            .first()
            .is_some_and(|one| under_replicated(&one.1.view()).next().is_none());
        (is_replicated && writers.active_partitions() as u64 == plan.partitions).then_some(())
    };
    let limit = world.began.elapsed() + CONVERGE_LIMIT;
    if poll_until(world, limit, all_begun).await.is_none() {
        let detail = format!(
            "not fully replicated before the failure; {} of {} partitions accepted a message",
            writers.active_partitions(),
            plan.partitions
        );
        world.findings.violated("CopiesAreMade", detail);
        return None;
    }
    world.run_until(world.began.elapsed() + Duration::from_millis(plan.before_ms)).await;
    let struck: Vec<(Machine, Duration)> = plan
        .struck
        .iter()
        .map(|&(number, down_ms)| (world.machines[number].clone(), Duration::from_millis(down_ms)))
        .collect();
    let classes = classify(world, &struck, plan.partitions);
    writers.on_failure();
    for (machine, down) in struck {
        world.observer.log_world(&format!("machine {} loses power", machine.number));
        machine.kill(true);
        if plan.is_permanent() {
            machine.set_state(MachineState::Gone);
            machine.wipe();
        } else {
            machine.set_state(MachineState::Faulted);
            machine.start_after(down);
        }
    }
    Some(classes)
}

/// Classifies each partition by the ISR members that will survive.
fn classify(world: &World, struck: &[(Machine, Duration)], partitions: u64) -> SurvivorsByTopic {
    let view = world.observer.newest_view();
    let disk = |machine: &Machine| Some(machine.handle()?.identity().disk);
    let disks: BTreeSet<DiskId> = struck.iter().filter_map(|(one, _)| disk(one)).collect();
    let voters = world.observer.voters();
    let dead: BTreeSet<_> =
        struck.iter().filter_map(|(one, _)| world.observer.raft_id(one.number)).collect();
    let has_quorum = voters.iter().all(|set| set.intersection(&dead).count() * 2 < set.len());
    let class = |number: u64| {
        let partition = view.partition_number(&topic(number), 0)?;
        let left = partition.members().filter(|disk| !disks.contains(disk)).count();
        Some((number, if has_quorum { Survivors::Left(left) } else { Survivors::NoQuorum(left) }))
    };
    (0..partitions).filter_map(class).collect()
}

/// Waits for partitions to recover as their surviving replicas allow, and reports a violation for
/// each unmet expectation.
async fn check_recovery(
    world: &mut World,
    plan: &MassFailurePlan,
    writers: &Writers,
    classes: &SurvivorsByTopic,
    stats: &mut MassFailureStats,
) {
    let struck = world.began.elapsed();
    // Machines that restart extend the limit by their downtime.
    let downtime = plan.struck.iter().map(|&(_, down_ms)| Duration::from_millis(down_ms)).max();
    let downtime = downtime.filter(|_| !plan.is_permanent()).unwrap_or_default();
    let limit_of = |class: Survivors| match class {
        Survivors::Left(0) | Survivors::NoQuorum(0..=2) if plan.is_permanent() => None,
        Survivors::Left(0) | Survivors::NoQuorum(0..=2) => Some(downtime + WRITABLE_LIMIT),
        Survivors::Left(_) | Survivors::NoQuorum(_) => Some(WRITABLE_LIMIT),
    };
    let written = |_: &World| {
        let mut waited_for = classes.iter().filter(|(_, class)| limit_of(**class).is_some());
        waited_for.all(|(&number, _)| writers.gap(number).is_some()).then_some(())
    };
    poll_until(world, struck + WAIT_MAX, written).await;
    world.run_until(struck + WRITE_AFTER_MIN).await;
    // Three nodes with slow disks need longer to acknowledge enough messages.
    let enough = |_: &World| (writers.acknowledged() >= ACKNOWLEDGED_MIN).then_some(());
    poll_until(world, struck + WAIT_MAX, enough).await;
    stats.acknowledged = writers.acknowledged();
    for (&number, &class) in classes {
        let gap = writers.gap(number);
        stats.gaps.push((class, gap));
        match (limit_of(class), gap) {
            (Some(limit), None) => {
                let detail =
                    format!("partition {number}, {class:?}: not writable within {WAIT_MAX:?}");
                world
                    .findings
                    .violated("WritableWithin", format!("{detail}; the limit is {limit:?}"));
            }
            (Some(limit), Some(_)) if writers.longest_outage(number) > limit => {
                let took = writers.longest_outage(number);
                let detail =
                    format!("partition {number}, {class:?}: accepted no message for {took:?}");
                world.findings.violated("WritableWithin", detail);
            }
            (None, Some(gap)) => {
                let detail = format!(
                    "partition {number}, {class:?}: must be unavailable, but accepted a message \
                     after {gap:?}"
                );
                world.findings.violated("NothingAckedIsLost", detail);
            }
            (Some(_), Some(_)) | (None, None) => {}
        }
    }
    world.endpoints.close();
    let gone = lost_topics(plan, classes);
    if classes.values().any(|class| matches!(class, Survivors::NoQuorum(_))) && plan.is_permanent()
    {
        recovery::recover(world).await;
    } else if world.machines.len() - plan.struck.len() >= REPLICATION_FACTOR || !plan.is_permanent()
    {
        let after = await_rereplication(world, &gone, struck).await;
        // Restarted machines catch up long before this point, so the time would be meaningless.
        stats.restored_after = after.filter(|_| plan.is_permanent());
    }
    read_back(world, &gone).await;
}

/// Checks CopiesAreMade: all surviving partitions are fully replicated again. Returns the time
/// since the failure.
async fn await_rereplication(
    world: &mut World,
    gone: &BTreeSet<TopicName>,
    struck: Duration,
) -> Option<Duration> {
    let lacks = |world: &World| {
        let view = running_nodes(world).first()?.1.view();
        let mut lacking = under_replicated(&view).filter(|one| !gone.contains(&one.topic));
        lacking.next().map(|one| Partition::clone(one))
    };
    let replicated = |world: &World| lacks(world).is_none().then_some(());
    if poll_until(world, struck + REREPLICATE_LIMIT, replicated).await.is_some() {
        return Some(world.began.elapsed() - struck);
    }
    let description = messaging::describe_partition(&running_nodes(world), &lacks(world)?).await;
    world.findings.violated(
        "CopiesAreMade",
        format!("still under-replicated after {REREPLICATE_LIMIT:?}: {description}"),
    );
    None
}

/// Returns the topics that have permanently lost their whole ISR.
fn lost_topics(plan: &MassFailurePlan, classes: &SurvivorsByTopic) -> BTreeSet<TopicName> {
    let is_gone = |class: &Survivors| matches!(class, Survivors::Left(0) | Survivors::NoQuorum(0));
    let gone = classes.iter().filter(|(_, class)| plan.is_permanent() && is_gone(class));
    gone.map(|(&number, _)| topic(number)).collect()
}

/// Checks NothingAckedIsLost: every surviving partition is read back, and a lost partition returns
/// an error instead of appearing empty.
async fn read_back(world: &mut World, gone: &BTreeSet<TopicName>) {
    let live = running_nodes(world);
    let Some((machine, node)) = live.first() else { return };
    for topic in gone {
        let request = messaging::fetch(topic, 0, Offset(0), 1, Duration::ZERO);
        let answer = node.request(request).await;
        if !matches!(answer, Response::Refused(_)) {
            let detail = format!(
                "'{topic}' is lost, but machine {} responded with {answer:?}",
                machine.number
            );
            world.findings.violated("NothingAckedIsLost", detail);
        }
    }
    world.messages.verify_all(&live, gone, CONVERGE_LIMIT).await;
}
