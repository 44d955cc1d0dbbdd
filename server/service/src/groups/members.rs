//! Joining a group, renewing a member's session, and leaving.

use std::sync::Arc;
use std::time::Duration;

use sprawl_core::cluster::access::Action;
use sprawl_core::cluster::group::GroupConfig;
use sprawl_core::cluster::subscription::Subscription;
use sprawl_core::error::{GroupError, Refused};
use sprawl_core::ids::{Generation, MemberId, NUMBER_MAX, SubscriptionId};
use sprawl_core::tasks::groups::{GroupAction, GroupReply, MemberDescription};
use tokio::time::Instant;

use super::commands::{CHANGE_WAIT, REPORT_WAIT, bad_reply};
use super::{GroupSettings, Groups, check_session_timeout, parse_name};
use crate::authorization::Need;
use crate::messages::delivery_settings::differing_settings;
use crate::{Caller, ErrorKind, ServiceError};

/// A request to join a group, before validation.
pub struct JoinRequest {
    /// The id of the group.
    pub group: String,
    /// The name of a static member.
    pub instance: Option<String>,
    /// The member's session timeout; `None` uses the group's.
    pub session_timeout: Option<Duration>,
    /// The settings with which a missing group is created.
    pub settings: GroupSettings,
}

/// A member of a group, as its coordinator reports it.
pub struct MemberInfo {
    /// The group's subscription.
    pub group: Arc<Subscription>,
    /// The group's current generation.
    pub generation: Generation,
    /// The member and its assignment.
    pub member: MemberDescription,
}

impl MemberInfo {
    /// Returns the id under which the member pulls and settles messages.
    pub fn id(&self) -> SubscriptionId {
        self.group.id.member(self.member.id)
    }
}

