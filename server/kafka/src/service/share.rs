//! The positions of share groups. A group has one ordinary subscription for each of its topics.

use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::command::{
    Command, CommandResponse, CursorAction, CursorCommand, CursorPosition, CursorTarget,
    PartitionCommand,
};
use sprawl_core::broker::request::Request;
use sprawl_core::cluster::access::{Action, Operation};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::subscription::{Delivery, DeliveryPatch, EXPIRES_NEVER, Subscription};
use sprawl_core::error::Refused;
use sprawl_core::ids::{Offset, SubscriptionId, TopicName};
use sprawl_server_service::authorization::Need;
use sprawl_server_service::groups::commands::{CHANGE_WAIT, bad_reply};
use sprawl_server_service::groups::shares::{self, shares_of};
use sprawl_server_service::{Caller, ServiceError};
use tokio::time::Instant;

use super::groups::{MembershipError, parse_group};
use crate::Kafka;

/// Returns the subscription of a share group to a topic.
pub(super) fn find_share(
    view: &View,
    group: &SubscriptionId,
    topic: &TopicName,
) -> Result<Arc<Subscription>, ServiceError> {
    let id = share_id(group, topic)?;
    let found = view.subscriptions.get(&id).ok_or_else(|| Refused::NoSubscription(id.clone()))?;
    if found.topics != [topic.clone().into()] || view.is_group(&id) {
        return Err(ServiceError::Conflict(format!(
            "subscription '{id}' exists, and is not that of a share group"
        )));
    }
    Ok(found.clone())
}

/// Returns whether a group has the position of a share group in any topic.
pub(super) fn has_shares(view: &View, group: &SubscriptionId) -> bool {
    let Ok(first) = format!("{group}.share").parse::<SubscriptionId>() else { return false };
    let ids = view.subscriptions.range(first.clone()..).map(|(id, _)| id.as_str());
    ids.take_while(|id| id.starts_with(first.as_str()))
        .any(|id| shares::share_of(view, id).is_some_and(|(own, _)| own == group.as_str()))
}

impl Kafka {
    /// Returns a group on which the caller may perform an operation. For a change of its
    /// positions, it must be empty.
    pub(crate) async fn share_group(
        &self,
        caller: &Caller,
        group: &str,
        operation: Operation,
    ) -> Result<SubscriptionId, MembershipError> {
        let id = parse_group(group)?;
        self.service.authorize(caller, Need::on_group(operation, &id))?;
        self.service.catch_up_view().await;
        if operation == Operation::Read {
            self.extend_group(caller, &id, &[]).await?;
        }
        if operation != Operation::Describe {
            self.check_empty(&id).await?;
        }
        Ok(id)
    }

    /// Returns the position of a share group in a partition, if it has one.
    pub(crate) async fn share_offset(
        &self,
        caller: &Caller,
        group: &SubscriptionId,
        (topic, number): (&TopicName, u32),
    ) -> Result<Option<CursorPosition>, ServiceError> {
        self.service.authorize(caller, Need::DescribeTopic(topic.as_str()))?;
        let view = self.service.view();
        if view.partition_number(topic, number).is_none()
            || find_share(&view, group, topic).is_err()
        {
            return Ok(None);
        }
        self.share_cursor(group, (topic, number), CursorAction::Report).await.map(Some)
    }

    /// Restarts the deliveries of a share group at an offset.
    pub(crate) async fn reset_share(
        &self,
        caller: &Caller,
        group: &SubscriptionId,
        (topic, number): (&TopicName, u32),
        offset: Offset,
    ) -> Result<(), ServiceError> {
        self.service.authorize(caller, Need::Topics(Action::Consume, topic.as_str()))?;
        if self.service.view().partition_number(topic, number).is_none() || topic.is_internal() {
            return Err(Refused::NoPartition(topic.clone(), number).into());
        }
        self.ensure_share(caller, group, topic).await?;
        let result = self
            .share_cursor(group, (topic, number), CursorAction::Reset(CursorTarget::Offset(offset)))
            .await;
        let detail = Some(format!("topic {topic}, partition {number}, offset {offset}"));
        self.audit_change(
            caller,
            ("AlterShareGroupOffsets", format!("group {group}")),
            detail,
            &result,
        );
        result.map(drop)
    }

