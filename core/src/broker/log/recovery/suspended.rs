//! Continues a recovery that has stopped at unreadable entries (rule P8a).
//!
//! Another replica's entry at the same index may belong to a divergent log, so a copy needs
//! evidence: `proven` and `fits` judge it, and `supply` then replays it. Without a copy, the
//! `pass_` methods go on past those gaps that cannot change the meaning of any later entry.
//!
//! Above the checkpoint, the epoch of a hole is unknown, so a later entry that both logs share must
//! prove the copy (rule P2). A deposed leader has no such entry. From feature level 10, a `Start`
//! therefore records the epoch of the entry before it. Without that, a hole between epochs 1 and 3
//! could be the `Start` of epoch 2 or a control record of epoch 1.
//!
//! If no leader appears, repair also accepts an ISR member's entry that fits its neighbours. Had
//! the lost entry been committed, the two would be equal.

use super::{Recovery, ReplayEntry};
use crate::broker::log::range_set::RangeSet;
use crate::broker::log::{ControlRecord, DeltaKind, Gap, PACK_MESSAGES_MAX, Record, StateDelta};
use crate::ids::{EntryIndex, Epoch, Offset};

impl Recovery {
    /// The entries that the replay waits for.
    pub(super) fn missing(&self) -> RangeSet<EntryIndex> {
        let mut missing = RangeSet::default();
        let mut from = self.next;
        for &index in self.later.keys() {
            missing.insert(from, index);
            from = index.next();
        }
        missing.insert(from, self.end.max(self.state.applied.next()));
        missing
    }

    /// Whether the replay waits for any entry.
    pub(crate) fn is_waiting(&self) -> bool {
        self.is_resumable && self.next < self.end.max(self.state.applied.next())
    }

    /// Returns how many of these consecutive entries from another replica are certain to equal
    /// those of this log, which is a prefix of the log of the leader in `accepted`.
    ///
    /// An entry comes with the whole log of its epoch's leader up to there (rule P2). So the
    /// entries are right up to one whose epoch this log has at or after the gap.
    pub(crate) fn proven(&self, records: &[Record], accepted: Epoch) -> usize {
        let Some(first) = records.first().map(|first| first.header().index) else { return 0 };
        let next = self.later.range(first..).next().map(|(_, entry)| &entry.delta);
        let last = self.later.values().next_back().map_or(self.position.0, |it| it.delta.epoch);
        let own_epoch = self.epoch_before_start(first, accepted);
        let is_proof = |record: &Record| {
            let epoch = record.header().epoch;
            epoch == accepted.max(last)
                || next.is_some_and(|next| next.epoch == epoch)
                || own_epoch == Some(epoch)
        };
        let count = records.iter().rposition(is_proof).map_or(0, |at| at + 1);
        count.min(next.map_or(self.end, |next| next.index).0.saturating_sub(first.0) as usize)
    }

    /// Returns the last epoch of the gap at `index`, if a `Start` follows and makes it certain. The
    /// last copy of the gap may be on the deposed leader, which has no later entry as a proof.
    fn epoch_before_start(&self, index: EntryIndex, accepted: Epoch) -> Option<Epoch> {
        let (_, ReplayEntry { delta: next, .. }) = self.later.range(index..).next()?;
        if !next.is_start() {
            return None;
        }
        let gap = self.gaps(accepted).into_iter().find(|gap| gap.indexes.contains(&index))?;
        if let DeltaKind::Control(ControlRecord::StartAfter { previous, .. }) = &next.kind {
            return Some(*previous);
        }
        // The gap continues the epoch before it, unless it hides the `Start` of another one.
        let hides_no_start = next.epoch == gap.epoch.next() || gap.holds_only_messages();
        hides_no_start.then_some(gap.epoch)
    }

    /// Whether an entry above the checkpoint continues its intact neighbours, and they continue it.
    pub(crate) fn fits(&self, record: &Record) -> bool {
        let Ok(ReplayEntry { delta, .. }) = ReplayEntry::of(record) else { return false };
        let continues = |(index, (epoch, end, time)): (EntryIndex, _), next: &StateDelta| {
            let is_adjacent = next.index == index;
            next.epoch >= epoch
                && next.time >= time
                && next.offset >= end
                && (!is_adjacent || next.follows(end) && next.is_start() == (next.epoch > epoch))
        };
        let after = |it: &StateDelta| (it.index.next(), (it.epoch, it.end(), it.time));
        let first = self.next.max(self.state.applied.next());
        if !(first..self.end).contains(&delta.index) {
            return false;
        }
        let previous = self.later.range(first..delta.index).next_back();
        let next = self.later.range(delta.index..).next();
        continues(previous.map_or((first, self.position), |(_, it)| after(&it.delta)), &delta)
            && next.is_none_or(|(_, next)| continues(after(&delta), &next.delta))
    }

    /// Adds entries that were missing, and replays as far as possible.
    pub(crate) fn supply(&mut self, records: &[Record]) {
        for record in records.iter().filter(|record| record.header().index >= self.next) {
            if let Ok(entry) = ReplayEntry::of(record) {
                self.later.insert(record.header().index, entry);
            }
        }
        while self.is_resumable
            && let Some(entry) = self.later.remove(&self.next)
        {
            self.replay(entry);
        }
    }

    /// Goes on without the missing entries that the checkpoint covers. Only their ids are lost.
    pub(crate) fn pass_applied_holes(&mut self) {
        let end = self.state.applied.next();
        while self.is_resumable && self.next < end {
            let next = self.later.keys().next().map_or(end, |&index| index.min(end));
            self.passed.insert(self.next, next);
            let after = self.later.get(&next).map_or(self.state.end, |entry| entry.delta.offset);
            self.state.lose_ids(EntryIndex(next.0 - 1), after);
            self.next = next;
            self.supply(&[]);
        }
    }

