//! The APIs that commit, read and delete a group's offsets.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::{
    self, OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse,
    OffsetFetchRequest, OffsetFetchResponse, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};
use kafka_protocol::protocol::StrBytes;
use sprawl_core::broker::log::CommittedOffset;
use sprawl_core::ids::{KafkaProducer, Offset};
use sprawl_core::tasks::groups::{Committer, OffsetsError};
use sprawl_server_service::{ErrorKind, ServiceError};

use crate::context::{RequestContext, parse_partition, signed, text, topic_name, without_repeats};
use crate::error::{self, Scope};
use crate::groups::classic_error;
use crate::service::offsets::{ByPartition, NewOffsets, OffsetFailure, TopicPartition};
use crate::transactions::add_implicitly;

/// The first version of OffsetFetch that has a list of groups.
const GROUP_BATCH_VERSION: i16 = 8;
/// The first version of TxnOffsetCommit that adds the group to the transaction.
const IMPLICIT_ADD_VERSION: i16 = 5;

/// The outcome of a request: an error for all partitions, or a result for each.
struct Outcome<T>(Result<ByPartition<T>, ResponseError>);

impl<T: Clone> Outcome<T> {
    fn new(result: Result<ByPartition<T>, ServiceError>) -> Self {
        Self(result.map_err(|error| group_error(&error)))
    }

    /// Returns the result of a partition. One that was not passed to the service is invalid.
    fn get(&self, topic: &str, index: i32) -> Result<T, ResponseError> {
        let results = self.0.as_ref().map_err(|error| *error)?;
        let result = results.get(&parse_partition(topic, index)?);
        result.ok_or(ResponseError::UnknownTopicOrPartition)?.clone().map_err(|it| classify(&it))
    }

    fn code(&self, topic: &str, index: i32) -> i16 {
        self.get(topic, index).err().map_or(0, |error| error.code())
    }

    fn request_code(&self) -> i16 {
        self.0.as_ref().err().map_or(0, ResponseError::code)
    }
}

pub(crate) async fn offset_commit(
    ctx: &RequestContext<'_>,
    request: OffsetCommitRequest,
) -> OffsetCommitResponse {
    let mut offsets = BTreeMap::new();
    for topic in &request.topics {
        offsets.extend(topic.partitions.iter().filter_map(|one| {
            parse_commit(
                &topic.name,
                one.partition_index,
                one.committed_offset,
                one.committed_leader_epoch,
                &one.committed_metadata,
            )
        }));
    }
    let mut committer = committer(
        request.generation_id_or_member_epoch,
        &request.member_id,
        &request.group_instance_id,
    );
    if committer.generation < 0 {
        // With the consumer protocol, a client has an id although it never joins.
        committer.member.clear();
    }
    let commit = NewOffsets { committer, producer: None, offsets };
    let outcome =
        Outcome::new(ctx.kafka.commit_kafka_offsets(ctx.caller, &request.group_id, commit).await);
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|one| {
            OffsetCommitResponsePartition::default()
                .with_partition_index(one.partition_index)
                .with_error_code(outcome.code(&topic.name, one.partition_index))
        });
        let response = OffsetCommitResponseTopic::default().with_partitions(partitions.collect());
        response.with_name(topic.name)
    });
    OffsetCommitResponse::default().with_topics(topics.collect())
}

pub(crate) async fn txn_offset_commit(
    ctx: &RequestContext<'_>,
    request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let outcome = commit_in_transaction(ctx, &request).await;
    let outcome = outcome.unwrap_or_else(|error| Outcome(Err(error)));
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|one| {
            let code = match outcome.get(&topic.name, one.partition_index) {
                // Producers know only the classic protocol's error.
                Err(ResponseError::StaleMemberEpoch) => ResponseError::IllegalGeneration.code(),
                result => result.err().map_or(0, |error| error.code()),
            };
            TxnOffsetCommitResponsePartition::default()
                .with_partition_index(one.partition_index)
                .with_error_code(code)
        });
        let response =
            TxnOffsetCommitResponseTopic::default().with_partitions(partitions.collect());
        response.with_name(topic.name)
    });
    TxnOffsetCommitResponse::default().with_topics(topics.collect())
}

pub(crate) async fn offset_fetch(
    ctx: &RequestContext<'_>,
    request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    if ctx.version < GROUP_BATCH_VERSION {
        let named = request
            .topics
            .map(|all| without_repeats(all.into_iter().map(|it| (it.name, it.partition_indexes))));
        return fetch_group(ctx, &request.group_id, named, request.require_stable).await;
    }
    let mut groups = Vec::new();
    let mut seen = BTreeSet::new();
    for group in request.groups {
        if !seen.insert(group.group_id.clone()) {
            continue;
        }
        let named = group
            .topics
            .map(|all| without_repeats(all.into_iter().map(|it| (it.name, it.partition_indexes))));
        let fetched = fetch_group(ctx, &group.group_id, named, request.require_stable).await;
        groups.push(in_batch_form(fetched).with_group_id(group.group_id));
    }
    OffsetFetchResponse::default().with_groups(groups)
}

