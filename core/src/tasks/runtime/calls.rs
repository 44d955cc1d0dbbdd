//! The calls to a task, from their arrival until their answers may leave (rule J3).
//!
//! A task replies from staged rows, which a failover may undo. Each reply therefore waits until the
//! batch that it depends on is committed. If that takes too long or the task stops, the caller
//! learns either that the call had no effect, or that its outcome is unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::journal::BatchNumber;
use crate::broker::command::{Command, PartitionCommand, TaskCall, TaskReply};
use crate::broker::event::{Freshness, TaskOutcome};
use crate::broker::request::Request;
use crate::error::Refused;
use crate::ids::{RequestId, ShardId, TopicName};
use crate::time::Time;

/// The longest time that a reply waits for a commit.
const COMMIT_WAIT: Duration = Duration::from_secs(5);

/// The identity of a call to a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId {
    pub(super) shard: ShardId,
    pub(super) id: RequestId,
}

/// The unanswered calls of a task. Its shard limits their number.
#[derive(Debug, Default)]
pub(super) struct Calls {
    open: BTreeMap<CallId, OpenCall>,
    by_batch: BTreeSet<(BatchNumber, CallId)>,
    by_deadline: BTreeSet<(Time, CallId)>,
    /// The answers to pass to the shard.
    pub(super) answers: Vec<(CallId, TaskOutcome)>,
}

#[derive(Debug, Default)]
struct OpenCall {
    /// The batch that holds the writes of the call's step, if it made any.
    written: Option<BatchNumber>,
    /// Whether the task left the reply to a later step, which may write on the call's behalf.
    is_deferred: bool,
    reply: Option<PendingReply>,
}

#[derive(Debug)]
struct PendingReply {
    reply: TaskReply,
    freshness: Freshness,
    batch: BatchNumber,
    deadline: Time,
}

/// Builds the shard request that takes a frame to the task of a partition, from any node.
pub(in crate::tasks) fn call_request(
    topic: TopicName,
    partition: u32,
    frame: Vec<u8>,
    is_idempotent: bool,
) -> Request {
    let command = Command::Task(TaskCall { request: frame.into(), is_idempotent });
    Request::Command(Box::new(PartitionCommand { topic, partition, of: None, command }))
}

impl Calls {
    pub(super) fn begin(&mut self, call: CallId) {
        self.open.insert(call, OpenCall::default());
    }

    /// Records the end of the step that received a call.
    pub(super) fn end_step(&mut self, call: CallId, written: Option<BatchNumber>) {
        if let Some(open) = self.open.get_mut(&call) {
            open.written = written;
            open.is_deferred = open.reply.is_none();
        }
    }

    /// Holds a reply until `batch` is committed.
    pub(super) fn hold(
        &mut self,
        call: CallId,
        reply: TaskReply,
        freshness: Freshness,
        batch: BatchNumber,
        now: Time,
    ) {
        if let Some(open) = self.open.get_mut(&call).filter(|open| open.reply.is_none()) {
            let deadline = now + COMMIT_WAIT;
            open.reply = Some(PendingReply { reply, freshness, batch, deadline });
            self.by_batch.insert((batch, call));
            self.by_deadline.insert((deadline, call));
        }
    }

    pub(super) fn refuse(&mut self, call: CallId, error: Refused) {
        if self.remove(call).is_some() {
            self.answers.push((call, TaskOutcome::Refused(error)));
        }
    }

    /// Answers the calls whose replies are committed or have waited too long.
    pub(super) fn poll(&mut self, committed: BatchNumber, now: Time) {
        while let Some(&(_, call)) = self.by_batch.first().filter(|(at, _)| *at <= committed) {
            let Some(OpenCall { written, reply: Some(held), .. }) = self.remove(call) else {
                unreachable!("only calls with a reply are indexed")
            };
            // The commit of the call's own write proves that this node led after the call arrived.
            // Any other reply still needs that proof (rule J5).
            let outcome = if written == Some(held.batch) {
                TaskOutcome::Written(held.reply)
            } else {
                TaskOutcome::Read(held.reply, held.freshness)
            };
            self.answers.push((call, outcome));
        }

        while let Some(&(_, call)) = self.by_deadline.first().filter(|(at, _)| *at <= now) {
            self.abandon(call);
        }
    }

    /// Answers all calls, because the task stops.
    pub(super) fn abandon_all(&mut self) {
        while let Some((&call, _)) = self.open.first_key_value() {
            self.abandon(call);
        }
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        self.by_deadline.first().map(|&(at, _)| at)
    }

    fn abandon(&mut self, call: CallId) {
        let Some(open) = self.remove(call) else { return };
        // A refusal promises that the call had no effect, but a batch in flight may still commit.
        let outcome = if open.written.is_some() || open.is_deferred {
            TaskOutcome::Unknown
        } else {
            TaskOutcome::Refused(Refused::NotReady)
        };
        self.answers.push((call, outcome));
    }

    fn remove(&mut self, call: CallId) -> Option<OpenCall> {
        let open = self.open.remove(&call)?;
        if let Some(held) = &open.reply {
            self.by_batch.remove(&(held.batch, call));
            self.by_deadline.remove(&(held.deadline, call));
        }
        Some(open)
    }
}
