//! Per-subscription state of a shard: the partitions with messages, and the pulls waiting for any.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use super::check_limit;
use super::pull_state::PullSource;
use crate::ids::{PartitionId, RequestId, ShardId, SubscriptionId};
use crate::small_limits::Limit;
use crate::time::Time;

/// The bound on the watchers of one subscription in one shard, which has one per entry shard.
// Only BoundsHold uses the small values: a subscription has at most one watcher from each shard.
const WATCHERS_MAX: Limit<usize> = Limit::new(32_768, "subscription-watchers", &[16, 32]);
/// The minimum interval between two reports that a subscription is in use.
const USE_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The fewest entries at which those of idle group members are removed.
const MEMBER_SWEEP_MIN: Limit<usize> = Limit::new(1_024, "member-sweep", &[1, 4]);
/// The number of a member's pulls after which its empty sources get their turn again.
const EMPTY_SOURCE_PULLS_MAX: u8 = 16;

/// A queue of waiting pulls: its entry shard, and its id there.
pub(super) type WatcherId = (ShardId, RequestId);

/// The watch state of all subscriptions and group members in a shard.
#[derive(Debug, Default)]
pub(super) struct Watchers {
    by_subscription: BTreeMap<SubscriptionId, SubscriptionWatch>,
    /// The number of entries at which those of idle group members are next removed.
    sweep_at: usize,
    /// The watchers to notify at the end of this input.
    due: BTreeSet<WatcherId>,
    /// The partitions whose only replica is too damaged to lead.
    offline: BTreeSet<PartitionId>,
}

#[derive(Debug, Default)]
struct SubscriptionWatch {
    /// The partitions that have deliverable messages.
    available: BTreeSet<PartitionId>,
    /// The partition that served the last poll. The next poll starts after it, so that no partition
    /// starves behind a busy one, or behind one whose next message is corrupt.
    last_polled: PartitionId,
    /// The index of the first source of the last client pull, and of the last peer pull. With one
    /// shared counter, two alternating pullers would each always start at the same source.
    first_sources: [usize; 2],
    /// The sources that had no messages for a group member, and its pulls since they were cleared.
    empty_sources: BTreeSet<PullSource>,
    pulls_since_clear: u8,
    /// The queues to notify, and the expiry of each watch.
    watchers: BTreeMap<WatcherId, Time>,
    /// The time of the last report that the subscription is in use.
    use_reported_at: Option<Time>,
}

impl Watchers {
    /// Records whether a partition has deliverable messages for a subscription.
    pub(super) fn set_available(
        &mut self,
        id: SubscriptionId,
        partition: PartitionId,
        is_available: bool,
        now: Time,
    ) {
        let watch = self.by_subscription.entry(id).or_default();
        if is_available {
            watch.available.insert(partition);
            let watchers = std::mem::take(&mut watch.watchers).into_iter();
            self.due
                .extend(watchers.filter(|&(_, expiry)| expiry > now).map(|(watcher, _)| watcher));
        } else {
            watch.available.remove(&partition);
        }
    }

    pub(super) fn set_offline(&mut self, partition: PartitionId, is_offline: bool) {
        if is_offline {
            self.offline.insert(partition);
        } else {
            self.offline.remove(&partition);
        }
    }

    pub(super) fn offline(&self) -> impl Iterator<Item = PartitionId> {
        self.offline.iter().copied()
    }

    pub(super) fn remove_partition(&mut self, partition: PartitionId) {
        self.offline.remove(&partition);
        for watch in self.by_subscription.values_mut() {
            watch.available.remove(&partition);
        }
    }

    /// Removes the entries of members that have neither messages nor a watcher, whenever the number
    /// of entries has doubled. A shard does not learn that a member has left.
    pub(super) fn sweep_members(&mut self, now: Time) {
        if self.by_subscription.len()
            < self.sweep_at.max(MEMBER_SWEEP_MIN.applied_to(self.by_subscription.len()))
        {
            return;
        }
        self.by_subscription.retain(|id, watch| {
            id.split_member().is_none()
                || !watch.available.is_empty()
                || watch.watchers.values().any(|expiry| *expiry > now)
        });
        self.sweep_at = 2 * self.by_subscription.len();
    }

    pub(super) fn remove_subscription(&mut self, id: &SubscriptionId) {
        self.by_subscription.remove(id);
    }

