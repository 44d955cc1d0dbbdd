//! The groups of Kafka clients: their creation, membership, description and deletion.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use sprawl_core::cluster::access::{Action, Operation};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::group::{GROUP_TOPICS_MAX, groups_topic};
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::subscription::Subscription;
use sprawl_core::error::{GroupError, Refused};
use sprawl_core::ids::{NAME_BYTES_MAX, SubscriptionId, TopicName};
use sprawl_core::tasks::groups::{
    ClassicAction, ClassicDescription, ClassicError, ClassicJoin, ClassicMember, ClassicReply,
    ClassicState, Committer, ConsumerDescription, ConsumerError, GroupAction, GroupReply,
    GroupRequest, JoinKind, JoinedGeneration, KAFKA_MEMBERS_MAX, MemberAssignment,
    MemberDescription, MemberProfile, PROFILES_BYTES_MAX, escape_name,
};
use sprawl_server_service::authorization::Need;
use sprawl_server_service::groups::commands::{
    CHANGE_WAIT, CONCURRENT_COMMANDS_MAX, REPORT_WAIT, bad_reply,
};
use sprawl_server_service::groups::shares::shares_of;
use sprawl_server_service::{Caller, ServiceError};
use tokio::time::Instant;

use super::brokers::Broker;
use super::group_ids::listed_id;
use crate::Kafka;

/// The protocol type of Kafka's consumers. Groups of HTTP clients are reported with it too.
pub(crate) const CONSUMER_PROTOCOL: &str = "consumer";

/// The maximum length of a member id or instance id in a request, in bytes.
const MEMBER_ID_BYTES_MAX: usize = 512;

/// The failure of a request to a group's coordinator.
#[derive(Debug)]
pub(crate) enum MembershipError {
    /// The coordinator rejected the request.
    Rejected(ClassicError),
    /// The coordinator rejected a request of the consumer protocol.
    Consumer(ConsumerError),
    /// A regular expression is invalid or too large.
    InvalidRegex,
    /// The caller may not see a topic of the subscription.
    HiddenTopic,
    /// The group id is empty or too long.
    InvalidGroupId,
    /// The group cannot be deleted, because it has members.
    NotEmpty,
    Service(ServiceError),
}

/// A group in the terms of its members' protocol.
pub(crate) enum AnyGroup {
    Classic(ClassicDescription),
    Consumer(ConsumerDescription),
    /// A share group that has positions, but has never had a member.
    UnjoinedShare,
}

impl From<ServiceError> for MembershipError {
    fn from(error: ServiceError) -> Self {
        Self::Service(error)
    }
}

impl Kafka {
    /// Shows in health that `what` of a group exceed their limit.
    pub(super) fn report_group_limit(&self, group: &SubscriptionId, what: &str) {
        let reason = format!("{what} exceed their limit; divide its topics among several groups");
        self.service.report_kafka_too_large(format!("group {group}"), &reason);
    }

    /// Returns the broker to which clients send the requests for a group, if there is one.
    pub(crate) fn group_coordinator(
        &self,
        caller: &Caller,
        group: &str,
    ) -> Result<Option<Broker>, ServiceError> {
        let id = parse_group(group)?;
        self.service.access().authorize(caller, Need::DescribeGroup(id.as_str()))?;
        Ok(self.coordinator_broker(&groups_topic(), GroupRequest::partition_of(&id)))
    }

    /// Returns a group, after it creates the group and adds the topics if needed. The caller has
    /// authorized the topics.
    pub(crate) async fn ensure_kafka_group(
        &self,
        caller: &Caller,
        group: &str,
        topics: &[TopicName],
    ) -> Result<Arc<Subscription>, ServiceError> {
        let id = parse_group(group)?;
        self.service.access().authorize(caller, Need::Group(Action::Consume, id.as_str()))?;
        let found = self.extend_group(caller, &id, topics).await?;
        self.store_group_id(&id, group).await;
        self.service.messages().mark_local_use(&id).await?;
        Ok(found)
    }

