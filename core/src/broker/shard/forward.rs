//! Forwards requests to the nodes that lead their partitions, and dispatches the outcomes.
//!
//! The retry rules are in `routing::attempts`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::{InputContext, Shard};
use crate::broker::event::ShardEffect;
use crate::broker::request::{ReplyTo, Request, Response};
use crate::broker::routing::attempts::{AttemptOutcome, DueRetry, ForwardResult};
use crate::broker::routing::forwarder::{
    ForwardPurpose, ForwardTarget, ForwardedRequest, RetryState,
};
use crate::broker::routing::{READ_WAIT, ROUTE_WAIT};
use crate::broker::rpc::{CallFailed, PeerResponse};
use crate::error::Refused;
use crate::ids::{PartitionId, RequestId};
use crate::time::Time;

impl Shard {
    /// Returns the retry state for forwarding the request behind `reply`; a new one lasts `wait`.
    ///
    /// Returns `None` if the request must not leave this node, because a sibling shard has already
    /// routed it by its own view.
    pub(super) fn retry_state(
        &self,
        reply: ReplyTo,
        wait: Duration,
        now: Time,
    ) -> Option<RetryState> {
        match reply {
            ReplyTo::Peer(id) => self.inbound_requests.retry_state(id),
            ReplyTo::Forwarded(id) => self.forwarder.retry_state(id),
            ReplyTo::BatchItem(batch, _) => self.batches.retry_state(batch),
            ReplyTo::Group(id) => {
                Some(RetryState::new(self.sequencer.deadline(id)?.min(now + wait)))
            }
            ReplyTo::Shard(..) => None,
            ReplyTo::Client(_)
            | ReplyTo::Pull(_)
            | ReplyTo::DeadLetter(_)
            | ReplyTo::Range(_)
            | ReplyTo::Discard => Some(RetryState::new(now + wait)),
        }
    }

    /// Forwards a whole request to the node that leads its partition.
    pub(super) fn forward_to_leader(
        &mut self,
        reply: ReplyTo,
        request: Request,
        leader: ForwardTarget,
        ctx: &mut InputContext<'_>,
    ) {
        if let ReplyTo::Forwarded(id) = reply {
            return self.send_attempt(id, leader, ctx);
        }
        let wait = match &request {
            Request::Fetch { wait, .. } => READ_WAIT.max(*wait),
            Request::Publish(_)
            | Request::PublishBatch(..)
            | Request::Trim { .. }
            | Request::Command(_)
            | Request::Pull { .. }
            | Request::Settle { .. }
            | Request::Await { .. }
            | Request::Local(_)
            | Request::Describe => ROUTE_WAIT,
        };
        match self.retry_state(reply, wait, ctx.now.since_start) {
            Some(retry) => {
                self.start_forward(ForwardPurpose::Whole(reply), request, leader, retry, ctx)
            }
            None => self.reject(reply, Refused::NotReady, ctx),
        }
    }

    /// Registers a request with the forwarder, and sends its first attempt.
    pub(super) fn start_forward(
        &mut self,
        purpose: ForwardPurpose,
        request: Request,
        leader: ForwardTarget,
        retry: RetryState,
        ctx: &mut InputContext<'_>,
    ) {
        let allocate_id = || self.request_ids.allocate();
        match self.forwarder.start(purpose, request, retry, ctx.now.since_start, allocate_id) {
            Ok(id) => self.send_attempt(id, leader, ctx),
            Err(rejected) => self.on_forward_done(*rejected, ctx),
        }
    }

    /// Sends the next attempt of a forwarded request to `leader`.
    pub(super) fn send_attempt(
        &mut self,
        id: RequestId,
        leader: ForwardTarget,
        ctx: &mut InputContext<'_>,
    ) {
        let to = leader.disk;
        if !self.forwarder.set_target(id, leader) {
            return;
        }
        if let Some(address) = self.view.nodes.get(&to).map(|node| node.address)
            && let Some((call, is_retry)) = self.forwarder.begin_attempt(id, ctx.now.since_start)
        {
            self.resources.counters.calls += 1;
            self.resources.counters.call_retries += u64::from(is_retry);
            let wait = call.timeout;
            ctx.effects.push(ShardEffect::Call { call: id, to, address, ask: call, wait });
        } else {
            self.on_attempt_done(id, Err(CallFailed::NotDelivered), false, ctx);
        }
    }