impl Groups<'_> {
    /// Adds a member to a group, which is created if needed. Returns once the group's cursors exist
    /// and the new generation is committed. Also returns the names of the given delivery settings
    /// that differ from the group's, and so have no effect.
    pub async fn join(
        self,
        caller: &Caller,
        request: JoinRequest,
    ) -> Result<(MemberInfo, Vec<&'static str>), ServiceError> {
        let group = parse_name("group", &request.group)?;
        let topics = request.settings.topics.as_deref();
        self.service.access().authorize_subscription(caller, Action::Consume, &group, topics)?;
        let instance = request.instance.map(|name| parse_name("instance_id", &name)).transpose()?;
        let session_timeout = request.session_timeout.map(check_session_timeout).transpose()?;
        let definition = request.settings.validate(&self.service.view(), GroupConfig::default())?;
        let given = definition.delivery.clone();
        self.service.catch_up_view().await;
        self.ensure_group(caller, &group, definition).await?;
        // The view may have shown the group only now.
        self.service.access().authorize(caller, Need::Subscription(Action::Consume, &group))?;
        let member = MemberId(self.service.random_number() & NUMBER_MAX);
        let action = GroupAction::Join { member, instance, session_timeout };
        let info = self.ask_for_member(&group, action, CHANGE_WAIT).await?;
        self.service.clients().record_member(info.id().as_str(), caller.address);
        let ignored = differing_settings(&given, &info.group.delivery);
        Ok((info, ignored))
    }

    /// Renews a member's session, and returns its generation and partitions.
    pub async fn heartbeat(
        self,
        caller: &Caller,
        id: &SubscriptionId,
    ) -> Result<MemberInfo, ServiceError> {
        self.service.access().authorize(caller, Need::Subscription(Action::Consume, id))?;
        let info = self.send_heartbeat(id, CHANGE_WAIT).await?;
        self.service.messages().record_use(id).await;
        Ok(info)
    }

    /// Describes a member, without renewing its session.
    pub async fn describe_member(
        self,
        caller: &Caller,
        id: &SubscriptionId,
    ) -> Result<MemberInfo, ServiceError> {
        self.service.access().authorize(caller, Need::DescribeGroup(id.as_str()))?;
        let mut info = self.look_up_member(id).await?;
        self.service.access().visibility(caller)?.filter_member(&mut info.member);
        Ok(info)
    }

    async fn look_up_member(self, id: &SubscriptionId) -> Result<MemberInfo, ServiceError> {
        let (mut group, member) = self.find_member(id).await?;
        let mut found = self.membership(&group.id, Instant::now() + REPORT_WAIT).await;
        if found.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            // The view has just shown a deletion, and may yet show a new group of the same name.
            (group, _) = self.find_member(id).await?;
            found = self.membership(&group.id, Instant::now() + REPORT_WAIT).await;
        }
        let found = found.map_err(|error| member_error(id, error))?;
        let member = found.members.into_iter().find(|one| one.id == member);
        let member = member.ok_or_else(|| member_gone(id))?;
        Ok(MemberInfo { group, generation: found.generation, member })
    }

    /// Removes a member from its group. Its unacknowledged messages go to the other members.
    pub async fn leave(self, caller: &Caller, id: &SubscriptionId) -> Result<(), ServiceError> {
        self.service.access().authorize(caller, Need::Group(Action::Consume, id.as_str()))?;
        // A retried leave finds the member gone, so a heartbeat checks that it existed.
        let MemberInfo { group, member, .. } = self.send_heartbeat(id, CHANGE_WAIT).await?;
        let action = GroupAction::Leave(member.id);
        let deadline = Instant::now() + CHANGE_WAIT;
        match self.call(&group.id, action, deadline).await {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            Ok(_) | Err(_) => self.members.end(id),
        }
        Ok(())
    }

    /// Sends a heartbeat to the coordinator, and applies its reply to this node's session.
    pub(super) async fn send_heartbeat(
        self,
        id: &SubscriptionId,
        wait: Duration,
    ) -> Result<MemberInfo, ServiceError> {
        let renew = async {
            let (group, member) = self.find_member(id).await?;
            match self.ask_for_member(&group.id, GroupAction::Heartbeat(member), wait).await {
                // The view may show a deleted group of the same name. A lookup waits that out.
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    self.look_up_member(id).await.map_err(|_| member_gone(id))
                }
                result => result,
            }
        };
        let result: Result<MemberInfo, ServiceError> = renew.await;
        match &result {
            Ok(info) => self.members.record_generation(id, info.generation),
            Err(error) if error.kind() == ErrorKind::NotFound => self.members.end(id),
            Err(_) => {}
        }
        result
    }

    /// Splits a member's id, and finds its group.
    pub(super) async fn find_member(
        self,
        id: &SubscriptionId,
    ) -> Result<(Arc<Subscription>, MemberId), ServiceError> {
        let Some((group, member)) = id.split_member() else {
            if !self.service.view().subscriptions.contains_key(id) {
                return Err(Refused::NoSubscription(id.clone()).into());
            }
            return Err(ServiceError::Conflict(format!(
                "'{id}' is not a member of a consumer group; use the id that POST /subscribe \
                 returns for a \"group\""
            )));
        };
        let group = self.find(&group).await.map_err(|error| member_error(id, error))?;
        Ok((group, member))
    }

    async fn ask_for_member(
        self,
        group: &SubscriptionId,
        action: GroupAction,
        wait: Duration,
    ) -> Result<MemberInfo, ServiceError> {
        let reply = self.call(group, action, Instant::now() + wait).await?;
        let GroupReply::Member(generation, member) = reply else { return Err(bad_reply()) };
        Ok(MemberInfo { group: self.find(group).await?, generation, member })
    }
}

/// Builds the error that tells a member to join again.
pub(crate) fn member_gone(id: &SubscriptionId) -> ServiceError {
    GroupError::NoMember(id.clone()).into()
}

/// Reports a deleted group as the end of the membership.
fn member_error(id: &SubscriptionId, error: ServiceError) -> ServiceError {
    if error.kind() == ErrorKind::NotFound { member_gone(id) } else { error }
}
