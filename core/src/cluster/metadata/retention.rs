//! Tells a retention limit that a client has stated from one that is only a default (rule T7).
//!
//! A compacted topic, and the topic of a source, hold the rows of a table. A row does not become
//! obsolete with age, so these topics have only the limits that were stated. When a topic starts to
//! hold rows, it loses the others.
//!
//! A topic stores all of its settings, so a stated limit has a mark: the text of its Kafka config.
//! The same mark keeps it from following the cluster's defaults.
//!
//! *Without it:* a table of prices forgets each price that has not changed for a week.

use super::inheritance::{config_key, mark};
use super::{ClusterDefault, SettingKey, SettingScope, SettingValue, Settings, View, WriteMode};
use crate::cluster::topic::{ConfigPatch, TopicConfig};
use crate::ids::TopicName;
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::zoo::is_planted;

/// The settings that delete the oldest messages.
pub(super) const LIMITS: [ClusterDefault; 2] =
    [ClusterDefault::Retention, ClusterDefault::RetentionBytes];

impl View {
    /// Returns the configuration that a patch gives a topic, which need not exist.
    #[must_use]
    pub fn patched_config(&self, name: &TopicName, patch: &ConfigPatch) -> TopicConfig {
        let base = match self.topics.get(name) {
            Some(topic) if !is_planted("omitted-settings-reset") => topic.config.clone(),
            Some(_) | None => self.settings.topic_defaults(name, patch.replication),
        };
        self.patch_over(name, patch, base)
    }

    /// Applies a patch to `base`. One that turns compaction on lifts the unstated limits.
    pub(super) fn patch_over(
        &self,
        name: &TopicName,
        patch: &ConfigPatch,
        mut base: TopicConfig,
    ) -> TopicConfig {
        let starts_compaction = patch.compaction == Some(true) && !base.compaction;
        if starts_compaction
            && self.level >= SAFE_DEFAULTS_LEVEL
            && !is_planted("compaction-keeps-default-retention")
        {
            base = self.settings.lifting(name, &base).apply(&base);
        }
        patch.apply(&base)
    }

    /// Marks the limits that an applied patch has stated.
    ///
    /// A patch also names the default when it makes a topic follow that. So a client's own value
    /// that equals the default gets its mark from [`View::own_limits`] instead.
    pub(super) fn mark_stated_limits(&mut self, name: &TopicName, patch: &ConfigPatch) {
        let Some(topic) = self.topics.get(name).cloned() else { return };
        if self.level < SAFE_DEFAULTS_LEVEL || patch.apply(&topic.config) != topic.config {
            return;
        }
        let default = self.settings.topic_defaults(name, None);
        let stated = patch.apply(&default);
        for limit in LIMITS {
            let value = limit.of_topic(&stated);
            if value.is_some() && value != limit.of_topic(&default) {
                self.settings.put(limit_key(name, limit), Some(mark(value)));
            }
        }
    }

    /// Lifts the unstated limits of an existing topic in which a job or source is to keep rows.
    pub(super) fn adopt_for_rows(&mut self, name: &TopicName) {
        let Some(topic) = self.topics.get(name) else { return };
        // A mirror has the settings of its source.
        if self.level >= SAFE_DEFAULTS_LEVEL
            && self.settings.write_mode(name) == WriteMode::Writable
            && !is_planted("source-keeps-default-retention")
        {
            let patch = self.settings.lifting(name, &topic.config);
            self.configure_topic(name, &patch, false);
        }
    }
}

impl Settings {
    /// Returns the settings that a topic has if no client states any, apart from `compaction`.
    #[must_use]
    pub fn unstated_config(
        &self,
        name: &TopicName,
        replication: Option<u32>,
        compaction: bool,
    ) -> TopicConfig {
        let config = TopicConfig { compaction, ..self.topic_defaults(name, replication) };
        if self.holds_rows(name, &config) {
            return TopicConfig { retention: None, retention_bytes: None, ..config };
        }
        config
    }

    /// Returns whether a topic with this configuration holds the rows of a table.
    pub(super) fn holds_rows(&self, name: &TopicName, config: &TopicConfig) -> bool {
        config.compaction || self.contains_key(&source_table_key(name))
    }

    /// Returns whether a client has stated the value that a limit has in `config`.
    pub(super) fn is_stated(
        &self,
        name: &TopicName,
        config: &TopicConfig,
        limit: ClusterDefault,
    ) -> bool {
        // With `compact,delete`, a Kafka client asks for the default limits.
        if let Some(SettingValue::Text(policy)) =
            self.get(&config_key(name, "cleanup.policy")).map(|value| &**value)
            && policy.contains("compact")
            && policy.contains("delete")
        {
            return true;
        }
        let Some(found) = self.get(&limit_key(name, limit)) else { return false };
        // The text differs if it is out of range, or if an earlier release has reset the limit.
        **found == mark(limit.of_topic(config)) || !self.has_default_value(config, limit)
    }

    /// Returns whether a limit equals the cluster's default or the built-in one.
    pub(super) fn has_default_value(&self, config: &TopicConfig, limit: ClusterDefault) -> bool {
        let value = limit.of_topic(config);
        value == self.defaults().get(limit) || value == limit.of_topic(&TopicConfig::default())
    }

    fn lifting(&self, name: &TopicName, config: &TopicConfig) -> ConfigPatch {
        removal_of(|limit| !self.is_stated(name, config, limit))
    }
}

/// Returns the key of the setting that describes the table whose rows a source writes to a topic.
/// It outlasts the connector, as the rows do.
pub(crate) fn source_table_key(topic: &TopicName) -> SettingKey {
    let name = "source.table".parse().expect("a valid setting name");
    SettingKey { scope: SettingScope::Topic(topic.clone()), name }
}

/// Returns the patch that removes the chosen limits.
pub(super) fn removal_of(is_chosen: impl Fn(ClusterDefault) -> bool) -> ConfigPatch {
    ConfigPatch {
        retention: is_chosen(ClusterDefault::Retention).then_some(None),
        retention_bytes: is_chosen(ClusterDefault::RetentionBytes).then_some(None),
        ..ConfigPatch::default()
    }
}

/// Returns the key of the mark of one of the [`LIMITS`].
pub(super) fn limit_key(name: &TopicName, limit: ClusterDefault) -> SettingKey {
    config_key(name, limit.topic_config().expect("each limit has a Kafka config"))
}
