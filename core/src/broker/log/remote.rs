//! Tracks which part of a partition's log is in the object store, and where the local log starts.
//!
//! Control records in the log decide both. Every replica therefore expects the same entries on its
//! disk and knows the same objects, and a new leader continues where its predecessor stopped.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::Segment;
use crate::broker::status::TierUsage;
use crate::cluster::remote::RemotePartition;
use crate::ids::{ClusterId, EntryIndex, Epoch, Offset};
use crate::small_limits::Limit;
use crate::time::WallTime;
use crate::zoo::is_planted;

/// Maximum number of segments per partition in the object store. At the limit, further entries stay
/// on disk.
// For the small values: a compaction needs two slots, and a sixteenth is reserved for it.
pub const SEGMENTS_MAX: Limit<usize> = Limit::new(16_384, "archived-segments", &[32, 48]);
/// Minimum number of segments to merge when not compacting by key.
const MERGE_SEGMENTS_MIN: Limit<usize> = Limit::new(16, "merged-segments", &[2, 4]);
/// Number of uncompacted segments that triggers compaction, even if they hold less than half of the
/// bytes.
const UNCOMPACTED_MAX: Limit<usize> =
    Limit::new(SEGMENTS_MAX.normal() / 16, "uncompacted-segments", &[2, 4]);
/// Segment count from which small neighbours are merged in pairs.
const PAIR_MERGE_THRESHOLD: Limit<usize> =
    Limit::new(SEGMENTS_MAX.normal() / 4 * 3, "paired-segments", &[3, 8]);
/// Maximum segments and bytes evicted from disk at a time; one segment may exceed the byte limit.
/// Each segment is verified first.
const EVICTION_MAX: (usize, u64) = (64, 256 << 20);
/// One in so many segment slots is reserved for compaction.
const COMPACTION_RESERVE_DIVISOR: usize = 16;

/// The start of the log on disk, when earlier entries are only in the object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LocalLogStart {
    /// The first entry on disk.
    pub first: EntryIndex,
    /// The offset of the first message on disk.
    pub offset: Offset,
    /// The time of the entry before `first`.
    pub time: WallTime,
}

/// The archived part of a partition's log.
///
/// Invariants, checked by [`RemoteLog::check`]: (1) segments are contiguous; (2) the local log
/// starts at the end of a segment; (3) there are at most [`SEGMENTS_MAX`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct RemoteLog {
    segments: VecDeque<Segment>,
    /// The last entry ever archived. `waiting_bytes` is the size of the committed entries after it.
    last: EntryIndex,
    waiting_bytes: u64,
    local_start: Option<LocalLogStart>,
    /// Segments awaiting deletion, and when they were retired. Reads may still be using them.
    retired: VecDeque<(Segment, WallTime)>,
    /// For each source that this partition was restored from, its last entry and location,
    /// ascending. Inherited segments are read in place until they are copied, and never deleted.
    inherited: Vec<(EntryIndex, RemotePartition)>,
    /// Incremented whenever the set of retained segments changes.
    version: u64,
}

impl RemoteLog {
    /// The next entry to archive, given the first retained entry.
    pub(crate) fn next(&self, retained: EntryIndex) -> EntryIndex {
        self.last.next().max(retained)
    }

    /// The offset after the last retained segment, or 0 if there is none.
    pub(crate) fn end(&self) -> Offset {
        self.segments.back().map_or(Offset(0), |last| last.end)
    }

    /// Whether another segment may be uploaded without using the slots reserved for compaction.
    pub(crate) fn can_add_segment(&self) -> bool {
        let reserve = SEGMENTS_MAX.get() / COMPACTION_RESERVE_DIVISOR;
        self.has_room_for(1 + reserve)
    }

    pub(crate) fn has_room_for(&self, more: usize) -> bool {
        self.segments.len() + self.retired.len() + more <= SEGMENTS_MAX.get()
    }

    /// The local log start, if older entries were evicted.
    pub(crate) fn local_start(&self) -> Option<LocalLogStart> {
        self.local_start
    }

    /// Adds the segment of an `Archived` record that was appended in `epoch`. Ignores a segment
    /// uploaded in another epoch, because the current leader may have deleted it. The segment may
    /// start below `retained` if retention has advanced since the upload; no older segment remains
    /// in that case.
    pub(crate) fn add(&mut self, segment: &Segment, epoch: Epoch, retained: EntryIndex) {
        let Segment { first, last, .. } = *segment;
        let is_contiguous =
            first == self.last.next() || self.segments.is_empty() && first > self.last;
        let is_next = is_contiguous && first <= self.next(retained) && last >= first;
        let is_own = segment.epoch == epoch || is_planted("older-epoch-named");
        if is_own && is_next && self.has_room_for(1) {
            self.segments.push_back(*segment);
            self.last = segment.last;
            self.version += 1;
            self.waiting_bytes = self.waiting_bytes.saturating_sub(segment.log_bytes);
        }
    }

