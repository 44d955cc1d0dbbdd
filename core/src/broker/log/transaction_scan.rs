//! Finds the transactions that a restore from the archive cuts short, and aborts them (rule O14).
//!
//! The archived checkpoint is newer than the restored end, and has forgotten the offsets of the
//! transactions that committed in between. It does know which producers have a later marker. The
//! scan reads the segments from the newest back, until it has the last restored marker of each of
//! them. If that is a `Begin`, the producer's batches after it are aborted.
//!
//! # O14. A restore aborts the transactions that it cuts short
//!
//! At the archive's end, a commit that only the checkpoint knows holds if its producer has lost no
//! message. The limits of the scan are in `docs/operating/restore-archive.md`.
//!
//! *Without it:* committed readers see the first half of a transaction.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::control::ControlRecord;
use super::delta::{DeltaKind, StateDelta};
use super::entry::{BadEntry, Record};
use super::range_set::RangeSet;
use super::segment::Segment;
use super::state::State;
use super::transactions::MarkerKind;
use super::writers::WriterState;
use crate::cluster::remote::RemotePartition;
use crate::ids::{EntryIndex, Offset, ProducerId};
use crate::time::WallTime;

/// How far back the scan searches for a producer while it has found none of its entries. This is
/// the default maximum transaction timeout. Without a limit, a producer that started after the end
/// would make the scan read the whole log.
const LOOKBACK: Duration = Duration::from_secs(15 * 60);

/// An entry of a producer.
#[derive(Debug)]
enum ProducerEntry {
    Marker(MarkerKind),
    Batch { first: Offset, end: Offset },
}

/// The search for the transactions that are open at the end of a restored partition.
#[derive(Debug)]
pub struct TransactionScan {
    home: RemotePartition,
    state: State,
    window_first: Option<EntryIndex>,
    /// The time at which the restored log ends.
    until: WallTime,
    /// The unread segments, oldest first.
    unread: Vec<Segment>,
    /// The producers whose last restored marker is still sought, with the offsets that follow it.
    sought: BTreeMap<ProducerId, RangeSet>,
    /// Their entries in the current segment, oldest first.
    entries: Vec<(ProducerId, ProducerEntry)>,
}

impl TransactionScan {
    /// Starts the scan for a restore to `until`, or to the archive's end. Returns `None` if no
    /// transaction can be cut short, or if the checkpoint is invalid, which the restore reports.
    #[must_use]
    pub fn start(home: RemotePartition, bytes: &[u8], until: Option<WallTime>) -> Option<Self> {
        let (state, window_first) = State::open_without_log(home.partition, bytes).ok()?;
        let newest = *state.archive.segments().next_back()?;
        let until = until.unwrap_or(newest.to).min(newest.to);
        let cut_segment = state.archive.segments().find(|one| one.to > until).copied();

        let mut sought = BTreeMap::new();
        for (id, _, marked) in state.transactions.all() {
            let may_be_cut = if let Some(segment) = cut_segment {
                marked >= segment.first
            } else {
                // A marker alone causes no upload, so the last commit is often in no segment. It
                // holds if the producer has lost no message.
                let last = state.writers.get(id).and_then(WriterState::last);
                marked > newest.last && last.map_or(state.end, |last| last.next()) > newest.end
            };
            if may_be_cut {
                sought.insert(id.clone(), RangeSet::default());
            }
        }
        if sought.is_empty() {
            return None;
        }
        let unread = state.archive.segments().filter(|one| one.from <= until).copied().collect();
        Some(Self { home, state, window_first, until, unread, sought, entries: Vec::new() })
    }

    /// Completes the current segment. Returns the next one to read and its location, if any.
    pub fn next_segment(&mut self) -> Option<(RemotePartition, Segment)> {
        while let Some((id, entry)) = self.entries.pop() {
            let Some(written) = self.sought.get_mut(&id) else { continue };
            match entry {
                ProducerEntry::Batch { first, end } => written.insert(first, end),
                ProducerEntry::Marker(kind) => {
                    if kind == MarkerKind::Begin {
                        self.state.transactions.abort(written, self.state.start);
                    }
                    self.sought.remove(&id);
                }
            }
        }

        let segment = self.unread.pop()?;
        // A rewritten segment has no markers, so committed transactions would appear open.
        if self.sought.is_empty() || segment.compaction > 0 {
            return None;
        }
        let age = Duration::from_millis(self.until.0.saturating_sub(segment.to.0));
        if age > LOOKBACK && self.sought.values().all(|written| written.first().is_none()) {
            return None;
        }
        Some((self.state.archive.home(&segment).unwrap_or(self.home), segment))
    }

    /// Takes the next entry of the current segment's object.
    ///
    /// # Errors
    ///
    /// Returns [`BadEntry`] if the body cannot be decoded.
    pub fn see(&mut self, segment: &Segment, record: &Record) -> Result<(), BadEntry> {
        // An earlier restore may have ended the segment before the end of its object.
        if record.header().time > self.until.min(segment.to) || record.end() > segment.end {
            return Ok(());
        }
        let delta = StateDelta::read(record)?;
        if let DeltaKind::Control(ControlRecord::Transaction(marker)) = &delta.kind {
            self.push(marker.producer.writer_id(), ProducerEntry::Marker(marker.kind));
        } else if let Some(batch) = delta.batch {
            let end = record.end();
            let first = Offset(end.0 - u64::from(batch.count));
            self.push(batch.writer.id, ProducerEntry::Batch { first, end });
        }
        Ok(())
    }

