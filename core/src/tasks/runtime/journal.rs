//! Stages a task's writes, and commits them in batches, one at a time (rules J3, J4).
//!
//! The journal keeps two versions of the table. The task reads and writes the *staged* one, and the
//! *committed* one follows the log. The difference between them is a queue of batches:
//!
//! ```text
//! step -> open batch -> sealed batches -> append -> committed table
//! ```
//!
//! A batch holds whole steps and is one atomic append, so a step commits entirely or not at all.
//! While an append is in flight, further steps collect in the open batch and share the next one.
//!
//! A sealed batch is repeated unchanged until it commits or the task stops. Its sequence number
//! makes a repeat harmless, and its leader epoch keeps a deposed task from writing to the log.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::fold::Fold;
use super::layout::Totals;
use super::pages::Row;
use super::port::{Outgoing, Purpose, Retry, TopicPartition};
use super::table::{SEAL_KEY, Table, row_bytes};
use crate::broker::command::{AppendBatch, CommandResponse};
use crate::broker::log::{Message, WriterSequence};
use crate::broker::request::{Request, Response};
use crate::ids::{Epoch, Offset, Source};
use crate::small_limits::Limit;
use crate::time::Time;
use crate::zoo::is_planted;

/// The maximum size of a task's table in bytes, without the paged rows that the task limits itself.
pub const TABLE_BYTES_MAX: usize = 64 << 20;
/// The maximum size of a row's key in bytes.
pub const KEY_BYTES_MAX: usize = 1_000;
/// The maximum size of a row's value, or of an encoded outbox message, in bytes.
pub const ROW_BYTES_MAX: usize = 2 << 20;
/// The maximum bytes that one step writes.
pub const STEP_BYTES_MAX: usize = 4 << 20;
/// The maximum number of writes in one step.
pub const STEP_ROWS_MAX: usize = 5_000;

/// The size above which a table is full: two steps below its limit.
pub(super) const FULL_TABLE_BYTES: usize = TABLE_BYTES_MAX - 2 * STEP_BYTES_MAX;
/// The size from which a batch takes no further steps. With one more step, it fits an append.
const BATCH_BYTES: usize = 1 << 20;
/// The number of rows from which a batch takes no further steps.
const BATCH_ROWS: Limit<usize> = Limit::new(2_000, "task-batch-rows", &[1, 4]);
/// The number of waiting batches from which the task gets no timers and no input messages.
const BACKLOG_BATCHES: Limit<usize> = Limit::new(8, "task-backlog", &[1, 2]);
/// The number of further batches that only calls may fill. A task that lags behind its input keeps
/// its backlog full, and would otherwise refuse every call until it has caught up.
const CALL_BATCHES: usize = 4;
/// The writer of a task's own log. Its epoch is the leader epoch.
const WRITER: &str = "_task";

/// The limit that a write would exceed. The write has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LimitExceeded {
    /// The key or the value is too large.
    #[error("a row may have a key of {KEY_BYTES_MAX} bytes and a value of {ROW_BYTES_MAX}")]
    Row,
    /// The step has written too much.
    #[error("a step may write {STEP_ROWS_MAX} rows and {STEP_BYTES_MAX} bytes")]
    Step,
    /// The table is too large.
    #[error("a task's table may have {TABLE_BYTES_MAX} bytes")]
    Table,
    /// The task has too many inputs.
    #[error("the task has the maximum number of inputs")]
    Inputs,
}

/// The number of a batch within a leader epoch, from 1. The loaded table is batch 0.
pub(super) type BatchNumber = u64;

/// The values of a row before and after a batch; `None` where it is absent.
#[derive(Debug)]
struct Change {
    old: Option<Bytes>,
    new: Option<Bytes>,
}

/// The rows that some steps have changed.
#[derive(Debug, Default)]
struct Batch {
    writes: BTreeMap<Bytes, Change>,
    /// An upper bound: overwritten values are not subtracted.
    bytes: usize,
}

/// A task's table, and the writes that are on their way to its log.
#[derive(Debug)]
pub(super) struct Journal {
    log: TopicPartition,
    epoch: Epoch,
    pub(super) committed: Fold,
    pub(super) committed_batch: BatchNumber,
    /// The resident rows and the checksum after all uncommitted batches.
    pub(super) staged: Table,
    /// The newest uncommitted write of each paged row, with its batch.
    unfolded: BTreeMap<Bytes, (BatchNumber, Option<Bytes>)>,
    /// The totals after all uncommitted batches.
    pub(super) totals: Totals,
    /// Batches that no longer change, so that a retry repeats the first one exactly.
    sealed: VecDeque<Batch>,
    open: Batch,
    /// The writer's sequence number for the first sealed batch.
    sequence: u64,
    pub(super) retry: Retry,
    step_rows: usize,
    step_bytes: usize,
}

impl Journal {
    pub(super) fn new(log: TopicPartition, epoch: Epoch, committed: Fold) -> Self {
        Self {
            log,
            epoch,
            committed_batch: 0,
            staged: committed.resident.clone(),
            unfolded: BTreeMap::new(),
            totals: committed.totals.clone(),
            committed,
            sealed: VecDeque::new(),
            open: Batch::default(),
            sequence: 0,
            retry: Retry::default(),
            step_rows: 0,
            step_bytes: 0,
        }
    }

