//! POST /subscribe: creates a durable subscription. Its start position is fixed before the response
//! is sent.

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
use crate::api::codec::{body, decode, integer, schema};
use crate::api::json;
use crate::duration::Span;
use crate::problem::{Problem, ProblemDocument};
use crate::service::{Caller, Service};

/// A request to create a subscription.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Subscribe {
    /// Topic names and patterns. `*` matches one level, and a final `>` matches all remaining
    /// levels. Named topics are created if they are missing, unless auto-creation is disabled.
    /// Patterns also match topics that are created later.
    #[schema(value_type = Vec<schema::Pattern>, inline, min_items = 1, max_items = 1000)]
    topics: BoundedList<String, SUBSCRIPTION_TOPICS_MAX>,
    /// Subscription id. Repeating a request with the same id returns the existing subscription.
    /// Generated if omitted.
    #[serde(default)]
    #[schema(value_type = Option<schema::Name>, inline)]
    id: Option<String>,
    /// Start position: `latest` (default), `earliest`, an offset up to the end, or a past time (RFC
    /// 3339).
    #[serde(default)]
    #[schema(value_type = schema::Beginning, inline, required = false)]
    from: Option<StartText>,
    /// Time within which a delivered message must be acknowledged, or it is redelivered. Defaults
    /// to 30s.
    #[serde(default)]
    #[schema(value_type = Option<schema::Span>, inline)]
    ack_wait: Option<Span>,
    /// Maximum number of deliveries before a message is dead-lettered. Defaults to 5.
    #[serde(default, deserialize_with = "integer::optional")]
    #[schema(minimum = 1, maximum = 10_000)]
    max_deliver: Option<u64>,
    /// Delays before the second delivery, the third, and so on. The last delay repeats. Defaults to
    /// no delay.
    #[serde(default)]
    #[schema(value_type = Option<Vec<schema::Span>>, inline)]
    backoff: Option<Backoff>,
    /// Delivers only the messages that match. Defaults to all messages.
    #[serde(default)]
    filter: Option<Filter>,
    /// Idle time after which the subscription is deleted. Defaults to 7d; `null` means never.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<schema::Span>, inline)]
    expires: Option<Option<Span>>,
}

/// The result of a successful subscribe request.
#[derive(Serialize, ToSchema)]
pub(crate) struct Subscribed {
    /// Always `subscribed`.
    status: &'static str,
    /// Subscription id.
    id: String,
    /// Name of the responding node.
    node_id: String,
    /// The subscribed topic names and patterns.
    topics: Vec<String>,
}

/// Creates a durable subscription, or returns the existing one with the same id.
#[utoipa::path(
    post, path = "/subscribe", tag = "subscriptions", request_body = Subscribe,
    responses(
        (status = 200, description = "The subscription exists, and its start position is fixed",
            body = Subscribed),
        (status = 409, description = "A subscription with this id has different settings, or a \
             limit is reached",
            body = ProblemDocument),
        (status = "4XX", description = "Nothing was created", body = ProblemDocument),
        (status = 503, description = "Nothing was created; retry", body = ProblemDocument),
        (status = 504, description = "The outcome is unknown; subscribe again with the same id",
            body = ProblemDocument),
    )
)]
pub(crate) async fn subscribe(
    State(service): State<Service>,
    caller: Caller,
    _: NoQuery,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let buffered = body::read(&service, request).await?;
    let params: Subscribe = decode::parse(&buffered.bytes)?;
    let subscription = service.prepare_subscription(&caller, params.id, &params.topics.0)?;
    let from = params.from.map_or(Ok(StartFrom::Latest), StartText::parse)?;
    // Here `null` is the same as omitting a field, except for `expires`.
    let settings = SubscriptionPatch {
        ack_wait: params.ack_wait.map(Some),
        max_deliver: params.max_deliver.map(Some),
        backoff: params.backoff.map(Some),
        filter: params.filter.map(Some),
        expires: params.expires,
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
