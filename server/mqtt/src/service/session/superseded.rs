//! Keeps a new subscription from getting a value after the retained message that replaced it.
//!
//! A value that is stored while a subscription starts can reach it twice: as the retained message,
//! and in the stream of messages, after the older values of that time (rule H8).

use std::collections::BTreeMap;

use sprawl_core::ids::Offset;
use sprawl_core::tasks::mqtt::MqttTopic;
use sprawl_core::time::WallTime;

use crate::service::message::StoredMessage;

/// The maximum number of remembered values. Beyond it, older values are sent before they converge.
const VALUES_MAX: usize = 1_024;

/// The places of the retained messages that are ahead of the stream.
#[derive(Default)]
pub(super) struct Superseded(BTreeMap<MqttTopic, (Offset, WallTime)>);

impl Superseded {
    pub(super) fn on_retained(&mut self, stored: &StoredMessage) {
        if self.0.len() < VALUES_MAX {
            self.0.insert(stored.message.topic.clone(), (stored.offset, stored.stored_at));
        }
    }

    /// Returns whether a message of the stream is a value that the client has, or an older one.
    pub(super) fn on_streamed(&mut self, stored: &StoredMessage) -> bool {
        let Some(&(offset, time)) = self.0.get(&stored.message.topic) else { return false };
        // The time tells a later message in another partition from an earlier one.
        let is_older = stored.offset <= offset && stored.stored_at <= time;
        if !is_older || stored.offset == offset {
            self.0.remove(&stored.message.topic);
        }
        is_older && stored.message.retain
    }
}
