//! Tracks which nodes know that a replica count has fallen (rule P8b).
//!
//! A replica verifies its log once its own view shows a surplus. Before that, its log end says
//! nothing about whether the other replicas may be dropped.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{ChangeIndex, DiskId};

#[derive(Debug, Default)]
pub(super) struct SurplusNotice {
    /// The last metadata version that may have lowered a replica count.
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
