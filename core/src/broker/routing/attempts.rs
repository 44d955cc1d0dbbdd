//! The forwarder's retry rules. Each method returns an outcome for the shard to dispatch.
//!
//! An attempt that certainly did not arrive, or that reached a node that was not ready, may be
//! retried after a backoff. Once an attempt has an unknown outcome, the request ends as successful
//! or unknown: the rejection of a later attempt does not prove that the first had no effect.

use std::sync::Arc;
use std::time::Duration;

use super::Routed;
use super::breaker::Breakers;
use super::forwarder::{
    ForwardPurpose, ForwardTarget, ForwardedRequest, Forwarder, RESPONSE_WAIT, RetryState,
    bytes_of, is_idempotent, is_valid_response,
};
use super::request_class::wait_of;
use super::wire::{ENVELOPES_BYTES_MAX, MESSAGES_BYTES_MAX};
use crate::broker::log::PublishRequest;
use crate::broker::request::{AckToken, Request, Response, Settlement};
use crate::broker::rpc::{CallFailed, PeerRequest, PeerResponse, ROUTE_HINTS_MAX, RouteHint};
use crate::cluster::metadata::View;
use crate::error::Refused;
use crate::ids::{DiskId, RequestId, SubscriptionId};
use crate::time::Time;

/// The final response of a forwarded request.
pub(crate) struct ForwardResult {
    pub(crate) purpose: ForwardPurpose,
    pub(crate) response: Response,
}

/// The result of a call, and its effect on the route cache and the circuit breaker.
pub(crate) struct RecordedCall {
    pub(crate) result: Result<Response, CallFailed>,
    pub(crate) has_new_route: bool,
    pub(crate) opened_breaker: bool,
}

/// The outcome of an attempt whose request has been removed from the forwarder.
pub(crate) enum AttemptOutcome {
    /// The request has its final response.
    Done(ForwardResult),
    /// A part of a batch has a response. The caller selects the messages to retry.
    BatchPart(ForwardedRequest, Response),
    /// A watched node has reported whether it has messages.
    Watch { subscription: SubscriptionId, node: DiskId, is_available: bool },
}

/// A request whose backoff has ended.
pub(crate) enum DueRetry {
    /// A whole request. It stays in the forwarder under `id`.
    Whole { id: RequestId, request: Arc<Request> },
    /// Messages of a batch with their positions in it, removed from the forwarder.
    BatchPart {
        batch: RequestId,
        items: Vec<(u32, PublishRequest)>,
        routed: Routed,
        retry: RetryState,
    },
    /// Tokens of the settle request `id`, removed from the forwarder.
    SettlePart {
        id: RequestId,
        subscription: SubscriptionId,
        tokens: Vec<AckToken>,
        settlement: Settlement,
        retry: RetryState,
    },
    /// A watch on another node. It stays in the forwarder under `id`.
    Watch { id: RequestId, subscription: SubscriptionId, node: DiskId },
}

impl Forwarder {
    /// Registers a request and returns its id.
    ///
    /// # Errors
    ///
    /// The final response, if the request is too large or the forwarder is full.
    pub(crate) fn start(
        &mut self,
        purpose: ForwardPurpose,
        request: Request,
        retry: RetryState,
        now: Time,
        allocate_id: impl FnOnce() -> RequestId,
    ) -> Result<RequestId, Box<ForwardResult>> {
        let (bytes, envelope_bytes) = bytes_of(&request);
        let until = now + wait_of(&request);
        let forwarded = ForwardedRequest {
            bytes,
            until,
            ..ForwardedRequest::idle(purpose, Arc::new(request), retry)
        };
        if bytes > MESSAGES_BYTES_MAX || envelope_bytes > ENVELOPES_BYTES_MAX {
            let response = Response::Refused(Refused::TooLargeToForward);
            return Err(Box::new(forwarded.into_result(response)));
        }
        let id = allocate_id();
        self.insert(id, forwarded).map(|()| id).map_err(|forwarded| {
            let reason = "16384 requests or 64 MiB are already being forwarded to other nodes";
            Box::new(forwarded.into_result(Response::Refused(Refused::Overloaded(reason))))
        })
    }