    /// Returns those of the topics that exist, and that the caller may consume.
    pub(super) fn consumable<'a>(
        &self,
        caller: &Caller,
        topics: impl Iterator<Item = &'a TopicName>,
    ) -> Vec<TopicName> {
        let view = self.service.view();
        let existing =
            topics.filter(|topic| view.topics.contains_key(*topic) && !topic.is_internal());
        let allowed = existing.filter(|it| {
            self.service.access().permits(caller, Need::Topics(Action::Consume, it.as_str()))
        });
        allowed.cloned().collect()
    }

    pub(super) async fn extend_group(
        &self,
        caller: &Caller,
        id: &SubscriptionId,
        topics: &[TopicName],
    ) -> Result<Arc<Subscription>, ServiceError> {
        if let Ok(found) = find_with_topics(&self.service.view(), id, topics) {
            return Ok(found);
        }
        if topics.len() > GROUP_TOPICS_MAX {
            return Err(too_many_topics());
        }
        self.service.pools().check_subscription_share(caller, id).await?;
        let request = ControlRequest::ExtendGroup { id: id.clone(), topics: topics.to_vec() };
        self.service.change_metadata(request).await?;
        let view = self.service.await_view(|view| find_with_topics(view, id, topics).is_ok()).await;
        find_with_topics(&view, id, topics)
    }

    /// Chooses the id of a new member. As in Kafka, it starts with the instance id or client id.
    pub(crate) fn new_kafka_member_id(&self, profile: &MemberProfile) -> String {
        let name = profile.instance.as_ref().unwrap_or(&profile.client_id);
        let name = name.char_indices().take_while(|(at, _)| *at < NAME_BYTES_MAX);
        let name: String = name.map(|(_, letter)| letter).collect();
        format!("{name}-{:016x}{:016x}", self.service.random_number(), self.service.random_number())
    }

    /// Adds a member to a group, which is created if needed, and waits for the next generation.
    pub(crate) async fn join_kafka_group(
        &self,
        caller: &Caller,
        group: &str,
        join: ClassicJoin,
    ) -> Result<JoinedGeneration, MembershipError> {
        let id = self.authorize_member(caller, group)?;
        check_identity(&join.member, join.profile.instance.as_deref())?;
        if join.profile.bytes(&join.member) > PROFILES_BYTES_MAX {
            self.report_group_limit(&id, "the topics of a member");
            return Err(MembershipError::Rejected(ClassicError::GroupFull));
        }
        let new_instance =
            if join.kind == JoinKind::Known { None } else { join.profile.instance.clone() };
        let Some(instance) = new_instance else { return self.join(caller, group, &id, join).await };
        let joining = self.join(caller, group, &id, join);
        let joined = self.state.static_joins.run((id.clone(), instance), joining).await;
        joined.unwrap_or(Err(MembershipError::Rejected(ClassicError::FencedInstance)))
    }

    async fn join(
        &self,
        caller: &Caller,
        group: &str,
        id: &SubscriptionId,
        mut join: ClassicJoin,
    ) -> Result<JoinedGeneration, MembershipError> {
        let topics = self.consumable(caller, join.profile.topics.iter());
        self.ensure_kafka_group(caller, group, &topics).await?;
        self.service.messages().record_use(id).await;
        // The client may have found the real coordinator meanwhile, and joined there. A forwarded
        // join could arrive after that one, and would fence the client for good.
        let view = self.service.view();
        let coordinator = view.partition_number(&groups_topic(), GroupRequest::partition_of(id));
        if join.profile.instance.is_some()
            && join.kind != JoinKind::Known
            && coordinator.and_then(|it| it.led_by()) != Some(self.service.identity().disk)
        {
            return Err(ServiceError::from(Refused::NotReady).into());
        }
        // The coordinator ends each rebalance within the members' timeouts.
        loop {
            let action = ClassicAction::Join(Box::new(join.clone()));
            match self.poll_classic(id, action).await? {
                ClassicReply::Joined(joined) => return Ok(joined),
                // A member that is replaced while it waits must not join as a new one.
                ClassicReply::Waiting => join.kind = JoinKind::Known,
                ClassicReply::Done
                | ClassicReply::Assigned(_)
                | ClassicReply::Left(_)
                | ClassicReply::Group(_)
                | ClassicReply::Refused(_) => return Err(bad_reply().into()),
            }
        }
    }

    /// Passes on the leader's assignments, and waits for the member's own.
    pub(crate) async fn sync_kafka_group(
        &self,
        caller: &Caller,
        group: &str,
        from: Committer,
        assignments: Vec<(String, MemberAssignment)>,
    ) -> Result<Bytes, MembershipError> {
        let id = self.authorize_member(caller, group)?;
        check_identity(&from.member, from.instance.as_deref())?;
        if !MemberAssignment::fit_row(&assignments) {
            self.report_group_limit(&id, "its assignments");
            return Err(MembershipError::Rejected(ClassicError::AssignmentsTooLarge));
        }
        self.service.groups().find(&id).await?;
        let action = ClassicAction::Sync(from, assignments);
        loop {
            let reply = self.poll_classic(&id, action.clone()).await?;
            if reply != ClassicReply::Waiting {
                let ClassicReply::Assigned(data) = reply else { return Err(bad_reply().into()) };
                return Ok(data);
            }
        }
    }

    /// Renews a member's session.
    pub(crate) async fn kafka_heartbeat(
        &self,
        caller: &Caller,
        group: &str,
        from: Committer,
    ) -> Result<(), MembershipError> {
        let id = self.authorize_member(caller, group)?;
        check_identity(&from.member, from.instance.as_deref())?;
        self.service.groups().find(&id).await?;
        self.call_classic(&id, ClassicAction::Heartbeat(from), Instant::now() + CHANGE_WAIT)
            .await?;
        self.service.messages().record_use(&id).await;
        Ok(())
    }

    /// Removes members, each given by its id and instance id. Returns the error for each.
    pub(crate) async fn leave_kafka_group(
        &self,
        caller: &Caller,
        group: &str,
        members: Vec<(String, Option<String>)>,
    ) -> Result<Vec<Option<ClassicError>>, MembershipError> {
        let id = self.authorize_member(caller, group)?;
        if members.len() > KAFKA_MEMBERS_MAX {
            let reason = format!("more than {KAFKA_MEMBERS_MAX}");
            return Err(ServiceError::invalid("members", reason).into());
        }
        for (member, instance) in &members {
            check_identity(member, instance.as_deref())?;
        }
        self.service.groups().find(&id).await?;
        let deadline = Instant::now() + CHANGE_WAIT;
        let reply = self.call_classic(&id, ClassicAction::Leave(members.clone()), deadline).await?;
        let ClassicReply::Left(errors) = reply else { return Err(bad_reply().into()) };
        if !errors.contains(&None)
            && let Some(found) = self.consumer_description(&id, true, deadline).await?
        {
            return self.remove_consumers(&id, &found, members).await;
        }
        Ok(errors)
    }

    /// Describes a group. Members that use the HTTP API have partitions, but no encoded assignment.
    pub(crate) async fn describe_kafka_group(
        &self,
        caller: &Caller,
        group: &str,
    ) -> Result<AnyGroup, MembershipError> {
        let id = escape_name(group).ok_or(MembershipError::InvalidGroupId)?;
        self.service.access().authorize(caller, Need::DescribeGroup(id.as_str()))?;
        self.service.groups().find(&id).await?;
        self.any_description(caller, &id, true).await
    }

    async fn any_description(
        &self,
        caller: &Caller,
        id: &SubscriptionId,
        with_members: bool,
    ) -> Result<AnyGroup, MembershipError> {
        let deadline = Instant::now() + if with_members { CHANGE_WAIT } else { REPORT_WAIT };
        let mut description = self.classic_description(id, with_members, deadline).await?;
        if description.state != ClassicState::Empty {
            return Ok(AnyGroup::Classic(description));
        }
        if let Some(found) = self.consumer_description(id, with_members, deadline).await? {
            return Ok(AnyGroup::Consumer(found));
        }
        if !shares_of(&self.service.view(), id).is_empty() {
            return Ok(AnyGroup::UnjoinedShare);
        }
        if !self.service.view().settings.is_kafka_group(id) && !with_members {
            CONSUMER_PROTOCOL.clone_into(&mut description.protocol_type);
        }
        let membership = self.service.groups().membership(id, deadline).await?;
        let visible = self.service.access().visibility(caller)?;
        for mut member in membership.members {
            visible.filter_member(&mut member);
            description.members.push(http_member(id, member));
        }
        if !description.members.is_empty() {
            description.state = ClassicState::Stable;
            description.protocol_type = CONSUMER_PROTOCOL.to_owned();
            description.protocol = "sticky".to_owned();
        }
        Ok(AnyGroup::Classic(description))
    }

    /// Describes the visible groups that this broker coordinates.
    pub(crate) async fn list_kafka_groups(
        &self,
        caller: &Caller,
    ) -> Result<Vec<(String, AnyGroup)>, MembershipError> {
        let visible = self.service.access().visibility(caller)?;
        let sees_all = self.service.access().permits(caller, Need::on_cluster(Operation::Describe));
        let view = self.service.view();
        let topic = groups_topic();
        let is_own = |id: &SubscriptionId| {
            let broker = self.coordinator_broker(&topic, GroupRequest::partition_of(id));
            broker.is_some_and(|broker| broker.disk == self.service.identity().disk)
        };
        let groups: Vec<SubscriptionId> = view
            .settings
            .groups()
            .filter(|id| (sees_all || visible.has_group(id)) && is_own(id))
            .cloned()
            .collect();
        let listed = stream::iter(groups).map(|id| self.listed_group(caller, id));
        let commands_max = CONCURRENT_COMMANDS_MAX.get();
        let listed: Vec<_> = listed.buffered(commands_max).try_collect().await?;
        Ok(listed.into_iter().flatten().collect())
    }

    /// Deletes a group that has no members, with its offsets.
    pub(crate) async fn delete_kafka_group(
        &self,
        caller: &Caller,
        group: &str,
    ) -> Result<(), MembershipError> {
        let id = escape_name(group).ok_or(MembershipError::InvalidGroupId)?;
        self.service.access().authorize(caller, Need::on_group(Operation::Delete, &id))?;
        self.check_empty(&id).await?;
        let result = self.service.groups().delete(caller, &id).await;
        self.audit_change(caller, "DeleteGroups", format!("group {id}"), None, &result);
        Ok(result?)
    }

    /// Checks that a group exists, and has no members.
    pub(super) async fn check_empty(&self, id: &SubscriptionId) -> Result<(), MembershipError> {
        self.service.groups().find(id).await?;
        let found = self.service.groups().membership(id, Instant::now() + CHANGE_WAIT).await?;
        if found.members.is_empty() { Ok(()) } else { Err(MembershipError::NotEmpty) }
    }

    pub(crate) fn authorize_member(
        &self,
        caller: &Caller,
        group: &str,
    ) -> Result<SubscriptionId, MembershipError> {
        let id = escape_name(group).ok_or(MembershipError::InvalidGroupId)?;
        self.service.access().authorize(caller, Need::Group(Action::Consume, id.as_str()))?;
        Ok(id)
    }

    /// Returns `None` for a group that was deleted meanwhile.
    async fn listed_group(
        &self,
        caller: &Caller,
        id: SubscriptionId,
    ) -> Result<Option<(String, AnyGroup)>, MembershipError> {
        match self.any_description(caller, &id, false).await {
            Err(_) if !self.service.view().settings.is_group(&id) => Ok(None),
            found => Ok(Some((listed_id(&self.service.view(), &id), found?))),
        }
    }

    async fn classic_description(
        &self,
        id: &SubscriptionId,
        with_members: bool,
        deadline: Instant,
    ) -> Result<ClassicDescription, MembershipError> {
        let reply = self.call_classic(id, ClassicAction::Describe { with_members }, deadline).await;
        let ClassicReply::Group(description) = reply? else { return Err(bad_reply().into()) };
        Ok(description)
    }

    /// Sends a request that the coordinator may hold, and gives up when the node shuts down.
    async fn poll_classic(
        &self,
        id: &SubscriptionId,
        action: ClassicAction,
    ) -> Result<ClassicReply, MembershipError> {
        tokio::select! {
            biased;
            () = self.service.shutting_down() => {
                Err(ServiceError::Unavailable("the node is shutting down".to_owned()).into())
            }
            reply = self.call_classic(id, action, Instant::now() + CHANGE_WAIT) => reply,
        }
    }

    /// Sends a request to a group's coordinator. A rejection is returned as an error.
    async fn call_classic(
        &self,
        id: &SubscriptionId,
        action: ClassicAction,
        deadline: Instant,
    ) -> Result<ClassicReply, MembershipError> {
        let reply = self.service.groups().call(id, GroupAction::Classic(action), deadline).await?;
        let GroupReply::Classic(reply) = reply else { return Err(bad_reply().into()) };
        if let ClassicReply::Refused(error) = reply {
            if matches!(error, ClassicError::GroupFull) {
                self.report_group_limit(id, "its members");
            }
            return Err(MembershipError::Rejected(error));
        }
        Ok(reply)
    }
}

