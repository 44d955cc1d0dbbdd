//! Removes the defaults that earlier releases stored, and that delete data (rule T8).
//!
//! Below [`SAFE_DEFAULTS_LEVEL`], every consumer got an expiry and every topic a retention. Those
//! releases did not record what a client had stated, so a value that equals a default counts as
//! one. That errs towards keeping more.
//!
//! The migration runs when the level rises, and when metadata of a lower level is restored. Until
//! then, this version enforces none of the values that it will remove.
//!
//! *Without it:* a node that was down for a week deletes the rows of its tables
//! in the moment between its start and the rise of the level.

use super::inheritance::mark;
use super::retention::{LIMITS, limit_key, removal_of};
use super::{ClusterDefault, SettingKey, SettingValue, View, WriteMode};
use crate::cluster::subscription::{
    Condition, Delivery, DeliveryPatch, EXPIRES_TEMPORARY, Expires, Subscription,
};
use crate::cluster::topic::{ConfigPatch, TopicConfig};
use crate::ids::{SubscriptionId, TopicName};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::zoo::is_planted;

/// The length of the random part of a generated id.
const GENERATED_DIGITS: usize = 32;

impl View {
    /// Returns a topic's configuration without the limits that the migration has yet to remove.
    #[must_use]
    pub fn migrated_config(&self, name: &TopicName, config: &TopicConfig) -> TopicConfig {
        self.topic_migration(name, config).apply(config)
    }

    /// Returns a consumer's settings without an expiry that the migration has yet to remove.
    #[must_use]
    pub fn migrated_delivery(&self, subscription: &Subscription) -> Delivery {
        let mut delivery = subscription.delivery.clone();
        if self.has_outdated_expiry(subscription) {
            delivery.expires = Expires::Never;
        }
        delivery
    }

    /// Returns whether the migration has yet to remove a consumer's expiry.
    pub(crate) fn has_outdated_expiry(&self, subscription: &Subscription) -> bool {
        if self.level >= SAFE_DEFAULTS_LEVEL {
            return false;
        }
        let Subscription { id, delivery, .. } = subscription;
        let is_built_in = delivery.expires == Expires::After(EXPIRES_TEMPORARY);
        if self.settings.is_group(id) {
            let is_default =
                is_built_in || delivery.expires == self.settings.defaults().group().expires;
            return is_default && !self.settings.is_kafka_group(id);
        }
        let is_of_mqtt = matches!(delivery.filter.key, Some(Condition::Mqtt(_)));
        is_built_in && !is_of_mqtt && !is_generated(id)
    }

    /// Migrates all topics and consumers, unless the level has risen already.
    pub(super) fn migrate_defaults(&mut self) {
        if is_planted("old-defaults-stay") {
            return;
        }
        for topic in self.topics.clone().values() {
            for (key, value) in self.missing_marks(&topic.name) {
                self.settings.put(key, Some(value));
            }
            let patch = self.topic_migration(&topic.name, &topic.config);
            self.configure_topic(&topic.name, &patch, false);
        }
        let never = DeliveryPatch { expires: Some(Expires::Never), ..DeliveryPatch::default() };
        for subscription in self.subscriptions.clone().values() {
            if self.has_outdated_expiry(subscription) {
                let Subscription { id, created, used, .. } = &**subscription;
                self.subscriptions.update(id, *created, &never, *used);
            }
        }
    }

    /// Returns the marks that the migration has yet to give the limits which differ from the
    /// defaults, and so were stated.
    pub(super) fn missing_marks(&self, name: &TopicName) -> Vec<(SettingKey, SettingValue)> {
        let mut marks = Vec::new();
        let Some(topic) = self.topics.get(name) else { return marks };
        // A mirror has the settings of its source.
        let is_own = !name.is_system() && self.settings.write_mode(name) == WriteMode::Writable;
        if self.level >= SAFE_DEFAULTS_LEVEL || !is_own {
            return marks;
        }
        for limit in LIMITS {
            let key = limit_key(name, limit);
            let value = limit.of_topic(&topic.config);
            if value.is_some()
                && !self.settings.has_default_value(&topic.config, limit)
                && !self.settings.contains_key(&key)
            {
                marks.push((key, mark(value)));
            }
        }
        marks
    }

    fn topic_migration(&self, name: &TopicName, config: &TopicConfig) -> ConfigPatch {
        if self.level >= SAFE_DEFAULTS_LEVEL || !self.settings.holds_rows(name, config) {
            return ConfigPatch::default();
        }
        removal_of(|limit: ClusterDefault| {
            self.settings.has_default_value(config, limit)
                && !self.settings.is_stated(name, config, limit)
        })
    }
}

/// Returns whether an id has one of the forms that nodes and `sprawlctl` generate: `RANDOM`, or
/// `private-RANDOM-TAG`.
fn is_generated(id: &SubscriptionId) -> bool {
    let is_random = |part: &str| {
        let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        part.len() == GENERATED_DIGITS && part.bytes().all(is_digit)
    };
    match id.as_str().strip_prefix("private-").and_then(|parts| parts.split_once('-')) {
        Some((random, tag)) => is_random(random) && is_random(tag),
        None => is_random(id.as_str()),
    }
}