    /// Applies a `Compacted` record of `epoch`: replaces consecutive segments with `by`, and
    /// retires the old ones at `time`. If an old segment was removed meanwhile, retires `by`
    /// instead.
    pub(crate) fn replace(&mut self, by: &[Segment], epoch: Epoch, time: WallTime) {
        let (Some(first), Some(last)) = (by.first(), by.last()) else { return };
        let from = self.segments.partition_point(|segment| segment.last < first.first);
        let until = self.segments.partition_point(|segment| segment.last <= last.last);
        let replaced: Vec<Segment> = self.segments.range(from..until.max(from)).copied().collect();
        let begins = replaced.first().is_some_and(|segment| segment.first == first.first);
        let ends = replaced.last().is_some_and(|segment| segment.last == last.last);
        if first.epoch != epoch || !self.has_room_for(by.len()) {
            return;
        }
        if !begins || !ends {
            return self.retired.extend(by.iter().map(|segment| (*segment, time)));
        }
        self.segments.drain(from..until);
        by.iter().rev().for_each(|segment| self.segments.insert(from, *segment));
        // Inherited segments come first. Their objects belong to the source, and stay.
        let inherited = replaced.iter().take_while(|segment| self.home(segment).is_some()).count();
        self.retired.extend(replaced[inherited..].iter().map(|segment| (*segment, time)));
        if inherited > 0 {
            let before = EntryIndex(first.first.0.saturating_sub(1));
            self.inherited.iter_mut().for_each(|(until, _)| *until = before.min(*until));
        }
        self.version += 1;
    }

    /// Selects the segments to compact by key: all evicted ones below entry `below`, up to
    /// `bytes_max`.
    ///
    /// Selects none until half of their bytes or `UNCOMPACTED_MAX` of them are new, which bounds
    /// how often data is rewritten. With `is_eager`, one new segment is enough.
    pub(crate) fn compactable(
        &self,
        below: EntryIndex,
        bytes_max: u64,
        is_eager: bool,
    ) -> Option<Vec<Segment>> {
        // The result is the partition's own, and no inherited segment may follow an own one.
        let next = self.segments.get(self.evicted_below(below));
        let with_inherited = next.is_none_or(|next| self.home(next).is_none());
        let selected = self.newest_evicted(below, bytes_max, with_inherited)?;
        let oldest = selected[0];
        let is_new = |segment: &Segment| !segment.is_compacted_with(&oldest);
        let is_due =
            is_worth_rewriting(&selected, is_new) || is_eager && selected.iter().any(is_new);
        is_due.then_some(selected)
    }

    /// Whether the evicted segments are too many for one compaction, whose input and output must
    /// both fit in [`SEGMENTS_MAX`]. The oldest ones then keep their superseded messages.
    pub(crate) fn is_too_long_to_compact(&self) -> bool {
        self.segments.len() + self.evicted_below(EntryIndex(u64::MAX)) >= SEGMENTS_MAX.normal()
    }

    /// Whether retired segments take up room that a compaction of all evicted ones needs.
    pub(crate) fn is_compaction_limited_by_retired(&self) -> bool {
        let evicted = self.evicted_below(EntryIndex(u64::MAX));
        !self.retired.is_empty() && !self.has_room_for(evicted + 1)
    }

    /// Selects many small evicted segments below entry `below`, to merge them into one (rule O8).
    /// `start` is the first retained offset.
    pub(crate) fn mergeable(
        &self,
        start: Offset,
        below: EntryIndex,
        segment_bytes: u64,
    ) -> Option<Vec<Segment>> {
        self.newest_mergeable(start, below, segment_bytes).or_else(|| {
            // Earlier releases left long runs of tiny segments behind large ones.
            let end = self.end_of_tiny_run(below, segment_bytes)?;
            self.newest_mergeable(start, end, segment_bytes)
        })
    }

    /// The entry after the newest run of evicted segments below entry `below` that were never
    /// merged, and are small and many enough for a merge.
    fn end_of_tiny_run(&self, below: EntryIndex, segment_bytes: u64) -> Option<EntryIndex> {
        let count_min = MERGE_SEGMENTS_MIN.get();
        let mut count = 0;
        for position in (0..self.evicted_below(below)).rev() {
            let segment = &self.segments[position];
            let is_tiny = segment.log_bytes.saturating_mul(count_min as u64) <= segment_bytes;
            if !is_tiny || segment.is_compacted() {
                count = 0;
                continue;
            }
            count += 1;
            if count >= count_min {
                return Some(self.segments[position + count - 1].last.next());
            }
        }
        None
    }

