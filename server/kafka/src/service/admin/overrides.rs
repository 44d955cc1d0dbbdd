//! The translation between a topic's Kafka configs and its settings.
//!
//! Each config that a client sets is stored as text in the settings map. Five of them also have a
//! counterpart in [`TopicConfig`]. Other protocols change only the counterpart, so it takes
//! precedence over the text.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::broker::log::PAYLOAD_BYTES_MAX;
use sprawl_core::cluster::metadata::{
    ClusterDefault, ClusterDefaults, DeletionRule, SettingKey, SettingScope, SettingUpdate,
    SettingValue, View,
};
use sprawl_core::cluster::topic::{ConfigPatch, TopicConfig};
use sprawl_core::ids::TopicName;
use sprawl_server_service::topics::topic_settings::{self, LIFETIME};

use super::catalog::{
    self, CLEANUP_POLICY, DEFINITIONS, MAX_MESSAGE_BYTES, MIN_IN_SYNC, RETENTION_BYTES,
    RETENTION_MS, TOMBSTONE_RETENTION, TOMBSTONE_RETENTION_DEFAULT, UNCLEAN_ELECTION,
};
use super::error::AdminError;
use crate::service::topics::CONFIG_SETTING;

const COMPACT: &str = "compact";
const COMPACT_AND_DELETE: &str = "compact,delete";
const DELETE: &str = "delete";
const TRUE: &str = "true";

/// The value of a retention limit that is off.
const UNLIMITED: &str = "-1";

/// A change of one config.
#[derive(Clone, Debug)]
pub(crate) struct ConfigChange {
    pub(crate) name: String,
    pub(crate) edit: ConfigEdit,
}

/// An operation on the value of a config.
#[derive(Clone, Debug)]
pub(crate) enum ConfigEdit {
    Set(String),
    /// Restores the default.
    Delete,
    /// Adds items to a list.
    Append(String),
    /// Removes items from a list.
    Subtract(String),
}

/// Selects how a request treats the configs that it omits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AlterMode {
    /// Resets them to their defaults. Settings that are not Kafka configs are kept.
    Replace,
    /// Keeps them.
    Incremental,
}

/// The configs that are set on a topic, in canonical form.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Overrides(BTreeMap<&'static str, String>);

impl Overrides {
    /// Reads the stored text of a topic's configs.
    pub(super) fn stored(view: &View, topic: &TopicName) -> Self {
        let mut stored = BTreeMap::new();
        for definition in DEFINITIONS {
            let value = view.settings.get(&setting_key(topic, definition.name));
            if let Some(SettingValue::Text(text)) = value.map(|value| &**value) {
                stored.insert(definition.name, text.clone());
            }
        }
        // Earlier releases stored a short time without applying it.
        let millis = |text: &str| text.parse::<u64>().ok();
        if !DeletionRule::ShortTombstones.is_on(&view.settings, topic) {
            stored.retain(|name, text| {
                *name != TOMBSTONE_RETENTION || millis(text) >= millis(TOMBSTONE_RETENTION_DEFAULT)
            });
        }
        // They also stored `true` for unclean elections without applying it.
        if !DeletionRule::UncleanElection.is_on(&view.settings, topic) {
            stored.retain(|name, text| *name != UNCLEAN_ELECTION || text != TRUE);
        }
        Self(stored)
    }

    /// Replaces the stored text with the values of its counterparts.
    pub(super) fn reconcile(mut self, config: &TopicConfig, defaults: &ClusterDefaults) -> Self {
        let both = [COMPACT_AND_DELETE, "delete,compact"]
            .into_iter()
            .find(|it| self.get(CLEANUP_POLICY) == Some(it));
        let deletes =
            config.retention.is_some() || config.retention_bytes.is_some() || both.is_some();
        let policy = match (config.compaction, deletes) {
            (true, true) => both.unwrap_or(COMPACT_AND_DELETE),
            (true, false) => COMPACT,
            (false, false) if self.get(CLEANUP_POLICY) == Some("") => "",
            (false, _) => DELETE,
        };
        self.correct(CLEANUP_POLICY, Some(policy.to_owned()), policy == DELETE);
        let inherited = defaults.topic(Some(config.replication));
        for setting in ClusterDefault::ALL {
            let Some(name) = setting.topic_config() else { continue };
            let is_retention = matches!(name, RETENTION_MS | RETENTION_BYTES);
            // Without `delete`, the stored limits are kept for a later change of the policy.
            if is_retention && !policy.contains(DELETE) {
                continue;
            }
            let value = setting.of_topic(config);
            // A limit outside the supported range reads back as it was set, while it is in effect.
            if self.get(name).is_some_and(|text| limit_in_effect(name, text) == value) {
                continue;
            }
            let text = value.map(|number| number.to_string());
            let text = text.or(is_retention.then(|| UNLIMITED.to_owned()));
            self.correct(name, text, value == setting.of_topic(&inherited));
        }
        self
    }

