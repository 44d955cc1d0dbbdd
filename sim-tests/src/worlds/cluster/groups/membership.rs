//! The lives of group members: joining, heartbeats, and the end by a leave, a crash or as a zombie.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::broker::command::CommandResponse;
use sprawl_core::broker::request::Response;
use sprawl_core::cluster::group::GROUPS_TOPIC;
use sprawl_core::error::GroupError;
use sprawl_core::ids::{ChangeIndex, Generation, MemberId, PartitionId, SubscriptionId};
use sprawl_core::level::OLDEST_LEVEL;
use sprawl_core::tasks::groups::{GroupAction, GroupReply, GroupRequest};

use super::Consumer;
use super::client::{BACKOFF_MS, Client};
use super::consuming::Puller;
use crate::invariants::groups::Exchange;
use crate::time::elapsed;
use crate::worlds::cluster::groups_plan::MemberPlan;

/// A member's knowledge of its session, which its heartbeats update. Clones share the state.
#[derive(Clone, Default)]
pub(super) struct Session(Arc<Mutex<SessionState>>);

#[derive(Default)]
pub(super) struct SessionState {
    pub(super) generation: Generation,
    /// The time before which the session cannot expire.
    valid_until: Duration,
    /// Whether the member was removed, or has asked to leave.
    is_gone: bool,
}

impl SessionState {
    /// Returns the time until which the member certainly stays in its group.
    pub(super) fn valid_until(&self) -> Duration {
        if self.is_gone { Duration::ZERO } else { self.valid_until }
    }
}

impl Session {
    pub(super) fn lock(&self) -> MutexGuard<'_, SessionState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Consumer {
    pub(super) fn id(self) -> SubscriptionId {
        self.name.parse().expect("the subscription name is valid")
    }
}

impl Client {
    /// Consumes until the run ends, as one member after another or as a plain subscriber.
    pub(super) async fn consume(mut self, consumer: Consumer, plan: MemberPlan) {
        while !self.is_finished() {
            self.pause(BACKOFF_MS).await;
            if self.created(consumer).is_none() {
                continue;
            }
            if consumer.is_group {
                self.live(consumer, &plan).await;
                continue;
            }
            let mut puller = Puller::new(self.fork(), consumer, plan.clone(), None);
            while !self.is_finished() {
                puller.pull_and_process().await;
            }
        }
    }

    /// Joins under a new member id, and consumes until that member ends.
    async fn live(&mut self, group: Consumer, plan: &MemberPlan) {
        let member = MemberId(self.rng.range(1, u64::MAX >> 1));
        let session = Session::default();
        let instance = plan.is_static.then(|| format!("i{}", self.number).parse().expect("valid"));
        let join = GroupAction::Join { member, instance, session_timeout: None };
        self.aim_fault(self.coordinator(group), self.shared.plan.aimed_percent / 8);
        while !self.renew(group, join.clone(), &session).await {
            if self.is_finished() || session.lock().is_gone {
                return;
            }
            self.pause(BACKOFF_MS).await;
        }
        self.shared.count(if plan.is_static { "static joins" } else { "joins" }, 1);
        self.shared.progress().members.insert(self.number, (group, member));
        let heartbeats = tokio::spawn(self.fork().send_heartbeats(group, member, session.clone()));
        let mut puller =
            Puller::new(self.fork(), group, plan.clone(), Some((member, session.clone())));
        let end = elapsed() + Duration::from_millis(self.rng.range(0, plan.life_ms));
        while !(session.lock().is_gone || self.is_finished() || self.is_active() && elapsed() > end)
        {
            puller.pull_and_process().await;
        }
        self.shared.progress().members.remove(&self.number);
        let is_gone = session.lock().is_gone;
        self.shared.count("members expired", usize::from(is_gone));
        // A member may end with unsettled messages.
        if self.is_active() && self.rng.percent(70) {
            puller.pull().await;
        }
        heartbeats.abort();
        if !is_gone && self.rng.percent(50) {
            session.lock().is_gone = true;
            self.shared.checks.lock().fences.entry(group.name).or_default().on_release(member);
            let (reply, _) = self.call(group, GroupAction::Leave(member)).await;
            self.shared.count("leaves", usize::from(reply == Some(GroupReply::Done)));
        }
        if self.is_active() && self.rng.percent(50) {
            tokio::spawn(puller.haunt());
        }
    }

    /// Sends heartbeats without waiting for replies, so that a slow node delays only one.
    async fn send_heartbeats(mut self, group: Consumer, member: MemberId, session: Session) {
        loop {
            tokio::time::sleep(Duration::from_millis(self.shared.plan.session_timeout_ms / 4))
                .await;
            let mut client = self.fork();
            let session = session.clone();
            let heartbeat = GroupAction::Heartbeat(member);
            tokio::spawn(async move { client.renew(group, heartbeat, &session).await });
        }
    }

    /// Sends a join or a heartbeat, and returns whether it succeeded.
    async fn renew(&mut self, group: Consumer, action: GroupAction, session: &Session) -> bool {
        let (reply, exchange) = self.call(group, action).await;
        let mut state = session.lock();
        state.is_gone |= matches!(reply, Some(GroupReply::Refused(GroupError::NoMember(_))));
        let Some(GroupReply::Member(generation, member)) = reply else { return false };
        state.generation = state.generation.max(generation);
        if self.coordinator(group).is_some_and(|id| exchange.leader(id).is_some()) {
            // Clocks drift by up to 1 %.
            let until = exchange.sent + member.session_timeout * 9 / 10;
            state.valid_until = state.valid_until.max(until);
        }
        let mut history = self.shared.checks.lock();
        let fences = history.fences.entry(group.name);
        fences.or_default().on_assignment(
            generation,
            exchange.answered,
            member.id,
            &member.partitions,
            &self.shared.findings,
        );
        true
    }

    /// Sends a request to a group's coordinator.
    pub(super) async fn call(
        &mut self,
        group: Consumer,
        action: GroupAction,
    ) -> (Option<GroupReply>, Exchange) {
        let created = self.created(group).unwrap_or_default();
        let request = GroupRequest { group: group.id(), created, action };
        let (response, exchange) = self.request(request.to_request(OLDEST_LEVEL)).await;
        let reply = if let Response::Command(response) = response
            && let CommandResponse::Task(reply) = *response
        {
            Some(reply.decode::<GroupReply>().expect("the coordinator's reply is valid"))
        } else {
            None
        };
        self.log(&format!("{} {:?}: {reply:?}", group.name, request.action));
        (reply, exchange)
    }

    /// Returns the metadata change that created a group or subscription, if it exists.
    pub(super) fn created(&self, consumer: Consumer) -> Option<ChangeIndex> {
        self.shared.observer.newest_view().subscriptions.get(&consumer.id()).map(|one| one.created)
    }

    /// Returns the partition whose task coordinates a group.
    pub(super) fn coordinator(&self, group: Consumer) -> Option<PartitionId> {
        let number = GroupRequest::partition_of(&group.id()) as usize;
        self.shared.partitions(GROUPS_TOPIC).get(number).map(|partition| partition.id)
    }
}
