//! /subscriptions: lists, describes, updates and deletes subscriptions, and pulls messages from
//! them.

pub(crate) mod ack;
pub(crate) mod delivery_settings;
pub(crate) mod filter;
pub(crate) mod member;
pub(crate) mod start_position;
pub(crate) mod subscribe;

use std::time::Duration;

use axum::extract::{Request as HttpRequest, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use serde::Serialize;
use sprawl_core::ids::SubscriptionId;
use sprawl_server_service::messages::consumer::Deliveries;
use sprawl_server_service::messages::subscriptions::SubscriptionInfo;
use sprawl_server_service::schemas::decoding::EncodedPayload;
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::codec::format::ResponseFormat;
use super::codec::query::{PathParam, Query};
use super::codec::schema::Deleted;
use super::codec::{body, decode, schema};
use super::json;
use super::messages::{binary_read, fetch};
use crate::message::Message;
use crate::problem::{Kind, Problem};
use delivery_settings::SubscriptionPatch;
use filter::Filter;
use member::{AssignedPartition, GroupLink};

/// A durable subscription.
#[derive(Serialize, ToSchema)]
pub(super) struct Subscription {
    /// Subscription id.
    id: String,
    /// The subscribed topic names and patterns.
    topics: Vec<String>,
    /// Start position: `latest`, `earliest`, an offset or a time.
    from: String,
    /// Seconds within which a delivered message must be acknowledged.
    ack_wait: f64,
    /// Maximum number of deliveries before a message is dead-lettered.
    max_deliver: u32,
    /// Delays before redeliveries, in seconds.
    backoff: Vec<f64>,
    /// Message filter. Omitted if the subscription receives all messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    filter: Option<Filter>,
    /// Idle seconds after which the subscription is deleted. `null` means never.
    #[schema(required = true)]
    expires: Option<f64>,
    /// Existing topics that match `topics`.
    matched: Vec<String>,
    /// Number of unacknowledged messages, including delayed ones and those that the filter will
    /// skip. `null` while the leader of one of the partitions is unavailable.
    pending: Option<u64>,
    /// Number of messages that are currently leased to consumers.
    in_flight: Option<u64>,
    /// `true` for a consumer group, and the group's id for a member. Omitted otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<GroupLink>,
    /// The group's generation. Only for a member.
    #[serde(skip_serializing_if = "Option::is_none")]
    generation: Option<u64>,
    /// Seconds without a request after which the member is removed. Only for a member.
    #[serde(skip_serializing_if = "Option::is_none")]
    session_timeout: Option<f64>,
    /// The assigned partitions. Only for a member.
    #[serde(skip_serializing_if = "Option::is_none")]
    partitions: Option<Vec<AssignedPartition>>,
}

impl Subscription {
    fn of(info: &SubscriptionInfo) -> Self {
        let subscription = &info.subscription;
        let delivery = &subscription.delivery;
        Self {
            id: subscription.id.to_string(),
            topics: subscription.topics.iter().map(ToString::to_string).collect(),
            from: start_position::format(subscription.from),
            ack_wait: delivery.ack_wait.as_secs_f64(),
            max_deliver: delivery.max_deliver,
            backoff: delivery.backoff.iter().map(Duration::as_secs_f64).collect(),
            filter: Filter::of(&delivery.filter),
            expires: delivery.lifetime().map(|lifetime| lifetime.as_secs_f64()),
            matched: subscription.matched.iter().map(ToString::to_string).collect(),
            pending: info.pending,
            in_flight: info.in_flight,
            group: info.is_group.then_some(GroupLink::IsGroup(true)),
            generation: None,
            session_timeout: None,
            partitions: None,
        }
    }
}

/// A list of subscriptions.
#[derive(Serialize, ToSchema)]
pub(super) struct Subscriptions {
    /// Number of subscriptions.
    count: usize,
    /// The subscriptions, sorted by id.
    subscriptions: Vec<Subscription>,
}

/// Lists all subscriptions.
#[utoipa::path(
    get, path = "/subscriptions", tag = "subscriptions",
    responses(
        (status = 200, description = "The subscriptions", body = Subscriptions),
        (status = 503),
    )
)]
pub(super) async fn list(
    State(service): State<Service>,
    caller: Caller,
    query: Query,
) -> Result<Response, Problem> {
    query.finish("")?;
    let all = service.subscriptions().list(&caller).await?;
    let subscriptions: Vec<_> = all.iter().map(Subscription::of).collect();
    let count = subscriptions.len();
    Ok(json(StatusCode::OK, &Subscriptions { count, subscriptions }))
}

/// Returns the settings and backlog of a subscription.
///
/// For a member, they are those of its group, and its assignment is added.
#[utoipa::path(
    get, path = "/subscriptions/{id}", tag = "subscriptions",
    responses(
        (status = 200, description = "The subscription", body = Subscription),
        (status = 404, description = "The subscription does not exist"),
        (status = 503),
    )
)]
pub(super) async fn one(
    State(service): State<Service>,
    caller: Caller,
    id: PathParam,
) -> Result<Response, Problem> {
    let id = id.consumer()?;
    if id.split_member().is_none() {
        let info = service.subscriptions().describe(&caller, &id).await?;
        return Ok(json(StatusCode::OK, &Subscription::of(&info)));
    }
    let info = service.groups().describe_member(&caller, &id).await?;
    let group = service.subscriptions().describe(&caller, &info.group.id).await?;
    let member = Subscription {
        id: id.into(),
        group: Some(GroupLink::MemberOf(info.group.id.to_string())),
        generation: Some(info.generation.0),
        session_timeout: Some(info.member.session_timeout.as_secs_f64()),
        partitions: Some(AssignedPartition::all_of(&info.member)),
        ..Subscription::of(&group)
    };
    Ok(json(StatusCode::OK, &member))
}

