//! Finds the sessions that receive a consumed message (rule H4).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::copies::Copies;
use super::index::SubscriptionIndex;
use super::message::{MqttMessage, Qos};
use super::queue::QueueRow;
use super::rows::SessionId;
use super::subscription::{LogPosition, SubscriptionOptions};
use crate::time::WallTime;

/// A message that is being queued. It is stored if one step cannot write all of its deliveries.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Fanout {
    /// The message, without its payload and properties.
    message: MqttMessage,
    position: LogPosition,
    expires_at: Option<WallTime>,
    /// The first session that is yet to be served.
    pub(super) next: SessionId,
}

impl Fanout {
    pub(super) fn new(
        message: MqttMessage,
        position: LogPosition,
        expires_at: Option<WallTime>,
    ) -> Self {
        let MqttMessage { topic, qos, retain, publisher, .. } = message;
        let bare = MqttMessage::new(topic, bytes::Bytes::new(), qos);
        Self { message: MqttMessage { retain, publisher, ..bare }, position, expires_at, next: 0 }
    }

    /// Returns the remaining sessions, each with its matching subscriptions. Cursors pass a
    /// message that `is_delayed`, so it is queued for their sessions too.
    pub(super) fn targets(
        &self,
        index: &SubscriptionIndex,
        is_delayed: bool,
    ) -> BTreeMap<SessionId, Vec<SubscriptionOptions>> {
        let mut targets: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (session, subscription) in index.matches(&self.message.topic, is_delayed) {
            if session >= self.next && subscription.covers(&self.position) {
                targets.entry(session).or_default().push(subscription.options);
            }
        }
        targets
    }

    /// Returns the copies to queue for a client. The node itself sends those of QoS 0.
    pub(super) fn deliveries(
        &self,
        client: &str,
        matching: &[SubscriptionOptions],
    ) -> Vec<QueueRow> {
        let copies = Copies::of(&self.message, client, matching).into_iter().flatten();
        let row = |options| QueueRow {
            message: self.position.clone(),
            options,
            expires_at: self.expires_at,
            is_received: false,
        };
        copies.filter(|copy| copy.qos > Qos::AtMostOnce).map(row).collect()
    }
}
