//! The path of a publish: routing to its partition, admission control, and the append.
//!
//! The partition's leader is in this shard, in another shard of this node, or on another node. Only
//! the leader's shard admits the message. It appends at once while its admission window is open,
//! and otherwise queues the message until writes complete. A queued message is not in the log, so
//! it can be rejected safely when the queue is full or it has waited too long.

use std::collections::BTreeMap;

use super::peer_request::Location;
use super::ranges::PublishRoute;
use super::sibling::SiblingPurpose;
use super::{InputContext, Shard};
use crate::broker::admission::QueuedAppends;
use crate::broker::append::Append;
use crate::broker::command::AppendBatch;
use crate::broker::context::Context;
use crate::broker::log::PublishRequest;
use crate::broker::request::{ReplyTo, Request, target_of};
use crate::broker::routing::ROUTE_WAIT;
use crate::broker::routing::forwarder::{ForwardPurpose, RetryState};
use crate::error::Refused;
use crate::ids::{PartitionId, Source};
use crate::state_machine::DiskSpace;

impl Shard {
    /// Routes one message to the leader of its partition.
    pub(super) fn publish(
        &mut self,
        reply: ReplyTo,
        message: PublishRequest,
        ctx: &mut InputContext<'_>,
    ) {
        let Some(id) = target_of(&self.view, &message) else {
            return self.await_topic(reply, message, ctx);
        };
        let PublishRoute::Direct(location) = self.publish_route(id, &message.topic, reply) else {
            // This node leads the partition, but a move of its key range may reject the message. It
            // then needs retries, like a message that is forwarded to another node.
            let now = ctx.now.since_start;
            let retry = self.retry_state(reply, ROUTE_WAIT, now).unwrap_or(RetryState::new(now));
            let purpose = ForwardPurpose::Whole(reply);
            let request = Request::Publish(message);
            return self.serve_with_retries(purpose, request, retry, ctx);
        };
        match location {
            Location::Local => self.admit(id, vec![Append::of_publish(reply, message)], ctx),
            Location::Sibling(shard) => {
                let purpose = SiblingPurpose::Whole(reply);
                self.forward_to_sibling(shard, purpose, Request::Publish(message), ctx);
            }
            Location::Remote(leader) => {
                self.forward_to_leader(reply, Request::Publish(message), leader, ctx);
            }
            Location::Unknown => self.reject(reply, Refused::NotReady, ctx),
        }
    }

    /// Like `admit`, for an atomic batch that has yet to be validated.
    pub(super) fn admit_batch(
        &mut self,
        partition: PartitionId,
        reply: ReplyTo,
        batch: AppendBatch,
        ctx: &mut InputContext<'_>,
    ) {
        match batch.validate() {
            Ok(()) => self.admit(partition, vec![Append::of_batch(reply, batch)], ctx),
            Err(error) => self.reject(reply, Refused::Append(error), ctx),
        }
    }

    /// Passes appends to a local partition, or adds them to the admission queue. A full disk
    /// rejects them immediately.
    pub(super) fn admit(
        &mut self,
        partition: PartitionId,
        appends: Vec<Append>,
        ctx: &mut InputContext<'_>,
    ) {
        let in_flight = self.resources.budget.in_flight;
        let has_room = self.partitions.has_room(partition, &self.resources);
        if has_room && self.admission.is_open_to(partition, in_flight)
            || self.resources.disk == DiskSpace::Full
            || !self.partitions.contains(partition)
        {
            return self.append(partition, appends, ctx);
        }

        // The queue is fair to clients, and the single publishes of several may have been merged.
        let mut by_client: BTreeMap<Source, Vec<Append>> = BTreeMap::new();
        for append in appends {
            by_client.entry(append.source).or_default().push(append);
        }
        for (source, appends) in by_client {
            if source == Source::NODE {
                self.append(partition, appends, ctx);
                continue;
            }
            let queued = QueuedAppends { partition, appends };
            self.resources.counters.queued += queued.count();
            if let Err((queued, error)) = self.admission.enqueue(queued, in_flight, ctx.now) {
                shed(queued, &error, &mut self.resources.context(ctx.now, ctx.effects));
            }
        }
    }

    /// Appends queued publishes in fair-share order, while the window and their partitions allow.
    pub(super) fn drain_admission(&mut self, ctx: &mut InputContext<'_>) {
        let budget = &self.resources.budget;
        self.admission.observe(ctx.now, budget.submitted, budget.in_flight);
        while let Some(QueuedAppends { partition, appends }) =
            self.admission.next(self.resources.budget.in_flight, |id| {
                self.partitions.has_room(id, &self.resources)
            })
        {
            self.append(partition, appends, ctx);
        }
    }

    /// Rejects publishes that have been in the admission queue for too long.
    pub(super) fn shed_expired(&mut self, ctx: &mut InputContext<'_>) {
        while let Some((queued, error)) = self.admission.pop_expired(ctx.now.since_start) {
            shed(queued, &error, &mut self.resources.context(ctx.now, ctx.effects));
        }
    }

    /// Publishes an event if the load level has changed.
    pub(super) fn publish_load_event(&mut self, ctx: &mut InputContext<'_>) {
        if let Some(event) = self.admission.announce(ctx.now) {
            self.publish(ReplyTo::Discard, event, ctx);
        }
    }

    fn append(&mut self, id: PartitionId, appends: Vec<Append>, ctx: &mut InputContext<'_>) {
        if self.partitions.contains(id) {
            self.with_partition(id, ctx, |partition, ctx| partition.append(appends, ctx));
        } else {
            for append in appends {
                self.reject(append.reply, Refused::NotReady, ctx);
            }
        }
    }
}

/// Rejects appends that the admission queue does not keep.
fn shed(queued: QueuedAppends, error: &Refused, ctx: &mut Context<'_>) {
    ctx.counters().shed += queued.count();
    for append in queued.appends {
        ctx.refuse(append.reply, error.clone());
    }
}
