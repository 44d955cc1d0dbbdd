//! Keeps subscriptions from expiring while they have a live lease or a waiting pull.

use std::collections::BTreeSet;
use std::time::Duration;

use super::shard::Shard;
use crate::ids::{PartitionId, SubscriptionId};
use crate::machine::{Now, ShardEffect, Time};

/// The interval between reports of such subscriptions; far below the shortest `expires`.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// The timer for these reports.
#[derive(Debug, Default)]
pub(super) struct Keepalive {
    /// Partitions that had leases at some time since the last report.
    pub(super) leasing: BTreeSet<PartitionId>,
    pub(super) due: Option<Time>,
}

impl Shard {
    /// Reports the subscriptions that are in use when the timer is due, and sets it while any are.
    pub(super) fn keep_alive(&mut self, now: Now, effects: &mut Vec<ShardEffect>) {
        if self.keepalive.due.take_if(|due| *due <= now.since_start).is_some() {
            let pulls = self.routes.pulls.values().filter(|pull| !pull.own);
            let mut used: BTreeSet<SubscriptionId> =
                pulls.map(|pull| pull.subscription.clone()).collect();
            self.keepalive.leasing.retain(|id| {
                let partition = self.partitions.get(id).filter(|held| held.has_leases());
                used.extend(partition.into_iter().flat_map(|held| held.lease_holders()).cloned());
                partition.is_some()
            });
            used.iter().for_each(|id| self.report_use(id, now, effects));
        }
        if !self.keepalive.leasing.is_empty() || !self.routes.pulls.is_empty() {
            self.keepalive.due.get_or_insert(now.since_start + KEEPALIVE_INTERVAL);
        }
    }
}
