//! Reads one partition page by page, without a subscription.

use std::time::Duration;

use anyhow::Context as _;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Method;
use serde_json::Value;
use sprawl_core::ids::TopicName;

use crate::client::RetryingClient;
use crate::decode::DecodeOption;

/// The most messages in one page.
const PAGE_MESSAGES_MAX: u64 = 1_000;

/// A position in a partition.
#[derive(Debug)]
pub(crate) struct Reader {
    topic: TopicName,
    pub(crate) partition: u32,
    /// The next offset to read.
    pub(crate) next: u64,
    /// The end of the partition when the first page was read.
    end: Option<u64>,
    /// The partition id from the previous page. It is sent with each read, so that the read fails
    /// if the topic has been deleted and re-created.
    partition_id: Option<u64>,
    decode: DecodeOption,
    /// The `zone` parameter of each read, or empty.
    zone: String,
}

impl Reader {
    pub(crate) fn new(topic: &TopicName, partition: u32, next: u64) -> Self {
        let (decode, zone) = (DecodeOption::default(), String::new());
        Self { topic: topic.clone(), partition, next, end: None, partition_id: None, decode, zone }
    }

    /// Sets whether the node decodes the messages that this reader reads.
    pub(crate) fn decoding(self, decode: DecodeOption) -> Self {
        Self { decode, ..self }
    }

    /// Sets the zone whose in-sync replica should serve the reads.
    pub(crate) fn in_zone(self, zone: Option<&str>) -> Self {
        let escaped = zone.map(|zone| utf8_percent_encode(zone, NON_ALPHANUMERIC));
        Self { zone: escaped.map(|zone| format!("&zone={zone}")).unwrap_or_default(), ..self }
    }

    /// Creates a reader positioned after the partition's last message.
    pub(crate) async fn at_end(
        node: &RetryingClient,
        topic: &TopicName,
        partition: u32,
    ) -> anyhow::Result<Self> {
        let mut reader = Self::new(topic, partition, 0);
        reader.read(node, 1, Duration::ZERO).await?;
        reader.next = reader.end.unwrap_or_default();
        Ok(reader)
    }

    /// Whether the reader has read every message that existed at its first read.
    pub(crate) fn is_done(&self) -> bool {
        self.end.is_some_and(|end| self.next >= end)
    }

    /// Reads up to `max` messages, and waits up to `wait` for the first.
    pub(crate) async fn read(
        &mut self,
        node: &RetryingClient,
        max: u64,
        wait: Duration,
    ) -> anyhow::Result<Vec<Value>> {
        let Self { topic, partition, next, zone, .. } = &*self;
        let (max, millis) = (max.min(PAGE_MESSAGES_MAX), wait.as_millis());
        let id = self.partition_id.map(|id| format!("&partition_id={id}")).unwrap_or_default();
        let query = format!("partition={partition}&offset={next}&max={max}&wait={millis}ms{id}");
        let path = format!("/topics/{topic}/messages?{query}{zone}{}", self.decode.parameter());
        let mut page = node.request(Method::GET, &path, None, wait).await?;
        let offsets = page["next_offset"].as_u64().zip(page["end_offset"].as_u64());
        let (next, end) = offsets.context("the node's response has no offsets")?;
        let Value::Array(messages) = page["messages"].take() else {
            anyhow::bail!("the node's response has no messages");
        };
        anyhow::ensure!(
            next > self.next || messages.is_empty(),
            "the node returned messages without advancing the offset"
        );
        // A page that does not advance ends a bounded read.
        self.end = if next > self.next { self.end.or(Some(end)) } else { Some(end.min(next)) };
        (self.next, self.partition_id) = (next, page["partition_id"].as_u64());
        Ok(messages)
    }
}
