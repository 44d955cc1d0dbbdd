//! Keeps a client's publishes of one key or producer in submission order across retries (rule R8).
//!
//! This layer sits above routing and sees only final responses, so it covers every retry path.
//! Publishes to a partition that this node leads are never retried, and bypass it unless an earlier
//! publish is still unfinished.

use std::collections::BTreeMap;

use super::desk::ReplyTo;
use super::replica::Submission;
use super::routing::sequencer::{QUEUE_FULL, Queued};
use super::routing::{ROUTE_WAIT, Routed, TOPIC_WAIT, is_ordered, target_of};
use super::shard::Shard;
use crate::ids::{DiskId, PartitionId, RequestId};
use crate::machine::{Now, Refused, Response, ShardEffect};
use crate::zoo::{Bug, planted};

/// Messages of a batch with their positions in it.
type Items = Vec<(u32, Submission)>;

impl Shard {
    /// Routes a client's message, after earlier messages of its key and producer.
    pub(super) fn publish_in_order(
        &mut self,
        reply: ReplyTo,
        submission: Submission,
        now: Now,
        effects: &mut Vec<ShardEffect>,
    ) {
        let is_local = || self.leader_of(target_of(&self.view, &submission)) == Some(self.node.0);
        if needs_order(&submission) && (self.routes.sequencer.blocks(&submission) || !is_local()) {
            let arrived = now.since_start;
            self.sequence(vec![Queued { reply, submission, arrived }], now, effects);
        } else {
            self.publish(reply, submission, now, effects);
        }
    }

    /// Sequences the parts of a client's batch that need it, and returns the other messages.
    ///
    /// The batch is split by leader: messages of one partition stay together, and a failed leader
    /// does not delay the keys of another.
    pub(super) fn sequence_batch(
        &mut self,
        batch: RequestId,
        items: Items,
        routed: &Routed,
        now: Now,
        effects: &mut Vec<ShardEffect>,
    ) -> Items {
        if !items.iter().any(|(_, item)| needs_order(item)) {
            return items;
        }
        let mut parts: BTreeMap<Option<DiskId>, Items> = BTreeMap::new();
        for (at, item) in items {
            let partition = routed.of(&self.view, at).or_else(|| target_of(&self.view, &item));
            parts.entry(self.leader_of(partition)).or_default().push((at, item));
        }
        let mut direct = Vec::new();
        for (leader, part) in parts {
            let waits = |(_, item): &(u32, Submission)| {
                if leader == Some(self.node.0) {
                    self.routes.sequencer.blocks(item)
                } else {
                    is_ordered(item)
                }
            };
            if part.iter().any(waits) {
                let arrived = now.since_start;
                let queue = |(at, submission)| Queued {
                    reply: ReplyTo::Item(batch, at),
                    submission,
                    arrived,
                };
                self.sequence(part.into_iter().map(queue).collect(), now, effects);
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
        now: Now,
        effects: &mut Vec<ShardEffect>,
    ) {
        let (replies, unblocked) = self.routes.sequencer.finish(id);
        for (at, reply) in replies.into_iter().enumerate() {
            let outcome = if let Response::Batch(outcomes) = response {
                outcomes.get(at).cloned().unwrap_or(Response::Unknown)
            } else {
                response.clone()
            };
            self.bench.desk(now, effects).answer(reply, outcome);
        }
        for id in unblocked {
            self.send_group(id, now, effects);
        }
    }

    fn leader_of(&self, partition: Option<PartitionId>) -> Option<DiskId> {
        Some(self.view.partitions.get(&partition?)?.leader)
    }

    fn sequence(&mut self, messages: Vec<Queued>, now: Now, effects: &mut Vec<ShardEffect>) {
        match self.routes.sequencer.push(messages) {
            Ok(Some(id)) => self.send_group(id, now, effects),
            Ok(None) => {}
            Err(messages) => {
                let mut desk = self.bench.desk(now, effects);
                for Queued { reply, .. } in messages {
                    desk.refuse(reply, Refused::Overloaded(QUEUE_FULL));
                }
            }
        }
    }

    /// Sends a group as one request. Messages that have waited for `ROUTE_WAIT` are rejected, and
    /// the retries of the others end as early as those of a message that waited for its topic.
    fn send_group(&mut self, id: RequestId, now: Now, effects: &mut Vec<ShardEffect>) {
        let (mut replies, mut items) = (Vec::new(), Vec::new());
        let mut oldest = now.since_start;
        for Queued { reply, submission, arrived } in self.routes.sequencer.take(id) {
            if arrived + ROUTE_WAIT <= now.since_start {
                self.bench.desk(now, effects).refuse(reply, Refused::NotReady);
            } else {
                oldest = oldest.min(arrived);
                replies.push(reply);
                items.push(submission);
            }
        }
        self.routes.sequencer.mark_sent(id, replies, oldest + TOPIC_WAIT + ROUTE_WAIT);
        let reply = ReplyTo::Group(id);
        match <[Submission; 1]>::try_from(items) {
            Ok([only]) => self.publish(reply, only, now, effects),
            Err(items) => self.publish_batch(reply, items, &Routed::default(), now, effects),
        }
    }
}

fn needs_order(submission: &Submission) -> bool {
    is_ordered(submission) && !planted(Bug::RetriesReordered)
}
