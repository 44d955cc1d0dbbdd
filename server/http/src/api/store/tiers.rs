//! /store/tiers: shows the tiering policy, and pins topics to a storage tier.

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::topic::Tier;
use sprawl_core::ids::TopicName;
use sprawl_server_service::topics::topic_settings::parse_tier;
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use crate::api::codec::query::PathParam;
use crate::api::codec::{body, decode, schema};
use crate::api::json;
use crate::problem::Problem;

/// The tiering policy and the pinned topics.
#[derive(Serialize, ToSchema)]
pub(crate) struct Tiers {
    /// Policy for topics that are not pinned. `null` if there is no object store, in which case all
    /// messages stay on disk.
    policy: Option<Policy>,
    /// Topics whose messages stay in one tier regardless of age.
    pinned: Vec<Pinned>,
}

/// Thresholds for uploading messages to the object store and evicting them from disk.
#[derive(Serialize, ToSchema)]
struct Policy {
    /// Size in bytes at which a segment is uploaded.
    segment_size: u64,
    /// Age in seconds at which a partly filled segment is uploaded.
    segment_age: f64,
    /// Age in seconds at which archived messages are evicted from disk.
    disk_to_cloud_age: f64,
}

/// A topic and the tier to which it is pinned.
#[derive(Serialize, ToSchema)]
pub(crate) struct Pinned {
    /// Topic name.
    topic: String,
    /// The tier, or `null` if messages move between tiers by age.
    tier: Option<&'static str>,
}

/// A request to pin a topic to a tier.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Pin {
    /// Topic name.
    #[schema(value_type = schema::Name, inline)]
    topic: String,
    /// `memory` (while there is space), `disk`, or `cloud` (object store only). `null` unpins the
    /// topic, so that messages move between tiers by age.
    #[schema(pattern = "^(memory|disk|cloud)$")]
    tier: Option<String>,
}

/// Returns the tiering policy and the pinned topics.
#[utoipa::path(
    get, path = "/store/tiers", tag = "store",
    responses((status = 200, description = "The policy and the pinned topics", body = Tiers))
)]
pub(crate) async fn tiers(
    State(service): State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    let policy = service.tiering_policy(&caller)?.map(|options| Policy {
        segment_size: options.segment_bytes,
        segment_age: options.segment_age.as_secs_f64(),
        disk_to_cloud_age: options.keep.as_secs_f64(),
    });
    let view = service.cluster().metadata(&caller)?;
    let pinned = view.topics.values().filter_map(|topic| {
        let tier = Some(topic.config.pinned?.name());
        Some(Pinned { topic: topic.name.to_string(), tier })
    });
    Ok(json(StatusCode::OK, &Tiers { policy, pinned: pinned.collect() }))
}

/// Pins a topic to a storage tier, or unpins it.
///
/// Equivalent to `PATCH /topics/{topic}` with `tier`.
#[utoipa::path(
    post, path = "/store/tiers", tag = "store",
    request_body = Pin,
    responses(
        (status = 200, description = "The topic's new tier", body = Pinned),
        (status = 404, description = "The topic does not exist"),
        (status = 409, description = "The node has no object store"),
        (status = 503, description = "Nothing was changed; retry"),
        (status = 504),
    )
)]
pub(crate) async fn pin(
    State(service): State<Service>,
    caller: Caller,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let buffered = body::read(&service, request).await?;
    let Pin { topic, tier: wanted } = decode::parse(&buffered.bytes)?;
    let name: TopicName = PathParam(topic).topic(&service, &caller)?;
    let pinned = wanted.as_deref().map(parse_tier).transpose()?;
    service.topics().pin(&caller, &name, pinned).await?;
    let shown = Pinned { topic: name.to_string(), tier: pinned.map(Tier::name) };
    Ok(json(StatusCode::OK, &shown))
}
