//! POST /topics/{topic}/partitions/{partition}/append: stores a batch as a whole or not at all.

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sprawl_core::broker::command::APPEND_BATCH_MESSAGES_MAX;
use sprawl_core::broker::log::{AppendOptions, Message, WriterSequence};
use sprawl_core::ids::TopicName;
use sprawl_core::time::WallTime;
use sprawl_server_formats::duration::{self, Span};
use sprawl_server_service::messages::append::NewBatch;
use sprawl_server_service::messages::prepare::{parse_delay, parse_priority};
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::publish::not_stored;
use super::submission::{base64_field, json_payload};
use crate::api::codec::bounded_list::BoundedList;
use crate::api::codec::integer::{self, JsonInteger};
use crate::api::codec::query::{NoQuery, PartitionPath};
use crate::api::codec::{body, decode, schema};
use crate::api::json;
use crate::message::{Headers, TextOrInteger};
use crate::problem::{Kind, Problem, Stored};

/// A batch to append atomically.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Append<'a> {
    /// The messages: 1 to 10,000, and at most 8 MiB together.
    #[serde(borrow)]
    #[schema(value_type = Vec<AppendMessage>)]
    messages: BoundedList<&'a RawValue, APPEND_BATCH_MESSAGES_MAX>,
    /// The writer, which makes the append idempotent.
    #[serde(borrow, default)]
    #[schema(value_type = Option<Writer>)]
    writer: Option<&'a RawValue>,
    /// Stores the batch only if its first message gets this offset. Fails with 409 otherwise.
    #[serde(default, deserialize_with = "integer::optional")]
    #[schema(value_type = Option<schema::Position>, inline)]
    expected_offset: Option<u64>,
}

/// A message of an atomic batch.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct AppendMessage<'a> {
    /// Message id. None is generated: a message without one is not deduplicated by id.
    #[schema(value_type = Option<schema::IdOrInteger>, inline)]
    id: Option<TextOrInteger>,
    /// Message key as text.
    #[schema(value_type = Option<schema::TextOrInteger>, inline)]
    key: Option<TextOrInteger>,
    /// Message key in base64.
    #[serde(borrow, default)]
    #[schema(value_type = Option<String>)]
    key_base64: Option<&'a RawValue>,
    /// Payload. A string is stored as its content, and any other JSON value as its JSON text. A
    /// `null` or omitted payload is stored as null, which is a tombstone on a compacted topic.
    #[serde(borrow, default)]
    #[schema(value_type = Option<serde_json::Value>)]
    payload: Option<&'a RawValue>,
    /// Payload in base64.
    #[serde(borrow, default)]
    #[schema(value_type = Option<String>)]
    payload_base64: Option<&'a RawValue>,
    /// Media type of the payload.
    content_type: Option<String>,
    /// Message headers with text values.
    #[schema(value_type = Option<schema::Headers>, inline)]
    headers: Option<Headers>,
    /// Message headers in order, for repeated names and for binary or null values.
    #[serde(borrow, default)]
    #[schema(value_type = Option<Vec<AppendHeader>>)]
    header_list: Option<Vec<&'a RawValue>>,
    /// Time at which the producer created the message (RFC 3339).
    #[schema(format = DateTime)]
    create_time: Option<String>,
    /// Time to live, after which the message is no longer delivered. Defaults to the topic's `ttl`.
    #[schema(value_type = Option<schema::Span>, inline)]
    ttl: Option<Span>,
    /// Delay before the message is delivered to subscriptions.
    #[schema(value_type = Option<schema::Span>, inline)]
    delay: Option<Span>,
    /// RFC 3339 time from which the message is delivered to subscriptions, instead of `delay`. A
    /// date alone means midnight UTC.
    deliver_at: Option<String>,
    /// Delivery priority for subscriptions, from 0 to 9. Defaults to 4.
    #[serde(default, deserialize_with = "integer::optional")]
    #[schema(minimum = 0, maximum = 9)]
    priority: Option<u64>,
}

