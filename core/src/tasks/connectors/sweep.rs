//! Finds the rows that a source deletes without naming them, by reading its topic (rule F6b).
//!
//! A sweep stores no progress. The checkpoint stays before it until it is complete, and a repeat
//! finds the rows that still have no tombstone.
//!
//! # F6b. A source deletes unnamed rows by reading its own topic
//!
//! The worker waits for an empty outbox, and then sweeps the topic for the rows that a `TRUNCATE`
//! or a new snapshot has removed.
//!
//! *Without the wait:* a row that is still in the outbox survives the truncation.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use super::protocol::{COMMIT_BYTES_MAX, COMMIT_MESSAGES_MAX};
use crate::broker::log::Message;
use crate::cluster::topic::TopicConfig;
use crate::ids::Offset;
use crate::small_limits::Limit;
use crate::zoo::is_planted;

/// The header that tells apart the sources that write one topic.
pub const CONNECTOR_HEADER: &str = "postgres-connector";
/// The memory for keys. Beyond it, a sweep works in parts, and a key may get several tombstones.
const KEYS_BYTES_MAX: Limit<usize> = Limit::new(64 << 20, "swept-key-bytes", &[200, 1_000]);
/// The memory that a key takes in addition to its bytes.
const KEY_OVERHEAD_BYTES: usize = 64;
/// The size of the keys in one commit, which leaves room for the tombstones' headers.
const COMMIT_KEYS_BYTES_MAX: Limit<usize> =
    Limit::new(COMMIT_BYTES_MAX / 4, "tombstone-bytes", &[20, 200]);

/// The rows that a sweep deletes.
#[derive(Clone, Debug)]
pub struct SweepScope {
    connector: String,
    table: (String, String),
    /// The header of a new snapshot's rows, which stay.
    pub except: Option<(String, String)>,
    /// Whether another source writes the topic too.
    pub is_shared: bool,
}

/// The next action of a sweep's driver. After any failure, the driver starts a new sweep.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SweepStep {
    /// Wait until every committed message is in its topic.
    AwaitDelivery,
    /// Read the topic's partitions from a current catalog, and call [`TopicSweep::on_bounds`].
    ReadBounds,
    /// Read a page of this partition from this offset, and call [`TopicSweep::on_page`].
    Read(u32, Offset),
    /// Commit tombstones for these keys, without moving the checkpoint.
    Delete(Vec<Vec<u8>>),
}

/// One sweep of one topic.
#[derive(Debug)]
pub struct TopicSweep {
    scope: SweepScope,
    /// The offsets of each partition when the outbox was empty.
    bounds: Option<Spans>,
    /// The offsets that have yet to be searched for rows to delete.
    unread: Spans,
    /// The offsets that have yet to be searched for snapshot rows with the same keys. After a
    /// split, those are in other partitions.
    unchecked: Spans,
    keys: BTreeSet<Vec<u8>>,
    /// The size of `keys` while more are collected, and zero once they are due for deletion.
    collected_bytes: usize,
    has_undelivered: bool,
    /// Whether the topic drops only superseded messages.
    keeps_rows: bool,
    is_complete: bool,
}

type Spans = VecDeque<(u32, Range<Offset>)>;

impl SweepScope {
    /// Selects all rows that `connector` published with the header `table`.
    #[must_use]
    pub fn new(connector: &str, table: (String, String)) -> Self {
        Self { connector: connector.to_owned(), table, except: None, is_shared: false }
    }

    /// Returns whether the source published a message for the table. `None` means unknown,
    /// because earlier releases did not name the source.
    fn is_own(&self, message: &Message) -> Option<bool> {
        let (name, table) = &self.table;
        if header(message, name) != Some(table.as_bytes()) {
            return Some(false);
        }
        match header(message, CONNECTOR_HEADER) {
            Some(connector) => Some(connector == self.connector.as_bytes()),
            None => (!self.is_shared).then_some(true),
        }
    }

    fn is_in_snapshot(&self, message: &Message) -> bool {
        let Some((name, value)) = &self.except else { return false };
        header(message, name) == Some(value.as_bytes()) && self.is_own(message) == Some(true)
    }
}

