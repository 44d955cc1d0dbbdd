//! The shard's part in key range moves: it routes the commands between partitions, and retries the
//! publishes that a move rejects on this node (rule V6).
//!
//! # V6. A publish that meets a move is retried in order
//!
//! The entry shard retries it, and holds the later publishes of its key or producer (R8). A key
//! always enters at the shard of the partition that first had it, so one shard sees all its
//! publishes. In a topic that began with one partition, that shard routes every key. Publishes that
//! are already in the donor's admission queue have no retries, so the move waits for them.
//!
//! *Without it:* a pipelined publish waits for the donor while the next one reaches the receiver.

use std::collections::BTreeSet;

use super::partitions::Partitions;
use super::peer_request::Location;
use super::{InputContext, Shard};
use crate::broker::request::{ReplyTo, Request, Response};
use crate::broker::routing::forwarder::{ForwardPurpose, RetryState};
use crate::cluster::metadata::View;
use crate::ids::{PartitionId, RequestId, TopicName};

/// The way from a shard to the partition of a publish.
#[derive(Clone, Debug)]
pub(super) enum PublishRoute {
    /// The usual way to the leader.
    Direct(Location),
    /// This node leads the partition, but a move may reject the publish, so it needs retries.
    Retried,
}

impl Shard {
    /// Returns the way to the partition `id` of `topic`, for the publish behind `reply`.
    pub(super) fn publish_route(
        &mut self,
        id: PartitionId,
        topic: &TopicName,
        reply: ReplyTo,
    ) -> PublishRoute {
        let location = self.locate(id, reply).unwrap_or(Location::Unknown);
        let is_in_node = matches!(location, Location::Local | Location::Sibling(_));
        if !is_in_node || !self.partitions.may_move_away(id, topic, &self.view) {
            return PublishRoute::Direct(location);
        }
        let origin = if let ReplyTo::BatchItem(batch, _) = reply {
            self.batches.reply_to(batch).unwrap_or(reply)
        } else {
            reply
        };
        match origin {
            ReplyTo::Client(_) | ReplyTo::Group(_) | ReplyTo::DeadLetter(_) | ReplyTo::Discard => {
                PublishRoute::Retried
            }
            // Two shards with different views must not pass a publish back and forth.
            ReplyTo::Shard(..) if location != Location::Local => {
                PublishRoute::Direct(Location::Unknown)
            }
            ReplyTo::Shard(..)
            | ReplyTo::Peer(_)
            | ReplyTo::Forwarded(_)
            | ReplyTo::BatchItem(..)
            | ReplyTo::Pull(_)
            | ReplyTo::Range(_) => PublishRoute::Direct(location),
        }
    }

    /// Registers a publish with the forwarder, and makes its first attempt on this node.
    pub(super) fn serve_with_retries(
        &mut self,
        purpose: ForwardPurpose,
        request: Request,
        retry: RetryState,
        ctx: &mut InputContext<'_>,
    ) {
        let now = ctx.now.since_start;
        let allocate_id = || self.request_ids.allocate();
        match self.forwarder.start(purpose, request.clone(), retry, now, allocate_id) {
            Ok(id) => self.serve(ReplyTo::Forwarded(id), request, ctx),
            Err(rejected) => self.on_forward_done(*rejected, ctx),
        }
    }

    /// Wakes the donors of the topics whose moves have changed since the `old` view.
    pub(super) fn apply_range_changes(&mut self, old: &View, ctx: &mut InputContext<'_>) {
        let view = self.view.clone();
        for topic in view.settings.topics_with_new_layout(&old.settings) {
            let donors: BTreeSet<u32> =
                view.settings.range_moves(topic).iter().map(|it| it.from).collect();
            for donor in donors.into_iter().filter_map(|from| view.partition_number(topic, from)) {
                self.with_partition(donor.id, ctx, |donor, ctx| donor.advance_transfer(ctx));
            }
        }
    }

    /// Routes the commands that partitions have queued. Returns whether there were any.
    pub(super) fn send_range_calls(&mut self, ctx: &mut InputContext<'_>) -> bool {
        let mut has_sent = false;
        while let Some((id, command)) =
            self.resources.range_calls.pop(|at| self.admission.has_dequeued_until(at))
        {
            self.serve(ReplyTo::Range(id), Request::Command(command.into()), ctx);
            has_sent = true;
        }
        has_sent
    }

    /// Passes the response to a command to the partition that sent it.
    pub(super) fn on_range_response(
        &mut self,
        id: RequestId,
        response: &Response,
        ctx: &mut InputContext<'_>,
    ) {
        if let Some(sender) = self.resources.range_calls.finish(id) {
            self.with_partition(sender, ctx, |sender, ctx| {
                sender.on_range_response(id, response, ctx);
            });
        }
    }
}

impl Partitions {
    /// Whether a move may reject a publish that this shard sends to a partition of this node now.
    pub(super) fn may_move_away(&self, id: PartitionId, topic: &TopicName, view: &View) -> bool {
        view.settings.has_moved_ranges(topic)
            && !self.get(id).is_some_and(|local| local.log.keeps_its_range(view))
    }
}