    pub(super) fn is_paged(&self, key: &[u8]) -> bool {
        self.totals.layout.prefix_of(key).is_some()
    }

    /// Returns the staged value of any row.
    pub(super) fn read(&self, key: &Bytes) -> Option<Bytes> {
        if !self.is_paged(key) {
            return self.staged.get(key).cloned();
        }
        match self.unfolded.get(key) {
            Some((_, value)) => value.clone(),
            None => self.committed.pages.borrow_mut().get(key),
        }
    }

    /// Returns the first staged, paged row that starts with `prefix` and is not below `from`.
    pub(super) fn seek(&self, prefix: &[u8], mut from: Bytes) -> Option<Row> {
        let is_wanted = |key: &Bytes| key.starts_with(prefix);
        loop {
            let folded = self.committed.pages.borrow_mut().seek(&from);
            let folded = folded.filter(|(key, _)| is_wanted(key));

            // An uncommitted value at or before the committed row wins over that row.
            let precedes = |key| folded.as_ref().is_none_or(|(folded, _)| key <= folded);
            let mut writes = (self.unfolded.range(from..))
                .take_while(|(key, _)| is_wanted(key) && precedes(*key));
            if let Some(row) = writes.find_map(|(key, (_, new))| Some((key.clone(), new.clone()?)))
            {
                return Some(row);
            }
            let (key, value) = folded?;
            if !self.unfolded.contains_key(&key) {
                return Some((key, value));
            }

            // An uncommitted write has deleted this row.
            from = successor(&key);
        }
    }

    /// The size that counts towards [`TABLE_BYTES_MAX`].
    pub(super) fn limited_bytes(&self) -> usize {
        let paged = if self.totals.layout.has_own_limits { 0 } else { self.totals.paged_bytes() };
        self.staged.bytes() + paged
    }

    /// Checks that the current step may make a write.
    pub(super) fn check_write(&self, key: &[u8], value: &[u8]) -> Result<(), LimitExceeded> {
        let bytes = row_bytes(key, value);
        if key.len() > KEY_BYTES_MAX + 1 || value.len() > ROW_BYTES_MAX {
            Err(LimitExceeded::Row)
        } else if self.step_rows >= STEP_ROWS_MAX || self.step_bytes + bytes > STEP_BYTES_MAX {
            Err(LimitExceeded::Step)
        } else {
            Ok(())
        }
    }

    /// Checks that the current step may write a row, and that the table has space for it.
    pub(super) fn check_put(&self, key: &Bytes, value: &[u8]) -> Result<(), LimitExceeded> {
        self.check_write(key, value)?;
        if self.totals.layout.has_own_limits && self.is_paged(key) {
            return Ok(());
        }

        // A write that does not grow its row is allowed even if the table is over its limit.
        let old = self.read(key).map_or(0, |old| row_bytes(key, &old));
        let growth = row_bytes(key, value).saturating_sub(old);
        let fits = growth == 0 || self.limited_bytes() + growth <= TABLE_BYTES_MAX;
        if fits { Ok(()) } else { Err(LimitExceeded::Table) }
    }

    /// Checks that the current step and the table have room for so many more rows and bytes.
    pub(super) fn check_room(&self, rows: usize, bytes: usize) -> Result<(), LimitExceeded> {
        if self.step_rows + rows > STEP_ROWS_MAX || self.step_bytes + bytes > STEP_BYTES_MAX {
            return Err(LimitExceeded::Step);
        }
        if self.limited_bytes() + bytes > TABLE_BYTES_MAX {
            Err(LimitExceeded::Table)
        } else {
            Ok(())
        }
    }

    /// Stages a write. A write that changes nothing is dropped.
    pub(super) fn write(&mut self, key: Bytes, value: Option<Bytes>) {
        let old = self.read(&key);
        if old == value {
            return;
        }

        self.totals.on_write(&key, old.as_deref(), value.as_deref());
        let bytes = row_bytes(&key, value.as_deref().unwrap_or_default());
        self.step_rows += 1;
        self.step_bytes += bytes;
        self.open.bytes += bytes;

        if self.is_paged(&key) {
            self.staged.count_paged(&key, old.as_deref(), value.as_deref());
            self.unfolded.insert(key.clone(), (self.open_batch(), value.clone()));
        } else {
            self.staged.set(key.clone(), value.clone());
        }

        // The batch keeps the value from before its first write of the row, because that is the
        // value which its commit replaces in the committed table.
        let change = self.open.writes.entry(key).or_insert(Change { old, new: None });
        change.new = value;
    }

    /// Ends a step. Returns whether it wrote anything.
    pub(super) fn end_step(&mut self) -> bool {
        if self.open.bytes >= BATCH_BYTES || BATCH_ROWS.is_reached(self.open.writes.len()) {
            self.seal();
        }
        self.step_bytes = 0;
        std::mem::take(&mut self.step_rows) > 0
    }

