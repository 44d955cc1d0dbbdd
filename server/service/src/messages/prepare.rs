//! Validates and authorizes the messages that front ends have decoded, and gives them ids. This
//! never waits. The next step is in [`super::publish`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::log::{Message, PublishOptions, PublishRequest};
use sprawl_core::broker::origin_headers::remove_redrive_headers;
use sprawl_core::ids::{NUMBER_MAX, Offset, Priority, Sequence, Source, TopicName};
use sprawl_core::mqtt_topic::message_expiry;
use sprawl_core::zoo::is_planted;
use sprawl_server_formats::duration::{SPAN_MAX, parse_time};

use super::Messages;
use super::lanes::{ClientLane, NodeBatch};
use crate::authorization::Need;
use crate::topics::RESERVED_NAME;
use crate::{Caller, Service, ServiceError};

/// The maximum length of a key, in bytes.
const KEY_BYTES_MAX: usize = 4_096;
/// The maximum number of headers of a message.
pub(crate) const HEADERS_MAX: usize = 100;
/// The maximum total length of the header names and values of a message, in bytes.
pub(crate) const HEADERS_BYTES_MAX: usize = 32 << 10;
/// The maximum length of a content type, in bytes.
const CONTENT_TYPE_BYTES_MAX: usize = 256;

/// A message as a client sent it, before validation.
#[derive(Default)]
pub struct NewMessage<'a> {
    /// The name of the topic.
    pub topic: &'a str,
    /// The body.
    pub payload: Bytes,
    /// The deduplication id; generated if absent.
    pub id: Option<String>,
    /// The key, which selects the partition.
    pub key: Option<String>,
    /// The media type of the payload.
    pub content_type: Option<String>,
    /// The headers, by name and value.
    pub headers: Vec<(String, String)>,
    /// The time to live of the message; defaults to the topic's `ttl`.
    pub ttl: Option<Duration>,
    /// The time for which subscriptions do not receive the message.
    pub delay: Duration,
    /// The delivery priority.
    pub priority: Option<u64>,
    /// The name of an idempotent producer. Requires `sequence`.
    pub producer: Option<String>,
    /// The producer's sequence number.
    pub sequence: Option<u64>,
    /// For a conditional publish, the offset that the message must get; otherwise the publish
    /// fails.
    pub expected_offset: Option<u64>,
}

impl NewMessage<'_> {
    /// Delays the message until `deliver_at`, as [`parse_delay`] does.
    pub fn scheduled(
        self,
        deliver_at: Option<&str>,
        service: &Service,
    ) -> Result<Self, ServiceError> {
        if deliver_at.is_none() {
            return Ok(self);
        }
        let delay = parse_delay(self.delay, deliver_at, service)?;
        if is_planted("scheduled-publish-drops-condition") {
            return Ok(Self { delay, expected_offset: None, ..self });
        }
        Ok(Self { delay, ..self })
    }
}

/// A validated message with an id, attributed to the caller that prepared it.
pub struct PreparedMessage {
    pub(super) request: PublishRequest,
    /// The batch in which this node has generated the id, if it has.
    pub(super) generated: Option<Arc<NodeBatch>>,
    /// The result of checking the payload against its topic's schema, once that is done.
    pub(super) schema_check: Option<Result<(), Box<ServiceError>>>,
}

/// Prepares the messages of one request. A run of messages to one topic shares its authorization.
pub struct Preparer<'a> {
    messages: Messages<'a>,
    caller: &'a Caller,
    /// The topic that was authorized last, and the source of its messages.
    authorized: Option<(TopicName, Source)>,
}

impl<'a> Messages<'a> {
    /// Begins to prepare the messages of one request.
    pub fn preparer(self, caller: &'a Caller) -> Preparer<'a> {
        Preparer { messages: self, caller, authorized: None }
    }

    /// Returns the source of a publish that is about to be authorized. If its topic exists, nothing
    /// checks that the caller may create it, so it must not do that after a deletion (rule Z12).
    pub(crate) fn publish_source(self, caller: &Caller, topic: &TopicName) -> Source {
        let view = self.service.view();
        let is_checked =
            self.service.access().checks_permissions() || !view.settings.access().quotas.is_empty();
        if is_checked && view.topics.contains_key(topic) {
            caller.share_key().without_creation()
        } else {
            caller.share_key()
        }
    }
}

impl Preparer<'_> {
    /// Validates a message, and gives it an id if it has none.
    pub fn prepare(&mut self, message: NewMessage<'_>) -> Result<PreparedMessage, ServiceError> {
        let Messages { service, lanes } = self.messages;
        // The id exists before the first attempt, so a client can retry after an unknown outcome.
        let (id, generated) = match message.id {
            Some(id) => (id.parse().map_err(|error| ServiceError::invalid("id", error))?, None),
            None => {
                let (id, batch) = lanes.generate(service);
                (id, Some(batch))
            }
        };
        let sequence = parse_sequence(message.producer.as_deref(), message.sequence)?;
        let mut headers = message.headers;
        remove_redrive_headers(Some(&id), &mut headers);

        let expected = message.expected_offset.map(Offset::try_from).transpose();
        let expiry = message_expiry(&headers);
        let options = PublishOptions {
            ttl: message.ttl.into_iter().chain(expiry).min(),
            delay: message.delay,
            priority: message.priority.map_or(Ok(Priority::NORMAL), parse_priority)?,
            expected: expected.map_err(|error| ServiceError::invalid("expected_offset", error))?,
            redrive: None,
            lane: generated.as_deref().map(NodeBatch::lane_batch),
        };

        let (topic, source) = self.authorize(message.topic)?;
        check_ttl(options.ttl)?;
        let message = Message {
            key: message.key.map(Bytes::from),
            content_type: message.content_type,
            headers: Message::text_headers(headers),
            sequence,
            ..Message::published(id, message.payload)
        };
        check_metadata(&message)?;
        service.mqtt().check_retained(self.caller, &topic, &message)?;
        let request = PublishRequest { source, topic, message, options };
        Ok(PreparedMessage { request, generated, schema_check: None })
    }

