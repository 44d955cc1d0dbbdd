//! The offsets at which a point-in-time restore ends the partitions of a topic (rule O13).

use serde::{Deserialize, Serialize};

use super::{SettingKey, SettingScope, SettingValue, Settings};
use crate::cluster::remote::RemotePartition;
use crate::ids::{Offset, TopicName};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::time::WallTime;

const SETTING: &str = "restore.cut";

/// The end of a topic that is restored to a point in time. This is a stored form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreCut {
    /// The time of the last message to restore.
    pub until: WallTime,
    /// For each archived partition, the offset of its first message after that time.
    pub ends: Vec<(RemotePartition, Offset)>,
}

impl RestoreCut {
    /// Returns the end of a partition that is restored from `home`, if the cut applies to it.
    #[must_use]
    pub fn end_of(&self, home: RemotePartition) -> Option<Offset> {
        self.ends.iter().find(|(known, _)| *known == home).map(|(_, end)| *end)
    }

    /// Returns the setting that stores the cut. A restore at level 10 converts it.
    #[must_use]
    pub fn to_setting(&self, topic: &TopicName) -> (SettingKey, SettingValue) {
        (key(topic), SettingValue::encode(SAFE_DEFAULTS_LEVEL, self))
    }
}

impl Settings {
    /// Returns the cut with which a topic was restored.
    #[must_use]
    pub fn restore_cut(&self, topic: &TopicName) -> Option<RestoreCut> {
        self.get(&key(topic))?.decode()
    }
}

fn key(topic: &TopicName) -> SettingKey {
    let name = SETTING.parse().expect("a valid setting name");
    SettingKey { scope: SettingScope::Topic(topic.clone()), name }
}
