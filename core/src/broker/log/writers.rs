//! The writer table: the epoch and the recent batches of each writer (rules A3 to A5).
//!
//! The table is derived from the partition's entries alone. A replica keeps a second table, the
//! overlay, for the writers that have uncommitted batches.
//!
//! The leader stores a batch only if it starts at the writer's next sequence number, or at 0 in a
//! higher epoch. A batch whose numbers are all used is a retry. It gets the original's offset if
//! that is among the writer's last five batches, and `SequencePassed` if it is older.
//!
//! A full table evicts the least recently active writer, which loses its deduplication and fencing.
//! The partition cannot tell an evicted writer from a new one, so it rejects the batches of both
//! unless they start at 0. The writers of tasks are never evicted.
//!
//! A Kafka producer is a writer whose id is `kafka.` followed by the decimal producer id.
//!
//! # A5. An unknown writer starts at sequence 0
//!
//! Idle Kafka producers also expire, and resume by rule Q9.
//!
//! *Without it:* a new writer's second batch overtakes its rejected first one.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use super::message::WriterBatch;
use crate::error::AppendError;
use crate::ids::{NUMBER_MAX, Offset, ProducerId};
use crate::zoo::is_planted;

/// Maximum number of client writers that a partition remembers. Beyond it, the least recently
/// active one is evicted.
pub const WRITERS_MAX: usize = 10_000;
/// Maximum number of task writers per partition. Further ones are rejected.
pub const TASK_WRITERS_MAX: usize = 10_000;
/// The number of batches per writer whose retries get the original offset.
const WRITER_BATCHES_MAX: usize = 5;

/// A batch that is in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct RecentBatch {
    /// The sequence number of the first message.
    sequence: u64,
    count: u32,
    /// The offset of the last message.
    last: Offset,
}

/// The state of one writer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct WriterState {
    pub(super) epoch: u64,
    /// The newest batches of `epoch`, oldest first. It is not empty while the state is in a table.
    batches: VecDeque<RecentBatch>,
}

impl WriterState {
    /// Checks a batch of this writer. Returns the offset of its last message if it is a duplicate,
    /// and `None` if it is the next one.
    pub(super) fn admit(&self, batch: &WriterBatch) -> Result<Option<Offset>, AppendError> {
        let epoch = batch.writer.epoch;
        let sequence = batch.writer.sequence;
        if epoch < self.epoch {
            return Err(AppendError::WriterFenced { epoch, current: self.epoch });
        }

        let next = self.next_sequence(epoch);
        if sequence == next || sequence > next && is_planted("writer-gap-accepted") {
            return Ok(None);
        }
        if sequence + u64::from(batch.count) > next {
            return Err(AppendError::OutOfSequence { sequence, next });
        }

        // All of the batch's numbers are used, so it is a retry. Its offset is known only if the
        // original is among the recent batches.
        let is_same = |one: &&RecentBatch| (one.sequence, one.count) == (sequence, batch.count);
        let original = self.batches.iter().find(is_same);
        original.map(|one| Some(one.last)).ok_or(AppendError::SequencePassed { next })
    }

    /// The sequence number at which the writer's next batch in `epoch` starts.
    pub(super) fn next_sequence(&self, epoch: u64) -> u64 {
        if epoch != self.epoch {
            return 0;
        }
        self.batches.back().map_or(0, |newest| newest.sequence + u64::from(newest.count))
    }

    /// Adds a batch whose last message is at `last`.
    pub(super) fn push(&mut self, batch: &WriterBatch, last: Offset) {
        // Sequence numbers start again in each epoch.
        if self.epoch != batch.writer.epoch {
            self.epoch = batch.writer.epoch;
            self.batches.clear();
        }
        if self.batches.len() >= WRITER_BATCHES_MAX {
            self.batches.pop_front();
        }
        let sequence = batch.writer.sequence;
        let count = batch.count;
        self.batches.push_back(RecentBatch { sequence, count, last });
    }

    /// The offset of the writer's latest message.
    pub(super) fn last(&self) -> Option<Offset> {
        self.batches.back().map(|batch| batch.last)
    }
}

/// The writers of a partition's committed batches.
///
/// Invariant, checked by [`Writers::check`]: there are at most [`WRITERS_MAX`] client writers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Writers {
    states: BTreeMap<ProducerId, WriterState>,
    /// The client writers by the offset of their latest message, which is their eviction order.
    order: BTreeMap<Offset, ProducerId>,
}

impl Writers {
    /// Rebuilds the table from its checkpoint form.
    pub(super) fn from_stored(states: BTreeMap<ProducerId, WriterState>) -> Self {
        let clients = states.iter().filter(|(id, _)| !id.is_task_writer());
        let order = clients.filter_map(|(id, state)| Some((state.last()?, id.clone()))).collect();
        Self { states, order }
    }

    /// The table in the form that a checkpoint stores.
    pub(super) fn stored(&self) -> &BTreeMap<ProducerId, WriterState> {
        &self.states
    }

    pub(super) fn get(&self, id: &ProducerId) -> Option<&WriterState> {
        self.states.get(id)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.states.is_empty()
    }

    /// The number of task writers.
    pub(super) fn tasks(&self) -> usize {
        self.states.len() - self.order.len()
    }

    /// Records a committed batch whose last message is at `last`.
    pub(super) fn apply(&mut self, batch: &WriterBatch, last: Offset) {
        let id = &batch.writer.id;
        let state = self.states.entry(id.clone()).or_default();
        if let Some(before) = state.last() {
            self.order.remove(&before);
        }
        state.push(batch, last);
        if !id.is_task_writer() {
            self.order.insert(last, id.clone());
        }
        if self.order.len() > WRITERS_MAX
            && let Some((_, oldest)) = self.order.pop_first()
        {
            self.states.remove(&oldest);
        }
    }

    pub(super) fn remove(&mut self, id: &ProducerId) {
        if let Some(last) = self.states.remove(id).and_then(|state| state.last()) {
            self.order.remove(&last);
        }
    }

    /// Removes the batches at or above `end`, and the writers that then have none.
    pub(crate) fn truncate(&mut self, end: Offset) {
        let mut states = std::mem::take(&mut self.states);
        states.retain(|_, state| {
            state.batches.retain(|batch| batch.last < end);
            !state.batches.is_empty()
        });
        *self = Self::from_stored(states);
    }

    /// Checks the invariants of a decoded table. `end` is the offset of the next message.
    pub(super) fn check_stored(&self, end: Offset) -> Result<(), String> {
        let is_valid = |batch: &RecentBatch| {
            let counts = 1..=batch.last.0 + 1;
            batch.last < end && batch.sequence <= NUMBER_MAX && counts.contains(&batch.count.into())
        };
        for (id, WriterState { batches, .. }) in &self.states {
            if !(1..=WRITER_BATCHES_MAX).contains(&batches.len()) || !batches.iter().all(is_valid) {
                return Err(format!("writer {id} has invalid batches"));
            }
        }
        self.check()
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let clients = self.order.len();
        let all = self.states.len();
        if clients > WRITERS_MAX.min(all) {
            return Err(format!(
                "{clients} of {all} writers are clients; the limit is {WRITERS_MAX}"
            ));
        }
        Ok(())
    }
}