/// Updates the delivery settings of a subscription, without changing its position.
#[utoipa::path(
    patch, path = "/subscriptions/{id}", tag = "subscriptions",
    params(("id" = inline(schema::Name), Path, description = "Subscription id")),
    request_body = SubscriptionPatch,
    responses(
        (status = 200, description = "The updated subscription", body = Subscription),
        (status = 404, description = "The subscription does not exist"),
        (status = 409, description = "The subscription was re-created during the request"),
        (status = "4XX", description = "Nothing was changed"),
    )
)]
pub(super) async fn update(
    State(service): State<Service>,
    caller: Caller,
    id: PathParam,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let id: SubscriptionId = id.parse()?;
    // An unknown id is reported before an error in the body.
    service.subscriptions().subscription(&caller, &id)?;
    let buffered = body::read(&service, request).await?;
    let patch: SubscriptionPatch = decode::parse(&buffered.bytes)?;
    let info = service.subscriptions().update(&caller, &id, patch.try_into()?).await?;
    Ok(json(StatusCode::OK, &Subscription::of(&info)))
}

/// Deletes a subscription and its position, or removes a member from its group.
#[utoipa::path(
    delete, path = "/subscriptions/{id}", tag = "subscriptions",
    responses(
        (status = 200, description = "The subscription was deleted", body = Deleted),
        (status = 404, description = "The subscription does not exist"),
        (status = 409, description = "The subscription was re-created during the request, or \
             holds the offsets of Kafka members"),
        (status = 503, description = "The subscription was not deleted; retry"),
    )
)]
pub(super) async fn delete(
    State(service): State<Service>,
    caller: Caller,
    id: PathParam,
) -> Result<Response, Problem> {
    let id = id.consumer()?;
    service.subscriptions().delete(&caller, &id).await?;
    Ok(json(StatusCode::OK, &Deleted::named(id)))
}

/// The result of a pull.
#[derive(Serialize, ToSchema)]
pub(super) struct Pulled {
    /// The messages, each with `attempt` and `ack_token`. Empty if none arrived within `wait`.
    messages: Vec<Message>,
    /// The generation of a member's group, up to a second old. Omitted while it is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    generation: Option<u64>,
}

/// Pulls messages from a subscription.
///
/// Each message is redelivered unless it is acknowledged within `ack_wait`.
#[utoipa::path(
    get, path = "/subscriptions/{id}/messages", tag = "subscriptions",
    params(
        ("max" = Option<usize>, Query, minimum = 1, maximum = 1000,
            description = "Maximum number of messages, from 1 to 1000. Defaults to 100"),
        ("wait" = inline(Option<schema::SpanText>), Query,
            description = "Time to wait for the first message, up to 30s. Defaults to no wait"),
        ("decode" = Option<bool>, Query,
            description = "If `true`, also decode the payloads that have a schema id"),
        ("Sprawl-Prefetch" = Option<bool>, Header,
            description = "If `true`, the messages may wait in the client's buffer. The first \
                 expiry of a lease then counts no attempt, and the message is redelivered alone"),
    ),
    responses(
        (status = 200, description = "The available messages, possibly none", body = Pulled),
        (status = "4XX",
            description = "The request is invalid, or the subscription does not exist"),
        (status = 500, description = "Stored data is corrupt"),
        (status = 503),
    )
)]
pub(super) async fn pull(
    State(service): State<Service>,
    caller: Caller,
    id: PathParam,
    mut query: Query,
    format: ResponseFormat,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let id = id.consumer()?;
    let count_max = query.max()?;
    let wait = query.wait()?;
    let decode = fetch::parse_decode(&mut query, format)?;
    query.finish("max, wait, decode")?;
    let prefetch = headers
        .get("sprawl-prefetch")
        .map_or(Some(false), |value| value.to_str().ok()?.to_ascii_lowercase().parse().ok());
    let prefetch = prefetch
        .ok_or_else(|| Problem::new(Kind::Malformed, "Sprawl-Prefetch: must be true or false"))?;
    let deliveries = service.messages().pull(&caller, &id, count_max, wait, prefetch).await?;
    if format == ResponseFormat::Binary {
        return binary_read::pull_response(&deliveries);
    }
    let Deliveries { messages: delivered, scope, generation } = deliveries;
    let mut messages = Vec::with_capacity(delivered.len());
    for one in &delivered {
        messages.push(Message::delivered(one, scope).map_err(fetch::corrupt_entry)?);
    }
    if decode {
        let payloads =
            delivered.iter().map(|one| EncodedPayload::of(&one.topic, &one.record)).collect();
        fetch::add_decoded(
            &mut messages,
            service.schemas().decode_payloads(&caller, payloads).await,
        );
    }
    let generation = generation.map(|known| known.0);
    Ok(json(StatusCode::OK, &Pulled { messages, generation }))
}
