//! The entries that a replica must hold, but cannot read (rule P8).

use std::ops::Range;

use super::gap::Gap;
use super::range_set::RangeSet;
use super::{Header, PACK_MESSAGES_MAX, Record, Replica};
use crate::error::ReadFailure;
use crate::ids::{EntryIndex, Offset};
use crate::time::WallTime;

/// A replica's unreadable entries, and the requests to look for more.
#[derive(Debug, Default)]
pub(crate) struct Holes {
    ranges: RangeSet<EntryIndex>,
    /// The holes that no replica supplied at the last attempt.
    unavailable: RangeSet<EntryIndex>,
    /// The reason for the latest hole.
    reason: String,
    /// Whether a hole was reported, or a verification requested, since the last repair pass began.
    pub(crate) has_news: bool,
    /// The numbers of the last requested and the last completed verification of the whole log.
    pub(crate) requested: u64,
    pub(crate) verified: u64,
}

impl Holes {
    pub(super) fn new(ranges: RangeSet<EntryIndex>, reason: String) -> Self {
        Self { has_news: ranges.len() > 0, ranges, reason, ..Self::default() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ranges.len() == 0
    }

    pub(crate) fn contains(&self, index: EntryIndex) -> bool {
        self.ranges.at(index).is_some()
    }

    /// The first hole at or after `index`.
    pub(crate) fn next_from(&self, index: EntryIndex) -> Option<EntryIndex> {
        self.ranges.next_from(index)
    }

    /// The number of entries in all holes, and in those that no replica has supplied.
    pub(crate) fn counts(&self) -> (u64, u64) {
        let count = |set: &RangeSet<EntryIndex>| set.iter().map(|(at, end)| end.0 - at.0).sum();
        (count(&self.ranges), count(&self.unavailable))
    }

    pub(crate) fn is_unavailable(&self, index: EntryIndex) -> bool {
        self.unavailable.at(index).is_some()
    }

    /// The last hole below `end` that no replica has supplied.
    pub(crate) fn last_unavailable_below(&self, end: EntryIndex) -> Option<EntryIndex> {
        let (_, last) = self.unavailable.iter().take_while(|(first, _)| *first < end).last()?;
        Some(EntryIndex(last.min(end).0 - 1))
    }

    pub(crate) fn insert(&mut self, failure: ReadFailure) {
        self.ranges.insert(failure.index, failure.index.next());
        self.reason = failure.reason;
    }

    /// Records that no replica has supplied the holes among these entries.
    pub(crate) fn mark_unavailable(&mut self, Range { start, end }: Range<EntryIndex>) {
        for (first, last) in self.ranges.overlapping(start, end) {
            self.unavailable.insert(first.max(start), last.min(end));
        }
    }

    pub(crate) fn remove(&mut self, Range { start, end }: Range<EntryIndex>) {
        self.ranges.remove(start, end);
        self.unavailable.remove(start, end);
    }

    /// Asks for a read of the whole log. It is done when `verified` reaches the returned number.
    pub(crate) fn request_verification(&mut self) -> u64 {
        self.requested += 1;
        self.has_news = true;
        self.requested
    }
}

impl Replica {
    /// The first damage in the log, whether it has stopped the recovery or not.
    pub(crate) fn corruption(&self) -> Option<ReadFailure> {
        let hole =
            |index| ReadFailure { partition: self.id, index, reason: self.holes.reason.clone() };
        self.damaged.clone().or_else(|| self.holes.ranges.first().map(hole))
    }

    /// A hole whose id the dedup window may lack, because the recovery has passed it (rule P8a).
    pub(super) fn hole_in_dedup_window(&self) -> Option<ReadFailure> {
        let window = &self.state.dedup;
        let from = if window.is_complete() { window.first()? } else { EntryIndex(0) };
        let index = self.holes.next_from(from)?;
        let reason = self.holes.reason.clone();
        Some(ReadFailure { partition: self.id, index, reason })
    }

    /// Records a failed read, unless the replica need not hold that entry.
    pub(crate) fn report_hole(&mut self, failure: ReadFailure) {
        if self.stores(failure.index) && !self.holes.contains(failure.index) {
            self.holes.insert(failure);
            self.holes.has_news = true;
        }
    }

    /// Whether an entry is durable here, and still needed.
    pub(crate) fn stores(&self, index: EntryIndex) -> bool {
        self.next_stored(index) == Some(index)
    }

    /// The first entry at or after `index` that is durable here, and still needed.
    pub(crate) fn next_stored(&self, index: EntryIndex) -> Option<EntryIndex> {
        let index = index.max(self.begins());
        let lacking = self.lacking().filter(|lacking| lacking.contains(&index));
        let index = lacking.map_or(index, |lacking| lacking.end);
        (self.damaged.is_none() && index <= self.persisted).then_some(index)
    }

    /// Forgets the holes that retention or eviction has passed.
    pub(crate) fn prune_holes(&mut self) {
        if self.damaged.is_none() && !self.holes.is_empty() {
            self.holes.remove(EntryIndex(0)..self.begins());
        }
    }

    /// Makes sure that the next recovery need not replay an applied entry.
    pub(crate) fn checkpoint_past(&mut self, index: EntryIndex) {
        self.checkpointed.due |= self.checkpointed.at < index && index <= self.commit();
    }

    /// Whether the recovery waits for entries that it could not read (rule P8a).
    pub(crate) fn is_suspended(&self) -> bool {
        self.suspended.is_some()
    }

    /// Describes a run of holes, given the offset after its predecessor and the header of its
    /// successor, where these exist. `None` if the run is not committed, or its end is unknown.
    pub(crate) fn gap(
        &self,
        indexes: Range<EntryIndex>,
        start: Option<Offset>,
        next: Option<&Header>,
    ) -> Option<Gap> {
        let state = &self.state;
        let (epoch, end, time): (_, _, WallTime) = match next {
            _ if indexes.end == state.applied.next() => (state.epoch, state.end, state.time),
            Some(next) if next.index <= state.applied => (next.epoch, next.offset, next.time),
            Some(_) | None => return None,
        };
        let messages_max = (indexes.end.0 - indexes.start.0) * PACK_MESSAGES_MAX;
        let earliest = Offset(end.0.saturating_sub(messages_max));
        let retained = state.first_local_offset().max(state.survivors.end_offset());
        let start = start.unwrap_or(retained).clamp(earliest, end);
        let blocks = state.survivors.blocks().filter(|block| indexes.contains(&block.index));
        let blocks = blocks.copied().collect();
        Some(Gap { indexes, offsets: start..end, epoch, time, blocks })
    }

    /// Builds the entry that stands in for a lost one.
    pub(crate) fn substitute(&self, gap: &Gap, index: EntryIndex) -> Record {
        gap.substitute(self.id, index, self.epoch_at(index).unwrap_or(gap.epoch))
    }
}
