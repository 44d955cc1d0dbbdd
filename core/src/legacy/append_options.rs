//! The options of appended messages, in the layouts of release 0.3.0, which have no such fields.

use std::time::Duration;

use crate::broker::command::AppendBatch;
use crate::broker::log::{AppendOptions, Body, ExtendedMessage, Record};
use crate::ids::PartitionId;
use crate::mqtt_topic::EXPIRY;

impl AppendBatch {
    /// Gives each message the time to live of its MQTT header. The rows of an outbox, and a task's
    /// append at feature level 10, hold it only there.
    pub(crate) fn restore_mqtt_ttls(&mut self) {
        if self.messages.iter().any(|message| mqtt_ttl(message).is_some()) {
            let options = |message| AppendOptions { ttl: mqtt_ttl(message), tombstone_copy: None };
            self.options = self.messages.iter().map(options).collect();
        }
    }
}

impl Record {
    /// Returns an entry of `partition` for a mirror at feature level 10, which gets the copy of a
    /// tombstone as an ordinary one.
    #[must_use]
    pub fn at_level_10(&self, partition: PartitionId) -> Self {
        if self.tombstone_copy().is_some()
            && let Ok(Body::Extended(mut message, position)) = self.body()
        {
            message.tombstone_copy = None;
            return Self::seal(partition, *self.header(), &Body::Extended(message, position));
        }
        self.clone()
    }
}

fn mqtt_ttl(message: &ExtendedMessage) -> Option<Duration> {
    let (_, value) = message.headers.iter().find(|(name, _)| name == EXPIRY)?;
    str::from_utf8(value.as_ref()?).ok()?.parse().ok().map(Duration::from_secs)
}
