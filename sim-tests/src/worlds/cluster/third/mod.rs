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

pub(crate) use plan::{Scenario, ThirdPlan};
use writers::Writers;

use super::judgement::{differs, lacking, live, until};
use super::machine::{Machine, Standing};
use super::mail::topic;
use super::watch::Watch;
use super::world::World;
use super::{Outcome, mail};
use crate::invariants::Findings;

/// Time limit for the cluster to converge, and for all partitions to be fully replicated.
const SETTLE_LIMIT: Duration = Duration::from_secs(60);
/// Longest write outage allowed for a partition with enough survivors.
const WRITABLE_LIMIT: Duration = Duration::from_secs(5);
/// Longest wait for a partition that exceeds that limit.
const PATIENCE: Duration = Duration::from_secs(20);
/// Minimum time for which writing continues after the failure.
const AFTER: Duration = Duration::from_secs(9);
/// Time limit for re-replicating all partitions, if enough nodes remain. Includes the minute for
/// which the controller waits for a dead node.
const RESTORE_LIMIT: Duration = Duration::from_secs(120);
const COPIES: usize = 3;
/// Fewest acknowledged messages for which a run is meaningful.
const ENOUGH: u64 = 10_000;

/// The state of a partition after the failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    /// This many ISR members survive.
    Left(usize),
    /// This many ISR members survive, but the metadata Raft group has lost its quorum.
    NoQuorum(usize),
}

/// The measurements of a mass-failure run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Third {
    pub(crate) acknowledged: u64,
    /// For each partition, the time from the failure until it accepted a message again, if it did.
    pub(crate) gaps: Vec<(Class, Option<Duration>)>,
    /// Time until all partitions were fully replicated again, if the failure was permanent.
    pub(crate) restored_after: Option<Duration>,
}

impl Third {
    /// Whether too few messages were written for the run to prove anything.
    pub(crate) fn is_vacuous(&self) -> bool {
        let went_on = self.gaps.iter().all(|(class, _)| matches!(class, Class::Left(_)));
        went_on && self.acknowledged < ENOUGH
    }
}

/// Runs a plan, from the start of the cluster to the final checks.
pub(super) async fn live_through(
    plan: ThirdPlan,
    findings: Findings,
    watch: Watch,
) -> (Outcome, Third) {
    let mut world = World::new(plan.cluster.clone(), findings, watch);
    world.begin();
    let writers = Writers::new(world.mail.clone(), world.crowd.clone());
    let mut seen = Third::default();
    if let Some(classes) = strike(&mut world, &plan, &writers).await {
        judge(&mut world, &plan, &writers, &classes, &mut seen).await;
    }
    (world.end().await, seen)
}

/// The survivors of each partition, by topic number.
type Classes = BTreeMap<u64, Class>;

/// Waits for the cluster to form, starts the writers, and fails a third of the machines. Returns
/// the survivors of each partition.
async fn strike(world: &mut World, plan: &ThirdPlan, writers: &Writers) -> Option<Classes> {
    let settled = |world: &World| differs(world).is_none().then_some(());
    if until(world, SETTLE_LIMIT, settled).await.is_none() {
        let why = differs(world).unwrap_or_default();
        world.findings.violated("Converges", format!("not converged {SETTLE_LIMIT:?} after the start: {why}"));
        return None;
    }
    writers.begin(plan.partitions, Duration::from_millis(plan.pause_ms), plan.cluster.seed);
    let all_begun = |world: &World| {
        let is_whole =
            live(world).first().is_some_and(|one| lacking(&one.1.view()).next().is_none());
        (is_whole && writers.begun() as u64 == plan.partitions).then_some(())
    };
    let limit = world.began.elapsed() + SETTLE_LIMIT;
    if until(world, limit, all_begun).await.is_none() {
        let detail = format!("not fully replicated before the failure; {} of {} partitions accepted a message", writers.begun(), plan.partitions);
        world.findings.violated("CopiesAreMade", detail);
        return None;
    }
    world.pass_until(world.began.elapsed() + Duration::from_millis(plan.before_ms)).await;
    let struck: Vec<(Machine, Duration)> = plan
        .struck
        .iter()
        .map(|&(number, down_ms)| (world.machines[number].clone(), Duration::from_millis(down_ms)))
        .collect();
    let classes = classes(world, &struck, plan.partitions);
    writers.struck();
    for (machine, down) in struck {
        world.watch.world(&format!("machine {} loses power", machine.number));
        machine.kill(true);
        if plan.is_for_ever() {
            machine.stands(Standing::Gone);
            machine.wipe();
        } else {
            machine.stands(Standing::Struck);
            machine.start_after(down);
        }
    }
    Some(classes)
}

/// Classifies each partition by the ISR members that will survive.
fn classes(world: &World, struck: &[(Machine, Duration)], partitions: u64) -> Classes {
    let view = world.watch.newest();
    let disk = |machine: &Machine| Some(machine.handle()?.identity().disk);
    let disks: BTreeSet<DiskId> = struck.iter().filter_map(|(one, _)| disk(one)).collect();
    let voters = world.watch.voters();
    let dead: BTreeSet<_> =
        struck.iter().filter_map(|(one, _)| world.watch.member(one.number)).collect();
    let has_quorum = voters.iter().all(|set| set.intersection(&dead).count() * 2 < set.len());
    let class = |number: u64| {
        let partition = view.partition_number(&topic(number), 0)?;
        let left = partition.members().filter(|disk| !disks.contains(disk)).count();
        Some((number, if has_quorum { Class::Left(left) } else { Class::NoQuorum(left) }))
    };
    (0..partitions).filter_map(class).collect()
}

