//! Subscription metadata: creation, updates, deletion, and the index of matching topics.

use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdSet;

use super::{Change, Requester, SettingKey, SettingScope, SettingValue, View};
use crate::cluster::pattern::TopicPattern;
use crate::cluster::subscription::{Delivery, DeliveryPatch, StartFrom, Subscription};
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
        let id = subscription.id.clone();
        for pattern in &subscription.topics {
            match pattern.plain() {
                Some(name) => drop(self.plain.insert((name, id.clone()))),
                None => drop(self.patterned.insert(id.clone())),
            }
        }
        let matching = subscription.topics.iter().flat_map(|pattern| self.topics_matching(pattern));
        subscription.matched = matching.collect();
        for name in &subscription.matched {
            // In place unless an older view shares the list: a restore copies nothing.
            let ids = Arc::make_mut(self.subscribers.entry(name.clone()).or_default());
            if let Err(at) = ids.binary_search(&id) {
                ids.insert(at, id.clone());
            }
        }
        self.expiry.insert(&subscription);
        self.subscriptions.insert(id, Arc::new(subscription));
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

    /// Returns the change that deletes this subscription, but not a later one with the same id.
    /// With `unused_since`, the change applies only if the subscription has not been used after
    /// that time.
    #[must_use]
    pub fn unsubscription(
        &self,
        id: &SubscriptionId,
        unused_since: Option<WallTime>,
        requester: Option<Requester>,
    ) -> Option<Change> {
        let created = self.subscriptions.get(id)?.created;
        Some(Change::Unsubscribe { id: id.clone(), created, unused_since, requester })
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
        self.remove_subscription(&subscription);
        self.remove_settings(&SettingScope::Subscription(id.clone()));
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
        self.remove_subscription(old);
        self.insert_subscription(new);
        // The added topics have no cursors yet (rule S1).
        self.put_setting(started_key(&old.id), None);
    }

    fn create_named_topics(&mut self, requested: RequestedTopics<'_>) {
        for name in requested.patterns.iter().filter_map(TopicPattern::plain) {
            if requested.creatable.is_none_or(|names| names.contains(&name)) {
                let config = self.topic_defaults(&name, None);
                self.create_with_default_routing(&name, &config);
            }
        }
    }

    /// Removes a subscription from the view and its indexes. Its settings stay.
    fn remove_subscription(&mut self, subscription: &Subscription) {
        let id = &subscription.id;
        self.subscriptions.remove(id);
        self.patterned.remove(id);
        self.expiry.remove(subscription);
        for name in subscription.topics.iter().filter_map(TopicPattern::plain) {
            self.plain.remove(&(name, id.clone()));
        }
        for name in &subscription.matched {
            let Some(ids) = self.subscribers.get_mut(name).map(Arc::make_mut) else { continue };
            if let Ok(at) = ids.binary_search(id) {
                ids.remove(at);
            }
            if ids.is_empty() {
                self.subscribers.remove(name);
            }
        }
    }

    pub(super) fn record_uses(&mut self, subscriptions: &[SubscriptionId], at: WallTime) {
        for id in subscriptions {
            self.update_with_expiry(id, |subscription| {
                subscription.used = subscription.used.max(at)
            });
        }
    }

    /// Returns the change that updates this subscription, but not a later one with the same id.
    pub(crate) fn update_of(
        &self,
        id: &SubscriptionId,
        patch: DeliveryPatch,
        at: WallTime,
    ) -> Option<Change> {
        let created = self.subscriptions.get(id)?.created;
        Some(Change::UpdateSubscription { id: id.clone(), created, patch, at })
    }

    pub(super) fn update_subscription(
        &mut self,
        id: &SubscriptionId,
        created: ChangeIndex,
        patch: &DeliveryPatch,
        at: WallTime,
    ) {
        if self.subscriptions.get(id).is_some_and(|existing| existing.created == created) {
            self.update_with_expiry(id, |subscription| {
                subscription.delivery = patch.over(&subscription.delivery);
                subscription.used = subscription.used.max(at);
            });
        }
    }

    /// Changes a subscription's lifetime or last-use time, and updates the expiry index to match.
    fn update_with_expiry(&mut self, id: &SubscriptionId, update: impl FnOnce(&mut Subscription)) {
        if let Some(subscription) = self.subscriptions.get_mut(id) {
            self.expiry.remove(subscription);
            update(Arc::make_mut(subscription));
            self.expiry.insert(subscription);
        }
    }

    /// Whether the metadata records that a client was already told that this subscription has
    /// started (rule S1).
    pub(crate) fn has_started(&self, subscription: &Subscription) -> bool {
        let recorded = self.settings.get(&started_key(&subscription.id));
        recorded.is_some_and(|value| **value == SettingValue::Number(subscription.created.0))
    }

    /// Returns the change that records that a subscription has started; `None` if that is already
    /// recorded, or the cluster's feature level is too low to record it.
    pub(crate) fn record_start(&self, subscription: &Subscription) -> Option<Change> {
        // The value keeps a late change from applying to a re-created subscription.
        let value = SettingValue::Number(subscription.created.0);
        let change = Change::Set { updates: vec![(started_key(&subscription.id), Some(value))] };
        (change.level() <= self.level && !self.has_started(subscription)).then_some(change)
    }

    pub(super) fn modify_subscription(
        &mut self,
        id: &SubscriptionId,
        update: impl FnOnce(&mut Subscription),
    ) {
        if let Some(subscription) = self.subscriptions.get_mut(id) {
            update(Arc::make_mut(subscription));
        }
    }
}

pub(super) fn started_key(id: &SubscriptionId) -> SettingKey {
    let name = "started".parse().expect("a valid name");
    SettingKey { scope: SettingScope::Subscription(id.clone()), name }
}