    /// Returns the value of a config, if it is set.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Validates and applies changes.
    pub(super) fn edit(mut self, changes: &[ConfigChange]) -> Result<Self, AdminError> {
        let mut edited = Vec::new();
        for ConfigChange { name, edit } in changes {
            let definition = catalog::find(name)?;
            if edited.contains(&definition.name) {
                return Err(AdminError::Config(format!("{name} is given more than once")));
            }
            edited.push(definition.name);
            let current = self.get(name).unwrap_or(definition.default);
            let value = match edit {
                ConfigEdit::Set(value) => Some(value.clone()),
                ConfigEdit::Delete => None,
                ConfigEdit::Append(items) => Some(definition.edit_list(current, items, true)?),
                ConfigEdit::Subtract(items) => Some(definition.edit_list(current, items, false)?),
            };
            self.put(definition.name, value.map(|value| definition.parse(&value)).transpose()?);
        }
        let lag = |name| self.get(name).and_then(|text| text.parse::<u64>().ok());
        if let Some((min, max)) = lag("min.compaction.lag.ms").zip(lag("max.compaction.lag.ms"))
            && min > max
        {
            return Err(AdminError::Config(format!(
                "min.compaction.lag.ms is {min}, above max.compaction.lag.ms of {max}"
            )));
        }
        Ok(self)
    }

    /// Returns the patch that gives `config` the counterparts of these configs.
    pub(super) fn patch(
        &self,
        config: &TopicConfig,
        defaults: &ClusterDefaults,
    ) -> Result<ConfigPatch, AdminError> {
        let inherited = defaults.topic(Some(config.replication));
        let policy = self.get(CLEANUP_POLICY).unwrap_or(DELETE);
        let number = |name: &str| self.get(name).and_then(|text| limit_in_effect(name, text));
        let retention = match self.get(RETENTION_MS) {
            Some(_) => number(RETENTION_MS).map(Duration::from_millis),
            None => inherited.retention,
        };
        let retention = retention.filter(|_| policy.contains(DELETE));
        let bytes = match self.get(RETENTION_BYTES) {
            Some(_) => number(RETENTION_BYTES),
            None => inherited.retention_bytes,
        };
        let bytes = if policy.contains(DELETE) { bytes } else { None };
        let message_bytes_max = number(MAX_MESSAGE_BYTES).map(|bytes| bytes as u32);
        let message_bytes_max = message_bytes_max.or(inherited.message_bytes_max);
        let min_in_sync = number(MIN_IN_SYNC).map(|count| u32::try_from(count).unwrap_or(u32::MAX));
        let min_in_sync = changed(config.min_in_sync, min_in_sync.or(inherited.min_in_sync));
        if let Some(count) = min_in_sync.flatten().filter(|count| *count > config.replication) {
            return Err(AdminError::Config(format!(
                "{MIN_IN_SYNC} is {count}, which exceeds the replication factor {}",
                config.replication
            )));
        }
        let mut patch = ConfigPatch {
            min_in_sync,
            retention: changed(config.retention, retention),
            retention_bytes: changed(config.retention_bytes, bytes),
            message_bytes_max: changed(config.message_bytes_max, message_bytes_max),
            compaction: changed(config.compaction, policy.contains(COMPACT)),
            ..ConfigPatch::default()
        };
        // The start of compaction would lift the limits that the patch omits.
        if patch.compaction == Some(true) {
            patch.retention = Some(retention);
            patch.retention_bytes = Some(bytes);
        }
        Ok(patch)
    }

