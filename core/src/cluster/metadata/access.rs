//! The access policy in the settings map. Each record is one setting of the cluster.

use super::{SettingKey, SettingScope, SettingUpdate, SettingValue, Settings, View};
use crate::cluster::access::{AccessChange, AccessEdit, AccessKey, AccessPolicy};
use crate::error::{AccessError, Refused, SettingsError};
use crate::ids::ChangeIndex;
use crate::limits::SETTING_BYTES_MAX;

/// The name of the cluster setting that holds the policy's revision.
const REVISION_SETTING: &str = "access.revision";

impl View {
    /// Returns the writes to the settings map that a change of the access policy causes.
    pub(crate) fn plan_access(&self, change: &AccessChange) -> Result<Vec<SettingUpdate>, Refused> {
        if change.revision != self.settings.access.revision {
            return Err(Refused::Access(AccessError::Concurrent));
        }
        let writes = self.settings.access.plan(&change.edit).map_err(Refused::Access)?;
        let updates: Vec<SettingUpdate> = (writes.into_iter())
            .map(|(key, record)| {
                (setting_key(&key), record.map(Box::new).map(SettingValue::Access))
            })
            .collect();
        // Only the last write can grow the map. A removal must succeed even if the map is full.
        if let (AccessEdit::Put(_), [.., put]) = (&change.edit, updates.as_slice()) {
            self.validate_settings(std::slice::from_ref(put)).map_err(|error| match error {
                SettingsError::ChangeTooLarge(_) | SettingsError::ValueTooLarge(_) => {
                    Refused::Access(AccessError::TooLarge(SETTING_BYTES_MAX))
                }
                SettingsError::Full | SettingsError::NoOwner(_) => Refused::Settings(error),
            })?;
        }
        Ok(updates)
    }

    /// Applies a change of the access policy, unless it is invalid or stale.
    pub(super) fn change_access(&mut self, change: &AccessChange) {
        let Ok(updates) = self.plan_access(change) else { return };
        for (key, value) in updates {
            self.settings.put(key, value);
        }
        let revision = SettingValue::Number(self.version.0);
        self.settings.put(cluster_key(REVISION_SETTING), Some(revision));
    }
}

impl Settings {
    /// Returns the roles, users, tokens and quotas.
    #[must_use]
    pub fn access(&self) -> &AccessPolicy {
        &self.access
    }

    /// Updates the policy for a setting that is about to be written or removed.
    pub(super) fn index_access(&mut self, key: &SettingKey, value: Option<&SettingValue>) {
        if key.scope != SettingScope::Cluster {
            return;
        }
        if let Some(SettingValue::Access(old)) = self.get(key).cloned().as_deref() {
            self.access.remove(old);
        }
        if let Some(SettingValue::Access(new)) = value {
            self.access.insert(new);
        }
        if let (REVISION_SETTING, Some(SettingValue::Number(index))) = (key.name.as_str(), value) {
            self.access.revision = ChangeIndex(*index);
        }
    }
}

fn setting_key(key: &AccessKey) -> SettingKey {
    let (kind, name) = match key {
        AccessKey::Role(name) => ("role", name.to_string()),
        AccessKey::User(name) => ("user", name.to_string()),
        AccessKey::Token(id) => ("token", id.to_string()),
        AccessKey::Quota(name) => ("quota", name.to_string()),
        AccessKey::Acls(member) => ("acls", member.to_string()),
    };
    // A name may hold characters that a setting's name may not.
    let digest = <sha2::Sha256 as sha2::Digest>::digest(name);
    let hash = u128::from_be_bytes(*digest.first_chunk().expect("SHA-256 has 32 bytes"));
    cluster_key(&format!("access.{kind}.{hash:032x}"))
}

fn cluster_key(name: &str) -> SettingKey {
    SettingKey { scope: SettingScope::Cluster, name: name.parse().expect("a valid setting name") }
}
