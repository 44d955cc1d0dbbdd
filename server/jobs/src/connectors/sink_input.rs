//! The reads of a sink: waits for messages, and collects and decodes a batch. Like every fetch,
//! they see only committed transactions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use sprawl_connectors::{Batching, Notations, NumberUnits, SinkBatch, SinkMessage};
use sprawl_core::broker::log::{Message, Record};
use sprawl_core::broker::origin_headers::is_for_other;
use sprawl_core::broker::request::{FetchFrom, Request};
use sprawl_core::ids::{NUMBER_MAX, Offset, TopicName};
use sprawl_core::key_order::KeyOrder;
use sprawl_core::streams::{Document, Value};
use sprawl_core::tasks::connectors::{Deferral, Release};
use sprawl_core::zoo::is_planted;
use sprawl_server_service::groups::commands::CONCURRENT_COMMANDS_MAX;
use sprawl_server_service::memory::{CONNECTORS, Charge};
use sprawl_server_service::schemas::{DecodeError, DecodedRow, MessagePart, TopicNotations};
use sprawl_server_service::{MESSAGES_MAX, Page, ServiceError, response};
use tokio::time::{Instant, sleep};

use super::positions::{InputLoss, Position, SinkPositions};
use crate::Connectors;
use crate::streams::topic_notations;

/// The interval at which a sink that lingers checks whether its batch is full, and at which it
/// reads a partition that fails.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The number of messages that are not due at which a batch ends.
pub(super) const DEFERRED_MAX: usize = 10_000;

/// A batch for the destination, with the stored messages from which it was decoded.
pub(super) struct InputBatch {
    pub(super) batch: SinkBatch,
    topic: TopicName,
    /// The notations of the topic, once a message has needed them.
    notations: Option<BatchNotations>,
    /// The offset after the batch.
    pub(super) end: Offset,
    /// The stored messages by offset, including the rejected ones.
    pub(super) originals: BTreeMap<u64, Message>,
    /// The reasons why messages are dead letters and not in `batch`, by offset.
    pub(super) rejected: BTreeMap<u64, String>,
    /// The messages below `end` that are not due, and so not in `batch`.
    deferred: Vec<Deferral>,
    /// Set if the batch has delayed messages that the sink had passed, instead of its next ones.
    pub(super) release: Option<Release>,
    /// Whether outdated redriven messages have been removed from `batch`.
    pub(super) is_checked: bool,
    /// Whether the batch ends at messages that must wait for another partition.
    pub(super) is_held: bool,
    /// Whether keys are decoded too, and values lose no precision.
    is_exact: bool,
    /// The size of the messages.
    charge: Charge,
    /// Whether the view is known to have the schemas of all messages that were read so far.
    pub(super) has_schemas: bool,
}

/// The notations of the topic of a batch.
struct BatchNotations {
    topic: TopicNotations,
    /// Those of the messages that name no schema.
    plain: Option<Arc<Notations>>,
    number_units: Option<Arc<NumberUnits>>,
    /// The newest schema, if its format has rules of evolution.
    reader: Option<u32>,
}

/// The parameters that determine the content of a batch.
pub(super) struct ReadScope<'a> {
    /// The end of a batch that is repeated.
    pub(super) end: Option<Offset>,
    pub(super) batching: Batching,
    /// The name under which redrives address the sink.
    pub(super) recipient: &'a str,
    pub(super) is_exact: bool,
    pub(super) order: &'a mut KeyOrder,
    /// The progress in all partitions.
    pub(super) positions: &'a SinkPositions,
}

/// The reason why a batch could not be read.
pub(super) enum ReadFailure {
    /// Unread messages are gone.
    Lost(InputLoss),
    Failed(ServiceError),
}

impl From<ServiceError> for ReadFailure {
    fn from(error: ServiceError) -> Self {
        Self::Failed(error)
    }
}

