//! SessionKeepsTime: a member leases a message and falls silent. It stays in its group for its
//! session timeout and not much longer, and its successor then gets the message.

use std::time::Duration;

use sprawl_core::broker::command::CommandResponse;
use sprawl_core::broker::request::{AckToken, Response, Settlement};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::group::{GroupConfig, groups_topic};
use sprawl_core::cluster::subscription::{DeliveryPatch, StartFrom};
use sprawl_core::error::GroupError;
use sprawl_core::ids::{ChangeIndex, MemberId};
use sprawl_core::level::OLDEST_LEVEL;
use sprawl_core::tasks::groups::{GroupAction, GroupReply, GroupRequest};

use super::client::{Client, Leaders, Timer, pull_request};
use super::positions::delivery;
use super::topics::Topic;
use crate::invariants::wording;
use crate::time::elapsed;

/// Longer than any run, so that only the end of a session ends a member's leases.
const ACK_WAIT: Duration = Duration::from_secs(3_600);
/// Time after which a member that gets no message makes way for a new one. The response to one of
/// its pulls may have been lost.
const MEMBER_PATIENCE: Duration = Duration::from_secs(4);

/// A member that has received a message.
struct Member {
    id: MemberId,
    token: AckToken,
    /// The timer of its last heartbeat, and the coordinators at that time.
    session: Timer,
    coordinators: Leaders,
}

impl Client {
    /// Lets a session expire, and then changes, deletes and re-creates the group.
    pub(super) async fn outlive_session(&mut self, topic: &mut Topic) {
        let timeout = Duration::from_millis(self.rng.pick(&[1_000, 2_000]));
        let created = self.create_group(topic, timeout).await;
        self.publish(topic).await;
        let silent = self.join_and_pull(created).await;
        self.await_expiry(created, &silent).await;
        let successor = self.join_and_pull(created).await;
        self.return_after_expiry(created, &silent).await;
        let id = self.subscription();
        let topics = vec![topic.name.clone().into()];
        let config = GroupConfig { session_timeout: timeout * 2, ..GroupConfig::default() };
        let delivery = DeliveryPatch::default();
        self.change(ControlRequest::ConfigureGroup { id, topics, delivery, config }).await;
        self.settle(&self.subscription().member(successor.id), successor.token, Settlement::Ack)
            .await;
        // The group is deleted under its live member.
        self.unsubscribe().await;
        if self.is_in_doubt {
            return;
        }
        let created = self.create_group(topic, timeout).await;
        self.shared.count("groups re-created");
        if let Some(members) = self.members(created).await.filter(|all| !all.is_empty()) {
            let detail = format!("a new group already has the members {}", wording::list(members));
            self.violated("DeletedMeansGone", &detail);
        }
        // The acknowledgement went with the old group, so the message comes again.
        self.join_and_pull(created).await;
        self.unsubscribe().await;
    }

    /// Creates the group, and returns the metadata change that created it.
    async fn create_group(&mut self, topic: &Topic, session_timeout: Duration) -> ChangeIndex {
        let request = ControlRequest::CreateGroup {
            id: self.subscription(),
            topics: vec![topic.name.clone().into()],
            from: StartFrom::Earliest,
            delivery: delivery(ACK_WAIT),
            config: GroupConfig { session_timeout, ..GroupConfig::default() },
        };
        self.change(request).await;
        let view = self.view();
        view.subscriptions.get(&self.subscription()).map(|one| one.created).unwrap_or_default()
    }

