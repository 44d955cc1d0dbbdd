//! Topics: their configuration and their division into partitions.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sha2::Digest as _;
use sha2::Sha256;

use crate::ids::{NAME_BYTES_MAX, PartitionId, TopicName};

/// The maximum number of partitions of a topic.
pub const PARTITIONS_MAX: u32 = 1_024;
/// The default retention time.
pub const RETENTION_DEFAULT: Duration = Duration::from_secs(7 * 24 * 3_600);

/// The point at which a publish is acknowledged. At every level, consumers see only committed
/// messages, which are durable on every ISR member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Durability {
    /// After the commit. No acknowledged message is lost as long as one ISR member keeps its disk.
    #[default]
    Fsync,
    /// After every ISR member has received the message. Unsynced messages are lost if all members
    /// crash before syncing them.
    Replicated,
    /// After the leader has appended the message. Messages that the next leader has not received
    /// are lost.
    Leader,
}

impl Durability {
    /// All levels with their names.
    pub const ALL: [(&'static str, Self); 3] =
        [("fsync", Self::Fsync), ("replicated", Self::Replicated), ("leader", Self::Leader)];

    /// Returns the level's name in the API.
    #[must_use]
    pub fn name(self) -> &'static str {
        let known = Self::ALL.iter().find(|(_, level)| *level == self);
        known.expect("every level has a name").0
    }
}

/// A storage tier, from the fastest to the cheapest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Tier {
    /// Node memory. These messages are also on disk.
    Memory,
    /// Local disks.
    Disk,
    /// The object store.
    Cloud,
}

impl Tier {
    /// All tiers with their names.
    pub const ALL: [(&'static str, Self); 3] =
        [("memory", Self::Memory), ("disk", Self::Disk), ("cloud", Self::Cloud)];

    /// Returns the tier's name in the API.
    #[must_use]
    pub fn name(self) -> &'static str {
        let known = Self::ALL.iter().find(|(_, tier)| *tier == self);
        known.expect("every tier has a name").0
    }
}

/// The way in which a topic maps keys to partitions. It is fixed when the topic is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Routing {
    /// Each partition has a range of slots. Single partitions can split and merge.
    Range,
    /// Kafka's default partitioner: murmur2 of the key, modulo the partition count. The default for
    /// new topics.
    Modulo,
}

impl Routing {
    /// All modes with their names.
    pub const ALL: [(&'static str, Self); 2] = [("range", Self::Range), ("modulo", Self::Modulo)];

    /// Returns the mode's name in the API.
    #[must_use]
    pub fn name(self) -> &'static str {
        Self::ALL[self as usize].0
    }
}

/// A change to the partitions of a topic.
///
/// This is a stored form: append new variants at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Resize {
    /// Raise the partition count, and give every partition an equal key range.
    Grow {
        /// The new count. The current count changes nothing.
        partitions: u32,
    },
    /// Move the upper half of a partition's key range to an emptied partition, or to a new one.
    Split {
        /// The partition's number.
        partition: u32,
    },
    /// Move a partition's whole key range to a neighbour. The emptied partition keeps its messages.
    Merge {
        /// The number of the partition to empty.
        partition: u32,
        /// The neighbour; by default, the one with the smaller range.
        into: Option<u32>,
    },
}

/// The move of a range of slots between two partitions of a topic. With modulo routing, it names
/// all slots and the last receiver, and moves the keys that the new count places elsewhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RangeMove {
    /// The number of the donor.
    pub from: u32,
    /// The number of the receiver.
    pub to: u32,
    /// The first slot that moves.
    pub first: u64,
    /// The last slot that moves.
    pub last: u64,
}

/// The configuration of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TopicConfig {
    /// The number of partitions, 1 or more. Each covers a range of the key-hash space.
    pub partitions: u32,
    /// The replication factor. In effect it is capped at the number of nodes.
    pub replication: u32,
    /// The minimum number of live ISR members, below which nothing commits. It is capped at the
    /// number of replicas. `None` means half of the replicas, rounded up.
    pub min_in_sync: Option<u32>,
    /// The point at which a publish is acknowledged.
    pub durability: Durability,
    /// The minimum time for which a message is retained; `None` means forever.
    pub retention: Option<Duration>,
    /// The approximate limit on the bytes that a partition retains; `None` means no limit.
    pub retention_bytes: Option<u64>,
    /// The TTL of messages that do not set their own. Expired messages are not delivered.
    pub ttl: Option<Duration>,
    /// The maximum payload size in bytes, if lower than the node's limit.
    pub message_bytes_max: Option<u32>,
    /// The topic for undeliverable messages; `None` selects the default from [`dead_letters`].
    pub dead_letter_topic: Option<TopicName>,
    /// Whether the topic is compacted: only the newest message of each key is kept, and
    /// none if that one is empty.
    pub compaction: bool,
    /// Pins messages to a tier regardless of age: in memory while there is space, on disk even
    /// after archiving, or only in the object store. With `None`, messages move between tiers by
    /// age.
    pub pinned: Option<Tier>,
}

impl Default for TopicConfig {
    fn default() -> Self {
        Self {
            partitions: 1,
            replication: 3,
            min_in_sync: None,
            durability: Durability::default(),
            retention: Some(RETENTION_DEFAULT),
            retention_bytes: None,
            ttl: None,
            message_bytes_max: None,
            dead_letter_topic: None,
            compaction: false,
            pinned: None,
        }
    }
}