    /// Registers a watch on a node and returns its id. Returns `None` if the watch already exists
    /// or the forwarder is full.
    pub(crate) fn start_watch(
        &mut self,
        subscription: SubscriptionId,
        node: DiskId,
        request: Request,
        allocate_id: impl FnOnce() -> RequestId,
    ) -> Option<RequestId> {
        let key = (subscription, node);
        if self.watches.contains_key(&key) {
            return None;
        }
        let request = Arc::new(request);
        let purpose = ForwardPurpose::Await(key.0.clone(), node);
        let id = allocate_id();
        self.insert(id, ForwardedRequest::idle(purpose, request, RetryState::new(Time(u64::MAX))))
            .ok()?;
        self.watches.insert(key, id);
        Some(id)
    }

    pub(crate) fn remove_watch(
        &mut self,
        id: RequestId,
        subscription: SubscriptionId,
        node: DiskId,
    ) {
        self.remove(id);
        self.watches.remove(&(subscription, node));
    }

    pub(crate) fn retry_state(&self, id: RequestId) -> Option<RetryState> {
        self.pending.get(&id).map(|forwarded| forwarded.retry)
    }

    /// Sets the target of a request's next attempt. Returns `false` if the request has ended.
    pub(crate) fn set_target(&mut self, id: RequestId, leader: ForwardTarget) -> bool {
        let Some(forwarded) = self.pending.get_mut(&id) else { return false };
        forwarded.to = Some(leader);
        true
    }

    /// Returns the call for a request's next attempt, and whether it follows a failed one. Returns
    /// `None` if the request has no hops left or the target's circuit breaker is open.
    pub(crate) fn begin_attempt(
        &mut self,
        id: RequestId,
        now: Time,
    ) -> Option<(PeerRequest, bool)> {
        let forwarded = self.pending.get_mut(&id)?;
        let ForwardTarget { disk: to, epochs } = forwarded.to.clone()?;
        let hops = forwarded.retry.hops.next()?;
        let is_publish =
            matches!(*forwarded.request, Request::Publish(_) | Request::PublishBatch(..));
        let admits = if is_publish { Breakers::admits_publish } else { Breakers::admits };
        if !admits(&mut self.breakers, to, now) {
            return None;
        }
        let mut request = forwarded.request.clone();
        if let Request::Fetch { wait, .. } = &*request
            && !wait.is_zero()
            && let Request::Fetch { wait, .. } = Arc::make_mut(&mut request)
        {
            *wait = forwarded.until.since(now);
        }
        let timeout = match wait_of(&request) {
            Duration::ZERO => forwarded.retry.deadline.since(now),
            long_poll => long_poll + RESPONSE_WAIT,
        };
        let is_retry = forwarded.retry.attempts > 0 && !forwarded.retry.was_deferred;
        forwarded.retry.attempts += 1;
        Some((PeerRequest { hops, timeout, leader_epochs: epochs, request }, is_retry))
    }

    /// Updates the circuit breaker and the route cache from the result of a call. Returns `None` if
    /// the call is no longer awaited.
    pub(crate) fn record_call(
        &mut self,
        id: RequestId,
        result: Result<PeerResponse, CallFailed>,
        now: Time,
    ) -> Option<RecordedCall> {
        let to = self.pending.get(&id)?.to.as_ref()?.disk;
        let mut has_new_route = false;
        let mut opened_breaker = false;
        let result = match result {
            Ok(PeerResponse { routes, response }) => {
                self.breakers.on_response(to);
                has_new_route = self.apply_route_hints(routes);
                Ok(response)
            }
            Err(CallFailed::NotDelivered) => {
                opened_breaker = self.breakers.on_not_delivered(to, now);
                Err(CallFailed::NotDelivered)
            }
            Err(CallFailed::Unknown) => {
                self.breakers.on_unknown(to, now);
                Err(CallFailed::Unknown)
            }
        };
        Some(RecordedCall { result, has_new_route, opened_breaker })
    }

