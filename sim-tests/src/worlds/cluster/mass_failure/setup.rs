//! The part of a mass-failure run before the failure: the cluster forms, and all clients start.

use std::time::Duration;

use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::copysets_per_node_update;
use sprawl_core::cluster::placement::COPYSET_NODES_MIN;
use sprawl_core::cluster::topic::ConfigPatch;
use sprawl_core::ids::TopicName;

use super::plan::MassFailurePlan;
use super::probes::Probes;
use super::{CONVERGE_LIMIT, Clients, placement, written_topics};
use crate::worlds::cluster::final_checks::{
    divergence, running_nodes, under_replicated, wait_until,
};
use crate::worlds::cluster::world::World;

/// Time for which the probes run before the failure.
const PROBES_BEFORE: Duration = Duration::from_secs(4);
/// Interval at which the creation of a topic, or a change of a setting, is repeated.
const CREATE_INTERVAL: Duration = Duration::from_millis(500);
/// Time in which the controller normally stores the copysets after a change of the nodes.
const COPYSETS_DELAY: Duration = Duration::from_millis(500);

/// Starts the clients, and returns when the failure is due. Returns `None` after a violation.
pub(super) async fn start_clients(
    world: &mut World,
    plan: &MassFailurePlan,
    Clients { writers, probes }: &Clients,
) -> Option<()> {
    await_clear(world, "Converges", divergence).await?;
    await_copysets(world, plan).await?;
    let mut topics = Probes::topics(plan);
    // Otherwise the first publish creates the topic.
    if plan.replication.is_some() || plan.min_in_sync.is_some() {
        topics.extend(written_topics(plan).into_iter().map(|name| (name, ConfigPatch::default())));
    }
    create_topics(world, plan, topics).await?;
    writers.start(plan.partitions, Duration::from_millis(plan.pause_ms), plan.cluster.seed);
    let idle_writers = |world: &World| {
        let active = writers.active_partitions() as u64;
        let all = plan.partitions;
        let idle = (active < all).then(|| format!("{active} of {all} partitions have a message"));
        idle.or_else(|| lacks_replicas(world))
    };
    await_clear(world, "CopiesAreMade", idle_writers).await?;
    let due = world.began.elapsed() + Duration::from_millis(plan.before_ms);
    if plan.probes > 0 {
        world.run_until(due.saturating_sub(PROBES_BEFORE)).await;
        probes.start(world, plan);
        world.run_until(world.began.elapsed() + PROBES_BEFORE).await;
        await_clear(world, "ResumesWithin", |_| probes.tracks.unstarted()).await?;
        await_clear(world, "CopiesAreMade", lacks_replicas).await?;
    }
    world.run_until(due).await;
    await_clear(world, "ReplicasKeepToCopysets", unsettled_placement).await
}

/// Sets the plan's number of copysets, and waits for the sets of the whole cluster. Topics that are
/// created before them would have to move.
async fn await_copysets(world: &mut World, plan: &MassFailurePlan) -> Option<()> {
    let limit = world.began.elapsed() + CONVERGE_LIMIT;
    let present = |world: &World| world.observer.newest_view().settings.copysets_per_node();
    let count = plan.copysets_per_node.unwrap_or(present(world));
    while present(world) != count {
        if world.began.elapsed() > limit {
            let detail = "the number of copysets per node was not set".to_owned();
            world.findings.violated("ProposalsAgreed", detail);
            return None;
        }
        if let Some((_, node)) = running_nodes(world).pop() {
            let request = ControlRequest::Set(vec![copysets_per_node_update(count)]);
            tokio::spawn(async move { node.control(request).await });
        }
        world.run_until(world.began.elapsed() + CREATE_INTERVAL).await;
    }
    if world.machines.len() >= COPYSET_NODES_MIN {
        // The stored sets may still be those from before the last node joined.
        world.run_until(world.began.elapsed() + COPYSETS_DELAY).await;
    }
    await_clear(world, "ReplicasKeepToCopysets", unsettled_placement).await
}

async fn create_topics(
    world: &mut World,
    plan: &MassFailurePlan,
    mut topics: Vec<(TopicName, ConfigPatch)>,
) -> Option<()> {
    let limit = world.began.elapsed() + CONVERGE_LIMIT;
    while let Some((missing, _)) = topics.first() {
        if world.began.elapsed() > limit {
            world.findings.violated("ProposalsAgreed", format!("'{missing}' was not created"));
            return None;
        }
        for ((name, patch), (_, node)) in topics.iter().zip(running_nodes(world).iter().cycle()) {
            let name = name.clone();
            let patch = plan.replicated(patch.clone());
            let node = node.clone();
            let request = ControlRequest::ConfigureTopic { name, patch, reset: false };
            tokio::spawn(async move { node.control(request).await });
        }
        world.run_until(world.began.elapsed() + CREATE_INTERVAL).await;
        // A node that does not know a topic yet would create it with the defaults.
        let views: Vec<_> = running_nodes(world).iter().map(|(_, node)| node.view()).collect();
        topics.retain(|(name, _)| !views.iter().all(|view| view.topics.contains_key(name)));
    }
    Some(())
}

fn unsettled_placement(world: &World) -> Option<String> {
    placement::unsettled(&world.observer.newest_view())
}

/// Describes a partition that is not fully replicated.
fn lacks_replicas(world: &World) -> Option<String> {
    let view = running_nodes(world).first()?.1.view();
    under_replicated(&view).next().map(|one| format!("'{}' is under-replicated", one.topic))
}

/// Waits until `obstacle` describes nothing. If it still does at the limit, reports that.
async fn await_clear(
    world: &mut World,
    invariant: &'static str,
    obstacle: impl Fn(&World) -> Option<String>,
) -> Option<()> {
    let limit = world.began.elapsed() + CONVERGE_LIMIT;
    wait_until(world, limit, |world| obstacle(world).is_none()).await;
    let Some(what) = obstacle(world) else { return Some(()) };
    world
        .findings
        .violated(invariant, format!("before the failure, for {CONVERGE_LIMIT:?}: {what}"));
    None
}