fn in_batch_form(single: OffsetFetchResponse) -> OffsetFetchResponseGroup {
    let topics = if single.error_code == 0 { single.topics } else { Vec::new() };
    let topics = topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|one| {
            OffsetFetchResponsePartitions::default()
                .with_partition_index(one.partition_index)
                .with_committed_offset(one.committed_offset)
                .with_committed_leader_epoch(one.committed_leader_epoch)
                .with_metadata(one.metadata)
                .with_error_code(one.error_code)
        });
        OffsetFetchResponseTopics::default()
            .with_name(topic.name)
            .with_partitions(partitions.collect())
    });
    OffsetFetchResponseGroup::default()
        .with_topics(topics.collect())
        .with_error_code(single.error_code)
}

async fn fetch_group(
    ctx: &RequestContext<'_>,
    group: &str,
    named: Option<Vec<(messages::TopicName, Vec<i32>)>>,
    is_stable: bool,
) -> OffsetFetchResponse {
    let wanted = named.as_deref().map(parse_partitions);
    let fetched = ctx.kafka.fetch_kafka_offsets(ctx.caller, group, wanted, is_stable);
    let outcome = Outcome::new(fetched.await);
    let listed = || {
        let keys: Vec<&TopicPartition> = outcome.0.iter().flat_map(ByPartition::keys).collect();
        let numbers = |keys: &[&TopicPartition]| keys.iter().map(|key| key.1 as i32).collect();
        let by_topic = keys.chunk_by(|one, next| one.0 == next.0);
        by_topic.map(|keys| (topic_name(&keys[0].0), numbers(keys))).collect()
    };
    let topics = named.unwrap_or_else(listed).into_iter().map(|(name, indexes)| {
        let partitions = indexes.into_iter().map(|index| {
            let response = OffsetFetchResponsePartition::default().with_partition_index(index);
            match outcome.get(&name, index) {
                Ok(Some(commit)) => {
                    let (offset, leader_epoch) = committed_position(&commit);
                    response
                        .with_committed_leader_epoch(leader_epoch)
                        .with_committed_offset(offset)
                        .with_metadata(Some(text(commit.metadata)))
                }
                Ok(None) => response.with_committed_offset(-1),
                Err(error) => response.with_committed_offset(-1).with_error_code(error.code()),
            }
        });
        OffsetFetchResponseTopic::default().with_partitions(partitions.collect()).with_name(name)
    });
    OffsetFetchResponse::default()
        .with_topics(topics.collect())
        .with_error_code(outcome.request_code())
}

pub(crate) async fn offset_delete(
    ctx: &RequestContext<'_>,
    request: OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    let named = request.topics.into_iter().map(|topic| {
        (topic.name, topic.partitions.iter().map(|one| one.partition_index).collect())
    });
    let named: Vec<_> = named.collect();
    let partitions = parse_partitions(&named);
    let deleted = ctx.kafka.delete_kafka_offsets(ctx.caller, &request.group_id, partitions).await;
    let outcome = match deleted {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            Outcome(Err(ResponseError::GroupIdNotFound))
        }
        deleted => Outcome::new(deleted),
    };
    let reported = if outcome.0.is_ok() { named } else { Vec::new() };
    let topics = reported.into_iter().map(|(name, indexes)| {
        let partitions = indexes.into_iter().map(|index| {
            OffsetDeleteResponsePartition::default()
                .with_partition_index(index)
                .with_error_code(outcome.code(&name, index))
        });
        OffsetDeleteResponseTopic::default().with_partitions(partitions.collect()).with_name(name)
    });
    OffsetDeleteResponse::default()
        .with_topics(topics.collect())
        .with_error_code(outcome.request_code())
}

