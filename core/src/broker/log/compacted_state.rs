//! The effects of local compaction on a partition's state, and the lookup of compacted messages.

use super::control::ControlRecord;
use super::delta::{DeltaKind, StateDelta};
use super::remote::LocalLogStart;
use super::segment::Segment;
use super::state::State;
use super::survivors::{CompactionRecord, SurvivorBlock, TombstoneHorizon};
use crate::ids::{EntryIndex, Epoch, Offset};
use crate::time::WallTime;

impl State {
    /// Adds a committed entry to the time index and to the bytes that wait for the archive.
    ///
    /// Blocks count as empty there, so that the time index holds the size of the uncompacted log.
    /// `Begin` starts a block of the time index, which makes that size exact after the round.
    pub(super) fn account_entry(&mut self, delta: &StateDelta) {
        let mut bytes = u64::from(delta.bytes);
        if let DeltaKind::Control(ControlRecord::Compaction(record)) = &delta.kind {
            match **record {
                CompactionRecord::Begin => {
                    self.time_index.start_block(delta.index, delta.offset, delta.time, bytes);
                    return self.archive.on_commit(bytes);
                }
                CompactionRecord::Block { .. } => bytes = 0,
                CompactionRecord::Archived { .. } => {}
            }
        }
        if matches!(&delta.kind, DeltaKind::Control(ControlRecord::TrimEntries { .. })) {
            // In a log without messages, all earlier blocks can then be removed.
            self.time_index.start_block(delta.index, delta.offset, delta.time, bytes);
            return self.archive.on_commit(bytes);
        }
        self.time_index.add(delta.index, delta.offset, delta.time, bytes);
        if matches!(&delta.kind, DeltaKind::Control(record) if record.is_exempt_from_retention()) {
            self.time_index.exempt_last(bytes);
        }
        self.archive.on_commit(bytes);
    }

    /// The end and the size of the uncompacted entries that are no newer than `until`; `None` if
    /// they hold no message.
    pub(crate) fn uncompacted_until(&self, until: WallTime) -> Option<(LocalLogStart, u64)> {
        let newer = self.time_index.first_after(until);
        let newer_bytes = self.time_index.bytes_after(until);
        let (first, offset, time) = newer.unwrap_or((self.applied.next(), self.end, self.time));
        let found = (LocalLogStart { first, offset, time }, self.time_index.bytes() - newer_bytes);
        (offset > self.start.max(self.survivors.end_offset())).then_some(found)
    }

    pub(super) fn apply_compaction(&mut self, record: &CompactionRecord) {
        match *record {
            CompactionRecord::Begin => {
                // Earlier rounds have removed the aborted messages, except for their last message.
                let compacted = self.survivors.end_offset().0.saturating_sub(1);
                return self.transactions.forget_aborted(Offset(compacted));
            }
            CompactionRecord::Block { from, summary, is_last, horizon } => {
                self.survivors.insert(from, SurvivorBlock { index: self.applied, summary });
                self.time_index.clear_bytes_below(summary.end.first);
                if is_last {
                    let below = summary.end.offset;
                    let since = self.time;
                    let horizon = horizon.map(|cutoff| TombstoneHorizon { below, cutoff, since });
                    self.survivors.end_round(horizon);
                }
            }
            CompactionRecord::Archived { ref segment } => {
                let version = self.archive.version();
                self.archive.add(segment, self.epoch, self.first_retained());
                if self.archive.version() != version {
                    self.archive.start_after(segment);
                    self.survivors.trim(segment.end);
                    self.time_index.add_bytes_at(segment.last, segment.log_bytes);
                }
            }
        }
        // The messages may have been trimmed before the record was appended.
        self.survivors.trim(self.start);
        self.archive.trim(self.start, self.time, self.time_index.bytes());
    }

    /// The first entry that is retained in any tier, itself or in a block of survivors.
    pub(super) fn first_retained(&self) -> EntryIndex {
        let compacted = if self.survivors.has_blocks() { None } else { self.survivors.end() };
        let first = self.time_index.first().max(compacted.map(|end| end.first));
        first.unwrap_or(EntryIndex(1))
    }

    /// The block that serves a read from `offset`, if local compaction has passed that offset.
    pub(crate) fn survivor_block_at(&self, offset: Offset) -> Option<&SurvivorBlock> {
        let offset = offset.max(self.start);
        if offset < self.archive.end() {
            return None;
        }
        self.survivors.block_at(offset)
    }

    /// The block that serves a seek for this time, if local compaction has passed it.
    pub(crate) fn survivor_block_since(&self, at: WallTime) -> Option<&SurvivorBlock> {
        let block = self.survivors.block_since(at)?;
        if self.archive.evicted_segment_since(at).is_some() {
            return None;
        }
        Some(block)
    }

    /// The number of retained offsets whose messages local compaction removed.
    pub(crate) fn removed_locally(&self) -> u64 {
        self.survivors.removed(self.start.max(self.archive.end()))
    }

    /// The oldest blocks, up to about `bytes_max`, and the bounds of the segment that replaces them
    /// in the object store (rule K6). The sizes of that segment are 0.
    pub(crate) fn next_survivor_segment(
        &self,
        epoch: Epoch,
        bytes_max: u64,
    ) -> Option<(Vec<EntryIndex>, Segment)> {
        let mut bytes = 0;
        let blocks = self.survivors.blocks().take_while(|block| {
            let has_room = bytes == 0 || bytes < bytes_max;
            bytes += u64::from(block.summary.bytes);
            has_room
        });
        let blocks: Vec<&SurvivorBlock> = blocks.collect();
        // The last segment also covers the control records after the last survivor.
        let prefix = self.survivors.end()?;
        let end = blocks.last()?.summary.end;
        let end = if end.offset == prefix.offset { prefix } else { end };
        let previous = self.archive.segments().next_back().map(|previous| previous.to);
        let segment = Segment {
            epoch,
            first: self.archive.next(self.first_retained()),
            last: EntryIndex(end.first.0.checked_sub(1)?),
            start: self.start.max(self.archive.end()),
            end: end.offset,
            from: previous.or(self.time_index.first_time())?,
            to: end.time,
            log_bytes: 0,
            object_bytes: 0,
            messages: 0,
            compaction: Default::default(),
        };
        Some((blocks.iter().map(|block| block.index).collect(), segment))
    }
}
