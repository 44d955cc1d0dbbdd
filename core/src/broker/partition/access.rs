//! Adapts to how a partition is read: its local retention and cache priority (rule O10), and
//! read-ahead for sequential readers (rule O11).

use std::time::Duration;

use super::Partition;
use super::partition_log::PartitionLog;
use crate::broker::context::{Context, READS_MAX, ReadPurpose};
use crate::broker::expansions::{KeptPacks, PageRequest};
use crate::broker::log::{CacheRead, Record, Segment};
use crate::broker::read_ahead::{LogVersion, Prefetch};
use crate::error::ReadFailure;
use crate::ids::Offset;
use crate::time::WallTime;

/// The factor by which the local retention of a hot partition grows.
const HOT_FACTOR: u32 = 2;
/// The factor by which the local retention of a cold partition shrinks.
const COLD_DIVISOR: u32 = 4;
/// The time after a read for which the cache prefers a partition's entries.
const CACHE_PREFERENCE: Duration = Duration::from_secs(60);
/// Read-ahead may use the cache size divided by this.
const READ_AHEAD_DIVISOR: usize = 4;

pub(super) fn plus(time: WallTime, duration: Duration) -> WallTime {
    WallTime(time.0.saturating_add(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)))
}

/// The recent reads of a partition at its leader, in cluster time. In the methods, `keep` is the
/// configured local retention.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct AccessHistory {
    /// The time at which this leader began serving. Earlier reads are unknown.
    since: WallTime,
    read_at: Option<WallTime>,
    /// The last read of a message that was at least half of the local retention old.
    old_read_at: Option<WallTime>,
}

impl AccessHistory {
    pub(super) fn new(since: WallTime) -> Self {
        Self { since, read_at: None, old_read_at: None }
    }

    fn hot_until(&self, keep: Duration) -> WallTime {
        self.old_read_at.map_or(WallTime(0), |at| plus(at, keep / 2))
    }

    fn cold_from(&self, keep: Duration) -> WallTime {
        plus(self.read_at.unwrap_or(self.since), keep)
    }

    /// The local retention at `now`.
    pub(super) fn retention(&self, keep: Duration, now: WallTime) -> Duration {
        if now < self.hot_until(keep) {
            keep.saturating_mul(HOT_FACTOR)
        } else if now < self.cold_from(keep) {
            keep
        } else {
            keep / COLD_DIVISOR
        }
    }

    /// The time at which a segment that ends at `to` is evicted, unless there is another read.
    pub(super) fn eviction_time(&self, keep: Duration, to: WallTime) -> WallTime {
        let hot = plus(to, keep.saturating_mul(HOT_FACTOR));
        let normal = plus(to, keep).max(self.hot_until(keep));
        let cold = plus(to, keep / COLD_DIVISOR).max(self.cold_from(keep));
        hot.min(normal).min(cold)
    }

    /// Whether reads kept a segment that ends at `to` beyond the local retention.
    pub(super) fn has_kept(&self, keep: Duration, to: WallTime) -> bool {
        self.hot_until(keep) > plus(to, keep)
    }

    /// Records that a fetch or pull has read these messages.
    pub(super) fn record(&mut self, records: &[Record], ctx: &Context<'_>) {
        let Some(first) = records.first() else { return };
        let now = ctx.cluster_time;
        self.read_at = Some(now);
        let archive = ctx.resources.options.archive;
        if archive.is_some_and(|options| plus(first.header().time, options.keep / 2) <= now) {
            self.old_read_at = Some(now);
        }
    }
}

impl Partition {
    /// Whether the cache should evict other partitions' entries first.
    pub(crate) fn is_being_read(&self, now: WallTime) -> bool {
        self.access.read_at.is_some_and(|at| now < plus(at, CACHE_PREFERENCE))
    }
}

impl PartitionLog {
    /// The version of the log for which read-ahead buffers are valid.
    pub(crate) fn log_version(&self) -> LogVersion {
        let state = &self.replica.state;
        let version = state.archive.version() + state.survivors.end_offset().0;
        (self.view.id, self.replica.epoch(), version)
    }

    /// The version of the log, if messages from `from` on may be read ahead.
    fn read_ahead_log(&self, from: Offset, ctx: &Context<'_>) -> Option<LogVersion> {
        let replica = &self.replica;
        let is_allowed = ctx.resources.options.adaptive.reads_ahead
            && replica.serving()
            && from >= replica.state.start;
        is_allowed.then(|| self.log_version())
    }

