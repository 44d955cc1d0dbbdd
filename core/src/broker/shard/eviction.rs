//! Cache eviction: drops the shard's oldest entries when the cache is full or they are too old.

use std::collections::{BTreeMap, VecDeque};

use super::partitions::Partitions;
use crate::broker::context::{MemoryBudget, ShardResources};
use crate::broker::log::EvictOutcome;
use crate::ids::PartitionId;
use crate::small_limits::Limit;
use crate::time::Now;

/// The maximum number of unevictable entries, such as uncommitted ones, that one pass skips.
// For the small values: a pass evicts pinned entries only after it has skipped eight.
const SKIPPED_MAX: Limit<usize> = Limit::new(64, "eviction-skips", &[9, 16]);
/// The number of entries that one eviction pass skips before a full cache also evicts entries of
/// topics that are pinned to memory.
const PINNED_SKIPPED_MAX: usize = 8;
/// The number of entries that one eviction pass keeps because their partitions are being read.
const SPARED_MAX: usize = 8;
/// The number of stale items that the eviction queue may gain, beyond twice its live items,
/// before it is compacted.
const STALE_SLACK: Limit<usize> = Limit::new(1_024, "eviction-slack", &[1, 8]);

impl Partitions {
    /// Evicts entries until the cache is within its size and age limits. `queued_bytes`, the size
    /// of the admission queue, counts against the cache: queued publishes displace cached entries.
    /// So do the read-ahead buffers and the expanded packs.
    pub(super) fn evict(&mut self, resources: &mut ShardResources, queued_bytes: usize, now: Now) {
        resources.read_ahead.expire(now.since_start);
        resources.expansions.evict(resources.options.cache_bytes, now.since_start);
        let budget = &mut resources.budget;
        if budget.evictions.len() > budget.evictions_max {
            self.compact_eviction_queue(budget);
        }
        let time = resources.clock.at(now);
        let age_max = resources.options.cache_age;
        let cutoff = age_max.map(|age| time.0.saturating_sub(age.as_millis() as u64));
        let displaced = queued_bytes + resources.read_ahead.bytes() + resources.expansions.bytes();
        let capacity = resources.options.cache_bytes.saturating_sub(displaced);
        let by_access = resources.options.adaptive.caches_by_access && age_max.is_none();
        let mut may_spare = if by_access { SPARED_MAX } else { 0 };
        // The oldest entry may be pinned, or wait for an unresponsive replica. Newer entries are
        // then evicted instead.
        let mut skipped = 0;
        while (budget.cached > capacity || cutoff.is_some())
            && !SKIPPED_MAX.is_reached(skipped)
            && let Some(&id) = budget.evictions.front()
        {
            let partition = self.get_mut(id);
            let oldest =
                partition.as_ref().and_then(|partition| partition.log.oldest_cached_time());
            let is_fresh = cutoff.zip(oldest).is_some_and(|(cutoff, oldest)| oldest.0 >= cutoff);
            if budget.cached <= capacity && is_fresh {
                break;
            }
            budget.evictions.pop_front();
            if may_spare > 0
                && oldest.is_some()
                && partition.as_ref().is_some_and(|partition| partition.is_being_read(time))
            {
                budget.evictions.push_back(id);
                resources.adaptive_counters.cache_spared += 1;
                may_spare -= 1;
                continue;
            }
            let keep_pinned = budget.cached <= capacity || skipped < PINNED_SKIPPED_MAX;
            match partition
                .map_or(EvictOutcome::Empty, |partition| partition.log.evict(keep_pinned))
            {
                EvictOutcome::Freed(bytes) => {
                    budget.cached -= bytes;
                    self.mark_touched(id);
                }
                EvictOutcome::Empty => {}
                EvictOutcome::Pinned => {
                    budget.evictions.push_back(id);
                    skipped += 1;
                }
            }
        }
    }

    /// Removes the queue items of entries that are no longer cached, mostly of deleted topics.
    fn compact_eviction_queue(&self, budget: &mut MemoryBudget) {
        let mut cached: BTreeMap<PartitionId, usize> =
            self.iter().map(|(id, partition)| (id, partition.log.cached_entries())).collect();
        let mut live = VecDeque::new();
        // A partition caches its newest entries, so keep its newest items.
        for id in budget.evictions.drain(..).rev() {
            if let Some(remaining) = cached.get_mut(&id).filter(|remaining| **remaining > 0) {
                *remaining -= 1;
                live.push_front(id);
            }
        }
        budget.evictions_max = 2 * live.len() + STALE_SLACK.get();
        budget.evictions = live;
    }
}
