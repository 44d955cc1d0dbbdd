//! Records the calls to the coordinators, in the order in which those execute them.
//!
//! Right before and after each call, the recorder passes *probes* to the task host: ordinary
//! requests that describe the group or the transactional id. No time passes between them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::command::{Command, CommandResponse, CursorAction, TaskCall};
use sprawl_core::broker::event::{TaskMessage, TaskOutcome};
use sprawl_core::broker::log::{MarkerKind, TransactionMarker};
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{Epoch, PartitionId, RequestId, ShardId};
use sprawl_core::state_machine::Machine as _;
use sprawl_core::tasks::groups::{
    ClassicAction, ConsumerAction, GROUPS_TOPIC, GroupAction, GroupRequest, OffsetsAction,
    OffsetsRequest,
};
use sprawl_core::tasks::transactions::{TransactionAction, TransactionRequest};
use sprawl_core::tasks::{TaskEffect, TaskHost, TaskInput};
use sprawl_core::time::Now;
use sprawl_core::wire;

use crate::time::elapsed;
use crate::worlds::cluster::observer::NodeTrace;
use crate::worlds::cluster::partitions::node::step;

/// The sender of probes. The nodes have no such shard.
const PROBE_SHARD: ShardId = ShardId(1);
/// More turns than the timers that are due at one time can need.
const WAKEUPS_MAX: usize = 1_000;

#[derive(Default)]
pub(crate) struct Recorder {
    pub(super) calls: Vec<RecordedCall>,
    /// The answers to calls and probes. `None` until the host gives one.
    pub(super) answers: Vec<Option<Answer>>,
    /// Every start of a coordinator, with its machine.
    pub(super) terms: Vec<(usize, Term)>,
    /// Every marker that a transaction coordinator has sent.
    pub(super) markers: Vec<TransactionMarker>,
    pub(super) confirmations: Vec<Confirmation>,
    /// Every request with which a group coordinator has copied a commit to a cursor.
    pub(super) offset_writes: Vec<Request>,
    views: BTreeMap<usize, Arc<View>>,
    /// The place in `answers` of each open call, by its machine and its id there.
    open: BTreeMap<(usize, RequestId), usize>,
    /// The partition number and the marker of each unanswered request, with the same kind of key.
    open_markers: BTreeMap<(usize, RequestId), (u32, TransactionMarker)>,
}

/// A partition's confirmation of a marker, as it has reached a coordinator's host.
pub(super) struct Confirmation {
    pub(super) at: Duration,
    /// The partition's number. Transactions write to only one topic.
    pub(super) partition: u32,
    pub(super) marker: TransactionMarker,
}

/// The life of one coordinator, from its start on a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Term {
    pub(super) partition: PartitionId,
    epoch: Epoch,
    pub(super) start: Duration,
}

pub(super) struct RecordedCall {
    pub(super) term: Term,
    pub(super) at: Duration,
    pub(super) view: Arc<View>,
    pub(super) request: CoordinatorRequest,
    /// Whether all writes were committed, so that no backlog can have delayed a timer.
    pub(super) is_punctual: bool,
    /// The places in `answers` of the call and of its probes.
    pub(super) answer: usize,
    pub(super) before: Vec<usize>,
    pub(super) after: Vec<usize>,
}

pub(super) enum CoordinatorRequest {
    Group(Box<GroupRequest>),
    Transaction(Box<TransactionRequest>),
}

pub(super) struct Answer {
    pub(super) at: Duration,
    pub(super) outcome: TaskOutcome,
}

/// A task host at one instant, and the effects that it has had in it.
struct HostStep<'a> {
    host: &'a mut TaskHost,
    trace: &'a NodeTrace,
    now: Now,
    effects: Vec<TaskEffect>,
}

impl Recorder {
    /// Passes an input to a host, and returns the effects other than the answers to probes.
    pub(in crate::worlds::cluster) fn step(
        &mut self,
        now: Now,
        host: &mut TaskHost,
        input: TaskInput,
        trace: &NodeTrace,
    ) -> Vec<TaskEffect> {
        let mut host = HostStep { host, trace, now, effects: Vec::new() };
        let mut recorded = None;
        if let TaskInput::Received { message, .. } = &input {
            match message {
                TaskMessage::View(view) => drop(self.views.insert(trace.machine, view.clone())),
                TaskMessage::Start { partition, epoch } => {
                    let term = Term { partition: *partition, epoch: *epoch, start: elapsed() };
                    self.terms.push((trace.machine, term));
                }
                TaskMessage::Stop { .. } => {}
                TaskMessage::Call { id, partition, call, .. } => {
                    recorded = self.begin_call(&mut host, *id, *partition, call);
                }
            }
        }
        if let TaskInput::Responded { id, response } = &input
            && let Some((partition, marker)) = self.open_markers.remove(&(trace.machine, *id))
            && let Response::Command(response) = response
            && matches!(**response, CommandResponse::Marked)
        {
            self.confirmations.push(Confirmation { at: elapsed(), partition, marker });
        }
        self.handle(&mut host, input);
        if let Some(mut call) = recorded {
            call.after = self.probe(&mut host, call.term.partition, &call.request);
            self.calls.push(call);
        }
        host.effects
    }

    /// Returns the newest step of a producer id's transactions that any participant was sent.
    pub(super) fn newest_marker(&self, producer: u64) -> Option<TransactionMarker> {
        let own = self.markers.iter().filter(|marker| marker.producer.id == producer);
        own.max_by_key(|marker| (marker.number, marker.kind != MarkerKind::Begin)).copied()
    }

