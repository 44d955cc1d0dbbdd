//! The operations that a task can perform during a step.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;

use super::bulk::BulkStep;
use super::calls::{CallId, Calls};
use super::inputs::{InputStatus, Inputs};
use super::journal::{BatchNumber, FULL_TABLE_BYTES, Journal, LimitExceeded, successor};
use super::layout::{Holder, RowUsage};
use super::outbox::{Outbox, OutboxMark};
use super::port::{Outgoing, Purpose, TopicPartition};
use super::table::{Section, row_bytes};
use crate::broker::command::TaskReply;
use crate::broker::event::Freshness;
use crate::broker::log::Message;
use crate::broker::request::Request;
use crate::cluster::metadata::View;
use crate::cluster::subscription::Filter;
use crate::error::Refused;
use crate::fair_share::FairShare;
use crate::ids::{Epoch, Offset, PartitionId, RequestId};
use crate::small_limits::Limit;
use crate::state_machine::DiskSpace;
use crate::streams::Extensions;
use crate::time::{Now, WallTime};
use crate::wire;

/// The maximum number of a task's own requests that have no response yet.
pub const REQUESTS_MAX: Limit<usize> = Limit::new(1_024, "task-requests", &[8, 16]);

/// The runtime's state of a loaded task.
#[derive(Debug)]
pub(super) struct TaskState {
    pub(super) partition: PartitionId,
    pub(super) epoch: Epoch,
    pub(super) journal: Journal,
    pub(super) calls: Calls,
    pub(super) inputs: Inputs,
    pub(super) outbox: Outbox,
    pub(super) requests: TaskRequests,
    /// The state of the disk at the latest call.
    pub(super) disk: DiskSpace,
    /// Whether an input position or a row of the outbox cannot be decoded (rule J2a).
    pub(super) has_failed: bool,
}

/// The task's own requests.
#[derive(Debug, Default)]
pub(super) struct TaskRequests {
    last_id: RequestId,
    /// The number of requests without a response, including the held ones.
    pub(super) pending: usize,
    /// The requests that wait for the commit of a batch, in order.
    held: VecDeque<(BatchNumber, RequestId, Request)>,
}

/// A task's access to its table, its callers and the cluster, for one step.
#[derive(Debug)]
pub struct TaskContext<'a> {
    /// The time of the step.
    pub now: Now,
    /// The node's metadata view.
    pub view: &'a Arc<View>,
    /// The node's message formats and custom functions; `None` until the node has provided them.
    pub extensions: Option<&'a dyn Extensions>,
    pub(super) state: &'a mut TaskState,
}

