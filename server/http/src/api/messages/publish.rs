//! Publishes one message: POST /publish takes JSON, and POST /topics/{topic}/messages takes the raw
//! payload.
//!
//! A handler reads the whole body, decodes the message and hands it to the service.
//! [`sprawl_server_service::messages::publish`] describes the way from there to the shard.
//!
//! Its response says in `stored` what became of the message: `yes`, `no` or `unknown`. With
//! `unknown` it also has the message's id, even a generated one, so that the client can publish
//! again with that id and let the partition recognize a duplicate.

use std::time::Duration;

use axum::extract::{Request as HttpRequest, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use axum::response::Response;
use bytes::Bytes;
use serde::Serialize;
use sprawl_core::ids::{MessageId, Offset, TopicName};
use sprawl_server_formats::duration;
use sprawl_server_service::messages::prepare::{
    NewMessage, PreparedMessage, parse_priority, parse_sequence,
};
use sprawl_server_service::messages::publish::PublishOutcome;
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::submission;
use super::submission::Publish;
use crate::api::codec::body::BufferedBody;
use crate::api::codec::query::{PathParam, Query};
use crate::api::codec::{body, schema};
use crate::problem::{Kind, Problem, Stored};

/// Approximate size of one result, for preallocating a response.
pub(super) const RESULT_BYTES: usize = 192;

/// The result of a successful publish.
#[derive(Serialize, ToSchema)]
pub(crate) struct Published {
    /// Always `published`.
    status: &'static str,
    /// Message id.
    #[schema(value_type = String)]
    pub(super) id: MessageId,
    /// Topic name.
    #[schema(value_type = String)]
    topic: TopicName,
    /// Partition number within the topic.
    pub(super) partition: u32,
    /// Offset in the partition.
    pub(super) offset: u64,
    /// Whether the message was a duplicate. If so, `partition` and `offset` refer to the original.
    pub(super) duplicate: bool,
    /// Always `yes`.
    stored: Stored,
}

impl Published {
    /// Appends the same JSON as `Serialize`, without escaping the constant parts again.
    pub(super) fn write_json(&self, to: &mut Vec<u8>) -> serde_json::Result<()> {
        to.extend_from_slice(br#"{"status":"published","id":"#);
        serde_json::to_writer(&mut *to, &self.id)?;
        to.extend_from_slice(br#","topic":""#);
        // No character of a topic name needs an escape.
        to.extend_from_slice(self.topic.as_str().as_bytes());
        to.extend_from_slice(br#"","partition":"#);
        serde_json::to_writer(&mut *to, &self.partition)?;
        to.extend_from_slice(br#","offset":"#);
        serde_json::to_writer(&mut *to, &self.offset)?;
        to.extend_from_slice(br#","duplicate":"#);
        serde_json::to_writer(&mut *to, &self.duplicate)?;
        to.extend_from_slice(br#","stored":"yes"}"#);
        Ok(())
    }

    fn response(&self) -> Response {
        let mut body = Vec::with_capacity(RESULT_BYTES);
        self.write_json(&mut body).expect("a result serializes to JSON");
        let mut response = Response::new(body.into());
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        response
    }
}

/// Publishes one message.
#[utoipa::path(
    post, path = "/publish", tag = "messages",
    request_body = Publish,
    responses(
        (status = 200, description = "The message was stored with the topic's durability",
            body = Published),
        (status = "4XX", description = "Nothing was stored"),
        (status = 503, description = "Nothing was stored; retry"),
        (status = 504, description = "The outcome is unknown; publish again with the same id"),
    )
)]
pub(crate) async fn publish(
    State(service): State<Service>,
    caller: Caller,
    query: Result<Query, Problem>,
    request: HttpRequest,
) -> Result<Response, Problem> {
    query.and_then(|query| query.finish("")).map_err(not_stored)?;
    publish_body(&service, &caller, body::read(&service, request).await).await
}

/// Publishes the JSON message in the body of a request, if that could be read.
pub(crate) async fn publish_body(
    service: &Service,
    caller: &Caller,
    buffered: Result<BufferedBody, Problem>,
) -> Result<Response, Problem> {
    let buffered = buffered.map_err(not_stored)?;
    let message = prepare_json(service, caller, &buffered.bytes)?;
    Ok(outcome(service.messages().publish(caller, message).await)?.response())
}

/// Marks a publish error as "not stored", for a request that was rejected before its message id was
/// known.
pub(super) fn not_stored(problem: Problem) -> Problem {
    problem.of_publish(None, Stored::No)
}

/// Publishes a JSON message of a WebSocket. It is enqueued only when `turn` completes, in the same
/// poll, which keeps the publishes of the socket in order.
pub(crate) async fn publish_json_after(
    service: &Service,
    caller: &Caller,
    buffered: &BufferedBody,
    turn: impl Future<Output = ()>,
) -> Result<Published, Problem> {
    let mut prepared = prepare_json(service, caller, &buffered.bytes);

    // A schema check may wait. Left to `publish`, it would let a later message overtake this one.
    if let Ok(message) = &mut prepared {
        service.messages().check_schemas(std::slice::from_mut(message)).await;
    }

    // A rejected message also waits, so that it does not finish before its turn.
    turn.await;
    outcome(service.messages().publish(caller, prepared?).await)
}

fn prepare_json(
    service: &Service,
    caller: &Caller,
    body: &Bytes,
) -> Result<PreparedMessage, Problem> {
    let mut preparer = service.messages().preparer(caller);
    submission::decode_message(body)
        .and_then(|decoded| submission::prepare(service, &mut preparer, body, decoded))
        .map_err(|problem| problem.of_publish(submission::rejected_id(body, service), Stored::No))
}

/// Converts the core's response to a publish into its API result.
pub(crate) fn outcome(
    PublishOutcome { id, topic, result }: PublishOutcome,
) -> Result<Published, Problem> {
    match result {
        Ok(receipt) => Ok(Published {
            status: "published",
            id,
            topic,
            partition: receipt.partition,
            offset: receipt.offset.0,
            duplicate: receipt.duplicate,
            stored: Stored::Yes,
        }),
        Err(error) => {
            let stored = if error.may_be_stored() { Stored::Unknown } else { Stored::No };
            Err(Problem::from(error).of_publish(Some(id.to_string()), stored))
        }
    }
}

/// Publishes the request body as the payload of one message.
#[utoipa::path(
    post, path = "/topics/{topic}/messages", tag = "messages",
    params(
        ("topic" = inline(schema::Name), Path,
            description = "Topic name. A missing topic is created, unless auto-creation is \
                 disabled"),
        ("Sprawl-Id" = inline(Option<schema::Id>), Header,
            description = "Message id, used for deduplication"),
        ("Sprawl-Key" = Option<String>, Header, description = "Message key"),
        ("Sprawl-Ttl" = inline(Option<schema::SpanText>), Header, description = "Time to live"),
        ("Sprawl-Delay" = inline(Option<schema::SpanText>), Header,
            description = "Delay before delivery to subscriptions"),
        ("Sprawl-Deliver-At" = Option<String>, Header,
            description = "RFC 3339 time of delivery to subscriptions, instead of a delay"),
        ("Sprawl-Priority" = Option<u8>, Header, minimum = 0, maximum = 9,
            description = "Delivery priority from 0 to 9. Defaults to 4"),
        ("Sprawl-Producer" = inline(Option<schema::Name>), Header,
            description = "Producer name. Requires `Sprawl-Sequence`"),
        ("Sprawl-Sequence" = inline(Option<schema::Position>), Header,
            description = "The producer's sequence number. Requires `Sprawl-Producer`"),
        ("Sprawl-Expected-Offset" = inline(Option<schema::Position>), Header,
            description = "Store the message only at this offset; otherwise fail with 409"),
    ),
    request_body(content = Vec<u8>, content_type = "application/octet-stream"),
    responses(
        (status = 200, description = "The message was stored with the topic's durability",
            body = Published),
        (status = "4XX", description = "Nothing was stored"),
        (status = 503, description = "Nothing was stored; retry"),
        (status = 504, description = "The outcome is unknown; publish again with the same id"),
    )
)]
pub(crate) async fn publish_raw(
    State(service): State<Service>,
    caller: Caller,
    topic: Result<PathParam, Problem>,
    query: Result<Query, Problem>,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let headers = request.headers().clone();
    let client_id = header_value(&headers, "sprawl-id").map_err(not_stored)?;
    let reject = |problem: Problem| problem.of_publish(client_id.clone(), Stored::No);
    let topic = topic.map_err(reject)?;
    query.and_then(|query| query.finish("")).map_err(reject)?;

    let buffered = body::read(&service, request).await.map_err(reject)?;
    let message = parse_headers(&headers).map_err(reject)?;
    let deliver_at = header_value(&headers, "sprawl-deliver-at").map_err(reject)?;
    let message = message.scheduled(deliver_at.as_deref(), &service);
    let message = message.map_err(Problem::from).map_err(reject)?;
    let topic = &topic.0;
    let id = client_id.clone();
    let payload = buffered.bytes.clone();
    let message = NewMessage { topic, id, payload, ..message };
    let message = service.messages().preparer(&caller).prepare(message);
    let message = message.map_err(Problem::from).map_err(reject)?;

    Ok(outcome(service.messages().publish(&caller, message).await)?.response())
}

/// Returns the value of a header that may appear at most once.
pub(super) fn header_value(headers: &HeaderMap, name: &str) -> Result<Option<String>, Problem> {
    let text = |value: &HeaderValue| {
        std::str::from_utf8(value.as_bytes()).map(str::to_owned).map_err(|_| {
            Problem::new(Kind::Malformed, format!("{name}: the header value is not UTF-8"))
        })
    };
    let mut all = headers.get_all(name).iter();
    let first = all.next().map(text).transpose()?;
    if all.next().is_some() {
        return Err(Problem::new(
            Kind::Malformed,
            format!("{name}: the header appears more than once"),
        ));
    }
    Ok(first)
}

/// Reads the message attributes from the `Sprawl-*` headers. `Sprawl-Header-*` become message
/// headers, and any other unknown `Sprawl-*` header is an error.
fn parse_headers(headers: &HeaderMap) -> Result<NewMessage<'static>, Problem> {
    let mut message = NewMessage::default();
    for name in headers.keys() {
        let Some(field) = name.as_str().strip_prefix("sprawl-") else { continue };
        let value = header_value(headers, name.as_str())?.unwrap_or_default();
        match field {
            "id" | "deliver-at" => {}
            "key" => message.key = Some(value),
            "ttl" => message.ttl = Some(parse_duration(name, &value)?),
            "delay" => message.delay = parse_duration(name, &value)?,
            "priority" => message.priority = Some(priority_header(name, &value)?),
            "producer" => message.producer = Some(value),
            "sequence" => message.sequence = Some(parse_number(name, &value)?),
            "expected-offset" => {
                message.expected_offset = Some(parse_expected_offset(name, &value)?.0)
            }
            other => match other.strip_prefix("header-").filter(|name| !name.is_empty()) {
                Some(name) => message.headers.push((name.to_owned(), value)),
                None => {
                    let detail = format!(
                        "unknown header '{name}'; for a message header, use the prefix \
                         Sprawl-Header-"
                    );
                    return Err(Problem::new(Kind::Malformed, detail));
                }
            },
        }
    }
    message.content_type = header_value(headers, CONTENT_TYPE.as_str())?;
    // Errors in these headers are reported before an invalid id.
    parse_sequence(message.producer.as_deref(), message.sequence)?;
    Ok(message)
}

fn parse_duration(name: &HeaderName, value: &str) -> Result<Duration, Problem> {
    duration::parse(value)
        .map_err(|error| Problem::new(Kind::Malformed, format!("{name}: {error}")))
}

fn parse_number(name: &HeaderName, value: &str) -> Result<u64, Problem> {
    value.parse().map_err(|_| {
        let detail = format!("{name}: '{value}' is not a non-negative integer, or is too large");
        Problem::new(Kind::Malformed, detail)
    })
}

fn parse_expected_offset(name: &HeaderName, value: &str) -> Result<Offset, Problem> {
    let offset = Offset::try_from(parse_number(name, value)?);
    offset.map_err(|error| Problem::new(Kind::Impossible, format!("{name}: {error}")))
}

fn priority_header(name: &HeaderName, value: &str) -> Result<u64, Problem> {
    Ok(parse_priority(parse_number(name, value)?)?.number().into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use sprawl_server_service::messages::publish::StoredAt;

    #[test]
    fn written_json_equals_the_serialized_form() {
        let id = "a\"b".parse().expect("an id");
        let topic = "t".parse().expect("a topic");
        let result = Ok(StoredAt { partition: 3, offset: Offset(9), duplicate: true });
        let published = outcome(PublishOutcome { id, topic, result }).expect("it was stored");
        let mut written = Vec::new();
        published.write_json(&mut written).expect("written");
        assert_eq!(written, serde_json::to_vec(&published).expect("serialized"));
    }
}
