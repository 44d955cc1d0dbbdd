//! Messages between the shards of one node.

use std::collections::BTreeMap;

use super::pull_state::Poll;
use super::{InputContext, Shard};
use crate::broker::event::{Message, ShardEffect};
use crate::broker::request::{ReplyTo, Request, Response};
use crate::broker::routing::FORWARDS_MAX;
use crate::broker::routing::attempts::after_unknown_attempt;
use crate::broker::routing::request_class::{ClassCounts, RequestClass};
use crate::error::Refused;
use crate::ids::{RequestId, ShardId};

/// The error when a shard has [`FORWARDS_MAX`] requests of one class in flight to sibling shards.
pub(super) const SIBLINGS_OVERLOADED: &str = "16384 requests between shards are in progress";

/// The reason that a request was forwarded to a sibling shard, which determines how its response is
/// handled.
#[derive(Clone, Copy, Debug)]
pub(super) enum SiblingPurpose {
    /// The complete response for this receiver.
    Whole(ReplyTo),
    /// One part of the response to this settle request.
    SettlePart(RequestId),
    /// Such a part, which an earlier attempt with an unknown outcome may have settled.
    SettleRetry { request: RequestId, is_ack: bool },
    /// The outcomes of some messages of this batch.
    BatchPart(RequestId),
}

/// The requests forwarded to sibling shards that have no response yet. Polls are tracked by their
/// pulls instead.
#[derive(Debug, Default)]
pub(super) struct SiblingRequests {
    pending: BTreeMap<RequestId, (SiblingPurpose, RequestClass)>,
    counts: ClassCounts,
}

impl SiblingRequests {
    pub(super) fn check(&self) -> Result<(), String> {
        self.counts.check("requests to sibling shards", self.pending.len(), FORWARDS_MAX.normal())
    }

    fn remove(&mut self, id: RequestId) -> Option<SiblingPurpose> {
        let (purpose, class) = self.pending.remove(&id)?;
        self.counts.decrement(class);
        Some(purpose)
    }
}

impl Shard {
    pub(super) fn on_sibling_message(
        &mut self,
        from: ShardId,
        message: Message,
        ctx: &mut InputContext<'_>,
    ) {
        match message {
            Message::Forward { id, request } => {
                self.on_sibling_request(ReplyTo::Shard(from, id), request, ctx);
            }
            Message::Answer { id, response } => self.on_sibling_response(id, response, ctx),
            Message::Watch { id, subscription, duration } => {
                self.watchers.add(subscription, (from, id), duration, ctx.now.since_start);
            }
            Message::Ready { id } => self.on_shard_ready(id, from, ctx),
        }
    }

    /// Forwards a request to a sibling shard, and returns the id that its response will carry.
    ///
    /// Returns `None` if too many requests are in flight. A whole request is then rejected; for a
    /// part, the caller handles the failure.
    pub(super) fn forward_to_sibling(
        &mut self,
        to: ShardId,
        purpose: SiblingPurpose,
        request: Request,
        ctx: &mut InputContext<'_>,
    ) -> Option<RequestId> {
        let class = RequestClass::of(&request);
        let count = self.sibling_requests.counts.get(class);
        if FORWARDS_MAX.is_reached(count) {
            if let SiblingPurpose::Whole(reply) = purpose {
                self.reject(reply, Refused::Overloaded(SIBLINGS_OVERLOADED), ctx);
            }
            return None;
        }
        let id = self.request_ids.allocate();
        self.sibling_requests.pending.insert(id, (purpose, class));
        self.sibling_requests.counts.increment(class);
        self.resources.counters.forwarded += 1;
        ctx.effects.push(ShardEffect::Send { to, message: Message::Forward { id, request } });
        Some(id)
    }

    /// Serves a request that a sibling forwarded. A pull polls only this shard.
    fn on_sibling_request(&mut self, reply: ReplyTo, request: Request, ctx: &mut InputContext<'_>) {
        match request {
            Request::Pull { subscription, count_max, received, prefetch, .. } => {
                self.poll_local(reply, &Poll { subscription, count_max, received, prefetch }, ctx);
            }
            request @ (Request::Publish(_)
            | Request::PublishBatch(..)
            | Request::Fetch { .. }
            | Request::Trim { .. }
            | Request::Command(_)
            | Request::Settle { .. }
            | Request::Await { .. }
            | Request::Local(_)
            | Request::Describe) => self.serve(reply, request, ctx),
        }
    }

    fn on_sibling_response(
        &mut self,
        id: RequestId,
        response: Response,
        ctx: &mut InputContext<'_>,
    ) {
        let completion = match self.sibling_requests.remove(id) {
            Some(SiblingPurpose::Whole(reply)) => Some((reply, response)),
            Some(SiblingPurpose::SettlePart(request)) => {
                self.settle_requests.on_part_response(request, response)
            }
            Some(SiblingPurpose::SettleRetry { request, is_ack }) => {
                let response = after_unknown_attempt(response, is_ack);
                self.settle_requests.on_part_response(request, response)
            }
            Some(SiblingPurpose::BatchPart(batch)) => {
                self.batches.on_sibling_response(batch, id, &response)
            }
            None => return self.on_poll_response(id, response, ctx),
        };
        self.complete(completion, ctx);
    }
}