/// Waits for the expected recovery, and reports what did not happen.
async fn judge(
    world: &mut World,
    plan: &ThirdPlan,
    writers: &Writers,
    classes: &Classes,
    seen: &mut Third,
) {
    let struck = world.began.elapsed();
    // Machines that restart extend the limit by their downtime.
    let back = plan.struck.iter().map(|&(_, down_ms)| Duration::from_millis(down_ms)).max();
    let back = back.filter(|_| !plan.is_for_ever()).unwrap_or_default();
    let limit_of = |class: Class| match class {
        Class::Left(0) | Class::NoQuorum(0..=2) if plan.is_for_ever() => None,
        Class::Left(0) | Class::NoQuorum(0..=2) => Some(back + WRITABLE_LIMIT),
        Class::Left(_) | Class::NoQuorum(_) => Some(WRITABLE_LIMIT),
    };
    let written = |_: &World| {
        let mut waited_for = classes.iter().filter(|(_, class)| limit_of(**class).is_some());
        waited_for.all(|(&number, _)| writers.gap(number).is_some()).then_some(())
    };
    until(world, struck + PATIENCE, written).await;
    world.pass_until(struck + AFTER).await;
    // Three nodes with slow disks need longer to acknowledge enough messages.
    let enough = |_: &World| (writers.acknowledged() >= ENOUGH).then_some(());
    until(world, struck + PATIENCE, enough).await;
    seen.acknowledged = writers.acknowledged();
    for (&number, &class) in classes {
        let gap = writers.gap(number);
        seen.gaps.push((class, gap));
        match (limit_of(class), gap) {
            (Some(limit), None) => {
                let detail = format!("partition {number}, {class:?}: not writable within {PATIENCE:?}");
                world.findings.violated("WritableWithin", format!("{detail}; the limit is {limit:?}"));
            }
            (Some(limit), Some(_)) if writers.stood_still(number) > limit => {
                let took = writers.stood_still(number);
                let detail = format!("partition {number}, {class:?}: accepted no message for {took:?}");
                world.findings.violated("WritableWithin", detail);
            }
            (None, Some(gap)) => {
                let detail = format!("partition {number}, {class:?}: must be unavailable, but accepted a message after {gap:?}");
                world.findings.violated("NothingAckedIsLost", detail);
            }
            (Some(_), Some(_)) | (None, None) => {}
        }
    }
    world.crowd.close();
    let gone = lost(plan, classes);
    if classes.values().any(|class| matches!(class, Class::NoQuorum(_))) && plan.is_for_ever() {
        recovery::recover(world).await;
    } else if world.machines.len() - plan.struck.len() >= COPIES || !plan.is_for_ever() {
        let after = restore(world, &gone, struck).await;
        // Restarted machines catch up long before this point, so the time would be meaningless.
        seen.restored_after = after.filter(|_| plan.is_for_ever());
    }
    read_back(world, &gone).await;
}

/// Checks CopiesAreMade: all surviving partitions are fully replicated again. Returns the time
/// since the failure.
async fn restore(
    world: &mut World,
    gone: &BTreeSet<TopicName>,
    struck: Duration,
) -> Option<Duration> {
    let lacks = |world: &World| {
        let view = live(world).first()?.1.view();
        let mut lacking = lacking(&view).filter(|one| !gone.contains(&one.topic));
        lacking.next().map(|one| Partition::clone(one))
    };
    let whole = |world: &World| lacks(world).is_none().then_some(());
    if until(world, struck + RESTORE_LIMIT, whole).await.is_some() {
        return Some(world.began.elapsed() - struck);
    }
    let stands = mail::standing(&live(world), &lacks(world)?).await;
    world.findings.violated("CopiesAreMade", format!("still under-replicated after {RESTORE_LIMIT:?}: {stands}"));
    None
}

/// Returns the topics that have permanently lost their whole ISR.
fn lost(plan: &ThirdPlan, classes: &Classes) -> BTreeSet<TopicName> {
    let is_gone = |class: &Class| matches!(class, Class::Left(0) | Class::NoQuorum(0));
    let gone = classes.iter().filter(|(_, class)| plan.is_for_ever() && is_gone(class));
    gone.map(|(&number, _)| topic(number)).collect()
}

/// Checks NothingAckedIsLost: every surviving partition is read back, and a lost partition returns
/// an error instead of appearing empty.
async fn read_back(world: &mut World, gone: &BTreeSet<TopicName>) {
    let live = live(world);
    let Some((machine, node)) = live.first() else { return };
    for topic in gone {
        let request = mail::fetch(topic, 0, Offset(0), 1, Duration::ZERO);
        let answer = node.request(request).await;
        if !matches!(answer, Response::Refused(_)) {
            let detail = format!("'{topic}' is lost, but machine {} responded with {answer:?}", machine.number);
            world.findings.violated("NothingAckedIsLost", detail);
        }
    }
    world.mail.judge(&live, gone, SETTLE_LIMIT).await;
}
