//! Returns the settings that a request names to their defaults.

use sprawl_core::cluster::metadata::{ClusterDefault, View};
use sprawl_core::cluster::topic::ConfigPatch;
use sprawl_core::ids::TopicName;

use crate::ServiceError;

/// The settings that a request can reset. The partitions and the routing cannot go back.
const RESETTABLE: [&str; 13] = [
    "replication",
    "min_in_sync",
    "durability",
    "retention",
    "retention_bytes",
    "ttl",
    "max_message_bytes",
    "dead_letter_topic",
    "compaction",
    "compression",
    "tier",
    "auto_split",
    "schema",
];

/// The names of the settings that a request resets. A value in the same request takes precedence.
pub(super) struct Reset(Vec<String>);

impl Reset {
    /// Checks that each name is that of a setting with a default.
    pub(super) fn new(names: Vec<String>) -> Result<Self, ServiceError> {
        if let Some(name) = names.iter().find(|name| !RESETTABLE.contains(&name.as_str())) {
            let reason = format!("expected one of {}, got '{name}'", RESETTABLE.join(", "));
            return Err(ServiceError::invalid("reset", reason));
        }
        Ok(Self(names))
    }

    /// Returns the given value of a setting, or else its default if it is reset.
    pub(super) fn resolve<T>(&self, name: &str, given: Option<T>, default: T) -> Option<T> {
        given.or(self.has(name).then_some(default))
    }

    /// Adds the defaults of the reset settings to a patch.
    pub(super) fn complete(
        &self,
        view: &View,
        name: &TopicName,
        given: ConfigPatch,
    ) -> ConfigPatch {
        // The other defaults depend on these two settings.
        let default_replication = view.settings.topic_defaults(name, None).replication;
        let replication = self.resolve("replication", given.replication, default_replication);
        let compaction = self.resolve("compaction", given.compaction, false);
        let given = ConfigPatch { replication, compaction, ..given };
        let config = view.patched_config(name, &given);
        let default =
            view.settings.unstated_config(name, Some(config.replication), config.compaction);
        ConfigPatch {
            partitions: given.partitions,
            replication,
            min_in_sync: self.resolve("min_in_sync", given.min_in_sync, default.min_in_sync),
            durability: self.resolve("durability", given.durability, default.durability),
            retention: self.resolve("retention", given.retention, default.retention),
            retention_bytes: self.resolve(
                "retention_bytes",
                given.retention_bytes,
                default.retention_bytes,
            ),
            ttl: self.resolve("ttl", given.ttl, default.ttl),
            message_bytes_max: self.resolve(
                "max_message_bytes",
                given.message_bytes_max,
                default.message_bytes_max,
            ),
            dead_letter_topic: self.resolve("dead_letter_topic", given.dead_letter_topic, None),
            compaction,
            pinned: self.resolve("tier", given.pinned, default.pinned),
        }
    }

    /// Returns the settings that take the cluster's default, because `given` has no value for them.
    pub(super) fn inherited(&self, given: &ConfigPatch) -> Vec<ClusterDefault> {
        let omitted = [
            (ClusterDefault::MinInSync, given.min_in_sync.is_none()),
            (ClusterDefault::Retention, given.retention.is_none()),
            (ClusterDefault::RetentionBytes, given.retention_bytes.is_none()),
            (ClusterDefault::MessageBytesMax, given.message_bytes_max.is_none()),
        ];
        let mut inherited = Vec::new();
        for (setting, is_omitted) in omitted {
            if is_omitted && self.has(setting.name()) {
                inherited.push(setting);
            }
        }
        inherited
    }

    fn has(&self, name: &str) -> bool {
        self.0.iter().any(|reset| reset == name)
    }
}