    /// The batch that takes the writes of the current step.
    pub(super) fn open_batch(&self) -> BatchNumber {
        self.committed_batch + self.sealed.len() as u64 + 1
    }

    /// The batch that holds the newest write.
    pub(super) fn last_batch(&self) -> BatchNumber {
        if self.open.writes.is_empty() { self.open_batch() - 1 } else { self.open_batch() }
    }

    /// A batch after whose commit the row `key` has its staged value.
    pub(super) fn batch_of(&self, key: &Bytes) -> BatchNumber {
        if self.open.writes.contains_key(key) {
            return self.open_batch();
        }
        let newest = self.sealed.iter().rposition(|batch| batch.writes.contains_key(key));
        self.committed_batch + newest.map_or(0, |index| index as u64 + 1)
    }

    pub(super) fn is_backlogged(&self) -> bool {
        BACKLOG_BATCHES.is_reached(self.sealed.len())
    }

    pub(super) fn has_room_for_call(&self) -> bool {
        self.sealed.len() < BACKLOG_BATCHES.get() + CALL_BATCHES
    }

    /// Whether the table is within two steps of its limit.
    pub(super) fn is_table_full(&self) -> bool {
        self.limited_bytes() > FULL_TABLE_BYTES
    }

    /// Appends the oldest uncommitted batch, if that is due.
    pub(super) fn poll(&mut self, now: Time, outgoing: &mut Outgoing) {
        if self.last_batch() > self.committed_batch && self.retry.try_begin(now) {
            outgoing.extend(self.append_request().map(|request| (Purpose::Commit, request)));
        }
    }

    /// Builds the append of the oldest uncommitted batch.
    fn append_request(&mut self) -> Option<Request> {
        // Sealing as late as possible lets more steps share the append.
        if self.sealed.is_empty() {
            self.seal();
        }
        let batch = self.sealed.front()?;
        assert!(batch.writes.contains_key(SEAL_KEY), "a batch must not be appended without a seal");

        let message = |(key, change): (&Bytes, &Change)| Message {
            key: Some(key.clone()),
            payload: change.new.clone(),
            ..Message::default()
        };
        let messages = batch.writes.iter().map(message).collect();

        // Without the leader epoch, a delayed append could reach the next leader after it has
        // loaded its table. That table would then differ from the log.
        let (id, leader_epoch) = match is_planted("deposed-task-commits") {
            true => (format!("{WRITER}.{}", self.epoch).parse(), None),
            false => (WRITER.parse(), Some(self.epoch)),
        };
        let id = id.expect("a valid writer id");
        let writer = WriterSequence { id, epoch: self.epoch.0, sequence: self.sequence };
        let append = AppendBatch::new(Source::TASKS, messages);
        Some(self.log.append(AppendBatch { writer: Some(writer), leader_epoch, ..append }))
    }

    /// Handles the response to an append. Every failure leads to a retry, because the task has
    /// already built on the batch. If the task is deposed, its shard stops it.
    pub(super) fn on_response(&mut self, response: &Response, now: Time) {
        if let Response::Command(response) = response
            && let CommandResponse::Appended(appended) = **response
            && let Some(batch) = self.sealed.pop_front()
        {
            let count = batch.writes.len() as u64;
            self.committed_batch += 1;

            // A paged row that a later batch writes again must still hide its committed value.
            self.unfolded.retain(|_, (of, _)| *of > self.committed_batch);
            for (key, Change { old, new }) in batch.writes {
                self.committed.replace(key, old.as_deref(), new);
            }

            // If the node becomes a follower, it continues to read the log from here.
            self.committed.sealed_at = appended.first;
            self.committed.end = Offset(appended.first.0 + count);
            self.sequence += count;
            self.retry.on_success();
        } else {
            self.retry.on_failure(now);
        }
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        if self.last_batch() > self.committed_batch { self.retry.wakeup() } else { None }
    }

    pub(super) fn check(&self) -> Result<(), String> {
        // The runtime's own rows are small, and are written without a check.
        let bytes = self.limited_bytes();
        if bytes > TABLE_BYTES_MAX + BATCH_BYTES {
            return Err(format!("a table of {bytes} bytes, the limit is {TABLE_BYTES_MAX}"));
        }
        let is_idle = self.last_batch() == self.committed_batch;
        if is_idle && self.staged.checksum() != self.committed.resident.checksum() {
            return Err("the staged table differs although every batch is committed".to_owned());
        }
        Ok(())
    }

    /// Closes the open batch, and adds the row that has the epoch and the checksum of the table. By
    /// that row, a loader finds out whether its table is complete.
    fn seal(&mut self) {
        if self.open.writes.is_empty() {
            return;
        }
        let (key, value) = self.staged.seal(self.epoch);
        let old = self.staged.get(&key).cloned();
        self.staged.set(key.clone(), Some(value.clone()));
        self.open.writes.insert(key, Change { old, new: Some(value) });
        self.sealed.push_back(std::mem::take(&mut self.open));
    }
}

/// Returns the lowest key above `key`.
pub(super) fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}
