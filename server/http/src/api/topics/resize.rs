//! POST /topics/{topic}/partitions/{partition}/split and /merge, and key ranges in responses.

use std::ops::RangeInclusive;

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::topic::RangeMove;
use sprawl_core::ids::TopicName;
use sprawl_server_service::topics::resize::MoveOutcome;
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use crate::api::codec::query::PartitionPath;
use crate::api::codec::{body, decode, integer};
use crate::api::json;
use crate::problem::Problem;

/// A range of key hashes. A key's hash is the first 64 bits of its SHA-256.
#[derive(Serialize, ToSchema)]
pub(super) struct KeyRange {
    /// The lowest hash in the range, as 16 hexadecimal digits.
    first: String,
    /// The highest hash in the range, as 16 hexadecimal digits.
    last: String,
}

/// An unfinished move of a key range. While a topic with `modulo` routing grows, each old partition
/// has one, which names all hashes and the last of the partitions that get its keys.
#[derive(Serialize, ToSchema)]
pub(super) struct PendingRangeMove {
    /// The partition that gives up the keys.
    from: u32,
    /// The partition that takes them.
    to: u32,
    /// The keys that move.
    key_range: KeyRange,
}

/// The result of a split or merge.
#[derive(Serialize, ToSchema)]
pub(crate) struct RangeMoved {
    /// Topic name.
    topic: String,
    /// Number of partitions of the topic, including emptied ones.
    partitions: u32,
    /// The partition that gives up the keys.
    from: u32,
    /// The partition that takes them.
    to: u32,
    /// `done`, or `moving` if the move has not ended within five seconds. It then continues.
    state: &'static str,
    /// The keys that move.
    key_range: KeyRange,
}

/// The options of a merge.
#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MergeOptions {
    /// The partition that takes the keys. Its key range must be adjacent. Defaults to the neighbour
    /// with the smaller range.
    #[serde(default, deserialize_with = "integer::optional")]
    into: Option<u32>,
}

/// The options of a split, which has none. A body is still checked, so that none is ignored.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct SplitOptions {}

impl KeyRange {
    pub(super) fn of(range: RangeInclusive<u64>) -> Self {
        Self { first: format!("{:016x}", range.start()), last: format!("{:016x}", range.end()) }
    }
}

impl PendingRangeMove {
    pub(super) fn of(range: RangeMove) -> Self {
        Self { from: range.from, to: range.to, key_range: KeyRange::of(range.first..=range.last) }
    }
}

/// Splits a partition.
///
/// The upper half of its key range moves to an emptied partition, or else to a new one. Stored
/// messages stay where they are. Repeating the request splits the partition again.
#[utoipa::path(
    post, path = "/topics/{topic}/partitions/{partition}/split", tag = "topics",
    params(("partition" = u32, Path, description = "The partition to split")),
    responses(
        (status = 200, description = "The split has started or is done", body = RangeMoved),
        (status = 409, description = "The partition cannot be split now"),
        (status = "4XX", description = "Nothing was changed"),
        (status = 503, description = "Nothing was changed; retry"),
        (status = 504, description = "The outcome is unknown; check the topic's key ranges"),
    )
)]
pub(crate) async fn split_partition(
    State(service): State<Service>,
    caller: Caller,
    PartitionPath { topic, partition }: PartitionPath,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let SplitOptions {} = decode::parse_or_default(&body::read(&service, request).await?.bytes)?;
    Ok(respond(&topic, service.topics().split_partition(&caller, &topic, partition).await?))
}

/// Merges a partition into a neighbour.
///
/// Its whole key range moves. The emptied partition keeps its number and its stored messages.
#[utoipa::path(
    post, path = "/topics/{topic}/partitions/{partition}/merge", tag = "topics",
    params(("partition" = u32, Path, description = "The partition to empty")),
    request_body = MergeOptions,
    responses(
        (status = 200, description = "The merge has started or is done", body = RangeMoved),
        (status = 409, description = "The partition cannot be merged now"),
        (status = "4XX", description = "Nothing was changed"),
        (status = 503, description = "Nothing was changed; retry"),
        (status = 504, description = "The outcome is unknown; check the topic's key ranges"),
    )
)]
pub(crate) async fn merge_partition(
    State(service): State<Service>,
    caller: Caller,
    PartitionPath { topic, partition }: PartitionPath,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let MergeOptions { into } =
        decode::parse_or_default(&body::read(&service, request).await?.bytes)?;
    Ok(respond(&topic, service.topics().merge_partition(&caller, &topic, partition, into).await?))
}

fn respond(topic: &TopicName, outcome: MoveOutcome) -> Response {
    let MoveOutcome { range, is_done, partitions } = outcome;
    let PendingRangeMove { from, to, key_range } = PendingRangeMove::of(range);
    let topic = topic.to_string();
    let state = if is_done { "done" } else { "moving" };
    json(StatusCode::OK, &RangeMoved { topic, partitions, from, to, state, key_range })
}
