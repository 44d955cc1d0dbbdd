//! Publishing, in three steps: [`Messages::admit`], [`Messages::prepare`], and
//! [`Messages::publish`] or [`Messages::publish_batch`].
//!
//! 1. `admit` waits for room in the node's admission window. The front end keeps the permit until
//!    it has the outcome, so the window covers all the work of a publish.
//! 2. `prepare` validates and authorizes the decoded message, and gives it an id. It never waits.
//! 3. `publish` checks the topic's schema, charges the caller's quotas, and calls
//!    [`Service::request`]. That puts the message in the queue of a shard, usually the one of its
//!    partition. From there the core routes it to the partition's leader, and responds.
//!
//! The steps are separate so that a front end decodes a request only after it was admitted, and
//! can order the submissions of a pipelined connection itself.
//!
//! Success means that the message is stored with its topic's durability. An error means that it is
//! not stored, unless [`ServiceError::may_be_stored`] is true: a timeout ends only the wait, and
//! does not take the message back from the shard.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::log::{Message, PublishOptions, PublishRequest};
use sprawl_core::broker::origin_headers::remove_redrive_headers;
use sprawl_core::broker::request::Request;
use sprawl_core::broker::routing::BATCH_ITEMS_MAX;
use sprawl_core::ids::{MessageId, NUMBER_MAX, Offset, Priority, Sequence, Source, TopicName};
use sprawl_core::mqtt_topic::message_expiry;
use sprawl_core::zoo::is_planted;
use sprawl_server_formats::duration::{SPAN_MAX, parse_time};

use super::Messages;
use super::admission::Permit;
use super::lanes::{ClientLane, NodeBatch, Unresolved};
use crate::authorization::Need;
use crate::quotas::Write;
pub use crate::response::StoredAt;
use crate::schemas::Incoming;
use crate::topics::RESERVED_NAME;
use crate::{Caller, Service, ServiceError, response};

/// The longest time that a publish waits for admission.
const ADMISSION_WAIT_MAX: Duration = Duration::from_secs(10);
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
pub struct NewMessage {
    /// The name of the topic.
    pub topic: String,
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

impl NewMessage {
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
    request: PublishRequest,
    /// The batch in which this node has generated the id, if it has.
    generated: Option<Arc<NodeBatch>>,
    /// The result of checking the payload against its topic's schema, once that is done.
    schema_check: Option<Result<(), Box<ServiceError>>>,
}

/// The result of publishing one message.
pub struct PublishOutcome {
    /// The message's id.
    pub id: MessageId,
    /// The name of the topic.
    pub topic: TopicName,
    /// The position of the stored message, or the error.
    pub result: Result<StoredAt, ServiceError>,
}

impl Messages<'_> {
    /// Waits until a publish request of `bytes` bytes is admitted.
    pub async fn admit(self, caller: &Caller, bytes: usize) -> Result<Permit, ServiceError> {
        if !is_planted("memory-refusal-follows-the-write") {
            self.service.memory().check_for_publish()?;
        }
        let permit = self.state.gate.acquire(caller.share_key(), bytes);
        tokio::time::timeout(ADMISSION_WAIT_MAX, permit)
            .await
            .map_err(|_| ServiceError::AdmissionTimeout)
    }

