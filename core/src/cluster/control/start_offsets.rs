//! Tracks which partitions have committed a subscription's start offset.
//!
//! Local shards report their own partitions, and the leaders of the others are queried. A committed
//! start offset stays valid across leader changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Control;
use crate::cluster::event::ControlEffect;
use crate::cluster::message::{ControlMessage, START_QUERY_PARTITIONS_MAX, SubscriptionPartitions};
use crate::cluster::metadata::View;
use crate::cluster::subscription::Subscription;
use crate::ids::{ChangeIndex, DiskId, PartitionId, SubscriptionId, TopicName};
use crate::small_limits::Limit;
use crate::time::{Now, Time};

/// The retry interval for start offset requests.
const QUERY_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long another node's start offset request stays pending here. The requester retries sooner
/// than that.
const REMOTE_WAITER_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of remote waiters, each of which is one node and one subscription.
pub(super) const REMOTE_WAITERS_MAX: Limit<usize> = Limit::new(1_024, "start-waiters", &[1, 2]);

/// The partitions that have committed each subscription's start offset. If an id was reused, only
/// its newest subscription is tracked.
#[derive(Debug, Default)]
pub(super) struct CommittedStarts(BTreeMap<SubscriptionId, (ChangeIndex, BTreeSet<PartitionId>)>);

impl CommittedStarts {
    /// Records that partition `at` has committed the subscription's start offset.
    pub(super) fn record(&mut self, id: &SubscriptionId, created: ChangeIndex, at: PartitionId) {
        if !self.0.contains_key(id) {
            self.0.insert(id.clone(), (created, BTreeSet::new()));
        }
        let Some((newest, partitions)) = self.0.get_mut(id) else { return };
        if *newest < created {
            *newest = created;
            *partitions = BTreeSet::new();
        }
        if *newest == created {
            partitions.insert(at);
        }
    }

    /// Returns whether the partition has committed the subscription's start offset.
    pub(super) fn has(&self, subscription: &Subscription, partition: PartitionId) -> bool {
        let matching = self.of(&subscription.id, subscription.created);
        matching.is_some_and(|partitions| partitions.contains(&partition))
    }

    fn of(&self, id: &SubscriptionId, created: ChangeIndex) -> Option<&BTreeSet<PartitionId>> {
        let (newest, partitions) = self.0.get(id)?;
        (*newest == created).then_some(partitions)
    }

    pub(super) fn remove(&mut self, id: &SubscriptionId) {
        self.0.remove(id);
    }

    /// Forgets the partitions of topics that the subscription no longer consumes.
    pub(super) fn retain_consumed(&mut self, id: &SubscriptionId, view: &View) {
        if let (Some((_, partitions)), Some(found)) =
            (self.0.get_mut(id), view.subscriptions.get(id))
        {
            let topic_of = |partition: &PartitionId| Some(&view.partitions.get(partition)?.topic);
            partitions.retain(|one| topic_of(one).is_some_and(|name| found.matched.contains(name)));
        }
    }

    /// Forgets the partitions that a topic has lost between two views. A subscription with a
    /// pattern may outlive any number of topics.
    pub(super) fn remove_deleted(&mut self, name: &TopicName, old: &View, new: &View) {
        let Some(topic) = old.topics.get(name) else { return };
        let Some(subscribers) = old.subscriptions.by_topic().get(name) else { return };
        for id in subscribers.iter() {
            let Some((_, partitions)) = self.0.get_mut(id) else { continue };
            for range in
                topic.partitions.iter().filter(|range| new.partitions.has_deleted(range.partition))
            {
                partitions.remove(&range.partition);
            }
        }
    }

    pub(super) fn retain(&mut self, view: &View) {
        self.0.retain(|id, _| view.subscriptions.contains_key(id));
        for (_, partitions) in self.0.values_mut() {
            partitions.retain(|partition| !view.partitions.has_deleted(*partition));
        }
    }
}

/// Another node's pending request for start offsets.
#[derive(Debug)]
pub(super) struct RemoteWaiter {
    request: SubscriptionPartitions,
    /// The time at which this request expires. By then the requester has retried or given up.
    until: Time,
}