    /// Ends an attempt. Returns `None` if a retry was scheduled or the request has already ended.
    pub(crate) fn finish_attempt(
        &mut self,
        id: RequestId,
        result: Result<Response, CallFailed>,
        skip_backoff: bool,
        now: Time,
    ) -> Option<AttemptOutcome> {
        let forwarded = self.pending.get_mut(&id)?;
        let result = result.and_then(|response| {
            let is_valid = is_valid_response(&forwarded.request, &response);
            if is_valid { Ok(response) } else { Err(CallFailed::Unknown) }
        });
        forwarded.retry.was_deferred = result.as_ref().is_ok_and(is_deferral);
        match &forwarded.purpose {
            ForwardPurpose::Pull(_) => {
                // A node that does not know the subscription yet has no messages for it either.
                let response = match result {
                    Ok(Response::Refused(Refused::NoSubscription(_) | Refused::Overloaded(_)))
                    | Err(_) => Response::Refused(Refused::NotReady),
                    Ok(response) => response,
                };
                let purpose = self.remove(id)?.purpose;
                Some(AttemptOutcome::Done(ForwardResult { purpose, response }))
            }
            ForwardPurpose::Await(subscription, node) => {
                let subscription = subscription.clone();
                let node = *node;
                let Ok(Response::Available(is_available)) = result else {
                    // The watch is retried after a backoff for as long as a pull needs it.
                    self.schedule_retry(id, false, now);
                    return None;
                };
                self.remove_watch(id, subscription.clone(), node);
                Some(AttemptOutcome::Watch { subscription, node, is_available })
            }
            ForwardPurpose::Items(..) => {
                Some(AttemptOutcome::BatchPart(self.remove(id)?, into_response(result)))
            }
            ForwardPurpose::Whole(_) | ForwardPurpose::Tokens(_) => {
                let response = into_response(result);
                let is_unknown = matches!(response, Response::Unknown);
                forwarded.retry.in_doubt |= is_unknown;
                let is_retriable = matches!(response, Response::Refused(Refused::NotReady))
                    || is_unknown && is_idempotent(&forwarded.request);
                if is_retriable
                    && !forwarded.retry.is_from_peer
                    && self.schedule_retry(id, skip_backoff, now)
                {
                    return None;
                }
                Some(AttemptOutcome::Done(self.remove(id)?.into_result(response)))
            }
        }
    }

    /// Schedules a retry of some messages in a part of a batch, each given as its index in the part
    /// and its position in the batch. Returns their final response if they cannot be retried.
    pub(crate) fn retry_items(
        &mut self,
        id: RequestId,
        mut part: ForwardedRequest,
        retries: &[(usize, u32)],
        skip_backoff: bool,
        now: Time,
    ) -> Option<ForwardResult> {
        let ForwardPurpose::Items(_, positions) = &mut part.purpose else { return None };
        let Request::PublishBatch(messages, _) = &*part.request else { return None };
        *positions = retries.iter().map(|&(_, position)| position).collect();
        let messages = retries.iter().map(|&(index, _)| messages[index].clone()).collect();
        let request = Request::PublishBatch(messages, Routed::default());
        part.bytes = bytes_of(&request).0;
        part.request = Arc::new(request);
        // The part should fit: it was just removed, and has not grown.
        let part = match self.insert(id, part) {
            Ok(()) if self.schedule_retry(id, skip_backoff, now) => return None,
            Ok(()) => self.remove(id)?,
            Err(part) => *part,
        };
        Some(part.into_result(Response::Refused(Refused::NotReady)))
    }

