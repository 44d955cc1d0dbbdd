//! The reads of a sink: waits for messages, and collects and decodes a batch. Like every fetch,
//! they see only committed transactions.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use sprawl_connectors::{Batching, SinkBatch, SinkMessage};
use sprawl_core::broker::log::{ExtendedMessage, Record};
use sprawl_core::broker::request::{FetchFrom, Request};
use sprawl_core::ids::{NUMBER_MAX, Offset, TopicName};
use sprawl_server_service::groups::commands::CONCURRENT_COMMANDS_MAX;
use sprawl_server_service::schemas::{DecodeError, is_wire_format};
use sprawl_server_service::{MESSAGES_MAX, Page, ServiceError, response};
use tokio::time::{Instant, sleep};

use super::positions::Position;
use crate::Connectors;

/// The interval at which a sink that lingers checks whether its batch is full, and at which it
/// reads a partition that fails.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A batch for the destination, with the stored messages from which it was decoded.
pub(super) struct InputBatch {
    pub(super) batch: SinkBatch,
    /// The offset after the batch.
    pub(super) end: Offset,
    /// The stored messages by offset, including the undecodable ones.
    pub(super) originals: BTreeMap<u64, ExtendedMessage>,
    /// The reasons why messages are not in `batch`, by offset.
    pub(super) undecodable: BTreeMap<u64, String>,
    bytes: usize,
    /// Whether the view is known to have the schemas of all messages that were read so far.
    has_schemas: bool,
}

/// The reason why a batch could not be read.
pub(super) enum ReadFailure {
    /// Unread messages are gone. The text continues a sentence about the partition.
    Lost(String),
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
        let read = |number| self.sink_page((topic, number), Offset(NUMBER_MAX), 1, Duration::ZERO);
        stream::iter(0..count).map(read).buffered(CONCURRENT_COMMANDS_MAX).try_collect().await
    }

    /// Waits until a read from `position` would return a batch that is full or has lingered, or
    /// would show a change of the partition. Returns `false` if no message arrives within `wait`.
    pub(super) async fn await_sink_batch(
        &self,
        partition: (&TopicName, u32),
        position: Position,
        batching: Batching,
        wait: Duration,
    ) -> Result<bool, ServiceError> {
        let (mut deadline, wait) = (None, if position.may_skip { Duration::ZERO } else { wait });
        loop {
            let page = match self.sink_page(partition, position.next, 1, wait).await {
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
            let age =
                Duration::from_millis(self.service.now().0.saturating_sub(first.header().time.0));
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
        (topic, number): (&TopicName, u32),
        position: &mut Position,
        end: Option<Offset>,
        batching: Batching,
    ) -> Result<InputBatch, ReadFailure> {
        let mut input = InputBatch::new(topic, number);
        let mut cursor = *position;
        'pages: loop {
            let room = batching.messages_max.saturating_sub(input.originals.len());
            let count_max = room.clamp(1, MESSAGES_MAX);
            let page =
                self.sink_page((topic, number), cursor.next, count_max, Duration::ZERO).await?;
            let is_first = cursor == *position;
            cursor.align(&page).map_err(ReadFailure::Lost)?;
            if is_first {
                *position = cursor;
            }
            input.has_schemas = false;
            for record in &page.records {
                let offset = record.header().offset;
                if end.map_or_else(|| input.is_full(batching), |end| offset >= end) {
                    cursor.next = offset;
                    break 'pages;
                }
                self.add_to_batch(&mut input, record).await?;
            }
            cursor.next = page.next;
            let is_complete = end.map_or_else(|| input.is_full(batching), |end| page.next >= end);
            if is_complete || page.records.is_empty() || page.next >= page.end {
                break;
            }
        }
        if end.is_some_and(|end| cursor.next < end) {
            let detail =
                format!("partition {number} of topic \"{topic}\" returned part of a batch");
            return Err(ServiceError::Unavailable(detail).into());
        }
        input.end = end.unwrap_or(cursor.next);
        input.batch.first_offset = position.next.0;
        input.batch.last_offset = input.end.0.saturating_sub(1);
        Ok(input)
    }

    async fn add_to_batch(
        &self,
        input: &mut InputBatch,
        record: &Record,
    ) -> Result<(), ServiceError> {
        let Some(original) = record.message()? else { return Ok(()) };
        let (offset, time) = (record.header().offset.0, record.header().time);
        let is_tombstone = record.key()?.is_some_and(|key| key.is_tombstone);
        let headers = original.headers.iter().cloned();
        let mut message = SinkMessage {
            offset,
            timestamp_ms: original.created.unwrap_or(time).0.try_into().unwrap_or(i64::MAX),
            key: original.key.clone(),
            payload: original.payload.clone().filter(|_| !is_tombstone),
            content_type: original.content_type.clone(),
            headers: headers.map(|(name, value)| (name, value.unwrap_or_default())).collect(),
        };
        input.bytes += original.bytes();
        input.originals.insert(offset, original);
        if let Some(payload) = message.payload.as_ref().filter(|payload| is_wire_format(payload)) {
            let mut decoded = self.service.schemas().to_json(&self.service.view(), payload);
            if matches!(decoded, Err(DecodeError::UnknownId(_))) && !input.has_schemas {
                self.service.sync_catalog().await?;
                input.has_schemas = true;
                decoded = self.service.schemas().to_json(&self.service.view(), payload);
            }
            match decoded {
                Ok(json) => {
                    input.bytes += json.len().saturating_sub(payload.len());
                    message.payload = Some(Bytes::from(json));
                    message.content_type = Some("application/json".to_owned());
                }
                // Other binary data can start like the wire format.
                Err(DecodeError::UnknownId(_)) => {}
                Err(error @ DecodeError::Invalid(_)) => {
                    let reason = format!("the payload does not match its schema id: {error}");
                    input.undecodable.insert(offset, reason);
                    return Ok(());
                }
            }
        }
        input.batch.messages.push(message);
        Ok(())
    }

    async fn sink_page(
        &self,
        (topic, partition): (&TopicName, u32),
        from: Offset,
        count_max: usize,
        wait: Duration,
    ) -> Result<Page, ServiceError> {
        let (topic, from) = (topic.clone(), FetchFrom::Offset(from));
        let request = Request::Fetch { topic, partition, from, count_max, wait };
        response::fetched(self.service.request(request, wait).await)
    }
}

impl InputBatch {
    fn new(topic: &TopicName, partition: u32) -> Self {
        let (topic, messages) = (topic.to_string(), Vec::new());
        Self {
            batch: SinkBatch { topic, partition, first_offset: 0, last_offset: 0, messages },
            end: Offset(0),
            originals: BTreeMap::new(),
            undecodable: BTreeMap::new(),
            bytes: 0,
            has_schemas: false,
        }
    }

    fn is_full(&self, batching: Batching) -> bool {
        self.originals.len() >= batching.messages_max || self.bytes >= batching.bytes_max
    }
}
