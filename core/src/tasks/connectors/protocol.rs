//! The calls of a connector's worker to its task, and their limits.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::broker::log::Message;
use crate::broker::request::Request;
use crate::cluster::metadata::View;
use crate::cluster::topic::TopicConfig;
use crate::ids::{BadName, PartitionId, TopicName};
use crate::small_limits::Limit;
use crate::tasks::runtime::call_request;
use crate::wire;

/// The start of the name of each connector's topic, and of the setting that defines it.
pub const CONNECTOR_PREFIX: &str = "_sys.connectors.";
/// The maximum number of messages in a commit.
pub const COMMIT_MESSAGES_MAX: usize = 1_000;
/// The maximum sum of [`OutboxMessage::bytes`] in a commit.
pub const COMMIT_BYTES_MAX: usize = 2 << 20;
/// The maximum size of a checkpoint in bytes.
pub const CHECKPOINT_BYTES_MAX: usize = 256 << 10;
/// The size of the outbox in bytes above which the task rejects commits that have messages.
// For the small values: it counts the checkpoint and the rows of writers too, which never go away.
pub const OUTBOX_BYTES_MAX: Limit<usize> =
    Limit::new(16 << 20, "connector-outbox-bytes", &[4_000, 16_000]);
/// The maximum length of a failure's message in bytes. The task truncates a longer one.
pub const FAILURE_BYTES_MAX: usize = 2_000;

/// A call to the task of a connector. Every call may be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConnectorRequest {
    /// Returns the state.
    Read,
    /// Replaces the checkpoint, and puts messages in the outbox.
    Commit(ConnectorCommit),
    /// Replaces the health, if the state still has this partition and version.
    Report {
        /// The [`ConnectorState::partition`] that the worker has read.
        partition: PartitionId,
        /// The [`ConnectorState::version`] that the worker has read.
        expected_version: u64,
        /// The new health.
        health: ConnectorHealth,
    },
    /// Answers [`ConnectorReply::Done`] if every committed message has reached its topic, and
    /// otherwise [`RejectedCommit::OutboxFull`].
    CheckDelivery,
}

/// A step of a connector, which takes effect completely or not at all.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectorCommit {
    /// The [`ConnectorState::partition`] that the worker has read.
    pub partition: PartitionId,
    /// The [`ConnectorState::version`] that the worker has read.
    pub expected_version: u64,
    /// A random number, new for each commit, by which the task recognizes a repeat.
    pub id: u64,
    /// The new checkpoint, in the worker's own encoding.
    pub checkpoint: Bytes,
    /// The messages to store exactly once. Those with the same topic and key keep their order.
    #[serde(with = "wire::tagged::compact")]
    pub messages: Vec<OutboxMessage>,
    /// The number to add to [`ConnectorState::transferred`].
    pub transferred: u64,
    /// The number to add to [`ConnectorState::dead_letters`].
    pub dead_letters: u64,
}

/// A message for a topic. The task chooses the partition by the key, as a publish does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboxMessage {
    /// The topic, which must exist.
    pub topic: TopicName,
    /// The message. Its id and creation time are dropped, because a partition can reject them.
    pub message: Message,
}

/// The committed state of a connector.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectorState {
    /// The task's partition. It differs between connectors that had the same name.
    pub partition: PartitionId,
    /// The number of commits so far.
    pub version: u64,
    /// The checkpoint of the latest commit; empty before the first.
    pub checkpoint: Bytes,
    /// The number of messages that the connector has read or written.
    pub transferred: u64,
    /// The number of messages that went to the dead-letter topic.
    pub dead_letters: u64,
    /// The dead letters since the latest commit that transferred more messages than it rejected.
    #[serde(default, with = "wire::tagged::only")]
    pub recent_dead_letters: u64,
    /// The latest report.
    pub health: ConnectorHealth,
}

/// The facts about a connector that only its worker can observe.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectorHealth {
    /// The reason why the worker makes no progress.
    #[serde(deserialize_with = "ConnectorFailure::deserialize_with_gap")]
    pub failure: Option<ConnectorFailure>,
    /// The distance of a source from the end of its input, if it knows it.
    pub lag: Option<u64>,
}

