//! Counts the work that a shard asks of its disk and of the object store.

use std::collections::BTreeMap;

use sprawl_core::broker::event::ShardEffect;
use sprawl_core::ids::PartitionId;

/// The work of each partition since the start of the day.
#[derive(Default)]
pub(crate) struct Meter {
    partitions: BTreeMap<PartitionId, PartitionUsage>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct PartitionUsage {
    /// The number of messages, and the size that they would have as entries of their own.
    pub(super) messages: u64,
    pub(super) message_bytes: u64,
    /// The size of all entries and checkpoints.
    pub(super) written_bytes: u64,
    pub(super) largest_checkpoint: u64,
    pub(super) store_operations: u64,
}

impl Meter {
    pub(crate) fn on_effect(&mut self, effect: &ShardEffect) {
        if let ShardEffect::Archive { partition, .. } = effect {
            self.partitions.entry(*partition).or_default().store_operations += 1;
        }
        let ShardEffect::Store(batch) = effect else { return };
        let work = self.partitions.entry(batch.partition).or_default();
        for record in &batch.records {
            work.written_bytes += record.len() as u64;
            let parts = record.expand(batch.partition).expect("a leader writes only valid packs");
            for message in parts.iter().filter(|part| part.header().is_message) {
                work.messages += 1;
                work.message_bytes += message.len() as u64;
            }
        }
        if let Some(checkpoint) = &batch.checkpoint {
            let bytes = checkpoint.bytes.len() as u64;
            work.written_bytes += bytes;
            work.largest_checkpoint = work.largest_checkpoint.max(bytes);
        }
    }

    pub(super) fn of(&self, partition: PartitionId) -> PartitionUsage {
        self.partitions.get(&partition).copied().unwrap_or_default()
    }
}
