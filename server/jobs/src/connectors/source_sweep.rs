//! Publishes tombstones for rows that a source deletes without naming them (rule F6b).
//!
//! A sweep stores no progress. The checkpoint stays before it until it is complete, and a repeat
//! finds the rows that still have no tombstone.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use sprawl_connectors::{SOURCE_BYTES_MAX, SOURCE_MESSAGES_MAX, SourceMessage, Sweep};
use sprawl_core::broker::log::ExtendedMessage;
use sprawl_core::ids::{Offset, TopicName};
use sprawl_core::tasks::connectors::{OutboxMessage, RejectedCommit};
use sprawl_server_service::{MESSAGES_MAX, ServiceError};

use super::checkpoint::{CheckpointStore, Output};
use super::definition::Definition;
use super::interruption::Interruption;
use crate::Connectors;

/// The header that tells apart the sources that write one topic.
const CONNECTOR_HEADER: &str = "postgres-connector";
/// The memory for keys. Beyond it, a sweep works in parts, and a key may get several tombstones.
const KEYS_BYTES_MAX: usize = 64 << 20;
/// The memory that a key takes in addition to its bytes.
const KEY_OVERHEAD_BYTES: usize = 64;

/// One sweep of one topic.
pub(super) struct Sweeper<'a> {
    pub(super) connectors: &'a Connectors,
    pub(super) definition: &'a Definition,
    pub(super) topic: &'a TopicName,
    /// Whether another source writes the topic too.
    pub(super) is_shared: bool,
    pub(super) sweep: &'a Sweep,
}

/// The unread part of a partition.
#[derive(Clone, Copy)]
struct Span {
    partition: u32,
    next: Offset,
    end: Offset,
}

/// Converts a message of the source `definition`.
pub(super) fn to_message(definition: &Definition, change: &SourceMessage) -> ExtendedMessage {
    let own = (CONNECTOR_HEADER.to_owned(), definition.name().to_owned());
    let headers = change.headers.iter().cloned().chain([own]);
    ExtendedMessage {
        key: change.key.clone().map(Bytes::from),
        content_type: change.payload.is_some().then(|| "application/json".to_owned()),
        headers: headers.map(|(name, value)| (name, Some(Bytes::from(value)))).collect(),
        payload: change.payload.clone(),
        ..ExtendedMessage::default()
    }
}

