//! The members of groups that use the consumer protocol (KIP-848), and of share groups.

use std::collections::BTreeSet;
use std::time::Duration;

use sprawl_core::ids::{SubscriptionId, TopicName};
use sprawl_core::tasks::groups::{
    ClassicError, ConsumerAction, ConsumerDescription, ConsumerError, ConsumerHeartbeat,
    ConsumerMember, ConsumerReply, GroupAction, GroupReply,
};
use sprawl_server_service::Caller;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::groups::commands::{CHANGE_WAIT, bad_reply};
use tokio::time::Instant;

use super::groups::{MembershipError, check_identity, parse_group};
use crate::Kafka;

/// The longest heartbeat interval of a member that waits for partitions.
const RECONCILING_INTERVAL: Duration = Duration::from_millis(500);

impl Kafka {
    /// Passes a heartbeat to the coordinator. Returns the member, and the time until its next one.
    pub(crate) async fn consumer_heartbeat(
        &self,
        caller: &Caller,
        group: &str,
        mut beat: ConsumerHeartbeat,
    ) -> Result<(ConsumerMember, Duration), MembershipError> {
        let id = self.authorize_member(caller, group)?;
        check_identity(&beat.member, beat.instance.as_deref())?;
        for topic in beat.topics.iter().flatten() {
            let allowed =
                self.service.access().authorize(caller, Need::DescribeTopic(topic.as_str()));
            allowed.map_err(|_| MembershipError::HiddenTopic)?;
        }
        if let Some((pattern, matched)) = &mut beat.regex {
            *matched = self.matching_topics(caller, pattern)?;
        }
        let matched = beat.regex.iter().flat_map(|(_, matched)| matched);
        let topics = self.consumable(caller, beat.topics.iter().flatten().chain(matched));
        if beat.epoch != ConsumerHeartbeat::JOIN {
            self.service.groups().find(&id).await?;
        }
        let is_shared = beat.is_shared;
        self.ensure_kafka_group(caller, group, if is_shared { &[] } else { &topics }).await?;
        let name = beat.member.clone();
        let [interval, timeout] = self.consumer_timing(&id, is_shared);
        beat.session_timeout = timeout;
        let (member, mut is_reconciled) =
            self.call_as_member(&id, ConsumerAction::Heartbeat(beat.into())).await?;
        // Topics and permissions change without a change of the expression.
        let matched = self.matching_topics(caller, &member.regex.0)?;
        if matched != member.regex.1 && member.epoch > 0 {
            let action = ConsumerAction::Match(name, (member.regex.0.clone(), matched));
            (_, is_reconciled) = self.call_as_member(&id, action).await?;
        }
        if is_shared && member.epoch > 0 {
            for topic in self.consumable(caller, member.topics.iter()) {
                self.ensure_share(caller, &id, &topic).await?;
            }
        }
        self.service.messages().record_use(&id).await;
        Ok((member, if is_reconciled { interval } else { interval.min(RECONCILING_INTERVAL) }))
    }

    /// Describes a group, if it uses the consumer protocol.
    pub(super) async fn consumer_description(
        &self,
        id: &SubscriptionId,
        with_members: bool,
        deadline: Instant,
    ) -> Result<Option<ConsumerDescription>, MembershipError> {
        match self.call_consumer(id, ConsumerAction::Describe { with_members }, deadline).await {
            Ok(ConsumerReply::Group(found)) => Ok(Some(found)),
            Ok(_) | Err(MembershipError::Consumer(ConsumerError::OtherProtocol)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the ids of the members of a consumer group that use the classic protocol.
    pub(crate) async fn classic_members(
        &self,
        caller: &Caller,
        group: &str,
    ) -> Result<BTreeSet<String>, MembershipError> {
        let id = parse_group(group)?;
        self.service.access().authorize(caller, Need::DescribeGroup(id.as_str()))?;
        let deadline = Instant::now() + CHANGE_WAIT;
        let reply = self.call_consumer(&id, ConsumerAction::ListClassicMembers, deadline).await?;
        let ConsumerReply::ClassicMembers(ids) = reply else { return Err(bad_reply().into()) };
        Ok(ids)
    }

    /// Removes members for an administrator, and returns the error for each.
    pub(super) async fn remove_consumers(
        &self,
        id: &SubscriptionId,
        group: &ConsumerDescription,
        members: Vec<(String, Option<String>)>,
    ) -> Result<Vec<Option<ClassicError>>, MembershipError> {
        let mut errors = Vec::new();
        for (member, instance) in members {
            let found = group.members.iter().find(|(own, it, _)| {
                if instance.is_some() { it.instance == instance } else { *own == member }
            });
            errors.push(match found {
                Some((own, ..)) if member.is_empty() || *own == member => {
                    let mut beat = ConsumerHeartbeat::default();
                    beat.member = own.clone();
                    beat.epoch = ConsumerHeartbeat::LEAVE;
                    beat.is_shared = group.is_shared;
                    self.call_as_member(id, ConsumerAction::Heartbeat(beat.into())).await?;
                    None
                }
                Some(_) => Some(ClassicError::FencedInstance),
                None => Some(ClassicError::UnknownMember),
            });
        }
        Ok(errors)
    }

    /// Returns the topics that an expression matches, and that the caller may see.
    fn matching_topics(
        &self,
        caller: &Caller,
        pattern: &str,
    ) -> Result<BTreeSet<TopicName>, MembershipError> {
        if pattern.is_empty() {
            return Ok(BTreeSet::new());
        }
        let regex = self.state.regexes.get(pattern).ok_or(MembershipError::InvalidRegex)?;
        let view = self.service.view();
        let visible = self.service.access().visibility(caller)?;
        let names =
            view.topics.keys().filter(|name| !name.is_internal() && regex.is_match(name.as_str()));
        Ok(names.filter(|name| visible.has_topic(name)).cloned().collect())
    }

    async fn call_as_member(
        &self,
        id: &SubscriptionId,
        action: ConsumerAction,
    ) -> Result<(ConsumerMember, bool), MembershipError> {
        let reply = self.call_consumer(id, action, Instant::now() + CHANGE_WAIT).await?;
        let ConsumerReply::Member(member, is_reconciled) = reply else {
            return Err(bad_reply().into());
        };
        Ok((*member, is_reconciled))
    }

    async fn call_consumer(
        &self,
        id: &SubscriptionId,
        action: ConsumerAction,
        deadline: Instant,
    ) -> Result<ConsumerReply, MembershipError> {
        let reply = self.service.groups().call(id, GroupAction::Consumer(action), deadline).await?;
        let GroupReply::Consumer(reply) = reply else { return Err(bad_reply().into()) };
        if let ConsumerReply::Refused(error) = reply {
            if matches!(error, ConsumerError::GroupFull) {
                self.report_group_limit(id, "its members");
            }
            return Err(MembershipError::Consumer(error));
        }
        Ok(reply)
    }
}
