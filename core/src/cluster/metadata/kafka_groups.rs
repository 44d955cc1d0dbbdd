//! The groups of Kafka clients, which name no topics in advance. A group gains a topic when one of
//! its members subscribes to it or commits an offset for it.

use super::subscriptions::RequestedTopics;
use super::{SettingKey, SettingScope, SettingValue, Settings, View};
use crate::cluster::group::{GROUP_TOPICS_MAX, GroupConfig};
use crate::cluster::pattern::TopicPattern;
use crate::cluster::subscription::{StartFrom, Subscription};
use crate::ids::{SubscriptionId, TopicName};
use crate::time::WallTime;

impl View {
    /// Creates a group unless the name is taken, and adds those of the topics that exist.
    pub(super) fn extend_group(&mut self, id: &SubscriptionId, topics: &[TopicName], at: WallTime) {
        if !self.subscriptions.contains_key(id) {
            let delivery = self.settings.defaults().group();
            let config = GroupConfig::default();
            let no_topics = RequestedTopics::new(&[], None);
            self.create_group(id, no_topics, StartFrom::Earliest, &delivery, &config, at);
            if self.settings.is_group(id) {
                self.settings.put(kafka_key(id), Some(SettingValue::Flag(true)));
            }
        }
        if !self.settings.is_group(id) {
            return;
        }
        let Some(old) = self.subscriptions.get(id).cloned() else { return };
        let is_new = |name: &&TopicName| {
            self.topics.contains_key(*name) && !name.is_internal() && !old.matched.contains(*name)
        };
        let mut patterns: Vec<TopicPattern> =
            topics.iter().filter(is_new).map(|name| name.clone().into()).collect();
        if patterns.is_empty() {
            return;
        }
        let is_kafka = self.settings.is_kafka_group(id);
        let is_deleted = |pattern: &TopicPattern| {
            is_kafka && pattern.plain().is_some_and(|name| !self.topics.contains_key(&name))
        };
        patterns.extend(old.topics.iter().filter(|pattern| !is_deleted(pattern)).cloned());
        patterns.sort();
        patterns.dedup();
        if patterns.len() <= GROUP_TOPICS_MAX {
            // Any other start would skip messages in the partitions that get no commit.
            let topics = patterns;
            self.replace_subscription(
                &old,
                Subscription { topics, from: StartFrom::Earliest, ..(*old).clone() },
            );
        }
    }
}

impl Settings {
    /// Returns whether a Kafka client created this group.
    #[must_use]
    pub fn is_kafka_group(&self, id: &SubscriptionId) -> bool {
        self.contains_key(&kafka_key(id))
    }
}

fn kafka_key(id: &SubscriptionId) -> SettingKey {
    let name = "kafka".parse().expect("a valid name");
    SettingKey { scope: SettingScope::Subscription(id.clone()), name }
}