    /// Goes on past the gaps whose entries cannot have changed the meaning of any other entry.
    /// A control record may have, and so may the end of a transaction's batch.
    pub(crate) fn pass_lost_messages(&mut self, accepted: Epoch) {
        let is_marker = |delta: &StateDelta| {
            matches!(delta.kind, DeltaKind::Control(ControlRecord::Transaction(_)))
        };
        for gap in self.gaps(accepted) {
            let may_end_transactional_batch = self.is_in_batch
                && (!self.state.transactions.is_empty() || self.uncommitted.iter().any(is_marker));
            let is_harmless = gap.holds_only_messages()
                && gap.indexes.end < self.end
                && !may_end_transactional_batch;
            if gap.indexes.start != self.next || !is_harmless {
                return;
            }
            let indexes = (gap.indexes.start.0..gap.indexes.end.0).map(EntryIndex);
            let build = |index| gap.substitute(self.partition, index, gap.epoch);
            self.supply(&indexes.map(build).collect::<Vec<_>>());
            self.passed.insert(gap.indexes.start, gap.indexes.end);
            self.state.lose_ids(EntryIndex(gap.indexes.end.0 - 1), gap.offsets.end);
        }
    }

    /// Describes the missing entries above the checkpoint. At the end of the log, all count as
    /// full packs, so that no offset is assigned twice.
    pub(crate) fn gaps(&self, accepted: Epoch) -> Vec<Gap> {
        let mut missing = self.missing();
        missing.remove_below(self.state.applied.next());
        let describe = |(first, end): (EntryIndex, EntryIndex)| {
            let delta = |index| self.later.get(&index).map(|entry| &entry.delta);
            let previous = delta(EntryIndex(first.0 - 1));
            let (epoch, start, time) =
                previous.map_or(self.position, |it| (it.epoch, it.end(), it.time));

            // The number of lost messages is unknown, so this is an upper bound. An intact entry
            // after the gap gives the exact end.
            let latest = Offset(start.0 + (end.0 - first.0) * PACK_MESSAGES_MAX);
            let (epoch, next_offset) = match delta(end) {
                Some(next) if next.is_start() => (epoch.max(Epoch(1)), next.offset),
                Some(next) => (next.epoch, next.offset),
                None => (epoch.max(accepted).max(Epoch(1)), latest),
            };
            let indexes = first..end;
            let offsets = start..next_offset.clamp(start, latest);
            let time = delta(end).map_or(time, |next| next.time);
            Gap { indexes, offsets, epoch, time, blocks: Vec::new() }
        };
        missing.iter().map(describe).collect()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::broker::log::{Body, Header, Timing};
    use crate::ids::{Boot, DiskId, PartitionId};
    use crate::time::WallTime;

    const PARTITION: PartitionId = PartitionId(7);

    /// Builds a log of control records with these epochs. `start` gets the previous epoch.
    fn log(epochs: &[u64], start: fn(Epoch) -> ControlRecord) -> Vec<Record> {
        let mut records = Vec::new();
        let mut previous = Epoch(0);
        for (index, &epoch) in (1..).zip(epochs) {
            let header = Header {
                epoch: Epoch(epoch),
                index: EntryIndex(index),
                offset: Offset(0),
                time: WallTime(5),
                is_message: false,
                timing: Timing::default(),
            };
            let note =
                if header.epoch == previous { ControlRecord::NO_OP } else { start(previous) };
            records.push(Record::seal(PARTITION, header, &Body::Note(note)));
            previous = header.epoch;
        }
        records
    }

    fn start(previous: Epoch) -> ControlRecord {
        ControlRecord::start(DiskId(1), Boot(1), previous)
    }

    /// Replays a log in which only the first and the last entry are intact.
    fn suspended(records: &[Record]) -> Recovery {
        let mut recovery = Recovery::begin(PARTITION, None);
        for (at, record) in records.iter().enumerate() {
            let is_intact = at == 0 || at + 1 == records.len();
            let bytes = if is_intact { record.bytes().clone() } else { Bytes::new() };
            recovery.feed(record.header().index, bytes);
        }
        assert!(recovery.is_waiting());
        recovery
    }

    #[test]
    fn start_proves_only_the_original_entries_before_it() {
        let cases: [(&[u64], &[u64]); 3] =
            [(&[1, 2, 3], &[1, 1]), (&[1, 1, 3], &[1, 2]), (&[1, 1, 3, 4], &[1, 2, 2])];
        for (epochs, divergent) in cases {
            let records = log(epochs, start);
            let last = records.len() - 1;
            let accepted = Epoch(epochs[last]);
            let mut recovery = suspended(&records);
            let stale = log(divergent, start);
            assert_eq!(recovery.proven(&stale[1..], accepted), 0, "{epochs:?}");

            let originals = &records[1..last];
            assert_eq!(recovery.proven(originals, accepted), originals.len(), "{epochs:?}");
            recovery.supply(originals);
            assert!(recovery.finish().damaged().is_none(), "{epochs:?}");
        }
    }

    #[test]
    fn start_of_an_earlier_level_does_not_prove_an_ambiguous_entry() {
        let records =
            log(&[1, 2, 3], |_| ControlRecord::Start { leader: DiskId(1), boot: Boot(1) });
        assert_eq!(suspended(&records).proven(&records[1..2], Epoch(3)), 0);
    }
}
