//! MQTT messages as they are read from the mapped topics.

use sprawl_core::broker::log::Record;
use sprawl_core::broker::origin_headers::is_for_other;
use sprawl_core::ids::{Offset, TopicName};
use sprawl_core::tasks::mqtt::{MqttMessage, RetainedMessage};
use sprawl_core::time::WallTime;

use super::settings::MqttSettings;

/// A message that subscribers may receive.
#[derive(Debug)]
pub(crate) struct StoredMessage {
    pub(crate) message: MqttMessage,
    /// The Sprawl topic that holds it.
    pub(super) topic: TopicName,
    pub(super) offset: Offset,
    pub(super) stored_at: WallTime,
    pub(super) expires_at: Option<WallTime>,
    /// The log entry, unless this is the copy in the table of retained messages.
    pub(super) record: Option<Record>,
}

impl StoredMessage {
    /// Returns `None` unless the record's key is an MQTT topic that maps to `topic` and that
    /// clients accept, and for a redriven copy that is meant for another consumer.
    pub(super) fn read(record: Record, topic: &TopicName, settings: &MqttSettings) -> Option<Self> {
        if is_for_other(&record, None) {
            return None;
        }
        let message = MqttMessage::from_record(&record)?.into_deliverable()?;
        let expires_at = message.expires_at(&record);
        let offset = record.header().offset;
        let stored_at = record.header().time;
        Self { message, topic: topic.clone(), offset, stored_at, expires_at, record: Some(record) }
            .if_mapped(settings)
    }

    /// Like [`Self::read`], for a retained message.
    pub(super) fn retained(retained: RetainedMessage, settings: &MqttSettings) -> Option<Self> {
        let RetainedMessage { message, position, stored_at, expires_at } = retained;
        Self {
            message: message.into_deliverable()?,
            topic: position.topic,
            offset: position.offset,
            stored_at,
            expires_at,
            record: None,
        }
        .if_mapped(settings)
    }

    /// Returns the time before which a message that was published with a delay is not sent.
    pub(super) fn due(&self) -> Option<WallTime> {
        Some(self.record.as_ref()?.header().timing.due).filter(|due| *due > WallTime(0))
    }

    /// Returns the milliseconds until the message expires, or `None` if it never does.
    ///
    /// Reading the clock takes a lock, so only a message that expires calls `clock`.
    pub(super) fn millis_left(&self, clock: impl FnOnce() -> WallTime) -> Option<u64> {
        let expires_at = self.expires_at?;
        // This node's reading of cluster time may be behind that of the partition's leader. A
        // subscriber must not get a longer interval than the publisher set (MQTT-3.3.2-6).
        let now = clock().max(self.stored_at);
        Some(expires_at.0.saturating_sub(now.0))
    }

    /// Returns the approximate size in memory.
    pub(super) fn bytes(&self) -> usize {
        self.record.as_ref().map_or(self.message.payload.len(), Record::len)
    }

    /// A grant on one topic must not let a client write the MQTT topics of another.
    fn if_mapped(self, settings: &MqttSettings) -> Option<Self> {
        (*settings.topic_of(&self.message.topic) == self.topic).then_some(self)
    }
}

#[cfg(test)]
mod tests {
    use sprawl_core::tasks::mqtt::Qos;

    use super::*;

    #[test]
    fn lagging_clock_does_not_lengthen_the_expiry_interval() {
        let name = "a/b".parse().expect("a valid name");
        let stored = StoredMessage {
            message: MqttMessage::new(name, "x".into(), Qos::AtMostOnce),
            topic: "mqtt".parse().expect("a valid name"),
            offset: Offset(0),
            stored_at: WallTime(5_000),
            expires_at: Some(WallTime(8_000)),
            record: None,
        };
        assert_eq!(stored.millis_left(|| WallTime(4_999)), Some(3_000));
        assert_eq!(stored.millis_left(|| WallTime(6_000)), Some(2_000));
        assert_eq!(stored.millis_left(|| WallTime(9_000)), Some(0));
    }
}