    /// Returns `None` if no coordinator serves, so that the call has no effect.
    fn begin_call(
        &mut self,
        host: &mut HostStep<'_>,
        id: RequestId,
        partition: PartitionId,
        call: &TaskCall,
    ) -> Option<RecordedCall> {
        let machine = host.trace.machine;
        // An earlier process may have used the same id.
        self.open.remove(&(machine, id));
        let (_, term) =
            *self.terms.iter().rfind(|(on, it)| *on == machine && it.partition == partition)?;
        let view = self.views.get(&machine)?.clone();
        let request = if view.partitions.get(&partition)?.topic.as_str() == GROUPS_TOPIC {
            CoordinatorRequest::Group(wire::decode_any(&call.request).ok()?)
        } else {
            CoordinatorRequest::Transaction(wire::decode_any(&call.request).ok()?)
        };
        // Otherwise a timer could fire between the probes, and its effect be blamed on the call.
        for _ in 0..WAKEUPS_MAX {
            if host.host.wakeup().is_none_or(|at| at > host.now.since_start) {
                break;
            }
            self.handle(host, TaskInput::Woke);
        }
        let before = self.probe(host, partition, &request);
        let last = &self.answers[*before.last()?];
        if matches!(last, Some(Answer { outcome: TaskOutcome::Refused(_), .. })) {
            return None;
        }
        let is_punctual = last.is_some();
        let answer = self.reserve_answer();
        self.open.insert((machine, id), answer);
        let after = Vec::new();
        Some(RecordedCall {
            term,
            at: elapsed(),
            view,
            request,
            is_punctual,
            answer,
            before,
            after,
        })
    }

    fn probe(
        &mut self,
        host: &mut HostStep<'_>,
        partition: PartitionId,
        subject: &CoordinatorRequest,
    ) -> Vec<usize> {
        let mut places = Vec::new();
        let mut effects = Vec::new();
        for request in subject.probes() {
            let place = self.reserve_answer();
            let id = RequestId(place as u64);
            let call = TaskCall { request: request.into(), is_idempotent: true };
            let message = TaskMessage::Call { id, partition, call, disk: Default::default() };
            host.host.handle(
                host.now,
                TaskInput::Received { from: PROBE_SHARD, message },
                &mut effects,
            );
            places.push(place);
        }
        self.collect(host, effects);
        places
    }

    fn handle(&mut self, host: &mut HostStep<'_>, input: TaskInput) {
        let effects = step(host.now, &mut *host.host, input, host.trace);
        self.collect(host, effects);
    }

    fn collect(&mut self, host: &mut HostStep<'_>, effects: Vec<TaskEffect>) {
        for effect in effects {
            match &effect {
                TaskEffect::Answer { to, id, outcome } => {
                    let answer = Some(Answer { at: elapsed(), outcome: outcome.clone() });
                    if *to == PROBE_SHARD {
                        self.answers[id.0 as usize] = answer;
                        continue;
                    }
                    if let Some(place) = self.open.remove(&(host.trace.machine, *id)) {
                        self.answers[place] = answer;
                    }
                }
                TaskEffect::Request { id, request } => {
                    self.markers.extend(marker_in(request));
                    if let Request::Command(sent) = &**request
                        && let Command::Marker { marker, .. } = &sent.command
                    {
                        let key = (host.trace.machine, *id);
                        self.open_markers.insert(key, (sent.partition, *marker));
                    }
                    if is_offset_write(request) {
                        self.offset_writes.push(Request::clone(request));
                    }
                }
            }
            host.effects.push(effect);
        }
    }

    fn reserve_answer(&mut self) -> usize {
        self.answers.push(None);
        self.answers.len() - 1
    }
}

impl CoordinatorRequest {
    /// Encodes the probes of the request's subject. The answer to the last one waits until all
    /// writes so far are committed.
    fn probes(&self) -> Vec<Vec<u8>> {
        match self {
            Self::Transaction(request) => {
                let action = TransactionAction::Describe;
                vec![wire::encode(&TransactionRequest { id: request.id.clone(), action })]
            }
            Self::Group(request) => {
                let created = request.created;
                let read =
                    OffsetsRequest { view: created, action: OffsetsAction::Read(Vec::new()) };
                let actions = [
                    GroupAction::Describe,
                    GroupAction::Classic(ClassicAction::Describe { with_members: true }),
                    GroupAction::Consumer(ConsumerAction::Describe { with_members: true }),
                    GroupAction::Offsets(read),
                ];
                let probe = |action| GroupRequest { group: request.group.clone(), created, action };
                actions.into_iter().map(|action| wire::encode(&probe(action))).collect()
            }
        }
    }
}

fn is_offset_write(request: &Request) -> bool {
    let Request::Command(request) = request else { return false };
    let Command::Cursor(command) = &request.command else { return false };
    matches!(command.action, CursorAction::RecordOffset(..))
}

fn marker_in(request: &Request) -> Option<TransactionMarker> {
    let Request::Command(request) = request else { return None };
    if let Command::Marker { marker, .. } = &request.command {
        return Some(*marker);
    }
    let Command::Task(call) = &request.command else { return None };
    let request: GroupRequest = wire::decode_any(&call.request).ok()?;
    let GroupAction::Marker(marker) = request.action else { return None };
    Some(marker)
}
