//! Owners as settings. Their values are opaque bytes, which older nodes keep and ignore.

use serde::{Deserialize, Serialize};

use super::{SettingKey, SettingScope, SettingUpdate, SettingValue, Settings};
use crate::cluster::access::Owner;
use crate::ids::TopicName;
use crate::wire;

/// An owner with its version. Append new variants at the end.
#[derive(Serialize, Deserialize)]
enum Stored {
    V1(Owner),
}

impl SettingKey {
    /// Returns the key of the owner of the job or connector whose tasks are on `topic`.
    #[must_use]
    pub fn task_owner(topic: &TopicName) -> Self {
        let name = "task.owner".parse().expect("a valid setting name");
        Self { scope: SettingScope::Topic(topic.clone()), name }
    }

    /// Returns the write that stores an owner under this key, or removes it.
    #[must_use]
    pub fn set_owner(self, owner: Option<&Owner>) -> SettingUpdate {
        let bytes = owner.map(|owner| wire::encode(&Stored::V1(owner.clone())));
        (self, bytes.map(|bytes| SettingValue::Bytes(bytes.into())))
    }
}

impl Settings {
    /// Returns the owner that is stored under a key.
    #[must_use]
    pub fn owner_at(&self, key: &SettingKey) -> Option<Owner> {
        let SettingValue::Bytes(bytes) = &**self.get(key)? else { return None };
        wire::decode(bytes).ok().map(|Stored::V1(owner)| owner)
    }
}
