//! MajorityMakesProgress, the check of `--liveness` plans: some faults last, the others heal, and
//! the healthy majority must serve everything that the protocol can keep available.
//!
//! Clients that call a node directly avoid the lost ones, as they would behind a load balancer.

#[cfg(test)]
mod alert_coverage;
mod alerts;
mod faults;
mod health;
mod monitoring;
mod plan;
mod probe;
mod stale_reads;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::cluster::metadata::Partition;
use sprawl_core::ids::{DiskId, TopicName};
use tokio::time::Instant;

use faults::{Damage, disk_of};
pub(crate) use plan::LastingFault;
use probe::Probe;

use super::final_checks::{divergence, wait_until};
use super::machine::{Machine, MachineState};
use super::observer::ClusterObserver;
use super::world::World;
use crate::invariants::wording;

/// Time limit for the cluster to become ready for the lasting faults.
const READY_LIMIT: Duration = Duration::from_secs(60);
/// The time after healing for which an earlier request may still commit. It can wait 10 s for its
/// node to register, be retried for 5 s, and wait 5 s for the leader.
const LATE_COMMIT_WINDOW: Duration = Duration::from_secs(20);
/// Time limit for the first probes, which also wait for the recovery from the healed faults.
const RECOVERY_LIMIT: Duration = Duration::from_secs(30);
/// Time limit for the optional workloads, whose clients also stall on purpose.
const WORKLOAD_LIMIT: Duration = Duration::from_secs(60);
/// Time limit for the last probes, which show that the recovery has lasted.
const STEADY_LIMIT: Duration = Duration::from_secs(15);

/// Runs the lasting faults of the plan, if it has any. The other faults must have been healed.
pub(super) async fn run(world: &mut World) {
    if world.plan.lasting.is_empty() {
        return;
    }
    let healed = world.began.elapsed();
    // A node that is about to leave must not count as healthy. Its request may also have been lost,
    // in which case it stays.
    wait_until(world, healed + LATE_COMMIT_WINDOW, |world| !has_uncommitted_decommission(world))
        .await;
    let limit = healed + READY_LIMIT;
    wait_until(world, limit, |world| obstacle(world).is_none()).await;
    if let Some(why) = obstacle(world) {
        return world
            .findings
            .violated("Converges", format!("{READY_LIMIT:?} after healing, {why}"));
    }
    let damage = Damage::inflict(world);
    let since = world.began.elapsed();
    if let Err(detail) = check_progress(world, &damage.healthy).await {
        let healthy: Vec<_> = damage.healthy.iter().map(|machine| machine.number).collect();
        world.findings.violated(
            "MajorityMakesProgress",
            format!("with the healthy machines {}, {detail}", wording::list(healthy)),
        );
    } else {
        stale_reads::check(world, &damage, since).await;
        monitoring::check(world, &damage).await;
    }
    damage.repair(world);
}

/// Whether a member was asked to decommission, and the metadata does not show it.
fn has_uncommitted_decommission(world: &World) -> bool {
    let view = world.observer.newest_view();
    world
        .machines
        .iter()
        .filter(|machine| machine.is_decommissioning())
        .filter_map(|machine| disk_of(world, machine))
        .any(|disk| view.nodes.get(&disk).is_some_and(|node| node.leaving.is_none()))
}

/// Returns the reason why the lasting faults cannot begin yet, if any.
///
/// Links break in the middle of the recovery, as soon as every machine is a member that can relay.
/// Nodes are lost only once it is known that the others stay.
fn obstacle(world: &World) -> Option<String> {
    let staying = || world.machines.iter().filter(|one| one.state() != MachineState::Gone);
    let is_new = |one: &&Machine| disk_of(world, one).is_none() || one.disk_defect().is_some();
    if let Some(machine) = staying().find(is_new) {
        return Some(format!("machine {} is not a member", machine.number));
    }
    if world.is_address_change_pending() {
        return Some("a machine has not registered its new address".to_owned());
    }
    let removes_nodes = world.plan.lasting.iter().any(LastingFault::removes_nodes);
    if !removes_nodes && !staying().any(Machine::is_decommissioning) {
        return None;
    }
    // Only a lost partition holds up a decommissioning for good.
    let view = world.observer.newest_view();
    if view.nodes.values().any(|node| node.leaving.is_some())
        && !view.partitions.values().any(|partition| view.is_lost(partition))
    {
        return Some("a node has not finished decommissioning".to_owned());
    }
    let stopping = staying().find(|one| one.is_stopping() && !one.is_decommissioning());
    stopping.map(|one| format!("machine {} is stopping", one.number)).or_else(|| divergence(world))
}

async fn check_progress(world: &mut World, healthy: &[Machine]) -> Result<(), String> {
    let nodes = healthy.iter().filter_map(|one| Some((one.number, disk_of(world, one)?)));
    let availability =
        Arc::new(Availability { observer: world.observer.clone(), nodes: nodes.collect() });
    probe_all(world, healthy, &availability, "recovered", RECOVERY_LIMIT).await?;
    await_workloads(world, &availability).await?;
    probe_all(world, healthy, &availability, "steady", STEADY_LIMIT).await?;
    health::check(world, healthy).await;
    Ok(())
}

