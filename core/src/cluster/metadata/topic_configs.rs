//! The settings of a topic's log that are stored as text, under the names of Kafka's configs.

use std::sync::LazyLock;
use std::time::Duration;

use super::{SettingKey, SettingScope, SettingUpdate, SettingValue, Settings};
use crate::ids::{SettingName, TopicName};
use crate::records::Compression;

static COMPRESSION: LazyLock<SettingName> = LazyLock::new(|| name("compression.type"));
static COMPACTION_LAG: LazyLock<SettingName> = LazyLock::new(|| name("min.compaction.lag.ms"));
static TOMBSTONE_RETENTION: LazyLock<SettingName> = LazyLock::new(|| name("delete.retention.ms"));
static COMPACTION_LAG_MAX: LazyLock<SettingName> = LazyLock::new(|| name("max.compaction.lag.ms"));
static CLEANUP_POLICY: LazyLock<SettingName> = LazyLock::new(|| name("cleanup.policy"));
static SEGMENT_AGE: LazyLock<SettingName> = LazyLock::new(|| name("segment.ms"));
static SEGMENT_BYTES: LazyLock<SettingName> = LazyLock::new(|| name("segment.bytes"));
static SHORT_TOMBSTONES: LazyLock<SettingName> = LazyLock::new(|| name("short-tombstones"));
static CREATE_TIME: LazyLock<SettingName> = LazyLock::new(|| name("create-time-retention"));
static UNCLEAN_ELECTION: LazyLock<SettingName> = LazyLock::new(|| name("unclean-election"));

/// A rule of Kafka that deletes data which earlier releases kept. It applies only to the topics
/// that have it turned on, so that an upgrade deletes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeletionRule {
    /// `delete.retention.ms` may be below the default.
    ShortTombstones,
    /// Retention also goes by the timestamps of producers.
    CreateTime,
    /// A replica outside the ISR may lead, which loses the messages that it lacks.
    UncleanElection,
}

impl DeletionRule {
    /// Returns whether the rule is on for a topic.
    #[must_use]
    pub fn is_on(self, settings: &Settings, topic: &TopicName) -> bool {
        settings.contains_key(&self.turn_on(topic).0)
    }

    /// Returns the update that turns the rule on for a topic.
    #[must_use]
    pub fn turn_on(self, topic: &TopicName) -> SettingUpdate {
        (key(topic, self.name()), Some(SettingValue::Flag(true)))
    }

    /// Returns the name of the setting that turns the rule on.
    pub(crate) fn name(self) -> &'static SettingName {
        match self {
            Self::ShortTombstones => &SHORT_TOMBSTONES,
            Self::CreateTime => &CREATE_TIME,
            Self::UncleanElection => &UNCLEAN_ELECTION,
        }
    }
}

/// The least `max.compaction.lag.ms` in effect, which limits how often a table is rewritten.
const COMPACTION_LAG_MAX_MIN: Duration = Duration::from_secs(4);
/// Longer times are cut to a century, so that deadlines do not overflow.
const DURATION_MAX: Duration = Duration::from_secs(36_500 * 86_400);
/// Kafka's defaults of `segment.ms` and `segment.bytes`.
const SEGMENT_AGE_DEFAULT: Duration = Duration::from_secs(7 * 86_400);
const SEGMENT_BYTES_DEFAULT: u64 = 1 << 30;

impl Settings {
    /// The compression of a topic's new batches; `None` stores each as its producer sent it.
    #[must_use]
    pub fn compression(&self, topic: &TopicName) -> Option<Compression> {
        Compression::named(self.config_text(topic, &COMPRESSION)?)
    }

    /// The age below which compaction leaves a topic's messages alone (rule K7).
    pub(crate) fn compaction_lag(&self, topic: &TopicName) -> Option<Duration> {
        self.config_duration(topic, &COMPACTION_LAG).filter(|lag| !lag.is_zero())
    }

    /// The age by which a topic's messages are due for compaction, whatever that costs (rule K7).
    pub(crate) fn compaction_lag_max(&self, topic: &TopicName) -> Option<Duration> {
        let lag = self.config_duration(topic, &COMPACTION_LAG_MAX)?;
        (lag < DURATION_MAX).then(|| lag.max(COMPACTION_LAG_MAX_MIN))
    }

    /// The age and the size at which Kafka would close a topic's active segment; `None` unless a
    /// Kafka client has configured the topic as compacted (rule K7).
    pub(crate) fn active_segment_limits(&self, topic: &TopicName) -> Option<(Duration, u64)> {
        if !self.config_text(topic, &CLEANUP_POLICY)?.contains("compact") {
            return None;
        }
        let age = self.config_duration(topic, &SEGMENT_AGE).unwrap_or(SEGMENT_AGE_DEFAULT);
        let age = age.min(self.compaction_lag_max(topic).unwrap_or(DURATION_MAX));
        let bytes = self.config_text(topic, &SEGMENT_BYTES).and_then(|text| text.parse().ok());
        Some((age, bytes.unwrap_or(SEGMENT_BYTES_DEFAULT)))
    }

    /// The time for which a topic keeps tombstones.
    pub(crate) fn tombstone_retention(&self, topic: &TopicName, default: Duration) -> Duration {
        let is_in_effect =
            |time: &Duration| *time > default || DeletionRule::ShortTombstones.is_on(self, topic);
        self.config_duration(topic, &TOMBSTONE_RETENTION).filter(is_in_effect).unwrap_or(default)
    }

    fn config_duration(&self, topic: &TopicName, name: &SettingName) -> Option<Duration> {
        Some(Duration::from_millis(self.config_text(topic, name)?.parse().ok()?).min(DURATION_MAX))
    }

    fn config_text(&self, topic: &TopicName, name: &SettingName) -> Option<&str> {
        let value = &**self.get(&key(topic, name))?;
        if let SettingValue::Text(text) = value { Some(text) } else { None }
    }
}

/// The update that sets [`Settings::compression`].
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
