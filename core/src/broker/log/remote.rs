//! Tracks which part of a partition's log is in the object store, and where the local log starts.
//!
//! Control records in the log decide both. Every replica therefore expects the same entries on its
//! disk and knows the same objects, and a new leader continues where its predecessor stopped.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::Segment;
use crate::broker::status::Held;
use crate::cluster::origin::Home;
use crate::ids::{EntryIndex, Epoch, Offset};
use crate::time::WallTime;
use crate::zoo::{Bug, planted};

/// Maximum number of objects per partition. Beyond it, the log stays on disk.
pub const SEGMENTS_MAX: usize = 16_384;
/// Maximum messages (their keys are held in memory) and bytes per compaction.
const COMPACTED_MAX: (u64, u64) = (1_000_000, 1 << 30);
/// Minimum number of segments to merge when not compacting by key.
const MERGED_MIN: usize = 16;
/// Number of uncompacted segments that triggers compaction, however small their share of bytes.
const MANY: usize = SEGMENTS_MAX / 16;
/// Segment count from which small neighbours are merged in pairs.
const CROWDED: usize = SEGMENTS_MAX / 4 * 3;
/// Maximum segments and bytes (but at least one segment) per eviction; each is verified first.
const RELEASED_MAX: (usize, u64) = (64, 256 << 20);
/// Number of segment slots reserved for compaction.
const SPARE: usize = SEGMENTS_MAX / 16;

/// The start of the log on disk, when earlier entries are only in the object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Seam {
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
pub(crate) struct Archive {
    segments: VecDeque<Segment>,
    /// The last entry ever archived. `waiting_bytes` is the size of the committed entries after it.
    last: EntryIndex,
    waiting_bytes: u64,
    seam: Option<Seam>,
    /// Segments awaiting deletion, and when they were retired. Reads may still be using them.
    retired: VecDeque<(Segment, WallTime)>,
    /// For each source that this partition was restored from, its last entry and location,
    /// ascending. Inherited segments are read in place and never deleted by this partition.
    inherited: Vec<(EntryIndex, Home)>,
    /// Incremented whenever the set of retained segments changes.
    version: u64,
}

impl Archive {
    /// The next entry to archive, given the first retained entry.
    pub(crate) fn next(&self, retained: EntryIndex) -> EntryIndex {
        self.last.next().max(retained)
    }

    /// The offset after the last retained segment, or 0 if there is none.
    pub(crate) fn end(&self) -> Offset {
        self.segments.back().map_or(Offset(0), |last| last.end)
    }

    /// Whether another segment may be uploaded without using the slots reserved for compaction.
    pub(crate) fn takes_more(&self) -> bool {
        self.has_room_for(1 + SPARE)
    }

    pub(crate) fn has_room_for(&self, more: usize) -> bool {
        self.segments.len() + self.retired.len() + more <= SEGMENTS_MAX
    }

    /// The local log start, if older entries were evicted.
    pub(crate) fn seam(&self) -> Option<Seam> {
        self.seam
    }

    /// Applies an `Archived` record of `epoch`. Ignores a segment uploaded in another epoch,
    /// because the current leader may have deleted it. Retention may have advanced since the
    /// upload; in that case nothing older is archived.
    pub(crate) fn add(&mut self, segment: &Segment, epoch: Epoch, retained: EntryIndex) {
        let Segment { first, last, .. } = *segment;
        let goes_on = first == self.last.next() || self.segments.is_empty() && first > self.last;
        let is_next = goes_on && first <= self.next(retained) && last >= first;
        let is_own = segment.epoch == epoch || planted(Bug::OlderEpochNamed);
        if is_own && is_next && self.has_room_for(1) {
            self.segments.push_back(*segment);
            self.last = segment.last;
            self.version += 1;
            self.waiting_bytes = self.waiting_bytes.saturating_sub(segment.log_bytes);
        }
    }