impl Sweeper<'_> {
    /// Commits the tombstones. Returns false if rows may have been missed.
    pub(super) async fn run(&self, store: &mut CheckpointStore) -> Result<bool, Interruption> {
        store.await_delivery().await?;
        self.connectors.service.sync_catalog().await?;
        let view = self.connectors.service.view();
        let found = view.topics.get(self.topic).zip(view.partition_number(self.topic, 0));
        let (topic, first) = found.ok_or_else(|| RejectedCommit::NoTopic(self.topic.clone()))?;
        let keeps_rows = first.config.compaction && first.config.retention.is_none();
        let pages = self.connectors.sink_bounds(self.topic, topic.partitions.len() as u32).await?;
        let spans: Vec<Span> = pages
            .iter()
            .map(|page| Span { partition: page.partition, next: page.start, end: page.end })
            .collect();
        let mut is_complete = keeps_rows || spans.iter().all(|span| span.next == Offset(0));
        for mut span in spans.clone() {
            while span.next < span.end {
                let mut keys = self.collect_keys(&mut span, &mut is_complete).await?;
                if self.sweep.except.is_some() {
                    self.spare_snapshot(&mut keys, spans.clone()).await?;
                }
                self.delete(keys, store).await?;
            }
        }
        Ok(is_complete)
    }

    /// Reads until the memory is full, and returns the keys whose last message is a row to delete.
    async fn collect_keys(
        &self,
        span: &mut Span,
        is_complete: &mut bool,
    ) -> Result<BTreeSet<Vec<u8>>, ServiceError> {
        let (mut keys, mut bytes) = (BTreeSet::<Vec<u8>>::new(), 0);
        while span.next < span.end && bytes < KEYS_BYTES_MAX {
            for message in self.read(span).await? {
                let Some(key) = message.key.as_deref() else { continue };
                if self.is_in_snapshot(&message) {
                    // All older rows precede it.
                    span.next = span.end;
                    return Ok(keys);
                }
                let is_own = self.is_own(&message);
                *is_complete &= is_own.is_some();
                let size = key.len() + KEY_OVERHEAD_BYTES;
                if is_own == Some(true) && message.payload.is_some() {
                    bytes += size * usize::from(keys.insert(key.to_vec()));
                } else if keys.remove(key) {
                    bytes -= size;
                }
            }
        }
        Ok(keys)
    }

    /// Removes the keys that the new snapshot has. After a split, they are in other partitions.
    async fn spare_snapshot(
        &self,
        keys: &mut BTreeSet<Vec<u8>>,
        spans: Vec<Span>,
    ) -> Result<(), ServiceError> {
        for mut span in spans {
            while span.next < span.end && !keys.is_empty() {
                for message in self.read(&mut span).await? {
                    if let Some(key) = message.key.as_deref()
                        && self.is_in_snapshot(&message)
                    {
                        keys.remove(key);
                    }
                }
            }
        }
        Ok(())
    }

    async fn delete(
        &self,
        mut keys: BTreeSet<Vec<u8>>,
        store: &mut CheckpointStore,
    ) -> Result<(), Interruption> {
        let (headers, actor) = (self.sweep.headers.clone(), self.definition.actor());
        let tombstone = SourceMessage { headers, ..SourceMessage::default() };
        let tombstone = to_message(self.definition, &tombstone);
        while !keys.is_empty() {
            let (mut messages, mut bytes) = (Vec::<OutboxMessage>::new(), 0);
            while messages.len() < SOURCE_MESSAGES_MAX && bytes < SOURCE_BYTES_MAX {
                let Some(key) = keys.pop_first() else { break };
                let message = ExtendedMessage { key: Some(key.into()), ..tombstone.clone() };
                let message = OutboxMessage { topic: self.topic.clone(), message };
                bytes += message.bytes();
                messages.push(message);
            }
            self.connectors.service.actor_admitted(&actor).await;
            let (checkpoint, transferred) =
                (store.state().checkpoint.clone(), messages.len() as u64);
            store.commit(checkpoint, Output { messages, transferred, dead_letters: 0 }).await?;
            store.await_delivery().await?;
        }
        Ok(())
    }

    async fn read(&self, span: &mut Span) -> Result<Vec<ExtendedMessage>, ServiceError> {
        let (topic, partition) = (self.topic, span.partition);
        let wait = Duration::from_secs(1);
        let page = self.connectors.sink_page((topic, partition), span.next, MESSAGES_MAX, wait);
        let page = page.await?;
        if page.next <= span.next {
            let detail = format!("partition {partition} of \"{topic}\" cannot be read to its end");
            return Err(ServiceError::Unavailable(detail));
        }
        span.next = page.next;
        let mut messages = Vec::new();
        for record in &page.records {
            messages.extend(record.message()?);
        }
        Ok(messages)
    }

    /// Returns whether this source published a message for the table. `None` means unknown,
    /// because earlier releases did not name the source.
    fn is_own(&self, message: &ExtendedMessage) -> Option<bool> {
        let (name, table) = &self.sweep.scope;
        if header(message, name) != Some(table.as_bytes()) {
            return Some(false);
        }
        match header(message, CONNECTOR_HEADER) {
            Some(connector) => Some(connector == self.definition.name().as_bytes()),
            None => (!self.is_shared).then_some(true),
        }
    }

    fn is_in_snapshot(&self, message: &ExtendedMessage) -> bool {
        let Some((name, value)) = &self.sweep.except else { return false };
        header(message, name) == Some(value.as_bytes()) && self.is_own(message) == Some(true)
    }
}

fn header<'a>(message: &'a ExtendedMessage, name: &str) -> Option<&'a [u8]> {
    message.headers.iter().find(|header| header.0 == name)?.1.as_deref()
}
