//! /mqtt: lists, shows and deletes MQTT sessions and retained messages.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use sprawl_core::tasks::mqtt::RetainedMessage;
use sprawl_server_formats::duration;
use sprawl_server_service::mqtt::admin::{MqttSessionInfo, RetainedInfo};
use sprawl_server_service::text_filter::TextFilter;
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::codec::query::{MESSAGES_DEFAULT, PathParam, Query};
use super::codec::schema::Deleted;
use super::json;
use crate::problem::{Kind, Problem};

/// A page of MQTT sessions.
#[derive(Serialize, ToSchema)]
pub(super) struct MqttSessions {
    /// The sessions, sorted by client id.
    sessions: Vec<MqttSessionInfo>,
    /// The value of `after` that continues the list, or `null` at its end.
    #[schema(required = true)]
    next: Option<String>,
}

/// A retained MQTT message, without its payload.
#[derive(Serialize, ToSchema)]
struct MqttRetainedMessage {
    /// MQTT topic name.
    name: String,
    /// The topic in which the message was stored.
    topic: String,
    /// Quality of service: 0, 1 or 2.
    qos: u8,
    /// Size of the payload in bytes.
    bytes: u64,
    /// Time at which the message expires (RFC 3339), or `null` if it does not.
    #[schema(required = true)]
    expires_at: Option<String>,
    /// The topic to which the node maps the name, if that is not `topic`. Subscribers then do not
    /// get the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    maps_to: Option<String>,
}

/// A retained MQTT message with its payload.
#[derive(Serialize, ToSchema)]
pub(super) struct MqttRetainedPayload {
    /// MQTT topic name.
    name: String,
    /// The topic in which the message was stored.
    topic: String,
    /// Quality of service: 0, 1 or 2.
    qos: u8,
    /// The payload, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<String>,
    /// The payload in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
    /// Media type of the payload, or `null`.
    #[schema(required = true)]
    content_type: Option<String>,
    /// The User Properties in order, each a name and a value.
    user_properties: Vec<Vec<String>>,
    /// Time at which the message was stored (RFC 3339).
    stored_at: String,
    /// Time at which the message expires (RFC 3339), or `null` if it does not.
    #[schema(required = true)]
    expires_at: Option<String>,
}

/// A page of retained MQTT messages.
#[derive(Serialize, ToSchema)]
pub(super) struct MqttRetainedMessages {
    /// The messages, sorted by name.
    messages: Vec<MqttRetainedMessage>,
    /// The value of `after` that continues the list, or `null` at its end.
    #[schema(required = true)]
    next: Option<String>,
}

impl MqttRetainedMessage {
    fn new(info: RetainedInfo, service: &Service) -> Self {
        let RetainedInfo { name, topic, qos, bytes, expires } = info;
        let mapped = service.mqtt().topic_of(&name).map(|mapped| mapped.to_string());
        let maps_to = mapped.filter(|mapped| *mapped != topic);
        Self { name, topic, qos, bytes, expires_at: expires.map(duration::rfc3339), maps_to }
    }
}

impl From<RetainedMessage> for MqttRetainedPayload {
    fn from(retained: RetainedMessage) -> Self {
        let message = retained.message;
        let text = std::str::from_utf8(&message.payload).ok();
        let properties = message.user_properties.into_iter();
        Self {
            name: message.topic.to_string(),
            topic: retained.position.topic.to_string(),
            qos: message.qos.level(),
            payload: text.map(str::to_owned),
            payload_base64: text.is_none().then(|| STANDARD.encode(&message.payload)),
            content_type: message.content_type,
            user_properties: properties.map(|(name, value)| vec![name, value]).collect(),
            stored_at: duration::rfc3339(retained.stored_at),
            expires_at: retained.expires_at.map(duration::rfc3339),
        }
    }
}

/// Lists the MQTT sessions of the cluster.
#[utoipa::path(
    get, path = "/mqtt/sessions", tag = "mqtt",
    params(
        ("limit" = Option<usize>, Query, minimum = 1, maximum = 1000,
            description = "Maximum number of sessions; 100 by default"),
        ("after" = Option<String>, Query, description = "Only sessions after this client id"),
        ("text" = Option<String>, Query,
            description = "Only sessions with this text in their client id or node, ignoring \
                case. A page may then be short or empty before the last one"),
    ),
    responses(
        (status = 200, description = "The sessions", body = MqttSessions),
        (status = 503),
        (status = 504, description = "The request timed out; retry"),
    )
)]
pub(super) async fn list_mqtt_sessions(
    State(service): State<Service>,
    caller: Caller,
    mut query: Query,
) -> Result<Response, Problem> {
    let after = query.take("after");
    let limit = query.number("limit", MESSAGES_DEFAULT)?;
    let text = TextFilter::new(query.take("text").as_deref());
    query.finish("limit, after, text")?;
    let page = service.mqtt().sessions(&caller, &text, after.as_deref(), limit).await?;
    Ok(json(StatusCode::OK, &MqttSessions { sessions: page.items, next: page.next }))
}