impl TaskContext<'_> {
    /// The task's partition, and the leader epoch in which it runs.
    #[must_use]
    pub fn term(&self) -> (PartitionId, Epoch) {
        (self.state.partition, self.state.epoch)
    }

    /// Returns the value of a row that is not [paged](super::Task::layout).
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<&Bytes> {
        self.state.journal.staged.get(&Section::Task.key(key))
    }

    /// Returns the value of any row.
    pub(in crate::tasks) fn read(&self, key: &[u8]) -> Option<Bytes> {
        self.state.journal.read(&Section::Task.key(key))
    }

    /// Returns the paged rows whose keys start with `prefix` and are not below `from`, sorted.
    pub(in crate::tasks) fn scan_paged(
        &self,
        prefix: &[u8],
        from: &[u8],
    ) -> impl Iterator<Item = (Bytes, Bytes)> + use<'_> {
        let journal = &self.state.journal;
        let mut from = Section::Task.key(from.max(prefix));
        let prefix = Section::Task.key(prefix);
        std::iter::from_fn(move || {
            let (key, value) = journal.seek(&prefix, from.clone())?;
            from = successor(&key);
            Some((key.slice(1..), value))
        })
    }

    /// Returns the rows that are not paged and whose keys start with `prefix`, sorted by key.
    pub fn scan(&self, prefix: &[u8]) -> impl Iterator<Item = (&[u8], &Bytes)> {
        let rows = self.state.journal.staged.scan(Section::Task.key(prefix));
        rows.map(|(key, value)| (&key[1..], value))
    }

    /// Writes a row.
    ///
    /// # Errors
    ///
    /// [`LimitExceeded`] if the row, the step or the table would be too large.
    pub fn put(&mut self, key: &[u8], value: impl Into<Bytes>) -> Result<(), LimitExceeded> {
        let key = Section::Task.key(key);
        let value = value.into();
        self.state.journal.check_put(&key, &value)?;
        self.state.journal.write(key, Some(value));
        Ok(())
    }

    /// Deletes a row, if it exists.
    ///
    /// # Errors
    ///
    /// [`LimitExceeded`] if the key or the step would be too large.
    pub fn delete(&mut self, key: &[u8]) -> Result<(), LimitExceeded> {
        let key = Section::Task.key(key);
        self.state.journal.check_write(&key, &[])?;
        self.state.journal.write(key, None);
        Ok(())
    }

    /// Whether the table is close to its limit. The task must then stop growing it, and gets no
    /// input messages. Otherwise no write of this step exceeds the table's limit.
    pub(crate) fn is_table_full(&self) -> bool {
        self.state.journal.is_table_full()
    }

    /// The size of the table in bytes, including the outbox.
    #[must_use]
    pub fn table_bytes(&self) -> usize {
        self.state.journal.staged.bytes() + self.state.journal.totals.paged_bytes()
    }

    /// Returns the total of the rows with one of the paged prefixes.
    pub(in crate::tasks) fn paged(&self, prefix: &[u8]) -> RowUsage {
        self.state.journal.totals.of_prefix(prefix)
    }

    /// Returns the size of a holder's rows.
    pub(in crate::tasks) fn held_bytes(&self, holder: Holder) -> usize {
        self.state.journal.totals.held_by(holder)
    }

    /// Returns whether the namespace of `name` may add `wanted` bytes. A full table has no room.
    pub(in crate::tasks) fn has_room_for(&self, name: &str, wanted: usize) -> bool {
        let held = || self.held_bytes(Holder::namespace(name.as_bytes()));
        FairShare::within(FULL_TABLE_BYTES).admits(self.state.journal.limited_bytes(), wanted, held)
    }

    /// Checks that a write would commit soon. A task calls this before it writes for a call.
    ///
    /// # Errors
    ///
    /// The error with which to refuse the call: the disk is full, the partition is below its
    /// minimum ISR, or too many writes are waiting.
    pub fn check_writable(&self) -> Result<(), Refused> {
        if self.state.disk == DiskSpace::Full {
            Err(Refused::DiskFull)
        } else if self.view.partitions.get(&self.state.partition).is_some_and(|own| own.frozen) {
            Err(Refused::Frozen)
        } else if !self.state.journal.has_room_for_call() {
            Err(Refused::Overloaded("too many writes of a task are waiting; retry later"))
        } else {
            Ok(())
        }
    }

    /// Replies to a call once all writes so far are committed, and the node is confirmed to lead.
    pub fn reply(&mut self, call: CallId, reply: &impl Serialize) {
        let batch = self.state.journal.last_batch();
        self.hold(call, reply, Freshness::Current, batch);
    }

    /// Replies to a call once the row `key` is committed, without waiting for later writes. The
    /// reply must reveal nothing that was written after that row.
    pub(crate) fn reply_from(
        &mut self,
        key: &[u8],
        call: CallId,
        reply: &impl Serialize,
        freshness: Freshness,
    ) {
        let batch = self.state.journal.batch_of(&Section::Task.key(key));
        self.hold(call, reply, freshness, batch);
    }

    fn hold(
        &mut self,
        call: CallId,
        reply: &impl Serialize,
        freshness: Freshness,
        batch: BatchNumber,
    ) {
        let reply = TaskReply(wire::encode_at(self.view.level, reply).into());
        self.state.calls.hold(call, reply, freshness, batch, self.now.since_start);
    }

    /// Rejects a call at once. The task must not have written anything for it.
    pub fn refuse(&mut self, call: CallId, error: Refused) {
        self.state.calls.refuse(call, error);
    }

    /// Sends a request to the shards once all writes so far are committed. A deposed task can
    /// still send requests, so their receivers must fence them. Returns `None` if
    /// [`REQUESTS_MAX`] requests have no response yet.
    pub fn request(&mut self, request: Request) -> Option<RequestId> {
        let requests = &mut self.state.requests;
        if REQUESTS_MAX.is_reached(requests.pending) {
            return None;
        }
        requests.pending += 1;
        requests.last_id = requests.last_id.next();
        requests.held.push_back((self.state.journal.last_batch(), requests.last_id, request));
        Some(requests.last_id)
    }

    /// Starts to consume a partition, from its stored position or else from its first message.
    ///
    /// # Errors
    ///
    /// [`LimitExceeded::Inputs`] if the task has too many inputs.
    pub fn consume(&mut self, input: TopicPartition) -> Result<(), LimitExceeded> {
        self.consume_from(input, None)
    }

    /// Like [`Self::consume`], but without a stored position it starts at `start`.
    ///
    /// # Errors
    ///
    /// [`LimitExceeded::Inputs`] if the task has too many inputs.
    pub(crate) fn consume_from(
        &mut self,
        input: TopicPartition,
        start: Option<(PartitionId, Offset)>,
    ) -> Result<(), LimitExceeded> {
        self.state.inputs.add(input, start, &self.state.journal)
    }

    /// Sets the maximum number of inputs. The more there are, the smaller their pages get.
    pub(in crate::tasks) fn limit_inputs(&mut self, limit: usize) {
        self.state.inputs.limit = Some(limit);
    }

    /// Lets the leaders of the inputs leave out the messages that pass none of the filters. The
    /// version must change whenever they get wider.
    pub(in crate::tasks) fn filter_inputs(&mut self, version: u64, filters: &Arc<[Filter]>) {
        self.state.inputs.filter(version, filters);
    }

    /// Returns the state of an input.
    #[must_use]
    pub fn input(&self, input: &TopicPartition) -> Option<InputStatus<'_>> {
        self.state.inputs.status(input, self.now.since_start)
    }

    /// Whether an input has fetched messages that wait for earlier ones of their keys (rule V10).
    pub(in crate::tasks) fn is_input_held(&self, input: &TopicPartition) -> bool {
        self.state.inputs.is_held(input)
    }

    /// The offset below which another input may wait for the messages of this one (rule V10).
    pub(in crate::tasks) fn input_ceded_below(&self, input: &TopicPartition) -> Offset {
        self.state.inputs.order.ceded_below(input)
    }

    /// Whether a recent fetch has shown that a task that reads in bulk has had all of an input.
    pub(in crate::tasks) fn is_input_caught_up(&self, input: &TopicPartition) -> bool {
        self.state.inputs.is_caught_up(input, self.now.since_start)
    }

    /// Returns a time before which no unread message of an input was stored.
    pub(in crate::tasks) fn input_time(&self, input: &TopicPartition) -> WallTime {
        self.state.inputs.time(input).unwrap_or_default()
    }

    /// Notes that another task reads a partition of an input's topic, and is done below `offset`.
    pub(in crate::tasks) fn note_foreign_input(&mut self, input: TopicPartition, offset: Offset) {
        let known = self.state.inputs.foreign.entry(input).or_default();
        *known = offset.max(*known);
    }

    /// Stops consuming all inputs. Unless `keeps_positions` is set, also deletes their positions.
    pub(in crate::tasks) fn reset_inputs(&mut self, keeps_positions: bool) {
        self.state.inputs.reset(keeps_positions, &mut self.state.journal);
    }

    /// Marks the messages that are in the outbox now.
    pub(in crate::tasks) fn mark_outbox(&self) -> OutboxMark {
        self.state.outbox.mark(&self.state.journal)
    }

    /// Whether the marked messages have reached their destinations.
    pub(in crate::tasks) fn has_delivered(&self, mark: &OutboxMark) -> bool {
        mark.0.iter().all(|key| self.state.journal.staged.get(key).is_none())
    }

    /// Returns the number of messages that the task has ever emitted to a partition.
    pub(in crate::tasks) fn emitted_count(&self, to: &TopicPartition) -> u64 {
        Outbox::count(to, &self.state.journal)
    }

    /// Whether the first `count` messages for a partition have left the outbox.
    pub(in crate::tasks) fn has_forwarded(&self, to: &TopicPartition, count: u64) -> bool {
        Outbox::has_forwarded(to, count, &self.state.journal)
    }

    /// Returns the size of the messages in the outbox.
    pub(in crate::tasks) fn outbox_bytes(&self) -> usize {
        let rows = self.state.journal.staged.scan(Section::Outbox.key(&[]));
        rows.map(|(key, value)| row_bytes(key, value)).sum()
    }

    /// Whether so many pages wait for disk space that the table must stop growing.
    pub(in crate::tasks) fn is_cache_full(&self) -> bool {
        self.state.journal.committed.pages.borrow_mut().is_overfull()
    }

    /// Whether the runtime has stopped the task at a row that it cannot decode (rule J2a).
    pub(in crate::tasks) fn has_failed(&self) -> bool {
        self.state.has_failed
    }

    /// A destination of the outbox to which appends keep failing.
    pub(in crate::tasks) fn stuck_destination(&self) -> Option<&TopicPartition> {
        self.state.outbox.stuck(self.now.since_start)
    }

    /// Describes a destination that has been rejecting the outbox's messages for some seconds.
    pub(crate) fn outbox_error(&self) -> Option<String> {
        self.state.outbox.lasting_rejection(self.now.since_start)
    }

    /// Writes rows, emits messages and advances inputs, all together or not at all.
    ///
    /// # Errors
    ///
    /// [`LimitExceeded`] if a row, the step or the table would be too large.
    pub fn write_in_bulk(&mut self, step: BulkStep) -> Result<(), LimitExceeded> {
        step.write(self.state)
    }

    /// Returns an input's partition, and the offset below which the task has had all of its
    /// messages. Returns `None` before the first fetch.
    pub(crate) fn input_position(&self, input: &TopicPartition) -> Option<(PartitionId, Offset)> {
        self.state.inputs.position(input)
    }

    /// Returns each input that has been fetched, with its partition and its position.
    pub(in crate::tasks) fn input_positions(
        &self,
    ) -> impl Iterator<Item = (&TopicPartition, (PartitionId, Offset))> {
        self.state.inputs.positions()
    }

    /// Returns the first retained offset of a consumed partition, as of the latest fetch.
    pub(in crate::tasks) fn input_start(&self, partition: PartitionId) -> Option<Offset> {
        self.state.inputs.start_of(self.view.partitions.get(&partition)?)
    }

    /// Puts a message in the outbox. If the step commits, the partition stores the message exactly
    /// once, after the task's earlier messages to it. A message that the partition rejects, for
    /// example because its topic is missing, stays in the table and is retried, within
    /// [`Task::outbox_patience`](super::Task::outbox_patience).
    ///
    /// # Errors
    ///
    /// [`LimitExceeded`] if the message, the step or the table would be too large.
    pub fn emit(&mut self, to: &TopicPartition, message: &Message) -> Result<(), LimitExceeded> {
        self.state.outbox.push(to, message, &mut self.state.journal)
    }
}

impl TaskRequests {
    /// Sends the requests whose batches are committed.
    pub(super) fn poll(&mut self, committed: BatchNumber, outgoing: &mut Outgoing) {
        while let Some((_, id, request)) = self.held.pop_front_if(|held| held.0 <= committed) {
            outgoing.push((Purpose::Task(id), request));
        }
    }
}