    /// Applies a `Compacted` record of `epoch`: replaces consecutive segments with `by`, and
    /// retires them at `time`. If one of them was removed meanwhile, retires `by` instead.
    pub(crate) fn replace(&mut self, by: &[Segment], epoch: Epoch, time: WallTime) {
        let (Some(first), Some(last)) = (by.first(), by.last()) else { return };
        let from = self.segments.partition_point(|one| one.last < first.first);
        let until = self.segments.partition_point(|one| one.last <= last.last);
        let replaced: Vec<Segment> = self.segments.range(from..until.max(from)).copied().collect();
        let begins = replaced.first().is_some_and(|one| one.first == first.first);
        let ends = replaced.last().is_some_and(|one| one.last == last.last);
        if first.epoch != epoch || !self.has_room_for(by.len()) {
            return;
        }
        if !begins || !ends {
            return self.retired.extend(by.iter().map(|one| (*one, time)));
        }
        self.segments.drain(from..until);
        by.iter().rev().for_each(|one| self.segments.insert(from, *one));
        self.retired.extend(replaced.into_iter().map(|one| (one, time)));
        self.version += 1;
    }

    /// Selects the evicted segments to compact next: the newest, up to the input limit, if at least
    /// half of their bytes or `UNCOMPACTED_MAX` of them are uncompacted. This bounds how often data
    /// is rewritten. Unless `by_key`, selects many small segments that fit into one.
    pub(crate) fn compactable(&self, by_key: bool, segment_bytes: u64) -> Vec<Segment> {
        let (bytes_max, least) =
            if by_key { (COMPACTED_MAX.1, 1) } else { (segment_bytes, MERGED_MIN) };
        let below = self.seam.map_or(EntryIndex(0), |seam| seam.first);
        let released = self.segments.partition_point(|one| one.last < below);
        let (mut some, mut messages, mut bytes) = (Vec::new(), 0, 0);
        for one in self.segments.range(..released).rev() {
            (messages, bytes) = (messages + one.messages, bytes + one.log_bytes);
            let is_much = messages > COMPACTED_MAX.0
                || bytes > bytes_max
                || !self.has_room_for(some.len() + 2);
            if self.home(one).is_some() || is_much && !some.is_empty() {
                break;
            }
            some.push(*one);
        }
        some.reverse();
        let bytes = |some: &[&Segment]| some.iter().map(|one| one.log_bytes).sum::<u64>();
        let (new, old): (Vec<&Segment>, Vec<_>) = some.iter().partition(|one| one.compaction == 0);
        let is_new = !new.is_empty() && bytes(&new) >= bytes(&old) || new.len() >= MANY;
        let has_messages = some.iter().any(|one| one.messages > 0);
        let is_due = has_messages && some.len() >= least && is_new;
        if is_due && self.has_room_for(some.len() + 1) {
            some
        } else if self.segments.len() < CROWDED {
            Vec::new()
        } else {
            self.neighbours(released, segment_bytes)
        }
    }

    /// The smallest adjacent pair among the first `among` segments, if it fits into one object.
    fn neighbours(&self, among: usize, bytes_max: u64) -> Vec<Segment> {
        let (ones, others) = (self.segments.range(..among), self.segments.range(..among).skip(1));
        let are_own =
            |pair: &(&Segment, &Segment)| self.home(pair.0).or(self.home(pair.1)).is_none();
        let bytes = |(one, other): &(&Segment, &Segment)| one.log_bytes + other.log_bytes;
        let has_messages = |(one, other): &(&Segment, &Segment)| one.messages + other.messages > 0;
        let least = ones.zip(others).filter(are_own).filter(has_messages).min_by_key(bytes);
        let least = least.filter(|pair| bytes(pair) <= bytes_max && self.has_room_for(1));
        least.map_or_else(Vec::new, |(one, other)| vec![*one, *other])
    }

