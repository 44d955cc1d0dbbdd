//! Keeps a client's publishes of one key or producer in submission order across retries (rule R8).
//!
//! This layer sits above routing and sees only final responses, so it covers every retry path.
//! Publishes to a partition that this node leads are not retried, and bypass it unless an earlier
//! publish is still unfinished or their key range may be moving.

use std::collections::BTreeMap;

use super::batch::{BatchItems, outcome_at};
use super::{InputContext, Shard};
use crate::broker::log::PublishRequest;
use crate::broker::request::{ReplyTo, Response, Routed, target_of};
use crate::broker::routing::sequencer::{QUEUE_FULL, QueuedMessage};
use crate::broker::routing::{ROUTE_WAIT, TOPIC_WAIT};
use crate::cluster::metadata::View;
use crate::error::Refused;
use crate::ids::{DiskId, PartitionId, RequestId};
use crate::zoo::is_planted;

impl Shard {
    /// Routes a client's message, after earlier messages of its key and producer.
    pub(super) fn publish_in_order(
        &mut self,
        reply: ReplyTo,
        message: PublishRequest,
        ctx: &mut InputContext<'_>,
    ) {
        let may_retry = || self.may_retry(target_of(&self.view, &message), &message);
        if needs_order(&message) && (self.sequencer.blocks(&message) || may_retry()) {
            let arrived = ctx.now.since_start;
            self.sequence(vec![QueuedMessage { reply, submission: message, arrived }], ctx);
        } else {
            self.publish(reply, message, ctx);
        }
    }

    /// Passes the parts of a client's batch that must keep their order to the sequencer, and
    /// returns the other messages.
    ///
    /// The batch is split by leader: messages of one partition stay together, and a failed leader
    /// does not delay the keys of another.
    pub(super) fn sequence_batch(
        &mut self,
        batch: RequestId,
        items: BatchItems,
        routed: &Routed,
        ctx: &mut InputContext<'_>,
    ) -> BatchItems {
        if !items.iter().any(|(_, message)| needs_order(message)) {
            return items;
        }
        let mut parts: BTreeMap<Option<DiskId>, (BatchItems, bool)> = BTreeMap::new();
        for (position, message) in items {
            let partition =
                routed.of(&self.view, position).or_else(|| target_of(&self.view, &message));
            let (part, needs_sequencing) =
                parts.entry(leader_of(partition, &self.view)).or_default();
            *needs_sequencing = *needs_sequencing
                || message.message.is_ordered() && self.may_retry(partition, &message);
            part.push((position, message));
        }
        let mut direct = Vec::new();
        for (part, needs_sequencing) in parts.into_values() {
            if needs_sequencing || part.iter().any(|(_, message)| self.sequencer.blocks(message)) {
                let arrived = ctx.now.since_start;
                let to_queued = |(position, message)| QueuedMessage {
                    reply: ReplyTo::BatchItem(batch, position),
                    submission: message,
                    arrived,
                };
                self.sequence(part.into_iter().map(to_queued).collect(), ctx);
            } else {
                direct.extend(part);
            }
        }
        direct
    }

    /// Passes a group's final response to its clients, and sends the groups that waited for it.
    pub(super) fn on_group_done(
        &mut self,
        id: RequestId,
        response: &Response,
        ctx: &mut InputContext<'_>,
    ) {
        let (replies, unblocked) = self.sequencer.finish(id);
        for (index, reply) in replies.into_iter().enumerate() {
            self.respond(reply, outcome_at(response, index), ctx);
        }
        for id in unblocked {
            self.send_group(id, ctx);
        }
    }

    /// Whether a message for this partition may be retried if it is sent now.
    fn may_retry(&self, partition: Option<PartitionId>, message: &PublishRequest) -> bool {
        leader_of(partition, &self.view) != Some(self.placement.node.0)
            || partition
                .is_some_and(|id| self.partitions.may_move_away(id, &message.topic, &self.view))
    }

    fn sequence(&mut self, messages: Vec<QueuedMessage>, ctx: &mut InputContext<'_>) {
        match self.sequencer.push(messages) {
            Ok(Some(id)) => self.send_group(id, ctx),
            Ok(None) => {}
            Err(messages) => {
                for QueuedMessage { reply, .. } in messages {
                    self.reject(reply, Refused::Overloaded(QUEUE_FULL), ctx);
                }
            }
        }
    }

    /// Sends a group of ordered publishes as one request. Rejects messages that have already waited
    /// for `ROUTE_WAIT`. Retries of the rest end `TOPIC_WAIT + ROUTE_WAIT` after the oldest
    /// arrived, as for a message that waited for its topic.
    fn send_group(&mut self, id: RequestId, ctx: &mut InputContext<'_>) {
        let mut replies = Vec::new();
        let mut messages = Vec::new();
        let mut oldest = ctx.now.since_start;
        for QueuedMessage { reply, submission: message, arrived } in self.sequencer.take(id) {
            if arrived + ROUTE_WAIT <= ctx.now.since_start {
                self.reject(reply, Refused::NotReady, ctx);
            } else {
                oldest = oldest.min(arrived);
                replies.push(reply);
                messages.push(message);
            }
        }
        self.sequencer.mark_sent(id, replies, oldest + TOPIC_WAIT + ROUTE_WAIT);
        let reply = ReplyTo::Group(id);
        match <[PublishRequest; 1]>::try_from(messages) {
            Ok([message]) => self.publish(reply, message, ctx),
            Err(messages) => self.publish_batch(reply, messages, &Routed::default(), ctx),
        }
    }
}

fn leader_of(partition: Option<PartitionId>, view: &View) -> Option<DiskId> {
    Some(view.partitions.get(&partition?)?.leader)
}

fn needs_order(message: &PublishRequest) -> bool {
    message.message.is_ordered() && !is_planted("retries-reordered")
}
