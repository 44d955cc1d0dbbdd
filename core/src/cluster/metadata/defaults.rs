//! The cluster's defaults for the settings of topics, and of the groups of Kafka clients.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{SettingKey, SettingScope, SettingUpdate, SettingValue, Settings};
use crate::cluster::subscription::{Delivery, EXPIRES_TEMPORARY, Expires};
use crate::cluster::topic::TopicConfig;
use crate::ids::TopicName;
use crate::time::WallTime;

/// The setting that holds the time of the latest change of the defaults.
const CHANGED_AT: &str = "defaults.changed-at";

/// A setting that has a default for the whole cluster. Times are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ClusterDefault {
    /// The number of partitions of a new topic.
    Partitions,
    /// The replication factor of a new topic.
    Replication,
    /// The minimum ISR size.
    MinInSync,
    /// The time for which a topic keeps messages.
    Retention,
    /// The retention limit by size.
    RetentionBytes,
    /// The size limit of one message.
    MessageBytesMax,
    /// The idle time after which the group of a Kafka client is deleted.
    GroupExpiry,
}

/// The defaults that an administrator has set. A value of `None` turns a limit off.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClusterDefaults(pub BTreeMap<ClusterDefault, Option<u64>>);

impl ClusterDefault {
    /// All settings.
    pub const ALL: [Self; 7] = [
        Self::Partitions,
        Self::Replication,
        Self::MinInSync,
        Self::Retention,
        Self::RetentionBytes,
        Self::MessageBytesMax,
        Self::GroupExpiry,
    ];

    /// Returns the name in the API. It is also stored.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Partitions => "partitions",
            Self::Replication => "replication",
            Self::MinInSync => "min_in_sync",
            Self::Retention => "retention",
            Self::RetentionBytes => "retention_bytes",
            Self::MessageBytesMax => "max_message_bytes",
            Self::GroupExpiry => "group_expires",
        }
    }

    /// Returns the name of Kafka's topic config that overrides this default.
    #[must_use]
    pub fn topic_config(self) -> Option<&'static str> {
        match self {
            Self::MinInSync => Some("min.insync.replicas"),
            Self::Retention => Some("retention.ms"),
            Self::RetentionBytes => Some("retention.bytes"),
            Self::MessageBytesMax => Some("max.message.bytes"),
            Self::Partitions | Self::Replication | Self::GroupExpiry => None,
        }
    }

    /// Returns a topic's value of this setting, if it has one.
    #[must_use]
    pub fn of_topic(self, config: &TopicConfig) -> Option<u64> {
        match self {
            Self::Partitions => Some(config.partitions.into()),
            Self::Replication => Some(config.replication.into()),
            Self::MinInSync => config.min_in_sync.map(u64::from),
            Self::Retention => config.retention.map(millis),
            Self::RetentionBytes => config.retention_bytes,
            Self::MessageBytesMax => config.message_bytes_max.map(u64::from),
            Self::GroupExpiry => None,
        }
    }

    fn key(self) -> SettingKey {
        cluster_key(&format!("defaults.{}", self.name()))
    }
}

impl ClusterDefaults {
    /// Returns the default in effect, which is the built-in one unless it is set.
    #[must_use]
    pub fn get(&self, setting: ClusterDefault) -> Option<u64> {
        match self.0.get(&setting) {
            Some(value) => *value,
            None if setting == ClusterDefault::GroupExpiry => Some(millis(EXPIRES_TEMPORARY)),
            None => setting.of_topic(&TopicConfig::default()),
        }
    }

    /// Returns the settings of a topic that has none of its own, except perhaps its replication
    /// factor. That caps `min_in_sync`.
    #[must_use]
    pub fn topic(&self, replication: Option<u32>) -> TopicConfig {
        let built_in = TopicConfig::default();
        let count = |setting| self.get(setting).and_then(|value| u32::try_from(value).ok());
        let replication = replication.or(count(ClusterDefault::Replication));
        let replication = replication.unwrap_or(built_in.replication);
        TopicConfig {
            partitions: count(ClusterDefault::Partitions).unwrap_or(built_in.partitions),
            replication,
            min_in_sync: count(ClusterDefault::MinInSync).map(|least| least.min(replication)),
            retention: self.get(ClusterDefault::Retention).map(Duration::from_millis),
            retention_bytes: self.get(ClusterDefault::RetentionBytes),
            message_bytes_max: count(ClusterDefault::MessageBytesMax),
            ..built_in
        }
    }

    /// Returns the delivery settings of a new group of Kafka clients.
    #[must_use]
    pub fn group(&self) -> Delivery {
        let expires = self.get(ClusterDefault::GroupExpiry).map(Duration::from_millis);
        Delivery { expires: expires.map_or(Expires::Never, Expires::After), ..Delivery::default() }
    }

    /// Returns the writes that make these the cluster's defaults at the time `at`.
    #[must_use]
    pub fn updates(&self, at: WallTime) -> Vec<SettingUpdate> {
        let mut updates = vec![(cluster_key(CHANGED_AT), Some(SettingValue::Number(at.0)))];
        for setting in ClusterDefault::ALL {
            let value = self.0.get(&setting);
            let value = value.map(|it| it.map_or(SettingValue::Flag(false), SettingValue::Number));
            updates.push((setting.key(), value));
        }
        updates
    }
}

impl Settings {
    /// Returns the cluster's defaults.
    #[must_use]
    pub fn defaults(&self) -> ClusterDefaults {
        let mut defaults = ClusterDefaults::default();
        for setting in ClusterDefault::ALL {
            if let Some(value) = self.get(&setting.key()) {
                defaults.0.insert(setting, number(value));
            }
        }
        defaults
    }

    /// Returns the default settings of a topic. System topics have the built-in ones, because a
    /// limit that suits clients could reject or delete dead letters and events.
    #[must_use]
    pub fn topic_defaults(&self, name: &TopicName, replication: Option<u32>) -> TopicConfig {
        let defaults = if name.is_system() { ClusterDefaults::default() } else { self.defaults() };
        defaults.topic(replication)
    }
}

/// Returns the time of the writes, if they come from [`ClusterDefaults::updates`].
pub(super) fn changed_at(updates: &[SettingUpdate]) -> Option<WallTime> {
    let (_, value) = updates.first().filter(|(key, _)| key.name.as_str() == CHANGED_AT)?;
    number(value.as_ref()?).map(WallTime)
}

fn number(value: &SettingValue) -> Option<u64> {
    if let SettingValue::Number(number) = value { Some(*number) } else { None }
}

fn millis(time: Duration) -> u64 {
    time.as_millis() as u64
}

fn cluster_key(name: &str) -> SettingKey {
    SettingKey { scope: SettingScope::Cluster, name: name.parse().expect("a valid name") }
}
