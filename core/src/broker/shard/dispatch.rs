//! Dispatches requests to their handlers, and responses to their receivers.

use std::cmp::Ordering;

use super::peer_request::Location;
use super::pull_state::Poll;
use super::sibling::SiblingPurpose;
use super::{Completion, InputContext, Shard};
use crate::broker::event::{Message, ShardEffect};
use crate::broker::request::{ReplyTo, Request, Response, target};
use crate::cluster::metadata::View;
use crate::error::Refused;
use crate::ids::{ChangeIndex, PartitionId, TopicName};
use crate::level::Versioned as _;

impl Shard {
    /// Serves a request in this shard, or forwards it to the shard or node that can.
    pub(super) fn serve(&mut self, reply: ReplyTo, request: Request, ctx: &mut InputContext<'_>) {
        let has_view = self.view.version != ChangeIndex(0);
        let needs_view =
            !matches!(request, Request::Publish(_) | Request::PublishBatch(..) | Request::Describe);
        if needs_view && !has_view {
            // Without a view, the shard cannot tell which topics and subscriptions exist.
            return self.reject(reply, Refused::NotReady, ctx);
        }
        match request {
            Request::Publish(message) if matches!(reply, ReplyTo::Client(_)) => {
                self.publish_in_order(reply, message, ctx);
            }
            Request::Publish(message) => self.publish(reply, message, ctx),
            Request::PublishBatch(items, routed) => self.publish_batch(reply, items, &routed, ctx),
            Request::Fetch { .. } | Request::Trim { .. } => {
                self.serve_partition(reply, request, ctx);
            }
            Request::Pull { subscription, count_max, wait, received, prefetch } => {
                let poll = Poll { subscription, count_max, received, prefetch };
                self.serve_pull(reply, poll, wait, ctx);
            }
            Request::Settle { subscription, tokens, settlement } => {
                self.settle(reply, &subscription, tokens, settlement, ctx);
            }
            Request::Await { subscription, duration, waited } => {
                self.serve_remote_watch(reply, subscription, duration, waited, ctx);
            }
            Request::Command(request) if self.view.level < request.command.level() => {
                let needed = request.command.level();
                let current = self.view.level;
                self.reject(reply, Refused::FeatureLevel { needed, current }, ctx);
            }
            Request::Local(request) => self.serve_local(reply, *request, ctx),
            Request::Command(_) => self.serve_partition(reply, request, ctx),
            Request::Describe => {
                let status = Box::new(self.status());
                self.respond(reply, Response::Described(status), ctx);
            }
        }
    }

    /// Queues a response for [`Self::deliver_responses`].
    pub(super) fn respond(
        &mut self,
        reply: ReplyTo,
        response: Response,
        ctx: &mut InputContext<'_>,
    ) {
        self.resources.context(ctx.now, ctx.effects).respond(reply, response);
    }

    /// Queues a rejection for [`Self::deliver_responses`].
    pub(super) fn reject(&mut self, reply: ReplyTo, error: Refused, ctx: &mut InputContext<'_>) {
        self.resources.context(ctx.now, ctx.effects).refuse(reply, error);
    }

    /// Queues the final response of a request, if it has completed.
    pub(super) fn complete(&mut self, completion: Option<Completion>, ctx: &mut InputContext<'_>) {
        if let Some((reply, response)) = completion {
            self.respond(reply, response, ctx);
        }
    }

    /// Delivers the queued responses. A response to one of this shard's own requests may queue
    /// more of them.
    pub(super) fn deliver_responses(&mut self, ctx: &mut InputContext<'_>) {
        while let Some((reply, response)) = self.resources.responses.pop_front() {
            match reply {
                ReplyTo::Client(id) => {
                    self.resources.counters.refused +=
                        u64::from(matches!(response, Response::Refused(_)));
                    if let Some(meter) = &mut self.client_meter {
                        meter.on_response(&response);
                    }
                    ctx.effects.push(ShardEffect::Reply { id, response });
                }
                ReplyTo::Pull(id) => self.on_poll_response(id, response, ctx),
                ReplyTo::BatchItem(batch, position) => {
                    let completion = self.batches.on_item_response(batch, position, response);
                    self.complete(completion, ctx);
                }
                ReplyTo::Group(id) => self.on_group_done(id, &response, ctx),
                ReplyTo::Discard => {}
                ReplyTo::Range(id) => self.on_range_response(id, &response, ctx),
                ReplyTo::DeadLetter(id) => self.on_dead_letter_done(id, &response, ctx),
                ReplyTo::Peer(id) => {
                    if let Some(answer) = self.inbound_requests.finish(id, response) {
                        ctx.effects.push(ShardEffect::Answer { id, answer });
                    }
                }
                ReplyTo::Forwarded(id) => self.on_attempt_done(id, Ok(response), false, ctx),
                ReplyTo::Shard(to, id) => {
                    let message = Message::Answer { id, response };
                    ctx.effects.push(ShardEffect::Send { to, message });
                }
            }
        }
    }

