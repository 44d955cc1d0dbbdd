//! Subscriptions that nobody uses: their use is noted now and then, and they are removed when it
//! has been too long ago.

use std::time::Duration;

use super::Control;
use crate::cluster::event::ControlEffect;
use crate::cluster::metadata::Change;
use crate::ids::SubscriptionId;
use crate::time::Now;

/// The longest pause between two looks for subscriptions that nobody uses.
const SWEEP_INTERVAL_MAX: Duration = Duration::from_secs(3_600);
/// The shortest one.
const SWEEP_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// How many uses are noted in one change.
const NOTED_MAX: usize = 1_000;
/// Into how many parts a subscription's lifetime is divided: so exactly its use is noted.
const LIFETIME_PARTS: u32 = 8;

impl Control {
    /// Looks for unused subscriptions a few times within the shortest lifetime of any.
    pub(super) fn plan_sweep(&mut self) {
        let Some(shortest) = self.view.shortest_lifetime() else {
            self.sweep_at = None;
            return;
        };
        let interval = shortest / LIFETIME_PARTS;
        let interval = interval.clamp(SWEEP_INTERVAL_MIN, SWEEP_INTERVAL_MAX);
        let at = self.now + interval;
        self.sweep_at = Some(self.sweep_at.map_or(at, |before| before.min(at)));
    }

    /// A subscription was used here. Where the metadata say that it was long ago, the next look is
    /// soon: whoever removes what is not used knows them alone.
    pub(super) fn note_use(&mut self, id: SubscriptionId, now: Now) {
        let at = self.clock.at(now);
        let held = self.view.subscriptions.get(&id);
        if held.is_some_and(|held| at.0 > held.used.0 + part(held.delivery.expires)) {
            let soon = self.now + SWEEP_INTERVAL_MIN;
            self.sweep_at = self.sweep_at.map(|before| before.min(soon));
        }
        self.used.insert(id, at);
    }

    /// Notes who was used, and removes whom nobody used for too long.
    pub(super) fn sweep(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        let at = self.clock.at(now);
        // Another node may know of a use that it has not noted yet. Whoever leads removes, but not
        // at once: nobody used anything while nobody led.
        let acts = self.controller.acts(&self.view, now);
        self.removes_since = acts.then(|| self.removes_since.unwrap_or(at));
        let grace = if self.view.nodes.len() > 1 { 2 } else { 0 };
        let view = self.view.clone();
        // Uses that the metadata have recorded need no further attention.
        self.used.retain(|id, at| view.subscriptions.get(id).is_some_and(|held| *at > held.used));
        let used_here = self.used.keys().filter_map(|id| view.subscriptions.get(id));
        let idle = view.expired_by(at).filter(|held| !self.used.contains_key(&held.id));
        let (mut used, mut unused) = (Vec::new(), Vec::new());
        for subscription in used_here.chain(idle) {
            let Some(lifetime) = subscription.delivery.lifetime() else { continue };
            let id = &subscription.id;
            let known = self.used.get(id).copied().unwrap_or(subscription.used);
            let part = part(lifetime);
            if known.0 + lifetime.as_millis() as u64 + grace * part < at.0 {
                if self.removes_since.is_some_and(|since| since.0 + 2 * part <= at.0) {
                    unused.push((id.clone(), known));
                }
            } else if known.0 > subscription.used.0 + part {
                used.push(id.clone());
            }
        }
        for part in used.chunks(NOTED_MAX) {
            let subscriptions = part.to_vec();
            effects.push(ControlEffect::Propose(Change::Used { subscriptions, at }));
        }
        for (id, since) in unused {
            effects.extend(
                self.view.unsubscription(&id, Some(since), None).map(ControlEffect::Propose),
            );
        }
        self.sweep_at = None;
        self.plan_sweep();
    }
}

/// How exactly the use of a subscription of this lifetime is noted, in milliseconds.
fn part(expires: Duration) -> u64 {
    (expires / LIFETIME_PARTS).as_millis() as u64
}
