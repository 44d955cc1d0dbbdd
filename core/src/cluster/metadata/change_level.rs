//! The feature level that each metadata change needs.

use super::{Change, LoggedChange, RestoredSubscription, SettingUpdate, SettingValue};
use crate::ids::TopicName;
use crate::level::{
    BACKUPS_LEVEL, BASE_LEVEL, GROUPS_LEVEL, KAFKA_4_LEVEL, KAFKA_LEVEL, MIRROR_CURSORS_LEVEL,
    OWNERS_LEVEL, SAFE_DEFAULTS_LEVEL, SETTINGS_LEVEL, STREAMS_LEVEL, TOPIC_NAMES_LEVEL, Versioned,
};

impl Versioned for RestoredSubscription {
    fn level(&self) -> u32 {
        self.delivery.filter.level()
    }
}

impl Versioned for TopicName {
    fn level(&self) -> u32 {
        if self.has_empty_level() { TOPIC_NAMES_LEVEL } else { BASE_LEVEL }
    }
}

impl Versioned for LoggedChange {
    fn level(&self) -> u32 {
        let of_form = if self.is_tagged { SAFE_DEFAULTS_LEVEL } else { BASE_LEVEL };
        of_form.max(self.change.level())
    }
}

impl Versioned for Change {
    fn level(&self) -> u32 {
        match self {
            Self::Bootstrap { .. }
            | Self::Register(..)
            | Self::Replace { .. }
            | Self::Retire { .. }
            | Self::Decommission { .. }
            | Self::Fail { .. }
            | Self::Revive { .. }
            | Self::Raise { .. }
            | Self::ConfigureTopic { .. }
            | Self::DeleteTopic { .. }
            | Self::Unsubscribe { .. }
            | Self::RecordUse { .. }
            | Self::ChangePartitions { .. }
            | Self::ChangeIsr { .. }
            | Self::SetDiskFull { .. }
            | Self::ForceRecovery { .. }
            | Self::ReplaceLostPartitions { .. }
            | Self::SetObjectStore { .. } => BASE_LEVEL,
            Self::CreateTopic { planned_from: Some(_), .. } => SAFE_DEFAULTS_LEVEL,
            Self::CreateTopic { name, settings, planned_from: None, .. } => {
                settings.iter().map(|(_, value)| value.level()).fold(name.level(), u32::max)
            }
            Self::Resize { .. } | Self::SwitchRange(_) => GROUPS_LEVEL,
            Self::Subscribe { delivery, group, creatable, .. } => {
                subscription_level(group.is_some(), creatable.is_some())
                    .max(delivery.filter.level())
            }
            Self::ConfigureGroup { delivery, creatable, .. } => {
                subscription_level(true, creatable.is_some()).max(delivery.level())
            }
            Self::RestoreTopic { topic, settings, .. } => {
                let of_settings = settings.iter().map(|(_, value)| GROUPS_LEVEL.max(value.level()));
                of_settings.fold(topic.subscribers.level().max(topic.name.level()), u32::max)
            }
            Self::Set { updates } => {
                let values = updates.iter().filter_map(|(_, value)| value.as_ref());
                values.map(Versioned::level).fold(SETTINGS_LEVEL, u32::max)
            }
            Self::UpdateSubscription { patch, .. } => SETTINGS_LEVEL.max(patch.level()),
            Self::Access(change) => change.edit.level(),
            Self::ExtendGroup { .. } => KAFKA_LEVEL,
            Self::Catalog { change, .. } => {
                let of_names = change.topics.iter().map(|(name, _)| name.level());
                of_names.fold(STREAMS_LEVEL.max(frames_level(&change.updates)), u32::max)
            }
            Self::RestoreCluster(restore) => BACKUPS_LEVEL.max(frames_level(&restore.updates)),
            Self::ReserveOffsets { .. } => KAFKA_4_LEVEL,
            Self::Mirrored(mirrored) => {
                let of_form =
                    if mirrored.is_tagged() { SAFE_DEFAULTS_LEVEL } else { MIRROR_CURSORS_LEVEL };
                of_form.max(mirrored.open().map_or(BASE_LEVEL, |it| it.level()))
            }
        }
    }
}

/// Returns the level of the frames among the values. Older releases did not check the level of the
/// other values in these changes, and their logs must replay alike.
fn frames_level(updates: &[SettingUpdate]) -> u32 {
    let is_tagged = updates.iter().any(|(_, value)| matches!(value, Some(SettingValue::Tagged(_))));
    if is_tagged { SAFE_DEFAULTS_LEVEL } else { BASE_LEVEL }
}

fn subscription_level(is_group: bool, limits_creation: bool) -> u32 {
    if limits_creation {
        OWNERS_LEVEL
    } else if is_group {
        GROUPS_LEVEL
    } else {
        BASE_LEVEL
    }
}