    /// Routes a request that names one partition by topic and number.
    fn serve_partition(
        &mut self,
        reply: ReplyTo,
        mut request: Request,
        ctx: &mut InputContext<'_>,
    ) {
        let Some(id) = target(&self.view, &request) else {
            if let Some((topic, partition)) = named_partition(request) {
                let error = match self.batches.peer_request_of(reply) {
                    None => missing_partition_error(topic, partition, &self.view),
                    // The peer has a newer view, or will soon learn that the partition is deleted.
                    Some(_) => Refused::NotReady,
                };
                self.reject(reply, error, ctx);
            }
            return;
        };
        if let Err(error) = bind_partition(&mut request, id) {
            return self.reject(reply, error, ctx);
        }
        let is_trim = matches!(request, Request::Trim { .. });
        match self.locate(id, reply) {
            Some(Location::Local) => self.serve_local_partition(id, reply, request, ctx),
            Some(Location::Sibling(shard)) => {
                self.forward_to_sibling(shard, SiblingPurpose::Whole(reply), request, ctx);
            }
            // A peer trims the partition of the route, and a route hint may name a newer one than
            // this node's view does.
            Some(Location::Remote(leader))
                if is_trim && leader.epochs.iter().any(|&(routed, _)| routed != id) =>
            {
                self.reject(reply, Refused::NotReady, ctx);
            }
            Some(Location::Remote(leader)) => self.forward_to_leader(reply, request, leader, ctx),
            Some(Location::Unknown) | None => self.reject(reply, Refused::NotReady, ctx),
        }
    }

    /// Serves a fetch, trim or command in this shard. Rejects it if no view has opened the
    /// partition yet.
    fn serve_local_partition(
        &mut self,
        id: PartitionId,
        reply: ReplyTo,
        request: Request,
        ctx: &mut InputContext<'_>,
    ) {
        if let Request::Command(request) = request {
            return self.execute(id, reply, request.command, ctx);
        }
        let served = self.with_partition(id, ctx, |partition, ctx| match request {
            Request::Fetch { from, count_max, wait, .. } => {
                partition.fetch(reply, from, count_max, wait, ctx);
            }
            Request::Trim { below, .. } => partition.trim(reply, below, ctx),
            Request::Publish(_)
            | Request::PublishBatch(..)
            | Request::Pull { .. }
            | Request::Settle { .. }
            | Request::Await { .. }
            | Request::Command(_)
            | Request::Local(_)
            | Request::Describe => panic!("only fetch and trim requests name a partition"),
        });
        if served.is_none() {
            self.reject(reply, Refused::NotReady, ctx);
        }
    }
}

/// Binds a trim to `current`, the partition that its topic and number name in this shard's view.
/// Fails if a trim or command is for another one: in a topic that was created again, its offsets
/// would remove or skip other messages.
fn bind_partition(request: &mut Request, current: PartitionId) -> Result<(), Refused> {
    let (topic, wanted) = match request {
        Request::Trim { topic, of, .. } => (&*topic, *of.get_or_insert(current)),
        Request::Command(command) => (&command.topic, command.of.unwrap_or(current)),
        Request::Fetch { .. }
        | Request::Publish(_)
        | Request::PublishBatch(..)
        | Request::Pull { .. }
        | Request::Settle { .. }
        | Request::Await { .. }
        | Request::Local(_)
        | Request::Describe => return Ok(()),
    };
    // Partition ids rise, so a lower one is gone for good, and a higher one is in a later view.
    match wanted.cmp(&current) {
        Ordering::Equal => Ok(()),
        Ordering::Less => Err(Refused::NoTopic(topic.clone())),
        Ordering::Greater => Err(Refused::NotReady),
    }
}

fn missing_partition_error(topic: TopicName, number: u32, view: &View) -> Refused {
    if view.topics.contains_key(&topic) {
        Refused::NoPartition(topic, number)
    } else {
        Refused::NoTopic(topic)
    }
}

/// The topic and partition number that a request names.
fn named_partition(request: Request) -> Option<(TopicName, u32)> {
    match request {
        Request::Fetch { topic, partition, .. } | Request::Trim { topic, partition, .. } => {
            Some((topic, partition))
        }
        Request::Command(command) => Some((command.topic, command.partition)),
        Request::Publish(_)
        | Request::PublishBatch(..)
        | Request::Pull { .. }
        | Request::Settle { .. }
        | Request::Await { .. }
        | Request::Local(_)
        | Request::Describe => None,
    }
}
