//! The settings that hold the owners of jobs, connectors and mirrors.

use super::{SettingKey, SettingScope, SettingUpdate, SettingValue, Settings};
use crate::cluster::access::Owner;
use crate::ids::TopicName;

impl SettingKey {
    /// Returns the key of the owner of the job or connector whose tasks are on `topic`.
    #[must_use]
    pub fn task_owner(topic: &TopicName) -> Self {
        let name = "task.owner".parse().expect("a valid setting name");
        Self { scope: SettingScope::Topic(topic.clone()), name }
    }

    /// Returns the write that stores an owner under this key, or removes it.
    #[must_use]
    pub fn set_owner(self, owner: Option<&Owner>, level: u32) -> SettingUpdate {
        (self, owner.map(|owner| SettingValue::encode(level, owner)))
    }
}

impl Settings {
    /// Returns the owner that is stored under a key.
    #[must_use]
    pub fn owner_at(&self, key: &SettingKey) -> Option<Owner> {
        self.get(key)?.decode()
    }
}
