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
    OffsetFetchResponsePartition, OffsetFetchResponseTopic,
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

use crate::context::{RequestContext, parse_partition, signed, text, topic_name};
use crate::error::{self, Scope};
use crate::groups::classic_error;
use crate::service::offsets::{ByPartition, NewOffsets, OffsetFailure, TopicPartition};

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
        result.ok_or(ResponseError::OffsetOutOfRange)?.clone().map_err(|it| classify(&it))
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
            let offset =
                (one.committed_offset, one.committed_leader_epoch, &one.committed_metadata);
            parse_commit(&topic.name, one.partition_index, offset)
        }));
    }
    let member = (&request.member_id, &request.group_instance_id);
    let committer = committer(request.generation_id_or_member_epoch, member);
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
            TxnOffsetCommitResponsePartition::default()
                .with_partition_index(one.partition_index)
                .with_error_code(outcome.code(&topic.name, one.partition_index))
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
    let named = request.topics.map(|all| all.into_iter().map(|it| (it.name, it.partition_indexes)));
    let named: Option<Vec<_>> = named.map(without_repeats);
    let (wanted, is_stable) = (named.as_deref().map(parse_partitions), request.require_stable);
    let fetched = ctx.kafka.fetch_kafka_offsets(ctx.caller, &request.group_id, wanted, is_stable);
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
                Ok(Some(CommittedOffset { offset, metadata, leader_epoch })) => response
                    .with_committed_leader_epoch(leader_epoch.map_or(-1, u32::cast_signed))
                    .with_committed_offset(signed(offset.0))
                    .with_metadata(Some(text(metadata))),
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
    let topics = named.into_iter().filter(|_| outcome.0.is_ok()).map(|(name, indexes)| {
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
    let allowed = ctx.kafka.authorize_transaction(ctx.caller, &request.transactional_id);
    allowed.map_err(|error| error::classify(&error, Scope::Transaction))?;
    let id =
        request.producer_id.0.try_into().map_err(|_| ResponseError::InvalidProducerIdMapping)?;
    let epoch =
        request.producer_epoch.try_into().map_err(|_| ResponseError::InvalidProducerEpoch)?;
    let mut offsets = BTreeMap::new();
    for topic in &request.topics {
        offsets.extend(topic.partitions.iter().filter_map(|one| {
            let offset =
                (one.committed_offset, one.committed_leader_epoch, &one.committed_metadata);
            parse_commit(&topic.name, one.partition_index, offset)
        }));
    }
    let member = (&request.member_id, &request.group_instance_id);
    let committer = committer(request.generation_id, member);
    let commit = NewOffsets { committer, producer: Some(KafkaProducer { id, epoch }), offsets };
    Ok(Outcome::new(ctx.kafka.commit_kafka_offsets(ctx.caller, &request.group_id, commit).await))
}

fn committer(generation: i32, (member, instance): (&StrBytes, &Option<StrBytes>)) -> Committer {
    let instance = instance.as_ref().map(StrBytes::to_string);
    Committer { generation, member: member.to_string(), instance }
}

fn parse_commit(
    topic: &str,
    index: i32,
    (offset, leader_epoch, metadata): (i64, i32, &Option<StrBytes>),
) -> Option<(TopicPartition, CommittedOffset)> {
    let offset = Offset(offset.try_into().ok()?);
    let metadata = metadata.as_deref().unwrap_or_default().to_owned();
    let commit = CommittedOffset { offset, metadata, leader_epoch: leader_epoch.try_into().ok() };
    Some((parse_partition(topic, index).ok()?, commit))
}

/// Lists each partition once, because its metadata makes the response far larger than the request.
fn without_repeats(
    named: impl Iterator<Item = (messages::TopicName, Vec<i32>)>,
) -> Vec<(messages::TopicName, Vec<i32>)> {
    let mut by_topic: BTreeMap<_, BTreeSet<i32>> = BTreeMap::new();
    named.for_each(|(name, indexes)| by_topic.entry(name).or_default().extend(indexes));
    by_topic.into_iter().map(|(name, indexes)| (name, indexes.into_iter().collect())).collect()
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
