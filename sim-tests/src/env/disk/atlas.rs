//! Records the partitions that disk faults have corrupted.
//!
//! On a single node, a fault can corrupt the only replica of an entry. Reads of that partition must
//! then fail with a clear error, never return wrong bytes or report the data as absent. The
//! partition need not accept writes again.

use std::collections::BTreeSet;

use sprawl_core::ids::PartitionId;

/// The partitions corrupted by faults.
#[derive(Debug, Default)]
pub(crate) struct Atlas {
    damaged: BTreeSet<PartitionId>,
}

impl Atlas {
    /// Records that a fault corrupts data of a partition.
    pub(crate) fn damage(&mut self, partition: PartitionId) {
        self.damaged.insert(partition);
    }

    /// Whether a fault has corrupted data of a partition.
    pub(crate) fn is_damaged(&self, partition: PartitionId) -> bool {
        self.damaged.contains(&partition)
    }
}