impl Control {
    /// Asks remote partition leaders whether they have committed the start offset, for each pending
    /// subscribe request whose next query is due.
    pub(super) fn query_starts(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        let view = &self.view;
        let committed = &self.committed_starts;
        let me = self.registration.disk;
        for waiting in self.pending_subscribes.values_mut() {
            let Some(found) = view.subscriptions.get(&waiting.subscription) else { continue };
            if waiting.query_at > now.since_start {
                continue;
            }
            waiting.query_at = now.since_start + QUERY_RETRY_INTERVAL;
            let mut missing: BTreeMap<DiskId, Vec<PartitionId>> = BTreeMap::new();
            for partition in view.partitions_of(found) {
                if partition.leader != me && !committed.has(found, partition.id) {
                    missing.entry(partition.leader).or_default().push(partition.id);
                }
            }
            for (to, mut partitions) in missing {
                partitions.sort_unstable();
                partitions.truncate(START_QUERY_PARTITIONS_MAX.applied_to(partitions.len()));
                let request = SubscriptionPartitions {
                    subscription: found.id.clone(),
                    created: found.created,
                    partitions,
                };
                let message = ControlMessage::StartsQuery(request);
                effects.push(ControlEffect::Send { to, run: None, message });
            }
        }
    }

    /// Returns the time of the next start offset query.
    pub(super) fn next_start_query_at(&self) -> Option<Time> {
        let known = |id: &SubscriptionId| self.view.subscriptions.contains_key(id);
        let waiting = self.pending_subscribes.values().filter(|one| known(&one.subscription));
        waiting.map(|one| one.query_at).min()
    }

    /// Handles another node's start offset request. Responds once all listed partitions have
    /// committed, or with a partial result when the node retries.
    pub(super) fn on_starts_request(
        &mut self,
        from: DiskId,
        request: SubscriptionPartitions,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        self.remote_waiters.retain(|_, waiter| waiter.until > now.since_start);
        if request.partitions.len() > START_QUERY_PARTITIONS_MAX.normal() {
            self.ignored += 1;
            return;
        }
        let key = (request.subscription.clone(), from);
        let is_retry = self.remote_waiters.remove(&key).is_some();
        let started = self.started_partitions(&request);
        if started.len() == request.partitions.len() || is_retry && !started.is_empty() {
            send_starts(from, &request, started, effects);
        } else if !REMOTE_WAITERS_MAX.is_reached(self.remote_waiters.len()) {
            let until = now.since_start + REMOTE_WAITER_TIMEOUT;
            self.remote_waiters.insert(key, RemoteWaiter { request, until });
        }
    }

    /// Returns the requested partitions that have committed the start offset.
    fn started_partitions(&self, request: &SubscriptionPartitions) -> Vec<PartitionId> {
        let committed = self.committed_starts.of(&request.subscription, request.created);
        let has = |partition: &PartitionId| {
            committed.is_some_and(|committed| committed.contains(partition))
        };
        request.partitions.iter().copied().filter(has).collect()
    }

    /// Responds to other nodes' start offset requests for a subscription, once all partitions that
    /// they asked about have committed the start offset.
    pub(super) fn notify_remote_waiters(
        &mut self,
        id: &SubscriptionId,
        effects: &mut Vec<ControlEffect>,
    ) {
        let from = (id.clone(), DiskId(0));
        let matching = self.remote_waiters.range(from..).take_while(|((other, _), _)| other == id);
        let mut notified = Vec::new();
        for ((_, node), RemoteWaiter { request, .. }) in matching {
            let started = self.started_partitions(request);
            if started.len() == request.partitions.len() {
                send_starts(*node, request, started, effects);
                notified.push((id.clone(), *node));
            }
        }
        for key in notified {
            self.remote_waiters.remove(&key);
        }
    }

    /// Handles another node's response to a start offset request.
    pub(super) fn on_starts_response(
        &mut self,
        started: SubscriptionPartitions,
        now: Now,
        effects: &mut Vec<ControlEffect>,
    ) {
        let SubscriptionPartitions { subscription, created, partitions } = started;
        let known = self.view.subscriptions.get(&subscription);
        if known.is_none_or(|known| known.created != created) {
            return;
        }
        for partition in partitions {
            self.committed_starts.record(&subscription, created, partition);
        }
        self.complete_subscribes(effects);
        // Immediately query the partitions that did not fit into the last request.
        for waiting in self.pending_subscribes.values_mut() {
            if waiting.subscription == subscription {
                waiting.query_at = now.since_start;
            }
        }
        self.query_starts(now, effects);
    }
}

fn send_starts(
    to: DiskId,
    request: &SubscriptionPartitions,
    partitions: Vec<PartitionId>,
    effects: &mut Vec<ControlEffect>,
) {
    let SubscriptionPartitions { subscription, created, .. } = request.clone();
    let message = ControlMessage::StartsCommitted(SubscriptionPartitions {
        subscription,
        created,
        partitions,
    });
    effects.push(ControlEffect::Send { to, run: None, message });
}