    /// Like `mergeable`, among the newest segments that fit into one.
    fn newest_mergeable(
        &self,
        start: Offset,
        below: EntryIndex,
        segment_bytes: u64,
    ) -> Option<Vec<Segment>> {
        let mut selected = self.newest_evicted(below, segment_bytes, false)?;
        // A merge would keep trimmed messages in the store for another retention time.
        selected.retain(|segment| segment.start >= start);
        // The result of a merge is merged again only if that doubles it, which bounds how often a
        // message is rewritten. Newer segments do not wait for that.
        let mut first = selected.len();
        let mut bytes = 0;
        let mut largest_merged = 0;
        for (position, segment) in selected.iter().enumerate().rev() {
            bytes += segment.log_bytes;
            if segment.is_compacted() {
                largest_merged = segment.log_bytes.max(largest_merged);
            }
            if bytes >= 2 * largest_merged {
                first = position;
            }
        }
        let selected = selected.split_off(first);
        let is_due = selected.len() >= MERGE_SEGMENTS_MIN.get()
            && selected.iter().any(|segment| segment.messages > 0)
            && !is_planted("segments-never-merged");
        is_due.then_some(selected)
    }

    /// The number of evicted segments below entry `below`.
    fn evicted_below(&self, below: EntryIndex) -> usize {
        let below = self.local_start.map_or(EntryIndex(0), |start| start.first.min(below));
        self.segments.partition_point(|segment| segment.last < below)
    }

    /// The newest evicted segments below entry `below`, up to `bytes_max` and as many as there is
    /// room to replace. `None` if they hold no message.
    fn newest_evicted(
        &self,
        below: EntryIndex,
        bytes_max: u64,
        with_inherited: bool,
    ) -> Option<Vec<Segment>> {
        let mut selected = Vec::new();
        let mut bytes = 0;
        for segment in self.segments.range(..self.evicted_below(below)).rev() {
            bytes += segment.log_bytes;
            let is_too_large = bytes > bytes_max && !selected.is_empty();
            if !with_inherited && self.home(segment).is_some()
                || is_too_large
                || !self.has_room_for(selected.len() + 2)
            {
                break;
            }
            selected.push(*segment);
        }
        selected.reverse();
        selected.iter().any(|segment| segment.messages > 0).then_some(selected)
    }

    /// The first segment with an entry that is newer than `at`.
    pub(crate) fn first_after(&self, at: WallTime) -> Option<&Segment> {
        self.segments.get(self.segments.partition_point(|segment| segment.to <= at))
    }

    /// Near the limit of segments, selects the smallest adjacent pair of evicted ones below entry
    /// `below`, if it fits into one object.
    pub(crate) fn smallest_pair(&self, below: EntryIndex, bytes_max: u64) -> Option<Vec<Segment>> {
        if !PAIR_MERGE_THRESHOLD.is_reached(self.segments.len()) {
            return None;
        }
        let among = self.evicted_below(below);
        let ones = self.segments.range(..among);
        let others = self.segments.range(..among).skip(1);
        let are_own =
            |pair: &(&Segment, &Segment)| self.home(pair.0).or(self.home(pair.1)).is_none();
        let bytes = |(segment, other): &(&Segment, &Segment)| segment.log_bytes + other.log_bytes;
        let has_messages =
            |(segment, other): &(&Segment, &Segment)| segment.messages + other.messages > 0;
        let least = ones.zip(others).filter(are_own).filter(has_messages).min_by_key(bytes);
        let least = least.filter(|pair| bytes(pair) <= bytes_max && self.has_room_for(1));
        least.map(|(segment, other)| vec![*segment, *other])
    }

    /// Whether this is the oldest retained segment.
    pub(crate) fn begins_with(&self, segment: &Segment) -> bool {
        self.segments.front() == Some(segment)
    }

    /// The last entry of the newest segment from which compaction removed messages.
    pub(crate) fn compacted(&self) -> EntryIndex {
        let newest = self.segments.iter().rev().find(|segment| segment.is_sparse());
        newest.map_or(EntryIndex(0), |segment| segment.last)
    }

    /// Bytes of committed entries retained from `start` on, on disk or archived, excluding
    /// superseded messages. A partly retained segment counts proportionally.
    pub(crate) fn retained_bytes(&self, start: Offset) -> u64 {
        let part = |segment: &Segment| {
            let all = segment.end.0 - segment.start.0;
            let left = segment.end.0 - segment.start.max(start).0;
            let bytes = u128::from(segment.log_bytes) * u128::from(left) / u128::from(all.max(1));
            if all == 0 { segment.log_bytes } else { bytes as u64 }
        };
        self.segments.iter().map(part).sum::<u64>() + self.waiting_bytes
    }

    /// Accounts for a committed entry of this size.
    pub(crate) fn on_commit(&mut self, bytes: u64) {
        self.waiting_bytes += bytes;
    }

    /// Bytes of committed entries that are not archived yet.
    pub(crate) fn waiting_bytes(&self) -> u64 {
        self.waiting_bytes
    }

