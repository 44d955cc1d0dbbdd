//! Committing, reading and deleting the offsets of Kafka consumers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use sprawl_core::broker::command::{
    Command, CommandResponse, CursorAction, CursorCommand, PartitionCommand,
};
use sprawl_core::broker::log::{CommittedOffset, OFFSET_METADATA_BYTES_MAX};
use sprawl_core::broker::request::Request;
use sprawl_core::cluster::access::{Action, Operation};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{SettingKey, SettingScope, View};
use sprawl_core::cluster::subscription::Subscription;
use sprawl_core::error::{GroupError, Refused};
use sprawl_core::ids::{KafkaProducer, PartitionId, SubscriptionId, TopicName};
use sprawl_core::small_limits::Limit;
use sprawl_core::tasks::groups::{
    Committer, GroupAction, GroupReply, OFFSETS_PER_REQUEST_MAX, OffsetsAction, OffsetsError,
    OffsetsReply, OffsetsRequest, PendingOffset, escape_name,
};
use sprawl_server_service::authorization::Need;
use sprawl_server_service::groups::commands::{CHANGE_WAIT, bad_reply};
use sprawl_server_service::{Caller, ServiceError};
use tokio::time::Instant;

use crate::Kafka;

/// The maximum number of cursors that one request reads at once.
const CONCURRENT_READS_MAX: Limit<usize> = Limit::new(64, "kafka-offset-reads", &[1, 2]);

/// A topic, and the number of one of its partitions.
pub(crate) type TopicPartition = (TopicName, u32);

/// The reason why an operation failed for one partition.
#[derive(Clone, Debug)]
pub(crate) enum OffsetFailure {
    /// The partition does not exist, or the caller may not use it.
    Topic(ServiceError),
    /// The group or its coordinator is not available to the caller.
    Group(ServiceError),
    Rejected(OffsetsError),
    MetadataTooLarge,
    /// An open transaction has an offset for the partition.
    Unstable,
}

/// The result of an operation for each partition.
pub(crate) type ByPartition<T> = BTreeMap<TopicPartition, Result<T, OffsetFailure>>;

/// A request to commit offsets.
pub(crate) struct NewOffsets {
    pub(crate) committer: Committer,
    /// The producer whose open transaction the offsets are part of.
    pub(crate) producer: Option<KafkaProducer>,
    pub(crate) offsets: BTreeMap<TopicPartition, CommittedOffset>,
}

impl Kafka {
    /// Commits offsets. The group is created if it does not exist.
    pub(crate) async fn commit_kafka_offsets(
        &self,
        caller: &Caller,
        group: &str,
        NewOffsets { committer, producer, offsets }: NewOffsets,
    ) -> Result<ByPartition<()>, ServiceError> {
        self.service
            .access()
            .authorize(caller, Need::Group(Action::Consume, parse_name(group)?.as_str()))?;
        let mut results = ByPartition::new();
        let mut accepted = Vec::new();
        let view =
            self.view_with(&offsets.keys().map(|(topic, _)| topic).collect::<Vec<_>>()).await;
        for (key, offset) in offsets {
            match self.find_partition(caller, &view, &key, Some(Action::Consume)) {
                Ok(_) if offset.metadata.len() > OFFSET_METADATA_BYTES_MAX => {
                    results.insert(key, Err(OffsetFailure::MetadataTooLarge));
                }
                Ok(id) => accepted.push((key, (id, offset))),
                Err(failure) => drop(results.insert(key, Err(failure))),
            }
        }
        let is_long =
            |result: &Result<(), _>| matches!(result, Err(OffsetFailure::MetadataTooLarge));
        if results.values().any(is_long) {
            // As in Kafka, an error of the membership comes first.
            let check = OffsetsAction::Commit {
                committer: committer.clone(),
                producer,
                offsets: Vec::new(),
            };
            if let Err(failure @ OffsetFailure::Rejected(_)) =
                self.call_offsets(&parse_name(group)?, check).await
            {
                results
                    .values_mut()
                    .filter(|it| is_long(it))
                    .for_each(|it| *it = Err(failure.clone()));
            }
        }
        if accepted.is_empty() {
            return Ok(results);
        }
        let topics: BTreeSet<_> = accepted.iter().map(|((topic, _), _)| topic.clone()).collect();
        let group = self.ensure_kafka_group(caller, group, &Vec::from_iter(topics)).await?;
        for chunk in accepted.chunks(OFFSETS_PER_REQUEST_MAX) {
            let offsets = chunk.iter().map(|(_, offset)| offset.clone()).collect();
            let action = OffsetsAction::Commit { committer: committer.clone(), producer, offsets };
            let result = self.call_offsets(&group.id, action).await.map(drop);
            results.extend(chunk.iter().map(|(key, _)| (key.clone(), result.clone())));
        }
        self.service.messages().record_use(&group.id).await;
        Ok(results)
    }