/// An error of a connector's worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectorFailure {
    /// The cause, without payloads or secrets.
    pub message: String,
    /// Whether the worker has stopped until an operator resumes the connector.
    pub is_fatal: bool,
    /// The number of times that the connector had been resumed when the error occurred.
    pub resumes: u64,
    /// The changes that a source lacks, if that is the cause.
    #[serde(default, with = "wire::tagged::only")]
    pub gap: Option<Gap>,
}

/// The extent of the changes that a source lacks (rule F6h).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Gap {
    /// The slot or the publication is of no more use.
    AllTables,
    /// Tables were outside the publication for some time.
    SomeTables,
}

/// The answer to a [`ConnectorRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConnectorReply {
    /// The answer to a read.
    State(ConnectorState),
    /// The commit or report took effect, now or earlier. A commit raised the version by one.
    Done,
    /// The state has another partition or version. The worker must read it and start from there.
    /// An earlier attempt of the same commit may be part of that state.
    Conflict,
    /// The commit had no effect.
    Rejected(RejectedCommit),
}

/// The reason why a commit of the current version had no effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RejectedCommit {
    /// The outbox exceeds [`OUTBOX_BYTES_MAX`]. The worker repeats the commit later.
    #[error("earlier messages have not reached their topic yet")]
    OutboxFull,
    /// The commit exceeds one of its limits.
    #[error(
        "a commit may have {COMMIT_MESSAGES_MAX} messages of {COMMIT_BYTES_MAX} bytes in total, \
         and a checkpoint of {CHECKPOINT_BYTES_MAX} bytes"
    )]
    TooLarge,
    /// The topic of a message does not exist.
    #[error("topic \"{0}\" does not exist")]
    NoTopic(TopicName),
    /// A message exceeds this number of bytes, which is the limit for its topic.
    #[error("a connector can publish messages of at most {1} bytes to topic \"{0}\"")]
    MessageTooLarge(TopicName, u64),
}

/// Returns the topic that holds a connector's task.
///
/// # Errors
///
/// [`BadName`] if the connector's name does not form a topic name.
pub fn connector_topic(name: &str) -> Result<TopicName, BadName> {
    format!("{CONNECTOR_PREFIX}{name}").parse()
}

/// Returns the configuration of a connector's topic: one compacted partition, kept forever.
#[must_use]
pub fn connector_topic_config() -> TopicConfig {
    TopicConfig { partitions: 1, retention: None, compaction: true, ..TopicConfig::default() }
}

impl ConnectorRequest {
    /// Builds the shard request that reaches the task on a connector's topic, at a feature level.
    #[must_use]
    pub fn to_request(&self, topic: &TopicName, level: u32) -> Request {
        call_request(topic.clone(), 0, wire::encode_at(level, self), true)
    }
}

impl OutboxMessage {
    /// The size that counts towards [`COMMIT_BYTES_MAX`].
    #[must_use]
    pub fn bytes(&self) -> usize {
        1 + wire::length(&self.message)
    }

    /// Checks that the message's topic would store it.
    ///
    /// # Errors
    ///
    /// [`RejectedCommit::NoTopic`] or [`RejectedCommit::MessageTooLarge`].
    pub fn check(&self, view: &View) -> Result<(), RejectedCommit> {
        let first = view.partition_number(&self.topic, 0);
        let first = first.ok_or_else(|| RejectedCommit::NoTopic(self.topic.clone()))?;
        let payload_bytes = self.message.payload.as_ref().map_or(0, Bytes::len);
        let limit = match first.config.message_bytes_max {
            Some(limit) if payload_bytes > limit as usize => u64::from(limit),
            _ if self.bytes() > COMMIT_BYTES_MAX => COMMIT_BYTES_MAX as u64,
            _ => return Ok(()),
        };
        Err(RejectedCommit::MessageTooLarge(self.topic.clone(), limit))
    }
}
