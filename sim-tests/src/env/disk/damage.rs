//! Records the partitions that disk faults have corrupted.
//!
//! On a single node, a fault can corrupt the only replica of an entry. Reads of that partition must
//! then fail with a clear error, never return wrong bytes or report the data as absent. The
//! partition need not accept writes again.

use std::collections::BTreeSet;

use sprawl_core::ids::PartitionId;

/// The partitions corrupted by faults.
#[derive(Debug, Default)]
pub(crate) struct DamageLog {
    corrupt: BTreeSet<PartitionId>,
}

impl DamageLog {
    /// Records that a fault corrupts data of a partition.
    pub(crate) fn mark_corrupt(&mut self, partition: PartitionId) {
        self.corrupt.insert(partition);
    }

    /// Whether a fault has corrupted data of a partition.
    pub(crate) fn is_corrupt(&self, partition: PartitionId) -> bool {
        self.corrupt.contains(&partition)
    }
}
