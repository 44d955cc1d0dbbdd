//! The setting that compresses a topic's batches.

use std::sync::LazyLock;

use super::{SettingKey, SettingScope, SettingUpdate, SettingValue, View};
use crate::ids::{SettingName, TopicName};
use crate::records::Compression;

/// Kafka clients know the setting as `compression.type`, under which it is stored.
static NAME: LazyLock<SettingName> =
    LazyLock::new(|| "kafka.compression.type".parse().expect("a valid name"));

impl View {
    /// The compression of a topic's new batches; `None` stores each as its producer sent it.
    #[must_use]
    pub fn compression(&self, topic: &TopicName) -> Option<Compression> {
        let SettingValue::Text(name) = &**self.settings.get(&key(topic))? else { return None };
        Compression::named(name)
    }
}

/// The update that sets [`View::compression`].
#[must_use]
pub fn compression_update(topic: &TopicName, compression: Option<Compression>) -> SettingUpdate {
    (key(topic), compression.map(|it| SettingValue::Text(it.name().to_owned())))
}

fn key(topic: &TopicName) -> SettingKey {
    SettingKey { scope: SettingScope::Topic(topic.clone()), name: NAME.clone() }
}