/// Runs a probe through each healthy machine.
async fn probe_all(
    world: &mut World,
    healthy: &[Machine],
    availability: &Arc<Availability>,
    round: &str,
    limit: Duration,
) -> Result<(), String> {
    let began = Instant::now();
    let start = |machine: &Machine| {
        let probe = Probe {
            name: format!("{round}-{}", machine.number),
            machine: machine.clone(),
            messages: world.messages.clone(),
            metadata: world.metadata.clone(),
            availability: availability.clone(),
            deadline: began + limit,
        };
        (machine.number, tokio::spawn(probe.run()))
    };
    let probes: Vec<_> = healthy.iter().map(start).collect();
    // Every request of a probe has a timeout.
    let have_ended = |_: &World| probes.iter().all(|(_, task)| task.is_finished());
    wait_until(world, Duration::MAX, have_ended).await;
    world.observer.log_world(&format!("the {round} probes took {:.1?}", began.elapsed()));
    for (number, task) in probes {
        if let Err(step) = task.await.expect("a probe is not cancelled") {
            return Err(format!("machine {number} did not complete, within {limit:?}, {step}"));
        }
    }
    Ok(())
}

/// Waits until every optional workload has done more of each kind of its work.
async fn await_workloads(world: &mut World, availability: &Availability) -> Result<(), String> {
    if let Some(streams) = &world.streams {
        streams.lengthen_timeouts();
    }
    let before = workload_progress(world);
    let stalled = |world: &World| {
        let mut counters = workload_progress(world).into_iter().zip(&before);
        let ((name, _), _) = counters.find(|(now, before)| now == *before)?;
        availability.of_optional_workloads(world).then_some(name)
    };
    let limit = world.began.elapsed() + WORKLOAD_LIMIT;
    wait_until(world, limit, |world| stalled(world).is_none()).await;
    match stalled(world) {
        Some(name) => Err(format!("there were no {name} for {WORKLOAD_LIMIT:?}")),
        None => Ok(()),
    }
}

/// Returns the counters that must advance, for the clients that the plan has.
fn workload_progress(world: &World) -> Vec<(String, u64)> {
    let mut progress = Vec::new();
    let mut add = |workload: &str, counts: Vec<(&str, u64)>, events: &[(&str, bool)]| {
        for (event, _) in events.iter().filter(|(_, is_expected)| *is_expected) {
            let count = counts.iter().find(|(name, _)| name == event).expect("the event is listed");
            progress.push((format!("{event} of the {workload} workload"), count.1));
        }
    };
    if let Some((groups, plan)) = world.groups.as_ref().zip(world.plan.groups.as_ref()) {
        let publishes = plan.publishers > 0;
        let appends = plan.appenders > 0;
        let events =
            [("keyed messages", publishes), ("deliveries", publishes), ("batches", appends)];
        add("groups", groups.counts(), &events);
    }
    if let Some((kafka, plan)) = world.kafka.as_ref().zip(world.plan.kafka.as_ref()) {
        let events = [
            ("idempotent batches", true),
            ("records read", true),
            ("commits", plan.transactional_ids > 0),
            ("offset commits", plan.members > 0),
            ("processed records", plan.processors > 0),
        ];
        add("Kafka", kafka.counts(), &events);
    }
    if let Some((mqtt, plan)) = world.mqtt.as_ref().zip(world.plan.mqtt.as_ref()) {
        let events = ["QoS 1 messages", "QoS 2 messages", "deliveries"];
        add("MQTT", mqtt.counts(), &events.map(|event| (event, plan.publishers > 0)));
    }
    if let Some((streams, plan)) = world.streams.as_ref().zip(world.plan.streams.as_ref()) {
        let has_watermarks = plan.jobs.iter().any(|job| job.query.uses_event_time());
        add("streams", streams.counts(), &[("events", true), ("watermarks", has_watermarks)]);
    }
    if let Some(schemas) = &world.schemas {
        add("schemas", schemas.counts(), &[("registrations", true), ("reads by id", true)]);
    }
    for (job, rows) in world.streams.iter().flat_map(|streams| streams.rows_read()) {
        progress.push((format!("rows read by the job {job}"), rows));
    }
    progress
}

/// Decides which partitions the protocol can keep available on the healthy nodes.
struct Availability {
    observer: ClusterObserver,
    /// The machine number and disk id of each healthy node.
    nodes: BTreeSet<(usize, DiskId)>,
}

impl Availability {
    /// A partition needs a healthy ISR member that may lead, and enough healthy nodes for its
    /// minimum ISR (P4a). They need not hold replicas yet.
    fn of(&self, partition: &Partition) -> bool {
        let may_lead = |&(machine, disk): &(usize, DiskId)| {
            partition.member(disk).is_some_and(|member| member.is_electable())
                && !self.observer.is_corrupt(machine, partition.id)
        };
        self.nodes.len() >= partition.min_in_sync as usize && self.nodes.iter().any(may_lead)
    }

    /// Also true for a topic that does not exist yet.
    fn of_topic(&self, topic: &TopicName) -> bool {
        let view = self.observer.newest_view();
        (0..).map_while(|number| view.partition_number(topic, number)).all(|one| self.of(one))
    }

    /// The optional workloads share internal topics, so each may need any partition but those of
    /// the ordinary clients.
    fn of_optional_workloads(&self, world: &World) -> bool {
        let is_unused = |topic: &TopicName| {
            topic.as_str().starts_with("mail.") || world.metadata.has_used(topic)
        };
        let view = self.observer.newest_view();
        view.partitions.values().all(|one| self.of(one) || is_unused(&one.topic))
    }
}
