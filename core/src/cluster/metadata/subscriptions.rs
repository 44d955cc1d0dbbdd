//! Subscription metadata: creation, deletion, and the topics that subscriptions match.

use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdSet;

use super::{Change, SettingKey, SettingScope, SettingValue, Settings, View};
use crate::cluster::pattern::TopicPattern;
use crate::cluster::subscription::{Delivery, StartFrom, Subscription};
use crate::ids::{ChangeIndex, SubscriptionId, TopicName};
use crate::level::{SAFE_DEFAULTS_LEVEL, Versioned as _};
use crate::time::WallTime;

/// The topics that a subscription asks for.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestedTopics<'a> {
    patterns: &'a [TopicPattern],
    /// The named topics that may be created; `None` allows all.
    creatable: Option<&'a [TopicName]>,
}

impl<'a> RequestedTopics<'a> {
    pub(super) fn new(patterns: &'a [TopicPattern], creatable: Option<&'a [TopicName]>) -> Self {
        Self { patterns, creatable }
    }
}

impl View {
    pub(super) fn subscribe(
        &mut self,
        id: &SubscriptionId,
        requested: RequestedTopics<'_>,
        from: StartFrom,
        delivery: &Delivery,
        used: WallTime,
    ) {
        if self.subscriptions.contains_key(id) {
            return;
        }
        self.create_named_topics(requested);
        self.subscribe_only(id, requested.patterns, from, delivery, used);
    }

    /// Creates a subscription without creating its topics.
    pub(super) fn subscribe_only(
        &mut self,
        id: &SubscriptionId,
        topics: &[TopicPattern],
        from: StartFrom,
        delivery: &Delivery,
        used: WallTime,
    ) {
        let mut topics = topics.to_vec();
        topics.sort();
        topics.dedup();
        let id = id.clone();
        let created = self.version;
        let delivery = delivery.clone();
        let matched = OrdSet::new();
        self.insert_subscription(Subscription {
            id,
            created,
            topics,
            matched,
            from,
            delivery,
            used,
        });
    }

    /// Adds a subscription to the view and its indexes, and fills in the topics that it matches.
    pub(super) fn insert_subscription(&mut self, mut subscription: Subscription) {
        let matching = subscription.topics.iter().flat_map(|pattern| self.topics_matching(pattern));
        subscription.matched = matching.collect();
        self.subscriptions.insert(subscription);
    }

    /// Returns the existing topics that a pattern matches. Visits only those with its literal
    /// prefix.
    #[must_use]
    pub fn topics_matching(&self, pattern: &TopicPattern) -> Vec<TopicName> {
        if let Some(name) = pattern.plain() {
            return Vec::from_iter(self.topics.contains_key(&name).then_some(name));
        }
        let prefix = pattern.as_str().split(['*', '>']).next().unwrap_or_default();
        let prefix = prefix.trim_end_matches('.');
        let first = prefix.parse::<TopicName>().map_or(Bound::Unbounded, Bound::Included);
        let names = self.topics.range((first, Bound::Unbounded)).map(|(name, _)| name);
        let candidates = names.take_while(|name| name.as_str().starts_with(prefix));
        candidates.filter(|name| pattern.matches(name)).cloned().collect()
    }

    pub(super) fn unsubscribe(
        &mut self,
        id: &SubscriptionId,
        created: ChangeIndex,
        unused_since: Option<WallTime>,
    ) {
        let is_target = |existing: &Arc<Subscription>| {
            // The expiry may have been proposed before the migration (rule T8).
            let can_expire =
                self.level < SAFE_DEFAULTS_LEVEL || existing.delivery.lifetime().is_some();
            existing.created == created
                && unused_since.is_none_or(|since| can_expire && existing.used <= since)
        };
        let Some(subscription) =
            self.subscriptions.get(id).filter(|existing| is_target(existing)).cloned()
        else {
            return;
        };
        self.subscriptions.remove(&subscription);
        self.settings.remove_scope(&SettingScope::Subscription(id.clone()));
    }

    /// Replaces the topics of a subscription, and creates the missing ones without wildcards.
    pub(super) fn replace_topics(&mut self, id: &SubscriptionId, requested: RequestedTopics<'_>) {
        let mut topics = requested.patterns.to_vec();
        topics.sort();
        topics.dedup();
        let found = self.subscriptions.get(id).filter(|found| found.topics != topics);
        let Some(old) = found.cloned() else { return };
        self.create_named_topics(RequestedTopics {
            patterns: &topics,
            creatable: requested.creatable,
        });
        // The subscription may match the new topics.
        let old = self.subscriptions.get(id).cloned().unwrap_or(old);
        self.replace_subscription(&old, Subscription { topics, ..Subscription::clone(&old) });
    }

    /// Replaces a subscription with a version that has other topics.
    pub(super) fn replace_subscription(&mut self, old: &Subscription, new: Subscription) {
        self.subscriptions.remove(old);
        self.insert_subscription(new);
        // The added topics have no cursors yet (rule S1).
        self.settings.put(started_key(&old.id), None);
    }

    fn create_named_topics(&mut self, requested: RequestedTopics<'_>) {
        for name in requested.patterns.iter().filter_map(TopicPattern::plain) {
            if requested.creatable.is_none_or(|names| names.contains(&name)) {
                let config = self.settings.topic_defaults(&name, None);
                self.create_with_default_routing(&name, &config);
            }
        }
    }

    /// Returns the change that records that a subscription has started; `None` if that is already
    /// recorded, or the cluster's feature level is too low to record it.
    pub(crate) fn record_start(&self, subscription: &Subscription) -> Option<Change> {
        // The value keeps a late change from applying to a re-created subscription.
        let value = SettingValue::Number(subscription.created.0);
        let change = Change::Set { updates: vec![(started_key(&subscription.id), Some(value))] };
        (change.level() <= self.level && !self.settings.has_started(subscription)).then_some(change)
    }
}

impl Settings {
    /// Whether the metadata records that a client was already told that this subscription has
    /// started (rule S1).
    pub(crate) fn has_started(&self, subscription: &Subscription) -> bool {
        let recorded = self.get(&started_key(&subscription.id));
        recorded.is_some_and(|value| **value == SettingValue::Number(subscription.created.0))
    }
}

pub(super) fn started_key(id: &SubscriptionId) -> SettingKey {
    let name = "started".parse().expect("a valid name");
    SettingKey { scope: SettingScope::Subscription(id.clone()), name }
}