async fn commit_in_transaction(
    ctx: &RequestContext<'_>,
    request: &TxnOffsetCommitRequest,
) -> Result<Outcome<()>, ResponseError> {
    let allowed = ctx.kafka.authorize_transactional_id(ctx.caller, &request.transactional_id);
    allowed.map_err(|error| error::classify(&error, Scope::Transaction))?;
    let id =
        request.producer_id.0.try_into().map_err(|_| ResponseError::InvalidProducerIdMapping)?;
    let epoch =
        request.producer_epoch.try_into().map_err(|_| ResponseError::InvalidProducerEpoch)?;
    let producer = KafkaProducer { id, epoch };
    if ctx.version >= IMPLICIT_ADD_VERSION {
        let group = ctx.kafka.group_participant(ctx.caller, &request.group_id).await;
        let group = BTreeSet::from([group.map_err(|error| group_error(&error))?]);
        add_implicitly(ctx, &request.transactional_id, producer, group).await?;
    }
    let mut offsets = BTreeMap::new();
    for topic in &request.topics {
        offsets.extend(topic.partitions.iter().filter_map(|one| {
            parse_commit(
                &topic.name,
                one.partition_index,
                one.committed_offset,
                one.committed_leader_epoch,
                &one.committed_metadata,
            )
        }));
    }
    let committer = committer(
        request.generation_id_or_member_epoch,
        &request.member_id,
        &request.group_instance_id,
    );
    let commit = NewOffsets { committer, producer: Some(producer), offsets };
    Ok(Outcome::new(ctx.kafka.commit_kafka_offsets(ctx.caller, &request.group_id, commit).await))
}

fn committer(generation: i32, member: &StrBytes, instance: &Option<StrBytes>) -> Committer {
    let instance = instance.as_ref().map(StrBytes::to_string);
    Committer { generation, member: member.to_string(), instance }
}

fn parse_commit(
    topic: &str,
    index: i32,
    offset: i64,
    leader_epoch: i32,
    metadata: &Option<StrBytes>,
) -> Option<(TopicPartition, CommittedOffset)> {
    let metadata = metadata.as_deref().unwrap_or_default().to_owned();
    Some((parse_partition(topic, index).ok()?, stored_commit(offset, leader_epoch, metadata)))
}

/// Converts a commit to its stored form, whose offset is unsigned.
///
/// Clients commit -1 or -2 to start again by their reset policy, and read that number back. It
/// takes the place of the leader epoch, which is never negative otherwise. The cursor moves to the
/// start of the log, as it does when an offset is deleted.
fn stored_commit(offset: i64, leader_epoch: i32, metadata: String) -> CommittedOffset {
    if let Ok(offset) = u64::try_from(offset) {
        let leader_epoch = leader_epoch.try_into().ok();
        return CommittedOffset { offset: Offset(offset), metadata, leader_epoch };
    }
    let negative = i32::try_from(offset).unwrap_or(i32::MIN);
    CommittedOffset { offset: Offset(0), metadata, leader_epoch: Some(negative.cast_unsigned()) }
}

/// Returns the offset and the leader epoch that [`stored_commit`] has stored.
fn committed_position(commit: &CommittedOffset) -> (i64, i32) {
    match commit.leader_epoch.map(u32::cast_signed) {
        Some(negative @ ..0) => (negative.into(), -1),
        leader_epoch => (signed(commit.offset.0), leader_epoch.unwrap_or(-1)),
    }
}

fn parse_partitions(named: &[(messages::TopicName, Vec<i32>)]) -> BTreeSet<TopicPartition> {
    let all = named.iter().flat_map(|(name, all)| all.iter().map(|it| parse_partition(name, *it)));
    all.flatten().collect()
}

/// Classifies a failure of a whole request. A group that was deleted meanwhile is worth a retry.
fn group_error(error: &ServiceError) -> ResponseError {
    match error.kind() {
        ErrorKind::Invalid => ResponseError::InvalidGroupId,
        ErrorKind::NotFound => ResponseError::CoordinatorNotAvailable,
        _ => error::classify(error, Scope::Group),
    }
}

fn classify(failure: &OffsetFailure) -> ResponseError {
    match failure {
        OffsetFailure::Topic(error) => error::classify(error, Scope::Topic),
        OffsetFailure::Group(error) => group_error(error),
        OffsetFailure::MetadataTooLarge => ResponseError::OffsetMetadataTooLarge,
        OffsetFailure::Unstable => ResponseError::UnstableOffsetCommit,
        OffsetFailure::Rejected(error) => match error {
            OffsetsError::Member(error) => classic_error(*error),
            OffsetsError::ProducerFenced => ResponseError::InvalidProducerEpoch,
            OffsetsError::NoTransaction => ResponseError::InvalidTxnState,
            OffsetsError::TooLarge => ResponseError::InvalidCommitOffsetSize,
            OffsetsError::TopicConsumed => ResponseError::GroupSubscribedToTopic,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_is_read_back_even_if_its_offset_is_negative() {
        for (offset, epoch) in [(0, -1), (0, 0), (7, i32::MAX), (-1, -1), (-2, -1), (-1_001, -1)] {
            let commit = stored_commit(offset, epoch, String::new());
            assert_eq!(committed_position(&commit), (offset, epoch));
            assert_eq!(signed(commit.offset.0), offset.max(0));
        }
    }

    #[test]
    fn negative_leader_epoch_is_not_taken_for_an_offset() {
        assert_eq!(committed_position(&stored_commit(0, -2, String::new())), (0, -1));
    }
}
