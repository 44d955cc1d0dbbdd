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

use bytes::Bytes;

use super::entry::{BadEntry, Record};
use super::partial_transactions::RestoredTransactions;
use super::producer_entries::{ProducerEntries, ProducerEntry};
use super::range_set::RangeSet;
use super::segment::Segment;
use super::state::State;
use super::transaction_peers::TransactionRun;
use super::transactions::MarkerKind;
use super::writers::WriterState;
use crate::cluster::remote::RemotePartition;
use crate::ids::{EntryIndex, ProducerId};
use crate::time::WallTime;

/// The time span in which a scan searches for a producer's newest entry. This is the
/// default maximum transaction timeout. Without a limit, a producer that started after the end
/// would make the scan read the whole log.
pub(super) const LOOKBACK_MILLIS: u64 = 15 * 60_000;
/// The amount by which the clocks of two partitions may differ.
pub(super) const CLOCK_ERROR_MILLIS: u64 = 60_000;

/// A search through the segments of an archived partition. The driver reads each segment that
/// `next_segment` names, and passes all of its entries to `see`.
pub trait SegmentScan {
    /// Completes the current segment. Returns the next one to read and its location, if any.
    fn next_segment(&mut self) -> Option<(RemotePartition, Segment)>;

    /// Takes the next entry of the current segment's object.
    ///
    /// # Errors
    ///
    /// Returns [`BadEntry`] if the body cannot be decoded.
    fn see(&mut self, segment: &Segment, record: &Record) -> Result<(), BadEntry>;
}

/// The search for the transactions that are open at the end of a restored partition.
#[derive(Debug)]
pub struct TransactionScan {
    home: RemotePartition,
    state: State,
    window_first: Option<EntryIndex>,
    /// The time at which the restored log ends.
    until: WallTime,
    /// The time of the last archived entry.
    archived_until: WallTime,
    /// The unread segments, oldest first.
    unread: Vec<Segment>,
    /// The producers whose last restored marker is still sought, with the offsets that follow it.
    sought: BTreeMap<ProducerId, RangeSet>,
    /// Their entries in the current segment.
    entries: ProducerEntries,
    /// The kind and the number of each last restored marker that was found.
    last_markers: BTreeMap<ProducerId, (MarkerKind, u64)>,
    /// The lowest number among each producer's markers after `until`.
    first_later: BTreeMap<ProducerId, u64>,
}

impl TransactionScan {
    /// Starts the scan for a restore to `until`, or to the archive's end.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are not a valid checkpoint.
    pub fn start(
        home: RemotePartition,
        bytes: &[u8],
        until: Option<WallTime>,
    ) -> Result<Self, String> {
        let opened = State::open_without_log(home.partition, bytes);
        let (state, window_first) = opened.map_err(|error| error.to_string())?;
        let newest = state.archive.segments().next_back().copied();
        let archived_until = match newest {
            Some(newest) => newest.to,
            None => state.time_index.time_of(state.start).unwrap_or(state.time),
        };
        let until = until.unwrap_or(archived_until).min(archived_until);
        let cut_segment = state.archive.segments().find(|one| one.to > until).copied();

        let mut sought = BTreeMap::new();
        for (id, _, marked) in state.transactions.all() {
            let may_be_cut = if let Some(segment) = cut_segment {
                marked >= segment.first
            } else {
                // A marker alone causes no segment, so the last commit is often in none. It holds
                // if the producer has lost no message.
                let last = state.writers.get(id).and_then(WriterState::last);
                match newest {
                    Some(newest) => {
                        marked > newest.last
                            && last.map_or(state.end, |last| last.next()) > newest.end
                    }
                    None => last.is_some_and(|last| last >= state.start),
                }
            };
            if may_be_cut {
                sought.insert(id.clone(), RangeSet::default());
            }
        }
        // By the clock of another partition, a transaction that begins just after the end may
        // commit before it.
        let is_needed = |one: &&Segment| {
            one.from <= until || !one.is_compacted() && one.from.0 <= until.0 + CLOCK_ERROR_MILLIS
        };
        let unread = state.archive.segments().filter(is_needed).copied().collect();
        Ok(Self {
            home,
            state,
            window_first,
            until,
            archived_until,
            unread,
            sought,
            entries: ProducerEntries::default(),
            last_markers: BTreeMap::new(),
            first_later: BTreeMap::new(),
        })
    }