/// A header. Without a value, it is null.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct AppendHeader<'a> {
    /// Header name.
    name: String,
    /// Value as text.
    #[schema(value_type = Option<schema::TextOrInteger>, inline)]
    value: Option<TextOrInteger>,
    /// Value in base64.
    #[serde(borrow, default)]
    #[schema(value_type = Option<String>)]
    value_base64: Option<&'a RawValue>,
}

/// A writer's identity and position.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Writer {
    /// Writer name, chosen by the client. It must not start with `_`.
    #[schema(value_type = schema::Name, inline)]
    id: String,
    /// Writer epoch. A higher epoch fences all lower ones, and starts at sequence 0.
    #[schema(value_type = schema::Position, inline)]
    epoch: JsonInteger,
    /// Sequence number of the first message. Each message takes one number, without gaps.
    #[schema(value_type = schema::Position, inline)]
    sequence: JsonInteger,
}

/// The result of a successful append.
#[derive(Serialize, ToSchema)]
pub(crate) struct Appended {
    /// Topic name.
    #[schema(value_type = String)]
    topic: TopicName,
    /// Partition number within the topic.
    partition: u32,
    /// Offset of the first message. The others follow without gaps.
    first_offset: u64,
    /// Number of messages.
    count: usize,
    /// Whether the batch was a duplicate. If so, `first_offset` refers to the original.
    duplicate: bool,
    /// Always `yes`.
    stored: Stored,
}

/// Appends a batch of messages to one partition atomically.
#[utoipa::path(
    post, path = "/topics/{topic}/partitions/{partition}/append", tag = "messages",
    params(
        ("topic" = inline(schema::Name), Path, description = "Topic name. The topic must exist"),
        ("partition" = u32, Path, description = "Partition number"),
    ),
    request_body = Append,
    responses(
        (status = 200, description = "The whole batch was stored with the topic's durability",
            body = Appended),
        (status = 409, description = "The writer's epoch or sequence, a message id or the expected \
             offset conflicts with the partition"),
        (status = "4XX", description = "Nothing was stored"),
        (status = 503, description = "Nothing was stored; retry"),
        (status = 504, description = "The batch is stored as a whole or not at all; append it \
             again with the same writer or ids"),
    )
)]
pub(crate) async fn append(
    State(service): State<Service>,
    caller: Caller,
    path: Result<PartitionPath, Problem>,
    query: Result<NoQuery, Problem>,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let PartitionPath { topic, partition } = path.map_err(not_stored)?;
    query.map_err(not_stored)?;
    let mut buffered = body::read(&service, request).await.map_err(not_stored)?;
    let batch =
        parse_batch(&service, topic.clone(), partition, &buffered.bytes).map_err(not_stored)?;
    let count = batch.messages.len();
    buffered.reservation.cover_messages(count).map_err(Problem::from).map_err(not_stored)?;
    let appended = service.messages().append(&caller, batch).await.map_err(|error| {
        let stored = if error.may_be_stored() { Stored::Unknown } else { Stored::No };
        Problem::from(error).of_publish(None, stored)
    })?;
    let first_offset = appended.first.0;
    let duplicate = appended.duplicate;
    Ok(json(
        StatusCode::OK,
        &Appended { topic, partition, first_offset, count, duplicate, stored: Stored::Yes },
    ))
}

/// Parses a request body. Nested objects are decoded one by one, each within its own limits.
fn parse_batch(
    service: &Service,
    topic: TopicName,
    partition: u32,
    body: &Bytes,
) -> Result<NewBatch, Problem> {
    let append: Append<'_> = decode::parse_with_raw_fields(body, &["messages"])?;
    let parse = |json: &[u8]| parse_message(service, body, json);
    let (messages, options) =
        parse_list("messages", &append.messages.0, parse)?.into_iter().unzip();
    let writer = append.writer.map(parse_writer).transpose();
    let writer = writer.map_err(|problem| problem.about("writer"))?;
    Ok(NewBatch {
        topic,
        partition,
        messages,
        options,
        writer,
        expected_offset: append.expected_offset,
    })
}

