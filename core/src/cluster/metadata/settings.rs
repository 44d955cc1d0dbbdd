//! The settings map: replicated values that have no field of their own in the metadata.

use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use super::inheritance::DefaultsChange;
use super::write_mode::WRITE_MODE;
use super::{ClusterDefaults, DeletionRule, View, WriteMode};
use crate::cluster::access::{AccessPolicy, AccessRecord};
use crate::cluster::layout::Layout;
use crate::cluster::placement::Copysets;
use crate::cluster::topic::TopicConfig;
use crate::error::SettingsError;
use crate::ids::{SettingName, SubscriptionId, TopicName};
use crate::level::{GROUPS_LEVEL, SAFE_DEFAULTS_LEVEL, SETTINGS_LEVEL, Versioned};
use crate::limits::{CHANGE_SETTINGS_BYTES_MAX, SETTING_BYTES_MAX, SETTINGS_BYTES_MAX};
use crate::wire;
use crate::zoo::is_planted;

/// The owner of a setting. Deleting a topic or a subscription deletes its settings.
///
/// This is a stored form: append new variants at the end.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum SettingScope {
    /// The whole cluster.
    Cluster,
    /// One topic.
    Topic(TopicName),
    /// One subscription.
    Subscription(SubscriptionId),
}

/// The key of a setting.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SettingKey {
    /// The cluster, topic or subscription that the setting belongs to.
    pub scope: SettingScope,
    /// The name within the scope.
    pub name: SettingName,
}

/// The value of a setting.
///
/// This is a stored form: append new variants at the end.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SettingValue {
    /// A boolean.
    Flag(bool),
    /// An unsigned number.
    Number(u64),
    /// UTF-8 text.
    Text(String),
    /// Opaque bytes.
    Bytes(Bytes),
    /// The routing of a topic.
    Layout(Layout),
    /// A role, user, token or quota.
    Access(Box<AccessRecord>),
    /// A frame with tagged fields; see [`Self::encode`].
    Tagged(Bytes),
}

/// A write to the settings map. A value of `None` removes the key.
pub type SettingUpdate = (SettingKey, Option<SettingValue>);

impl Versioned for SettingValue {
    fn level(&self) -> u32 {
        match self {
            Self::Flag(_) | Self::Number(_) | Self::Text(_) | Self::Bytes(_) => SETTINGS_LEVEL,
            Self::Layout(Layout::Modulo | Layout::Ranges(_)) => GROUPS_LEVEL,
            Self::Layout(Layout::Grown(_)) | Self::Tagged(_) => SAFE_DEFAULTS_LEVEL,
            Self::Access(record) => record.level(),
        }
    }
}

fn size(key: &SettingKey, value: &SettingValue) -> usize {
    wire::length(&(key, value))
}

/// The settings map, with indexes of the settings that are read often.
///
/// It reads as the map itself. Each kind of setting has typed readers, beside its definition.
#[derive(Clone, Default)]
pub struct Settings {
    entries: OrdMap<SettingKey, Arc<SettingValue>>,
    /// The encoded size of `entries`.
    bytes: usize,
    /// The roles, users, tokens and quotas.
    pub(super) access: AccessPolicy,
    /// The setting that holds the layout of each topic that has one.
    pub(super) layouts: OrdMap<TopicName, Arc<SettingValue>>,
    /// The topics that clients cannot write.
    pub(super) write_modes: OrdMap<TopicName, WriteMode>,
    /// The subscriptions that are consumer groups.
    pub(super) groups: OrdSet<SubscriptionId>,
    /// The sets of nodes that hold replicas.
    pub(super) copysets: Arc<Copysets>,
}

impl Deref for Settings {
    type Target = OrdMap<SettingKey, Arc<SettingValue>>;

    fn deref(&self) -> &Self::Target {
        &self.entries
    }
}