    /// Evicts from disk the archived segments that end before `below`.
    pub(crate) fn evict_below(&mut self, below: EntryIndex) {
        let archived = self.segments.iter().rev().find(|segment| segment.last < below);
        if let Some(&segment) = archived {
            self.start_after(&segment);
        }
    }

    /// Moves the local log start to just after this segment.
    pub(crate) fn start_after(&mut self, Segment { last, end, to, .. }: &Segment) {
        let first = if is_planted("seam-off-by-one") { last.next().next() } else { last.next() };
        self.advance_local_start(LocalLogStart { first, offset: *end, time: *to });
    }

    pub(crate) fn advance_local_start(&mut self, local_start: LocalLogStart) {
        if self.local_start.is_none_or(|old| old.first < local_start.first) {
            self.local_start = Some(local_start);
        }
    }

    /// Retires the segments below offset `start`, as of `time`. `bytes` is the size of the retained
    /// log.
    pub(crate) fn trim(&mut self, start: Offset, time: WallTime, bytes: u64) {
        self.waiting_bytes = self.waiting_bytes.min(bytes);
        while let Some(removed) = self.segments.pop_front_if(|first| first.end <= start) {
            self.version += 1;
            if self.home(&removed).is_none() {
                self.retired.push_back((removed, time));
            }
        }
        let oldest = self.segments.front().map(|first| first.first);
        self.inherited.retain(|(last, _)| oldest.is_some_and(|oldest| oldest <= *last));
    }

    /// Drops the segments retired at or before `until`, whose objects have been deleted.
    pub(crate) fn drop_retired(&mut self, until: WallTime) {
        while self.retired.pop_front_if(|(_, since)| *since <= until).is_some() {}
    }

    /// The segment that holds `offset`, if that message was evicted from disk.
    pub(crate) fn evicted_segment_at(&self, offset: Offset) -> Option<&Segment> {
        self.local_start.filter(|local_start| offset < local_start.offset)?;
        let at = self.segments.partition_point(|segment| segment.end <= offset);
        self.segments.get(at).filter(|segment| segment.start <= offset)
    }

    /// The first segment with an entry at or after `at`, if it was evicted from disk.
    pub(crate) fn evicted_segment_since(&self, at: WallTime) -> Option<&Segment> {
        let local_start = self.local_start.filter(|local_start| at <= local_start.time)?;
        let first = self.segments.partition_point(|segment| {
            if is_planted("time-seek-skips-segment-end") {
                segment.to <= at
            } else {
                segment.to < at
            }
        });
        self.segments.get(first).filter(|segment| segment.last < local_start.first)
    }

    /// The oldest segments still on disk that end at or before `until`, up to `EVICTION_MAX`.
    pub(crate) fn evictable(&self, until: WallTime) -> Vec<Segment> {
        let mut bytes = 0;
        let (count_max, bytes_max) = EVICTION_MAX;
        let ended = self.local_segments().take(count_max).take_while(|segment| {
            let has_room = bytes == 0 || bytes + segment.log_bytes <= bytes_max;
            bytes += segment.log_bytes;
            segment.to <= until && has_room
        });
        ended.copied().collect()
    }

    /// The end time of the oldest segment that is still on disk.
    pub(crate) fn oldest_local(&self) -> Option<WallTime> {
        self.local_segments().next().map(|segment| segment.to)
    }

    /// The segments that are still on disk.
    pub(crate) fn local_segments(&self) -> impl Iterator<Item = &Segment> {
        let below = self.local_start.map_or(EntryIndex(0), |local_start| local_start.first);
        self.segments.range(self.segments.partition_point(|segment| segment.last < below)..)
    }

    /// The time at which the oldest retired segment was retired.
    pub(crate) fn oldest_retired(&self) -> Option<WallTime> {
        self.retired.front().map(|(_, since)| *since)
    }

    /// The segments that were retired at or before this time.
    pub(crate) fn retired(&self, until: WallTime) -> Vec<Segment> {
        let old = self.retired.iter().take_while(|(_, since)| *since <= until);
        old.map(|(segment, _)| *segment).collect()
    }

    /// All of the partition's own objects that the log references, including retired ones.
    pub(crate) fn referenced(&self) -> Vec<Segment> {
        let retired = self.retired.iter().map(|(segment, _)| segment);
        let own = self.segments.iter().filter(|segment| self.home(segment).is_none());
        retired.chain(own).copied().collect()
    }

    /// The location of an inherited segment; `None` for the partition's own.
    pub(crate) fn home(&self, segment: &Segment) -> Option<RemotePartition> {
        let holds = |(last, _): &&(EntryIndex, RemotePartition)| segment.last <= *last;
        self.inherited.iter().find(holds).map(|(_, home)| *home)
    }

