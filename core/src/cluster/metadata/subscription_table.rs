//! The subscriptions, and their indexes by topic and by expiry.

use std::ops::Deref;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::expiry::ExpiryIndex;
use super::{Change, Requester};
use crate::cluster::pattern::TopicPattern;
use crate::cluster::subscription::{DeliveryPatch, Subscription};
use crate::ids::{ChangeIndex, SubscriptionId, TopicName};
use crate::time::WallTime;

/// The subscriptions of a cluster, including its consumer groups. It reads as their map by id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscriptions {
    all: OrdMap<SubscriptionId, Arc<Subscription>>,
    /// The subscriptions of each topic, sorted.
    subscribers: OrdMap<TopicName, Arc<Vec<SubscriptionId>>>,
    /// The subscriptions that name a topic without wildcards, whether or not the topic exists.
    plain: OrdSet<(TopicName, SubscriptionId)>,
    /// The subscriptions that have a wildcard pattern.
    patterned: OrdSet<SubscriptionId>,
    /// The subscriptions that can expire.
    pub(super) expiry: ExpiryIndex,
}

impl Deref for Subscriptions {
    type Target = OrdMap<SubscriptionId, Arc<Subscription>>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

impl Subscriptions {
    /// Returns the sorted subscriptions of each topic that has any.
    #[must_use]
    pub fn by_topic(&self) -> &OrdMap<TopicName, Arc<Vec<SubscriptionId>>> {
        &self.subscribers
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
        let created = self.get(id)?.created;
        Some(Change::Unsubscribe { id: id.clone(), created, unused_since, requester })
    }

    /// Returns the change that updates this subscription, but not a later one with the same id.
    pub(crate) fn update_of(
        &self,
        id: &SubscriptionId,
        patch: DeliveryPatch,
        at: WallTime,
    ) -> Option<Change> {
        let created = self.get(id)?.created;
        Some(Change::UpdateSubscription { id: id.clone(), created, patch, at })
    }

    /// Adds a subscription whose matched topics are filled in.
    pub(super) fn insert(&mut self, subscription: Subscription) {
        let id = subscription.id.clone();
        for pattern in &subscription.topics {
            match pattern.plain() {
                Some(name) => drop(self.plain.insert((name, id.clone()))),
                None => drop(self.patterned.insert(id.clone())),
            }
        }
        for name in &subscription.matched {
            // In place unless an older view shares the list: a restore copies nothing.
            let ids = Arc::make_mut(self.subscribers.entry(name.clone()).or_default());
            if let Err(at) = ids.binary_search(&id) {
                ids.insert(at, id.clone());
            }
        }
        self.expiry.insert(&subscription);
        self.all.insert(id, Arc::new(subscription));
    }

    /// Removes a subscription and its entries in the indexes.
    pub(super) fn remove(&mut self, subscription: &Subscription) {
        let id = &subscription.id;
        self.all.remove(id);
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

    /// Adds a new topic to the subscriptions that match it.
    pub(super) fn match_topic(&mut self, name: &TopicName) {
        let first: SubscriptionId = "-".parse().expect("the smallest valid name");
        let plain = self.plain.range((name.clone(), first)..);
        let plain = plain.take_while(|(topic, _)| topic == name).map(|(_, id)| id);
        let patterned = self.patterned.iter().filter(|id| {
            let held = self.get(*id);
            held.is_some_and(|held| held.topics.iter().any(|pattern| pattern.matches(name)))
        });
        let mut ids: Vec<SubscriptionId> = plain.chain(patterned).cloned().collect();
        ids.sort();
        ids.dedup();
        for id in &ids {
            self.modify(id, |subscription| {
                subscription.matched.insert(name.clone());
            });
        }
        if !ids.is_empty() {
            self.subscribers.insert(name.clone(), Arc::new(ids));
        }
    }

    /// Removes a deleted topic from the subscriptions that matched it.
    pub(super) fn unmatch_topic(&mut self, name: &TopicName) {
        let ids = self.subscribers.remove(name).unwrap_or_default();
        for id in ids.iter() {
            self.modify(id, |subscription| {
                subscription.matched.remove(name);
            });
        }
    }

    pub(super) fn record_uses(&mut self, subscriptions: &[SubscriptionId], at: WallTime) {
        for id in subscriptions {
            self.update_with_expiry(id, |subscription| {
                subscription.used = subscription.used.max(at)
            });
        }
    }

    pub(super) fn update(
        &mut self,
        id: &SubscriptionId,
        created: ChangeIndex,
        patch: &DeliveryPatch,
        at: WallTime,
    ) {
        if self.get(id).is_some_and(|existing| existing.created == created) {
            self.update_with_expiry(id, |subscription| {
                subscription.delivery = patch.over(&subscription.delivery);
                subscription.used = subscription.used.max(at);
            });
        }
    }

    /// Changes a subscription's lifetime or last-use time, and updates the expiry index to match.
    fn update_with_expiry(&mut self, id: &SubscriptionId, update: impl FnOnce(&mut Subscription)) {
        if let Some(subscription) = self.all.get_mut(id) {
            self.expiry.remove(subscription);
            update(Arc::make_mut(subscription));
            self.expiry.insert(subscription);
        }
    }

    fn modify(&mut self, id: &SubscriptionId, update: impl FnOnce(&mut Subscription)) {
        if let Some(subscription) = self.all.get_mut(id) {
            update(Arc::make_mut(subscription));
        }
    }

    /// Checks that the indexes are accurate.
    pub(super) fn check(&self) -> Result<(), String> {
        let mut subscribers: OrdMap<&TopicName, Vec<&SubscriptionId>> = OrdMap::new();
        let mut plain = OrdSet::new();
        let mut patterned = OrdSet::new();
        let mut expiry = ExpiryIndex::default();
        for (id, subscription) in &self.all {
            expiry.insert(subscription);
            for topic in &subscription.matched {
                subscribers.entry(topic).or_default().push(id);
            }
            for pattern in &subscription.topics {
                match pattern.plain() {
                    Some(name) => drop(plain.insert((name, id.clone()))),
                    None => drop(patterned.insert(id.clone())),
                }
            }
        }
        let same = subscribers.len() == self.subscribers.len()
            && subscribers.iter().zip(&self.subscribers).all(|((topic, ids), (held, stored))| {
                *topic == held && ids.iter().copied().eq(stored.iter())
            });
        if same && plain == self.plain && patterned == self.patterned && expiry == self.expiry {
            Ok(())
        } else {
            Err("(7) the subscription indexes do not match the subscriptions".to_owned())
        }
    }
}