impl View {
    /// Checks that the updates can be applied to this view.
    ///
    /// # Errors
    ///
    /// [`SettingsError`] names the first limit or rule that they break.
    pub fn validate_settings(&self, updates: &[SettingUpdate]) -> Result<(), SettingsError> {
        let change_bytes = wire::length(&updates);
        if change_bytes > CHANGE_SETTINGS_BYTES_MAX {
            return Err(SettingsError::ChangeTooLarge(change_bytes));
        }
        // An upper bound: replaced values are not subtracted.
        let mut total = self.settings.bytes;
        for (key, value) in updates {
            if !self.has_scope(&key.scope) {
                return Err(SettingsError::NoOwner(key.name.clone()));
            }
            let Some(value) = value else { continue };
            if size(key, value) > SETTING_BYTES_MAX {
                return Err(SettingsError::ValueTooLarge(key.name.clone()));
            }
            total += size(key, value);
        }
        if total > SETTINGS_BYTES_MAX { Err(SettingsError::Full) } else { Ok(()) }
    }

    /// Applies all updates, or none if they are invalid.
    pub(super) fn apply_settings(&mut self, updates: &[SettingUpdate]) {
        if self.validate_settings(updates).is_err() {
            return;
        }
        let replaced =
            super::defaults::changed_at(updates).map(|at| (self.settings.defaults(), at));
        for (key, value) in updates {
            self.settings.put(key.clone(), value.clone());
        }
        if let Some((old, at)) = replaced {
            DefaultsChange { old, new: self.settings.defaults() }.pass_on(self, at);
        }
    }

    /// Creates a topic together with its settings. Does nothing if the topic exists or the settings
    /// are invalid.
    pub(super) fn create_topic_with_settings(
        &mut self,
        name: &TopicName,
        config: &TopicConfig,
        settings: &[(SettingName, SettingValue)],
        planned_from: Option<&ClusterDefaults>,
    ) {
        if self.topics.contains_key(name) {
            return;
        }
        if settings.is_empty() {
            // Such a topic is created even if the settings map is full.
            self.create_topic(name, config);
            return;
        }
        let update = |(setting, value): &(SettingName, SettingValue)| {
            let scope = SettingScope::Topic(name.clone());
            (SettingKey { scope, name: setting.clone() }, Some(value.clone()))
        };
        let updates: Vec<_> = settings.iter().map(update).collect();
        let mut next = self.clone();
        next.create_topic(name, config);
        if next.validate_settings(&updates).is_ok() {
            next.apply_settings(&updates);
            next.start_inheriting(name);
            if let Some(patch) = planned_from.and_then(|basis| next.missed_defaults(name, basis))
                && !is_planted("creation-keeps-old-defaults")
            {
                next.configure_topic(name, &patch, false);
            }
            *self = next;
        }
    }

    pub(super) fn has_scope(&self, scope: &SettingScope) -> bool {
        match scope {
            SettingScope::Cluster => true,
            SettingScope::Topic(name) => self.topics.contains_key(name),
            SettingScope::Subscription(id) => self.subscriptions.contains_key(id),
        }
    }
}

impl Settings {
    /// Writes or removes one setting, without validation.
    pub fn put(&mut self, key: SettingKey, value: Option<SettingValue>) {
        let is_removal = value.is_none();
        self.index_group(&key, !is_removal);
        self.index_access(&key, value.as_ref());
        if let Some(old) = self.entries.remove(&key) {
            self.bytes -= size(&key, &old);
        }
        if let Some(value) = value {
            self.bytes += size(&key, &value);
            self.entries.insert(key.clone(), Arc::new(value));
        }
        self.index_layout(&key);
        self.index_write_mode(&key);
        self.index_copysets(&key);
        if let SettingScope::Topic(topic) = &key.scope
            && is_removal
            && (key.name == *DeletionRule::UncleanElection.name()
                || key.name.as_str() == WRITE_MODE)
        {
            self.drop_reservations(topic);
        }
    }

    /// Removes the settings of a deleted topic or subscription.
    pub(super) fn remove_scope(&mut self, scope: &SettingScope) {
        let owned = self.of_scope(scope.clone()).map(|(key, _)| key.clone());
        for key in owned.collect::<Vec<_>>() {
            self.put(key, None);
        }
    }

