//! ReplyFollowsCommit, for the replies of tasks.
//!
//! The rows of a task are its own business, so the checker does not read them. It knows only that
//! some calls change the table. The batch with that change follows everything that the task's log
//! had when the call arrived. So a message beyond that end must be committed before the reply.
//!
//! A call changes the table if the task says so, or if it is the first to bring an offset, the
//! commit of a transaction, or an update of an MQTT session. A repeat may find its work done.

use std::collections::{BTreeMap, BTreeSet};

use sprawl_core::broker::command::{Command, CommandResponse, CursorAction, TaskReply};
use sprawl_core::broker::event::{TaskMessage, TaskOutcome};
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::ids::{KafkaProducer, Offset, PartitionId, RequestId, SubscriptionId};
use sprawl_core::tasks::groups::{
    GROUPS_TOPIC, GroupAction, GroupReply, GroupRequest, OffsetsAction, OffsetsReply,
};
use sprawl_core::tasks::mqtt::{
    Operation, SESSIONS_TOPIC, SessionEpoch, SessionReply, SessionRequest,
};
use sprawl_core::tasks::transactions::{
    Outcome, TRANSACTIONS_TOPIC, TransactionAction, TransactionReply, TransactionRequest,
};
use sprawl_core::tasks::{TaskEffect, TaskHost, TaskInput};
use sprawl_core::wire::decode_any;

use super::{Claims, Confirmation, in_partition};

/// A group, and a partition in which it has an offset.
pub(super) type Cursor = (SubscriptionId, PartitionId);

/// A call that awaits its reply.
#[derive(Debug)]
pub(super) struct TaskPromise {
    partition: PartitionId,
    /// The end of the task's log when the call arrived.
    end: Offset,
    call: Call,
}

/// The meaning of a call's success.
#[derive(Debug, Default)]
struct Call {
    kind: CallKind,
    /// Whether no earlier call can have made the same change.
    is_first: bool,
    confirms: Vec<Confirmation>,
}

#[derive(Debug, Default)]
enum CallKind {
    OffsetCommit,
    /// Has the number of requests to end the producer's transactions that preceded it.
    TransactionBegin(KafkaProducer, u64),
    TransactionEnd,
    SessionUpdate,
    #[default]
    Other,
}

/// The calls that have reached any task, as far as they tell a repeat from a first call.
#[derive(Debug, Default)]
pub(super) struct TaskRequests {
    /// The highest offset that a coordinator has got from a Kafka client, or read from the cursor.
    offsets: BTreeMap<Cursor, Offset>,
    /// The number of requests to end each producer's transactions.
    ends: BTreeMap<KafkaProducer, u64>,
    /// The producers with an open transaction whose end has not been requested.
    open: BTreeSet<KafkaProducer>,
    /// The number of each connection's newest update.
    updates: BTreeMap<(String, SessionEpoch), u64>,
}

impl Claims {
    pub(crate) fn on_task_input(&mut self, machine: usize, host: &TaskHost, input: &TaskInput) {
        if let TaskInput::Responded { id, response } = input {
            return self.on_task_response(machine, *id, response);
        }
        let TaskInput::Received { from, message } = input else { return };
        let TaskMessage::Call { id, partition, call, .. } = message else { return };
        let Some(task) = host.tasks().find(|task| task.partition == *partition) else { return };
        let Some(log) = self.logs.by_id.get(partition) else { return };
        let end = log.end_in(task.epoch);
        let requests = &mut self.task_requests;
        let call = match host.view().partitions.get(partition).map(|it| it.topic.as_str()) {
            Some(GROUPS_TOPIC) => requests.on_group_call(&call.request),
            Some(TRANSACTIONS_TOPIC) => requests.on_transaction_call(&call.request),
            Some(SESSIONS_TOPIC) => requests.on_session_call(&call.request),
            Some(_) | None => None,
        };
        let promise = TaskPromise { partition: *partition, end, call: call.unwrap_or_default() };
        if let Some(process) = self.process(machine) {
            process.task_calls.insert((*from, *id), promise);
        }
    }

    pub(crate) fn on_task_effects(&mut self, machine: usize, effects: &[TaskEffect]) {
        for effect in effects {
            let Some(process) = self.process(machine) else { return };
            match effect {
                TaskEffect::Request { id, request } => {
                    process.offset_reads.extend(cursor_read_by(request).map(|it| (*id, it)));
                }
                TaskEffect::Answer { to, id, outcome } => {
                    if let Some(promise) = process.task_calls.remove(&(*to, *id)) {
                        self.check_reply(machine, promise, outcome);
                    }
                }
            }
        }
    }

    /// Notes an offset that a coordinator has read. A commit of the same offset writes nothing.
    fn on_task_response(&mut self, machine: usize, id: RequestId, response: &Response) {
        if let Some(process) = self.process(machine)
            && let Some(cursor) = process.offset_reads.remove(&id)
            && let Response::Command(response) = response
            && let CommandResponse::Offset(Some(commit)) = &**response
        {
            self.task_requests.raise_offset(cursor, commit.offset);
        }
    }