/// A change to a topic's configuration. Fields that are `None` keep their value.
///
/// The nested options are compact, because a tagged frame would read `Some(None)` as `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ConfigPatch {
    /// See [`TopicConfig::partitions`]. Only a [`Resize`] changes it later.
    pub partitions: Option<u32>,
    /// See [`TopicConfig::replication`].
    pub replication: Option<u32>,
    /// See [`TopicConfig::min_in_sync`].
    #[serde(with = "crate::wire::tagged::compact")]
    pub min_in_sync: Option<Option<u32>>,
    /// See [`TopicConfig::durability`]. A higher level applies to messages published after the
    /// partition leaders learn of it.
    pub durability: Option<Durability>,
    /// See [`TopicConfig::retention`].
    #[serde(with = "crate::wire::tagged::compact")]
    pub retention: Option<Option<Duration>>,
    /// See [`TopicConfig::retention_bytes`].
    #[serde(with = "crate::wire::tagged::compact")]
    pub retention_bytes: Option<Option<u64>>,
    /// See [`TopicConfig::ttl`].
    #[serde(with = "crate::wire::tagged::compact")]
    pub ttl: Option<Option<Duration>>,
    /// See [`TopicConfig::message_bytes_max`].
    #[serde(with = "crate::wire::tagged::compact")]
    pub message_bytes_max: Option<Option<u32>>,
    /// See [`TopicConfig::dead_letter_topic`].
    #[serde(with = "crate::wire::tagged::compact")]
    pub dead_letter_topic: Option<Option<TopicName>>,
    /// See [`TopicConfig::compaction`].
    pub compaction: Option<bool>,
    /// See [`TopicConfig::pinned`].
    #[serde(with = "crate::wire::tagged::compact")]
    pub pinned: Option<Option<Tier>>,
}

impl ConfigPatch {
    /// Returns `before` with this patch applied.
    #[must_use]
    pub fn apply(&self, before: &TopicConfig) -> TopicConfig {
        TopicConfig {
            partitions: self.partitions.unwrap_or(before.partitions),
            replication: self.replication.unwrap_or(before.replication),
            min_in_sync: self.min_in_sync.unwrap_or(before.min_in_sync),
            durability: self.durability.unwrap_or(before.durability),
            retention: self.retention.unwrap_or(before.retention),
            retention_bytes: self.retention_bytes.unwrap_or(before.retention_bytes),
            ttl: self.ttl.unwrap_or(before.ttl),
            message_bytes_max: self.message_bytes_max.unwrap_or(before.message_bytes_max),
            dead_letter_topic: (self.dead_letter_topic.clone())
                .unwrap_or_else(|| before.dead_letter_topic.clone()),
            compaction: self.compaction.unwrap_or(before.compaction),
            pinned: self.pinned.unwrap_or(before.pinned),
        }
    }
}

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Topic {
    /// The topic's name.
    pub name: TopicName,
    /// The topic's configuration.
    pub config: TopicConfig,
    /// The partitions in order of their numbers, each with the start of its initial key range.
    pub partitions: Vec<KeyRange>,
}

/// A partition's initial range of the key-hash space: from `slot` up to, but excluding, the next
/// partition's `slot`. A resize does not update it; `View::key_range` returns the current range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyRange {
    /// The lowest key hash in the range.
    pub slot: u64,
    /// The partition.
    pub partition: PartitionId,
}

/// The first dot-separated level of the names of default dead-letter topics.
pub const DEAD_LETTERS: &str = "_dead";

/// Returns the default dead-letter topic of `topic`, or `None` if `topic` is itself a dead-letter
/// topic.
#[must_use]
pub fn dead_letters(topic: &TopicName) -> Option<TopicName> {
    if topic.as_str().split('.').next() == Some(DEAD_LETTERS) {
        return None;
    }
    let name = format!("{DEAD_LETTERS}.{topic}");
    let short = name.get(..NAME_BYTES_MAX).unwrap_or(&name);
    // The cut must not add an empty level, and `a.` must not share the dead letters of `a`.
    let short = if topic.has_empty_level() { short } else { short.trim_end_matches('.') };
    Some(TopicName::parse_any(short).expect("a valid name with a prefix level is valid"))
}

/// The SHA-256 hash that identifies a topic or partition in lookups and placement.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key([u8; 32]);

impl Key {
    /// Returns the first 64 bits, which placement uses to rank nodes for this key.
    #[must_use]
    pub fn slot(self) -> u64 {
        let (first, _) = self.0.split_first_chunk::<8>().expect("a SHA-256 has 32 bytes");
        u64::from_be_bytes(*first)
    }
}

/// Formats the key as 64 hexadecimal digits.
impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Returns the key of a topic: the SHA-256 of its name.
#[must_use]
pub fn topic_key(topic: &TopicName) -> Key {
    Key(Sha256::digest(topic.as_str().as_bytes()).into())
}

/// Returns the key of a partition: the SHA-256 of the topic name, a zero byte (which no name
/// contains) and the partition number as four big-endian bytes.
#[must_use]
pub fn key(topic: &TopicName, number: u32) -> Key {
    let hash = Sha256::new().chain_update(topic.as_str().as_bytes()).chain_update([0]);
    Key(hash.chain_update(number.to_be_bytes()).finalize().into())
}