    /// Whether this is the oldest retained segment.
    pub(crate) fn begins_with(&self, segment: &Segment) -> bool {
        self.segments.front() == Some(segment)
    }

    /// The last entry of the newest segment from which compaction removed messages.
    pub(crate) fn compacted(&self) -> EntryIndex {
        let newest = self.segments.iter().rev().find(|one| one.is_sparse());
        newest.map_or(EntryIndex(0), |one| one.last)
    }

    /// Bytes of committed entries retained from `start` on, on disk or archived, excluding
    /// superseded messages. A partly retained segment counts proportionally.
    pub(crate) fn retained_bytes(&self, start: Offset) -> u64 {
        let part = |one: &Segment| {
            let (all, left) = (one.end.0 - one.start.0, one.end.0 - one.start.max(start).0);
            let bytes = u128::from(one.log_bytes) * u128::from(left) / u128::from(all.max(1));
            if all == 0 { one.log_bytes } else { bytes as u64 }
        };
        self.segments.iter().map(part).sum::<u64>() + self.waiting_bytes
    }

    /// Accounts for a committed entry of this size.
    pub(crate) fn committed(&mut self, bytes: u64) {
        self.waiting_bytes += bytes;
    }

    /// Bytes of committed entries that are not archived yet.
    pub(crate) fn waiting_bytes(&self) -> u64 {
        self.waiting_bytes
    }

    /// Evicts from disk the archived segments that end before `below`.
    pub(crate) fn release(&mut self, below: EntryIndex) {
        let archived = self.segments.iter().rev().find(|segment| segment.last < below);
        if let Some(&segment) = archived {
            self.begin_behind(&segment);
        }
    }

    /// Moves the local log start to just after this segment.
    pub(crate) fn begin_behind(&mut self, Segment { last, end, to, .. }: &Segment) {
        let first = if planted(Bug::SeamOffByOne) { last.next().next() } else { last.next() };
        self.begin_at(Seam { first, offset: *end, time: *to });
    }

    pub(crate) fn begin_at(&mut self, seam: Seam) {
        if self.seam.is_none_or(|old| old.first < seam.first) {
            self.seam = Some(seam);
        }
    }

    /// Retires at `time` the segments below `start`. `bytes` is the size of the retained log.
    pub(crate) fn trim(&mut self, start: Offset, time: WallTime, bytes: u64) {
        self.waiting_bytes = self.waiting_bytes.min(bytes);
        while let Some(gone) = self.segments.pop_front_if(|first| first.end <= start) {
            self.version += 1;
            if self.home(&gone).is_none() {
                self.retired.push_back((gone, time));
            }
        }
        let oldest = self.segments.front().map(|first| first.first);
        self.inherited.retain(|(last, _)| oldest.is_some_and(|oldest| oldest <= *last));
    }

    /// Drops the segments retired at or before `until`, whose objects have been deleted.
    pub(crate) fn forget(&mut self, until: WallTime) {
        while self.retired.pop_front_if(|(_, since)| *since <= until).is_some() {}
    }

    /// The segment that holds `offset`, if that message was evicted from disk.
    pub(crate) fn holder(&self, offset: Offset) -> Option<&Segment> {
        self.seam.filter(|seam| offset < seam.offset)?;
        let at = self.segments.partition_point(|segment| segment.end <= offset);
        self.segments.get(at).filter(|segment| segment.start <= offset)
    }

    /// The first segment with an entry at or after `at`, if it was evicted from disk.
    pub(crate) fn since(&self, at: WallTime) -> Option<&Segment> {
        let seam = self.seam.filter(|seam| at <= seam.time)?;
        let first = self.segments.partition_point(|segment| segment.to < at);
        self.segments.get(first).filter(|segment| segment.last < seam.first)
    }

