//! Identifiers and names, each with its own type.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize, Serializer};
use sha2::{Digest as _, Sha256};

/// Maximum length of a topic or subscription name, in bytes.
pub const NAME_BYTES_MAX: usize = 249;
/// Maximum length of a client-supplied message id, in bytes.
pub const MESSAGE_ID_BYTES_MAX: usize = 256;

/// The character between the group and the member in a member's id.
const MEMBER_SEPARATOR: char = '~';

/// The largest number that is stored or sent: 2⁶³ − 1. Counting a billion per second takes three
/// centuries to reach it, so a larger value is treated as corruption. Incrementing a decoded number
/// therefore never overflows.
pub const NUMBER_MAX: u64 = u64::MAX >> 1;

/// Error for a number above [`NUMBER_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} is out of range; the maximum is {NUMBER_MAX}")]
pub struct BadNumber(pub u64);

/// Validates a decoded number.
///
/// # Errors
///
/// Returns [`BadNumber`] if it is above [`NUMBER_MAX`].
pub(crate) fn check_range(number: u64) -> Result<u64, BadNumber> {
    if number <= NUMBER_MAX { Ok(number) } else { Err(BadNumber(number)) }
}

/// Declares an integer identifier: `Copy`, ordered, printed as the bare number.
macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash,
            Serialize, Deserialize,
        )]
        #[serde(try_from = "u64")]
        pub struct $name(pub u64);

        impl TryFrom<u64> for $name {
            type Error = BadNumber;
            fn try_from(number: u64) -> Result<Self, BadNumber> {
                check_range(number).map(Self)
            }
        }

        impl $name {
            /// Returns the next value. Cannot overflow, because decoded values are below 2⁶³.
            #[must_use]
            pub fn next(self) -> Self {
                Self(self.0 + 1)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number! {
    /// Number of times a node has started from its data directory. Each start first increments it
    /// durably.
    Boot
}
number! {
    /// Position of a change in the metadata log, and thus the version of the resulting view.
    ChangeIndex
}
number! {
    /// A node's id in the metadata: the index of the change that registered it, or 0 for the node
    /// that bootstrapped the cluster.
    NodeId
}
number! {
    /// A partition's id, never reused within its cluster. Not its number within the topic.
    PartitionId
}
number! {
    /// A client's identity for fair queueing, derived from its address.
    Source
}
number! {
    /// A partition's leader epoch. Each epoch belongs to one boot of one node.
    Epoch
}
number! {
    /// Position of an entry in a partition's log. Starts at 1 and has no gaps.
    EntryIndex
}
number! {
    /// Position of a message in its partition. Starts at 0 and is assigned without gaps.
    Offset
}
number! {
    /// Matches a request with its response. Unique within one boot of one driver.
    RequestId
}
number! {
    /// Matches a membership exchange with its response. Unique within one boot of one node.
    ExchangeId
}
number! {
    /// Matches a disk read with its result. Unique within one boot of one shard.
    ReadId
}

number! {
    /// The version of a consumer group's membership and assignment. An empty new group has 0.
    Generation
}
number! {
    /// A member of a consumer group: a random number, chosen when it joins.
    MemberId
}

impl Epoch {
    /// Number of leader epochs in a line, the block of epochs used between two unsafe recoveries.
    /// It is more than a partition ever uses.
    const EPOCHS_PER_LINE: u64 = 1 << 20;

    /// The first epoch of this epoch's line, the block of epochs used between two unsafe
    /// recoveries. Epochs of earlier lines may have been used by lost nodes without this cluster's
    /// knowledge.
    #[must_use]
    pub fn line(self) -> Self {
        Self(self.0 - self.0 % Self::EPOCHS_PER_LINE)
    }

    /// The first epoch of the next block of epochs, to which an unsafe recovery jumps. See
    /// [`Epoch::line`].
    pub(crate) fn next_line(self) -> Self {
        Self(self.line().0 + Self::EPOCHS_PER_LINE)
    }
}

/// One of a node's shards. Each partition belongs to exactly one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardId(pub u16);

/// A node's identity: 128 random bits generated with its data directory, and never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DiskId(pub u128);

/// A cluster's identity: 128 random bits generated at bootstrap.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub u128);

macro_rules! hexadecimal {
    ($name:ident) => {
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", self.0)
            }
        }
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", self.0)
            }
        }
        impl FromStr for $name {
            type Err = std::num::ParseIntError;
            fn from_str(text: &str) -> Result<Self, Self::Err> {
                u128::from_str_radix(text, 16).map(Self)
            }
        }
    };
}
hexadecimal!(DiskId);
hexadecimal!(ClusterId);