/// Returns the state and the subscriptions of an MQTT session.
#[utoipa::path(
    get, path = "/mqtt/sessions/{client_id}", tag = "mqtt",
    responses(
        (status = 200, description = "The session", body = MqttSessionInfo),
        (status = 503),
        (status = 504, description = "The request timed out; retry"),
    )
)]
pub(super) async fn get_mqtt_session(
    State(service): State<Service>,
    caller: Caller,
    PathParam(client_id): PathParam,
) -> Result<Response, Problem> {
    let info = service.mqtt().session(&caller, &client_id).await?;
    Ok(json(StatusCode::OK, &info))
}

/// Deletes an MQTT session with its subscriptions and queued messages, and closes its connection.
#[utoipa::path(
    delete, path = "/mqtt/sessions/{client_id}", tag = "mqtt",
    responses(
        (status = 200, description = "The session was deleted", body = Deleted),
        (status = 503, description = "The session was not deleted; retry"),
    )
)]
pub(super) async fn delete_mqtt_session(
    State(service): State<Service>,
    caller: Caller,
    PathParam(client_id): PathParam,
) -> Result<Response, Problem> {
    service.mqtt().delete_session(&caller, &client_id).await?;
    Ok(json(StatusCode::OK, &Deleted::named(client_id)))
}

/// Lists the retained MQTT messages of the cluster, without their payloads.
#[utoipa::path(
    get, path = "/mqtt/retained", tag = "mqtt",
    params(
        ("filter" = Option<String>, Query, min_length = 1,
            description = "MQTT topic filter; by default `#`, which skips names that start with \
                `$`"),
        ("limit" = Option<usize>, Query, minimum = 1, maximum = 1000,
            description = "Maximum number of messages; 100 by default"),
        ("after" = Option<String>, Query, description = "Only messages after this name"),
        ("text" = Option<String>, Query,
            description = "Only messages with this text in their name or topic, ignoring case. A \
                page may then be short or empty before the last one"),
    ),
    responses(
        (status = 200, description = "The messages", body = MqttRetainedMessages),
        (status = 503),
        (status = 504, description = "The request timed out; retry"),
    )
)]
pub(super) async fn list_mqtt_retained(
    State(service): State<Service>,
    caller: Caller,
    mut query: Query,
) -> Result<Response, Problem> {
    let filter = query.take("filter").unwrap_or_else(|| "#".to_owned());
    let after = query.take("after");
    let limit = query.number("limit", MESSAGES_DEFAULT)?;
    let text = TextFilter::new(query.take("text").as_deref());
    query.finish("filter, limit, after, text")?;
    let page = service.mqtt().retained(&caller, &filter, &text, after.as_deref(), limit).await?;
    let messages =
        page.items.into_iter().map(|info| MqttRetainedMessage::new(info, &service)).collect();
    Ok(json(StatusCode::OK, &MqttRetainedMessages { messages, next: page.next }))
}

/// Returns the retained message of one MQTT topic name, with its payload.
#[utoipa::path(
    get, path = "/mqtt/retained/message", tag = "mqtt",
    params(
        ("name" = String, Query, min_length = 1, description = "MQTT topic name; no wildcards"),
        ("topic" = Option<String>, Query, min_length = 1,
            description = "The topic in which the message was stored; by default the one to which \
                the node maps the name. Required on a node without an MQTT listener"),
    ),
    responses(
        (status = 200, description = "The message", body = MqttRetainedPayload),
        (status = 404, description = "No message is retained"),
        (status = 503),
        (status = 504, description = "The request timed out; retry"),
    )
)]
pub(super) async fn get_mqtt_retained(
    State(service): State<Service>,
    caller: Caller,
    mut query: Query,
) -> Result<Response, Problem> {
    let name = query.take("name");
    let topic = query.take("topic");
    query.finish("name, topic")?;
    let name = name.ok_or_else(missing_name)?;
    let retained = service.mqtt().retained_message(&caller, &name, topic.as_deref()).await?;
    Ok(json(StatusCode::OK, &MqttRetainedPayload::from(retained)))
}

/// Deletes the retained message of one MQTT topic name.
#[utoipa::path(
    delete, path = "/mqtt/retained", tag = "mqtt",
    params(("name" = String, Query, min_length = 1, description = "MQTT topic name; no wildcards")),
    responses(
        (status = 200, description = "The message was deleted", body = Deleted),
        (status = 404, description = "No message is retained"),
        (status = 503, description = "The message was not deleted; retry"),
    )
)]
pub(super) async fn delete_mqtt_retained(
    State(service): State<Service>,
    caller: Caller,
    mut query: Query,
) -> Result<Response, Problem> {
    let name = query.take("name");
    query.finish("name")?;
    let name = name.ok_or_else(missing_name)?;
    service.mqtt().delete_retained(&caller, &name).await?;
    Ok(json(StatusCode::OK, &Deleted::named(name)))
}

fn missing_name() -> Problem {
    Problem::new(Kind::Malformed, "name: the MQTT topic name is required")
}
