//! The options of appended messages, in the layouts of release 0.3.0, which have no such fields.

use std::time::Duration;

use crate::broker::command::AppendBatch;
use crate::broker::log::{AppendOptions, BadEntry, Body, Message, Record};
use crate::ids::PartitionId;
use crate::level::{SAFE_DEFAULTS_LEVEL, Versioned as _};
use crate::mqtt_topic::EXPIRY;

impl AppendBatch {
    /// Gives each message the time to live of its MQTT header. The rows of an outbox, and a task's
    /// append at feature level 10, hold it only there.
    pub(crate) fn restore_mqtt_ttls(&mut self) {
        if self.messages.iter().any(|message| mqtt_ttl(message).is_some()) {
            let options =
                |message| AppendOptions { ttl: mqtt_ttl(message), ..AppendOptions::default() };
            self.options = self.messages.iter().map(options).collect();
        }
    }
}

impl Record {
    /// Returns an entry of `partition` for a mirror at feature level 10. That gets a newer pack
    /// message by message, and the copy of a tombstone as an ordinary one.
    ///
    /// # Errors
    ///
    /// Returns [`BadEntry`] if the entry is malformed.
    pub fn at_level_10(&self, partition: PartitionId) -> Result<Vec<Self>, BadEntry> {
        if self.level() < SAFE_DEFAULTS_LEVEL {
            return Ok(vec![self.clone()]);
        }
        let mut records = self.expand(partition)?;
        for record in records.iter_mut().filter(|record| record.tombstone_copy().is_some()) {
            let message = Message { tombstone_copy: None, ..record.message_and_batch()?.0 };
            *record = Self::seal(partition, *record.header(), &Body::Message(message));
        }
        Ok(records)
    }
}

fn mqtt_ttl(message: &Message) -> Option<Duration> {
    let (_, value) = message.headers.iter().find(|(name, _)| name == EXPIRY)?;
    str::from_utf8(value.as_ref()?).ok()?.parse().ok().map(Duration::from_secs)
}
