//! Requests to the session task. They are sent between nodes.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::message::MqttMessage;
use super::progress::Progress;
use super::subscription::{LogPosition, MqttSubscription};
use crate::broker::request::Request;
use crate::cluster::access::Owner;
use crate::cluster::topic::TopicConfig;
use crate::ids::{Boot, DiskId, Epoch, IdHash, Offset, TopicName};
use crate::mqtt_topic::{MqttTopic, TopicFilter};
use crate::tasks::runtime::call_request;
use crate::wire;

/// The topic whose partitions hold MQTT sessions and retained messages.
pub const SESSIONS_TOPIC: &str = "_sys.sessions";
/// The number of partitions of [`SESSIONS_TOPIC`]. It never changes.
pub const SESSIONS_PARTITIONS: u32 = 5;
/// The partition that holds the retained messages. The lower ones hold the sessions.
pub const RETAINED_PARTITION: u32 = SESSIONS_PARTITIONS - 1;
/// The session expiry interval that means "never".
pub const EXPIRY_NEVER: u32 = u32::MAX;
/// The maximum length of a client id in bytes.
pub const CLIENT_ID_BYTES_MAX: usize = 256;
/// The maximum size of an encoded request in bytes.
pub const REQUEST_BYTES_MAX: usize = 1_536 << 10;
/// The maximum number of operations in an [`Update`].
pub const OPERATIONS_MAX: usize = 256;
/// The maximum number of sessions, deliveries or retained messages in a reply.
pub const PAGE_ITEMS_MAX: u32 = 1_000;
/// The longest time for which the task holds a [`Watch`] or a [`ReadRetained`].
pub const CALL_WAIT: Duration = Duration::from_secs(3);

/// A request to the task of one partition of [`SESSIONS_TOPIC`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SessionRequest {
    /// Like `Open`, but gives the session no cursors. No node sends it: tests use it to create the
    /// sessions that the tables of old releases hold.
    Connect(Box<Connect>, Option<Box<Owner>>),
    /// Changes a session, and reads its queue.
    Update(Update),
    /// Ends a connection.
    Disconnect(Disconnect),
    /// Waits for changes to a node's connections.
    Watch(Watch),
    /// Reads a page of retained messages.
    ReadRetained(ReadRetained),
    /// Deletes a retained message.
    DeleteRetained(MqttTopic),
    /// Reads a page of one partition's sessions, ordered by client id.
    ListSessions {
        /// The partition, below [`RETAINED_PARTITION`].
        partition: u32,
        /// The text with which the client ids start.
        prefix: String,
        /// The last client id of the previous page.
        after: Option<String>,
        /// The page size, which is capped at [`PAGE_ITEMS_MAX`].
        count_max: u32,
    },
    /// Reads the session with this client id.
    DescribeSession(String),
    /// Ends the session with this client id, closes its connection and publishes its will.
    DeleteSession(String),
    /// Reads the statistics of this partition.
    Statistics(u32),
    /// Changes nothing, and is refused as lagging while the session has messages in the outbox
    /// (rule H15).
    Barrier {
        /// The client id.
        client: String,
        /// The connection's epoch.
        epoch: SessionEpoch,
    },
    /// Asks why the will of the session with this client id waits.
    ExplainWill(String),
    /// Opens or resumes a session. It must not be repeated after an unknown outcome (rule H2).
    Open {
        /// The connection.
        connect: Box<Connect>,
        /// The owner whose grant the will needs (rule Z11).
        owner: Option<Box<Owner>>,
        /// The maximum number of sessions of one principal in the partition.
        sessions_max: u32,
    },
    /// Lists the first messages in these ranges that the session with this client id wants.
    ReadBacklog(String, #[serde(with = "wire::tagged::compact")] Vec<BacklogRange>),
    /// Asks this partition for the start of a share, if one of its sessions is a member.
    FindShare(u32, TopicFilter),
    /// Asks which writes keep the retained messages within this size in bytes.
    AdmitRetained(u64, #[serde(with = "wire::tagged::compact")] Vec<RetainedWrite>),
}

/// A part of a partition in which a session may have missed messages.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BacklogRange {
    /// The first position.
    pub from: LogPosition,
    /// The offset after the last one.
    pub until: Offset,
}

