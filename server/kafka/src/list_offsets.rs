//! The ListOffsets API: the start and end of a partition, and offsets by time.

use futures_util::{StreamExt as _, stream};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::list_offsets_request::ListOffsetsPartition;
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use sprawl_core::broker::log::Isolation;
use sprawl_core::time::WallTime;

use crate::context::{RequestContext, isolation, parse_partition, signed};
use crate::error::{self, Scope};

/// The timestamps that ask for the end and the start of a partition.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

/// The maximum number of partitions that one request searches at once.
const CONCURRENT_SEARCHES_MAX: usize = 8;

pub(crate) async fn list_offsets(
    ctx: &RequestContext<'_>,
    request: ListOffsetsRequest,
) -> ListOffsetsResponse {
    let (isolation, mut topics) = (isolation(request.isolation_level), Vec::new());
    for topic in request.topics {
        let searches = stream::iter(topic.partitions);
        let searches = searches.map(|partition| list(ctx, &topic.name, partition, isolation));
        let partitions = searches.buffered(CONCURRENT_SEARCHES_MAX).collect().await;
        let response = ListOffsetsTopicResponse::default().with_partitions(partitions);
        topics.push(response.with_name(topic.name));
    }
    ListOffsetsResponse::default().with_topics(topics)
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
    let (topic, number) = parse_partition(topic, request.partition_index)?;
    let classify = |error| error::classify(&error, Scope::Read);
    if let Ok(at) = u64::try_from(request.timestamp).map(WallTime) {
        let found = ctx.kafka.find_by_timestamp(ctx.caller, (&topic, number), at, isolation);
        let found = found.await.map_err(classify)?;
        return Ok(found.map_or((-1, -1), |(offset, time)| (signed(offset.0), signed(time.0))));
    }
    let bounds = ctx.kafka.log_bounds(ctx.caller, &topic, number).await.map_err(classify)?;
    match request.timestamp {
        LATEST => Ok((signed(bounds.readable_end(isolation).0), -1)),
        EARLIEST => Ok((signed(bounds.start.0), -1)),
        _ => Err(ResponseError::UnsupportedVersion),
    }
}