    /// Handles the result of a call to another node. A new route skips the backoff.
    pub(super) fn on_call_done(
        &mut self,
        id: RequestId,
        result: Result<PeerResponse, CallFailed>,
        ctx: &mut InputContext<'_>,
    ) {
        let Some(call) = self.forwarder.record_call(id, result, ctx.now.since_start) else {
            return;
        };
        self.resources.counters.breakers_opened += u64::from(call.opened_breaker);
        self.on_attempt_done(id, call.result, call.has_new_route, ctx);
    }

    /// Handles the end of an attempt, remote or local: the request completes or will be retried.
    pub(super) fn on_attempt_done(
        &mut self,
        id: RequestId,
        result: Result<Response, CallFailed>,
        skip_backoff: bool,
        ctx: &mut InputContext<'_>,
    ) {
        match self.forwarder.finish_attempt(id, result, skip_backoff, ctx.now.since_start) {
            Some(AttemptOutcome::Done(result)) => self.on_forward_done(result, ctx),
            Some(AttemptOutcome::BatchPart(part, response)) => {
                self.on_batch_attempt_done(id, part, &response, skip_backoff, ctx);
            }
            Some(AttemptOutcome::Watch { subscription, node, is_available }) => {
                self.on_remote_watch_done(&subscription, node, is_available, ctx);
            }
            None => {}
        }
    }

    /// Retries the requests that were sent to a failed leader of partitions with a new leader
    /// epoch, without waiting for the connection to that leader to time out.
    pub(super) fn retry_stranded(
        &mut self,
        new_epochs: &BTreeSet<PartitionId>,
        ctx: &mut InputContext<'_>,
    ) {
        if new_epochs.is_empty() {
            return;
        }
        for old_id in self.forwarder.stranded(&self.view, new_epochs) {
            // A late response to the abandoned attempt carries the old id, and is ignored.
            let id = self.request_ids.allocate();
            self.forwarder.rename(old_id, id);
            self.on_attempt_done(id, Err(CallFailed::Unknown), true, ctx);
        }
    }

    /// Retries the requests whose backoff has ended. A request for several partitions is split
    /// again, because some of them may have a new leader.
    pub(super) fn retry_due(&mut self, ctx: &mut InputContext<'_>) {
        while let Some(due) = self.forwarder.pop_due_retry(ctx.now.since_start) {
            match due {
                DueRetry::Whole { id, request } => {
                    self.serve(ReplyTo::Forwarded(id), Arc::unwrap_or_clone(request), ctx);
                }
                DueRetry::BatchPart { batch, items, routed, retry } => {
                    self.route_batch(batch, items, &routed, retry, ctx);
                }
                DueRetry::SettlePart { id, subscription, tokens, settlement, retry } => {
                    self.settle_requests.remove_part(id);
                    self.route_settlements(id, &subscription, tokens, settlement, Some(retry), ctx);
                }
                DueRetry::Watch { id, subscription, node } => {
                    self.retry_remote_watch(id, subscription, node, ctx);
                }
            }
        }
    }

    /// Records the final outcomes in a forwarded part of a batch, and retries its other messages.
    fn on_batch_attempt_done(
        &mut self,
        id: RequestId,
        part: ForwardedRequest,
        response: &Response,
        skip_backoff: bool,
        ctx: &mut InputContext<'_>,
    ) {
        let ForwardPurpose::Items(batch, positions) = &part.purpose else { return };
        let may_retry = !part.retry.is_from_peer;
        let retries = self.batches.on_attempt_response(*batch, positions, response, may_retry);
        if retries.is_empty() {
            let completion = self.batches.take_completed(*batch);
            return self.complete(completion, ctx);
        }
        let now = ctx.now.since_start;
        if let Some(result) = self.forwarder.retry_items(id, part, &retries, skip_backoff, now) {
            self.on_forward_done(result, ctx);
        }
    }

    /// Passes the final response of a forwarded request to its receiver.
    pub(super) fn on_forward_done(&mut self, result: ForwardResult, ctx: &mut InputContext<'_>) {
        let ForwardResult { purpose, response } = result;
        let completion = match purpose {
            ForwardPurpose::Whole(reply) => Some((reply, response)),
            ForwardPurpose::Items(batch, positions) => {
                self.batches.on_part_response(batch, &positions, &response)
            }
            ForwardPurpose::Tokens(id) => self.settle_requests.on_part_response(id, response),
            ForwardPurpose::Pull(pull) => Some((ReplyTo::Pull(pull), response)),
            // The next pull picks up any messages on the watched node.
            ForwardPurpose::Await(..) => None,
        };
        self.complete(completion, ctx);
    }
}
