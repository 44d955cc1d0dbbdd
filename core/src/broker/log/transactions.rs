//! The transactions of a partition: the open ones, and the offsets of aborted messages
//! (`docs/internals/design/transactions.md`).
//!
//! Markers are control records, and take no offset. Every batch that a writer appends between its
//! two markers belongs to the transaction.
//!
//! The first offset of the oldest open transaction is the last stable offset, at which readers of
//! committed data stop. A commit only forgets the transaction's offsets. An abort moves them to the
//! aborted set: the messages stay in the log, and those readers skip them.
//!
//! Only committed entries change this state, so a new leader knows every open transaction. A marker
//! that is late or repeated has no effect (rule Y3), so it is safe to send one again.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::message::WriterBatch;
use super::range_set::RangeSet;
use crate::ids::{EntryIndex, KafkaProducer, Offset, ProducerId};
use crate::small_limits::Limit;
use crate::zoo::is_planted;

/// The maximum number of open transactions per partition.
pub const OPEN_TRANSACTIONS_MAX: Limit<usize> = Limit::new(10_000, "open-transactions", &[1, 2]);

/// The number of offset ranges, of aborted and of open transactions, at which a partition rejects
/// transactional batches.
pub const TRANSACTION_RANGES_MAX: usize = 1_000_000;

/// The maximum number of producers whose ended transaction is remembered. The oldest is evicted.
const ENDED_MAX: usize = 10_000;

/// The start or the end of a transaction in one partition or consumer group.
///
/// This is a stored form: it cannot gain fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TransactionMarker {
    /// The producer. An abort that fences the producer carries the raised epoch.
    pub producer: KafkaProducer,
    /// The transaction's number, from 1. It rises with each transaction of the producer id, across
    /// epochs, so a late marker has no effect.
    pub number: u64,
    /// The step.
    pub kind: MarkerKind,
}

/// The step that a [`TransactionMarker`] records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum MarkerKind {
    /// The producer may write.
    Begin,
    /// The writes take effect.
    Commit,
    /// The writes are discarded.
    Abort,
}

/// The latest transaction of a producer, as a receiver of markers tracks it.
///
/// This is a stored form: it cannot gain fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LatestTransaction {
    /// The producer epoch of the latest marker.
    pub epoch: u16,
    /// The transaction's number; 0 before the first marker.
    pub number: u64,
    /// Whether the transaction has begun and not ended.
    pub is_open: bool,
}

impl LatestTransaction {
    /// Returns the state after a marker, or `None` if the marker is late or a repeat (rule Y3).
    #[must_use]
    pub fn after(self, marker: &TransactionMarker) -> Option<Self> {
        let is_open = marker.kind == MarkerKind::Begin;
        let ends_current = marker.number == self.number && self.is_open && !is_open;
        let is_new = marker.number > self.number
            || ends_current
            || self.number > 0 && is_planted("late-marker-applied");
        is_new.then_some(Self { epoch: marker.producer.epoch, number: marker.number, is_open })
    }

    /// Whether a marker that takes effect commits the open transaction. Any other one aborts it.
    pub(crate) fn is_committed_by(self, marker: &TransactionMarker) -> bool {
        marker.kind == MarkerKind::Commit
            && (marker.number == self.number || is_planted("late-marker-applied"))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct ProducerState {
    latest: LatestTransaction,
    /// The entry of the latest marker.
    marked: EntryIndex,
    /// The offsets of the open transaction.
    written: RangeSet,
}

/// The stored form of [`Transactions`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct StoredTransactions {
    producers: BTreeMap<ProducerId, ProducerState>,
    aborted: RangeSet,
}

impl StoredTransactions {
    /// Checks the invariants of a decoded value. `end` is the offset of the next message.
    pub(super) fn check(&self, end: Offset) -> Result<(), String> {
        for ranges in self.producers.values().map(|one| &one.written).chain([&self.aborted]) {
            ranges.check()?;
            if ranges.iter().any(|(_, range_end)| range_end > end) {
                return Err(format!("a transaction has offsets beyond the end {end}"));
            }
        }
        Ok(())
    }
}

/// The transactions in a partition's committed entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Transactions {
    stored: StoredTransactions,
    /// The first offset of each open transaction that has written.
    first_offsets: BTreeSet<Offset>,
    /// The producers without an open transaction, in eviction order.
    ended: BTreeMap<EntryIndex, ProducerId>,
    /// The number of offset ranges of open transactions.
    open_ranges: usize,
}

impl Transactions {
    /// Rebuilds the state from its checkpoint form.
    pub(super) fn from_stored(stored: StoredTransactions) -> Self {
        let states = || stored.producers.values();
        let first_offsets = states().filter_map(|one| one.written.first()).collect();
        let open_ranges = states().map(|one| one.written.len()).sum();
        let ended = stored.producers.iter().filter(|(_, one)| !one.latest.is_open);
        let ended = ended.map(|(id, one)| (one.marked, id.clone())).collect();
        Self { stored, first_offsets, ended, open_ranges }
    }

    pub(super) fn stored(&self) -> &StoredTransactions {
        &self.stored
    }

    /// Whether the partition has never had a marker.
    pub(crate) fn is_empty(&self) -> bool {
        self.stored.producers.is_empty() && self.stored.aborted.len() == 0
    }