impl Connectors {
    /// Reads the bounds of a topic's first `count` partitions. A read beyond the end needs proof of
    /// leadership (rule R9), so none of them is stale.
    pub(super) async fn sink_bounds(
        &self,
        topic: &TopicName,
        count: u32,
    ) -> Result<Vec<Page>, ServiceError> {
        let read = |number| self.sink_page(topic, number, Offset(NUMBER_MAX), 1, Duration::ZERO);
        let commands_max = CONCURRENT_COMMANDS_MAX.get();
        stream::iter(0..count).map(read).buffered(commands_max).try_collect().await
    }

    /// Waits until a read from `position` would return a batch that is full or has lingered, or
    /// would show a change of the partition. Returns `false` if no message arrives within `wait`.
    pub(super) async fn await_sink_batch(
        &self,
        topic: &TopicName,
        partition: u32,
        position: Position,
        batching: Batching,
        wait: Duration,
    ) -> Result<bool, ServiceError> {
        let mut deadline = None;
        let wait = if position.may_skip { Duration::ZERO } else { wait };
        loop {
            let page = match self.sink_page(topic, partition, position.next, 1, wait).await {
                Ok(page) => page,
                Err(error) => {
                    sleep(RECHECK_INTERVAL).await;
                    return Err(error);
                }
            };
            let Some(first) = page.records.first() else {
                let has_changed = (page.partition_id, page.next) != (position.id, position.next);
                return Ok(has_changed || position.may_skip);
            };
            let count = page.end.0.saturating_sub(position.next.0) as usize;
            let bytes = first.message()?.map_or(0, |message| message.bytes()).saturating_mul(count);
            let age = Duration::from_millis(
                self.service.cluster_time().0.saturating_sub(first.header().time.0),
            );
            let now = Instant::now();
            let deadline = *deadline.get_or_insert(now + batching.linger.saturating_sub(age));
            if count >= batching.messages_max || bytes >= batching.bytes_max || now >= deadline {
                return Ok(true);
            }
            drop(page);
            sleep(RECHECK_INTERVAL.min(deadline - now)).await;
        }
    }

