//! Holds back the dead letters whose route lacks a grant or a quota's budget (rule Z10).
//!
//! Grants are in the view. Budgets are counted by the node's service layer, which regularly takes
//! the usage from each shard, and gives it an allowance for each topic that waits.
//!
//! # Z10. A custom dead-letter target acts as its owner
//!
//! The leader checks the owner's grants before and after it reads a message, and charges the
//! owner's quota. If either fails, the message stays unacknowledged.
//!
//! *Without it:* a team keeps receiving another's failed messages after it has lost `consume`.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::access::Traffic;
use crate::cluster::dead_letter_route::DeadLetterRoute;
use crate::cluster::metadata::View;
use crate::ids::{PartitionId, TopicName};
use crate::time::WallTime;
use crate::zoo::is_planted;

/// The traffic at which each topic stops starting dead letters.
pub type Allowances = BTreeMap<TopicName, Traffic>;
/// The usage of each topic that has sent dead letters under a quota, or waits to.
pub type UsageByTopic = BTreeMap<TopicName, DeadLetterUsage>;

/// The dead letters of one topic since the allowances were last renewed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeadLetterUsage {
    /// Those that were sent, at the stored size of their originals.
    pub sent: Traffic,
    /// Whether further ones wait for an allowance.
    pub is_waiting: bool,
}

/// The partitions of a shard whose dead letters wait. Their messages stay unacknowledged.
#[derive(Debug, Default)]
pub(crate) struct DeadLetterGate {
    /// The partitions that wait for a change of the metadata.
    denied: BTreeSet<PartitionId>,
    /// The partitions that wait for an allowance, with their topics.
    throttled: BTreeMap<PartitionId, TopicName>,
    /// The partitions whose wait may be over.
    released: BTreeSet<PartitionId>,
    allowances: Allowances,
    usage: UsageByTopic,
}

impl DeadLetterGate {
    /// Returns whether a partition may start a dead letter. If not, it is released later.
    pub(crate) fn admit(
        &mut self,
        partition: PartitionId,
        topic: &TopicName,
        view: &View,
        now: WallTime,
    ) -> bool {
        if self.denied.contains(&partition) || self.throttled.contains_key(&partition) {
            return false;
        }
        let Some(route) = DeadLetterRoute::of(view, topic) else { return true };
        if !is_granted(&route, view, now) {
            self.denied.insert(partition);
            return false;
        }
        if is_metered(&route, view) {
            let left = self.allowances.get_mut(topic);
            let Some(left) = left.filter(|left| left.messages > 0 && left.bytes > 0) else {
                self.throttled.insert(partition, topic.clone());
                return false;
            };
            left.messages -= 1;
        }
        true
    }

    /// Counts an admitted dead letter once it has been read. Returns whether it may still be sent,
    /// because the route or its grants may have changed during the read.
    pub(crate) fn confirm(
        &mut self,
        route: &DeadLetterRoute,
        bytes: usize,
        view: &View,
        now: WallTime,
    ) -> bool {
        let is_granted = is_granted(route, view, now);
        if is_granted && is_metered(route, view) {
            let usage = self.usage.entry(route.topic.clone()).or_default();
            usage.sent.messages += 1;
            usage.sent.bytes += bytes as u64;
            if let Some(left) = self.allowances.get_mut(&route.topic) {
                left.bytes = left.bytes.saturating_sub(bytes as u64);
            }
        }
        is_granted
    }

    /// Replaces the allowances, and returns the usage of the previous ones.
    pub(crate) fn renew(&mut self, allowances: Allowances) -> UsageByTopic {
        let mut usage = std::mem::take(&mut self.usage);
        for (partition, topic) in std::mem::take(&mut self.throttled) {
            if allowances.contains_key(&topic) {
                self.released.insert(partition);
            } else {
                usage.entry(topic.clone()).or_default().is_waiting = true;
                self.throttled.insert(partition, topic);
            }
        }
        self.allowances = allowances;
        usage
    }

    /// Releases all partitions, so that the new view decides on them.
    pub(crate) fn on_view(&mut self) {
        self.released.append(&mut self.denied);
        self.released.extend(std::mem::take(&mut self.throttled).into_keys());
        self.allowances.clear();
    }

    pub(crate) fn pop_released(&mut self) -> Option<PartitionId> {
        self.released.pop_first()
    }
}

fn is_granted(route: &DeadLetterRoute, view: &View, now: WallTime) -> bool {
    route.check(view, now).is_ok() || is_planted("dead-letters-outlive-grant")
}

/// Returns whether a quota selects the owner of a route.
fn is_metered(route: &DeadLetterRoute, view: &View) -> bool {
    let identity = route.owner.as_ref().and_then(|owner| owner.identity(view.settings.access()));
    let Some(identity) = identity else { return false };
    view.settings.access().quotas.values().any(|quota| identity.is_selected_by(&quota.principal))
}