    /// Joins under new ids until a member receives a message.
    async fn join_and_pull(&mut self, created: ChangeIndex) -> Member {
        loop {
            let id = MemberId(self.rng.range(1, u64::MAX >> 1));
            let began = elapsed();
            let session_timeout = self.rng.pick(&[None, Some(Duration::from_millis(1_500))]);
            // Each member is static, and so replaces the one whose patience has ended.
            let instance = Some(self.subscription());
            let mut action = GroupAction::Join { member: id, instance, session_timeout };
            let mut token = None;
            while token.is_some() || elapsed() - began < MEMBER_PATIENCE {
                let sent = elapsed();
                let coordinators = self.leaders(&groups_topic());
                match (self.call(created, action.clone()).await, token) {
                    (Some(GroupReply::Member(_, member)), Some(token)) => {
                        let session = Timer::started(sent, member.session_timeout);
                        return Member { id, token, session, coordinators };
                    }
                    (Some(GroupReply::Member(..)), None) => {
                        action = GroupAction::Heartbeat(id);
                        let request = pull_request(&self.subscription().member(id), 1);
                        token = self.pull(request).await.pop().map(|delivered| delivered.token);
                    }
                    (Some(GroupReply::Refused(GroupError::NoMember(_))), _) => break,
                    (other, _) => self.wait_for("a join or heartbeat", &other).await,
                }
            }
        }
    }

    /// Describes the group until a silent member has left it.
    async fn await_expiry(&mut self, created: ChangeIndex, member: &Member) {
        let Member { id, session, coordinators, .. } = member;
        let number = GroupRequest::partition_of(&self.subscription());
        loop {
            let is_overdue = self.is_calm && session.is_overdue();
            let is_listed = self.members(created).await.map(|all| all.contains(id));
            let coordinator =
                self.view().partition_number(&groups_topic(), number).map(|one| one.id);
            // A new coordinator starts every session anew.
            let is_timed = coordinator.is_some_and(|one| self.kept_leader(coordinators, one));
            // A delayed join of an earlier member would replace this one.
            let is_early = session.is_running() && !self.is_in_doubt;
            if is_timed && is_listed == Some(true) && is_overdue {
                let detail =
                    format!("{id} is still a member after its session timeout of {session}");
                self.violated("SessionKeepsTime", &detail);
            } else if is_timed && is_listed == Some(false) && is_early {
                let detail =
                    format!("member {id} was removed within its session timeout of {session}");
                self.violated("SessionKeepsTime", &detail);
            }
            if is_listed == Some(false) {
                return self.shared.count("sessions expired");
            }
            self.wait_for("the expiry of a session", id).await;
        }
    }

    /// The expired member returns after its successor has received the message.
    async fn return_after_expiry(&mut self, created: ChangeIndex, zombie: &Member) {
        let heartbeat = self.call(created, GroupAction::Heartbeat(zombie.id)).await;
        let consumer = self.subscription().member(zombie.id);
        let extension = self.settle(&consumer, zombie.token, Settlement::Extend { by: None }).await;
        // During the faults, a deposed coordinator or leader may still serve the zombie.
        let is_served =
            matches!(heartbeat, Some(GroupReply::Member(..))) || extension == Some(true);
        if is_served && self.is_calm {
            let extension = match extension {
                Some(true) => "was accepted",
                Some(false) => "was refused",
                None => "failed",
            };
            let reply = heartbeat.map(|reply| format!("this reply: {}", wording::in_words(&reply)));
            let detail = format!(
                "the expired member {} is still served: its lease extension {extension}, and its \
                 heartbeat got {}",
                zombie.id,
                wording::optional(reply, "no reply")
            );
            self.violated("StaleAckIsRefused", &detail);
        }
    }

    async fn members(&mut self, created: ChangeIndex) -> Option<Vec<MemberId>> {
        let GroupReply::Group(group) = self.call(created, GroupAction::Describe).await? else {
            return None;
        };
        Some(group.members.iter().map(|member| member.id).collect())
    }

    /// Sends a request to the group's coordinator once.
    async fn call(&mut self, created: ChangeIndex, action: GroupAction) -> Option<GroupReply> {
        let request = GroupRequest { group: self.subscription(), created, action };
        let response = self.request(request.to_request(OLDEST_LEVEL)).await;
        let reply = if let Response::Command(response) = response
            && let CommandResponse::Task(reply) = *response
        {
            Some(reply.decode::<GroupReply>().expect("the coordinator's reply is valid"))
        } else {
            None
        };
        self.log(&format!("{:?}: {reply:?}", request.action));
        reply
    }
}
