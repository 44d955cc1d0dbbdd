//! The ListOffsets and OffsetForLeaderEpoch APIs: the bounds of a partition, and offsets by time.

use futures_util::{StreamExt as _, stream};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::list_offsets_request::ListOffsetsPartition;
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use kafka_protocol::messages::{
    ListOffsetsRequest, ListOffsetsResponse, OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
};
use sprawl_core::broker::log::Isolation;
use sprawl_core::time::WallTime;
use sprawl_core::zoo::is_planted;

use crate::context::{RequestContext, isolation, signed};
use crate::error::{self, Scope};

/// The timestamps that ask for the end and the start of a partition.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
/// The timestamp that asks for the message with the highest one.
const MAX_TIMESTAMP: i64 = -3;
/// The timestamps that ask about tiered storage, which Kafka clients do not see.
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;

/// The maximum number of partitions that one request searches at once.
const CONCURRENT_SEARCHES_MAX: usize = 8;

pub(crate) async fn list_offsets(
    ctx: &RequestContext<'_>,
    request: ListOffsetsRequest,
) -> ListOffsetsResponse {
    let isolation = isolation(request.isolation_level);
    let mut topics = Vec::new();
    for topic in request.topics {
        let searches = stream::iter(topic.partitions);
        let searches = searches.map(|partition| list(ctx, &topic.name, partition, isolation));
        let partitions = searches.buffered(CONCURRENT_SEARCHES_MAX).collect().await;
        let response = ListOffsetsTopicResponse::default().with_partitions(partitions);
        topics.push(response.with_name(topic.name));
    }
    ListOffsetsResponse::default().with_topics(topics)
}

/// Consumers read only committed messages, so no change of the leader truncates what they have
/// read. Every epoch is therefore reported to reach the end of the log.
pub(crate) async fn offset_for_leader_epoch(
    ctx: &RequestContext<'_>,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let mut topics = Vec::new();
    for topic in request.topics {
        let mut partitions = Vec::new();
        for one in topic.partitions {
            let latest = ListOffsetsPartition::default()
                .with_partition_index(one.partition)
                .with_current_leader_epoch(one.current_leader_epoch)
                .with_timestamp(LATEST);
            let response = EpochEndOffset::default().with_partition(one.partition);
            partitions.push(
                match find(ctx, &topic.topic, &latest, Isolation::ReadUncommitted).await {
                    Ok(_) if one.leader_epoch < 0 => response,
                    Ok((end, _)) => {
                        response.with_leader_epoch(one.leader_epoch).with_end_offset(end)
                    }
                    Err(error) => response.with_error_code(error.code()),
                },
            );
        }
        let result = OffsetForLeaderTopicResult::default().with_topic(topic.topic);
        topics.push(result.with_partitions(partitions));
    }
    OffsetForLeaderEpochResponse::default().with_topics(topics)
}

async fn list(
    ctx: &RequestContext<'_>,
    topic: &str,
    request: ListOffsetsPartition,
    isolation: Isolation,
) -> ListOffsetsPartitionResponse {
    let response =
        ListOffsetsPartitionResponse::default().with_partition_index(request.partition_index);
    match find(ctx, topic, &request, isolation).await {
        Ok((offset, timestamp)) => response.with_offset(offset).with_timestamp(timestamp),
        Err(error) => response.with_error_code(error.code()),
    }
}

/// Returns an offset and its timestamp, each -1 if there is none.
async fn find(
    ctx: &RequestContext<'_>,
    topic: &str,
    request: &ListOffsetsPartition,
    isolation: Isolation,
) -> Result<(i64, i64), ResponseError> {
    let index = request.partition_index;
    let epoch = request.current_leader_epoch;
    let (topic, number) = ctx.current_partition(&ctx.service.view(), topic, index, epoch)?;
    let classify = |error| error::classify(&error, Scope::Read);
    if request.timestamp >= 0 || request.timestamp == MAX_TIMESTAMP {
        let found = match u64::try_from(request.timestamp).map(WallTime) {
            Ok(at) => ctx.kafka.find_by_timestamp(ctx.caller, &topic, number, at, isolation).await,
            Err(_) => ctx.kafka.find_max_timestamp(ctx.caller, &topic, number, isolation).await,
        };
        let found = found.map_err(classify)?;
        return Ok(found.map_or((-1, -1), |(offset, time)| (signed(offset.0), signed(time.0))));
    }
    if matches!(request.timestamp, EARLIEST | EARLIEST_LOCAL) {
        let start = ctx.kafka.log_start(ctx.caller, &topic, number).await.map_err(classify)?;
        return Ok((signed(start.0), -1));
    }
    let bounds = ctx.kafka.log_bounds(ctx.caller, &topic, number).await.map_err(classify)?;
    match request.timestamp {
        LATEST if is_planted("latest-offset-ignores-isolation") => Ok((signed(bounds.end.0), -1)),
        LATEST => Ok((signed(bounds.readable_end(isolation).0), -1)),
        LATEST_TIERED => Ok((-1, -1)),
        _ => Err(ResponseError::UnsupportedVersion),
    }
}
