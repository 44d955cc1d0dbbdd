//! Reads one partition page by page, without a subscription.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::Context as _;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Method;
use serde_json::Value;
use sprawl_core::ids::TopicName;

use crate::client::RetryingClient;
use crate::decode::DecodeOption;
use crate::{models, output};

/// The maximum of `--last`, whose messages are held in memory.
pub(crate) const LAST_MESSAGES_MAX: u64 = 100_000;
/// The most messages in one page.
const PAGE_MESSAGES_MAX: u64 = 1_000;

/// A position in a partition.
#[derive(Clone, Debug)]
pub(crate) struct Reader {
    topic: TopicName,
    pub(crate) partition: u32,
    /// The next offset to read.
    pub(crate) next: u64,
    /// The start of the partition when the last page was read.
    start: u64,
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
        Self {
            topic: topic.clone(),
            partition,
            next,
            start: 0,
            end: None,
            partition_id: None,
            decode: DecodeOption::default(),
            zone: String::new(),
        }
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

    /// Returns up to `count` messages before the reader's position, oldest first.
    ///
    /// Compaction, expiry and transactions leave gaps, so it reads back in growing ranges.
    pub(crate) async fn preceding(
        &self,
        node: &RetryingClient,
        count: u64,
    ) -> anyhow::Result<VecDeque<Value>> {
        let mut reader = self.clone();
        let mut found = VecDeque::new();
        let mut upper = self.next;
        let mut width = count;
        while found.len() < count as usize && upper > reader.start {
            let lower = upper.saturating_sub(width);
            let wanted = count as usize - found.len();
            reader.next = lower;
            reader.end = Some(upper);
            let mut older = VecDeque::new();
            while !reader.is_done() {
                let page = reader.read(node, upper - reader.next, Duration::ZERO).await?;
                older.extend(
                    page.into_iter().filter(|it| models::Message::read(it).offset < Some(upper)),
                );
                older.drain(..older.len().saturating_sub(wanted));
            }
            older.append(&mut found);
            found = older;
            upper = lower;
            width = width.saturating_mul(2);
        }
        Ok(found)
    }

    /// Whether the reader has read every message that existed at its first read.
    pub(crate) fn is_done(&self) -> bool {
        self.end.is_some_and(|end| self.next >= end)
    }

    /// Reads like [`Self::read`]. Also returns whether the page starts where it should, and warns
    /// if retention or a purge has overtaken the reader.
    pub(crate) async fn read_checked(
        &mut self,
        node: &RetryingClient,
        max: u64,
        wait: Duration,
    ) -> anyhow::Result<(Vec<Value>, bool)> {
        let wanted = self.next;
        let messages = self.read(node, max, wait).await?;
        // Offset 0 stands for the oldest message that is left.
        let has_gap = wanted > 0 && self.start > wanted;
        if has_gap {
            let Self { topic, partition, start, .. } = &*self;
            let last = start - 1;
            output::warn(&format!(
                "the offsets {wanted} to {last} of {topic}/{partition} have been deleted"
            ));
        }
        Ok((messages, !has_gap))
    }

    /// Reads up to `max` messages, and waits up to `wait` for the first.
    pub(crate) async fn read(
        &mut self,
        node: &RetryingClient,
        max: u64,
        wait: Duration,
    ) -> anyhow::Result<Vec<Value>> {
        let Self { topic, partition, next, zone, .. } = &*self;
        let max = max.min(PAGE_MESSAGES_MAX);
        let millis = wait.as_millis();
        let id = self.partition_id.map(|id| format!("&partition_id={id}")).unwrap_or_default();
        let query = format!("partition={partition}&offset={next}&max={max}&wait={millis}ms{id}");
        let path = format!("/topics/{topic}/messages?{query}{zone}{}", self.decode.parameter());
        let mut page = node.request(Method::GET, &path, None, wait).await?;
        let position = models::PagePosition::read(&page);
        let offsets = position.next_offset.zip(position.end_offset);
        let (next, end) = offsets.context("the node's response has no offsets")?;
        let messages = models::take_messages(&mut page)?;
        anyhow::ensure!(
            next > self.next || messages.is_empty(),
            "the node returned messages without advancing the offset"
        );
        // A page that does not advance ends a bounded read.
        self.end = if next > self.next { self.end.or(Some(end)) } else { Some(end.min(next)) };
        self.next = next;
        self.partition_id = position.partition_id;
        self.start = position.start_offset.unwrap_or_default();
        Ok(messages)
    }
}
