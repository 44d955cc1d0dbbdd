//! The simulator's checker for the invariants PlacementAgrees, ReplicasSpread and BoundedLoad.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use crate::cluster::metadata::View;
use crate::cluster::placement::{Candidate, Candidates, OWNERS_MAX};
use crate::digest::Digest;
use crate::ids::{ChangeIndex, DiskId};
use crate::state_machine::InvariantViolation;

/// The number of metadata versions kept for comparison with slower nodes.
const VERSIONS_MAX: usize = 10_000;
/// The number of sample keys placed at each version.
const KEYS: u64 = 4;

/// Checks that all nodes compute the same valid placement from the same metadata.
#[derive(Clone, Debug, Default)]
pub struct PlacementChecker {
    seen: BTreeMap<ChangeIndex, u64>,
    /// The number of views checked.
    pub compared: u64,
}

impl PlacementChecker {
    /// Checks a view that a node has published: its existing placements, and those of some sample
    /// keys.
    ///
    /// # Errors
    ///
    /// - PlacementAgrees: another node computed a different result from the same metadata.
    /// - ReplicasSpread: replicas share a zone while another zone has an unused node.
    /// - BoundedLoad: a node above its load bound was chosen over one below it.
    pub fn shown(&mut self, view: &View) -> Result<(), InvariantViolation> {
        let mut hash = Digest::default();
        for partition in view.partitions.values() {
            (partition.id, &partition.replicas, partition.leader).hash(&mut hash);
        }
        let before = Candidates::of(view);
        for key in 0..KEYS {
            let mut candidates = before.clone();
            let owners = candidates.choose(view.version.0 ^ key << 60, OWNERS_MAX);
            owners.hash(&mut hash);
            check_spread(&before, &owners)?;
            check_load(&before, &owners)?;
        }
        let found = hash.finish();
        let known = *self.seen.entry(view.version).or_insert(found);
        self.compared += 1;
        if self.seen.len() > VERSIONS_MAX {
            self.seen.pop_first();
        }
        if known == found {
            return Ok(());
        }
        let detail =
            format!("two nodes computed different placements at metadata version {}", view.version);
        Err(InvariantViolation { invariant: "PlacementAgrees", detail })
    }
}

/// Checks that a partition's replicas are spread evenly: no zone has at least two more of them than
/// a zone that still has a node without one.
fn check_spread(nodes: &Candidates, owners: &[DiskId]) -> Result<(), InvariantViolation> {
    match nodes.neglected(owners) {
        Some((zone, used, most)) => {
            let detail = format!(
                "zone '{zone}' has {used} of the replicas {owners:?}, and another zone has {most}"
            );
            Err(InvariantViolation { invariant: "ReplicasSpread", detail })
        }
        None => Ok(()),
    }
}

/// Checks that a node above its load bound is chosen only if its zone has no unused node below the
/// bound.
fn check_load(before: &Candidates, owners: &[DiskId]) -> Result<(), InvariantViolation> {
    let held: u64 = before.nodes().iter().map(|node| node.held).sum();
    let total = held + owners.len() as u64;
    let is_over = |node: &&Candidate| node.held + 1 > before.load_max(node.weight, total);
    let chosen = |node: &&Candidate| owners.contains(&node.disk);
    for over in before.nodes().iter().filter(chosen).filter(is_over) {
        let alternative = before
            .nodes()
            .iter()
            .find(|node| node.zone == over.zone && !chosen(node) && !is_over(node));
        if let Some(alternative) = alternative {
            let detail = format!(
                "node {} is above its load bound but was chosen over node {}, which is within \
                 its bound",
                over.disk, alternative.disk
            );
            return Err(InvariantViolation { invariant: "BoundedLoad", detail });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(disk: u128, zone: &str, held: u64) -> Candidate {
        Candidate { disk: DiskId(disk), zone: zone.to_owned(), weight: 100, held }
    }

    #[test]
    fn detects_replicas_that_needlessly_share_a_zone() {
        let nodes = Candidates::new(vec![node(1, "a", 0), node(2, "a", 0), node(3, "b", 0)]);
        let check = |owners: &[u128]| {
            let owners: Vec<DiskId> = owners.iter().copied().map(DiskId).collect();
            check_spread(&nodes, &owners).is_ok()
        };
        assert!(check(&[1, 3]) && check(&[1, 2, 3]) && check(&[2]));
        assert!(!check(&[1, 2]));
    }

    #[test]
    fn detects_a_replica_above_the_load_bound() {
        let full = Candidates::new(vec![node(1, "a", 30), node(2, "a", 10), node(3, "b", 10)]);
        assert!(check_load(&full, &[DiskId(2)]).is_ok());
        let found = check_load(&full, &[DiskId(1)]);
        assert_eq!(found.map_err(|violation| violation.invariant), Err("BoundedLoad"));
        let alone = Candidates::new(vec![node(1, "a", 30), node(3, "b", 10)]);
        assert!(check_load(&alone, &[DiskId(1), DiskId(3)]).is_ok());
    }
}
