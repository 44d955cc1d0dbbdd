//! Tracks which nodes know that a replica count has fallen (rule P8b).
//!
//! A replica verifies its log once its own view shows a surplus. Before that, its log end says
//! nothing about whether the other replicas may be dropped.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::metadata::{Partition, View};
use crate::ids::{ChangeIndex, DiskId};

#[derive(Debug, Default)]
pub(super) struct SurplusNotice {
    /// The last metadata version that may have made a replica begin to verify its log.
    pub(super) version: ChangeIndex,
    /// The version that each other node has applied.
    pub(super) applied: BTreeMap<DiskId, ChangeIndex>,
}

/// The nodes that had not applied a notice when they were queried.
#[derive(Clone, Debug, Default)]
pub(super) struct Uninformed {
    version: ChangeIndex,
    nodes: BTreeSet<DiskId>,
}

impl SurplusNotice {
    pub(super) fn uninformed(&self) -> Uninformed {
        let behind = self.applied.iter().filter(|(_, applied)| **applied < self.version);
        Uninformed { version: self.version, nodes: behind.map(|(disk, _)| *disk).collect() }
    }

    /// Whether a node had applied the current notice when it was queried.
    pub(super) fn had_reached(&self, node: DiskId, then: &Uninformed) -> bool {
        then.version == self.version && !then.nodes.contains(&node)
    }
}

/// Whether a replica that misses this change of a partition would not know that it has to verify.
pub(super) fn requires_notice(view: &View, old: &Partition, new: &Partition) -> bool {
    if new.config.replication < old.config.replication {
        return true;
    }

    // During an open election, replicas report their log ends without verifying them.
    let has_surplus = new.replicas.len() > view.replicas_wanted(&new.config);
    has_surplus && view.is_election_open(old)
}
