//! POST /subscribe: a durable subscription, whose beginning is fixed before the answer.

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::subscription::{SUBSCRIPTION_TOPICS_MAX, StartFrom};
use utoipa::ToSchema;

use super::delivery_settings::{Backoff, SubscriptionPatch};
use super::filter::Filter;
use super::start_position::StartText;
use crate::api::codec::bounded_list::BoundedList;
use crate::api::codec::query::NoQuery;
use crate::api::codec::schema::given;
use crate::api::codec::{body, integer, schema};
use crate::api::json;
use crate::duration::Span;
use crate::problem::{Problem, ProblemDocument};
use crate::service::{Caller, Service};

/// A subscription to make.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Subscribe {
    /// Names and patterns of topics: `*` stands for one level, a last `>` for the rest. Plainly
    /// named topics that do not exist are made; those that a pattern means are received when they
    /// come.
    #[schema(value_type = Vec<schema::Pattern>, inline, min_items = 1, max_items = 1000)]
    topics: BoundedList<String, SUBSCRIPTION_TOPICS_MAX>,
    /// Names the subscription; the same id again is the same one. The node makes one if none.
    #[serde(default)]
    #[schema(value_type = Option<schema::Name>, inline)]
    id: Option<String>,
    /// `latest` (by default), `earliest`, an offset up to the end, or a past time as RFC 3339.
    #[serde(default)]
    #[schema(value_type = schema::Beginning, inline, required = false)]
    from: Option<StartText>,
    /// How long a delivered message may stay unacknowledged before it comes again; 30s by default.
    #[serde(default)]
    #[schema(value_type = Option<schema::Span>, inline)]
    ack_wait: Option<Span>,
    /// How often a message is delivered at most before it becomes a dead letter; 5 by default.
    #[serde(default, deserialize_with = "integer::whole")]
    #[schema(minimum = 1, maximum = 10_000)]
    max_deliver: Option<u64>,
    /// The pauses before the second delivery, the third, and so on; the last one stays. None by
    /// default.
    #[serde(default)]
    #[schema(value_type = Option<Vec<schema::Span>>, inline)]
    backoff: Option<Backoff>,
    /// Which messages it receives; all by default.
    #[serde(default)]
    filter: Option<Filter>,
    /// For how long nobody may use it before it is removed; 7d by default, `null` is never.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<schema::Span>, inline)]
    expires: Option<Option<Span>>,
}

/// The subscription exists.
#[derive(Serialize, ToSchema)]
pub(crate) struct Subscribed {
    /// Always `subscribed`.
    status: &'static str,
    /// The subscription's id.
    id: String,
    /// The node that answered.
    node_id: String,
    /// What it receives.
    topics: Vec<String>,
}

/// Makes a durable subscription, or finds it again.
#[utoipa::path(
    post, path = "/subscribe", tag = "subscriptions", request_body = Subscribe,
    responses(
        (status = 200, description = "It exists, and its beginning is fixed", body = Subscribed),
        (status = 409, description = "It differs from the existing one, or a limit is reached",
            body = ProblemDocument),
        (status = "4XX", description = "Nothing was made", body = ProblemDocument),
        (status = 503, description = "Nothing was made; try again", body = ProblemDocument),
        (status = 504, description = "Not known; subscribe again under the same id",
            body = ProblemDocument),
    )
)]
pub(crate) async fn subscribe(
    State(service): State<Service>,
    caller: Caller,
    _: NoQuery,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let held = body::read(&service, request).await?;
    let asked: Subscribe = crate::api::codec::decode::parse(&held.bytes)?;
    let subscription = service.prepare_subscription(&caller, asked.id, &asked.topics.0)?;
    let from = asked.from.map_or(Ok(StartFrom::Latest), StartText::parse)?;
    // Here `null` is the same as omitting a field, except for `expires`.
    let settings = SubscriptionPatch {
        ack_wait: asked.ack_wait.map(Some),
        max_deliver: asked.max_deliver.map(Some),
        backoff: asked.backoff.map(Some),
        filter: asked.filter.map(Some),
        expires: asked.expires,
    };
    let outcome = service.subscribe(&caller, subscription, from, settings.into()).await?;
    let subscribed = Subscribed {
        status: "subscribed",
        id: outcome.id.into(),
        node_id: service.node_id().to_owned(),
        topics: outcome.topics.into_iter().map(String::from).collect(),
    };
    Ok(json(StatusCode::OK, &subscribed))
}
