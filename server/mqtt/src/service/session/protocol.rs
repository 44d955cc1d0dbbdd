//! The requests and events that pass between a session and its front end.

use std::num::NonZeroU16;
use std::sync::Arc;

use sprawl_core::tasks::mqtt::{
    DeliveryOptions, MqttMessage, MqttTopicError, Qos, SessionError, SubscriptionOptions,
};
use sprawl_server_service::ServiceError;

use crate::service::message::StoredMessage;

/// The identifier of a packet.
pub(crate) type PacketId = NonZeroU16;

/// The contents of a CONNECT packet.
pub(crate) struct ConnectRequest {
    pub(crate) client: String,
    pub(crate) clean_start: bool,
    pub(crate) expiry_secs: u32,
    /// The will, and its delay in seconds.
    pub(crate) will: Option<(MqttMessage, u32)>,
    /// The number of unacknowledged messages that the client accepts, if it has chosen one.
    pub(crate) receive_max: Option<NonZeroU16>,
    /// Whether an acknowledgement can tell the client that its message was refused.
    pub(crate) has_reason_codes: bool,
}

/// A request of the client. A session answers them in order.
pub(crate) enum ClientRequest {
    Publish(Publication),
    /// A PUBREL.
    Release(PacketId),
    Subscribe(PacketId, Vec<FilterRequest>),
    Unsubscribe(PacketId, Vec<String>),
}

/// A message from the client. It has a packet id unless its QoS is 0.
pub(crate) struct Publication {
    pub(crate) packet_id: Option<PacketId>,
    pub(crate) message: MqttMessage,
}

/// One filter of a SUBSCRIBE packet.
pub(crate) struct FilterRequest {
    pub(crate) filter: String,
    pub(crate) options: SubscriptionOptions,
    pub(crate) retained: SendRetained,
}

/// The case in which subscribing sends the retained messages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SendRetained {
    Always,
    IfNew,
    Never,
}

/// The client's answer to a delivery.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Receipt {
    /// A PUBACK.
    Acknowledged,
    /// A successful PUBREC.
    Received,
    /// A PUBCOMP.
    Completed,
    /// A failed PUBREC.
    Rejected,
    /// The client accepts no packet of this size.
    Undeliverable,
}

/// A packet to send to the client.
pub(crate) enum SessionEvent {
    /// The outcome of a publish.
    Published(Option<PacketId>, Qos, Result<(), SessionFailure>),
    /// The answer to a PUBREL.
    Released(PacketId),
    /// The granted QoS for each filter.
    Subscribed(PacketId, Vec<Result<Qos, SessionFailure>>),
    /// For each filter, whether it had a subscription.
    Unsubscribed(PacketId, Vec<bool>),
    Deliver(Delivery),
    /// A PUBREL for a delivery.
    Release(PacketId),
}

/// A message for the client.
pub(crate) struct Delivery {
    pub(crate) stored: Arc<StoredMessage>,
    pub(crate) options: DeliveryOptions,
    pub(crate) packet_id: Option<PacketId>,
    pub(crate) is_duplicate: bool,
    /// The seconds until the message expires, rounded up.
    pub(crate) expiry_secs: Option<u32>,
}

/// The reason why a request failed, or why a session cannot continue on its connection.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum SessionFailure {
    #[error(transparent)]
    Service(#[from] ServiceError),
    #[error(transparent)]
    Session(#[from] SessionError),
    #[error(transparent)]
    InvalidFilter(#[from] MqttTopicError),
    #[error("too many messages wait for the client")]
    SlowConsumer,
}