    /// The inherited segments and their locations, newest first.
    pub(crate) fn inherited_segments(&self) -> impl Iterator<Item = (RemotePartition, Segment)> {
        let last = self.inherited.iter().map(|(last, _)| *last).max().unwrap_or_default();
        let count = self.segments.partition_point(|segment| segment.last <= last);
        let segments = self.segments.range(..count).rev();
        segments.filter_map(|segment| Some((self.home(segment)?, *segment)))
    }

    /// Whether a segment lies in the archive of another cluster than `own`. Such segments are the
    /// oldest ones, because a partition is restored into a cluster before it can be lost there.
    pub(crate) fn has_foreign_segments(&self, own: ClusterId) -> bool {
        let oldest = self.segments.front().and_then(|segment| self.home(segment));
        oldest.is_some_and(|home| home.cluster != own)
    }

    /// A counter that changes whenever the set of retained segments does.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// The retained segments, oldest first.
    pub(crate) fn segments(&self) -> impl DoubleEndedIterator<Item = &Segment> + Clone {
        self.segments.iter()
    }

    /// Marks the segments as inherited from `home`, the source of a restore. The restored
    /// partition's own log begins at `local_start`.
    pub(crate) fn inherit(&mut self, home: RemotePartition, local_start: LocalLogStart) {
        self.last = EntryIndex(local_start.first.0 - 1);
        self.inherited.push((self.last, home));
        self.waiting_bytes = 0;
        self.local_start = Some(local_start);
        self.retired.clear();
        self.version += 1;
    }

    /// Makes copies of the retained segments, with these sizes, the partition's own.
    pub(crate) fn adopt_copies(&mut self, sizes: &[u64]) {
        self.segments.iter_mut().zip(sizes).for_each(|(one, size)| one.object_bytes = *size);
        self.retired.clear();
        self.inherited.clear();
        self.version += 1;
    }

    /// Drops the archived messages from offset `end` on, which are newer than `until`. `start` is
    /// the first retained offset.
    pub(crate) fn cut(&mut self, start: Offset, end: Offset, until: WallTime) {
        if start < end {
            let kept = self.segments.iter().filter_map(|segment| segment.cut(end, until));
            self.segments = kept.collect();
        } else {
            self.segments.clear();
        }
        // The restored partition uses the later indexes again, for segments of its own.
        let last = self.segments.back().map_or(EntryIndex(0), |newest| newest.last);
        self.inherited.iter_mut().for_each(|(until, _)| *until = last.min(*until));
    }

    /// Statistics of the archived messages that are retained from `start` on.
    pub(crate) fn usage(&self, start: Offset) -> TierUsage {
        let first = self.segments.front();
        let last = self.segments.back();
        let retained = |one: &Segment| one.messages.min(one.end.0 - one.start.max(start).0);
        TierUsage {
            messages: self.segments.iter().map(retained).sum(),
            bytes: self.segments.iter().map(|segment| segment.object_bytes).sum(),
            oldest: first.map(|segment| segment.from),
            newest: last.map(|segment| segment.to),
        }
    }

    /// The number of messages from `start` on that compaction removed.
    pub(crate) fn superseded(&self, start: Offset) -> u64 {
        let sparse = self.segments.iter().filter(|segment| segment.is_sparse());
        let offsets = |segment: &Segment| segment.end.0 - segment.start.max(start).0;
        sparse.map(|segment| offsets(segment) - segment.messages.min(offsets(segment))).sum()
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        let pairs = self.segments.iter().zip(self.segments.iter().skip(1));
        for (segment, next) in pairs {
            if next.first != segment.last.next()
                || next.start != segment.end
                || next.from < segment.to
            {
                return Err(format!("segment {next:?} does not follow {segment:?}"));
            }
        }
        let all = self.segments.len() + self.retired.len();
        if all > SEGMENTS_MAX.normal()
            || self.segments.iter().any(|segment| segment.last < segment.first)
        {
            return Err(format!("too many segments ({all}), or one ends before it starts"));
        }
        Ok(())
    }
}