    /// Whether no transaction can be cut short, or the scan has found all that are.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.sought.is_empty()
    }

    /// Returns the checkpoint with the transactions aborted. An incomplete segment is ignored.
    #[must_use]
    pub fn finish(mut self) -> Bytes {
        // No marker follows these batches, and their `Begin` is no longer readable.
        for written in self.sought.values() {
            self.state.transactions.abort(written.iter(), self.state.start);
        }
        let needs_backfill = self.state.needs_backfill;
        self.state.encode_checkpoint(self.home.partition, needs_backfill, self.window_first).bytes
    }

    /// Returns what the scan has found, for the comparison with other partitions (rule O15).
    #[must_use]
    pub fn into_transactions(self) -> RestoredTransactions {
        let until = self.until;
        let is_cut = until < self.archived_until;
        let state = &self.state;
        let mut first_missing = BTreeMap::new();
        let mut cut_short = Vec::new();
        for (id, latest, marked) in state.transactions.all() {
            let last_marker = self.last_markers.get(id).copied();
            let was_sought = last_marker.is_some() || self.sought.contains_key(id);
            let later = self.first_later.get(id).copied();
            let open = last_marker.filter(|(kind, _)| *kind == MarkerKind::Begin);
            let open = open.map(|(_, number)| number);
            let first = if was_sought {
                open.or(later).or(last_marker.map(|(_, number)| number + 1))
            } else {
                Some(latest.number + u64::from(!latest.is_open))
            };
            first_missing.insert(id.clone(), first);

            let mut add = |first, last, from, to| {
                cut_short.push((id.clone(), TransactionRun { first, last, from, to }));
            };
            if let Some(first) = open.or(later) {
                // The transactions that follow one at a chosen time are later still.
                add(first, if is_cut { u64::MAX } else { first }, until, until);
            }
            if latest.is_open || was_sought && !is_cut {
                let marked_at = state.time_index.time_at(marked).unwrap_or(until);
                add(latest.number, latest.number, marked_at, state.time);
            }
            // Earlier releases recorded no peers, so any transaction in between may have been here.
            if let Some(first) = first
                && was_sought
                && !is_cut
                && state.transaction_peers.is_empty()
            {
                add(first, latest.number, until, state.time);
            }
        }
        RestoredTransactions {
            until,
            checkpoint_time: state.time,
            is_archived_beyond: self.archived_until.0 > until.0 + CLOCK_ERROR_MILLIS,
            first_missing,
            cut_short,
            peers: self.state.transaction_peers,
        }
    }
}

impl SegmentScan for TransactionScan {
    fn next_segment(&mut self) -> Option<(RemotePartition, Segment)> {
        while let Some((id, entry)) = self.entries.pop() {
            let Some(written) = self.sought.get_mut(&id) else { continue };
            match entry {
                ProducerEntry::Batch { first, end } => written.insert(first, end),
                ProducerEntry::Marker { kind, number } => {
                    if kind == MarkerKind::Begin {
                        self.state.transactions.abort(written.iter(), self.state.start);
                    }
                    self.sought.remove(&id);
                    self.last_markers.insert(id, (kind, number));
                }
            }
        }

        if self.is_complete() || self.entries.is_last() {
            return None;
        }
        let segment = self.unread.pop()?;
        let is_old = self.until.0.saturating_sub(segment.to.0) > LOOKBACK_MILLIS;
        if is_old && self.sought.values().all(|written| written.first().is_none()) {
            return None;
        }
        self.entries = ProducerEntries::of(&segment);
        Some((self.state.archive.home(&segment).unwrap_or(self.home), segment))
    }

