//! GET /topics/{topic}/routes: tells a publisher which node leads the partition of each key.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_server_service::topics::routes::Routes;
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use crate::api::codec::query::PathParam;
use crate::api::json;
use crate::problem::Problem;

/// The layout of a topic, and the leaders of its partitions.
#[derive(Serialize, ToSchema)]
pub(crate) struct TopicRoutes {
    /// Name of the node that responds.
    node: String,
    /// `range` or `modulo`, as in the topic's settings.
    routing: &'static str,
    /// Name of each partition's leader, by partition number.
    leaders: Vec<String>,
    /// The key ranges in ascending order; the first starts at 0. Empty with `modulo` routing.
    ranges: Vec<RangeStart>,
}

/// A range of slots, which ends before the start of the next range.
#[derive(Serialize, ToSchema)]
struct RangeStart {
    /// The lowest slot in the range, as 16 hexadecimal digits.
    start: String,
    /// The partition that stores the range.
    partition: u32,
}

/// Returns the routes of a topic.
///
/// With them, a publisher can send each message straight to its partition's leader. They are only a
/// hint: every node accepts every message, and forwards it.
///
/// A message's slot is the first 64 bits of the SHA-256 of its key, or else of its producer name,
/// or else of its id. With `range` routing, the slot selects a range. With `modulo` routing, the
/// partition is the remainder of Kafka's hash of the key, or else of the slot.
#[utoipa::path(
    get, path = "/topics/{topic}/routes", tag = "topics",
    responses(
        (status = 200, description = "The routes", body = TopicRoutes),
        (status = 404, description = "The topic does not exist"),
        (status = 503),
    )
)]
pub(crate) async fn topic_routes(
    State(service): State<Service>,
    caller: Caller,
    topic: PathParam,
) -> Result<Response, Problem> {
    let name = topic.topic(&service, &caller)?;
    let Routes { node, routing, leaders, range_starts } =
        service.topics().routes(&caller, &name)?;
    let ranges = range_starts
        .into_iter()
        .map(|(start, partition)| RangeStart { start: format!("{start:016x}"), partition })
        .collect();
    Ok(json(StatusCode::OK, &TopicRoutes { node, routing: routing.name(), leaders, ranges }))
}
