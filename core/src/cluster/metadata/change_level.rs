//! The feature level that each metadata change needs.

use super::{Change, RestoredSubscription, settings};
use crate::ids::TopicName;
use crate::level::{
    BACKUPS_LEVEL, BASE_LEVEL, GROUPS_LEVEL, KAFKA_4_LEVEL, KAFKA_LEVEL, MIRROR_CURSORS_LEVEL,
    OWNERS_LEVEL, SETTINGS_LEVEL, STREAMS_LEVEL, TOPIC_NAMES_LEVEL, Versioned,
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

impl Versioned for Change {
    fn level(&self) -> u32 {
        match self {
            Self::Found { .. }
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
            | Self::Used { .. }
            | Self::Rule { .. }
            | Self::Adjust { .. }
            | Self::Fill { .. }
            | Self::Succeed { .. }
            | Self::Regain { .. }
            | Self::Archive { .. } => BASE_LEVEL,
            Self::CreateTopic { name, .. } => name.level(),
            Self::Resize { .. } | Self::SwitchRange(_) => GROUPS_LEVEL,
            Self::Subscribe { delivery, .. } => delivery.filter.level(),
            Self::RestoreTopic { topic, .. } => topic.subscribers.level().max(topic.name.level()),
            Self::RestoreTopicWithSettings { topic, settings, .. } => GROUPS_LEVEL
                .max(topic.name.level())
                .max(topic.subscribers.level())
                .max(settings::level_of([].iter(), settings.iter().map(|(_, value)| value))),
            Self::Set { updates } => settings::level_of(
                updates.iter().map(|(key, _)| &key.scope),
                updates.iter().filter_map(|(_, value)| value.as_ref()),
            ),
            Self::CreateTopicWithSettings { name, settings, .. } => {
                settings::level_of([].iter(), settings.iter().map(|(_, value)| value))
                    .max(name.level())
            }
            Self::UpdateSubscription { patch, .. } => SETTINGS_LEVEL.max(patch.level()),
            Self::CreateGroup { delivery, .. } => GROUPS_LEVEL.max(delivery.filter.level()),
            Self::ConfigureGroup { delivery, .. } => GROUPS_LEVEL.max(delivery.level()),
            Self::Access(change) => change.edit.level(),
            Self::ExtendGroup { .. } => KAFKA_LEVEL,
            Self::Catalog { change, .. } => {
                change.topics.iter().map(|(name, _)| name.level()).fold(STREAMS_LEVEL, u32::max)
            }
            Self::RestoreCluster(_) => BACKUPS_LEVEL,
            Self::ReserveOffsets { .. } => KAFKA_4_LEVEL,
            Self::SubscribeCreating { delivery, .. } => OWNERS_LEVEL.max(delivery.filter.level()),
            Self::ConfigureGroupCreating { delivery, .. } => OWNERS_LEVEL.max(delivery.level()),
            Self::Mirrored(mirrored) => {
                MIRROR_CURSORS_LEVEL.max(mirrored.open().map_or(BASE_LEVEL, |it| it.level()))
            }
        }
    }
}