    /// Returns the writes that replace the text in `stored` with these configs.
    pub(super) fn updates(&self, stored: &Self, topic: &TopicName) -> Vec<SettingUpdate> {
        let names = DEFINITIONS.iter().map(|definition| definition.name);
        let differing = names.filter(|name| self.get(name) != stored.get(name));
        let value = |name: &str| self.get(name).map(|text| SettingValue::Text(text.to_owned()));
        let rule = differing.clone().any(|name| name == TOMBSTONE_RETENTION);
        let rule = rule.then(|| DeletionRule::ShortTombstones.turn_on(topic));
        let (key, on) = DeletionRule::UncleanElection.turn_on(topic);
        let is_unclean = self.get(UNCLEAN_ELECTION) == Some(TRUE);
        let was_unclean = stored.get(UNCLEAN_ELECTION) == Some(TRUE);
        let election = match (was_unclean, is_unclean) {
            (false, true) => Some((key, on)),
            (true, false) => Some((key, None)),
            (false, false) | (true, true) => None,
        };
        let texts = differing.map(|name| (setting_key(topic, name), value(name)));
        texts.chain(rule).chain(election).collect()
    }

    /// Returns the writes of the retention limits that are outside the supported range. They must
    /// follow the patch, because applying it stores the values in effect as their text (rule T7).
    pub(super) fn clamped_limits(&self, topic: &TopicName) -> Vec<SettingUpdate> {
        let mut updates = Vec::new();
        for name in [RETENTION_MS, RETENTION_BYTES] {
            if let Some(text) = self.get(name)
                && limit_in_effect(name, text).is_some_and(|limit| limit.to_string() != text)
            {
                updates.push((setting_key(topic, name), Some(SettingValue::Text(text.to_owned()))));
            }
        }
        updates
    }

    /// Sets a config to the value in effect. The default counts as set only if it was stored.
    fn correct(&mut self, name: &'static str, value: Option<String>, is_default: bool) {
        if self.get(name) != value.as_deref() {
            self.put(name, if is_default { None } else { value });
        }
    }

    fn put(&mut self, name: &'static str, value: Option<String>) {
        match value {
            Some(value) => self.0.insert(name, value),
            None => self.0.remove(name),
        };
    }
}

/// Returns the counterpart of a limit, or `None` if it is off. A limit outside the supported range
/// moves to its nearest end.
fn limit_in_effect(name: &str, text: &str) -> Option<u64> {
    // A negative limit does not parse, and so is off.
    let number: u64 = text.parse().ok()?;
    match name {
        RETENTION_MS => {
            let time = Duration::from_millis(number).max(*LIFETIME.start());
            (time <= *LIFETIME.end()).then_some(time.as_millis() as u64)
        }
        RETENTION_BYTES => {
            let (least, most) = topic_settings::RETENTION_BYTES.into_inner();
            Some(number.clamp(least, most))
        }
        MAX_MESSAGE_BYTES => Some(number.min(PAYLOAD_BYTES_MAX as u64)),
        _ => Some(number),
    }
}

fn changed<T: PartialEq>(old: T, new: T) -> Option<T> {
    (old != new).then_some(new)
}

