//! Gives new messages to the pull that has waited longest, on whichever node (rule S12).
//!
//! A notification wakes one pull. The queue then watches the source again, which notifies at once
//! if it has more messages. If the oldest pull is on another node, that node gets a turn: the other
//! pulls wait for its poll, because those of this node would always be faster.
//!
//! # S12. New messages go to the pull that has waited longest
//!
//! *Without it:* the consumers on the leader's node win every race, and 1,000 waiting consumers
//! make 668 calls for one message.

use super::pull_state::{PullSource, Pulls};
use super::{InputContext, Shard};
use crate::broker::event::{Message, ShardEffect};
use crate::broker::request::Response;
use crate::ids::{DiskId, RequestId, ShardId, SubscriptionId};

impl Shard {
    /// Watches the sources of a subscription for its queue; with `is_local`, only this node's.
    pub(super) fn watch_sources(
        &mut self,
        subscription: &SubscriptionId,
        is_local: bool,
        ctx: &mut InputContext<'_>,
    ) {
        for source in self.placement.sources_of(subscription, is_local, &self.view) {
            match source {
                PullSource::Shard(shard) => self.watch_shard(subscription, shard, ctx),
                PullSource::Node(node) => self.watch_node(subscription, node, ctx),
            }
        }
    }

    /// Notifies the queues whose subscriptions have messages. Returns `false` if there are none.
    pub(super) fn notify_watchers(&mut self, ctx: &mut InputContext<'_>) -> bool {
        let due = self.watchers.take_due();
        for &(to, id) in &due {
            if to == self.placement.shard {
                self.on_shard_ready(id, to, ctx);
            } else {
                ctx.effects.push(ShardEffect::Send { to, message: Message::Ready { id } });
            }
        }
        !due.is_empty()
    }

    /// Wakes the oldest pull of a queue, because a shard of this node has messages.
    pub(super) fn on_shard_ready(
        &mut self,
        queue: RequestId,
        shard: ShardId,
        ctx: &mut InputContext<'_>,
    ) {
        let Some(subscription) = self.pulls.queues.subscription_of(queue).cloned() else { return };
        if self.pulls.turn_of(&subscription).is_some() {
            // The end of the turn renews the watch.
            return;
        }
        let source = PullSource::Shard(shard);
        let Some((id, peer)) = self.pulls.oldest_idle(&subscription) else {
            return self.fill_polling_pull(&subscription, source, ctx);
        };
        self.on_source_ready(id, source, ctx);
        match peer {
            Some(node) if takes_turns(&subscription) && self.view.nodes.is_up(node) => {
                self.pulls.queues.begin_turn(&subscription, node, ctx.now.since_start);
            }
            // The shard handles this after the poll, so it reports only messages that are left.
            Some(_) | None => self.watch_shard(&subscription, shard, ctx),
        }
    }

    /// Adds a source with messages to the round of the oldest pull, when no pull is idle.
    pub(super) fn fill_polling_pull(
        &mut self,
        subscription: &SubscriptionId,
        source: PullSource,
        ctx: &mut InputContext<'_>,
    ) {
        let queue = self.pulls.queues.get(subscription);
        if let Some(&(_, id)) = queue.and_then(|queue| queue.clients.first()) {
            self.on_source_ready(id, source, ctx);
        }
    }

    /// Handles the end of another node's poll.
    pub(super) fn on_polled_by(
        &mut self,
        subscription: &SubscriptionId,
        node: DiskId,
        ctx: &mut InputContext<'_>,
    ) {
        // A consumer pulls again after its last pull has ended, so the node's watch may stand for a
        // pull that is gone. An empty response makes the node send the current waiting time.
        if takes_turns(subscription)
            && let Some(queue) = self.pulls.queues.get(subscription)
            && queue.clients.len() + queue.peers.len() > 1
            && let Some((&(_, watch), _)) = queue.peers.iter().find(|(_, peer)| **peer == node)
        {
            let step = self.pulls.finish(watch, Response::Available(false));
            self.run_pull_step(watch, step, ctx);
        }
        self.end_turn_of(subscription, node, ctx);
    }

    /// Passes the turn on, if `node` has it.
    pub(super) fn end_turn_of(
        &mut self,
        subscription: &SubscriptionId,
        node: DiskId,
        ctx: &mut InputContext<'_>,
    ) {
        if self.pulls.turn_of(subscription) == Some(node) {
            self.pulls.queues.end_turn(subscription);
            self.watch_sources(subscription, true, ctx);
        }
    }

    /// Passes on the turns of the nodes that have not polled in time.
    pub(super) fn expire_turns(&mut self, ctx: &mut InputContext<'_>) {
        while let Some(subscription) = self.pulls.queues.pop_expired_turn(ctx.now.since_start) {
            self.watch_sources(&subscription, true, ctx);
        }
    }

    fn watch_shard(
        &mut self,
        subscription: &SubscriptionId,
        shard: ShardId,
        ctx: &mut InputContext<'_>,
    ) {
        // A pull that is polling watches all sources again if it finds nothing.
        if self.pulls.oldest_idle(subscription).is_none() {
            return;
        }
        let Some(queue) = self.pulls.queues.get(subscription) else { return };
        let id = queue.id;
        let duration = queue.deadline.since(ctx.now.since_start);
        let subscription = subscription.clone();
        if shard == self.placement.shard {
            self.watchers.add(subscription, (shard, id), duration, ctx.now.since_start);
        } else {
            let message = Message::Watch { id, subscription, duration };
            ctx.effects.push(ShardEffect::Send { to: shard, message });
        }
    }
}

impl Pulls {
    fn turn_of(&self, subscription: &SubscriptionId) -> Option<DiskId> {
        let (node, _) = self.queues.get(subscription)?.turn?;
        Some(node)
    }
}

/// Returns whether nodes take turns. A group member shares its messages with no other consumer.
pub(super) fn takes_turns(subscription: &SubscriptionId) -> bool {
    subscription.split_member().is_none()
}
