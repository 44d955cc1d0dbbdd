//! The positions of share groups. A group has one ordinary subscription for each of its topics.

use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::command::{
    Command, CommandResponse, CursorAction, CursorCommand, CursorPosition, CursorTarget,
    PartitionCommand,
};
use sprawl_core::broker::log::Isolation;
use sprawl_core::broker::request::Request;
use sprawl_core::cluster::access::{Action, Operation};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{Partition, SettingKey, SettingScope, SettingValue, View};
use sprawl_core::cluster::subscription::{
    Delivery, DeliveryPatch, Expires, StartFrom, Subscription,
};
use sprawl_core::error::Refused;
use sprawl_core::ids::{Offset, SubscriptionId, TopicName};
use sprawl_server_service::authorization::Need;
use sprawl_server_service::groups::commands::{CHANGE_WAIT, bad_reply};
use sprawl_server_service::groups::shares::{self, shares_of};
use sprawl_server_service::{Caller, ServiceError};
use tokio::time::Instant;

use super::groups::{MembershipError, parse_group};
use super::share_records::SharePartition;
use crate::Kafka;

/// Returns the subscription of a share group to a topic.
pub(super) fn find_share(
    view: &View,
    group: &SubscriptionId,
    topic: &TopicName,
) -> Result<Arc<Subscription>, ServiceError> {
    let id = share_id(group, topic)?;
    let found = view.subscriptions.get(&id).ok_or_else(|| Refused::NoSubscription(id.clone()))?;
    if found.topics != [topic.clone().into()] || view.settings.is_group(&id) {
        return Err(ServiceError::Conflict(format!(
            "subscription '{id}' exists, and is not that of a share group"
        )));
    }
    Ok(found.clone())
}

