//! Tracks which partitions have committed a subscription's start offset.
//!
//! Local shards report their own partitions, and the leaders of the others are queried. A committed
//! start offset stays valid across leader changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Control;
use crate::cluster::event::ControlEffect;
use crate::cluster::message::{BEGUN_MAX, Begun, ControlMessage};
use crate::cluster::metadata::View;
use crate::cluster::subscription::Subscription;
use crate::ids::{ChangeIndex, DiskId, PartitionId, SubscriptionId};
use crate::time::{Now, Time};

/// The retry interval for start offset requests.
const ASK_AGAIN: Duration = Duration::from_millis(100);
/// The time for which a remote waiter is kept. Its node retries sooner than that.
const CURIOUS_WAIT: Duration = Duration::from_secs(1);
/// The maximum number of remote waiters, each of which is one node and one subscription.
pub(super) const CURIOUS_MAX: usize = 1_024;

/// The partitions that have committed each subscription's start offset. If an id was reused, only
/// its newest subscription is tracked.
#[derive(Debug, Default)]
pub(super) struct Fixed(BTreeMap<SubscriptionId, (ChangeIndex, BTreeSet<PartitionId>)>);

impl Fixed {
    /// Records that partition `at` has committed the subscription's start offset.
    pub(super) fn note(&mut self, id: &SubscriptionId, created: ChangeIndex, at: PartitionId) {
        if !self.0.contains_key(id) {
            self.0.insert(id.clone(), (created, BTreeSet::new()));
        }
        let Some((newest, partitions)) = self.0.get_mut(id) else { return };
        if *newest < created {
            (*newest, *partitions) = (created, BTreeSet::new());
        }
        if *newest == created {
            partitions.insert(at);
        }
    }

    /// Returns whether the partition has committed the subscription's start offset.
    pub(super) fn has(&self, subscription: &Subscription, partition: PartitionId) -> bool {
        let of_it = self.of(&subscription.id, subscription.created);
        of_it.is_some_and(|partitions| partitions.contains(&partition))
    }

    fn of(&self, id: &SubscriptionId, created: ChangeIndex) -> Option<&BTreeSet<PartitionId>> {
        let (newest, partitions) = self.0.get(id)?;
        (*newest == created).then_some(partitions)
    }

    pub(super) fn remove(&mut self, id: &SubscriptionId) {
        self.0.remove(id);
    }

    pub(super) fn retain(&mut self, view: &View) {
        self.0.retain(|id, _| view.subscriptions.contains_key(id));
    }
}

/// Another node's pending request for start offsets.
#[derive(Debug)]
pub(super) struct Curious {
    asked: Begun,
    /// The time by which the node has either retried or given up.
    until: Time,
}

impl Control {
    /// Queries the remote partition leaders of each pending subscribe request that is due.
    pub(super) fn ask_begun(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        let (view, fixed, me) = (&self.view, &self.fixed, self.said.disk);
        for waiting in self.subscribing.values_mut() {
            let Some(found) = view.subscriptions.get(&waiting.subscription) else { continue };
            if waiting.ask_at > now.since_start {
                continue;
            }
            waiting.ask_at = now.since_start + ASK_AGAIN;
            let mut missing: BTreeMap<DiskId, Vec<PartitionId>> = BTreeMap::new();
            for partition in view.partitions_of(found) {
                if partition.leader != me && !fixed.has(found, partition.id) {
                    missing.entry(partition.leader).or_default().push(partition.id);
                }
            }
            for (to, mut partitions) in missing {
                partitions.sort_unstable();
                partitions.truncate(BEGUN_MAX);
                let (subscription, created) = (found.id.clone(), found.created);
                let asked = Begun { subscription, created, partitions };
                let message = ControlMessage::AskBegun(asked);
                effects.push(ControlEffect::Send { to, run: None, message });
            }
        }
    }

    /// Returns the time of the next start offset query.
    pub(super) fn next_ask_begun(&self) -> Option<Time> {
        let known = |id: &SubscriptionId| self.view.subscriptions.contains_key(id);
        let waiting = self.subscribing.values().filter(|one| known(&one.subscription));
        waiting.map(|one| one.ask_at).min()
    }

    /// Handles another node's start offset request. Responds once all listed partitions have
    /// committed, or with a partial result when the node retries.
    pub(super) fn asked_begun(
        &mut self,
        from: DiskId,
        asked: Begun,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        self.curious.retain(|_, curious| curious.until > now.since_start);
        if asked.partitions.len() > BEGUN_MAX {
            self.ignored += 1;
            return;
        }
        let key = (asked.subscription.clone(), from);
        let is_repeat = self.curious.remove(&key).is_some();
        let begun = self.begun_of(&asked);
        if begun.len() == asked.partitions.len() || is_repeat && !begun.is_empty() {
            tell(from, &asked, begun, effects);
        } else if self.curious.len() < CURIOUS_MAX {
            let until = now.since_start + CURIOUS_WAIT;
            self.curious.insert(key, Curious { asked, until });
        }
    }

    /// Returns the requested partitions that have committed the start offset.
    fn begun_of(&self, asked: &Begun) -> Vec<PartitionId> {
        let fixed = self.fixed.of(&asked.subscription, asked.created);
        let has = |partition: &PartitionId| fixed.is_some_and(|fixed| fixed.contains(partition));
        asked.partitions.iter().copied().filter(has).collect()
    }

    /// Responds to the remote waiters of a subscription whose partitions have now all committed.
    pub(super) fn tell_curious(&mut self, id: &SubscriptionId, effects: &mut Vec<ControlEffect>) {
        let from = (id.clone(), DiskId(0));
        let of_it = self.curious.range(from..).take_while(|((other, _), _)| other == id);
        let mut told = Vec::new();
        for ((_, node), Curious { asked, .. }) in of_it {
            let begun = self.begun_of(asked);
            if begun.len() == asked.partitions.len() {
                tell(*node, asked, begun, effects);
                told.push((id.clone(), *node));
            }
        }
        for key in told {
            self.curious.remove(&key);
        }
    }

    /// Handles another node's response to a start offset request.
    pub(super) fn begun(&mut self, begun: Begun, now: Now, effects: &mut Vec<ControlEffect>) {
        let Begun { subscription, created, partitions } = begun;
        let known = self.view.subscriptions.get(&subscription);
        if known.is_none_or(|known| known.created != created) {
            return;
        }
        for partition in partitions {
            self.fixed.note(&subscription, created, partition);
        }
        self.answer_subscribed(effects);
        // Immediately query the partitions that did not fit into the last request.
        for waiting in self.subscribing.values_mut() {
            if waiting.subscription == subscription {
                waiting.ask_at = now.since_start;
            }
        }
        self.ask_begun(now, effects);
    }
}

fn tell(to: DiskId, asked: &Begun, partitions: Vec<PartitionId>, effects: &mut Vec<ControlEffect>) {
    let Begun { subscription, created, .. } = asked.clone();
    let message = ControlMessage::Begun(Begun { subscription, created, partitions });
    effects.push(ControlEffect::Send { to, run: None, message });
}