/// A retained message that a client wants to publish.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RetainedWrite {
    pub(super) topic: TopicName,
    pub(super) name: MqttTopic,
    /// The size of the encoded message.
    pub bytes: u64,
}

impl BacklogRange {
    /// Returns the range from an offset to `until`.
    #[must_use]
    pub fn new(from: Offset, until: LogPosition) -> Self {
        Self { until: until.offset, from: LogPosition { offset: from, ..until } }
    }
}

impl RetainedWrite {
    /// Describes a message for a Sprawl topic.
    #[must_use]
    pub fn new(topic: TopicName, message: &MqttMessage) -> Self {
        Self { topic, name: message.topic.clone(), bytes: wire::length(message) as u64 }
    }
}

/// The number of a connection among all that one partition has accepted. It is never reused.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct SessionEpoch(pub u64);

/// One run of a node. This is a stored form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeRun {
    /// The node.
    pub disk: DiskId,
    /// Its boot.
    pub boot: Boot,
}

/// A network connection of a client. This is a stored form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ConnectionId {
    /// The node that holds the connection.
    pub node: NodeRun,
    /// A number that the node uses once per run.
    pub number: u64,
}

/// The connection in a [`SessionRequest::Open`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Connect {
    /// The client id, of 1 to [`CLIENT_ID_BYTES_MAX`] bytes.
    pub client: String,
    /// The authenticated principal. Only the owner of a session can take it over.
    pub owner: String,
    /// The connection.
    pub connection: ConnectionId,
    /// Whether an existing session is discarded.
    pub clean_start: bool,
    /// The seconds for which the session outlives the connection, or [`EXPIRY_NEVER`].
    pub expiry_secs: u32,
    /// The will.
    pub will: Option<Will>,
}

/// A message that is published when a connection breaks. This is a stored form.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Will {
    /// The Sprawl topic that stores the message.
    pub topic: TopicName,
    /// The message.
    pub message: MqttMessage,
    /// The Will Delay Interval in seconds.
    pub delay_secs: u32,
}

/// The arguments of [`SessionRequest::Update`]. All operations take effect, or none does.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Update {
    /// The client id.
    pub client: String,
    /// The connection's epoch.
    pub epoch: SessionEpoch,
    /// The number of this update on the connection, from 1. A retry has the same number.
    pub sequence: u64,
    /// At most [`OPERATIONS_MAX`] operations, which are applied in order.
    #[serde(with = "wire::tagged::compact")]
    pub operations: Vec<Operation>,
    /// The queue position after the last delivery that this connection received; 0 at first.
    pub receive_from: u64,
    /// The maximum number of deliveries in the reply, which is capped at [`PAGE_ITEMS_MAX`].
    pub receive_max: u32,
}

/// A change to a session. An operation on an unknown packet id or filter does nothing.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Operation {
    /// Adds a subscription. One that replaces another keeps the earlier start.
    Subscribe(MqttSubscription),
    /// Removes a subscription.
    Unsubscribe(TopicFilter),
    /// The client sent a PUBLISH with QoS 2. It is stored unless the packet id is in use.
    Publish {
        /// The client's packet id.
        packet_id: u16,
        /// The Sprawl topic that stores the message.
        topic: TopicName,
        /// The message.
        message: Box<MqttMessage>,
    },
    /// The client sent PUBREL, which frees its packet id.
    Release(u16),
    /// The client sent a successful PUBREC for a delivery.
    Received(u16),
    /// The client sent PUBACK, PUBCOMP or a failed PUBREC, which ends a delivery.
    Acknowledge(u16),
    /// The node cannot send a delivery.
    Discard(u16, DiscardReason),
    /// Stores the session's cursors and window.
    Save {
        /// The cursors and the window.
        progress: Box<Progress>,
        /// The number of messages that have expired since the last save.
        expired: u64,
        /// The number of those that are no longer in their partition.
        lost: u64,
        /// The number of those that could not be sent to the client.
        undeliverable: u64,
    },
}

