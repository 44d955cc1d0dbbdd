//! The settings of a topic's log that are stored as text, under the names of Kafka's configs.

use std::sync::LazyLock;
use std::time::Duration;

use super::{SettingKey, SettingScope, SettingUpdate, SettingValue, View};
use crate::ids::{SettingName, TopicName};
use crate::records::Compression;

static COMPRESSION: LazyLock<SettingName> = LazyLock::new(|| name("compression.type"));
static COMPACTION_LAG: LazyLock<SettingName> = LazyLock::new(|| name("min.compaction.lag.ms"));
static TOMBSTONE_RETENTION: LazyLock<SettingName> = LazyLock::new(|| name("delete.retention.ms"));

/// Longer times are cut to a century, so that deadlines do not overflow.
const DURATION_MAX: Duration = Duration::from_secs(36_500 * 86_400);

impl View {
    /// The compression of a topic's new batches; `None` stores each as its producer sent it.
    #[must_use]
    pub fn compression(&self, topic: &TopicName) -> Option<Compression> {
        Compression::named(self.config_text(topic, &COMPRESSION)?)
    }

    /// The age below which compaction leaves a topic's messages alone (rule K7).
    pub(crate) fn compaction_lag(&self, topic: &TopicName) -> Option<Duration> {
        self.config_duration(topic, &COMPACTION_LAG).filter(|lag| !lag.is_zero())
    }

    /// The time for which a topic keeps tombstones: `least`, unless it asks for more.
    pub(crate) fn tombstone_retention(&self, topic: &TopicName, least: Duration) -> Duration {
        self.config_duration(topic, &TOMBSTONE_RETENTION).unwrap_or_default().max(least)
    }

    fn config_duration(&self, topic: &TopicName, name: &SettingName) -> Option<Duration> {
        Some(Duration::from_millis(self.config_text(topic, name)?.parse().ok()?).min(DURATION_MAX))
    }

    fn config_text(&self, topic: &TopicName, name: &SettingName) -> Option<&str> {
        let value = &**self.settings.get(&key(topic, name))?;
        if let SettingValue::Text(text) = value { Some(text) } else { None }
    }
}

/// The update that sets [`View::compression`].
#[must_use]
pub fn compression_update(topic: &TopicName, compression: Option<Compression>) -> SettingUpdate {
    (key(topic, &COMPRESSION), compression.map(|it| SettingValue::Text(it.name().to_owned())))
}

fn name(config: &str) -> SettingName {
    format!("kafka.{config}").parse().expect("a valid name")
}

fn key(topic: &TopicName, name: &SettingName) -> SettingKey {
    SettingKey { scope: SettingScope::Topic(topic.clone()), name: name.clone() }
}
