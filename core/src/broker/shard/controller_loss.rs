//! Keeps a node that may have been replaced from saying that nothing is new (rule R11).
//!
//! Only the controller replaces a leader, and a node that hears from it also gets that change. Such
//! a node reads without any proof, at no cost. A node that has lost the controller cannot tell its
//! own isolation from a lost quorum, under which partitions go on working. So its leaders send
//! empty appends to their idle followers, and each response shows that this follower has no newer
//! leader. These probes write nothing.
//!
//! A replica is *in doubt* once neither the controller nor its whole ISR has answered for
//! `PROOF_AGE_MAX`. It still returns the messages that it has. A fetch, a pull, a watch or a lookup
//! by id that finds none is rejected as not ready, so that its client looks for another leader.

use std::time::Duration;

use super::{InputContext, Shard};
use crate::broker::delivery::ConsumerId;
use crate::ids::PartitionId;
use crate::time::Time;

/// The interval between the rounds of probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

impl Shard {
    /// Records the last contact with a controller that is lost, or with `None` its return.
    pub(super) fn on_controller_lost(&mut self, since: Option<Time>, ctx: &mut InputContext<'_>) {
        self.resources.controller_lost_at = since;
        self.pulls.is_controller_lost = since.is_some();
        self.probe_at = since.map(|_| ctx.now.since_start);
        self.probe_followers_if_due(ctx);
    }

    pub(super) fn probe_followers_if_due(&mut self, ctx: &mut InputContext<'_>) {
        let now = ctx.now.since_start;
        if self.probe_at.is_none_or(|at| at > now) {
            return;
        }
        self.probe_at = Some(now + PROBE_INTERVAL);
        let due = self.partitions.iter().filter(|(_, one)| one.log.needs_probe(now));
        let due: Vec<PartitionId> = due.map(|(id, _)| id).collect();
        for id in due {
            self.with_partition(id, ctx, |partition, ctx| partition.probe_followers(ctx));
        }
    }

    /// Whether this shard leads a partition of the consumer, and may have been replaced there.
    pub(super) fn leads_in_doubt(&self, consumer: &ConsumerId, now: Time) -> bool {
        let lost_at = self.resources.controller_lost_at;
        if lost_at.is_none() {
            return false;
        }
        let Some(subscription) = self.view.subscriptions.get(&consumer.subscription) else {
            return false;
        };
        let node = self.placement.node.0;
        let led = self.view.partitions_of(subscription).filter(|one| one.leader == node);
        led.filter_map(|one| self.partitions.get(one.id))
            .any(|partition| partition.log.is_in_doubt(lost_at, now))
    }
}
