//! The mass-failure world: a third of the cluster fails while every partition is being written to,
//! and while probes use every other feature. The run measures the outage of each client and the
//! time to re-replicate, and checks that nothing acknowledged is lost.
//!
//! Partitions are classified by the number of surviving ISR members. A partition with none must
//! report that it is unavailable. Without a metadata quorum, only partitions that lost no replica
//! stay writable.

pub(super) mod core_only;
mod placement;
mod plan;
mod probes;
mod recovery;
mod setup;
mod survivors;
mod writers;

use std::collections::BTreeSet;
use std::time::Duration;

use sprawl_core::broker::request::Response;
use sprawl_core::cluster::metadata::Partition;
use sprawl_core::cluster::risk::ClusterDescription;
use sprawl_core::ids::{Offset, TopicName};

pub(crate) use placement::{COORDINATOR_TOPICS, coordinator_replicas};
pub(crate) use plan::{Layout, MassFailurePlan, Scenario, even_zones, machine_zones};
pub(crate) use probes::{Feature, Recovery};
pub(super) use probes::{Probe, name_for_coordinator, partition};
use probes::{Probes, SETTLE_LIMIT};
use survivors::Damage;
pub(crate) use survivors::{OUTAGE_LIMIT, Survivors};
use writers::Writers;

use super::final_checks::{running_nodes, under_replicated, wait_until};
use super::machine::MachineState;
use super::messaging::topic;
use super::observer::ClusterObserver;
use super::world::World;
use super::{Outcome, messaging};
use crate::invariants::{Findings, wording};
use crate::until::StopCondition;

/// Time limit for the cluster to converge, and for all partitions to be fully replicated.
const CONVERGE_LIMIT: Duration = Duration::from_secs(60);
/// Longest time to keep waiting for a client to resume, even after it has exceeded its limit.
const WAIT_MAX: Duration = Duration::from_secs(20);
/// Minimum time for which writing continues after the failure.
const WRITE_AFTER_MIN: Duration = Duration::from_secs(9);
/// Time within which a probe that has resumed makes progress.
const ACTIVE_WITHIN: Duration = Duration::from_secs(2);
/// Time limit for re-replicating all partitions, if enough nodes remain. Includes the minute for
/// which the controller waits for a dead node.
const REREPLICATE_LIMIT: Duration = Duration::from_secs(120);
/// A run is meaningful if as many messages are acknowledged as become due in this time.
const WRITTEN_MS_MIN: u64 = 16_667;

/// The measurements of a mass-failure run.
#[derive(Clone, Debug, Default)]
pub(crate) struct MassFailureStats {
    pub(crate) acknowledged: u64,
    /// Whether too few messages were written for the run to prove anything.
    is_vacuous: bool,
    /// For each partition, the time from the failure until it accepted a message again, if it did.
    pub(crate) gaps: Vec<(Survivors, Option<Duration>)>,
    /// The effect of the failure on each writer and probe.
    pub(crate) recoveries: Vec<(Feature, Recovery)>,
    /// Time until all partitions were fully replicated again, if the failure was permanent.
    pub(crate) restored_after: Option<Duration>,
    /// The settled placement just before the failure, if the run got that far.
    pub(crate) placement: Option<ClusterDescription>,
}

impl MassFailureStats {
    pub(crate) fn is_vacuous(&self) -> bool {
        self.is_vacuous
    }
}

/// The clients of a run.
struct Clients {
    writers: Writers,
    probes: Probes,
}

/// Runs a plan, from the start of the cluster to the final checks.
pub(super) async fn run(
    plan: MassFailurePlan,
    findings: Findings,
    observer: ClusterObserver,
    until: StopCondition,
) -> (Outcome, MassFailureStats) {
    let mut world = World::new(plan.cluster.clone(), findings.clone(), observer);
    world.start_machines();
    let writers = Writers::new(world.messages.clone(), world.endpoints.clone());
    let clients = Clients { writers, probes: Probes::new() };
    let mut stats = MassFailureStats::default();
    until.drive(&findings, execute(&mut world, &plan, &clients, &mut stats)).await;
    clients.probes.kill();
    (world.finish().await, stats)
}

