//! Keeps subscriptions from expiring while they have a live lease or a waiting pull.

use std::collections::BTreeSet;
use std::time::Duration;

use super::InputContext;
use super::partitions::Partitions;
use super::pull_state::Pulls;
use super::watchers::Watchers;
use crate::cluster::metadata::View;
use crate::ids::{PartitionId, SubscriptionId};
use crate::time::Time;

/// The interval between reports of subscriptions in use; far below the shortest `expires`.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// The timer for reports of subscriptions in use.
#[derive(Debug, Default)]
pub(super) struct Keepalive {
    /// Partitions that had leases at some time since the last report.
    leasing: BTreeSet<PartitionId>,
    due: Option<Time>,
}

impl Keepalive {
    /// Records that a partition has leases.
    pub(super) fn track(&mut self, partition: PartitionId) {
        self.leasing.insert(partition);
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        self.due
    }

    /// Periodically reports subscriptions with waiting pulls or active leases, so that they do not
    /// expire.
    pub(super) fn report_if_due(
        &mut self,
        partitions: &Partitions,
        pulls: &Pulls,
        watchers: &mut Watchers,
        view: &View,
        ctx: &mut InputContext<'_>,
    ) {
        let now = ctx.now.since_start;
        watchers.sweep_members(now);
        if self.due.take_if(|due| *due <= now).is_some() {
            let mut used: BTreeSet<SubscriptionId> =
                pulls.client_pulls().map(|(_, subscription)| subscription.clone()).collect();
            self.leasing.retain(|&id| {
                let partition = partitions.get(id).filter(|partition| partition.has_leases());
                if let Some(partition) = partition {
                    used.extend(partition.lease_holders().cloned());
                }
                partition.is_some()
            });
            used.iter().for_each(|id| watchers.report_use(id, view, ctx));
        }
        if !self.leasing.is_empty() || !pulls.is_empty() {
            self.due.get_or_insert(now + KEEPALIVE_INTERVAL);
        }
    }
}