    /// Reads the batch at `position`: the messages below `end` if it is given, or else as many
    /// as `batching` allows. Moves the position past removed messages, if it may skip them.
    pub(super) async fn read_sink_batch(
        &self,
        topic: &TopicName,
        number: u32,
        position: &mut Position,
        ReadScope { end, batching, recipient, is_exact, order, positions }: ReadScope<'_>,
    ) -> Result<InputBatch, ReadFailure> {
        let mut input = InputBatch::new(topic, number, is_exact);
        let mut cursor = *position;
        let parked = positions.parked.get(&number).copied();
        let parked = if is_planted("sink-shortens-parked-batch") { None } else { parked };
        // The destination may have seen the messages below this offset (rules F7 and F7e).
        let end_min = end.or(parked).unwrap_or_default();
        let due_by = positions.delays.due_by(number).filter(|_| !is_planted("sink-ignores-delay"));
        let ends_at = |input: &InputBatch, offset: Offset| {
            offset >= end_min && (end.is_some() || input.is_full(batching))
        };
        'pages: loop {
            let room = batching.messages_max.saturating_sub(input.originals.len());
            let required = end_min.0.saturating_sub(cursor.next.0) as usize;
            let count_max = room.max(required).clamp(1, MESSAGES_MAX);
            let page =
                self.sink_page(topic, number, cursor.next, count_max, Duration::ZERO).await?;
            let is_first = cursor == *position;
            cursor.align(&page).map_err(ReadFailure::Lost)?;
            if is_first {
                *position = cursor;
            }
            input.has_schemas = false;
            if end.is_none() && !is_planted("sink-ignores-barrier") {
                order.on_fetched(&self.service.view(), topic, number, page.end);
                self.service.sync_key_order(topic, order).await?;
            }
            let limit = order.limit(number, |donor| positions.done_below(donor));
            for record in &page.records {
                let offset = record.header().offset;
                input.is_held = end.is_none() && offset >= limit.max(end_min);
                if ends_at(&input, offset) || input.is_held {
                    cursor.next = offset;
                    break 'pages;
                }
                let due = record.header().timing.due;
                if due_by.is_some_and(|time| due > time) {
                    input.deferred.push((offset, due));
                } else if !is_for_other(record, Some(recipient)) {
                    self.add_to_batch(&mut input, record).await?;
                }
            }
            cursor.next = page.next;
            if ends_at(&input, page.next) || page.records.is_empty() || page.next >= page.end {
                break;
            }
        }
        if cursor.next < end_min {
            let detail =
                format!("partition {number} of topic \"{topic}\" returned part of a batch");
            return Err(ServiceError::Unavailable(detail).into());
        }
        input.end = end.unwrap_or(cursor.next);
        input.batch.first_offset = position.next.0;
        input.batch.last_offset = input.end.0.saturating_sub(1);
        Ok(input)
    }

    pub(super) async fn add_to_batch(
        &self,
        input: &mut InputBatch,
        record: &Record,
    ) -> Result<(), ServiceError> {
        let Some(original) = record.message()? else { return Ok(()) };
        let offset = record.header().offset.0;
        let time = record.header().time;
        let headers = original.headers.iter().cloned();
        let plain = if input.is_exact { self.batch_notations(input).plain.clone() } else { None };
        let mut message = SinkMessage {
            offset,
            timestamp_ms: original.created.unwrap_or(time).0.try_into().unwrap_or(i64::MAX),
            key: original.key.clone(),
            payload: if original.is_tombstone() { None } else { original.payload.clone() },
            content_type: original.content_type.clone(),
            headers: headers.map(|(name, value)| (name, value.unwrap_or_default())).collect(),
            notations: plain.clone(),
            key_notations: plain,
            ..SinkMessage::default()
        };
        input.grow(original.bytes());
        if input.is_exact
            && let Some(payload) = message.payload.as_ref().and(original.payload.as_deref())
            && let Some(document) = Document::of_wrappers(payload, &original.headers)
        {
            message.set_document(document);
        }
        let payload = match message.payload {
            Some(_) => self.decode_for_sink(input, &original, MessagePart::Value).await?,
            None => Ok(None),
        };
        // A binary key that only starts like the wire format stays as it is.
        if input.is_exact
            && let Ok(Some(key)) = self.decode_for_sink(input, &original, MessagePart::Key).await?
        {
            let json = key.document.json();
            // A key that is no record is the value of one of the topic's fields.
            if json.starts_with('{') {
                message.key_notations = Some(key.notations);
            }
            message.key = Some(match Value::from_json(json) {
                Some(Value::Text(text)) => text.into(),
                Some(_) | None => json.to_owned().into(),
            });
        }
        input.originals.insert(offset, original);
        match payload {
            Ok(Some(DecodedRow { document, notations, written_names })) => {
                let encoded_bytes = message.payload.as_ref().map_or(0, Bytes::len);
                input.grow(document.json().len().saturating_sub(encoded_bytes));
                message.set_document(document);
                message.content_type = Some("application/json".to_owned());
                if input.is_exact {
                    let known = self.batch_notations(input);
                    message.notations = Some(known.topic.of_message(notations));
                    message.number_units.clone_from(&known.number_units);
                    message.written_names = written_names;
                }
            }
            // Other binary data can start like the wire format.
            Ok(None) | Err(DecodeError::UnknownId(_) | DecodeError::OtherTopic(_)) => {}
            Err(error @ DecodeError::Invalid(_)) => {
                let reason = format!("the payload does not match its schema id: {error}");
                input.rejected.insert(offset, reason);
                return Ok(());
            }
        }
        input.batch.messages.push(message);
        Ok(())
    }

    fn batch_notations<'a>(&self, input: &'a mut InputBatch) -> &'a BatchNotations {
        input.notations.get_or_insert_with(|| {
            let view = self.service.view();
            let schemas = self.service.schemas().cache();
            let reader = schemas.reader_schema(&view, None, &input.topic);
            let topic = topic_notations(schemas, &view, &input.topic);
            let plain = Some(topic.of_plain_message()).filter(|all| !all.is_empty());
            let units = Some(schemas.number_units(&view, &input.topic));
            let number_units = units.filter(|all| !all.is_empty()).map(Arc::new);
            BatchNotations { topic, plain: plain.map(Arc::new), number_units, reader }
        })
    }

    /// Decodes a part of a message, if it names a schema.
    async fn decode_for_sink(
        &self,
        input: &mut InputBatch,
        message: &Message,
        part: MessagePart,
    ) -> Result<Result<Option<DecodedRow>, DecodeError>, ServiceError> {
        let decoded = self.decode_part(input, message, part);
        let may_lag =
            matches!(decoded, Err(DecodeError::UnknownId(_) | DecodeError::OtherTopic(_)));
        if !may_lag || input.has_schemas {
            return Ok(decoded);
        }
        self.service.sync_catalog().await?;
        input.has_schemas = true;
        input.notations = None;
        Ok(self.decode_part(input, message, part))
    }

    fn decode_part(
        &self,
        input: &mut InputBatch,
        message: &Message,
        part: MessagePart,
    ) -> Result<Option<DecodedRow>, DecodeError> {
        if !part.may_name_schema(message) {
            return Ok(None);
        }
        let view = self.service.view();
        let schemas = self.service.schemas().cache();
        let Some(encoded) = schemas.wire_format(&view, &input.topic, message, part)? else {
            return Ok(None);
        };
        if !input.is_exact {
            let document = Document::plain(schemas.to_json(&view, &encoded)?);
            let notations = Arc::default();
            return Ok(Some(DecodedRow { document, notations, written_names: BTreeMap::new() }));
        }
        let reader = self.batch_notations(input).reader.filter(|_| part == MessagePart::Value);
        schemas.decode_row(&view, &input.topic, reader, &encoded).map(Some)
    }

    pub(super) async fn sink_page(
        &self,
        topic: &TopicName,
        partition: u32,
        from: Offset,
        count_max: usize,
        wait: Duration,
    ) -> Result<Page, ServiceError> {
        let topic = topic.clone();
        let mut from = FetchFrom::offset(from);
        // The page of a wait is read again for its batch.
        if wait.is_zero() {
            from = KeyOrder::guard(&self.service.view(), &topic, from);
        }
        let request = Request::Fetch { topic, partition, from, count_max, wait };
        response::fetched(self.service.request(request, wait).await)
    }
}