async fn execute(
    world: &mut World,
    plan: &MassFailurePlan,
    clients: &Clients,
    stats: &mut MassFailureStats,
) {
    if setup::start_clients(world, plan, clients).await.is_none() {
        return;
    }
    stats.placement = Some(check_placement(world));
    let damage = Damage::of(world, plan);
    let struck = world.began.elapsed();
    clients.writers.on_failure();
    clients.probes.on_failure(&damage);
    inject_failure(world, plan);
    await_resumption(world, plan, clients, &damage, stats).await;
    let outage = |number| (clients.writers.gap(number), clients.writers.longest_outage(number));
    check_writers(&world.findings, plan, outage, &damage, stats);
    let tracks = &clients.probes.tracks;
    tracks.end_measurement(&world.findings);
    world.endpoints.close();
    let stopped = world.began.elapsed();
    if !damage.has_quorum && plan.is_permanent() {
        recovery::recover(world).await;
    } else {
        await_second_copies(world, &damage, struck).await;
        let after = await_rereplication(world, plan, &damage, struck).await;
        // Restarted machines catch up long before this point, so the time would be meaningless.
        stats.restored_after = if plan.is_permanent() { after } else { None };
    }
    wait_until(world, stopped + SETTLE_LIMIT, |_| tracks.are_settled()).await;
    stats.recoveries.extend(tracks.check_settled(&world.findings));
    read_back(world, plan, &damage).await;
}

fn written_topics(plan: &MassFailurePlan) -> BTreeSet<TopicName> {
    (0..plan.partitions).map(topic).collect()
}

/// Checks the placement that the failure will meet, and describes it.
fn check_placement(world: &World) -> ClusterDescription {
    let view = world.observer.newest_view();
    placement::check_coordinators(&world.findings, &view);
    let voters = world.observer.voters().pop().unwrap_or_default();
    ClusterDescription::of(&view, &voters, None)
}

fn inject_failure(world: &World, plan: &MassFailurePlan) {
    for &(number, down_ms) in &plan.struck {
        let machine = &world.machines[number];
        world.observer.log_world(&format!("machine {number} loses power"));
        machine.kill(true);
        if plan.is_permanent() {
            machine.set_state(MachineState::Gone);
            machine.wipe();
        } else {
            machine.set_state(MachineState::Faulted);
            machine.start_after(Duration::from_millis(down_ms));
        }
    }
}

/// Lets the clients go on until all that must resume have done so, and have written enough.
async fn await_resumption(
    world: &mut World,
    plan: &MassFailurePlan,
    Clients { writers, probes }: &Clients,
    damage: &Damage,
    stats: &mut MassFailureStats,
) {
    let struck = world.began.elapsed();
    let is_served = |number: &u64| damage.partitions[&(topic(*number), 0)].1.limit().is_some();
    let served: Vec<u64> = (0..plan.partitions).filter(is_served).collect();
    world.run_until(struck + WRITE_AFTER_MIN).await;
    // Three nodes with slow disks need longer to acknowledge enough messages.
    let acknowledged_min = served.len() as u64 * WRITTEN_MS_MIN / plan.pause_ms;
    let has_resumed = |_: &World| {
        let are_writable = served.iter().all(|&number| writers.gap(number).is_some());
        let is_enough = writers.acknowledged() >= acknowledged_min;
        are_writable && is_enough && probes.tracks.are_active_within(ACTIVE_WITHIN)
    };
    wait_until(world, struck + WAIT_MAX, has_resumed).await;
    stats.acknowledged = writers.acknowledged();
    stats.is_vacuous = stats.acknowledged < acknowledged_min;
}

