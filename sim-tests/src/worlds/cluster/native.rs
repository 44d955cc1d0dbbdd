//! What the clients of the native API share: choosing a node, awaiting its response, and knowing
//! when a partition has only one leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{DiskId, Epoch, PartitionId, TopicName};
use sprawl_io::handle::NodeHandle;

use super::endpoints::Endpoints;
use super::machine::{Machine, MachineState};
use super::observer::ClusterObserver;
use crate::invariants::Findings;
use crate::plan::SimRng;
use crate::time::elapsed;

/// Time within which a node that no fault affects must respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// The leader epoch of each partition that has no deposed leader which could still respond.
pub(super) type SoleLeaders = BTreeMap<PartitionId, Epoch>;

/// Picks a random running node among the eligible ones.
pub(super) fn pick_node(
    endpoints: &Endpoints,
    rng: &mut SimRng,
    is_eligible: impl Fn(&NodeHandle) -> bool,
) -> Option<(Machine, NodeHandle)> {
    let mut all = endpoints.all();
    all.retain(|machine| {
        machine.state() != MachineState::Gone
            && machine.handle().is_some_and(|node| is_eligible(&node))
    });
    let last = all.len().checked_sub(1)?;
    let machine = all.swap_remove(rng.range(0, last as u64) as usize);
    machine.handle().map(|node| (machine, node))
}

/// Awaits the response to a request of `client`, and checks EveryRequestResolves.
pub(super) async fn await_response<T>(
    machine: &Machine,
    client: u64,
    findings: &Findings,
    response: impl Future<Output = T>,
) -> Option<T> {
    let disruptions = machine.disruptions();
    let began = elapsed();
    let mut response = std::pin::pin!(response);
    while elapsed() - began < RESPONSE_TIMEOUT {
        if let Ok(done) = tokio::time::timeout(RESPONSE_TIMEOUT / 40, &mut response).await {
            return Some(done);
        }
        // A client's connection breaks when the node's process ends.
        machine.handle()?;
    }
    if machine.disruptions() == disruptions {
        let detail = format!("machine {} did not respond to {client}", machine.number);
        findings.violated("EveryRequestResolves", detail);
    }
    None
}

/// Returns the leader epoch of each partition of the selected topics that no running node leads in
/// an earlier one.
pub(super) fn sole_leaders(
    endpoints: &Endpoints,
    observer: &ClusterObserver,
    is_selected: impl Fn(&TopicName) -> bool,
) -> SoleLeaders {
    let machines = endpoints.all();
    let nodes = machines.iter().filter_map(Machine::handle);
    let views = nodes.map(|node| (node.identity().disk, node.view()));
    sole_leaders_in(&observer.newest_view(), views, is_selected)
}

/// Like [`sole_leaders`], given the view of each running node.
pub(super) fn sole_leaders_in(
    newest: &View,
    views: impl Iterator<Item = (DiskId, Arc<View>)>,
    is_selected: impl Fn(&TopicName) -> bool,
) -> SoleLeaders {
    let selected = newest.partitions.values().filter(|one| is_selected(&one.topic));
    let mut leaders: SoleLeaders = selected.map(|one| (one.id, one.epoch)).collect();
    for (disk, view) in views {
        if view.version < newest.version {
            leaders.retain(|id, epoch| {
                view.partitions.get(id).is_none_or(|old| old.epoch == *epoch || old.leader != disk)
            });
        }
    }
    leaders
}