    /// Selects the requested messages from stored entries, and expands packs as needed.
    pub(in crate::broker) fn page_of(
        &self,
        entries: Vec<Record>,
        request: PageRequest,
        ctx: &mut Context<'_>,
    ) -> Result<Vec<Record>, ReadFailure> {
        let log = (self.view.id, self.replica.epoch());
        ctx.resources.expansions.page_of(log, entries, request, ctx.now.since_start)
    }

    /// Reads messages from the cache of entries, or from that of expanded packs.
    pub(super) fn read_cache(&self, request: PageRequest, ctx: &mut Context<'_>) -> CacheRead {
        let PageRequest { from, count_max, bytes_max, packs } = request;
        let page = match self.replica.read(from, count_max, bytes_max) {
            // For a malformed pack, the read from the disk reports the error.
            CacheRead::Hit(entries) => self.page_of(entries, request, ctx).ok(),
            CacheRead::Miss if packs != KeptPacks::None || !self.is_dense_at(from) => None,
            CacheRead::Miss => {
                ctx.resources.expansions.cached_page((self.view.id, self.replica.epoch()), request)
            }
        };
        page.map_or(CacheRead::Miss, CacheRead::Hit)
    }

    /// Whether an offset is retained, and compaction has removed no message around it.
    fn is_dense_at(&self, offset: Offset) -> bool {
        let state = &self.replica.state;
        offset >= state.start
            && !state.archive.evicted_segment_at(offset).is_some_and(Segment::is_sparse)
            && state.survivor_block_at(offset).is_none()
    }

    /// Reads messages from a cache or a read-ahead buffer.
    pub(super) fn read_memory(&self, request: PageRequest, ctx: &mut Context<'_>) -> CacheRead {
        if let hit @ CacheRead::Hit(_) = self.read_cache(request, ctx) {
            return hit;
        }
        let PageRequest { from, count_max, bytes_max, .. } = request;
        // The buffers hold expanded messages.
        if request.packs != KeptPacks::None {
            return CacheRead::Miss;
        }
        let Some(log) = self.read_ahead_log(from, ctx) else { return CacheRead::Miss };
        let Some(page) = ctx.resources.read_ahead.page(log, from, count_max, bytes_max) else {
            return CacheRead::Miss;
        };
        ctx.resources.adaptive_counters.read_ahead_hits += 1;
        self.read_ahead(&page, ctx);
        CacheRead::Hit(page)
    }

    /// Starts reading the messages after an uncached page, if its reader is sequential.
    pub(super) fn read_ahead(&self, page: &[Record], ctx: &mut Context<'_>) {
        let first = page.first().map(|first| first.header().offset);
        let Some(log) = first.and_then(|from| self.read_ahead_log(from, ctx)) else { return };
        let capacity = ctx.resources.options.cache_bytes / READ_AHEAD_DIVISOR;
        let prefetch = ctx.resources.read_ahead.on_page(log, page, capacity, ctx.now.since_start);
        let Some(Prefetch { stream, from, count_max, bytes_max }) = prefetch else { return };
        // Half of the read slots stay free for reads that a client is waiting for.
        let is_useful = matches!(self.replica.read(from, 1, 0), CacheRead::Miss)
            && self.is_dense_at(from)
            && ctx.resources.reads.len() < READS_MAX.get() / 2;
        let purpose = ReadPurpose::Ahead(stream);
        if is_useful && self.start_read(from, count_max, bytes_max, purpose, ctx).is_ok() {
            ctx.resources.adaptive_counters.read_aheads += 1;
        } else {
            ctx.resources.read_ahead.on_read_done(stream, Vec::new());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eviction_time_is_the_first_time_at_which_the_retention_has_passed() {
        let keep = Duration::from_millis(100);
        let to = WallTime(1_000);
        for (read_at, old_read_at, expected) in [
            (None, None, 1_025),
            (Some(960), None, 1_060),
            (Some(1_020), None, 1_100),
            (Some(1_090), Some(1_090), 1_140),
            (Some(1_190), Some(1_190), 1_200),
        ] {
            let read_at = read_at.map(WallTime);
            let old_read_at = old_read_at.map(WallTime);
            let history = AccessHistory { since: WallTime(0), read_at, old_read_at };
            let is_due = |now: &WallTime| plus(to, history.retention(keep, *now)) <= *now;
            assert_eq!(history.eviction_time(keep, to), WallTime(expected));
            assert_eq!((1_000..1_300).map(WallTime).find(is_due), Some(WallTime(expected)));
        }
    }
}
