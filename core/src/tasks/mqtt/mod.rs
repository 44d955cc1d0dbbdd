//! MQTT sessions, wills and retained messages, as a task on `_sys.sessions`
//! (`docs/internals/design/mqtt.md`).
//!
//! `request` and `reply` define the calls that a node makes for its connections, and `coordinator`
//! dispatches them. `message`, `subscription` and `trie` are also used by the MQTT front end.

mod coordinator;
mod fanout;
mod message;
mod outbox;
mod queue;
mod reply;
mod request;
mod retained;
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
    MqttTopic, MqttTopicError, TOPIC_BYTES_MAX, TOPIC_LEVELS_MAX, TopicFilter,
};
pub use coordinator::{OUTBOX_PATIENCE, SessionCoordinator};
pub use message::{MqttMessage, Qos};
pub use queue::QUEUE_MESSAGES_MAX;
pub use reply::{
    Connected, Notices, QUEUE_PACKET_ID_MAX, QueuedDelivery, RetainedMessage, RetainedPage,
    SessionCounters, SessionError, SessionReply, SessionStatistics, SessionSummary, Updated,
};
pub use request::{
    CALL_WAIT, CLIENT_ID_BYTES_MAX, Connect, ConnectionId, DiscardReason, Disconnect, EXPIRY_NEVER,
    NodeRun, OPERATIONS_MAX, Operation, PAGE_ITEMS_MAX, REQUEST_BYTES_MAX, RETAINED_PARTITION,
    ReadRetained, SESSIONS_PARTITIONS, SESSIONS_TOPIC, SessionEpoch, SessionRequest, Update, Watch,
    WatchCursor, Will, sessions_topic, sessions_topic_config,
};
pub use retained::{RETAINED_BYTES_MAX, RETAINED_MESSAGE_BYTES_MAX};
pub use sessions::{SESSIONS_MAX, WILL_BYTES_MAX};
pub use subscription::{
    DeliveryOptions, IDENTIFIERS_MAX, LogPosition, MqttSubscription, SubscriptionOptions,
};
pub use trie::FilterTrie;
pub use update::{SUBSCRIPTIONS_MAX, UNRELEASED_MAX};
