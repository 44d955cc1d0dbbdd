//! Keeps other clients from changing the offsets of a group that has Kafka members.
//!
//! # Q19. A group with Kafka members cannot be reset
//!
//! A Kafka consumer keeps its position in memory, so it would not notice a reset. A reset of a
//! group that only Kafka clients have used is a commit without a member, which the coordinator
//! checks and stores in one step. Any other group has its cursors moved directly. Its coordinator
//! approves that before and after, and the reset fails if a Kafka member has joined in between.
//!
//! *Without it:* a reset reports success, and the consumer's next commit erases it.

use sprawl_core::broker::command::CursorPosition;
use sprawl_core::broker::log::CommittedOffset;
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::pattern::TopicPattern;
use sprawl_core::error::{GroupError, Refused};
use sprawl_core::ids::{Generation, Offset, SubscriptionId, TopicName};
use sprawl_core::tasks::groups::{
    Committer, GroupAction, GroupReply, OFFSETS_PER_REQUEST_MAX, OffsetsAction, OffsetsReply,
    OffsetsRequest,
};
use tokio::time::Instant;

use super::Groups;
use super::commands::{CHANGE_WAIT, REPORT_WAIT, bad_reply};
use super::offsets::CursorKey;
use super::shares::share_of;
use crate::ServiceError;

/// A cursor, its current position, and the offset to which it is to move.
pub(super) struct CursorMove<'a> {
    pub(super) key: &'a CursorKey,
    pub(super) from: &'a CursorPosition,
    pub(super) to: Offset,
}

impl Groups<'_> {
    /// Moves the cursors of a group that only Kafka clients have used, through its coordinator.
    /// Returns `false`, and changes nothing, for any other group and for one that has members.
    pub(super) async fn move_kafka_offsets(
        self,
        id: &SubscriptionId,
        moves: &[CursorMove<'_>],
    ) -> Result<bool, ServiceError> {
        let view = self.service.view();
        let had_http_members = moves.iter().any(|one| one.from.generation != Generation(0));
        if !view.settings.is_kafka_group(id) || had_http_members {
            return Ok(false);
        }
        let mut offsets = Vec::new();
        for CursorMove { key, from, to } in moves {
            if view.partitions.get(&key.partition_id).is_none() {
                return Err(Refused::NoPartition(key.topic.clone(), key.partition).into());
            }
            let offset = (*to).max(from.start).min(from.end);
            offsets.push((key.partition_id, CommittedOffset::new(offset)));
        }

        let deadline = Instant::now() + CHANGE_WAIT;
        for (number, chunk) in offsets.chunks(OFFSETS_PER_REQUEST_MAX).enumerate() {
            let committer = Committer { generation: -1, member: String::new(), instance: None };
            let action =
                OffsetsAction::Commit { committer, producer: None, offsets: chunk.to_vec() };
            let request = OffsetsRequest { view: view.version, action };
            let is_first = number == 0;
            match self.call(id, GroupAction::Offsets(request), deadline).await {
                Ok(GroupReply::Offsets(OffsetsReply::Stored)) => {}
                Ok(GroupReply::Offsets(OffsetsReply::Rejected(_))) if is_first => return Ok(false),
                Ok(GroupReply::Offsets(OffsetsReply::Rejected(_))) => {
                    return Err(interrupted(&GroupError::HasKafkaMembers(id.clone()).into()));
                }
                Ok(_) => return Err(bad_reply()),
                Err(error) if is_first => return Err(error),
                Err(error) => return Err(interrupted(&error)),
            }
        }
        Ok(true)
    }

    /// Checks that no Kafka member uses the cursors of a group, or of a share group's subscription.
    pub(super) async fn check_no_kafka_members(
        self,
        id: &SubscriptionId,
    ) -> Result<(), ServiceError> {
        let Some(group) = group_of(&self.service.view(), id) else { return Ok(()) };
        self.ask_for_approval(&group, Instant::now() + CHANGE_WAIT).await
    }

    /// Checks that no Kafka member has joined while cursors were moved directly.
    pub(super) async fn confirm_move(self, id: &SubscriptionId) -> Result<(), ServiceError> {
        // The members of a share group keep no position, so a late one does not undo the move.
        if !self.service.view().settings.is_group(id) {
            return Ok(());
        }
        self.check_no_kafka_members(id).await.map_err(|error| interrupted(&error))
    }

    /// Checks that no Kafka member needs the offsets of a group or subscription that is to be
    /// deleted. A group of HTTP clients can be deleted while its coordinator is unavailable.
    pub(crate) async fn check_offsets_removable(
        self,
        id: &SubscriptionId,
    ) -> Result<(), ServiceError> {
        let view = self.service.view();
        let Some(group) = group_of(&view, id) else { return Ok(()) };
        if view.settings.is_kafka_group(&group) {
            return self.ask_for_approval(&group, Instant::now() + CHANGE_WAIT).await;
        }
        match self.ask_for_approval(&group, Instant::now() + REPORT_WAIT).await {
            Err(error) if is_about_kafka_members(&error) => Err(error),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Checks that no Kafka member consumes a topic that a group would lose with these `topics`.
    pub(super) async fn check_topics_removable(
        self,
        id: &SubscriptionId,
        topics: &[TopicPattern],
    ) -> Result<(), ServiceError> {
        let view = self.service.view();
        let Some(group) = view.subscriptions.get(id) else { return Ok(()) };
        let is_removed = |topic: &TopicName| {
            group.matched.contains(topic) && !topics.iter().any(|pattern| pattern.matches(topic))
        };
        if !group.matched.iter().any(is_removed) {
            return Ok(());
        }
        let refusal = match self.check_offsets_removable(id).await {
            Err(error) if is_about_kafka_members(&error) => error,
            result => return result,
        };
        let membership = self.membership(id, Instant::now() + CHANGE_WAIT).await?;
        let mut assigned = membership.members.iter().flat_map(|member| &member.partitions);
        // During a rebalance, the assignments do not show what the members will consume.
        if membership.is_rebalancing || assigned.any(|(topic, _)| is_removed(topic)) {
            return Err(refusal);
        }
        Ok(())
    }

    async fn ask_for_approval(
        self,
        group: &SubscriptionId,
        deadline: Instant,
    ) -> Result<(), ServiceError> {
        let action = GroupAction::Validate { generation: None, member: None };
        match self.call(group, action, deadline).await {
            Ok(_) => Ok(()),
            // The question changes nothing, so its caller has not changed anything either.
            Err(ServiceError::OutcomeUnknown(_)) => Err(ServiceError::Unavailable(format!(
                "the coordinator of consumer group '{group}' did not respond"
            ))),
            Err(error) => Err(error),
        }
    }
}

/// Returns the group whose Kafka members could use the cursors of `id`.
fn group_of(view: &View, id: &SubscriptionId) -> Option<SubscriptionId> {
    if view.settings.is_group(id) {
        return Some(id.clone());
    }
    let (group, _) = share_of(view, id.as_str())?;
    group.parse().ok()
}

fn is_about_kafka_members(error: &ServiceError) -> bool {
    matches!(error, ServiceError::Refused(Refused::Group(GroupError::HasKafkaMembers(_))))
}

fn interrupted(cause: &ServiceError) -> ServiceError {
    ServiceError::OutcomeUnknown(format!(
        "the new offsets may not be in effect; send the request again: {cause}"
    ))
}