/// Parses each item of the list in `field`. An error names the item.
fn parse_list<T>(
    field: &str,
    items: &[&RawValue],
    parse: impl Fn(&[u8]) -> Result<T, Problem>,
) -> Result<Vec<T>, Problem> {
    let parsed = items.iter().enumerate().map(|(at, item)| {
        parse(item.get().as_bytes()).map_err(|problem| problem.about(&format!("{field}[{at}]")))
    });
    parsed.collect()
}

/// Parses the message in `json`, which must be a slice of `body`.
fn parse_message(
    service: &Service,
    body: &Bytes,
    json: &[u8],
) -> Result<(Message, AppendOptions), Problem> {
    let message: AppendMessage<'_> =
        decode::parse_with_raw_fields(json, &["payload", "payload_base64"])?;
    let payload = message.payload.map(|value| json_payload(body, value)).transpose()?;
    let headers = match (message.headers, message.header_list) {
        (Some(_), Some(_)) => return Err(exclusive("headers", "header_list")),
        (None, Some(list)) => parse_list("header_list", &list, parse_header)?,
        (headers, None) => Message::text_headers(headers.unwrap_or_default().0),
    };
    let id = message.id.map(|id| id.0.parse().map_err(|error| Problem::invalid("id", error)));
    let delay = message.delay.map(|span| span.0).unwrap_or_default();
    let options = AppendOptions {
        ttl: message.ttl.map(|span| span.0),
        delay: parse_delay(delay, message.deliver_at.as_deref(), service)?,
        priority: message.priority.map(parse_priority).transpose()?.unwrap_or_default(),
        tombstone_copy: None,
    };
    let message = Message {
        id: id.transpose()?,
        key: either("key", message.key.map(|key| key.0.into()), "key_base64", message.key_base64)?,
        content_type: message.content_type,
        headers,
        created: message.create_time.as_deref().map(parse_create_time).transpose()?,
        payload: either("payload", payload, "payload_base64", message.payload_base64)?,
        ..Message::default()
    };
    Ok((message, options))
}

fn parse_header(json: &[u8]) -> Result<(String, Option<Bytes>), Problem> {
    let AppendHeader { name, value, value_base64 } = decode::parse(json)?;
    let text = value.map(|value| value.0.into());
    Ok((name, either("value", text, "value_base64", value_base64)?))
}

fn parse_writer(json: &RawValue) -> Result<WriterSequence, Problem> {
    let Writer { id, epoch, sequence } = decode::parse(json.get().as_bytes())?;
    let id = id.parse().map_err(|error| Problem::invalid("id", error))?;
    Ok(WriterSequence { id, epoch: epoch.0, sequence: sequence.0 })
}

fn parse_create_time(text: &str) -> Result<WallTime, Problem> {
    let malformed = |error| Problem::new(Kind::Malformed, format!("create_time: {error}"));
    let time = duration::parse_time(text).map_err(malformed)?;
    if duration::rfc3339(time).is_empty() {
        return Err(Problem::invalid("create_time", "must be before the year 10000 in UTC"));
    }
    Ok(time)
}

/// Returns the bytes of a value that has a text field and a base64 field.
fn either(
    text_name: &str,
    text: Option<Bytes>,
    base64_name: &str,
    base64: Option<&RawValue>,
) -> Result<Option<Bytes>, Problem> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(exclusive(text_name, base64_name)),
        (None, Some(encoded)) => base64_field(base64_name, encoded).map(Some),
        (text, None) => Ok(text),
    }
}

fn exclusive(one: &str, other: &str) -> Problem {
    Problem::new(Kind::Impossible, format!("{one} and {other} cannot be used together"))
}