/// Returns the setting that marks a partition in which a share group has no position yet, although
/// it has one in another partition of the topic.
fn unstarted_key(subscription: &SubscriptionId, number: u32) -> SettingKey {
    let name = format!("kafka.unstarted.{number}").parse().expect("a valid name");
    SettingKey { scope: SettingScope::Subscription(subscription.clone()), name }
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
        self.service.access().authorize(caller, Need::on_group(operation, &id))?;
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
        topic: &TopicName,
        number: u32,
    ) -> Result<Option<CursorPosition>, ServiceError> {
        self.service.access().authorize(caller, Need::DescribeTopic(topic.as_str()))?;
        let view = self.service.view();
        let has_position = find_share(&view, group, topic)
            .is_ok_and(|share| !view.settings.contains_key(&unstarted_key(&share.id, number)));
        let Some(partition) = view.partition_number(topic, number).filter(|_| has_position) else {
            return Ok(None);
        };
        self.share_cursor(group, partition, CursorAction::Report).await.map(Some)
    }

    /// Restarts the deliveries of a share group at an offset.
    pub(crate) async fn reset_share(
        &self,
        caller: &Caller,
        group: &SubscriptionId,
        topic: &TopicName,
        number: u32,
        offset: Offset,
    ) -> Result<(), ServiceError> {
        self.service.access().authorize(caller, Need::Topics(Action::Consume, topic.as_str()))?;
        let partition = find_partition(&self.service.view(), topic, number)?;
        let is_new = find_share(&self.service.view(), group, topic).is_err();
        self.ensure_share(caller, group, topic).await?;
        if is_new {
            // As in Kafka, the other partitions get their positions at their first fetch.
            let view = self.service.view();
            let id = share_id(group, topic)?;
            let count = view.topics.get(topic).map_or(0, |it| it.partitions.len() as u32);
            let marks =
                (0..count).map(|it| (unstarted_key(&id, it), Some(SettingValue::Flag(true))));
            self.service.change_metadata(ControlRequest::Set(marks.collect())).await?;
        }
        let result = self.set_share_position(group, &partition, offset).await;
        let detail = Some(format!("topic {topic}, partition {number}, offset {offset}"));
        self.audit_change(
            caller,
            "AlterShareGroupOffsets",
            format!("group {group}"),
            detail,
            &result,
        );
        result
    }

    /// Gives a share group its first position in a partition that this node leads, if it has none.
    pub(super) async fn start_share(
        &self,
        caller: &Caller,
        SharePartition { group, topic, number, subscription, .. }: &SharePartition,
    ) -> Result<(), ServiceError> {
        let is_unstarted =
            || self.service.view().settings.contains_key(&unstarted_key(subscription, *number));
        if !is_unstarted() {
            return Ok(());
        }
        self.service.sync_catalog().await?;
        let partition = find_partition(&self.service.view(), topic, *number)?;
        let bounds = self.bounds_of(topic, *number).await?;
        let isolation = Isolation::ReadUncommitted;
        let offset = match self.share_settings(group).0 {
            StartFrom::Earliest => bounds.start,
            StartFrom::Latest => bounds.readable_end(isolation),
            StartFrom::Offset(offset) => offset,
            StartFrom::Time(at) => {
                let found = self.find_by_timestamp(caller, topic, *number, at, isolation).await?;
                found.map_or(bounds.readable_end(isolation), |(offset, _)| offset)
            }
        };
        // An offset found after another fetch had started the partition would skip records.
        self.service.sync_catalog().await?;
        if is_unstarted() {
            self.set_share_position(group, &partition, offset).await?;
        }
        Ok(())
    }

    async fn set_share_position(
        &self,
        group: &SubscriptionId,
        partition: &Partition,
        offset: Offset,
    ) -> Result<(), ServiceError> {
        let reset = CursorAction::Reset(CursorTarget::Offset(offset));
        self.share_cursor(group, partition, reset).await?;
        let mark = unstarted_key(&share_id(group, &partition.topic)?, partition.number);
        if self.service.view().settings.contains_key(&mark) {
            self.service.change_metadata(ControlRequest::Set(vec![(mark, None)])).await?;
        }
        Ok(())
    }

    /// Forgets the position of a share group in a topic.
    pub(crate) async fn delete_share(
        &self,
        caller: &Caller,
        group: &SubscriptionId,
        topic: &TopicName,
    ) -> Result<(), ServiceError> {
        self.service.access().authorize(caller, Need::Topics(Action::Consume, topic.as_str()))?;
        let id = find_share(&self.service.view(), group, topic)?.id.clone();
        let result = self.service.change_metadata(ControlRequest::Unsubscribe { id }).await;
        let detail = Some(format!("topic {topic}"));
        self.audit_change(
            caller,
            "DeleteShareGroupOffsets",
            format!("group {group}"),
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
            if !self.service.view().settings.is_kafka_group(group) {
                return Err(ServiceError::Conflict(format!(
                    "group '{group}' was created for HTTP members"
                )));
            }
            // As in Kafka, a share group lasts until it is deleted.
            let patch = DeliveryPatch { expires: Some(Expires::Never), ..DeliveryPatch::default() };
            self.service
                .change_metadata(ControlRequest::UpdateSubscription {
                    id: group.clone(),
                    patch: patch.clone(),
                })
                .await?;
            let (from, ack_wait) = self.share_settings(group);
            let delivery = DeliveryPatch { ack_wait, ..patch };
            self.service
                .subscriptions()
                .subscribe_authorized(caller, (&id, topic), from, delivery)
                .await?;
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
        partition: &Partition,
        action: CursorAction,
    ) -> Result<CursorPosition, ServiceError> {
        let build = |view: &View| {
            let found = find_share(view, group, &partition.topic)?;
            let command = Command::Cursor(CursorCommand {
                subscription: found.id.clone(),
                created: found.created,
                action: action.clone(),
            });
            Ok(Request::Command(Box::new(PartitionCommand::to(partition, command))))
        };
        let decode = |response| {
            if let CommandResponse::Cursor(found) = response { Ok(found) } else { Err(bad_reply()) }
        };
        self.service.groups().run_command(Instant::now() + CHANGE_WAIT, &build, decode).await
    }
}

fn find_partition(view: &View, topic: &TopicName, number: u32) -> Result<Arc<Partition>, Refused> {
    let partition = view.partition_number(topic, number).filter(|_| !topic.is_internal());
    partition.cloned().ok_or_else(|| Refused::NoPartition(topic.clone(), number))
}

fn share_id(group: &SubscriptionId, topic: &TopicName) -> Result<SubscriptionId, ServiceError> {
    shares::share_id(group.as_str(), topic)
        .ok_or_else(|| ServiceError::invalid("group", "the id is too long"))
}