    /// Returns the checkpoint with the transactions aborted. An incomplete segment is ignored.
    #[must_use]
    pub fn finish(mut self) -> Bytes {
        // No marker follows these batches, and their `Begin` is no longer readable.
        for written in self.sought.values() {
            self.state.transactions.abort(written, self.state.start);
        }
        let needs_backfill = self.state.needs_backfill;
        self.state.encode_checkpoint(self.home.partition, needs_backfill, self.window_first).bytes
    }

    fn push(&mut self, id: ProducerId, entry: ProducerEntry) {
        if self.sought.contains_key(&id) {
            self.entries.push((id, entry));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::MarkerKind::{Begin, Commit};
    use super::*;
    use crate::broker::log::{
        BatchPosition, Body, ExtendedMessage, Header, Timing, TransactionMarker, WriterBatch,
        WriterSequence,
    };
    use crate::ids::{ClusterId, Epoch, KafkaProducer, PartitionId};

    const HOME: RemotePartition =
        RemotePartition { cluster: ClusterId(1), partition: PartitionId(1) };

    /// A partition in which each entry's time is its index.
    #[derive(Default)]
    struct Log {
        state: State,
        records: Vec<Record>,
    }

    impl Log {
        fn append(&mut self, body: &Body) {
            let index = self.state.applied.next();
            let header = Header {
                epoch: Epoch(1),
                index,
                offset: self.state.end,
                time: WallTime(index.0),
                is_message: !matches!(body, Body::Note(_)),
                timing: Timing::default(),
            };
            let record = Record::seal(HOME.partition, header, body);
            self.state.apply(&StateDelta::read(&record).expect("a valid entry"));
            self.records.push(record);
        }

        fn mark(&mut self, id: u64, number: u64, kind: MarkerKind) {
            let producer = KafkaProducer { id, epoch: 0 };
            let marker = TransactionMarker { producer, number, kind };
            self.append(&Body::Note(ControlRecord::Transaction(marker)));
        }

        fn write(&mut self, id: u64) {
            let id = KafkaProducer { id, epoch: 0 }.writer_id();
            let writer = WriterSequence { id, epoch: 0, sequence: self.state.end.0 };
            let batch = Some(Box::new(WriterBatch { writer, count: 1 }));
            self.append(&Body::Extended(ExtendedMessage::default(), BatchPosition::Last(batch)));
        }

        fn archive(&mut self) {
            let archived = self.state.archive.segments().next_back().map_or(0, |one| one.last.0);
            let start = self.state.archive.end();
            let segment = Box::new(Segment {
                epoch: Epoch(1),
                first: EntryIndex(archived + 1),
                last: self.state.applied,
                start,
                end: self.state.end,
                from: WallTime(archived + 1),
                to: self.state.time,
                log_bytes: 1,
                object_bytes: 1,
                messages: self.state.end.0 - start.0,
                compaction: 0,
            });
            self.append(&Body::Note(ControlRecord::Archived { segment }));
        }

        fn aborted_by_restore(&self, until: Option<WallTime>) -> Vec<u64> {
            let bytes = self.state.checkpoint(HOME.partition).bytes;
            let Some(mut scan) = TransactionScan::start(HOME, &bytes, until) else {
                return Vec::new();
            };
            while let Some((_, segment)) = scan.next_segment() {
                for record in &self.records[segment.first.0 as usize - 1..segment.last.0 as usize] {
                    scan.see(&segment, record).expect("a valid entry");
                }
            }
            let (state, _) = State::open(HOME.partition, &scan.finish()).expect("a checkpoint");
            (0..state.end.0).filter(|at| state.transactions.is_aborted(Offset(*at))).collect()
        }
    }

    /// Producer 1 has committed offset 0, and has offsets 1 and 3 open, in two segments.
    fn archived_inside_a_transaction() -> Log {
        let mut log = Log::default();
        log.mark(1, 1, Begin);
        log.write(1);
        log.mark(1, 1, Commit);
        log.mark(1, 2, Begin);
        log.write(1);
        log.archive();
        log.write(2);
        log.write(1);
        log.archive();
        log
    }

    #[test]
    fn transaction_that_commits_after_the_chosen_time_is_aborted() {
        let mut log = archived_inside_a_transaction();
        let inside = log.state.time;
        log.write(1);
        let written = log.state.time;
        log.mark(1, 2, Commit);
        let committed = log.state.time;
        log.write(2);
        log.archive();
        assert_eq!(log.aborted_by_restore(Some(inside)), [1, 3]);
        assert_eq!(log.aborted_by_restore(Some(written)), [1, 3, 4]);
        assert!(log.aborted_by_restore(Some(committed)).is_empty());
    }

    #[test]
    fn transaction_with_unarchived_messages_is_aborted() {
        let mut log = archived_inside_a_transaction();
        log.write(1);
        log.mark(1, 2, Commit);
        assert_eq!(log.aborted_by_restore(None), [1, 3]);
    }

    #[test]
    fn transaction_that_lacks_only_its_marker_stays_committed() {
        let mut log = archived_inside_a_transaction();
        log.mark(1, 2, Commit);
        log.write(2);
        assert!(log.aborted_by_restore(None).is_empty());
    }
}