/// Error for an invalid name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadName {
    /// The name is empty or longer than [`NAME_BYTES_MAX`].
    #[error("a name must have 1 to {NAME_BYTES_MAX} characters")]
    Length,
    /// The name contains a character outside `[A-Za-z0-9_.-]`.
    #[error("a name may contain only ASCII letters, digits, '_', '.' and '-'")]
    Character,
    /// One of the dot-separated levels is empty.
    #[error("a name must have no empty level: it cannot start or end with a dot, or contain '..'")]
    EmptyLevel,
}

/// Checks the rules that topic and subscription names share.
fn check_name(text: &str) -> Result<(), BadName> {
    if text.is_empty() || text.len() > NAME_BYTES_MAX {
        return Err(BadName::Length);
    }
    if !text.bytes().all(|b| b.is_ascii_alphanumeric() || b"_.-".contains(&b)) {
        return Err(BadName::Character);
    }
    if text.split('.').any(str::is_empty) {
        return Err(BadName::EmptyLevel);
    }
    Ok(())
}

/// Implements the conversions of a validated string, which must implement `FromStr`. Stored text is
/// parsed, unless another function decodes it.
macro_rules! text_conversions {
    ($name:ident) => {
        $crate::ids::text_conversions!($name, decoded by str::parse);
    };
    ($name:ident, decoded by $decode:path) => {
        impl $name {
            /// Returns the text.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl TryFrom<String> for $name {
            type Error = <Self as std::str::FromStr>::Err;
            fn try_from(text: String) -> Result<Self, Self::Error> {
                $decode(&text)
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> String {
                value.as_str().to_owned()
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}
pub(crate) use text_conversions;

macro_rules! name {
    ($(#[$doc:meta])* $name:ident) => {
        name! { $(#[$doc])* $name, decoded by str::parse }
    };
    ($(#[$doc:meta])* $name:ident, decoded by $decode:path) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
        #[serde(try_from = "String")]
        pub struct $name(Arc<str>);

        text_conversions!($name, decoded by $decode);

        impl FromStr for $name {
            type Err = BadName;
            fn from_str(text: &str) -> Result<Self, BadName> {
                check_name(text)?;
                Ok(Self(text.into()))
            }
        }

        /// Serializes as a string, without copying it.
        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.serialize_str(&self.0)
            }
        }
    };
}

name! {
    /// A topic name: 1–249 characters of `[A-Za-z0-9_.-]`, in non-empty levels separated by dots.
    ///
    /// Kafka clients can also create a topic whose name has an empty level, such as `db..orders`.
    /// `FromStr` rejects that form; deserialization accepts it.
    TopicName, decoded by TopicName::parse_any
}
impl TopicName {
    /// Parses any name that Kafka accepts. Nodes below feature level 10 cannot decode one that
    /// [has an empty level](Self::has_empty_level).
    ///
    /// # Errors
    ///
    /// [`BadName`] if Kafka would reject the name.
    pub fn parse_any(text: &str) -> Result<Self, BadName> {
        let parsed = text.parse::<Self>();
        if parsed == Err(BadName::EmptyLevel) && !matches!(text, "." | "..") {
            return Ok(Self(text.into()));
        }
        parsed
    }

    /// Whether the name starts or ends with a dot, or has two in a row.
    #[must_use]
    pub fn has_empty_level(&self) -> bool {
        self.0.split('.').any(str::is_empty)
    }

    /// Whether this is a system topic, which clients can read but not publish to.
    #[must_use]
    pub fn is_system(&self) -> bool {
        self.0.starts_with('_')
    }

    /// Whether this topic holds the state of tasks. Clients cannot change or delete it.
    #[must_use]
    pub fn is_internal(&self) -> bool {
        self.0.starts_with("_sys.")
    }

    /// Whether this topic holds the state of groups, MQTT sessions or transactions.
    pub(crate) fn is_of_coordinator(&self) -> bool {
        Self::OF_COORDINATORS.contains(&self.as_str())
    }

    /// The topics that hold the state of groups, MQTT sessions and transactions.
    pub(crate) const OF_COORDINATORS: [&str; 3] =
        ["_sys.groups", "_sys.sessions", "_sys.transactions"];
    /// The start of the names of the topics of jobs.
    pub(crate) const JOB_PREFIX: &str = "_sys.jobs.";
}

impl Source {
    /// The source of the node's own publishes, which bypass the admission queue.
    pub const NODE: Self = Self(0);
    /// The source of the appends of tasks, which share the admission queue with clients.
    pub const TASKS: Self = Self(1);
    /// The bit that marks a publish which must not create its topic.
    const NO_CREATION: u64 = 1 << 63;

    /// Returns the source for a publish that was admitted only for an existing topic (rule Z12).
    #[must_use]
    pub fn without_creation(self) -> Self {
        Self(self.0 | Self::NO_CREATION)
    }

    /// Returns the client alone, without the mark of [`Self::without_creation`].
    #[must_use]
    pub fn client(self) -> Self {
        Self(self.0 & !Self::NO_CREATION)
    }

    pub(crate) fn may_create_topics(self) -> bool {
        self == self.client()
    }
}

name! {
    /// The name of a durable subscription, under the same rules as a topic name.
    ///
    /// A member of a consumer group has an id of the form `GROUP~MEMBER`. `FromStr` rejects that
    /// form, so no subscription can have it; deserialization accepts it.
    SubscriptionId, decoded by SubscriptionId::parse_consumer
}

impl SubscriptionId {
    /// Parses the id of a subscription or of a group member.
    ///
    /// # Errors
    ///
    /// [`BadName`] if the text is neither.
    pub fn parse_consumer(text: &str) -> Result<Self, BadName> {
        let Some((group, member)) = text.split_once(MEMBER_SEPARATOR) else { return text.parse() };
        let member = u64::from_str_radix(member, 16).map_err(|_| BadName::Character)?;
        let member = MemberId::try_from(member).map_err(|_| BadName::Character)?;
        let id = group.parse::<Self>()?.member(member);
        if id.as_str() == text { Ok(id) } else { Err(BadName::Character) }
    }

    /// The id under which a member of this group pulls and settles messages.
    #[must_use]
    pub fn member(&self, member: MemberId) -> Self {
        Self(format!("{self}{MEMBER_SEPARATOR}{:016x}", member.0).into())
    }

    /// The id of the group if this is a member's id, and otherwise this id.
    #[must_use]
    pub fn without_member(&self) -> Self {
        let group = self.0.split_once(MEMBER_SEPARATOR);
        group.map_or_else(|| self.clone(), |(group, _)| Self(group.into()))
    }

    /// The group and member that this id names; `None` for a subscription.
    #[must_use]
    pub fn split_member(&self) -> Option<(Self, MemberId)> {
        let (group, member) = self.0.split_once(MEMBER_SEPARATOR)?;
        Some((Self(group.into()), MemberId(u64::from_str_radix(member, 16).ok()?)))
    }
}

name! {
    /// The client-chosen name of a producer that numbers its messages, under the same rules as a
    /// topic name.
    ProducerId
}

impl ProducerId {
    /// Whether a writer with this id belongs to a task. Clients cannot use such an id.
    #[must_use]
    pub fn is_task_writer(&self) -> bool {
        self.0.starts_with('_')
    }
}

/// The id and epoch of an idempotent or transactional Kafka producer.
///
/// This is a stored form: it cannot gain fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KafkaProducer {
    /// The producer id: a random number below 2⁶³.
    pub id: u64,
    /// The producer epoch, below 2¹⁵. A higher one fences all lower ones.
    pub epoch: u16,
}

impl KafkaProducer {
    /// The start of the writer ids of Kafka producers. Other clients cannot use such an id.
    pub const WRITER_PREFIX: &str = "kafka.";

    /// The id under which partitions track this producer as a writer.
    pub(crate) fn writer_id(self) -> ProducerId {
        ProducerId(format!("{}{}", Self::WRITER_PREFIX, self.id).into())
    }
}

name! {
    /// The name of a setting, under the same rules as a topic name.
    SettingName
}

/// A message's sequence number, which increases per producer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Sequence {
    /// The producer.
    pub producer: ProducerId,
    /// The sequence number.
    pub number: u64,
}

/// A message's priority, from 0 (lowest) to 9. The default is 4.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u8")]
pub struct Priority(u8);

impl Priority {
    /// The highest priority.
    pub const MAX: Self = Self(9);
    /// The default priority.
    pub const NORMAL: Self = Self(4);

    /// Returns the priority with this number, or `None` above 9.
    #[must_use]
    pub fn new(number: u8) -> Option<Self> {
        (number <= Self::MAX.0).then_some(Self(number))
    }

    /// The priority as a number.
    #[must_use]
    pub fn number(self) -> u8 {
        self.0
    }
}

impl TryFrom<u8> for Priority {
    type Error = &'static str;

    fn try_from(number: u8) -> Result<Self, Self::Error> {
        Self::new(number).ok_or("the priority is above 9")
    }
}

impl Default for Priority {
    fn default() -> Self {
        Self::NORMAL
    }
}

/// A message id: 1–256 bytes of text. A publish that repeats an id is a duplicate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
#[serde(try_from = "String")]
pub struct MessageId(Arc<str>);

impl MessageId {
    /// The hash that identifies the message in the dedup window, and routes it if it has no key.
    #[must_use]
    pub fn hash(&self) -> IdHash {
        IdHash::of(self.0.as_bytes())
    }
}

/// Error for an invalid message id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a message id must have 1 to {MESSAGE_ID_BYTES_MAX} bytes and no control characters")]
pub struct BadMessageId;

impl FromStr for MessageId {
    type Err = BadMessageId;
    fn from_str(text: &str) -> Result<Self, BadMessageId> {
        let fits = (1..=MESSAGE_ID_BYTES_MAX).contains(&text.len());
        let is_printable_ascii = text.bytes().fold(true, |all, b| all & (b' '..=b'~').contains(&b));
        if !fits || !is_printable_ascii && text.chars().any(char::is_control) {
            return Err(BadMessageId);
        }
        Ok(Self(text.into()))
    }
}

text_conversions!(MessageId);

/// Serializes as a string, without copying it.
impl Serialize for MessageId {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&self.0)
    }
}

/// The first 128 bits of a SHA-256 hash: enough to rule out accidental collisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct IdHash(pub u128);

impl IdHash {
    /// The hash of `bytes`.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        let digest = Sha256::digest(bytes);
        let (first, _) = digest.split_first_chunk::<16>().expect("a SHA-256 has 32 bytes");
        Self(u128::from_be_bytes(*first))
    }

    /// The hash's position in the key-hash space that a topic's partitions divide among themselves.
    #[must_use]
    pub fn slot(self) -> u64 {
        (self.0 >> 64) as u64
    }
}

/// Maximum number of shards per node.
pub const SHARDS_MAX: u16 = 256;

/// Returns the shard that owns a partition, on a node with `shards` shards.
#[must_use]
pub fn shard_of(partition: PartitionId, shards: u16) -> ShardId {
    if shards <= 1 {
        return ShardId(0);
    }
    let hash = IdHash::of(&partition.0.to_le_bytes()).slot();
    ShardId((hash % u64::from(shards)) as u16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_validated() {
        for good in ["a", "orders.eu.paid", "A-b_c.9", "x_", "_system", &"n".repeat(249)] {
            assert_eq!(good.parse::<TopicName>().map(|n| n.to_string()), Ok(good.to_owned()));
        }
        for (bad, error) in [
            ("", BadName::Length),
            (&"n".repeat(250), BadName::Length),
            ("a b", BadName::Character),
            ("a/b", BadName::Character),
            ("ü", BadName::Character),
            (".", BadName::EmptyLevel),
            ("..", BadName::EmptyLevel),
            ("a..b", BadName::EmptyLevel),
            (".a", BadName::EmptyLevel),
            ("a.", BadName::EmptyLevel),
        ] {
            assert_eq!(bad.parse::<TopicName>(), Err(error), "{bad:?}");
        }
    }

    #[test]
    fn names_of_kafka_topics_are_decoded() {
        for text in ["a..b", ".a", "a.", "..."] {
            let name = TopicName::try_from(text.to_owned()).expect("Kafka accepts the name");
            assert!(name.has_empty_level(), "{text}");
        }
        for bad in ["", ".", "..", "a../b", &".".repeat(250)] {
            assert!(TopicName::parse_any(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn message_ids_are_validated() {
        assert!("é 1".parse::<MessageId>().is_ok());
        assert_eq!("".parse::<MessageId>(), Err(BadMessageId));
        assert_eq!("a\nb".parse::<MessageId>(), Err(BadMessageId));
        assert_eq!("x".repeat(257).parse::<MessageId>(), Err(BadMessageId));
    }

    #[test]
    fn slot_is_first_64_bits_of_sha_256() {
        // SHA-256("abc") = ba7816bf 8f01cfea 414140de 5dae2223 …
        assert_eq!(IdHash::of(b"abc").0, 0xba78_16bf_8f01_cfea_4141_40de_5dae_2223);
        assert_eq!(IdHash::of(b"abc").slot(), 0xba78_16bf_8f01_cfea);
    }
}
