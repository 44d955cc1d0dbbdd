//! Traffic per partition and subscription, for the metrics history.
//!
//! A shard counts only what has happened since the previous sample, so idle partitions cost
//! nothing. The counts never influence the shard's behaviour.

use std::collections::{BTreeMap, BTreeSet};

use super::status::Backlog;
use crate::ids::{PartitionId, SubscriptionId};

/// Message counts over a period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Messages that the leader appended, counted when they commit.
    pub messages: u64,
    /// The payload bytes of those messages.
    pub bytes: u64,
    /// Deliveries to subscribers, including redeliveries.
    pub deliveries: u64,
    /// Accepted acknowledgements.
    pub acks: u64,
}

impl std::ops::AddAssign for Traffic {
    fn add_assign(&mut self, other: Self) {
        self.messages += other.messages;
        self.bytes += other.bytes;
        self.deliveries += other.deliveries;
        self.acks += other.acks;
    }
}

impl std::ops::SubAssign for Traffic {
    fn sub_assign(&mut self, other: Self) {
        self.messages -= other.messages;
        self.bytes -= other.bytes;
        self.deliveries -= other.deliveries;
        self.acks -= other.acks;
    }
}

/// The work of one or more shards since the previous sample.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    /// The traffic of each active partition, counted at its leader.
    pub partitions: BTreeMap<PartitionId, Traffic>,
    /// The deliveries and acknowledgements of each active subscription.
    pub subscriptions: BTreeMap<SubscriptionId, Traffic>,
    /// The current number of unacknowledged messages of each subscription that has any.
    pub backlogs: BTreeMap<SubscriptionId, u64>,
    /// Bytes of log entries that were received as a follower.
    pub replica_bytes: u64,
}

impl Activity {
    /// Adds the activity of another shard.
    pub fn merge(&mut self, mut other: Self) {
        // A partition belongs to one shard.
        self.partitions.append(&mut other.partitions);
        for (id, traffic) in other.subscriptions {
            *self.subscriptions.entry(id).or_default() += traffic;
        }
        for (id, backlog) in other.backlogs {
            *self.backlogs.entry(id).or_default() += backlog;
        }
        self.replica_bytes += other.replica_bytes;
    }
}

/// Collects a shard's activity. The maps are bounded by the shard's partitions and subscriptions.
#[derive(Debug, Default)]
pub(crate) struct ActivityMeter {
    current: Activity,
    /// The partitions whose backlogs may have changed since the previous sample.
    changed: BTreeSet<PartitionId>,
    /// The share of each partition in `current.backlogs`.
    backlogs: BTreeMap<PartitionId, Vec<Backlog>>,
}

impl ActivityMeter {
    pub(crate) fn on_changed(&mut self, partition: PartitionId) {
        self.changed.insert(partition);
    }

    pub(crate) fn on_published(&mut self, partition: PartitionId, messages: u64, bytes: usize) {
        let traffic = Traffic { messages, bytes: bytes as u64, ..Traffic::default() };
        *self.current.partitions.entry(partition).or_default() += traffic;
    }

    pub(crate) fn on_delivered(&mut self, partition: PartitionId, id: &SubscriptionId, count: u64) {
        self.on_consumed(partition, id, Traffic { deliveries: count, ..Traffic::default() });
    }

    pub(crate) fn on_acknowledged(&mut self, partition: PartitionId, id: &SubscriptionId) {
        self.on_consumed(partition, id, Traffic { acks: 1, ..Traffic::default() });
    }

    /// Counts the messages that a Kafka commit passes. A fetch names no group, so they also stand
    /// for the group's deliveries. Those of the partition are counted at the fetch.
    pub(crate) fn on_committed(&mut self, partition: PartitionId, id: &SubscriptionId, count: u64) {
        self.on_consumed(partition, id, Traffic { acks: count, ..Traffic::default() });
        self.current.subscriptions.entry(id.clone()).or_default().deliveries += count;
    }

    fn on_consumed(&mut self, partition: PartitionId, id: &SubscriptionId, traffic: Traffic) {
        *self.current.partitions.entry(partition).or_default() += traffic;
        *self.current.subscriptions.entry(id.clone()).or_default() += traffic;
    }

    pub(crate) fn on_replicated(&mut self, bytes: usize) {
        self.current.replica_bytes += bytes as u64;
    }

    /// Returns the activity since the previous call. Calls `backlogs_of` for changed partitions.
    pub(crate) fn take(&mut self, backlogs_of: impl Fn(PartitionId) -> Vec<Backlog>) -> Activity {
        let totals = &mut self.current.backlogs;
        for partition in std::mem::take(&mut self.changed) {
            for old in self.backlogs.remove(&partition).into_iter().flatten() {
                totals.entry(old.subscription).and_modify(|total| *total -= old.pending);
            }
            let mut backlogs = backlogs_of(partition);
            backlogs.retain(|backlog| backlog.pending > 0);
            for new in &backlogs {
                *totals.entry(new.subscription.clone()).or_default() += new.pending;
            }
            if !backlogs.is_empty() {
                self.backlogs.insert(partition, backlogs);
            }
        }
        totals.retain(|_, total| *total > 0);
        let next = Activity { backlogs: totals.clone(), ..Activity::default() };
        std::mem::replace(&mut self.current, next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlog_persists_and_only_changed_partitions_are_read() {
        let id: SubscriptionId = "s".parse().expect("a valid name");
        let backlog = |pending| vec![Backlog { subscription: id.clone(), pending, in_flight: 0 }];
        let mut meter = ActivityMeter::default();
        meter.on_published(PartitionId(1), 1, 10);
        meter.on_changed(PartitionId(1));
        meter.on_changed(PartitionId(2));
        let first = meter.take(|partition| backlog(partition.0));
        assert_eq!((first.partitions[&PartitionId(1)].bytes, first.backlogs[&id]), (10, 3));
        let idle = meter.take(|partition| panic!("partition {partition} has not changed"));
        assert_eq!((idle.partitions.len(), idle.backlogs[&id]), (0, 3));
        meter.on_changed(PartitionId(2));
        assert_eq!(meter.take(|_| Vec::new()).backlogs[&id], 1);
        meter.on_changed(PartitionId(1));
        assert_eq!(meter.take(|_| backlog(0)), Activity::default());
    }
}