pub(super) fn parse_group(group: &str) -> Result<SubscriptionId, ServiceError> {
    escape_name(group).ok_or_else(|| ServiceError::invalid("group", "the id is empty or too long"))
}

pub(super) fn check_identity(member: &str, instance: Option<&str>) -> Result<(), ServiceError> {
    if member.len().max(instance.map_or(0, str::len)) > MEMBER_ID_BYTES_MAX {
        let reason = format!("an id is longer than {MEMBER_ID_BYTES_MAX} bytes");
        return Err(ServiceError::invalid("member", reason));
    }
    Ok(())
}

/// Returns a group if it consumes all the topics.
fn find_with_topics(
    view: &View,
    id: &SubscriptionId,
    topics: &[TopicName],
) -> Result<Arc<Subscription>, ServiceError> {
    let found = if view.settings.is_group(id) { view.subscriptions.get(id) } else { None };
    let found = found.ok_or_else(|| GroupError::NoGroup(id.clone()))?;
    match topics.iter().find(|topic| !found.matched.contains(*topic)) {
        None => Ok(found.clone()),
        Some(topic) if topic.is_internal() || !view.topics.contains_key(topic) => {
            Err(Refused::NoTopic(topic.clone()).into())
        }
        Some(_) if found.topics.len() + topics.len() > GROUP_TOPICS_MAX => Err(too_many_topics()),
        Some(_) => Err(Refused::NotReady.into()),
    }
}

fn too_many_topics() -> ServiceError {
    ServiceError::invalid("topics", format!("a group may have at most {GROUP_TOPICS_MAX}"))
}

fn http_member(group: &SubscriptionId, member: MemberDescription) -> ClassicMember {
    let by_topic = member.partitions.chunk_by(|(one, _), (other, _)| one == other);
    let partitions =
        by_topic.map(|all| (all[0].0.clone(), all.iter().map(|(_, number)| *number).collect()));
    ClassicMember {
        id: group.member(member.id).to_string(),
        instance: member.instance.as_ref().map(ToString::to_string),
        client_id: "http".to_owned(),
        assignment: MemberAssignment { data: Bytes::new(), partitions: partitions.collect() },
        ..ClassicMember::default()
    }
}