/// Whether half of the segments' bytes, or `UNCOMPACTED_MAX` segments, are new.
fn is_worth_rewriting(segments: &[Segment], is_new: impl Fn(&Segment) -> bool) -> bool {
    let new = || segments.iter().filter(|segment| is_new(segment));
    let new_bytes: u64 = new().map(|segment| segment.log_bytes).sum();
    let all_bytes: u64 = segments.iter().map(|segment| segment.log_bytes).sum();
    2 * new_bytes >= all_bytes || new().count() >= UNCOMPACTED_MAX.get()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: EntryIndex = EntryIndex(u64::MAX);
    use crate::ids::PartitionId;

    fn compactable(archive: &RemoteLog) -> Vec<Segment> {
        archive.compactable(ALL, u64::MAX, false).unwrap_or_default()
    }

    /// Three segments of ten messages each.
    fn archive() -> RemoteLog {
        let mut archive = RemoteLog::default();
        for number in 0..3 {
            archive.add(&segment(1, number), Epoch(1), EntryIndex(1));
        }
        assert_eq!((archive.segments.len(), archive.check()), (3, Ok(())));
        archive
    }

    fn segment(epoch: u64, number: u64) -> Segment {
        Segment {
            epoch: Epoch(epoch),
            first: EntryIndex(10 * number + 1),
            last: EntryIndex(10 * number + 10),
            start: Offset(10 * number),
            end: Offset(10 * number + 10),
            from: WallTime(100 * number),
            to: WallTime(100 * number + 90),
            log_bytes: 1_000,
            object_bytes: 300,
            messages: 10,
            compaction: Default::default(),
        }
    }

    #[test]
    fn compacted_segment_replaces_its_inputs() {
        let mut archive = archive();
        assert_eq!(compactable(&archive), [], "the segments are still on disk");
        archive.evict_below(EntryIndex(21));
        let selected = compactable(&archive);
        assert_eq!(selected, [segment(1, 0), segment(1, 1)]);
        assert!(archive.begins_with(&selected[0]));
        let Segment { last, end, to, .. } = selected[1];
        let made = Segment {
            last,
            end,
            to,
            messages: 3,
            log_bytes: 300,
            compaction: 7.into(),
            ..selected[0]
        };
        archive.replace(&[made], Epoch(2), WallTime(400));
        assert_eq!(archive.segments.len(), 3, "a segment of another epoch is ignored");
        archive.replace(&[made], Epoch(1), WallTime(400));
        archive.replace(&[made], Epoch(1), WallTime(400));
        assert_eq!((archive.segments.len(), archive.check()), (2, Ok(())));
        assert_eq!((archive.retired(WallTime(400)).len(), archive.referenced().len()), (3, 5));
        assert_eq!((archive.usage(Offset(0)).messages, archive.superseded(Offset(0))), (13, 17));
        assert_eq!([0, 10, 19].map(|at| archive.retained_bytes(Offset(at))), [1_300, 1_150, 1_015]);
        assert_eq!((archive.usage(Offset(19)).messages, archive.superseded(Offset(19))), (11, 0));
        assert!(archive.evicted_segment_at(Offset(4)).is_some_and(Segment::is_sparse));
        assert_ne!(
            made.name(ClusterId(1), PartitionId(2)),
            selected[0].name(ClusterId(1), PartitionId(2))
        );
        archive.evict_below(EntryIndex(31));
        assert_eq!(compactable(&archive).len(), 2, "half of the bytes are uncompacted");
    }

    #[test]
    fn many_small_segments_are_compacted_despite_a_large_predecessor() {
        let mut archive = RemoteLog::default();
        let large = Segment { log_bytes: 1 << 29, compaction: 3.into(), ..segment(1, 0) };
        archive.add(&large, Epoch(1), EntryIndex(1));
        for number in 1..UNCOMPACTED_MAX.normal() as u64 {
            archive.add(&segment(1, number), Epoch(1), EntryIndex(1));
        }
        archive.evict_below(EntryIndex(u64::MAX >> 1));
        assert_eq!(compactable(&archive), [], "most bytes are already compacted");
        archive.add(&segment(1, UNCOMPACTED_MAX.normal() as u64), Epoch(1), EntryIndex(1));
        archive.evict_below(EntryIndex(u64::MAX >> 1));
        assert_eq!(compactable(&archive).len(), UNCOMPACTED_MAX.normal() + 1);
    }

    #[test]
    fn large_table_that_was_compacted_in_parts_is_compacted_whole() {
        let mut archive = RemoteLog::default();
        for number in 0..6 {
            let compaction = u64::into(1 + number / 2);
            let large = Segment { log_bytes: 1 << 30, compaction, ..segment(1, number) };
            archive.add(&large, Epoch(1), EntryIndex(1));
        }
        archive.evict_below(ALL);
        let mut segments = compactable(&archive);
        assert_eq!(segments.len(), 6);
        segments.iter_mut().for_each(|segment| segment.compaction = 9.into());
        archive.replace(&segments, Epoch(1), WallTime(900));
        assert_eq!(archive.compactable(ALL, u64::MAX, true), None);
    }

    #[test]
    fn table_is_compacted_whole_or_known_to_be_too_long() {
        let half = SEGMENTS_MAX.normal() / 2;
        for count in [half - 1, half] {
            let mut archive = RemoteLog::default();
            for number in 0..count as u64 {
                archive.add(&segment(1, number), Epoch(1), EntryIndex(1));
            }
            archive.evict_below(ALL);
            assert_eq!(compactable(&archive).len(), half - 1);
            assert_eq!(archive.is_too_long_to_compact(), count == half);
        }
    }

    #[test]
    fn table_is_compacted_whole_once_retired_segments_are_deleted() {
        let mut archive = RemoteLog::default();
        for number in 0..12_000 {
            archive.add(&segment(1, number), Epoch(1), EntryIndex(1));
        }
        archive.evict_below(ALL);
        archive.trim(segment(1, 6_000).start, WallTime(500), 0);
        assert!(archive.is_compaction_limited_by_retired() && !archive.is_too_long_to_compact());
        assert!(compactable(&archive).len() < 6_000);
        archive.drop_retired(WallTime(500));
        assert!(!archive.is_compaction_limited_by_retired());
        assert_eq!(compactable(&archive).len(), 6_000);
    }

    #[test]
    fn merges_leave_few_segments_and_rewrite_each_rarely() {
        const UPLOADS: u64 = 4_000;
        let mut archive = RemoteLog::default();
        let mut rewritten = 0;
        for number in 0..UPLOADS {
            archive.add(&segment(1, number), Epoch(1), EntryIndex(1));
            archive.evict_below(ALL);
            assert!(archive.segments.len() <= 32, "after {number} uploads");
            let Some(selected) = archive.mergeable(Offset(0), ALL, u64::MAX) else { continue };
            let Segment { last, end, to, .. } = segment(1, number);
            let log_bytes: u64 = selected.iter().map(|one| one.log_bytes).sum();
            let merged =
                Segment { last, end, to, log_bytes, compaction: number.into(), ..selected[0] };
            archive.replace(&[merged], Epoch(1), to);
            rewritten += log_bytes;
        }
        assert!(rewritten <= 10 * 1_000 * UPLOADS, "{rewritten} bytes were rewritten");
    }

    #[test]
    fn tiny_segments_behind_full_ones_are_merged() {
        const FULL: u64 = 1 << 20;
        let mut archive = RemoteLog::default();
        for number in 0..200 {
            let log_bytes = if number % 100 == 99 { FULL } else { 1_000 };
            archive.add(&Segment { log_bytes, ..segment(1, number) }, Epoch(1), EntryIndex(1));
        }
        archive.evict_below(ALL);
        for compaction in [1, 2].map(Into::into) {
            let selected = archive.mergeable(Offset(0), ALL, FULL).expect("a merge");
            assert_eq!(selected.len(), 99);
            let Segment { last, end, to, .. } = selected[98];
            let merged = Segment { last, end, to, log_bytes: 99_000, compaction, ..selected[0] };
            archive.replace(&[merged], Epoch(1), to);
        }
        assert_eq!((archive.segments.len(), archive.check()), (4, Ok(())));
        assert_eq!(archive.mergeable(Offset(0), ALL, FULL), None);
    }

    #[test]
    fn partly_trimmed_segment_is_not_merged() {
        let mut archive = RemoteLog::default();
        for number in 0..20 {
            archive.add(&segment(1, number), Epoch(1), EntryIndex(1));
        }
        archive.evict_below(ALL);
        let selected = archive.mergeable(Offset(5), ALL, u64::MAX).expect("a merge");
        assert_eq!(selected[0], segment(1, 1));
    }

    #[test]
    fn smallest_neighbours_are_merged_near_the_segment_limit() {
        let mut archive = RemoteLog::default();
        let mut fill = |numbers: std::ops::Range<u64>| {
            for number in numbers {
                let log_bytes = if number % 1_000 < 2 { 900 } else { 1_000 };
                archive.add(&Segment { log_bytes, ..segment(1, number) }, Epoch(1), EntryIndex(1));
            }
            archive.evict_below(EntryIndex(u64::MAX >> 1));
            let pair = |bytes_max| archive.smallest_pair(ALL, bytes_max).unwrap_or_default();
            (pair(1_999), pair(1_700))
        };
        assert_eq!(fill(0..PAIR_MERGE_THRESHOLD.normal() as u64 - 1), (vec![], vec![]));
        let (selected, none) =
            fill(PAIR_MERGE_THRESHOLD.normal() as u64 - 1..PAIR_MERGE_THRESHOLD.normal() as u64);
        assert_eq!((selected.len(), selected[0].log_bytes + selected[1].log_bytes), (2, 1_800));
        assert_eq!(none, []);
    }

    #[test]
    fn segment_with_a_gap_or_another_epoch_is_ignored() {
        let mut archive = archive();
        for (bad, epoch) in [(segment(1, 3), 2), (segment(2, 4), 2), (segment(2, 2), 2)] {
            archive.add(&bad, Epoch(epoch), EntryIndex(1));
        }
        assert_eq!(archive.segments.len(), 3);
        archive.add(&segment(2, 3), Epoch(2), EntryIndex(1));
        assert_eq!(archive.next(EntryIndex(1)), EntryIndex(41));
    }

    #[test]
    fn eviction_stops_at_a_segment_boundary() {
        let mut archive = archive();
        let holder = |archive: &RemoteLog, offset| {
            archive.evicted_segment_at(Offset(offset)).map(|segment| segment.first)
        };
        assert_eq!(holder(&archive, 5), None);
        archive.evict_below(EntryIndex(25));
        assert_eq!(
            archive.local_start().map(|local_start| local_start.first),
            Some(EntryIndex(21))
        );
        assert_eq!(
            [9, 10, 19, 20].map(|offset| holder(&archive, offset)),
            [Some(EntryIndex(1)), Some(EntryIndex(11)), Some(EntryIndex(11)), None]
        );
        archive.evict_below(EntryIndex(1_000));
        assert_eq!(archive.local_start().map(|local_start| local_start.offset), Some(Offset(30)));
    }

    #[test]
    fn time_lookup_finds_the_evicted_segment() {
        let mut archive = archive();
        archive.evict_below(EntryIndex(21));
        let since = |at| archive.evicted_segment_since(WallTime(at)).map(|segment| segment.first.0);
        assert_eq!(
            [since(0), since(90), since(91), since(190)],
            [Some(1), Some(1), Some(11), Some(11)]
        );
        assert_eq!(since(191), None);
    }

    #[test]
    fn trimmed_segment_is_retired_then_dropped() {
        let mut archive = archive();
        archive.trim(Offset(19), WallTime(500), 0);
        assert_eq!((archive.segments.len(), archive.referenced().len()), (2, 3));
        archive.drop_retired(WallTime(499));
        assert_eq!(archive.retired(WallTime(500)).len(), 1);
        archive.drop_retired(WallTime(500));
        assert_eq!(archive.referenced().len(), 2);
        assert_eq!(archive.usage(Offset(19)).messages, 11);
    }

    #[test]
    fn segment_trimmed_during_upload_is_retired_or_partly_retained() {
        let removed = segment(7, 1);
        let mut archive = RemoteLog::default();
        archive.add(&removed, Epoch(7), removed.last.next());
        archive.trim(removed.end, WallTime(500), 0);
        assert_eq!((archive.segments.len(), archive.referenced()), (0, vec![removed]));
        let half = segment(7, 2);
        archive.add(&half, Epoch(7), half.first.next());
        assert_eq!((archive.segments.len(), archive.check()), (1, Ok(())));
        // The compacted segment covers entries that were trimmed meanwhile.
        let made = Segment { compaction: 5.into(), first: removed.first, ..half };
        archive.replace(&[made], Epoch(7), WallTime(600));
        assert_eq!((archive.segments.front(), archive.referenced().len()), (Some(&half), 3));
    }

    #[test]
    fn inherited_segments_are_read_in_place_and_never_retired() {
        let mut archive = archive();
        let home = RemotePartition { cluster: ClusterId(5), partition: PartitionId(6) };
        let local_start =
            LocalLogStart { first: EntryIndex(31), offset: Offset(30), time: WallTime(290) };
        archive.inherit(home, local_start);
        archive.add(&segment(7, 3), Epoch(7), EntryIndex(1));
        assert_eq!((archive.segments.len(), archive.check()), (4, Ok(())));
        assert_eq!(archive.referenced(), [segment(7, 3)]);
        let homes: Vec<_> = archive.segments().map(|one| archive.home(one).is_some()).collect();
        assert_eq!(homes, [true, true, true, false]);
        archive.trim(Offset(25), WallTime(500), 0);
        assert_eq!((archive.retired(WallTime(500)).len(), archive.inherited.len()), (0, 1));
        archive.trim(Offset(40), WallTime(500), 0);
        assert_eq!((archive.retired(WallTime(500)).len(), archive.inherited.len()), (1, 0));
    }

    #[test]
    fn compaction_of_inherited_segments_retires_only_own_ones() {
        let mut archive = archive();
        let home = RemotePartition { cluster: ClusterId(5), partition: PartitionId(6) };
        let local_start =
            LocalLogStart { first: EntryIndex(31), offset: Offset(30), time: WallTime(290) };
        archive.inherit(home, local_start);
        let own = segment(7, 3);
        archive.add(&own, Epoch(7), EntryIndex(1));
        archive.evict_below(ALL);
        assert_eq!(archive.compactable(EntryIndex(21), u64::MAX, true), None);

        let selected = archive.compactable(ALL, 3_000, true).expect("three segments");
        let Segment { first, start, from, .. } = selected[0];
        let made = Segment { first, start, from, compaction: 1.into(), ..own };
        archive.replace(&[made], Epoch(7), WallTime(500));
        let homes: Vec<_> = archive.segments().map(|one| archive.home(one)).collect();
        assert_eq!(homes, [Some(home), None]);
        assert_eq!(archive.referenced(), [own, made]);
        assert_eq!(archive.check(), Ok(()));
    }

    #[test]
    fn object_name_contains_partition_and_epoch() {
        let name = segment(17, 0).name(ClusterId(1), PartitionId(2));
        assert!(name.starts_with(&Segment::prefix(ClusterId(1), PartitionId(2))));
        assert_eq!(Segment::epoch_of(&name), Some(Epoch(17)));
        assert_eq!(Segment::epoch_of("notes.txt"), None);
    }
}
