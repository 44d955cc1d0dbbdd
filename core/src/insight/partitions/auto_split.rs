//! The topic setting `auto_split`, and its form in the settings map.

use std::time::Duration;

use crate::cluster::metadata::{SettingKey, SettingScope, SettingUpdate, SettingValue, View};
use crate::ids::TopicName;

/// The default of [`AutoSplit::partitions_max`].
pub const PARTITIONS_DEFAULT: u32 = 64;
/// The default of [`AutoSplit::message_rate`].
pub const MESSAGE_RATE_DEFAULT: u64 = 5_000;
/// The default number of payload bytes per second above which a partition is hot.
pub const BYTE_RATE_DEFAULT: u64 = 8 << 20;
/// The default time for which a partition must exceed its limit to be hot.
pub const SUSTAIN_DEFAULT: Duration = Duration::from_secs(30);

/// The names of the settings, in the order of the fields. Each is a number, so that more can be
/// added.
const SETTING_NAMES: [&str; 6] = [
    "auto_split.partitions_min",
    "auto_split.partitions_max",
    "auto_split.message_rate",
    "auto_split.byte_rate",
    "auto_split.sustain_ms",
    "auto_split.merge_after_ms",
];

/// The limits within which a topic's partitions are split and merged automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AutoSplit {
    /// Merges leave at least this many partitions with a key range.
    pub partitions_min: u32,
    /// Splits stop at this many partitions with a key range.
    pub partitions_max: u32,
    /// The messages per second above which a partition is split.
    pub message_rate: u64,
    /// The payload bytes per second above which a partition is split.
    pub byte_rate: u64,
    /// The time for which a partition must exceed a rate; also the wait after a change.
    pub sustain: Duration,
    /// The time for which two neighbours must be cold before they are merged.
    pub merge_after: Duration,
}

impl AutoSplit {
    /// Returns the setting of a topic, or `None` if the topic has not opted in.
    #[must_use]
    pub fn of(view: &View, topic: &TopicName) -> Option<Self> {
        let mut numbers = [0; SETTING_NAMES.len()];
        for (number, name) in numbers.iter_mut().zip(SETTING_NAMES) {
            let SettingValue::Number(stored) = **view.settings.get(&key(topic, name))? else {
                return None;
            };
            *number = stored;
        }
        let [min, max, message_rate, byte_rate, sustain, merge_after] = numbers;
        Some(Self {
            partitions_min: min.try_into().ok()?,
            partitions_max: max.try_into().ok()?,
            message_rate,
            byte_rate,
            sustain: Duration::from_millis(sustain),
            merge_after: Duration::from_millis(merge_after),
        })
    }

    /// Returns the topics that have opted in.
    pub fn topics(view: &View) -> impl Iterator<Item = &TopicName> {
        let keys = view.settings.keys().filter(|key| key.name.as_str() == SETTING_NAMES[0]);
        keys.filter_map(|key| match &key.scope {
            SettingScope::Topic(topic) => Some(topic),
            SettingScope::Cluster | SettingScope::Subscription(_) => None,
        })
    }

    /// Returns the writes that store a topic's setting, or remove it for `None`.
    #[must_use]
    pub fn updates(setting: Option<Self>, topic: &TopicName) -> Vec<SettingUpdate> {
        let numbers = setting.map(|setting| {
            [
                setting.partitions_min.into(),
                setting.partitions_max.into(),
                setting.message_rate,
                setting.byte_rate,
                setting.sustain.as_millis() as u64,
                setting.merge_after.as_millis() as u64,
            ]
        });
        let update = |(index, name): (usize, &str)| {
            (key(topic, name), numbers.map(|numbers| SettingValue::Number(numbers[index])))
        };
        SETTING_NAMES.into_iter().enumerate().map(update).collect()
    }
}

fn key(topic: &TopicName, name: &str) -> SettingKey {
    let name = name.parse().expect("a valid setting name");
    SettingKey { scope: SettingScope::Topic(topic.clone()), name }
}