    /// The oldest segments still on disk that end at or before `until`, up to `EVICTION_MAX`.
    pub(crate) fn releasable(&self, until: WallTime) -> Vec<Segment> {
        let (mut bytes, (count_max, bytes_max)) = (0, RELEASED_MAX);
        let ended = self.kept().take(count_max).take_while(|segment| {
            let has_room = bytes == 0 || bytes + segment.log_bytes <= bytes_max;
            bytes += segment.log_bytes;
            segment.to <= until && has_room
        });
        ended.copied().collect()
    }

    /// The end time of the oldest segment that is still on disk.
    pub(crate) fn oldest_kept(&self) -> Option<WallTime> {
        self.kept().next().map(|segment| segment.to)
    }

    /// The segments that are still on disk.
    fn kept(&self) -> impl Iterator<Item = &Segment> {
        let below = self.seam.map_or(EntryIndex(0), |seam| seam.first);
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
    pub(crate) fn named(&self) -> Vec<Segment> {
        let retired = self.retired.iter().map(|(segment, _)| segment);
        let own = self.segments.iter().filter(|segment| self.home(segment).is_none());
        retired.chain(own).copied().collect()
    }

    /// The location of an inherited segment; `None` for the partition's own.
    pub(crate) fn home(&self, segment: &Segment) -> Option<Home> {
        let holds = |(last, _): &&(EntryIndex, Home)| segment.last <= *last;
        self.inherited.iter().find(holds).map(|(_, home)| *home)
    }

    /// A counter that changes whenever the set of retained segments does.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// The retained segments, oldest first.
    pub(crate) fn segments(&self) -> impl DoubleEndedIterator<Item = &Segment> + Clone {
        self.segments.iter()
    }

    /// Marks the segments as inherited from `home`, for a restored partition whose own log begins
    /// at the given local log start.
    pub(crate) fn inherit(&mut self, home: Home, seam: Seam) {
        self.last = EntryIndex(seam.first.0 - 1);
        self.inherited.push((self.last, home));
        (self.waiting_bytes, self.seam) = (0, Some(seam));
        self.retired.clear();
        self.version += 1;
    }

    /// Statistics of the archived messages that are retained from `start` on.
    pub(crate) fn held(&self, start: Offset) -> Held {
        let (first, last) = (self.segments.front(), self.segments.back());
        let retained = |one: &Segment| one.messages.min(one.end.0 - one.start.max(start).0);
        Held {
            messages: self.segments.iter().map(retained).sum(),
            bytes: self.segments.iter().map(|segment| segment.object_bytes).sum(),
            oldest: first.map(|segment| segment.from),
            newest: last.map(|segment| segment.to),
        }
    }

    /// The number of messages from `start` on that compaction removed.
    pub(crate) fn superseded(&self, start: Offset) -> u64 {
        let sparse = self.segments.iter().filter(|one| one.is_sparse());
        let offsets = |one: &Segment| one.end.0 - one.start.max(start).0;
        sparse.map(|one| offsets(one) - one.messages.min(offsets(one))).sum()
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        let pairs = self.segments.iter().zip(self.segments.iter().skip(1));
        for (one, next) in pairs {
            if next.first != one.last.next() || next.start != one.end || next.from < one.to {
                return Err(format!("segment {next:?} does not follow {one:?}"));
            }
        }
        let all = self.segments.len() + self.retired.len();
        if all > SEGMENTS_MAX || self.segments.iter().any(|one| one.last < one.first) {
            return Err(format!("too many segments ({all}), or one ends before it starts"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{ClusterId, PartitionId};

    /// Three segments of ten messages each.
    fn archive() -> Archive {
        let mut archive = Archive::default();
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
            compaction: 0,
        }
    }

    #[test]
    fn what_is_compacted_takes_the_place_of_what_it_was_made_of() {
        let mut archive = archive();
        assert_eq!(archive.compactable(true, 0), [], "the segments are still on disk");
        archive.release(EntryIndex(21));
        let some = archive.compactable(true, 0);
        assert_eq!(some, [segment(1, 0), segment(1, 1)]);
        assert!(archive.begins_with(&some[0]));
        let Segment { last, end, to, .. } = some[1];
        let made = Segment { last, end, to, messages: 3, log_bytes: 300, compaction: 7, ..some[0] };
        archive.replace(&[made], Epoch(2), WallTime(400));
        assert_eq!(archive.segments.len(), 3, "a segment of another epoch is ignored");
        archive.replace(&[made], Epoch(1), WallTime(400));
        archive.replace(&[made], Epoch(1), WallTime(400));
        assert_eq!((archive.segments.len(), archive.check()), (2, Ok(())));
        assert_eq!((archive.retired(WallTime(400)).len(), archive.named().len()), (3, 5));
        assert_eq!((archive.held(Offset(0)).messages, archive.superseded(Offset(0))), (13, 17));
        assert_eq!([0, 10, 19].map(|at| archive.retained_bytes(Offset(at))), [1_300, 1_150, 1_015]);
        assert_eq!((archive.held(Offset(19)).messages, archive.superseded(Offset(19))), (11, 0));
        assert!(archive.holder(Offset(4)).is_some_and(Segment::is_sparse));
        assert_ne!(
            made.name(ClusterId(1), PartitionId(2)),
            some[0].name(ClusterId(1), PartitionId(2))
        );
        archive.release(EntryIndex(31));
        assert_eq!(archive.compactable(true, 0).len(), 2, "half of the bytes are uncompacted");
    }

    #[test]
    fn many_small_ones_are_compacted_though_one_before_them_is_larger() {
        let mut archive = Archive::default();
        let large = Segment { log_bytes: 1 << 29, compaction: 3, ..segment(1, 0) };
        archive.add(&large, Epoch(1), EntryIndex(1));
        for number in 1..MANY as u64 {
            archive.add(&segment(1, number), Epoch(1), EntryIndex(1));
        }
        archive.release(EntryIndex(u64::MAX >> 1));
        assert_eq!(archive.compactable(true, 0), [], "most bytes are already compacted");
        archive.add(&segment(1, MANY as u64), Epoch(1), EntryIndex(1));
        archive.release(EntryIndex(u64::MAX >> 1));
        assert_eq!(archive.compactable(true, 0).len(), MANY + 1);
    }

    #[test]
    fn where_there_is_hardly_room_for_more_the_smallest_neighbours_become_one() {
        let mut archive = Archive::default();
        let mut fill = |numbers: std::ops::Range<u64>| {
            for number in numbers {
                let log_bytes = if number % 1_000 < 2 { 900 } else { 1_000 };
                archive.add(&Segment { log_bytes, ..segment(1, number) }, Epoch(1), EntryIndex(1));
            }
            archive.release(EntryIndex(u64::MAX >> 1));
            (archive.compactable(false, 1_999), archive.compactable(false, 1_700))
        };
        assert_eq!(fill(0..CROWDED as u64 - 1), (vec![], vec![]));
        let (some, none) = fill(CROWDED as u64 - 1..CROWDED as u64);
        assert_eq!((some.len(), some[0].log_bytes + some[1].log_bytes), (2, 1_800));
        assert_eq!(none, []);
    }

    #[test]
    fn what_does_not_follow_or_is_of_another_reign_is_not_taken() {
        let mut archive = archive();
        for (bad, epoch) in [(segment(1, 3), 2), (segment(2, 4), 2), (segment(2, 2), 2)] {
            archive.add(&bad, Epoch(epoch), EntryIndex(1));
        }
        assert_eq!(archive.segments.len(), 3);
        archive.add(&segment(2, 3), Epoch(2), EntryIndex(1));
        assert_eq!(archive.next(EntryIndex(1)), EntryIndex(41));
    }

    #[test]
    fn the_disks_keep_what_is_not_archived_and_the_seam_is_exact() {
        let mut archive = archive();
        let holder =
            |archive: &Archive, offset| archive.holder(Offset(offset)).map(|one| one.first);
        assert_eq!(holder(&archive, 5), None);
        archive.release(EntryIndex(25));
        assert_eq!(archive.seam().map(|seam| seam.first), Some(EntryIndex(21)));
        assert_eq!(
            [9, 10, 19, 20].map(|offset| holder(&archive, offset)),
            [Some(EntryIndex(1)), Some(EntryIndex(11)), Some(EntryIndex(11)), None]
        );
        archive.release(EntryIndex(1_000));
        assert_eq!(archive.seam().map(|seam| seam.offset), Some(Offset(30)));
    }

    #[test]
    fn a_time_is_looked_for_where_it_is() {
        let mut archive = archive();
        archive.release(EntryIndex(21));
        let since = |at| archive.since(WallTime(at)).map(|one| one.first.0);
        assert_eq!(
            [since(0), since(90), since(91), since(190)],
            [Some(1), Some(1), Some(11), Some(11)]
        );
        assert_eq!(since(191), None);
    }

    #[test]
    fn what_is_not_retained_is_retired_and_forgotten_later() {
        let mut archive = archive();
        archive.trim(Offset(19), WallTime(500), 0);
        assert_eq!((archive.segments.len(), archive.named().len()), (2, 3));
        archive.forget(WallTime(499));
        assert_eq!(archive.retired(WallTime(500)).len(), 1);
        archive.forget(WallTime(500));
        assert_eq!(archive.named().len(), 2);
        assert_eq!(archive.held(Offset(19)).messages, 11);
    }

    #[test]
    fn what_was_removed_while_it_was_put_there_is_retired_or_goes_with_the_rest() {
        let gone = segment(7, 1);
        let mut archive = Archive::default();
        archive.add(&gone, Epoch(7), gone.last.next());
        archive.trim(gone.end, WallTime(500), 0);
        assert_eq!((archive.segments.len(), archive.named()), (0, vec![gone]));
        let half = segment(7, 2);
        archive.add(&half, Epoch(7), half.first.next());
        assert_eq!((archive.segments.len(), archive.check()), (1, Ok(())));
        // The compacted segment covers entries that were trimmed meanwhile.
        let made = Segment { compaction: 5, first: gone.first, ..half };
        archive.replace(&[made], Epoch(7), WallTime(600));
        assert_eq!((archive.segments.front(), archive.named().len()), (Some(&half), 3));
    }

    #[test]
    fn what_was_another_clusters_is_read_there_and_removed_by_nobody() {
        let mut archive = archive();
        let home = Home { cluster: ClusterId(5), partition: PartitionId(6) };
        let seam = Seam { first: EntryIndex(31), offset: Offset(30), time: WallTime(290) };
        archive.inherit(home, seam);
        archive.add(&segment(7, 3), Epoch(7), EntryIndex(1));
        assert_eq!((archive.segments.len(), archive.check()), (4, Ok(())));
        assert_eq!(archive.named(), [segment(7, 3)]);
        let homes: Vec<_> = archive.segments().map(|one| archive.home(one).is_some()).collect();
        assert_eq!(homes, [true, true, true, false]);
        archive.trim(Offset(25), WallTime(500), 0);
        assert_eq!((archive.retired(WallTime(500)).len(), archive.inherited.len()), (0, 1));
        archive.trim(Offset(40), WallTime(500), 0);
        assert_eq!((archive.retired(WallTime(500)).len(), archive.inherited.len()), (1, 0));
    }

    #[test]
    fn a_name_says_whose_it_is() {
        let name = segment(17, 0).name(ClusterId(1), PartitionId(2));
        assert!(name.starts_with(&Segment::prefix(ClusterId(1), PartitionId(2))));
        assert_eq!(Segment::epoch_of(&name), Some(Epoch(17)));
        assert_eq!(Segment::epoch_of("notes.txt"), None);
    }
}
