//! Keeps the dedup windows of a shard within a memory budget (rule D8).
//!
//! When the windows together exceed the budget, the shard divides three quarters of it equally
//! among them. Only a window that is above its share loses ids, oldest first, so one busy topic
//! does not shorten the windows of the others. The newest ids always stay, because a node may still
//! retry their publishes. The lanes of writers count towards their partition's window.
//!
//! The leader evicts ids by appending a record, so that the answer to a retry does not depend on
//! which replica leads. A shard therefore cannot shorten the window of a partition that it follows,
//! and all nodes should have the same budget.

use std::time::Duration;

use super::partitions::Partitions;
use super::{InputContext, Shard};
use crate::health::{Concern, ConcernKind};
use crate::ids::PartitionId;
use crate::time::Time;

/// The default memory for the dedup windows of one shard, in bytes. It holds one full window.
const SHARD_DEDUP_BYTES: usize = 64 << 20;
/// The memory that an id is charged with: its entry, its slot, and spare capacity.
const ID_BYTES: usize = 64;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// An eviction frees the budget divided by this, so that the next one is not due at once.
const FREED_DIVISOR: usize = 4;
/// Health reports the eviction of an id that is younger than this, in milliseconds. By default,
/// the SDKs retry for that long.
const SHORT_WINDOW_MILLIS: u64 = 60_000;
const REPORTED_FOR: Duration = Duration::from_secs(60);

/// The memory of dedup windows.
#[derive(Clone, Copy, Debug, Default)]
pub struct DedupUsage {
    /// The estimated bytes in use.
    pub bytes: u64,
    /// The budget, in bytes.
    pub bytes_max: u64,
    /// The number of ids that leaders have evicted to meet the budget.
    pub evicted_ids: u64,
}

#[derive(Debug)]
pub(super) struct DedupBudget {
    bytes_max: usize,
    check_at: Time,
    evicted_ids: u64,
    /// The last window that became short: its partition, its length in milliseconds, and the time.
    short: Option<(PartitionId, u64, Time)>,
}

impl DedupBudget {
    pub(super) fn new() -> Self {
        Self { bytes_max: SHARD_DEDUP_BYTES, check_at: Time(0), evicted_ids: 0, short: None }
    }

    pub(super) fn concern(&self, now: Time) -> Option<Concern> {
        let (id, millis, _) = self.short.filter(|(.., at)| now < *at + REPORTED_FOR)?;
        Some(Concern::new(ConcernKind::DedupWindowShort, id, format!("{} s", millis / 1_000)))
    }
}

impl Shard {
    /// Sets the memory budget of the shard's dedup windows, in bytes.
    pub fn set_dedup_budget(&mut self, bytes: usize) {
        self.dedup_budget.bytes_max = bytes;
    }

    /// Returns the memory of the shard's dedup windows.
    #[must_use]
    pub fn dedup_usage(&self) -> DedupUsage {
        let DedupBudget { bytes_max, evicted_ids, .. } = self.dedup_budget;
        let ids: usize = self.partitions.window_sizes().map(|(ids, _)| ids).sum();
        DedupUsage { bytes: (ids * ID_BYTES) as u64, bytes_max: bytes_max as u64, evicted_ids }
    }

    /// Shortens the largest windows if all together exceed the budget.
    pub(super) fn bound_dedup_windows(&mut self, ctx: &mut InputContext<'_>) {
        let now = ctx.now.since_start;
        let ids_max = self.dedup_budget.bytes_max / ID_BYTES;
        if self.partitions.window_ids <= ids_max || now < self.dedup_budget.check_at {
            return;
        }
        self.dedup_budget.check_at = now + CHECK_INTERVAL;
        let mut windows: Vec<_> = self.partitions.window_sizes().collect();
        self.partitions.window_ids = windows.iter().map(|(ids, _)| ids).sum();
        if self.partitions.window_ids <= ids_max {
            return;
        }
        // Small windows leave the rest of their equal share to the larger ones.
        windows.sort_unstable();
        let mut room = ids_max - ids_max / FREED_DIVISOR;
        for (position, &(ids, id)) in windows.iter().enumerate() {
            let kept = ids.min(room / (windows.len() - position));
            room -= kept;
            if kept < ids
                && let Some(Some(eviction)) =
                    self.with_partition(id, ctx, |partition, ctx| partition.evict_ids(kept, ctx))
            {
                self.dedup_budget.evicted_ids += eviction.ids as u64;
                if eviction.age < SHORT_WINDOW_MILLIS {
                    self.dedup_budget.short = Some((id, eviction.age, now));
                }
            }
        }
    }
}

impl Partitions {
    fn window_sizes(&self) -> impl Iterator<Item = (usize, PartitionId)> {
        self.iter().map(|(id, partition)| (partition.log.replica.state.remembered_ids(), id))
    }
}
