//! /quotas: creates, lists, describes, changes and deletes quotas. Also the middleware that counts
//! connections.

use axum::extract::{Request as HttpRequest, State};
use axum::http::header::CONNECTION;
use axum::http::{HeaderValue, Method, StatusCode, Version};
use axum::response::{IntoResponse as _, Response};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::access::AccessName;
use sprawl_server_service::quotas::definitions::{
    self, LimitSettings, QUOTA_TOPICS_MAX, QuotaInfo,
};
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::codec::bounded_list::BoundedList;
use super::codec::byte_size::{ByteRate, size_or_null};
use super::codec::query::PathParam;
use super::codec::schema::Deleted;
use super::codec::{body, decode, integer, schema};
use super::{caller, connection, json};
use crate::problem::{Kind, Problem, Stored};

/// The definition of a quota. An omitted field keeps its value, and a `null` limit means no limit.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct QuotaSettings {
    /// Quota name. Required for POST; for PUT, it must match the path.
    #[schema(pattern = "^[A-Za-z0-9][A-Za-z0-9_.@+-]{0,127}$")]
    name: Option<String>,
    /// The principals or external group, such as `user:ann` or `oidc-group:dev`. A final `*`
    /// stands for any text. Defaults to `*`.
    principal: Option<String>,
    /// Topic patterns, in which a level may be `{principal}`. Defaults to `>`.
    #[schema(value_type = Option<Vec<String>>, min_items = 1, max_items = 100)]
    topics: Option<BoundedList<String, QUOTA_TOPICS_MAX>>,
    /// Whether the principals share one budget, instead of having one each.
    shared: Option<bool>,
    /// Published messages per second, on each node.
    #[serde(default, deserialize_with = "integer::nullable")]
    #[schema(value_type = Option<u64>, minimum = 1)]
    publish_messages_per_second: Option<Option<u64>>,
    /// Published bytes per second, on each node.
    #[serde(default, deserialize_with = "size_or_null")]
    #[schema(value_type = Option<ByteRate>, inline)]
    publish_bytes_per_second: Option<Option<u64>>,
    /// Consumed messages per second, on each node.
    #[serde(default, deserialize_with = "integer::nullable")]
    #[schema(value_type = Option<u64>, minimum = 1)]
    consume_messages_per_second: Option<Option<u64>>,
    /// Consumed bytes per second, on each node.
    #[serde(default, deserialize_with = "size_or_null")]
    #[schema(value_type = Option<ByteRate>, inline)]
    consume_bytes_per_second: Option<Option<u64>>,
    /// Open connections to each node.
    #[serde(default, deserialize_with = "integer::nullable")]
    #[schema(value_type = Option<schema::Position>, inline)]
    max_connections: Option<Option<u64>>,
    /// Matching topics in the cluster.
    #[serde(default, deserialize_with = "integer::nullable")]
    #[schema(value_type = Option<schema::Position>, inline)]
    max_topics: Option<Option<u64>>,
    /// Bytes on disk in the matching topics, counting one replica.
    #[serde(default, deserialize_with = "size_or_null")]
    #[schema(value_type = Option<ByteRate>, inline)]
    max_stored_bytes: Option<Option<u64>>,
    /// Ignored, so that a client can send back what it has read.
    #[serde(default, rename = "usage")]
    #[schema(value_type = serde_json::Value)]
    _usage: IgnoredAny,
}

/// A quota. A `null` limit means no limit.
#[derive(Serialize, ToSchema)]
pub(super) struct Quota {
    /// Quota name.
    name: String,
    /// The principals that the quota applies to.
    principal: String,
    /// The topic patterns that the quota applies to.
    topics: Vec<String>,
    /// Whether the principals share one budget.
    shared: bool,
    /// Published messages per second, on each node.
    publish_messages_per_second: Option<u64>,
    /// Published bytes per second, on each node.
    publish_bytes_per_second: Option<u64>,
    /// Consumed messages per second, on each node.
    consume_messages_per_second: Option<u64>,
    /// Consumed bytes per second, on each node.
    consume_bytes_per_second: Option<u64>,
    /// Open connections to each node.
    max_connections: Option<u64>,
    /// Matching topics in the cluster.
    max_topics: Option<u64>,
    /// Bytes on disk in the matching topics, counting one replica.
    max_stored_bytes: Option<u64>,
    usage: QuotaUsage,
}

/// The usage of a quota by all of its principals together.
#[derive(Serialize, ToSchema)]
struct QuotaUsage {
    /// Matching topics in the cluster.
    topics: u64,
    /// Bytes on disk in those topics. `null` while a partition's leader is unavailable.
    #[schema(required = true)]
    stored_bytes: Option<u64>,
    /// Connections to this node. They are counted only under `max_connections`.
    connections: u64,
    /// Rejections and stream pauses on this node since it started.
    throttled: u64,
}

/// A list of quotas.
#[derive(Serialize, ToSchema)]
pub(super) struct Quotas {
    /// Number of quotas.
    count: usize,
    /// The quotas, sorted by name.
    quotas: Vec<Quota>,
}

impl From<QuotaSettings> for definitions::QuotaSettings {
    fn from(given: QuotaSettings) -> Self {
        let limits = LimitSettings {
            publish_message_rate: given.publish_messages_per_second,
            publish_byte_rate: given.publish_bytes_per_second,
            consume_message_rate: given.consume_messages_per_second,
            consume_byte_rate: given.consume_bytes_per_second,
            connections: given.max_connections,
            topics: given.max_topics,
            stored_bytes: given.max_stored_bytes,
        };
        let principal = given.principal;
        let topics = given.topics.map(|list| list.0);
        Self { principal, topics, is_shared: given.shared, limits }
    }
}