    /// Reads committed offsets. Without `wanted`, reads all that the caller may see.
    pub(crate) async fn fetch_kafka_offsets(
        &self,
        caller: &Caller,
        group: &str,
        wanted: Option<BTreeSet<TopicPartition>>,
        requires_stable: bool,
    ) -> Result<ByPartition<Option<CommittedOffset>>, ServiceError> {
        let id = parse_name(group)?;
        self.service.access().authorize(caller, Need::DescribeGroup(id.as_str()))?;
        let view = self.view_of_group(&id, wanted.as_ref()).await?;
        let is_listing = wanted.is_none();
        let group = if view.settings.is_group(&id) { view.subscriptions.get(&id) } else { None };
        let visible = self.service.access().visibility(caller)?;
        let all = || {
            let partitions = group.into_iter().flat_map(|group| view.partitions_of(group));
            let partitions = partitions.filter(|one| visible.has_topic(&one.topic));
            partitions.map(|one| (one.topic.clone(), one.number)).collect()
        };
        let mut results = ByPartition::new();
        let mut known = Vec::new();
        for key in wanted.unwrap_or_else(all) {
            match self.find_partition(caller, &view, &key, None) {
                Ok(id) if group.is_some_and(|it| it.matched.contains(&key.0)) => {
                    known.push((key, id))
                }
                Err(OffsetFailure::Topic(error)) if error.is_access_error() => {
                    results.insert(key, Err(OffsetFailure::Topic(error)));
                }
                Ok(_) | Err(_) => drop(results.insert(key, Ok(None))),
            }
        }
        let Some(group) = group else { return Ok(results) };
        for chunk in known.chunks(OFFSETS_PER_REQUEST_MAX) {
            results.extend(self.read_kafka_offsets(group, chunk, requires_stable).await?);
        }
        results.retain(|_, result| !is_listing || !matches!(result, Ok(None)));
        Ok(results)
    }

    /// Deletes offsets, except in topics that the group's members consume.
    pub(crate) async fn delete_kafka_offsets(
        &self,
        caller: &Caller,
        group: &str,
        partitions: BTreeSet<TopicPartition>,
    ) -> Result<ByPartition<()>, ServiceError> {
        let id = parse_name(group)?;
        self.service.access().authorize(caller, Need::on_group(Operation::Delete, &id))?;
        let view = self.view_of_group(&id, Some(&partitions)).await?;
        let group = if view.settings.is_group(&id) { view.subscriptions.get(&id) } else { None };
        let group = group.ok_or_else(|| GroupError::NoGroup(id.clone()))?;
        let mut results = ByPartition::new();
        let mut known = Vec::new();
        for key in partitions {
            match self.find_partition(caller, &view, &key, Some(Action::Consume)) {
                Ok(partition) if group.matched.contains(&key.0) => known.push((key, partition)),
                result => drop(results.insert(key, result.map(drop))),
            }
        }
        let by_topic = known.chunk_by(|one, next| one.0.0 == next.0.0);
        let chunks: Vec<_> = by_topic.flat_map(|all| all.chunks(OFFSETS_PER_REQUEST_MAX)).collect();
        for chunk in chunks {
            let action = OffsetsAction::Delete(chunk.iter().map(|(_, id)| *id).collect());
            let result = self.call_offsets(&id, action).await.map(drop);
            results.extend(chunk.iter().map(|(key, _)| (key.clone(), result.clone())));
        }
        Ok(results)
    }

    /// Finds a partition on which the caller may perform `action`, or else that it may see.
    fn find_partition(
        &self,
        caller: &Caller,
        view: &View,
        key: &TopicPartition,
        action: Option<Action>,
    ) -> Result<PartitionId, OffsetFailure> {
        let (topic, number) = key;
        let name = topic.as_str();
        let need = action.map_or(Need::DescribeTopic(name), |action| Need::Topics(action, name));
        self.service.access().authorize(caller, need).map_err(OffsetFailure::Topic)?;
        let found = if topic.is_internal() { None } else { view.partition_number(topic, *number) };
        let missing = || OffsetFailure::Topic(Refused::NoPartition(topic.clone(), *number).into());
        found.map(|partition| partition.id).ok_or_else(missing)
    }

