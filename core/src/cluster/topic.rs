//! A topic: how it is kept, and into what it is divided.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sha2::Digest as _;
use sha2::Sha256;

use crate::ids::{NAME_BYTES_MAX, PartitionId, TopicName};

/// How many partitions a topic has at most.
pub const PARTITIONS_MAX: u32 = 1_024;
/// How long messages are retained when the topic does not say.
pub const RETENTION_DEFAULT: Duration = Duration::from_secs(7 * 24 * 3_600);

/// When a publish is acknowledged. What is committed, and so read, is durable on every member of
/// the set that counts, whatever the level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Durability {
    /// When it is committed: nothing acknowledged is lost while one member of the set keeps its
    /// disk.
    #[default]
    Fsync,
    /// When every member of the set has received it: what is not synced yet is lost when all of
    /// them end without order before they have.
    Replicated,
    /// When the leader has appended it: what the next leader has not received is lost.
    Leader,
}

impl Durability {
    /// All levels, by their names.
    pub const ALL: [(&'static str, Self); 3] =
        [("fsync", Self::Fsync), ("replicated", Self::Replicated), ("leader", Self::Leader)];

    /// What people call it.
    #[must_use]
    pub fn name(self) -> &'static str {
        let known = Self::ALL.iter().find(|(_, level)| *level == self);
        known.expect("every level has a name").0
    }
}

/// Where messages are: from the fastest to the cheapest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Tier {
    /// The memory of the nodes, which the disks hold too.
    Memory,
    /// The disks.
    Disk,
    /// The object store.
    Cloud,
}

impl Tier {
    /// All tiers, by their names.
    pub const ALL: [(&'static str, Self); 3] =
        [("memory", Self::Memory), ("disk", Self::Disk), ("cloud", Self::Cloud)];

    /// What people call it.
    #[must_use]
    pub fn name(self) -> &'static str {
        let known = Self::ALL.iter().find(|(_, tier)| *tier == self);
        known.expect("every tier has a name").0
    }
}

/// How a topic is kept.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TopicConfig {
    /// Into how many ranges of the key-hash space it is divided, 1 or more.
    pub partitions: u32,
    /// How many nodes are to hold each partition; in effect the lesser of it and their number.
    pub replication: u32,
    /// How many live ones of these the set that counts is to keep at least, or nothing commits; as
    /// many as there are copies at most. `None` is half of them, rounded up.
    pub min_in_sync: Option<u32>,
    /// When a publish is acknowledged.
    pub durability: Durability,
    /// How long a message is retained at least; `None` is for ever.
    pub retention: Option<Duration>,
    /// How many bytes of entries a partition retains, about; `None` is without bound.
    pub retention_bytes: Option<u64>,
    /// After how long a message that does not say itself is not delivered any more.
    pub ttl: Option<Duration>,
    /// The largest payload, in bytes, where it is less than what nodes take.
    pub message_bytes_max: Option<u32>,
    /// Where messages go that cannot be delivered; `None` is [`dead_letters`]' choice.
    pub dead_letter_topic: Option<TopicName>,
    /// Whether of archived messages with one key only the newest is kept, and of a key whose newest
    /// one is empty none.
    pub compaction: bool,
    /// Where its messages are to stay, whatever their age: in memory as long as there is room, on
    /// the disks though they are archived, or nowhere but in the object store. `None` is by age.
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

/// What is to change in a configuration; what is `None` stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ConfigPatch {
    /// See [`TopicConfig::partitions`]; it is fixed when the topic is made.
    pub partitions: Option<u32>,
    /// See [`TopicConfig::replication`].
    pub replication: Option<u32>,
    /// See [`TopicConfig::min_in_sync`].
    pub min_in_sync: Option<Option<u32>>,
    /// See [`TopicConfig::durability`]. A higher level holds for what is published when the leaders
    /// know of it.
    pub durability: Option<Durability>,
    /// See [`TopicConfig::retention`].
    pub retention: Option<Option<Duration>>,
    /// See [`TopicConfig::retention_bytes`].
    pub retention_bytes: Option<Option<u64>>,
    /// See [`TopicConfig::ttl`].
    pub ttl: Option<Option<Duration>>,
    /// See [`TopicConfig::message_bytes_max`].
    pub message_bytes_max: Option<Option<u32>>,
    /// See [`TopicConfig::dead_letter_topic`].
    pub dead_letter_topic: Option<Option<TopicName>>,
    /// See [`TopicConfig::compaction`].
    pub compaction: Option<bool>,
    /// See [`TopicConfig::pinned`].
    pub pinned: Option<Option<Tier>>,
}

impl ConfigPatch {
    /// The configuration that follows from `before`.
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
    /// Its name.
    pub name: TopicName,
    /// Its configuration.
    pub config: TopicConfig,
    /// Its partitions by number; each begins its range of the key-hash space at `slot`.
    pub partitions: Vec<Range>,
}

/// A partition's share of the key-hash space: from `slot` to before the next one's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Range {
    /// The first slot of the range.
    pub slot: u64,
    /// The partition.
    pub partition: PartitionId,
}

/// The first level of the topics that take dead letters.
pub const DEAD_LETTERS: &str = "_dead";

/// Where a topic's messages go that cannot be delivered, unless its configuration says otherwise.
/// Dead letters themselves go nowhere: `None`.
#[must_use]
pub fn dead_letters(topic: &TopicName) -> Option<TopicName> {
    if topic.as_str().split('.').next() == Some(DEAD_LETTERS) {
        return None;
    }
    let name = format!("{DEAD_LETTERS}.{topic}");
    let short = name.get(..NAME_BYTES_MAX).unwrap_or(&name).trim_end_matches('.');
    Some(short.parse().expect("a name with a level before it is a name"))
}

/// A key of the table: a SHA-256.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key([u8; 32]);

impl Key {
    /// Its first 64 bits, by which nodes are ranked for it.
    #[must_use]
    pub fn slot(self) -> u64 {
        let (first, _) = self.0.split_first_chunk::<8>().expect("a SHA-256 has 32 bytes");
        u64::from_be_bytes(*first)
    }
}

/// In 64 hexadecimal digits.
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

/// The key of a topic: the SHA-256 of its name.
#[must_use]
pub fn topic_key(topic: &TopicName) -> Key {
    Key(Sha256::digest(topic.as_str().as_bytes()).into())
}

/// The key of a partition: the SHA-256 of its topic's name, a zero byte, which no name has, and
/// its number in four bytes, big-endian.
#[must_use]
pub fn key(topic: &TopicName, number: u32) -> Key {
    let hash = Sha256::new().chain_update(topic.as_str().as_bytes()).chain_update([0]);
    Key(hash.chain_update(number.to_be_bytes()).finalize().into())
}