/// Checks WritableWithin, and that no partition without enough survivors accepted a message.
/// `outage_of` returns the time until a partition accepted a new message, and its longest outage.
fn check_writers(
    findings: &Findings,
    plan: &MassFailurePlan,
    outage_of: impl Fn(u64) -> (Option<Duration>, Duration),
    damage: &Damage,
    stats: &mut MassFailureStats,
) {
    for number in 0..plan.partitions {
        let (class, outlook) = damage.partitions[&(topic(number), 0)];
        let (gap, outage) = outage_of(number);
        stats.gaps.push((class, gap));
        stats.recoveries.push((Feature::Publishes, Recovery::of(outlook, outage)));
        let (invariant, what) = match (outlook.limit(), gap) {
            (Some(limit), _) if gap.is_none() || outage > limit => (
                "WritableWithin",
                format!("accepted no message for {outage:?}; the limit is {limit:?}"),
            ),
            (None, Some(gap)) => (
                "NothingAckedIsLost",
                format!("must be unavailable, but accepted a message after {gap:?}"),
            ),
            (Some(_), _) | (None, None) => continue,
        };
        findings.violated(invariant, format!("partition {number}, with {class}, {what}"));
    }
}

/// Checks LastCopyIsRepaired.
async fn await_second_copies(world: &mut World, damage: &Damage, struck: Duration) {
    let are_made = |world: &World| {
        let view = world.observer.newest_view();
        placement::last_copy(&view, damage).is_none()
    };
    wait_until(world, struck + placement::LAST_COPY_LIMIT, are_made).await;
    placement::check_last_copies(&world.findings, &world.observer.newest_view(), damage);
}

/// Checks CopiesAreMade: each surviving partition is fully replicated again, if enough nodes remain
/// for it. Returns the time since the failure, if they do for all.
async fn await_rereplication(
    world: &mut World,
    plan: &MassFailurePlan,
    damage: &Damage,
    struck: Duration,
) -> Option<Duration> {
    let view = world.observer.newest_view();
    // The coordinators of a large cluster need more nodes than the other topics.
    let has_room = |one: &Partition| view.replicas_wanted(&one.config) <= plan.remaining();
    let have_all_room = view.partitions.values().all(|one| has_room(one.as_ref()));
    let lacks = |world: &World| {
        let view = running_nodes(world).first()?.1.view();
        let mut lacking = under_replicated(&view).filter(|one| has_room(one.as_ref()));
        let found = lacking.find(|one| !damage.is_lost(&(one.topic.clone(), one.number)));
        found.map(|one| Partition::clone(one))
    };
    let replicated = |world: &World| lacks(world).is_none();
    if wait_until(world, struck + REREPLICATE_LIMIT, replicated).await {
        return have_all_room.then(|| world.began.elapsed() - struck);
    }
    let description = messaging::describe_partition(&running_nodes(world), &lacks(world)?).await;
    world.findings.violated(
        "CopiesAreMade",
        format!("still under-replicated after {REREPLICATE_LIMIT:?}: {description}"),
    );
    None
}

/// Checks NothingAckedIsLost: every surviving partition is read back, and a lost partition returns
/// an error instead of appearing empty.
async fn read_back(world: &mut World, plan: &MassFailurePlan, damage: &Damage) {
    let mut gone = written_topics(plan);
    gone.retain(|topic| damage.is_lost(&(topic.clone(), 0)));
    let live = running_nodes(world);
    let Some((machine, node)) = live.first() else { return };
    for topic in &gone {
        let request = messaging::fetch(topic, 0, Offset(0), 1, Duration::ZERO);
        let answer = node.request(request).await;
        if !matches!(answer, Response::Refused(_)) {
            let detail = format!(
                "'{topic}' is lost, but machine {} did not refuse a fetch: {}",
                machine.number,
                wording::in_words(&answer)
            );
            world.findings.violated("NothingAckedIsLost", detail);
        }
    }
    world.messages.verify_all(&live, &gone, CONVERGE_LIMIT).await;
}