/// The reason for [`Operation::Discard`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum DiscardReason {
    /// The message has expired.
    Expired,
    /// The message is no longer in its partition.
    Lost,
    /// The client may not read the message, or accepts no packet of its size.
    Undeliverable,
}

/// The arguments of [`SessionRequest::Disconnect`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Disconnect {
    /// The client id.
    pub client: String,
    /// The connection's epoch.
    pub epoch: SessionEpoch,
    /// Whether the client sent a normal DISCONNECT, which discards the will.
    pub is_normal: bool,
    /// A new session expiry interval. It is ignored if the interval was 0.
    pub expiry_secs: Option<u32>,
}

/// The arguments of [`SessionRequest::Watch`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Watch {
    /// The partition.
    pub partition: u32,
    /// The calling node.
    pub node: NodeRun,
    /// The cursor of the previous reply.
    pub cursor: Option<WatchCursor>,
    /// The Sprawl topics that hold MQTT messages. The task consumes them from now on.
    pub topics: Vec<TopicName>,
    /// The numbers of connections that the previous reply called open, but the node does not have.
    pub gone: Vec<u64>,
}

/// The identity of a reply to a [`Watch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WatchCursor {
    pub(super) leader_epoch: Epoch,
    pub(super) number: u64,
}

/// The arguments of [`SessionRequest::ReadRetained`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReadRetained {
    /// The filter; `None` also selects topics that start with `$`.
    pub filter: Option<TopicFilter>,
    /// The `next` of the previous page.
    pub after: Option<MqttTopic>,
    /// The table is read once it holds all messages before these positions.
    #[serde(with = "wire::tagged::compact")]
    pub ends: Vec<LogPosition>,
    /// The page size, which is capped at [`PAGE_ITEMS_MAX`].
    pub count_max: u32,
}

/// Returns [`SESSIONS_TOPIC`] as a name.
#[must_use]
pub fn sessions_topic() -> TopicName {
    SESSIONS_TOPIC.parse().expect("a valid topic name")
}

/// Returns the configuration of [`SESSIONS_TOPIC`]: compacted, and kept forever.
#[must_use]
pub fn sessions_topic_config() -> TopicConfig {
    let partitions = SESSIONS_PARTITIONS;
    TopicConfig { partitions, retention: None, compaction: true, ..TopicConfig::default() }
}

impl SessionRequest {
    /// Returns the number of the partition that holds a client's session.
    #[must_use]
    pub fn partition_of(client: &str) -> u32 {
        (IdHash::of(client.as_bytes()).slot() % u64::from(RETAINED_PARTITION)) as u32
    }

    /// Returns the number of the partition whose task handles the request.
    #[must_use]
    pub fn partition(&self) -> u32 {
        match self {
            Self::Connect(connect, _) | Self::Open { connect, .. } => {
                Self::partition_of(&connect.client)
            }
            Self::Update(Update { client, .. })
            | Self::Disconnect(Disconnect { client, .. })
            | Self::Barrier { client, .. }
            | Self::DescribeSession(client)
            | Self::ExplainWill(client)
            | Self::ReadBacklog(client, _)
            | Self::DeleteSession(client) => Self::partition_of(client),
            Self::Watch(Watch { partition, .. })
            | Self::ListSessions { partition, .. }
            | Self::FindShare(partition, _)
            | Self::Statistics(partition) => *partition,
            Self::ReadRetained(_) | Self::DeleteRetained(_) | Self::AdmitRetained(..) => {
                RETAINED_PARTITION
            }
        }
    }

    /// Builds the shard request that reaches the task, at a feature level.
    #[must_use]
    pub fn to_request(&self, level: u32) -> Request {
        let is_idempotent = !matches!(
            self,
            Self::Connect(..)
                | Self::Open { .. }
                | Self::DeleteSession(_)
                | Self::DeleteRetained(_)
        );
        let frame = wire::encode_at(level, self.downgrade(level).as_ref().unwrap_or(self));
        call_request(sessions_topic(), self.partition(), frame, is_idempotent)
    }
}
