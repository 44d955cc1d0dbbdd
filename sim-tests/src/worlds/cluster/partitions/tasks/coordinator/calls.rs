//! The recorded calls, decoded and sorted by their group or transactional id.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use sprawl_core::broker::event::{Freshness, TaskOutcome};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{ChangeIndex, SubscriptionId};
use sprawl_core::tasks::groups::{
    ClassicMember, ClassicReply, ClassicState, ConsumerDescription, ConsumerMember, ConsumerReply,
    GroupAction, GroupReply,
};
use sprawl_core::tasks::transactions::{TransactionAction, TransactionReply, TransactionSummary};

use super::recorder::{CoordinatorRequest, RecordedCall, Recorder, Term};

/// A group, and the metadata change that created it.
pub(super) type GroupId = (SubscriptionId, ChangeIndex);
pub(super) type GroupCall = Call<GroupAction, GroupState, GroupReply>;
pub(super) type TransactionCall =
    Call<TransactionAction, Option<TransactionSummary>, TransactionReply>;

/// One execution of a request by a coordinator.
pub(super) struct Call<Action, State, Reply> {
    pub(super) term: Term,
    /// The time from which another coordinator has run.
    pub(super) superseded_at: Duration,
    pub(super) at: Duration,
    pub(super) view: Arc<View>,
    pub(super) action: Action,
    /// Whether `before` and `after` are known. All writes up to the call have then committed.
    pub(super) is_observed: bool,
    pub(super) before: State,
    pub(super) after: State,
    /// Whether every timer that was due has fired before the call.
    pub(super) is_punctual: bool,
    outcome: TaskOutcome,
    pub(super) reply: Option<Reply>,
    /// `Duration::MAX` if the process ended first.
    pub(super) answered_at: Duration,
}

/// A group, as each protocol describes it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct GroupState {
    pub(super) classic: ClassicGroup,
    /// The members of the consumer or share protocol, and the whole description if there are any.
    pub(super) consumers: BTreeMap<String, ConsumerMember>,
    pub(super) description: Option<ConsumerDescription>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ClassicGroup {
    pub(super) state: ClassicState,
    /// 0 while the group has no classic members.
    pub(super) generation: i32,
    pub(super) protocol: String,
    pub(super) members: BTreeMap<String, ClassicMember>,
}

/// The calls of a run. Those of a deposed coordinator come before those of its successor.
#[derive(Default)]
pub(super) struct Histories {
    pub(super) groups: BTreeMap<GroupId, Vec<GroupCall>>,
    pub(super) transactions: BTreeMap<SubscriptionId, Vec<TransactionCall>>,
}

impl<Action, State, Reply> Call<Action, State, Reply> {
    /// Whether the coordinator was overloaded or not ready.
    pub(super) fn is_refused(&self) -> bool {
        matches!(self.outcome, TaskOutcome::Refused(_))
    }

    /// Whether the reply has waited for the commit of the call's own writes.
    pub(super) fn is_written(&self) -> bool {
        matches!(self.outcome, TaskOutcome::Written(_))
    }

    /// Whether the reply could leave a node that has been deposed.
    pub(super) fn may_be_stale(&self) -> bool {
        matches!(self.outcome, TaskOutcome::Read(_, Freshness::Recent))
    }
}

impl Recorder {
    pub(super) fn histories(&self) -> Histories {
        let mut histories = Histories::default();
        let mut sorted = Vec::from_iter(&self.calls);
        sorted.sort_by_key(|call| call.term);
        for recorded in sorted {
            match &recorded.request {
                CoordinatorRequest::Group(request) => {
                    let call = self.decode(recorded, request.action.clone(), Self::group_state);
                    let group = (request.group.clone(), request.created);
                    histories.groups.entry(group).or_default().push(call);
                }
                CoordinatorRequest::Transaction(request) => {
                    let call =
                        self.decode(recorded, request.action.clone(), Self::transaction_state);
                    histories.transactions.entry(request.id.clone()).or_default().push(call);
                }
            }
        }
        histories
    }

    fn decode<Action, State: Default, Reply: DeserializeOwned>(
        &self,
        call: &RecordedCall,
        action: Action,
        state: fn(&Self, &[usize]) -> Option<State>,
    ) -> Call<Action, State, Reply> {
        let states = state(self, &call.before).zip(state(self, &call.after));
        let is_observed = states.is_some();
        let (before, after) = states.unwrap_or_default();
        let answer = self.answers[call.answer].as_ref();
        let terms = self.terms.iter().map(|(_, term)| *term);
        let later = terms.filter(|term| term.partition == call.term.partition && *term > call.term);
        Call {
            term: call.term,
            superseded_at: later.map(|term| term.start).min().unwrap_or(Duration::MAX),
            at: call.at,
            view: call.view.clone(),
            action,
            is_observed,
            before,
            after,
            is_punctual: call.is_punctual,
            outcome: answer.map_or(TaskOutcome::Unknown, |answer| answer.outcome.clone()),
            reply: self.reply(call.answer),
            answered_at: answer.map_or(Duration::MAX, |answer| answer.at),
        }
    }

    fn group_state(&self, probes: &[usize]) -> Option<GroupState> {
        let mut state = GroupState::default();
        for probe in probes {
            match self.reply::<GroupReply>(*probe)? {
                GroupReply::Group(group) => state.classic.generation = group.generation.0 as i32,
                GroupReply::Classic(ClassicReply::Group(group)) => {
                    state.classic.state = group.state;
                    state.classic.protocol = group.protocol;
                    let members = group.members.into_iter();
                    state.classic.members = members.map(|one| (one.id.clone(), one)).collect();
                }
                GroupReply::Consumer(ConsumerReply::Group(group)) if !group.is_empty => {
                    let members = group.members.iter();
                    state.consumers =
                        members.map(|(id, one, _)| (id.clone(), one.clone())).collect();
                    state.description = Some(group);
                }
                GroupReply::Consumer(_) | GroupReply::Offsets(_) => {}
                _ => return None,
            }
        }
        if state.classic.members.is_empty() {
            state.classic.generation = 0;
        }
        Some(state)
    }

    fn transaction_state(&self, probes: &[usize]) -> Option<Option<TransactionSummary>> {
        let mut summaries: Vec<TransactionSummary> = self.reply(probes[0])?;
        Some(summaries.pop())
    }

    fn reply<Reply: DeserializeOwned>(&self, place: usize) -> Option<Reply> {
        match &self.answers[place].as_ref()?.outcome {
            TaskOutcome::Written(reply) | TaskOutcome::Read(reply, _) => reply.decode().ok(),
            TaskOutcome::Refused(_) | TaskOutcome::Unknown => None,
        }
    }
}