    /// Forgets the position of a share group in a topic.
    pub(crate) async fn delete_share(
        &self,
        caller: &Caller,
        group: &SubscriptionId,
        topic: &TopicName,
    ) -> Result<(), ServiceError> {
        self.service.authorize(caller, Need::Topics(Action::Consume, topic.as_str()))?;
        let id = find_share(&self.service.view(), group, topic)?.id.clone();
        let result = self.service.change_metadata(ControlRequest::Unsubscribe { id }).await;
        let detail = Some(format!("topic {topic}"));
        self.audit_change(
            caller,
            ("DeleteShareGroupOffsets", format!("group {group}")),
            detail,
            &result,
        );
        result
    }

    /// Creates the subscription of a share group to a topic, unless it exists.
    pub(super) async fn ensure_share(
        &self,
        caller: &Caller,
        group: &SubscriptionId,
        topic: &TopicName,
    ) -> Result<(), ServiceError> {
        let id = share_id(group, topic)?;
        if !self.service.view().subscriptions.contains_key(&id) {
            // A view without the group's latest configs could start it at the wrong end.
            self.service.sync_catalog().await?;
            if !self.service.view().is_kafka_group(group) {
                return Err(ServiceError::Conflict(format!(
                    "group '{group}' was created for HTTP members"
                )));
            }
            // As in Kafka, a share group lasts until it is deleted.
            let patch = DeliveryPatch { expires: Some(EXPIRES_NEVER), ..DeliveryPatch::default() };
            self.service
                .change_metadata(ControlRequest::UpdateSubscription {
                    id: group.clone(),
                    patch: patch.clone(),
                })
                .await?;
            let (from, ack_wait) = self.share_settings(group);
            let delivery = DeliveryPatch { ack_wait, ..patch };
            self.service.subscribe_authorized(caller, (&id, topic), from, delivery).await?;
        }
        find_share(&self.service.view(), group, topic).map(drop)
    }

    pub(super) async fn set_lock_duration(
        &self,
        group: &SubscriptionId,
        lock: Option<Duration>,
    ) -> Result<(), ServiceError> {
        for (_, id) in shares_of(&self.service.view(), group) {
            let ack_wait = Some(lock.unwrap_or(Delivery::default().ack_wait));
            let patch = DeliveryPatch { ack_wait, ..DeliveryPatch::default() };
            self.service.change_metadata(ControlRequest::UpdateSubscription { id, patch }).await?;
        }
        Ok(())
    }

    async fn share_cursor(
        &self,
        group: &SubscriptionId,
        (topic, partition): (&TopicName, u32),
        action: CursorAction,
    ) -> Result<CursorPosition, ServiceError> {
        let build = |view: &View| {
            let found = find_share(view, group, topic)?;
            let (subscription, created, action) = (found.id.clone(), found.created, action.clone());
            let command = Command::Cursor(CursorCommand { subscription, created, action });
            Ok(Request::Command(Box::new(PartitionCommand {
                topic: topic.clone(),
                partition,
                command,
            })))
        };
        let decode = |response| {
            if let CommandResponse::Cursor(found) = response { Ok(found) } else { Err(bad_reply()) }
        };
        self.service.run_command(Instant::now() + CHANGE_WAIT, &build, decode).await
    }
}

fn share_id(group: &SubscriptionId, topic: &TopicName) -> Result<SubscriptionId, ServiceError> {
    shares::share_id(group.as_str(), topic)
        .ok_or_else(|| ServiceError::invalid("group", "the id is too long"))
}