    /// Returns the settings of one owner.
    pub(super) fn of_scope(
        &self,
        scope: SettingScope,
    ) -> impl Iterator<Item = (&SettingKey, &Arc<SettingValue>)> {
        let name = "-".parse().expect("the smallest valid name");
        let from_first = self.range(SettingKey { scope: scope.clone(), name }..);
        from_first.take_while(move |(key, _)| key.scope == scope)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::metadata::{Change, single_node_view};

    fn apply(view: &mut View, change: Change) {
        view.apply(view.version.next(), &change);
        assert_eq!(view.check(), Ok(()));
    }

    fn upgraded() -> View {
        let mut view = single_node_view();
        apply(&mut view, Change::Raise { level: SETTINGS_LEVEL });
        view
    }

    fn flag(scope: SettingScope, name: &str) -> SettingUpdate {
        let name = name.parse().expect("valid setting name");
        (SettingKey { scope, name }, Some(SettingValue::Flag(true)))
    }

    fn create(topic: &str, value: SettingValue) -> Change {
        let name = topic.parse().expect("valid topic name");
        let settings = vec![("option".parse().expect("valid setting name"), value)];
        Change::CreateTopic { name, config: TopicConfig::default(), settings, planned_from: None }
    }

    #[test]
    fn settings_are_ignored_below_their_level() {
        let mut view = single_node_view();
        apply(&mut view, Change::Raise { level: SETTINGS_LEVEL - 1 });
        apply(&mut view, Change::Set { updates: vec![flag(SettingScope::Cluster, "a")] });
        apply(&mut view, create("t", SettingValue::Number(1)));
        assert!(view.settings.is_empty() && view.topics.is_empty());
    }

    #[test]
    fn change_is_applied_atomically() {
        let mut view = upgraded();
        let missing = SettingScope::Topic("missing".parse().expect("a name"));
        let good = flag(SettingScope::Cluster, "a");
        let bad = flag(missing, "b");
        apply(&mut view, Change::Set { updates: vec![good.clone(), bad] });
        apply(
            &mut view,
            Change::Set { updates: vec![good.clone(); CHANGE_SETTINGS_BYTES_MAX / 4] },
        );
        apply(&mut view, create("t", SettingValue::Text("x".repeat(SETTING_BYTES_MAX + 1))));
        assert!(view.settings.is_empty() && view.topics.is_empty());

        apply(&mut view, Change::Set { updates: vec![good.clone()] });
        assert_eq!(view.settings.get(&good.0).map(|value| (**value).clone()), good.1);
        apply(&mut view, Change::Set { updates: vec![(good.0, None)] });
        assert!(view.settings.is_empty() && view.settings.bytes == 0);
    }

    #[test]
    fn settings_are_deleted_with_their_owner() {
        let mut view = upgraded();
        for topic in ["a", "b", "c"] {
            apply(&mut view, create(topic, SettingValue::Number(1)));
        }
        apply(&mut view, create("a", SettingValue::Number(2)));
        assert!(view.settings.values().all(|value| **value == SettingValue::Number(1)));
        let id: SubscriptionId = "s".parse().expect("a name");
        let subscribe = Change::Subscribe {
            id: id.clone(),
            topics: vec!["a".parse().expect("a pattern")],
            from: crate::cluster::subscription::StartFrom::Latest,
            delivery: Box::default(),
            at: Default::default(),
            group: None,
            creatable: None,
        };
        apply(&mut view, subscribe);
        let updates = vec![flag(SettingScope::Subscription(id.clone()), "x")];
        apply(&mut view, Change::Set { updates });
        assert_eq!(view.settings.len(), 4);

        let deletion = view.deletion(&"b".parse().expect("a name"), None).expect("it exists");
        apply(&mut view, deletion);
        let removal = view.subscriptions.unsubscription(&id, None, None).expect("it exists");
        apply(&mut view, removal);
        let left = ["a", "c"].map(|name| SettingScope::Topic(name.parse().expect("a name")));
        assert!(view.settings.keys().map(|key| &key.scope).eq(&left));
    }
}