impl From<QuotaInfo> for Quota {
    fn from(QuotaInfo { quota, topics, stored_bytes, connections, throttled }: QuotaInfo) -> Self {
        let throttled = throttled.iter().map(|(_, count)| count).sum();
        Self {
            name: quota.name.to_string(),
            principal: quota.principal.to_string(),
            topics: quota.topics.iter().map(ToString::to_string).collect(),
            shared: quota.is_shared,
            publish_messages_per_second: quota.limits.publish_message_rate,
            publish_bytes_per_second: quota.limits.publish_byte_rate,
            consume_messages_per_second: quota.limits.consume_message_rate,
            consume_bytes_per_second: quota.limits.consume_byte_rate,
            max_connections: quota.limits.connections,
            max_topics: quota.limits.topics,
            max_stored_bytes: quota.limits.stored_bytes,
            usage: QuotaUsage { topics, stored_bytes, connections, throttled },
        }
    }
}

/// Lists all quotas.
#[utoipa::path(
    get, path = "/quotas", tag = "quotas",
    responses((status = 200, description = "The quotas", body = Quotas))
)]
pub(super) async fn list_quotas(
    State(service): State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    let quotas: Vec<_> =
        service.quotas().list(&caller).await?.into_iter().map(Into::into).collect();
    Ok(json(StatusCode::OK, &Quotas { count: quotas.len(), quotas }))
}

/// Creates a quota.
#[utoipa::path(
    post, path = "/quotas", tag = "quotas",
    request_body = QuotaSettings,
    responses(
        (status = 201, description = "The new quota", body = Quota),
        (status = 409, description = "The name is in use, or a limit is reached"),
    )
)]
pub(super) async fn create_quota(
    State(service): State<Service>,
    caller: Caller,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let buffered = body::read(&service, request).await?;
    let mut settings: QuotaSettings = decode::parse(&buffered.bytes)?;
    let name = PathParam(settings.name.take().unwrap_or_default()).parse();
    let name = name.map_err(|problem| problem.about("name"))?;
    let info = service.quotas().create(&caller, name, settings.into()).await?;
    Ok(json(StatusCode::CREATED, &Quota::from(info)))
}

/// Returns the limits and the usage of a quota.
#[utoipa::path(
    get, path = "/quotas/{name}", tag = "quotas",
    responses((status = 200, description = "The quota", body = Quota))
)]
pub(super) async fn get_quota(
    State(service): State<Service>,
    caller: Caller,
    name: PathParam,
) -> Result<Response, Problem> {
    let info = service.quotas().describe(&caller, &name.parse()?).await?;
    Ok(json(StatusCode::OK, &Quota::from(info)))
}

/// Changes the given settings of a quota. `null` removes a limit.
#[utoipa::path(
    put, path = "/quotas/{name}", tag = "quotas",
    request_body = QuotaSettings,
    responses((status = 200, description = "The updated quota", body = Quota))
)]
pub(super) async fn put_quota(
    State(service): State<Service>,
    caller: Caller,
    name: PathParam,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let name: AccessName = name.parse()?;
    let buffered = body::read(&service, request).await?;
    let settings: QuotaSettings = decode::parse(&buffered.bytes)?;
    if let Some(other) = settings.name.as_ref().filter(|given| *given != name.as_str()) {
        let detail = format!("name: '{other}' differs from '{name}' in the path");
        return Err(Problem::new(Kind::Impossible, detail));
    }
    let info = service.quotas().update(&caller, name, settings.into()).await?;
    Ok(json(StatusCode::OK, &Quota::from(info)))
}

/// Deletes a quota.
#[utoipa::path(
    delete, path = "/quotas/{name}", tag = "quotas",
    responses(
        (status = 200, description = "The quota was deleted", body = Deleted),
        (status = 503, description = "The quota was not deleted; retry"),
    )
)]
pub(super) async fn delete_quota(
    State(service): State<Service>,
    caller: Caller,
    name: PathParam,
) -> Result<Response, Problem> {
    let name: AccessName = name.parse()?;
    service.quotas().delete(&caller, &name).await?;
    Ok(json(StatusCode::OK, &Deleted::named(name)))
}

/// Counts the connection of an authenticated request towards its principal's quotas. Returns the
/// rejection if one of them has no room.
pub(super) fn limit_connections(
    service: &Service,
    route: Option<&str>,
    request: &HttpRequest,
) -> Option<Response> {
    if !service.quotas().has_quotas() && !service.access().checks_permissions() {
        return None;
    }
    let caller = caller(request.extensions());
    let route = route.unwrap_or_default();
    let is_publish = request.method() == Method::POST
        && ["/publish", "/batch", "/messages", "/append"].iter().any(|end| route.ends_with(end));
    let is_consume = request.method() == Method::GET
        && ["/messages", "/stream", "/ws"].iter().any(|end| route.ends_with(end));
    let permit = connection(request.extensions());
    let error =
        service.quotas().claim_connection(&caller, permit, !is_publish && !is_consume).err()?;
    let problem = Problem::from(error);
    let problem = if is_publish { problem.of_publish(None, Stored::No) } else { problem };
    let mut response = problem.into_response();
    if request.version() < Version::HTTP_2 {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    Some(response)
}