impl TopicSweep {
    /// Starts a sweep. All earlier messages of the source must be committed.
    #[must_use]
    pub fn new(scope: SweepScope) -> Self {
        Self {
            scope,
            bounds: None,
            unread: Spans::new(),
            unchecked: Spans::new(),
            keys: BTreeSet::new(),
            collected_bytes: 0,
            has_undelivered: !is_planted("sweep-ignores-outbox"),
            keeps_rows: false,
            is_complete: true,
        }
    }

    /// Returns the next step, once the previous one is done. After the last, the checkpoint may
    /// move past the sweep.
    pub fn next_step(&mut self) -> Option<SweepStep> {
        if std::mem::take(&mut self.has_undelivered) {
            return Some(SweepStep::AwaitDelivery);
        }
        if self.bounds.is_none() {
            return Some(SweepStep::ReadBounds);
        }
        if self.keys.is_empty() {
            self.unchecked.clear();
        } else if self.collected_bytes == 0 && self.unchecked.is_empty() {
            self.has_undelivered = true;
            return Some(SweepStep::Delete(self.take_keys()));
        }
        let (partition, offsets) = self.unchecked.front().or(self.unread.front())?;
        Some(SweepStep::Read(*partition, offsets.start))
    }

    /// Takes the topic's configuration, and the offsets of its partitions in order.
    pub fn on_bounds(&mut self, config: &TopicConfig, partitions: Vec<Range<Offset>>) {
        self.keeps_rows =
            config.compaction && config.retention.is_none() && config.retention_bytes.is_none();
        self.is_complete = self.keeps_rows || partitions.iter().all(|one| one.start == Offset(0));
        self.unread = (0_u32..).zip(partitions).filter(|(_, one)| !one.is_empty()).collect();
        self.bounds = Some(self.unread.clone());
    }

    /// Takes a page, with the first offset that its partition has now and the offset to read next.
    pub fn on_page(&mut self, start: Offset, next: Offset, messages: &[Message]) {
        self.is_complete &= self.keeps_rows || start == Offset(0);
        if !self.unchecked.is_empty() {
            let kept = messages.iter().filter(|one| self.scope.is_in_snapshot(one));
            for key in kept.filter_map(|one| one.key.as_deref()) {
                self.keys.remove(key);
            }
            advance(&mut self.unchecked, Some(next));
            return;
        }
        // All older rows of a partition precede the snapshot's first one.
        let older = messages.iter().take_while(|one| !self.scope.is_in_snapshot(one)).count();
        for message in &messages[..older] {
            self.collect(message);
        }
        let has_ended = advance(&mut self.unread, (older == messages.len()).then_some(next));
        if has_ended || self.collected_bytes >= KEYS_BYTES_MAX.get() {
            self.collected_bytes = 0;
            if self.scope.except.is_some() {
                self.unchecked = self.bounds.clone().unwrap_or_default();
            }
        }
    }

    /// Returns false if rows may have been missed.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Keeps the keys whose last message is a row to delete.
    fn collect(&mut self, message: &Message) {
        let Some(key) = message.key.as_deref() else { return };
        let is_own = self.scope.is_own(message);
        self.is_complete &= is_own.is_some();
        let size = key.len() + KEY_OVERHEAD_BYTES;
        if is_own == Some(true) && message.payload.is_some() {
            self.collected_bytes += size * usize::from(self.keys.insert(key.to_vec()));
        } else if self.keys.remove(key) {
            self.collected_bytes -= size;
        }
    }

    fn take_keys(&mut self) -> Vec<Vec<u8>> {
        let mut keys = Vec::new();
        let mut bytes = 0;
        while keys.len() < COMMIT_MESSAGES_MAX && bytes < COMMIT_KEYS_BYTES_MAX.get() {
            let Some(key) = self.keys.pop_first() else { break };
            bytes += key.len();
            keys.push(key);
        }
        keys
    }
}

/// Moves the first span to `next`, or else to its end. Returns whether that ended it.
fn advance(spans: &mut Spans, next: Option<Offset>) -> bool {
    let Some((_, offsets)) = spans.front_mut() else { return true };
    offsets.start = next.unwrap_or(offsets.end);
    let has_ended = offsets.start >= offsets.end;
    if has_ended {
        spans.pop_front();
    }
    has_ended
}

fn header<'a>(message: &'a Message, name: &str) -> Option<&'a [u8]> {
    message.headers.iter().find(|header| header.0 == name)?.1.as_deref()
}
