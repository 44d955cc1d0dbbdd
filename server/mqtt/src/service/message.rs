//! MQTT messages as they are read from the mapped topics.

use sprawl_core::broker::log::Record;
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
    /// Returns `None` unless the record's key is an MQTT topic that maps to `topic`.
    pub(super) fn read(record: Record, topic: &TopicName, settings: &MqttSettings) -> Option<Self> {
        let message = MqttMessage::from_record(&record)?;
        let expires_at = message.expires_at(&record);
        let (offset, stored_at) = (record.header().offset, record.header().time);
        Self { message, topic: topic.clone(), offset, stored_at, expires_at, record: Some(record) }
            .if_mapped(settings)
    }

    /// Like [`Self::read`], for a retained message.
    pub(super) fn retained(retained: RetainedMessage, settings: &MqttSettings) -> Option<Self> {
        let RetainedMessage { message, position, stored_at, expires_at } = retained;
        let (topic, offset) = (position.topic, position.offset);
        Self { message, topic, offset, stored_at, expires_at, record: None }.if_mapped(settings)
    }

    /// Returns the time before which a message that was published with a delay is not sent.
    pub(super) fn due(&self) -> Option<WallTime> {
        Some(self.record.as_ref()?.header().timing.due).filter(|due| *due > WallTime(0))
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