    fn check_reply(&mut self, machine: usize, promise: TaskPromise, outcome: &TaskOutcome) {
        let TaskPromise { partition, end, call } = promise;
        let (reply, has_written) = match outcome {
            TaskOutcome::Written(reply) => (reply, true),
            TaskOutcome::Read(reply, _) => (reply, false),
            TaskOutcome::Refused(_) | TaskOutcome::Unknown => return,
        };
        let is_success = call.kind.is_confirmed_by(reply);
        let is_change = has_written || is_success && call.is_first;
        if is_change && self.logs.by_id[&partition].committed_end <= end {
            let detail = format!(
                "the task on machine {machine} confirms {}, but nothing that it has written since \
                 the call is committed",
                call.kind.describe()
            );
            self.violated("ReplyFollowsCommit", in_partition(partition, &detail));
        }
        if !is_success {
            return;
        }
        call.confirms.into_iter().for_each(|it| self.confirmations.add(it));
        let requests = &mut self.task_requests;
        if let CallKind::TransactionBegin(producer, ends) = call.kind
            && requests.ends_of(producer) == ends
        {
            requests.open.insert(producer);
        }
    }
}

impl TaskRequests {
    fn on_group_call(&mut self, frame: &[u8]) -> Option<Call> {
        let GroupRequest { group, action, .. } = decode_any(frame).ok()?;
        let GroupAction::Offsets(request) = action else { return None };
        let OffsetsAction::Commit { offsets, .. } = request.action else { return None };
        let mut call = Call { kind: CallKind::OffsetCommit, ..Call::default() };
        for (partition, commit) in offsets {
            call.is_first |= self.raise_offset((group.clone(), partition), commit.offset);
            call.confirms.push(Confirmation::OffsetCommitted(commit.offset));
        }
        Some(call)
    }

    /// Returns whether the cursor has had other offsets, and all of them were lower.
    fn raise_offset(&mut self, cursor: Cursor, offset: Offset) -> bool {
        let highest = self.offsets.entry(cursor).or_insert(offset);
        let is_higher = *highest < offset;
        *highest = offset.max(*highest);
        is_higher
    }

    fn on_transaction_call(&mut self, frame: &[u8]) -> Option<Call> {
        let TransactionRequest { action, .. } = decode_any(frame).ok()?;
        match action {
            TransactionAction::Add(producer, participants) if !participants.is_empty() => {
                let kind = CallKind::TransactionBegin(producer, self.ends_of(producer));
                Some(Call { kind, ..Call::default() })
            }
            TransactionAction::End(producer, outcome)
            | TransactionAction::EndEpoch(producer, outcome, _) => {
                *self.ends.entry(producer).or_default() += 1;
                // A timeout may have aborted the transaction already.
                let is_first = self.open.remove(&producer) && outcome == Outcome::Commit;
                let confirms = vec![Confirmation::TransactionEnded(producer.id)];
                Some(Call { kind: CallKind::TransactionEnd, is_first, confirms })
            }
            _ => None,
        }
    }

    fn on_session_call(&mut self, frame: &[u8]) -> Option<Call> {
        let SessionRequest::Update(update) = decode_any(frame).ok()? else { return None };
        let newest = self.updates.entry((update.client.clone(), update.epoch)).or_default();
        let is_first = *newest < update.sequence;
        *newest = (*newest).max(update.sequence);
        let confirmation = |operation| {
            let Operation::Subscribe(new) = operation else { return None };
            let filter = new.filter.as_str().to_owned();
            Some(Confirmation::Subscribed { client: update.client.clone(), filter })
        };
        let confirms = update.operations.into_iter().filter_map(confirmation).collect();
        Some(Call { kind: CallKind::SessionUpdate, is_first, confirms })
    }

    fn ends_of(&self, producer: KafkaProducer) -> u64 {
        self.ends.get(&producer).copied().unwrap_or_default()
    }
}

impl CallKind {
    fn is_confirmed_by(&self, reply: &TaskReply) -> bool {
        match self {
            Self::OffsetCommit => {
                matches!(reply.decode(), Ok(GroupReply::Offsets(OffsetsReply::Stored)))
            }
            Self::TransactionBegin(..) | Self::TransactionEnd => {
                matches!(reply.decode(), Ok(TransactionReply::Done | TransactionReply::Producer(_)))
            }
            Self::SessionUpdate => matches!(reply.decode(), Ok(SessionReply::Updated(_))),
            Self::Other => false,
        }
    }

    fn describe(&self) -> &'static str {
        match self {
            Self::OffsetCommit => "an offset commit",
            Self::TransactionBegin(..) => "the participants of a transaction",
            Self::TransactionEnd => "the end of a transaction",
            Self::SessionUpdate => "the update of a session",
            Self::Other => "a write",
        }
    }
}

/// Returns the cursor whose offset a task's request reads.
fn cursor_read_by(request: &Request) -> Option<Cursor> {
    let Request::Command(request) = request else { return None };
    let Command::Cursor(command) = &request.command else { return None };
    if command.action != CursorAction::ReadOffset {
        return None;
    }
    Some((command.subscription.clone(), request.of?))
}