    fn see(&mut self, segment: &Segment, record: &Record) -> Result<(), BadEntry> {
        let Some((id, entry)) = ProducerEntry::read(segment, record)? else { return Ok(()) };
        if !self.sought.contains_key(&id) {
            return Ok(());
        }
        if record.header().time <= self.until {
            self.entries.push(id, entry);
        } else if let ProducerEntry::Marker { number, .. } = entry {
            let first = self.first_later.entry(id).or_insert(number);
            *first = number.min(*first);
        }
        Ok(())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::MarkerKind::{Begin, Commit};
    use super::*;
    use crate::broker::log::{
        BatchPosition, Body, Compaction, CompactionOptions, CompactionScans, ControlRecord, Header,
        Message, StateDelta, Timing, TransactionMarker, WriterBatch, WriterSequence,
    };
    use crate::ids::{ClusterId, Epoch, KafkaProducer, Offset, PartitionId};

    pub(crate) const HOME: RemotePartition =
        RemotePartition { cluster: ClusterId(1), partition: PartitionId(1) };

    /// A partition in which each entry's time is its index, plus `paused`.
    #[derive(Default)]
    pub(crate) struct Log {
        pub(crate) state: State,
        pub(crate) paused: u64,
        records: Vec<Record>,
    }

    impl Log {
        pub(crate) fn append(&mut self, body: &Body) {
            let header = self.next_header(matches!(body, Body::Message(_)));
            self.push(Record::seal(HOME.partition, header, body));
        }

        fn next_header(&self, is_message: bool) -> Header {
            let index = self.state.applied.next();
            Header {
                epoch: Epoch(1),
                index,
                offset: self.state.end,
                time: WallTime(index.0 + self.paused),
                is_message,
                timing: Timing::default(),
            }
        }

        fn push(&mut self, record: Record) {
            self.state.apply(&StateDelta::read(&record).expect("a valid entry"));
            self.records.push(record);
        }

        pub(crate) fn mark(&mut self, id: u64, number: u64, kind: MarkerKind) {
            let producer = KafkaProducer { id, epoch: 0 };
            let marker = TransactionMarker { producer, number, kind };
            self.append(&Body::Note(ControlRecord::Transaction(marker)));
        }

        pub(crate) fn write(&mut self, id: u64) {
            let id = KafkaProducer { id, epoch: 0 }.writer_id();
            let writer = WriterSequence { id, epoch: 0, sequence: self.state.end.0 };
            let position = BatchPosition::Last(Some(Box::new(WriterBatch { writer, count: 1 })));
            let header = self.next_header(true);
            self.push(Record::seal_message(HOME.partition, header, &Message::default(), &position));
        }

        pub(crate) fn archive(&mut self) {
            let archived = self.state.archive.segments().next_back().map_or(0, |one| one.last.0);
            let start = self.state.archive.end();
            let segment = Box::new(Segment {
                epoch: Epoch(1),
                first: EntryIndex(archived + 1),
                last: self.state.applied,
                start,
                end: self.state.end,
                from: self.records[archived as usize].header().time,
                to: self.state.time,
                log_bytes: 1,
                object_bytes: 1,
                messages: self.state.end.0 - start.0,
                compaction: Default::default(),
            });
            self.append(&Body::Note(ControlRecord::Archived { segment }));
        }

        pub(crate) fn checkpoint(&self) -> Bytes {
            self.state.checkpoint(HOME.partition).bytes
        }

        pub(crate) fn run(&self, scan: &mut impl SegmentScan) {
            while let Some((_, segment)) = scan.next_segment() {
                let entries = segment.first..=segment.last;
                for record in
                    self.records.iter().filter(|one| entries.contains(&one.header().index))
                {
                    scan.see(&segment, record).expect("a valid entry");
                }
            }
        }

        fn aborted_by_restore(&self, until: Option<WallTime>) -> Vec<u64> {
            let scan = TransactionScan::start(HOME, &self.checkpoint(), until);
            let mut scan = scan.expect("a checkpoint");
            self.run(&mut scan);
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

    #[test]
    fn merged_segment_keeps_the_markers_that_the_scan_needs() {
        let mut log = archived_inside_a_transaction();
        let inside = log.state.time;
        log.mark(1, 2, Commit);
        log.write(2);
        log.archive();
        let segments: Vec<Segment> = log.state.archive.segments().copied().collect();
        let Segment { last, end, to, .. } = segments[segments.len() - 1];
        let merged =
            Segment { last, end, to, messages: end.0, compaction: 1.into(), ..segments[0] };
        log.append(&Body::Note(ControlRecord::Compacted { segments: vec![merged] }));

        let options = CompactionOptions { by_key: false, end, now: to, tombstone_cutoff: None };
        let mut merge = CompactionScans::new(Compaction::new(options), HOME.partition);
        let kept = log.records.iter().flat_map(|one| merge.survivors(one).expect("a valid entry"));
        log.records = kept.collect();
        assert_eq!(log.aborted_by_restore(Some(inside)), [1, 3]);

        // Without markers, committed transactions must not appear open.
        log.records.retain(|record| record.header().is_message);
        assert!(log.aborted_by_restore(Some(inside)).is_empty());
    }
}