fn setting_key(topic: &TopicName, config: &str) -> SettingKey {
    let name = format!("{CONFIG_SETTING}{config}").parse().expect("a valid name");
    SettingKey { scope: SettingScope::Topic(topic.clone()), name }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The stored text and the settings of a topic.
    type Stored = (Overrides, TopicConfig);

    fn set(value: &str) -> ConfigEdit {
        ConfigEdit::Set(value.to_owned())
    }

    fn alter(topic: Stored, name: &str, edit: ConfigEdit) -> Result<Stored, AdminError> {
        let (text, config) = topic;
        let text = text
            .reconcile(&config, &ClusterDefaults::default())
            .edit(&[ConfigChange { name: name.to_owned(), edit }])?;
        let config = text.patch(&config, &ClusterDefaults::default())?.apply(&config);
        Ok((text, config))
    }

    #[test]
    fn default_topic_has_no_overrides() {
        assert_eq!(
            Overrides::default().reconcile(&TopicConfig::default(), &ClusterDefaults::default()),
            Overrides::default()
        );
    }

    #[test]
    fn compact_policy_suspends_retention() -> Result<(), AdminError> {
        let topic = alter(Stored::default(), RETENTION_MS, set("60000"))?;
        let topic = alter(topic, CLEANUP_POLICY, set(COMPACT))?;
        assert_eq!((topic.1.compaction, topic.1.retention), (true, None));
        let topic = alter(topic, CLEANUP_POLICY, ConfigEdit::Append(DELETE.to_owned()))?;
        assert_eq!((topic.1.compaction, topic.1.retention), (true, Some(Duration::from_secs(60))));
        let topic = alter(topic, CLEANUP_POLICY, ConfigEdit::Subtract(COMPACT.to_owned()))?;
        assert!(!topic.1.compaction);
        Ok(())
    }

    #[test]
    fn limits_move_into_the_supported_range_and_read_back_as_set() -> Result<(), AdminError> {
        let topic = alter(Stored::default(), RETENTION_BYTES, set("1"))?;
        let (text, config) = alter(topic, RETENTION_MS, set(&i64::MAX.to_string()))?;
        assert_eq!((config.retention_bytes, config.retention), (Some(1 << 20), None));
        let described = text.reconcile(&config, &ClusterDefaults::default());
        assert_eq!(described.get(RETENTION_BYTES), Some("1"));
        assert_eq!(described.get(RETENTION_MS), Some("9223372036854775807"));

        let (text, config) = alter((described, config), MAX_MESSAGE_BYTES, set("104857600"))?;
        assert_eq!(config.message_bytes_max, Some(PAYLOAD_BYTES_MAX as u32));
        let changed = TopicConfig { retention_bytes: Some(2 << 20), ..config };
        let described = text.reconcile(&changed, &ClusterDefaults::default());
        assert_eq!(described.get(MAX_MESSAGE_BYTES), Some("104857600"));
        assert_eq!(described.get(RETENTION_BYTES), Some("2097152"));
        Ok(())
    }

    #[test]
    fn every_number_reads_back_as_set() -> Result<(), AdminError> {
        for definition in DEFINITIONS {
            let catalog::ValueType::Integer(min, max) = definition.value_type else { continue };
            let name = definition.name;
            let max = if name == MIN_IN_SYNC { 3 } else { max };
            let numbers = [min, -2, -1, 0, 1, 10, 999, 1_001, 1 << 20, 100 << 20, 1 << 53, max];
            for number in numbers.into_iter().filter(|number| (min..=max).contains(number)) {
                let value = number.to_string();
                let topic = alter(Stored::default(), name, set(&value))?;
                // A change of another config rewrites the stored text from the settings.
                let (text, config) = alter(topic, "preallocate", set("true"))?;
                let described = text.reconcile(&config, &ClusterDefaults::default());
                assert_eq!(described.get(name), Some(value.as_str()), "{name}");
            }
        }
        Ok(())
    }

    #[test]
    fn change_through_another_protocol_takes_precedence() -> Result<(), AdminError> {
        let (text, config) = alter(Stored::default(), RETENTION_MS, set("60000"))?;
        let config = TopicConfig { retention: None, min_in_sync: Some(2), ..config };
        let topic = alter((text, config.clone()), "segment.ms", set("5"))?;
        assert_eq!(topic.1, config);
        Ok(())
    }

    #[test]
    fn invalid_changes_are_rejected() {
        assert!(alter(Stored::default(), MIN_IN_SYNC, set("4")).is_err());
        assert!(alter(Stored::default(), RETENTION_MS, ConfigEdit::Append("1".into())).is_err());
    }

    #[test]
    fn unclean_election_follows_its_config() -> Result<(), AdminError> {
        let topic = "t".parse().expect("a valid name");
        let unset = Overrides::default();
        let (on, _) = alter(Stored::default(), UNCLEAN_ELECTION, set("TRUE"))?;
        let (off, _) = alter(Stored::default(), UNCLEAN_ELECTION, set("false"))?;
        let (key, flag) = DeletionRule::UncleanElection.turn_on(&topic);
        assert!(on.updates(&unset, &topic).contains(&(key.clone(), flag)));
        assert!(off.updates(&on, &topic).contains(&(key.clone(), None)));
        assert!(unset.updates(&on, &topic).contains(&(key, None)));
        Ok(())
    }

    #[test]
    fn empty_policy_keeps_everything() {
        let change = ConfigChange {
            name: CLEANUP_POLICY.to_owned(),
            edit: ConfigEdit::Subtract(DELETE.to_owned()),
        };
        let overrides = Overrides::default().edit(&[change]).expect("valid");
        let before = TopicConfig::default();
        let config =
            overrides.patch(&before, &ClusterDefaults::default()).expect("valid").apply(&before);
        assert_eq!((config.retention, config.compaction), (None, false));
        assert_eq!(
            overrides.reconcile(&config, &ClusterDefaults::default()).get(CLEANUP_POLICY),
            Some("")
        );
    }
}
