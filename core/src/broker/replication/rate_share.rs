//! Divides a node's backfill rate among those of its shards that have something to copy.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::time::Duration;

use crate::ids::{PartitionId, shard_of};
use crate::time::Time;

/// The time for which a count of the busy shards is reused. Counting visits every replica.
const COUNT_INTERVAL: Duration = Duration::from_millis(500);

/// A shard's part of the rate. All shards derive theirs from the metadata, without messages.
#[derive(Debug, Default)]
pub(crate) struct RateShare {
    shards: u16,
    busy: u64,
    next_count: Time,
}

impl RateShare {
    pub(crate) fn new(shards: u16) -> Self {
        Self { shards, ..Self::default() }
    }

    /// Returns the shard's rate, given its rate while all shards are busy, and the node's
    /// incomplete replicas.
    pub(super) fn rate(
        &mut self,
        least: NonZeroU64,
        incomplete: impl Iterator<Item = PartitionId>,
        now: Time,
    ) -> NonZeroU64 {
        if now >= self.next_count {
            let busy: BTreeSet<_> = incomplete.map(|id| shard_of(id, self.shards)).collect();
            self.busy = busy.len() as u64;
            self.next_count = now + COUNT_INTERVAL;
        }
        let share = least.get().saturating_mul(self.shards.into()) / self.busy.max(1);
        NonZeroU64::new(share).unwrap_or(least)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_shards_get_the_rate_of_idle_ones() {
        let mut share = RateShare::new(4);
        let least = NonZeroU64::MIN.saturating_add(99);
        let mut rate = |count, now| share.rate(least, (1..=count).map(PartitionId), now).get();
        assert_eq!(rate(1, Time(0)), 400);
        assert_eq!(rate(100, Time(0) + COUNT_INTERVAL), 100);
    }
}
