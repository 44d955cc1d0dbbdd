//! /store/tiers: by which rules messages go from tier to tier, and which topics stay in one.

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::topic::Tier;
use sprawl_core::ids::TopicName;
use utoipa::ToSchema;

use crate::api::codec::query::{Named, NoQuery};
use crate::api::codec::{body, schema};
use crate::api::json;
use crate::problem::{Problem, ProblemDocument};
use crate::service::topic_settings::parse_tier;
use crate::service::{Caller, Service};

/// By which rules messages go from tier to tier.
#[derive(Serialize, ToSchema)]
pub(crate) struct Tiers {
    /// What holds for topics that are not pinned; none where there is no object store: then the
    /// disks keep everything.
    policy: Option<Policy>,
    /// The topics whose messages stay in one tier, whatever their age.
    pinned: Vec<Pinned>,
}

/// When messages go to the object store, and when they leave the disks.
#[derive(Serialize, ToSchema)]
struct Policy {
    /// How many bytes of a partition's log go there together.
    segment_size: u64,
    /// After how many seconds fewer do.
    segment_age: f64,
    /// For how many seconds the disks keep what is there.
    disk_to_cloud_age: f64,
}

/// A topic that stays where it is.
#[derive(Serialize, ToSchema)]
pub(crate) struct Pinned {
    /// The topic.
    topic: String,
    /// Where; none where its messages go by age.
    tier: Option<&'static str>,
}

/// Which topic is to stay where.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Pin {
    /// The topic.
    #[schema(value_type = schema::Name, inline)]
    topic: String,
    /// In `memory` as long as there is room, on the `disk`, or in the `cloud` alone; `null` is
    /// nowhere in particular: by age.
    #[schema(pattern = "^(memory|disk|cloud)$")]
    tier: Option<String>,
}

/// Shows by which rules messages go from tier to tier, and which topics stay in one.
#[utoipa::path(
    get, path = "/store/tiers", tag = "store",
    responses((status = 200, description = "The rules", body = Tiers))
)]
pub(crate) async fn tiers(State(service): State<Service>, caller: Caller, _: NoQuery) -> Response {
    let policy = service.tiering_policy(&caller).map(|options| Policy {
        segment_size: options.segment_bytes,
        segment_age: options.segment_age.as_secs_f64(),
        disk_to_cloud_age: options.keep.as_secs_f64(),
    });
    let view = service.metadata(&caller);
    let pinned = view.topics.values().filter_map(|topic| {
        let tier = Some(topic.config.pinned?.name());
        Some(Pinned { topic: topic.name.to_string(), tier })
    });
    json(StatusCode::OK, &Tiers { policy, pinned: pinned.collect() })
}

/// Has a topic's messages stay in one tier, or go by age again. `PATCH /topics/{topic}` with a
/// `tier` does the same.
#[utoipa::path(
    post, path = "/store/tiers", tag = "store",
    request_body = Pin,
    responses(
        (status = 200, description = "It stays there from now on", body = Pinned),
        (status = 404, description = "There is no such topic", body = ProblemDocument),
        (status = 409, description = "There is no object store", body = ProblemDocument),
        (status = 503, description = "Nothing was changed; try again", body = ProblemDocument),
        (status = 504, description = "Not known; ask again", body = ProblemDocument),
    )
)]
pub(crate) async fn pin(
    State(service): State<Service>,
    caller: Caller,
    _: NoQuery,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let held = body::read(&service, request).await?;
    let Pin { topic, tier: wanted } = crate::api::codec::decode::parse(&held.bytes)?;
    let name: TopicName = Named(topic).parse()?;
    let pinned = wanted.as_deref().map(parse_tier).transpose()?;
    service.pin_topic(&caller, &name, pinned).await?;
    let shown = Pinned { topic: name.to_string(), tier: pinned.map(Tier::name) };
    Ok(json(StatusCode::OK, &shown))
}
