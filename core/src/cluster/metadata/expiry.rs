//! An index of the subscriptions that can expire, so that finding them takes no scan.

use std::sync::Arc;
use std::time::Duration;

use imbl::OrdSet;

use super::Subscriptions;
use crate::cluster::subscription::Subscription;
use crate::ids::SubscriptionId;
use crate::time::WallTime;

/// An index of the subscriptions that can expire, ordered by lifetime and by expiry time. It is
/// derived from the subscriptions, and not stored in snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ExpiryIndex {
    by_lifetime: OrdSet<(Duration, SubscriptionId)>,
    by_deadline: OrdSet<(WallTime, SubscriptionId)>,
}

impl ExpiryIndex {
    pub(super) fn insert(&mut self, subscription: &Subscription) {
        if let Some((lifetime, deadline)) = keys(subscription) {
            self.by_lifetime.insert((lifetime, subscription.id.clone()));
            self.by_deadline.insert((deadline, subscription.id.clone()));
        }
    }

    pub(super) fn remove(&mut self, subscription: &Subscription) {
        if let Some((lifetime, deadline)) = keys(subscription) {
            self.by_lifetime.remove(&(lifetime, subscription.id.clone()));
            self.by_deadline.remove(&(deadline, subscription.id.clone()));
        }
    }
}

fn keys(subscription: &Subscription) -> Option<(Duration, WallTime)> {
    let lifetime = subscription.delivery.lifetime()?;
    Some((lifetime, WallTime(subscription.used.0.saturating_add(lifetime.as_millis() as u64))))
}

impl Subscriptions {
    /// The shortest lifetime of any subscription; `None` if none can expire.
    pub(crate) fn shortest_lifetime(&self) -> Option<Duration> {
        self.expiry.by_lifetime.get_min().map(|(lifetime, _)| *lifetime)
    }

    /// The subscriptions whose last recorded use is more than their lifetime before `now`.
    pub(crate) fn expired_by(&self, now: WallTime) -> impl Iterator<Item = &Arc<Subscription>> {
        let due = self.expiry.by_deadline.iter().take_while(move |(deadline, _)| *deadline < now);
        due.filter_map(|(_, id)| self.get(id))
    }
}
