//! Replies of the session task. They are sent between nodes.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::index::FilterId;
use super::message::MqttMessage;
use super::progress::Progress;
use super::request::{ConnectionId, SessionEpoch, WatchCursor};
use super::subscription::{DeliveryOptions, LogPosition, MqttSubscription};
use crate::ids::{Offset, PartitionId};
use crate::mqtt_topic::MqttTopic;
use crate::time::WallTime;
use crate::wire;

/// The highest packet id of a queued delivery. The node may use the higher ones for other messages.
pub const QUEUE_PACKET_ID_MAX: u16 = 32_768;

/// The reply to a [`SessionRequest`](super::SessionRequest).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SessionReply {
    /// The reply to `Connect`.
    Connected(Connected),
    /// The reply to `Update`.
    Updated(Updated),
    /// The reply to `Disconnect`, `DeleteSession`, `DeleteRetained` and a barrier (rule H15).
    Done,
    /// The reply to `Watch`.
    Notices(Notices),
    /// The reply to `ReadRetained`.
    Retained(RetainedPage),
    /// The reply to `ListSessions`. A page that is not full is the last.
    Sessions(Vec<SessionSummary>),
    /// The reply to `DescribeSession`.
    Session(Box<SessionSummary>, #[serde(with = "wire::tagged::compact")] Vec<MqttSubscription>),
    /// The reply to `Statistics`.
    Statistics(SessionStatistics),
    /// The request failed, and had no effect.
    Refused(SessionError),
    /// The reply to `ExplainWill`: the reason, if the will is due and waits for a grant.
    WillPaused(Option<String>),
    /// The reply to `Open`.
    Opened(Box<Opened>),
    /// The reply to `ReadBacklog`, with a page for each range.
    Backlog(Vec<BacklogPage>),
    /// The reply to `FindShare`.
    Share(Option<Vec<LogPosition>>),
    /// The reply to `AdmitRetained`.
    RetainedRoom(RetainedRoom),
}

/// An accepted connection, with the session's place in the log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Opened {
    /// The connection. Only shared subscriptions come with their starts.
    pub connected: Connected,
    /// `None` unless the session has cursors.
    #[serde(with = "wire::tagged::compact")]
    pub progress: Option<Progress>,
    /// For each partition, the latest start of any subscription.
    pub starts: Vec<LogPosition>,
    /// Whether the session's queue has deliveries.
    pub has_queued: bool,
}

/// The first messages of a [`BacklogRange`](super::BacklogRange).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BacklogPage {
    /// The partition.
    pub partition: PartitionId,
    /// The offsets, ascending. They may include messages that match no subscription.
    pub offsets: Vec<Offset>,
    /// The offset at which the next page starts.
    pub next: Offset,
    /// Set if some offsets may have been marked for all filters at once. Sorted by filter.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "wire::tagged::only")]
    pub(super) filters: Option<Vec<FilterRange>>,
}

/// A filter of a session, and the offsets of a partition that it has in the session's backlog.
pub(super) type FilterRange = (FilterId, Range<Offset>);

/// The space for retained messages.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RetainedRoom {
    /// For each write, whether it fits.
    pub fits: Vec<bool>,
    /// The bytes that are free after those writes.
    pub free: u64,
}

/// The reason for [`SessionReply::Refused`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum SessionError {
    /// The connection no longer holds the session.
    #[error("the session was taken over, or has ended")]
    Fenced,
    /// A later request of the same caller has arrived.
    #[error("a later request has replaced this one")]
    Superseded,
    /// The session belongs to another principal.
    #[error("the client id belongs to another principal")]
    NotOwner,
    /// The client id is empty or too long.
    #[error("the client id is empty or too long")]
    InvalidClientId,
    /// The session or the retained message does not exist.
    #[error("the session or retained message does not exist")]
    NotFound,
    /// The request has too many bytes or operations, or a payload is too large for its topic.
    #[error("the message or request is too large")]
    TooLarge,
    /// The session would have too many subscriptions.
    #[error("the session has the maximum number of subscriptions")]
    TooManySubscriptions,
    /// The session would have too many unreleased packet ids.
    #[error("the session has the maximum number of unreleased QoS 2 messages")]
    TooManyUnreleased,
    /// The Sprawl topics for MQTT have more partitions than a task can consume.
    #[error("the topics for MQTT have more than {} partitions", super::sources::PARTITIONS_MAX)]
    TooManyPartitions,
    /// The partition has no space for further sessions, subscriptions or messages.
    #[error("the session store is full")]
    Full,
    /// The task has not read far enough yet, or waits for the previous connection of the client.
    /// The caller repeats the request.
    #[error("the sessions or retained messages are not up to date yet; retry later")]
    Lagging,
}

