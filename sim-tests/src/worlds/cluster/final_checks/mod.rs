//! Post-recovery checks, run one after another once all faults are healed. Each has a file named
//! after the invariant that it checks, and is tested by the planted bug that it must catch.

mod backlog;
mod backup_restores;
mod congestion_is_bypassed;
mod connectors_drain;
mod converges;
mod copies_are_made;
mod copies_are_refused;
mod direct_links_return;
mod drain;
mod goodput_returns;
mod groups_settle;
mod jobs_drain;
mod leader_within;
mod load_settles;
mod no_oscillation;
mod operations_finish;
mod proposals_agreed;
mod registry_serves;
mod replicas_heal;
mod restore;
mod room_returns;
mod rotation_finishes;
mod serves_again_within;
mod serves_on_within;
mod sessions_drain;
mod stored_bytes_settle;
mod transactions_end;
mod trouble;
mod unclean_election;
mod writable_within;

use std::collections::BTreeSet;
use std::time::Duration;

use sprawl_io::handle::NodeHandle;

pub(super) use converges::divergence;
pub(super) use copies_are_made::under_replicated;
pub(super) use room_returns::LOCAL_RETENTION_MIN;

use super::ending::Ending;
use super::machine::Machine;
use super::memory::MemoryWorkload;
use super::world::World;

/// Time limit for all nodes to register and reach the same view.
const CONVERGE_LIMIT: Duration = Duration::from_secs(60);
/// Time limit for all topics to accept publishes again after machines stop or crash.
const FAILOVER_LIMIT: Duration = Duration::from_secs(10);
/// Time limit for subscriptions to receive all messages of their topics.
const DRAIN_LIMIT: Duration = Duration::from_secs(60);
/// Shortest time for which a workload goes on once it is known to be set up.
const ACTIVITY_MIN: Duration = Duration::from_secs(2);

pub(super) async fn run(world: &mut World) {
    let healed = world.began.elapsed();
    let probe = world.messages.probe("all-healed", world.plan.seed);
    world.outcome.leader_after = leader_within::wait(world, "healing").await;
    let left = CONVERGE_LIMIT - world.outcome.leader_after;
    let has_converged = converges::within(world, left, "healing").await;
    world.outcome.converged_after = world.began.elapsed() - healed;
    if !has_converged || !writable_within::await_probe(world, &probe).await {
        return;
    }
    world.writable_at = world.began.elapsed();
    direct_links_return::wait(world).await;
    MemoryWorkload::verify(world).await;
    world.begin_wait_checks();
    backup_restores::begin_last_backup(world).await;
    registry_serves::stop_workload(world).await;
    rotation_finishes::stop_workload(world).await;
    transactions_end::stop_workload(world).await;
    sessions_drain::stop_workload(world).await;
    jobs_drain::stop_workload(world).await;
    connectors_drain::stop_workload(world).await;
    groups_settle::drain_workload(world).await;
    backup_restores::await_last_backup(world).await;
    operations_finish::await_clients(world).await;
    world.start_wait_probes();
    no_oscillation::settle(world).await;
    world.await_wait_probes().await;
    if world.plan.ends_with(Ending::Idle) {
        no_oscillation::stay_idle(world).await;
    }
    operations_finish::play_calm_round(world).await;
    stored_bytes_settle::await_balance(world).await;
    load_settles::await_balance(world).await;
    congestion_is_bypassed::congest_a_link(world).await;
    if world.plan.ending.is_some() && running_nodes(world).len() > 1 {
        // Every run checks the replicas, but not every scenario does.
        copies_are_made::await_full_replication(world).await;
    }
    if world.plan.ends_with(Ending::Goodput) {
        goodput_returns::publish_concurrently(world).await;
    }
    if world.plan.ends_with(Ending::ControllerCrash) {
        leader_within::kill_leader(world).await;
    }
    if world.plan.ends_with(Ending::Shutdown) {
        serves_on_within::shut_down_one(world).await;
    }
    if world.plan.ends_with(Ending::ClonedDirectory) {
        copies_are_refused::start_clone(world).await;
    }
    if world.plan.ends_with(Ending::LossOfAThird) {
        serves_again_within::kill_a_third(world).await;
    }
    if world.plan.ends_with(Ending::FullDisk) {
        room_returns::fill_a_disk(world).await;
    }
    proposals_agreed::propose_everywhere(world).await;
    backup_restores::restore_beside_clients(world).await;
    replicas_heal::damage_all_replicas(world).await;
    world.repeat_corruptions();
    world.messages.verify_all(&running_nodes(world), &BTreeSet::new(), CONVERGE_LIMIT).await;
    if let Some(groups) = &world.groups {
        groups.read_back(world.plan.seed).await;
    }
    drain(world).await;
    for (machine, node) in running_nodes(world) {
        world.replicas.poll_node(machine.number, &node).await;
        world.metadata.check(machine.number, &node);
    }
    unclean_election::lose_the_isr(world).await;
    if world.plan.ends_with(Ending::Restore) {
        restore::destroy_and_restore(world).await;
    }
    backup_restores::restore_each(world).await;
    super::recovery::transactions::check(world).await;
    super::recovery::run(world).await;
}

/// Lets a workload go on in the healed cluster. In a plan with one ending, the time counts that it
/// has already had while other workloads were stopped.
async fn keep_active(world: &mut World, duration: Duration) {
    let now = world.began.elapsed();
    let since = if world.plan.ending.is_some() { world.writable_at } else { now };
    world.run_until((since + duration).max(now + ACTIVITY_MIN)).await;
}

/// Checks AtLeastOnce and SubscribedMeansFromHere: every message that was read back reaches its
/// subscriptions within the limit.
async fn drain(world: &mut World) {
    let limit = world.began.elapsed() + DRAIN_LIMIT;
    let began = world.began.elapsed();
    loop {
        let Some((_, node)) = running_nodes(world).into_iter().next() else { return };
        let is_late = world.began.elapsed() >= limit;
        if world.subscribers.check_drained(&node, is_late).await || is_late {
            world.outcome.drained_after = Some(world.began.elapsed() - began);
            return;
        }
        world.run_until(world.began.elapsed() + Duration::from_millis(200)).await;
    }
}

/// Advances time until a condition holds. Returns false if the run's clock reaches `limit` first.
pub(super) async fn wait_until(
    world: &mut World,
    limit: Duration,
    mut condition: impl FnMut(&World) -> bool,
) -> bool {
    poll_until(world, limit, |world| condition(world).then_some(())).await.is_some()
}

/// Advances time until the closure returns a value, or the run's clock reaches `limit`.
pub(super) async fn poll_until<T>(
    world: &mut World,
    limit: Duration,
    mut poll: impl FnMut(&World) -> Option<T>,
) -> Option<T> {
    loop {
        if let Some(found) = poll(world) {
            return Some(found);
        }
        if world.began.elapsed() >= limit {
            return None;
        }
        world.run_until(world.began.elapsed() + Duration::from_millis(50)).await;
    }
}

/// Returns the machines that run a node, with their handles.
pub(super) fn running_nodes(world: &World) -> Vec<(Machine, NodeHandle)> {
    let handle = |machine: &Machine| Some((machine.clone(), machine.handle()?));
    world.machines.iter().filter_map(handle).collect()
}