    /// Returns a view that has the group with the wanted partitions, or else every confirmed
    /// change. A lagging view would report no offset, and the consumer would skip messages.
    async fn view_of_group(
        &self,
        id: &SubscriptionId,
        wanted: Option<&BTreeSet<TopicPartition>>,
    ) -> Result<Arc<View>, ServiceError> {
        let view = self.view_with(&[]).await;
        let has_all = view.subscriptions.get(id).zip(wanted).is_some_and(|(group, wanted)| {
            let has = |(topic, number): &TopicPartition| {
                group.matched.contains(topic) && view.partition_number(topic, *number).is_some()
            };
            wanted.iter().all(has)
        });
        if has_all {
            return Ok(view);
        }
        if !self.service.catch_up_view().await {
            // Removing a setting that never existed commits an entry, and changes nothing.
            let name =
                format!("barrier.{}", self.service.random_number()).parse().expect("a valid name");
            let key = SettingKey { scope: SettingScope::Cluster, name };
            self.service.change_metadata(ControlRequest::Set(vec![(key, None)])).await?;
        }
        Ok(self.service.view())
    }

    /// Asks the coordinator, and then the cursors of the offsets that it does not know.
    async fn read_kafka_offsets(
        &self,
        group: &Subscription,
        partitions: &[(TopicPartition, PartitionId)],
        requires_stable: bool,
    ) -> Result<ByPartition<Option<CommittedOffset>>, ServiceError> {
        let action = OffsetsAction::Read(partitions.iter().map(|(_, id)| *id).collect());
        let pending = match self.call_offsets(&group.id, action).await {
            Ok(OffsetsReply::Pending(pending)) if pending.len() == partitions.len() => pending,
            Err(OffsetFailure::Group(error)) => return Err(error),
            Ok(_) | Err(_) => return Err(bad_reply()),
        };
        let keys: Vec<_> = partitions.iter().map(|(key, _)| key.clone()).zip(pending).collect();
        let reads_max = CONCURRENT_READS_MAX.applied_to(keys.len());
        let reads = stream::iter(keys)
            .map(|(key, pending)| self.resolve_offset(group, key, pending, requires_stable));
        let results: Vec<_> = reads.buffer_unordered(reads_max).collect().await;
        results.into_iter().collect()
    }

    async fn resolve_offset(
        &self,
        group: &Subscription,
        key: TopicPartition,
        pending: PendingOffset,
        requires_stable: bool,
    ) -> Result<(TopicPartition, Result<Option<CommittedOffset>, OffsetFailure>), ServiceError>
    {
        if pending.is_unstable && requires_stable {
            return Ok((key, Err(OffsetFailure::Unstable)));
        }
        if let Some(unapplied) = pending.unapplied {
            return Ok((key, Ok(unapplied)));
        }
        let build = |_: &View| {
            let subscription = group.id.clone();
            let created = group.created;
            let action = CursorAction::ReadOffset;
            let command = Command::Cursor(CursorCommand { subscription, created, action });
            let (topic, partition) = key.clone();
            Ok(Request::Command(Box::new(PartitionCommand { topic, partition, of: None, command })))
        };
        let offset = self
            .service
            .groups()
            .run_command(Instant::now() + CHANGE_WAIT, &build, stored_offset)
            .await?;
        Ok((key, Ok(offset)))
    }

    async fn call_offsets(
        &self,
        group: &SubscriptionId,
        action: OffsetsAction,
    ) -> Result<OffsetsReply, OffsetFailure> {
        let action =
            GroupAction::Offsets(OffsetsRequest { view: self.service.view().version, action });
        let reply = self.service.groups().call(group, action, Instant::now() + CHANGE_WAIT).await;
        let GroupReply::Offsets(reply) = reply.map_err(OffsetFailure::Group)? else {
            return Err(OffsetFailure::Group(bad_reply()));
        };
        if matches!(reply, OffsetsReply::Rejected(OffsetsError::TooLarge)) {
            self.report_group_limit(group, "the offsets of a commit");
        }
        match reply {
            OffsetsReply::Rejected(error) => Err(OffsetFailure::Rejected(error)),
            OffsetsReply::Stored | OffsetsReply::Pending(_) => Ok(reply),
        }
    }
}

fn parse_name(name: &str) -> Result<SubscriptionId, ServiceError> {
    escape_name(name).ok_or_else(|| ServiceError::invalid("id", "must not be empty or too long"))
}

fn stored_offset(response: CommandResponse) -> Result<Option<CommittedOffset>, ServiceError> {
    if let CommandResponse::Offset(offset) = response { Ok(offset) } else { Err(bad_reply()) }
}
