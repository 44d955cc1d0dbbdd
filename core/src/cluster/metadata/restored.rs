//! The settings that a restore leaves on a topic: its time (rule O16), the messages of the
//! transactions that it aborts (rule O15), and the names that the topic had before.
//!
//! # O16. Retention counts from the restore
//!
//! The change that creates a restored topic records its time. For retention by age, no message of
//! the topic is older than that. Timestamps do not change, and the limit on size still applies.
//!
//! *Without it:* the restore of last week's backup reports all messages, and retention removes them
//! a second later.

use serde::{Deserialize, Serialize};

use super::{SettingKey, SettingScope, SettingValue, Settings, View};
use crate::cluster::remote::RemotePartition;
use crate::ids::{IdHash, Offset, TopicName};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::time::WallTime;
use crate::zoo::is_planted;

const TIME: &str = "restore.time";
const ABORTS: &str = "restore.aborts";
/// The prefix of a flag for each name under which the topic has stored messages before.
const FORMER_NAME: &str = "restore.former-name.";

/// The messages that the restore of a topic aborts, because it has only a part of their
/// transactions. This is a stored form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreAborts {
    /// The archived partitions that have such messages, each with half-open ranges of offsets.
    pub partitions: Vec<(RemotePartition, Vec<(Offset, Offset)>)>,
}

impl RestoreAborts {
    /// Returns the ranges to abort in a partition that is restored from `home`.
    pub(crate) fn ranges_of(&self, home: RemotePartition) -> &[(Offset, Offset)] {
        let found = self.partitions.iter().find(|(known, _)| *known == home);
        found.map_or(&[], |(_, ranges)| ranges.as_slice())
    }

    /// Returns the number of messages.
    #[must_use]
    pub fn messages(&self) -> u64 {
        let ranges = self.partitions.iter().flat_map(|(_, ranges)| ranges);
        ranges.map(|(first, end)| end.0 - first.0).sum()
    }

    /// Returns the setting that stores the aborts, if there are any.
    #[must_use]
    pub fn to_setting(&self, topic: &TopicName) -> Option<(SettingKey, SettingValue)> {
        if self.partitions.is_empty() {
            return None;
        }
        Some((key(topic, ABORTS), SettingValue::encode(SAFE_DEFAULTS_LEVEL, self)))
    }
}

/// Returns the setting which records that a restore has renamed `former` to `topic`.
#[must_use]
pub fn former_name_setting(topic: &TopicName, former: &TopicName) -> (SettingKey, SettingValue) {
    (former_name_key(topic, former), SettingValue::Flag(true))
}

impl View {
    /// Records the time of a topic's restore.
    pub(super) fn record_restore_time(&mut self, topic: &TopicName, at: WallTime) {
        if self.level >= SAFE_DEFAULTS_LEVEL
            && self.topics.contains_key(topic)
            && !is_planted("restored-messages-keep-their-age")
        {
            self.settings.put(key(topic, TIME), Some(SettingValue::Number(at.0)));
        }
    }
}

impl Settings {
    /// Returns the time at which a topic was restored, from which its retention counts.
    #[must_use]
    pub fn restore_time(&self, topic: &TopicName) -> Option<WallTime> {
        let value = &**self.get(&key(topic, TIME))?;
        if let SettingValue::Number(time) = value { Some(WallTime(*time)) } else { None }
    }

    /// Whether `name` is the topic's name, or was before a restore.
    #[must_use]
    pub fn is_name_of(&self, name: &TopicName, topic: &TopicName) -> bool {
        name == topic || self.get(&former_name_key(topic, name)).is_some()
    }

    /// Returns the messages that the restore of a topic aborts.
    #[must_use]
    pub fn restore_aborts(&self, topic: &TopicName) -> RestoreAborts {
        self.get(&key(topic, ABORTS)).and_then(|value| value.decode()).unwrap_or_default()
    }
}

/// Whether a setting describes one restore, so that the next restore does not carry it over.
pub(super) fn is_of_one_restore(key: &SettingKey) -> bool {
    [TIME, ABORTS].contains(&key.name.as_str())
}

/// A topic's name can be longer than that of a setting, so the key has its hash.
fn former_name_key(topic: &TopicName, former: &TopicName) -> SettingKey {
    let hash = IdHash::of(former.as_str().as_bytes());
    key(topic, &format!("{FORMER_NAME}{:032x}", hash.0))
}

fn key(topic: &TopicName, name: &str) -> SettingKey {
    let name = name.parse().expect("a valid setting name");
    SettingKey { scope: SettingScope::Topic(topic.clone()), name }
}
