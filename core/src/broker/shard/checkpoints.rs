//! Bounds the log that a restart replays, however many partitions share the writes (rule P6).

use super::partitions::Partitions;
use super::{InputContext, Shard};
use crate::small_limits::Limit;
use crate::state_machine::DiskSpace;

/// The bytes that a shard appends between two rounds of checkpoints.
const ROUND_BYTES: Limit<usize> = Limit::new(64 << 20, "checkpoint-bytes", &[300, 5_000]);
/// A round skips a partition with less than this to replay, in bytes and in sizes of its state.
const REPLAY_BYTES_MIN: usize = 16 << 10;
const REPLAY_STATES_MIN: usize = 16;

impl Shard {
    /// Writes a round of checkpoints if one is due.
    pub(super) fn bound_replay(&mut self, ctx: &mut InputContext<'_>) {
        let round_bytes = self.partitions.round_bytes.unwrap_or(ROUND_BYTES.normal());
        if ROUND_BYTES.resized(round_bytes).is_reached(self.partitions.replay_bytes) {
            self.write_checkpoints(ctx);
        }
    }

    /// Writes a checkpoint of each replica for which that is much cheaper than a replay.
    fn write_checkpoints(&mut self, ctx: &mut InputContext<'_>) {
        self.partitions.replay_bytes = 0;
        if self.resources.disk == DiskSpace::Full {
            return;
        }
        // In simulation, a round is shorter than the least replay.
        let small = ROUND_BYTES.get() / 4;
        let due = self.partitions.iter().filter(|(_, partition)| {
            let least = REPLAY_STATES_MIN * partition.log.replica.state_bytes();
            partition.log.replica.bytes_since_checkpoint() >= least.max(REPLAY_BYTES_MIN.min(small))
        });
        for id in due.map(|(id, _)| id).collect::<Vec<_>>() {
            self.with_partition(id, ctx, |partition, ctx| {
                partition.log.replica.checkpoint_past(partition.log.replica.commit());
                partition.list_ids(true, ctx);
                partition.log.release_space(ctx);
            });
        }
    }
}

impl Partitions {
    /// Scales the bytes between two rounds of checkpoints. A restart keeps a summary of each
    /// replayed entry in memory until it is committed again.
    pub fn scale_replay(&mut self, scale: fn(usize) -> usize) {
        self.round_bytes = Some(scale(ROUND_BYTES.normal()));
    }
}