    pub(crate) fn latest(&self, writer: &ProducerId) -> LatestTransaction {
        self.stored.producers.get(writer).map(|one| one.latest).unwrap_or_default()
    }

    /// The first offset of a writer's open transaction.
    pub(super) fn start_of(&self, writer: &ProducerId) -> Option<Offset> {
        self.stored.producers.get(writer)?.written.first()
    }

    /// The number of open transactions.
    pub(crate) fn open(&self) -> usize {
        self.stored.producers.len() - self.ended.len()
    }

    /// The number of offset ranges that count towards [`TRANSACTION_RANGES_MAX`].
    pub(crate) fn ranges(&self) -> usize {
        self.open_ranges + self.stored.aborted.len()
    }

    /// The first offset of any open transaction.
    pub(crate) fn first_undecided(&self) -> Option<Offset> {
        self.first_offsets.first().copied()
    }

    /// The entry of the latest marker that ended a transaction, unless its producer has begun
    /// another.
    pub(crate) fn last_outcome(&self) -> Option<EntryIndex> {
        self.ended.last_key_value().map(|(index, _)| *index)
    }

    /// The offsets of aborted messages.
    pub(crate) fn aborted(&self) -> &RangeSet {
        &self.stored.aborted
    }

    /// Whether the message at `offset` belongs to an aborted transaction.
    pub(crate) fn is_aborted(&self, offset: Offset) -> bool {
        self.stored.aborted.at(offset).is_some()
    }

    /// Adds a committed batch, whose last message is at `last`, to its writer's open transaction.
    pub(super) fn on_batch(&mut self, batch: &WriterBatch, last: Offset) {
        let state = self.stored.producers.get_mut(&batch.writer.id);
        let Some(state) = state.filter(|state| state.latest.is_open) else { return };

        // The batch may merge with the previous range, so the ranges are counted again.
        self.open_ranges -= state.written.len();
        state.written.insert(Offset(last.0 + 1 - u64::from(batch.count)), last.next());
        self.open_ranges += state.written.len();
        self.first_offsets.extend(state.written.first());
    }

    /// Applies the committed marker in entry `index`.
    pub(super) fn on_marker(&mut self, marker: &TransactionMarker, index: EntryIndex) {
        let id = marker.producer.writer_id();
        let before = self.latest(&id);
        let Some(latest) = before.after(marker) else { return };

        // Any marker that takes effect ends the open transaction, even the `Begin` of a later one.
        // Otherwise its offsets would hold back the last stable offset for ever.
        let state = ProducerState { latest, marked: index, written: RangeSet::default() };
        if let Some(old) = self.stored.producers.insert(id.clone(), state) {
            self.ended.remove(&old.marked);
            self.open_ranges -= old.written.len();
            self.first_offsets.retain(|offset| Some(*offset) != old.written.first());
            if !before.is_committed_by(marker) {
                old.written.iter().for_each(|(first, end)| self.stored.aborted.insert(first, end));
            }
        }

        // An ended transaction is remembered, so that a late `Begin` cannot open it again.
        if !latest.is_open {
            self.ended.insert(index, id);
        }
        if self.ended.len() > ENDED_MAX
            && let Some((_, oldest)) = self.ended.pop_first()
        {
            self.stored.producers.remove(&oldest);
        }
    }

    /// Forgets the aborted offsets below `below`, whose messages no longer exist.
    pub(super) fn forget_aborted(&mut self, below: Offset) {
        self.stored.aborted.remove_below(below);
    }

    /// Forgets all offsets below the new start of the log.
    pub(super) fn trim(&mut self, start: Offset) {
        let below = if is_planted("trim-forgets-aborted") { Offset(u64::MAX) } else { start };
        self.forget_aborted(below);

        // The last stable offset must not lie below the start of the log.
        if self.first_undecided().is_some_and(|first| first < start) {
            let mut stored = std::mem::take(&mut self.stored);
            stored.producers.values_mut().for_each(|one| one.written.remove_below(start));
            *self = Self::from_stored(stored);
        }
    }

    /// Each producer's latest transaction, and the entry of its latest marker.
    pub(super) fn all(&self) -> impl Iterator<Item = (&ProducerId, LatestTransaction, EntryIndex)> {
        self.stored.producers.iter().map(|(id, one)| (id, one.latest, one.marked))
    }

    /// Aborts those of `offsets` that are retained in a log that begins at `start`.
    pub(crate) fn abort(&mut self, offsets: impl Iterator<Item = (Offset, Offset)>, start: Offset) {
        for (first, end) in offsets {
            self.stored.aborted.insert(first.max(start), end);
        }
    }

    /// Like [`Self::restore`], but commits the open transactions that `is_committed` selects.
    pub(super) fn settle(&mut self, end: Offset, is_committed: impl Fn(&ProducerId, u64) -> bool) {
        self.stored.producers.retain(|id, one| !is_committed(id, one.latest.number));
        self.restore(end);
    }

    /// Aborts the open transactions, and drops the offsets from `end` on. A restored partition has
    /// no coordinator that would end them.
    pub(crate) fn restore(&mut self, end: Offset) {
        let StoredTransactions { mut producers, aborted } = std::mem::take(self).stored;
        if is_planted("restore-commits-open-transactions") {
            producers.clear();
        }
        let open = producers.values().flat_map(|one| one.written.iter());
        for (first, range_end) in aborted.iter().chain(open) {
            self.stored.aborted.insert(first, range_end.min(end));
        }
    }
}
