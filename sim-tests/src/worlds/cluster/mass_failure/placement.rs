//! The invariants about the placement of replicas, before a mass failure and after it.
//!
//! CoordinatorsHaveFiveReplicas: in a cluster of nine or more nodes.
//!
//! LastCopyIsRepaired: a partition with one copy left does not wait for the dead nodes.
//!
//! ReplicasKeepToCopysets: the replicas of every partition settle on one of its copysets.

use std::time::Duration;

use sprawl_core::cluster::group::{GROUPS_PARTITIONS, GROUPS_TOPIC};
use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_core::cluster::placement::{COPYSET_NODES_MIN, CopysetKind};
use sprawl_core::tasks::mqtt::{SESSIONS_PARTITIONS, SESSIONS_TOPIC};
use sprawl_core::tasks::transactions::{TRANSACTIONS_PARTITIONS, TRANSACTIONS_TOPIC};

use super::survivors::Damage;
use crate::invariants::Findings;

/// The topics of the coordinators, each with its number of partitions.
pub(crate) const COORDINATOR_TOPICS: [(&str, u32); 3] = [
    (GROUPS_TOPIC, GROUPS_PARTITIONS),
    (SESSIONS_TOPIC, SESSIONS_PARTITIONS),
    (TRANSACTIONS_TOPIC, TRANSACTIONS_PARTITIONS),
];
/// Time from the failure within which a last copy has a second one. It is half of the time for
/// which other partitions wait for a dead node.
pub(super) const LAST_COPY_LIMIT: Duration = Duration::from_secs(30);
/// Time from the end of the repair within which all partitions are back on copysets.
pub(super) const GATHER_LIMIT: Duration = Duration::from_secs(120);

/// Returns the number of replicas that rule C13 gives the coordinators of a cluster.
pub(crate) fn coordinator_replicas(nodes: usize) -> usize {
    if nodes >= 9 { 5 } else { nodes.min(3) }
}

/// Checks CoordinatorsHaveFiveReplicas.
pub(super) fn check_coordinators(findings: &Findings, view: &View) {
    let nodes = view.nodes.len();
    let wanted = coordinator_replicas(nodes);
    for partition in view.partitions.values() {
        let topic = partition.topic.as_str();
        let count = partition.replicas.len();
        if count < wanted && COORDINATOR_TOPICS.iter().any(|(name, _)| *name == topic) {
            let detail = format!("'{topic}' has {count} replicas on {nodes} nodes, not {wanted}");
            findings.violated("CoordinatorsHaveFiveReplicas", detail);
            return;
        }
    }
}

/// Describes why the placement of a healthy cluster has yet to settle.
pub(super) fn unsettled(view: &View) -> Option<String> {
    let copysets = view.settings.copysets();
    let is_scattered = view.settings.copysets_per_node() == 0;
    let are_stored = !copysets.of(CopysetKind::Coordinators).is_empty()
        && copysets.of(CopysetKind::Replicas(3)).is_empty() == is_scattered;
    if view.nodes.len() >= COPYSET_NODES_MIN && !are_stored {
        return Some("the controller has not stored the copysets".to_owned());
    }
    let stray = view.partitions.values().find(|one| view.is_outside_copysets(one))?;
    Some(format!("'{}' is not on a copyset", stray.topic))
}

/// Returns a partition that the failure has left with one copy, and that has no second one yet.
pub(super) fn last_copy<'a>(view: &'a View, damage: &Damage) -> Option<&'a Partition> {
    for id in &damage.last_copies {
        let Some(partition) = view.partitions.get(id) else { continue };
        let complete = partition.in_sync.iter().filter(|member| member.holds_committed());
        if complete.filter(|member| !damage.failed_disks.contains(&member.disk)).count() < 2 {
            return Some(partition.as_ref());
        }
    }
    None
}

/// Checks LastCopyIsRepaired, once [`LAST_COPY_LIMIT`] has passed or there is no [`last_copy`].
pub(super) fn check_last_copies(findings: &Findings, view: &View, damage: &Damage) {
    if let Some(partition) = last_copy(view, damage) {
        let topic = &partition.topic;
        let detail = format!("'{topic}' still has one copy {LAST_COPY_LIMIT:?} after the failure");
        findings.violated("LastCopyIsRepaired", detail);
    }
}

/// Returns a partition that has survived the failure, and is not on a copyset.
pub(super) fn stray<'a>(view: &'a View, damage: &Damage) -> Option<&'a Partition> {
    let mut strays = view.partitions.values().filter(|one| view.is_outside_copysets(one));
    let found = strays.find(|one| !damage.is_lost(&(one.topic.clone(), one.number)))?;
    Some(found.as_ref())
}

/// Checks ReplicasKeepToCopysets, once [`GATHER_LIMIT`] has passed or there is no [`stray`].
pub(super) fn check_strays(findings: &Findings, view: &View, damage: &Damage) {
    if let Some(partition) = stray(view, damage) {
        let topic = &partition.topic;
        let detail = format!("'{topic}' is not on a copyset {GATHER_LIMIT:?} after the repair");
        findings.violated("ReplicasKeepToCopysets", detail);
    }
}