    /// Validates a message, and gives it an id if it has none.
    pub fn prepare(
        self,
        caller: &Caller,
        message: NewMessage,
    ) -> Result<PreparedMessage, ServiceError> {
        // The id exists before the first attempt, so a client can retry after an unknown outcome.
        let (id, generated) = match message.id {
            Some(id) => (id.parse().map_err(|error| ServiceError::invalid("id", error))?, None),
            None => {
                let (id, batch) = self.state.lanes.generate(self.service);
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

        let topic = parse_topic(&message.topic)?;
        let source = self.publish_source(caller, &topic);
        self.service.access().authorize(caller, Need::Publish(&topic))?;

        check_ttl(options.ttl)?;
        let message = Message {
            key: message.key.map(Bytes::from),
            content_type: message.content_type,
            headers: Message::text_headers(headers),
            sequence,
            ..Message::published(id, message.payload)
        };
        check_metadata(&message)?;
        self.service.mqtt().check_retained(caller, &topic, &message)?;
        let request = PublishRequest { source, topic, message, options };
        Ok(PreparedMessage { request, generated, schema_check: None })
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

    /// Checks payloads against the schemas that their topics require. Publishing does this too, and
    /// reports the result. A front end that orders submissions calls it first, because it may wait.
    pub async fn check_schemas(self, messages: &mut [PreparedMessage]) {
        let checks = {
            let unchecked =
                messages.iter().enumerate().filter(|(_, one)| one.schema_check.is_none());
            self.service
                .schemas()
                .schema_checks(unchecked.map(|(at, one)| (at, Incoming::published(&one.request))))
        };
        for (at, error) in self.service.schemas().run_schema_checks(checks).await {
            messages[at].schema_check = Some(Err(Box::new(error)));
        }
        for message in messages {
            message.schema_check.get_or_insert(Ok(()));
        }
    }

    /// Stores one message. After [`check_schemas`](Self::check_schemas), the message is enqueued
    /// when the future is first polled.
    pub async fn publish(
        self,
        caller: &Caller,
        _permit: &Permit,
        mut message: PreparedMessage,
    ) -> PublishOutcome {
        let (id, topic) = message.id_and_topic();
        if message.schema_check.is_none() {
            self.check_schemas(std::slice::from_mut(&mut message)).await;
        }
        let PreparedMessage { mut request, generated, schema_check } = message;
        if let Some(Err(error)) = schema_check {
            return PublishOutcome { id, topic, result: Err(*error) };
        }

        // Charging first keeps concurrent publishes from all spending the same remaining quota.
        let charge = match self
            .service
            .quotas()
            .charge_writes(caller, [&request].into_iter().map(Write::publish))
        {
            Ok(charge) => charge,
            Err(error) => return PublishOutcome { id, topic, result: Err(error) },
        };

        // Nothing may wait between the schema check and this request. Front ends rely on that to
        // enqueue the messages of a connection in order.
        let spans = self.service.trace_publishes(caller, std::slice::from_mut(&mut request));
        let tombstones = self.service.tombstones().tombstones_among(std::slice::from_ref(&request));
        let mut unresolved = Unresolved::default();
        unresolved.push(generated);
        let response = self.service.request(Request::Publish(request), Duration::ZERO).await;
        let mut result = response::published(response);
        if is_planted("memory-refusal-follows-the-write") {
            result = self.service.memory().check_for_publish().and(result);
        }
        self.service
            .tombstones()
            .copy_tombstones(tombstones, std::slice::from_mut(&mut result))
            .await;
        spans.end(std::slice::from_ref(&result));
        unresolved.resolve(result.as_ref().err().into_iter());

        // The charge is refunded only if the message was certainly not stored.
        self.service.quotas().settle_writes(charge, [result.as_ref().err()]);
        PublishOutcome { id, topic, result }
    }

    /// Stores each message independently, and returns the outcomes in the same order.
    pub async fn publish_batch(
        self,
        caller: &Caller,
        _permit: &Permit,
        mut messages: Vec<PreparedMessage>,
    ) -> Result<Vec<PublishOutcome>, ServiceError> {
        if messages.len() > BATCH_ITEMS_MAX {
            return Err(ServiceError::invalid("messages", format!("more than {BATCH_ITEMS_MAX}")));
        }
        self.check_schemas(&mut messages).await;

        // A message that fails its schema is not submitted, but keeps its place in the outcomes.
        let count = messages.len();
        let mut checked = Vec::with_capacity(count);
        let mut items = Vec::with_capacity(count);
        let mut unresolved = Unresolved::default();
        for message in messages {
            let names = message.id_and_topic();
            let rejection = message.schema_check.and_then(Result::err);
            if rejection.is_none() {
                items.push(message.request);
                unresolved.push(message.generated);
            }
            checked.push((names, rejection));
        }

        let results = self.service.quotas().submit_within_quota(caller, items).await;
        unresolved.resolve(results.iter().flatten().filter_map(|result| result.as_ref().err()));
        let mut results = results?.into_iter();
        let outcomes = checked.into_iter().map(|((id, topic), rejection)| {
            let result = match rejection {
                Some(error) => Err(*error),
                None => results.next().expect("every message has a result"),
            };
            PublishOutcome { id, topic, result }
        });
        Ok(outcomes.collect())
    }
}

impl PreparedMessage {
    /// Adds the message to a batch of a client's lane, if that lane's writer has generated its id.
    pub fn in_lane(mut self, lane: Option<&ClientLane>) -> Self {
        if self.generated.is_none() {
            self.request.options.lane = lane.and_then(|lane| lane.batch_of(self.request.id()));
        }
        self
    }

    /// Exempts a message that only marks a deletion from its topic's schema.
    pub fn into_tombstone(self) -> Self {
        Self { schema_check: Some(Ok(())), ..self }
    }

    /// Returns the result of [`Messages::check_schemas`] for a message that is stored another way.
    pub fn into_schema_check(self) -> Result<(), ServiceError> {
        self.schema_check.expect("the message was checked").map_err(|error| *error)
    }

    fn id_and_topic(&self) -> (MessageId, TopicName) {
        (self.request.id().clone(), self.request.topic.clone())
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