/// An accepted connection.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Connected {
    /// The epoch that the connection's later requests name.
    pub epoch: SessionEpoch,
    /// Whether an earlier session was resumed.
    pub session_present: bool,
    /// Whether the session keeps its messages of QoS 1 and 2 without a connection.
    pub is_persistent: bool,
    /// The subscriptions of a resumed session.
    #[serde(with = "wire::tagged::compact")]
    pub subscriptions: Vec<MqttSubscription>,
    /// The client's packet ids that await PUBREL.
    pub unreleased: Vec<u16>,
}

/// An applied update.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Updated {
    /// The next deliveries, in queue order.
    #[serde(with = "wire::tagged::compact")]
    pub deliveries: Vec<QueuedDelivery>,
    /// Whether another update would return more deliveries at once.
    pub has_more: bool,
}

/// A message in a session's queue.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct QueuedDelivery {
    /// The position in the queue.
    pub position: u64,
    /// The packet id, which is the same on every connection.
    pub packet_id: u16,
    /// The place of the message.
    pub message: LogPosition,
    /// The form in which to send it, with QoS 1 or 2.
    pub options: DeliveryOptions,
    /// Whether an earlier connection may have sent it.
    pub is_duplicate: bool,
    /// Whether the client has sent PUBREC. The node then sends PUBREL instead of the message.
    pub is_received: bool,
}

/// Changes to a node's connections, by their numbers. They are only hints (rule H3).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Notices {
    /// The cursor for the next request.
    pub cursor: WatchCursor,
    /// Whether `open` lists all connections. The node then wakes those that are missing from it.
    pub is_complete: bool,
    /// The connections that were accepted since the previous reply, sorted.
    pub open: Vec<u64>,
    /// The connections that should send an update, because they have deliveries or were closed.
    pub wake: Vec<u64>,
}

/// A page of retained messages, ordered by topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RetainedPage {
    /// The messages. A page may be empty without being the last.
    #[serde(with = "wire::tagged::compact")]
    pub messages: Vec<RetainedMessage>,
    /// The topic after which the next page starts; `None` on the last page.
    pub next: Option<MqttTopic>,
}

/// A retained message. This is a stored form.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RetainedMessage {
    /// The message.
    pub message: MqttMessage,
    /// The place at which it was stored.
    pub position: LogPosition,
    /// The time at which it was stored.
    pub stored_at: WallTime,
    /// The time at which it expires.
    pub expires_at: Option<WallTime>,
}

/// A session, for administration.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SessionSummary {
    /// The client id.
    pub client: String,
    /// The owning principal.
    pub owner: String,
    /// The epoch of the latest connection.
    pub epoch: SessionEpoch,
    /// The connection, while there is one.
    pub connection: Option<ConnectionId>,
    /// The time at which the latest connection began or, if it has ended, ended.
    pub since: WallTime,
    /// The session expiry interval in seconds.
    pub expiry_secs: u32,
    /// Whether the task queues the session's messages.
    pub is_persistent: bool,
    /// Whether the session has a will.
    pub has_will: bool,
    /// The number of stored subscriptions.
    pub subscriptions: u32,
    /// The number of messages that wait for the client, including those in flight. A backlog is
    /// counted only in part if it is long.
    pub queued: u32,
    /// The number of the client's QoS 2 messages that await PUBREL.
    pub unreleased: u32,
}

/// The state of one partition, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SessionStatistics {
    /// The number of sessions.
    pub sessions: u64,
    /// The number of sessions that have a connection.
    pub connected: u64,
    /// The number of stored subscriptions.
    pub subscriptions: u64,
    /// The number of queued deliveries.
    pub queued: u64,
    /// The number of retained messages.
    pub retained: u64,
    /// The size of the retained messages' rows in bytes.
    pub retained_bytes: u64,
    /// The totals since the partition was created.
    pub counters: SessionCounters,
}

/// The totals of one partition. This is a stored form.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SessionCounters {
    /// Connections that replaced an open one.
    pub takeovers: u64,
    /// Wills that were put in the outbox.
    pub wills: u64,
    /// Deliveries that were not queued, because the queue or the table was full.
    pub queue_dropped: u64,
    /// Deliveries that expired in a queue.
    pub expired: u64,
    /// Messages that retention removed before the task or a client had read them.
    pub lost: u64,
    /// Deliveries that a node could not send to their client.
    pub undeliverable: u64,
    /// Retained messages that did not fit in the table.
    pub retained_dropped: u64,
    /// Wills and QoS 2 messages that their Sprawl topic rejected for good.
    pub abandoned: u64,
}
