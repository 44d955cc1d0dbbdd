//! A topic: its settings, its logs, and the routing of its messages.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use sprawl_core::ids::IdHash;

use super::{Entry, Message, Writer};
use crate::worlds::cluster::http_api::expectation::{between, merged};
use crate::worlds::cluster::http_api::times::{DAY, millis, seconds};

/// The first and the last hash of a range.
pub(crate) type KeyRange = (u64, u64);
/// The defaults of a cluster that a request has set, as responses show them.
pub(crate) type Defaults = BTreeMap<String, Value>;

#[derive(Clone)]
pub(crate) struct Topic {
    /// The settings as responses show them.
    pub(crate) settings: Value,
    /// The limits of retention that a request has stated, so that compaction keeps them.
    pub(crate) own_limits: BTreeSet<&'static str>,
    pub(crate) was_compacted: bool,
    /// The number of times that keys have moved between its partitions.
    pub(crate) resizes: u32,
    pub(crate) logs: Vec<Log>,
}

#[derive(Clone, Default)]
pub(crate) struct Log {
    /// All messages by their offsets, including those below `start`.
    pub(crate) entries: Vec<Entry>,
    pub(crate) start: u64,
    /// The partition's id, once a response has shown it.
    pub(crate) id: Option<u64>,
    /// The keys that range routing sends here.
    pub(crate) range: Option<KeyRange>,
    /// The batches of each writer's latest epoch, with their lengths and first offsets.
    pub(crate) writers: BTreeMap<String, Vec<(Writer, u64, u64)>>,
}

/// Returns the settings of a new topic in a cluster with these defaults.
pub(crate) fn default_settings(defaults: &Defaults) -> Value {
    let built_in = json!({
        "auto_split": false, "compaction": false, "compression": "producer",
        "dead_letter_topic": null, "durability": "fsync", "max_message_bytes": null,
        "min_in_sync": null, "partitions": 1, "replication": 3, "retention": seconds(7 * DAY),
        "retention_bytes": null, "routing": "modulo", "schema": null, "tier": null, "ttl": null,
    });
    merged(built_in, &json!(defaults))
}

impl Topic {
    pub(crate) fn new(defaults: &Defaults) -> Self {
        let settings = default_settings(defaults);
        let logs = vec![Log::default(); settings["partitions"].as_u64().unwrap_or(1) as usize];
        Self { settings, own_limits: BTreeSet::new(), was_compacted: false, resizes: 0, logs }
    }

    pub(crate) fn is_compacted(&self) -> bool {
        self.settings["compaction"] == true
    }

    pub(crate) fn has_ranges(&self) -> bool {
        self.settings["routing"] == "range"
    }

    pub(crate) fn ttl(&self) -> Option<u64> {
        millis(&self.settings["ttl"])
    }

    pub(crate) fn is_too_large(&self, message: &Message) -> bool {
        let bytes = message.payload.as_ref().map_or(0, Vec::len) as u64;
        self.settings["max_message_bytes"].as_u64().is_some_and(|max| bytes > max)
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.logs.iter().flat_map(|log| &log.entries)
    }

    /// Returns the partition of a published message: by its key, its producer or its id.
    pub(crate) fn route(&self, message: &Message) -> usize {
        let hash = IdHash::of(message.routed_by().unwrap_or_default()).slot();
        if self.has_ranges() {
            let holds =
                |log: &Log| log.range.is_some_and(|(low, high)| (low..=high).contains(&hash));
            return self.logs.iter().position(holds).expect("the ranges cover every hash");
        }
        let hash = message.key.as_ref().map_or(hash, |key| u64::from(murmur2(key) & 0x7fff_ffff));
        (hash % self.logs.len() as u64) as usize
    }

    /// Whether compaction may remove a message at some time, because its key has a newer one.
    pub(crate) fn may_be_compacted(&self, partition: usize, offset: u64) -> bool {
        self.may_be_compacted_by(partition, offset, u64::MAX)
    }

    /// Whether that may have happened by `time`. A message that is not due yet supersedes nothing
    /// (rule K3).
    pub(crate) fn may_be_compacted_by(&self, partition: usize, offset: u64, time: u64) -> bool {
        let Some((entry, later)) = self.logs[partition].entries[offset as usize..].split_first()
        else {
            return false;
        };
        let key = &entry.message.key;
        let supersedes = |one: &Entry| {
            one.message.key == *key && one.due().is_none_or(|due| due.earliest <= time)
        };
        self.was_compacted && key.is_some() && later.iter().any(supersedes)
    }

    /// Expects the start of a log. It may have passed the messages that are gone.
    pub(crate) fn expected_start(&self, partition: usize, now: u64) -> Value {
        let log = &self.logs[partition];
        let may_be_gone = |(offset, entry): &(u64, &Entry)| {
            entry.is_removed
                || self.may_be_compacted(partition, *offset)
                || self.was_compacted && entry.has_expired(now)
        };
        let first = log.retained().find(|one| !may_be_gone(one));
        between(log.start, first.map_or(log.end(), |(offset, _)| offset))
    }

    /// Expects the number of retained messages.
    pub(crate) fn expected_count(&self) -> Value {
        let retained = self.logs.iter().flat_map(Log::retained);
        let count =
            retained.filter(|(_, one)| self.was_compacted || !one.is_removed).count() as u64;
        between(if self.was_compacted { 0 } else { count }, count)
    }
}

impl Log {
    pub(crate) fn end(&self) -> u64 {
        self.entries.len() as u64
    }

    pub(crate) fn retained(&self) -> impl Iterator<Item = (u64, &Entry)> {
        (0..).zip(&self.entries).skip(self.start as usize)
    }

    /// Returns the offset of a message id. A purge does not end its deduplication.
    pub(crate) fn find(&self, id: &str) -> Option<u64> {
        let at = self.entries.iter().position(|one| one.message.id.as_deref() == Some(id))?;
        Some(at as u64)
    }

    /// Returns the offset of the first message that was stored at or after a time.
    pub(crate) fn first_since(&self, time: u64) -> u64 {
        let first = self.retained().find(|(_, entry)| entry.stored.earliest >= time);
        first.map_or(self.end(), |(offset, _)| offset)
    }
}

/// The hash of the partitioner of Kafka's Java client.
fn murmur2(key: &[u8]) -> u32 {
    const FACTOR: u32 = 0x5bd1_e995;
    let mut hash = 0x9747_b28c ^ key.len() as u32;
    for chunk in key.chunks(4) {
        let word = chunk.iter().rev().fold(0_u32, |word, byte| word << 8 | u32::from(*byte));
        if chunk.len() == 4 {
            let word = word.wrapping_mul(FACTOR);
            hash = hash.wrapping_mul(FACTOR) ^ (word ^ (word >> 24)).wrapping_mul(FACTOR);
        } else {
            hash = (hash ^ word).wrapping_mul(FACTOR);
        }
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(FACTOR);
    hash ^ (hash >> 15)
}
