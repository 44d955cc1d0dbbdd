//! MQTT sessions, wills and retained messages, as a task on `_sys.sessions`
//! (`docs/internals/design/mqtt.md`).
//!
//! `request` and `reply` define the calls that a node makes for its connections, and `coordinator`
//! dispatches them. `message`, `subscription` and `trie` are also used by the MQTT front end, which
//! runs a `cursor` and its `catch_up` for each connection of a persistent session.

mod backlog;
mod catch_up;
mod coordinator;
mod copies;
mod cursor;
mod delayed;
mod dispatch;
mod fanout;
mod index;
mod interest;
mod liveness;
mod marks;
mod merge_order;
mod message;
mod outbox;
mod progress;
mod queue;
mod replay;
mod reply;
mod request;
mod retained;
mod retained_search;
mod rows;
mod session;
mod sessions;
mod shares;
mod sources;
mod subscription;
mod trie;
mod update;
mod watchers;

pub use crate::mqtt_topic::{
    MqttTopic, MqttTopicError, TOPIC_BYTES_MAX, TOPIC_LEVELS_MAX, TopicFilter, is_disallowed,
    is_well_formed,
};
pub use catch_up::{CatchUp, CatchUpStep};
pub use coordinator::{OUTBOX_PATIENCE, SessionCoordinator};
pub use copies::Copies;
pub use cursor::{CURSOR_PACKET_IDS, SessionCursor};
pub use interest::Interest;
pub use merge_order::MergeOrder;
pub use message::{MqttMessage, Qos};
pub use progress::Progress;
pub use replay::{Replay, ReplayStep};
pub use reply::{
    BacklogPage, Connected, Notices, Opened, QUEUE_PACKET_ID_MAX, QueuedDelivery, RetainedMessage,
    RetainedPage, RetainedRoom, SessionCounters, SessionError, SessionReply, SessionStatistics,
    SessionSummary, Updated,
};
pub use request::{
    BacklogRange, CALL_WAIT, CLIENT_ID_BYTES_MAX, Connect, ConnectionId, DiscardReason, Disconnect,
    EXPIRY_NEVER, NodeRun, OPERATIONS_MAX, Operation, PAGE_ITEMS_MAX, REQUEST_BYTES_MAX,
    RETAINED_PARTITION, ReadRetained, RetainedWrite, SESSIONS_PARTITIONS, SESSIONS_TOPIC,
    SessionEpoch, SessionRequest, Update, Watch, WatchCursor, Will, sessions_topic,
    sessions_topic_config,
};
pub use retained::{RETAINED_BYTES_MAX, RETAINED_MESSAGE_BYTES_MAX};
pub use sessions::WILL_BYTES_MAX;
pub use subscription::{
    DeliveryOptions, IDENTIFIERS_MAX, LogPosition, MqttSubscription, SubscriptionOptions,
};
pub use trie::FilterTrie;
pub use update::{SUBSCRIPTIONS_MAX, UNRELEASED_MAX};