    /// Returns the next request whose backoff has ended.
    pub(crate) fn pop_due_retry(&mut self, now: Time) -> Option<DueRetry> {
        loop {
            let id = self.pop_due(now)?;
            let Some(forwarded) = self.pending.get(&id) else { continue };
            return Some(match &forwarded.purpose {
                ForwardPurpose::Whole(_) => {
                    DueRetry::Whole { id, request: forwarded.request.clone() }
                }
                ForwardPurpose::Await(subscription, node) => {
                    DueRetry::Watch { id, subscription: subscription.clone(), node: *node }
                }
                ForwardPurpose::Items(..) | ForwardPurpose::Tokens(_) | ForwardPurpose::Pull(_) => {
                    self.remove(id)?.into_part_retry()
                }
            });
        }
    }

    /// Resets the circuit breakers of nodes that have rebooted or changed liveness, so that they
    /// are called again immediately.
    pub(crate) fn reset_breakers(&mut self, old: &View, new: &View) {
        self.breakers.retain(|disk| match (old.nodes.get(disk), new.nodes.get(disk)) {
            (Some(old), Some(new)) => {
                (old.run, old.boot, old.down) == (new.run, new.boot, new.down)
            }
            (None, _) | (Some(_), None) => false,
        });
    }

    /// Adds route hints to the route cache. Returns whether any of them was new.
    fn apply_route_hints(&mut self, hints: Vec<RouteHint>) -> bool {
        let mut has_new_route = false;
        for RouteHint { topic, number, route } in hints.into_iter().take(ROUTE_HINTS_MAX.get()) {
            has_new_route |= !route.owners.is_empty() && self.dht.redirected(&topic, number, route);
        }
        has_new_route
    }
}

impl ForwardedRequest {
    /// Ends the request. A fetch has no effect, so its rejection holds after any earlier attempt.
    fn into_result(self, response: Response) -> ForwardResult {
        let is_ack = matches!(&*self.request, Request::Settle { settlement: Settlement::Ack, .. });
        let is_read = matches!(&*self.request, Request::Fetch { .. });
        let is_in_doubt = self.retry.in_doubt && !is_read;
        let response = if is_in_doubt { after_unknown_attempt(response, is_ack) } else { response };
        ForwardResult { purpose: self.purpose, response }
    }

    /// Unpacks a part of a batch or settle request, so that it can be routed again.
    fn into_part_retry(self) -> DueRetry {
        let retry = self.retry;
        match (self.purpose, Arc::unwrap_or_clone(self.request)) {
            (ForwardPurpose::Items(batch, positions), Request::PublishBatch(messages, routed)) => {
                let items = positions.into_iter().zip(messages).collect();
                DueRetry::BatchPart { batch, items, routed, retry }
            }
            (ForwardPurpose::Tokens(id), Request::Settle { subscription, tokens, settlement }) => {
                DueRetry::SettlePart { id, subscription, tokens, settlement, retry }
            }
            (purpose, request) => panic!(
                "request {request:?} with purpose {purpose:?} is not a part of a batch or settle \
                 request"
            ),
        }
    }
}

/// Returns the response to a retry that follows an attempt with an unknown outcome. A rejection
/// becomes unknown too, and so does an ack that finds an expired token (rule R4).
pub(crate) fn after_unknown_attempt(response: Response, is_ack: bool) -> Response {
    let is_rejected = matches!(response, Response::Refused(_))
        || is_ack && matches!(&response, Response::Settled { expired, .. } if !expired.is_empty());
    if is_rejected { Response::Unknown } else { response }
}

/// Whether a response calls for a retry only because its node was not ready.
fn is_deferral(response: &Response) -> bool {
    if let Response::Batch(outcomes) = response {
        return !outcomes.iter().any(|outcome| matches!(outcome, Response::Unknown));
    }
    matches!(response, Response::Refused(Refused::NotReady))
}

/// Converts a failed call to the equivalent response.
fn into_response(result: Result<Response, CallFailed>) -> Response {
    result.unwrap_or_else(|failure| match failure {
        CallFailed::NotDelivered => Response::Refused(Refused::NotReady),
        CallFailed::Unknown => Response::Unknown,
    })
}
