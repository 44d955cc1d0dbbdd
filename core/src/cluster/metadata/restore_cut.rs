//! The offsets at which a point-in-time restore ends the partitions of a topic (rule O13).

use serde::{Deserialize, Serialize};

use super::{SettingKey, SettingScope, SettingValue, Settings};
use crate::cluster::remote::RemotePartition;
use crate::ids::{Offset, TopicName};
use crate::time::WallTime;
use crate::wire;

const SETTING: &str = "restore.cut";

/// The end of a topic that is restored to a point in time. This is a stored form: add no fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreCut {
    /// The time of the last message to restore.
    pub until: WallTime,
    /// For each archived partition, the offset of its first message after that time.
    pub ends: Vec<(RemotePartition, Offset)>,
}

/// A stored cut with its version. Append new variants at the end.
#[derive(Serialize, Deserialize)]
enum StoredCut {
    V1(RestoreCut),
}

impl RestoreCut {
    /// Returns the end of a partition that is restored from `home`, if the cut applies to it.
    #[must_use]
    pub fn end_of(&self, home: RemotePartition) -> Option<Offset> {
        self.ends.iter().find(|(known, _)| *known == home).map(|(_, end)| *end)
    }

    /// Returns the setting that stores the cut.
    #[must_use]
    pub fn to_setting(&self, topic: &TopicName) -> (SettingKey, SettingValue) {
        (key(topic), SettingValue::Bytes(wire::encode(&StoredCut::V1(self.clone())).into()))
    }
}

impl Settings {
    /// Returns the cut with which a topic was restored.
    #[must_use]
    pub fn restore_cut(&self, topic: &TopicName) -> Option<RestoreCut> {
        let SettingValue::Bytes(bytes) = &**self.get(&key(topic))? else { return None };
        wire::decode(bytes).ok().map(|StoredCut::V1(cut)| cut)
    }
}

fn key(topic: &TopicName) -> SettingKey {
    let name = SETTING.parse().expect("a valid setting name");
    SettingKey { scope: SettingScope::Topic(topic.clone()), name }
}
