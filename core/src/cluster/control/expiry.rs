//! Subscription expiry: periodically records the use of subscriptions in the metadata, and deletes
//! those that have been idle for too long.

use std::time::Duration;

use super::Control;
use crate::cluster::event::ControlEffect;
use crate::cluster::metadata::Change;
use crate::ids::SubscriptionId;
use crate::small_limits::Limit;
use crate::time::Now;
use crate::zoo::is_planted;

/// The maximum interval between sweeps for expired subscriptions.
const SWEEP_INTERVAL_MAX: Duration = Duration::from_secs(3_600);
/// The minimum interval between sweeps.
const SWEEP_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The maximum number of subscriptions whose last-use time one metadata change updates.
const USES_PER_CHANGE_MAX: Limit<usize> = Limit::new(1_000, "expiry-uses", &[1, 2]);
/// A subscription's last-use time is recorded with a resolution of its lifetime divided by this
/// number.
const LIFETIME_PARTS: u32 = 8;
/// The longest time for which a new controller spares a subscription that has been unused for twice
/// its lifetime.
const OVERDUE_WAIT_MILLIS_MAX: u64 = 6 * 3_600_000;

impl Control {
    /// Schedules the next expiry sweep, so that several sweeps run within the shortest lifetime of
    /// any subscription.
    pub(super) fn schedule_sweep(&mut self) {
        let Some(shortest) = self.view.subscriptions.shortest_lifetime() else {
            self.sweep_at = None;
            return;
        };
        let interval = shortest / LIFETIME_PARTS;
        let interval = interval.clamp(SWEEP_INTERVAL_MIN, SWEEP_INTERVAL_MAX);
        let at = self.now + interval;
        self.sweep_at = Some(self.sweep_at.map_or(at, |before| before.min(at)));
    }

    /// Notes that a subscription was used on this node. Brings the next sweep forward if the
    /// last-use time in the metadata is stale, because the controller expires subscriptions based
    /// on that time.
    pub(super) fn record_use(&mut self, id: SubscriptionId, now: Now) {
        // Before it is registered, a boot has only its own clock. A use that this clock put in the
        // future would be recorded again by every sweep, and keep the subscription alive.
        if !self.is_serving() {
            return;
        }
        let at = self.clock.at(now);
        let subscription = self.view.subscriptions.get(&id);
        if subscription.is_some_and(|subscription| {
            let lifetime = subscription.delivery.lifetime();
            lifetime.is_some_and(|lifetime| at.0 > subscription.used.0 + resolution_ms(lifetime))
        }) {
            let soon = self.now + SWEEP_INTERVAL_MIN;
            self.sweep_at = self.sweep_at.map(|before| before.min(soon));
        }
        self.last_used.insert(id, at);
    }

    /// Proposes metadata changes that update last-use times and delete expired subscriptions.
    pub(super) fn sweep(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        let at = self.clock.at(now);
        // Another node may know of a use that it has not recorded yet. Only the controller deletes,
        // and only after a grace period, because no use can be recorded while there is no Raft
        // leader.
        let is_controller = self.controller.is_active(&self.view, now);
        self.expiring_since = is_controller.then(|| self.expiring_since.unwrap_or(at));
        let grace = if self.view.nodes.len() > 1 { 2 } else { 0 };
        let view = self.view.clone();
        // Uses that the metadata have recorded need no further attention.
        self.last_used
            .retain(|id, at| view.subscriptions.get(id).is_some_and(|held| *at > held.used));
        let used_here = self.last_used.keys().filter_map(|id| view.subscriptions.get(id));
        let idle =
            view.subscriptions.expired_by(at).filter(|held| !self.last_used.contains_key(&held.id));
        let mut used = Vec::new();
        let mut expired = Vec::new();
        for subscription in used_here.chain(idle) {
            let Some(lifetime) = subscription.delivery.lifetime() else { continue };
            let id = &subscription.id;
            let last_used = self.last_used.get(id).copied().unwrap_or(subscription.used);
            let part = resolution_ms(lifetime);
            let is_spared =
                view.has_outdated_expiry(subscription) && !is_planted("expiry-before-migration");
            if !is_spared && last_used.0 + lifetime.as_millis() as u64 + grace * part < at.0 {
                let wait = controller_wait_ms(lifetime, at.0 - last_used.0);
                if self.expiring_since.is_some_and(|since| since.0 + wait <= at.0)
                    && !is_planted("idle-subscriptions-stay")
                {
                    expired.push((id.clone(), last_used));
                }
            } else if last_used.0 > subscription.used.0 + part {
                used.push(id.clone());
            }
        }
        for part in used.chunks(USES_PER_CHANGE_MAX.get()) {
            let subscriptions = part.to_vec();
            effects.push(ControlEffect::Propose(Change::RecordUse { subscriptions, at }));
        }
        for (id, since) in expired {
            effects.extend(
                self.view
                    .subscriptions
                    .unsubscription(&id, Some(since), None)
                    .map(ControlEffect::Propose),
            );
        }
        self.sweep_at = None;
        self.schedule_sweep();
    }
}

/// Returns the time for which a new controller spares an expired subscription, in milliseconds.
fn controller_wait_ms(lifetime: Duration, unused_ms: u64) -> u64 {
    let wait = 2 * resolution_ms(lifetime);
    if Duration::from_millis(unused_ms / 2) < lifetime {
        return wait;
    }
    // With daily restarts, no controller lasts for the full wait.
    wait.min(OVERDUE_WAIT_MILLIS_MAX)
}

/// Returns the resolution of the last-use time for a subscription with this lifetime, in
/// milliseconds.
fn resolution_ms(expires: Duration) -> u64 {
    (expires / LIFETIME_PARTS).as_millis() as u64
}