    /// Returns the index, among `count` sources, at which a new pull starts (round-robin).
    pub(super) fn next_first_source(
        &mut self,
        id: &SubscriptionId,
        is_from_peer: bool,
        count: usize,
    ) -> usize {
        let watch = self.by_subscription.entry(id.clone()).or_default();
        let first = &mut watch.first_sources[usize::from(is_from_peer)];
        *first = (*first + 1) % count;
        *first
    }

    /// Records that a source had no messages for a group member.
    pub(super) fn on_empty_source(&mut self, member: &SubscriptionId, source: PullSource) {
        if let Some(watch) = self.by_subscription.get_mut(member) {
            watch.empty_sources.insert(source);
        }
    }

    /// Moves the sources that recently had no messages for a group member to the end. A member owns
    /// few partitions, so most sources never have any.
    pub(super) fn defer_empty_sources(&mut self, id: &SubscriptionId, sources: &mut [PullSource]) {
        let watch = self.by_subscription.get_mut(id);
        let Some(watch) = watch.filter(|watch| !watch.empty_sources.is_empty()) else { return };
        watch.pulls_since_clear = (watch.pulls_since_clear + 1) % EMPTY_SOURCE_PULLS_MAX;
        if watch.pulls_since_clear == 0 {
            watch.empty_sources.clear();
        }
        sources.sort_by_key(|source| watch.empty_sources.contains(source));
    }

    /// Returns the partitions with deliverable messages, starting after the last one polled.
    pub(super) fn poll_order(&self, id: &SubscriptionId) -> Vec<PartitionId> {
        let Some(watch) = self.by_subscription.get(id) else { return Vec::new() };
        let after = watch.available.range((Bound::Excluded(watch.last_polled), Bound::Unbounded));
        after.chain(watch.available.range(..=watch.last_polled)).copied().collect()
    }

    pub(super) fn set_last_polled(&mut self, id: &SubscriptionId, partition: PartitionId) {
        if let Some(watch) = self.by_subscription.get_mut(id) {
            watch.last_polled = partition;
        }
    }

    /// Returns whether a use report is due. If so, records it as sent.
    pub(super) fn claim_use_report(&mut self, id: &SubscriptionId, now: Time) -> bool {
        let watch = self.by_subscription.entry(id.clone()).or_default();
        let is_due = watch.use_reported_at.is_none_or(|at| now.since(at) >= USE_REPORT_INTERVAL);
        if is_due {
            watch.use_reported_at = Some(now);
        }
        is_due
    }

    /// Registers a watcher for `duration`. It is due at once if messages are already available.
    pub(super) fn add(
        &mut self,
        id: SubscriptionId,
        watcher: WatcherId,
        duration: Duration,
        now: Time,
    ) {
        let watch = self.by_subscription.entry(id).or_default();
        if !watch.available.is_empty() {
            self.due.insert(watcher);
            return;
        }
        // A shard has one queue per subscription, and its watches arrive in order, so any other
        // queue of that shard is gone.
        let (entry_shard, _) = watcher;
        watch.watchers.retain(|&(shard, _), _| shard != entry_shard);
        watch.watchers.insert(watcher, now + duration);
    }

    /// Takes the watchers that must be notified.
    pub(super) fn take_due(&mut self) -> BTreeSet<WatcherId> {
        std::mem::take(&mut self.due)
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let most = self.by_subscription.values().map(|watch| watch.watchers.len()).max();
        check_limit("watchers", most.unwrap_or(0), WATCHERS_MAX.get())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watch_replaces_the_earlier_ones_of_its_shard() {
        let id: SubscriptionId = "billing".parse().expect("a valid name");
        let long = Duration::from_secs(30);
        let mut watchers = Watchers::default();
        let sibling = (ShardId(1), RequestId(0));
        watchers.add(id.clone(), sibling, long, Time(0));
        for queue in (1..).take(WATCHERS_MAX.normal()) {
            watchers.add(id.clone(), (ShardId(0), RequestId(queue)), long, Time(0));
        }
        let latest = (ShardId(0), RequestId(0));
        watchers.add(id.clone(), latest, Duration::from_secs(1), Time(0));
        assert!(watchers.take_due().is_empty(), "a queue that is woken in vain watches again");

        watchers.set_available(id, PartitionId(1), true, Time(0));
        assert_eq!(watchers.take_due(), BTreeSet::from([latest, sibling]));
    }
}