impl InputBatch {
    pub(super) fn new(topic: &TopicName, partition: u32, is_exact: bool) -> Self {
        Self {
            topic: topic.clone(),
            notations: None,
            batch: SinkBatch {
                topic: topic.to_string(),
                partition,
                first_offset: 0,
                last_offset: 0,
                due_ms: None,
                messages: Vec::new(),
            },
            end: Offset(0),
            originals: BTreeMap::new(),
            rejected: BTreeMap::new(),
            deferred: Vec::new(),
            release: None,
            is_checked: false,
            is_held: false,
            is_exact,
            charge: CONNECTORS.charge(0),
            has_schemas: false,
        }
    }

    /// Returns the positions that a sink has once it is done with this batch.
    pub(super) fn completed(&self, positions: &SinkPositions) -> SinkPositions {
        let mut next = SinkPositions { pending: None, is_releasing: false, ..positions.clone() };
        match &self.release {
            Some(release) => next.delays.complete_release(release),
            None => {
                next.complete(self.batch.partition, self.end);
                next.delays.complete_batch(self.batch.partition, &self.deferred);
            }
        }
        next
    }

    fn grow(&mut self, bytes: usize) {
        let total = self.charge.bytes() + bytes;
        self.charge.set(total);
    }

    pub(super) fn is_full(&self, batching: Batching) -> bool {
        self.originals.len() >= batching.messages_max
            || self.charge.bytes() >= batching.bytes_max
            || self.deferred.len() >= DEFERRED_MAX
    }
}