    fn authorize(&mut self, name: &str) -> Result<(TopicName, Source), ServiceError> {
        if let Some((topic, source)) = &self.authorized
            && topic.as_str() == name
        {
            return Ok((topic.clone(), *source));
        }
        let topic = parse_topic(name)?;
        let source = self.messages.publish_source(self.caller, &topic);
        self.messages.service.access().authorize(self.caller, Need::Publish(&topic))?;
        self.authorized = Some((topic.clone(), source));
        Ok((topic, source))
    }
}

impl PreparedMessage {
    /// Adds the message to a batch of a client's lane, if that lane's writer has generated its id.
    pub fn join(&mut self, lane: &ClientLane) {
        if self.generated.is_none() {
            self.request.options.lane = lane.batch_of(self.request.id());
        }
    }

    /// Exempts a message that only marks a deletion from its topic's schema.
    pub fn into_tombstone(self) -> Self {
        Self { schema_check: Some(Ok(())), ..self }
    }

    /// Returns the result of [`Messages::check_schemas`] for a message that is stored another way.
    pub fn into_schema_check(self) -> Result<(), ServiceError> {
        self.schema_check.expect("the message was checked").map_err(|error| *error)
    }
}

/// Validates a producer name and a sequence number, which require each other.
pub fn parse_sequence(
    producer: Option<&str>,
    number: Option<u64>,
) -> Result<Option<Sequence>, ServiceError> {
    match (producer, number) {
        (None, None) => Ok(None),
        (Some(producer), Some(number)) => {
            if number > NUMBER_MAX {
                let reason = format!("must be at most {NUMBER_MAX}, got {number}");
                return Err(ServiceError::invalid("sequence", reason));
            }
            let producer =
                producer.parse().map_err(|error| ServiceError::invalid("producer", error))?;
            Ok(Some(Sequence { producer, number }))
        }
        (Some(_), None) | (None, Some(_)) => {
            let detail = "producer and sequence go together: give both or neither";
            Err(ServiceError::Invalid(detail.to_owned()))
        }
    }
}

/// Returns the delay of a message that gives either `delay` or `deliver_at`, an RFC 3339 time. A
/// past time is no error, because a retry may arrive after it.
pub fn parse_delay(
    delay: Duration,
    deliver_at: Option<&str>,
    service: &Service,
) -> Result<Duration, ServiceError> {
    let Some(text) = deliver_at else { return Ok(delay) };
    if !delay.is_zero() {
        return Err(ServiceError::invalid("deliver_at", "cannot be used with delay"));
    }
    let due = parse_time(text).map_err(|error| ServiceError::invalid("deliver_at", error))?;
    let delay = Duration::from_millis(due.0.saturating_sub(service.cluster_time().0));
    if delay > SPAN_MAX {
        return Err(ServiceError::invalid("deliver_at", "must be within 100 years"));
    }
    Ok(delay)
}

pub(super) fn check_ttl(ttl: Option<Duration>) -> Result<(), ServiceError> {
    if ttl.is_some_and(|ttl| ttl.as_millis() == 0) {
        let reason = "must be at least 1 ms; omit it to use the topic's ttl";
        return Err(ServiceError::invalid("ttl", reason));
    }
    Ok(())
}

/// Validates a priority.
pub fn parse_priority(number: u64) -> Result<Priority, ServiceError> {
    let priority = u8::try_from(number).ok().and_then(Priority::new);
    priority.ok_or_else(|| {
        ServiceError::invalid("priority", format!("must be between 0 and 9, got {number}"))
    })
}

/// Parses the name of a topic that clients may publish to.
pub fn parse_topic(name: &str) -> Result<TopicName, ServiceError> {
    let topic: TopicName = name.parse().map_err(|error| ServiceError::invalid("topic", error))?;
    if topic.is_system() {
        return Err(ServiceError::invalid("topic", RESERVED_NAME));
    }
    Ok(topic)
}

/// Checks the limits on a message's key, content type and headers.
pub(crate) fn check_metadata(message: &Message) -> Result<(), ServiceError> {
    let Message { key, content_type, headers, .. } = message;
    let too_long = |field, max: usize| {
        Err(ServiceError::invalid(field, format!("must not be longer than {max} bytes")))
    };
    if key.as_ref().is_some_and(|key| key.len() > KEY_BYTES_MAX) {
        return too_long("key", KEY_BYTES_MAX);
    }
    if content_type.as_ref().is_some_and(|kind| kind.len() > CONTENT_TYPE_BYTES_MAX) {
        return too_long("content_type", CONTENT_TYPE_BYTES_MAX);
    }
    if headers.len() > HEADERS_MAX {
        return Err(ServiceError::invalid(
            "headers",
            format!("a message can have at most {HEADERS_MAX} headers"),
        ));
    }
    let sizes =
        headers.iter().map(|(name, value)| name.len() + value.as_ref().map_or(0, Bytes::len));
    if sizes.sum::<usize>() > HEADERS_BYTES_MAX {
        return too_long("headers", HEADERS_BYTES_MAX);
    }
    Ok(())
}
