//! The write mode of a topic: whether clients, a mirror or no one may add messages to it.

use super::unclean::is_of_partition;
use super::{SettingKey, SettingScope, SettingUpdate, SettingValue, Settings, View};
use crate::cluster::layout::Layout;
use crate::cluster::topic::{ConfigPatch, PARTITIONS_MAX, TopicConfig};
use crate::ids::{SettingName, TopicName};

/// The topic setting that holds any mode other than [`WriteMode::Writable`].
pub(super) const WRITE_MODE: &str = "write_mode";

/// The writer that a topic's partitions accept (rule F10).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum WriteMode {
    /// Clients.
    #[default]
    Writable,
    /// Only the mirror that has this token.
    Mirror(u64),
    /// Neither clients nor a mirror.
    ReadOnly,
}

impl WriteMode {
    /// Returns the write that gives a topic this mode.
    #[must_use]
    pub fn to_update(self, topic: &TopicName) -> SettingUpdate {
        let name = WRITE_MODE.parse().expect("a valid setting name");
        let value = match self {
            Self::Writable => None,
            Self::Mirror(token) => Some(SettingValue::Number(token)),
            Self::ReadOnly => Some(SettingValue::Flag(true)),
        };
        (SettingKey { scope: SettingScope::Topic(topic.clone()), name }, value)
    }
}

impl View {
    /// Gives a mirrored topic the configuration and the partitions of its source. No keys move
    /// between its partitions, because each is a copy.
    pub(super) fn reconfigure_mirror(&mut self, name: &TopicName, config: &TopicConfig) {
        if !matches!(self.settings.write_mode(name), WriteMode::Mirror(_)) {
            return;
        }
        self.add_partitions(name, config.partitions.min(PARTITIONS_MAX));
        let patch = ConfigPatch {
            partitions: None,
            replication: Some(config.replication),
            min_in_sync: Some(config.min_in_sync),
            durability: Some(config.durability),
            retention: Some(config.retention),
            retention_bytes: Some(config.retention_bytes),
            ttl: Some(config.ttl),
            message_bytes_max: Some(config.message_bytes_max),
            dead_letter_topic: Some(config.dead_letter_topic.clone()),
            compaction: Some(config.compaction),
            pinned: Some(config.pinned),
        };
        self.configure_topic(name, &patch, false);
    }
}

impl Settings {
    /// Returns a topic's write mode.
    #[must_use]
    pub fn write_mode(&self, topic: &TopicName) -> WriteMode {
        self.write_modes.get(topic).copied().unwrap_or_default()
    }

    /// Returns the settings that a mirror of this topic takes: all but the write mode, with the key
    /// ranges as they are routed now. A growth with modulo routing counts as done.
    #[must_use]
    pub fn for_mirror(&self, topic: &TopicName) -> Vec<(SettingName, SettingValue)> {
        let all = self.of_scope(SettingScope::Topic(topic.clone()));
        let copy = |(key, value): (&SettingKey, &std::sync::Arc<SettingValue>)| {
            let mut value = SettingValue::clone(value);
            if let SettingValue::Layout(Layout::Ranges(table)) = &mut value {
                table.forget_moves();
            } else if let SettingValue::Layout(Layout::Grown(growth)) = &mut value {
                growth.forget_moves();
            }
            (key.name.clone(), value)
        };
        let is_copied = |key: &SettingKey| key.name.as_str() != WRITE_MODE && !is_of_partition(key);
        all.filter(|(key, _)| is_copied(key)).map(copy).collect()
    }

    /// Updates the index of write modes after a setting has changed.
    pub(super) fn index_write_mode(&mut self, key: &SettingKey) {
        let SettingScope::Topic(topic) = &key.scope else { return };
        if key.name.as_str() != WRITE_MODE {
            return;
        }
        match self.get(key).map(|value| &**value) {
            None => self.write_modes.remove(topic),
            Some(value) => {
                let mode = if let SettingValue::Number(token) = value {
                    WriteMode::Mirror(*token)
                } else {
                    WriteMode::ReadOnly
                };
                self.write_modes.insert(topic.clone(), mode)
            }
        };
    }
}
