//! Consumer group metadata. A group is a subscription that has the setting `group`.

use super::subscriptions::RequestedTopics;
use super::{Change, SettingKey, SettingScope, SettingUpdate, SettingValue, Settings, View};
use crate::cluster::group::{GroupConfig, groups_topic, groups_topic_config};
use crate::cluster::pattern::TopicPattern;
use crate::cluster::subscription::{Delivery, DeliveryPatch, StartFrom};
use crate::error::SettingsError;
use crate::ids::{ChangeIndex, SubscriptionId, TopicName};
use crate::level::{GROUPS_LEVEL, SAFE_DEFAULTS_LEVEL};
use crate::time::WallTime;
use crate::wire;

/// The name of the subscription setting that holds the encoded [`GroupConfig`].
const GROUP_SETTING: &str = "group";

impl View {
    /// Returns the number of topics, without the internal ones.
    #[must_use]
    pub fn public_topic_count(&self) -> usize {
        let first: TopicName = "_sys.-".parse().expect("the smallest internal name");
        let internal = self.topics.range(first..).take_while(|(name, _)| name.is_internal());
        self.topics.len() - internal.count()
    }

    /// Checks that the settings map has room for a group's settings.
    pub(crate) fn validate_group(&self, config: &GroupConfig) -> Result<(), SettingsError> {
        // The group may not exist yet, and the cluster scope always does.
        self.validate_settings(&[config_update(SettingScope::Cluster, config, self.level)])
    }

    /// Returns the change that configures this group, but not a later one with the same id.
    pub(crate) fn group_update(
        &self,
        id: &SubscriptionId,
        topics: Vec<TopicPattern>,
        delivery: DeliveryPatch,
        config: GroupConfig,
        at: WallTime,
    ) -> Option<Change> {
        if !self.settings.is_group(id) {
            return None;
        }
        let created = self.subscriptions.get(id)?.created;
        Some(Change::ConfigureGroup {
            id: id.clone(),
            created,
            topics,
            delivery: Box::new(delivery),
            config,
            at,
            creatable: None,
        })
    }

    pub(super) fn create_group(
        &mut self,
        id: &SubscriptionId,
        topics: RequestedTopics<'_>,
        from: StartFrom,
        delivery: &Delivery,
        config: &GroupConfig,
        at: WallTime,
    ) {
        if !self.subscriptions.contains_key(id) && self.validate_group(config).is_ok() {
            self.subscribe(id, topics, from, delivery, at);
            self.settings.put_group_config(id, config, self.level);
        }
    }

    pub(super) fn configure_group(
        &mut self,
        id: &SubscriptionId,
        created: ChangeIndex,
        topics: RequestedTopics<'_>,
        delivery: &DeliveryPatch,
        config: &GroupConfig,
        at: WallTime,
    ) {
        let is_target = self.subscriptions.get(id).is_some_and(|found| found.created == created);
        if is_target && self.settings.is_group(id) && self.validate_group(config).is_ok() {
            self.subscriptions.update(id, created, delivery, at);
            self.replace_topics(id, topics);
            self.settings.put_group_config(id, config, self.level);
        }
    }

    /// Creates the coordinators' topic once there is a group, whether created or restored.
    pub(super) fn ensure_groups_topic(&mut self) {
        if !self.settings.groups.is_empty() && self.level >= GROUPS_LEVEL {
            self.create_topic(&groups_topic(), &groups_topic_config());
        }
    }
}

impl Settings {
    /// Returns the settings of a consumer group; `None` for a plain or missing subscription.
    #[must_use]
    pub fn group(&self, id: &SubscriptionId) -> Option<GroupConfig> {
        let key = config_key(SettingScope::Subscription(id.clone()));
        self.get(&key)?.decode_bare()
    }

    /// Returns whether `id` names a consumer group. It does not allocate.
    #[must_use]
    pub fn is_group(&self, id: &SubscriptionId) -> bool {
        self.groups.contains(id)
    }

    /// Returns the ids of the consumer groups, sorted.
    pub fn groups(&self) -> impl Iterator<Item = &SubscriptionId> {
        self.groups.iter()
    }

    fn put_group_config(&mut self, id: &SubscriptionId, config: &GroupConfig, level: u32) {
        let (key, value) = config_update(SettingScope::Subscription(id.clone()), config, level);
        self.put(key, value);
    }

    /// Updates the index of groups for a setting that is written or removed.
    pub(super) fn index_group(&mut self, key: &SettingKey, is_set: bool) {
        if let SettingScope::Subscription(id) = &key.scope
            && key.name.as_str() == GROUP_SETTING
        {
            if is_set {
                self.groups.insert(id.clone());
            } else {
                self.groups.remove(id);
            }
        }
    }
}

fn config_key(scope: SettingScope) -> SettingKey {
    SettingKey { scope, name: GROUP_SETTING.parse().expect("a valid name") }
}

/// Every node encodes this value when it applies a change, so it is never deflated.
fn config_update(scope: SettingScope, config: &GroupConfig, level: u32) -> SettingUpdate {
    let form = if level < SAFE_DEFAULTS_LEVEL { SettingValue::Bytes } else { SettingValue::Tagged };
    (config_key(scope), Some(form(wire::encode_at(level, config).into())))
}
