//! Settle requests: splits ack tokens by partition leader, and merges the responses.
//!
//! # Q18. A share group's acknowledgement is committed before it is confirmed
//!
//! The leader writes the acknowledgements at once, and responds when they and the nacks are
//! committed. If it loses the leadership first, or has no space, the outcome is unknown. Renewals
//! are not stored, as in Kafka.
//!
//! *Without it:* after a leader's crash, a record is delivered again although its acceptance was
//! confirmed.

use std::collections::{BTreeMap, BTreeSet};

use super::peer_request::Location;
use super::pull::check_consumer;
use super::sibling::SiblingPurpose;
use super::{Completion, InputContext, Shard, check_limit};
use crate::broker::delivery::ConsumerId;
use crate::broker::request::{AckToken, ReplyTo, Request, Response, Settlement};
use crate::broker::routing::forwarder::{ForwardPurpose, ForwardTarget, RetryState};
use crate::broker::routing::{ROUTE_WAIT, SETTLEMENTS_MAX};
use crate::error::Refused;
use crate::ids::{DiskId, Epoch, PartitionId, RequestId, ShardId, SubscriptionId};
use crate::zoo::is_planted;

/// The settle requests of a shard that have no response yet.
#[derive(Debug, Default)]
pub(super) struct SettleRequests {
    pending: BTreeMap<RequestId, PendingSettle>,
}

#[derive(Debug)]
struct PendingSettle {
    reply: ReplyTo,
    /// The number of shards, nodes and partitions in handover that have yet to respond.
    outstanding: usize,
    settled: u32,
    expired: Vec<AckToken>,
    /// Whether the outcome of some tokens is unknown.
    in_doubt: bool,
    /// The last rejection of a part. It becomes the response if no other part had an effect.
    error: Option<Refused>,
}

/// The result of routing tokens: the outcome of the local ones, and the others by destination.
#[derive(Default)]
struct RoutedTokens {
    settled: u32,
    /// The local partitions in which a token was settled.
    settled_in: BTreeSet<PartitionId>,
    expired: Vec<AckToken>,
    error: Option<Refused>,
    siblings: BTreeMap<ShardId, Vec<AckToken>>,
    nodes: BTreeMap<DiskId, RemoteTokens>,
}

/// The tokens for one other node, and the leader epochs by which they were routed.
#[derive(Default)]
struct RemoteTokens {
    tokens: Vec<AckToken>,
    epochs: BTreeSet<(PartitionId, Epoch)>,
}

impl Shard {
    /// Settles the tokens of this shard's partitions, and forwards the others.
    pub(super) fn settle(
        &mut self,
        reply: ReplyTo,
        subscription: &SubscriptionId,
        tokens: Vec<AckToken>,
        settlement: Settlement,
        ctx: &mut InputContext<'_>,
    ) {
        if let Err(error) = self.settle_requests.check_room() {
            return self.reject(reply, error, ctx);
        }
        if matches!(reply, ReplyTo::Client(_)) {
            let consumer = ConsumerId::of(subscription);
            // The tokens of a plain subscription that no longer exists are reported as expired.
            if (consumer.member.is_some() || self.view.settings.is_group(subscription))
                && let Err(refused) = check_consumer(&consumer, &self.view)
            {
                return self.reject(reply, refused, ctx);
            }
            self.watchers.report_use(subscription, &self.view, ctx);
        }
        let id = self.request_ids.allocate();
        self.settle_requests.insert(id, reply);
        let retry = self.retry_state(reply, ROUTE_WAIT, ctx.now.since_start);
        self.route_settlements(id, subscription, tokens, settlement, retry, ctx);
    }

    /// Settles tokens in a partition of this shard, and responds once that is committed.
    pub(super) fn settle_durably(
        &mut self,
        reply: ReplyTo,
        partition: PartitionId,
        subscription: &SubscriptionId,
        settlements: Vec<(AckToken, Settlement)>,
        ctx: &mut InputContext<'_>,
    ) {
        let consumer = ConsumerId::of(subscription);
        if let Err(error) =
            self.settle_requests.check_room().and(check_consumer(&consumer, &self.view))
        {
            return self.reject(reply, error, ctx);
        }
        self.watchers.report_use(subscription, &self.view, ctx);
        let mut routed = RoutedTokens::default();
        let mut needs_commit = false;
        for (token, settlement) in settlements {
            // The topic may have been created again since the delivery.
            if token.partition != partition {
                routed.expired.push(token);
                continue;
            }
            let result = self.with_partition(partition, ctx, |partition, ctx| {
                partition.settle(&consumer, token, settlement, ctx)
            });
            match result.unwrap_or(Err(Refused::NotReady)) {
                Ok(true) => {
                    routed.settled += 1;
                    routed.settled_in.insert(partition);
                    needs_commit |= matches!(settlement, Settlement::Ack | Settlement::Nack { .. });
                }
                Ok(false) => routed.expired.push(token),
                Err(error) => routed.error = Some(error),
            }
        }

        let id = self.request_ids.allocate();
        self.settle_requests.insert(id, reply);
        self.settle_requests.record_routed(id, &mut routed, false);
        if needs_commit && !is_planted("share-ack-confirmed-early") {
            let is_written = self
                .with_partition(partition, ctx, |partition, ctx| partition.write_settlements(ctx));
            if is_written != Some(true) {
                self.settle_requests.mark_in_doubt(id);
            }
        }
        self.hold_settlement(id, &routed.settled_in, ctx);
        let completion = self.settle_requests.take_completed(id);
        self.complete(completion, ctx);
    }

    /// Routes tokens to the leaders of their partitions, and responds if no part is outstanding.
    /// Without `retry`, no token is forwarded to another node.
    pub(super) fn route_settlements(
        &mut self,
        id: RequestId,
        subscription: &SubscriptionId,
        tokens: Vec<AckToken>,
        settlement: Settlement,
        retry: Option<RetryState>,
        ctx: &mut InputContext<'_>,
    ) {
        let Some(reply) = self.settle_requests.reply_to(id) else { return };
        let mut routed = self.settle_local(reply, subscription, tokens, settlement, retry, ctx);
        self.hold_settlement(id, &routed.settled_in, ctx);
        let had_unknown_attempt = retry.is_some_and(|retry| retry.in_doubt);
        let is_ack = settlement == Settlement::Ack;
        if had_unknown_attempt && is_ack && !routed.expired.is_empty() {
            // The tokens may have expired after that attempt acknowledged them (rule R4).
            routed.error = Some(Refused::NotReady);
        }
        self.settle_requests.record_routed(id, &mut routed, had_unknown_attempt);
        let request = |tokens| {
            let subscription = subscription.clone();
            Request::Settle { subscription, tokens, settlement }
        };
        let purpose = if had_unknown_attempt {
            SiblingPurpose::SettleRetry { request: id, is_ack }
        } else {
            SiblingPurpose::SettlePart(id)
        };
        for (shard, tokens) in routed.siblings {
            if self.forward_to_sibling(shard, purpose, request(tokens), ctx).is_none() {
                let completion = self.settle_requests.on_part_response(id, Response::Unknown);
                self.complete(completion, ctx);
            }
        }
        if let Some(retry) = retry {
            for (disk, RemoteTokens { tokens, epochs }) in routed.nodes {
                let leader = ForwardTarget { disk, epochs: epochs.into_iter().collect() };
                self.start_forward(ForwardPurpose::Tokens(id), request(tokens), leader, retry, ctx);
            }
        }
        let completion = self.settle_requests.take_completed(id);
        self.complete(completion, ctx);
    }

    /// Settles the tokens of local partitions, and groups the others by destination.
    fn settle_local(
        &mut self,
        reply: ReplyTo,
        subscription: &SubscriptionId,
        tokens: Vec<AckToken>,
        settlement: Settlement,
        retry: Option<RetryState>,
        ctx: &mut InputContext<'_>,
    ) -> RoutedTokens {
        let is_forwarded = retry.is_none_or(|retry| retry.is_from_peer);
        let consumer = ConsumerId::of(subscription);
        let mut routed = RoutedTokens::default();
        for token in tokens {
            let location = self.locate(token.partition, reply);
            match location {
                Some(Location::Sibling(shard)) => {
                    routed.siblings.entry(shard).or_default().push(token);
                }
                Some(Location::Remote(leader)) if retry.is_some() => {
                    let part = routed.nodes.entry(leader.disk).or_default();
                    part.epochs.extend(leader.epochs);
                    part.tokens.push(token);
                }
                Some(Location::Remote(_) | Location::Unknown) => {
                    routed.error = Some(Refused::NotReady);
                }
                // The sender knows the partition, so this shard's view is behind.
                None if is_forwarded && !self.view.partitions.has_known(token.partition) => {
                    routed.error = Some(Refused::NotReady);
                }
                Some(Location::Local) | None => {
                    let result = self.with_partition(token.partition, ctx, |partition, ctx| {
                        partition.settle(&consumer, token, settlement, ctx)
                    });
                    match result {
                        Some(Ok(true)) => {
                            routed.settled += 1;
                            routed.settled_in.insert(token.partition);
                        }
                        Some(Err(error)) => routed.error = Some(error),
                        // This node is the leader, but has not opened the partition yet.
                        None if location.is_some() => routed.error = Some(Refused::NotReady),
                        Some(Ok(false)) | None => routed.expired.push(token),
                    }
                }
            }
        }
        routed
    }
}

impl SettleRequests {
    /// Makes a settle request wait for the response to one more part.
    pub(super) fn add_part(&mut self, id: RequestId) {
        if let Some(request) = self.pending.get_mut(&id) {
            request.outstanding += 1;
        }
    }

    /// Stops waiting for a part whose tokens are about to be routed again.
    pub(super) fn remove_part(&mut self, id: RequestId) {
        if let Some(request) = self.pending.get_mut(&id) {
            request.outstanding -= 1;
        }
    }

    /// Merges the response for one part of a request.
    pub(super) fn on_part_response(
        &mut self,
        id: RequestId,
        response: Response,
    ) -> Option<Completion> {
        let request = self.pending.get_mut(&id)?;
        request.outstanding -= 1;
        match response {
            Response::Settled { count, expired } => {
                request.settled += count;
                request.expired.extend(expired);
            }
            Response::Refused(error) => request.error = Some(error),
            Response::Published { .. }
            | Response::Batch(_)
            | Response::Fetched { .. }
            | Response::Trimmed { .. }
            | Response::Command(_)
            | Response::Pulled(_)
            | Response::Available(_)
            | Response::Described(_)
            | Response::Unknown => request.in_doubt = true,
        }
        self.take_completed(id)
    }

    pub(super) fn check(&self) -> Result<(), String> {
        check_limit("settle requests", self.pending.len(), SETTLEMENTS_MAX.normal())
    }

    fn check_room(&self) -> Result<(), Refused> {
        if SETTLEMENTS_MAX.is_reached(self.pending.len()) {
            return Err(Refused::Overloaded("16384 acknowledgement requests are in progress"));
        }
        Ok(())
    }

    fn mark_in_doubt(&mut self, id: RequestId) {
        if let Some(request) = self.pending.get_mut(&id) {
            request.in_doubt = true;
        }
    }

    fn insert(&mut self, id: RequestId, reply: ReplyTo) {
        let request = PendingSettle {
            reply,
            outstanding: 0,
            settled: 0,
            expired: Vec::new(),
            in_doubt: false,
            error: None,
        };
        self.pending.insert(id, request);
    }

    fn reply_to(&self, id: RequestId) -> Option<ReplyTo> {
        self.pending.get(&id).map(|request| request.reply)
    }

    /// Moves the local outcomes from `routed` into a request, and counts its forwarded parts.
    fn record_routed(
        &mut self,
        id: RequestId,
        routed: &mut RoutedTokens,
        had_unknown_attempt: bool,
    ) {
        let Some(request) = self.pending.get_mut(&id) else { return };
        request.settled += routed.settled;
        request.expired.append(&mut routed.expired);
        if let Some(error) = routed.error.take() {
            // An earlier attempt may have settled the rejected tokens.
            request.in_doubt |= had_unknown_attempt;
            request.error = Some(error);
        }
        request.outstanding += routed.siblings.len() + routed.nodes.len();
    }

    /// Removes a request and returns its response, if no part is outstanding.
    fn take_completed(&mut self, id: RequestId) -> Option<Completion> {
        if self.pending.get(&id)?.outstanding > 0 {
            return None;
        }
        let PendingSettle { reply, settled, expired, in_doubt, error, .. } =
            self.pending.remove(&id)?;
        let response = match error {
            // A rejection promises that no part had an effect.
            Some(error) if settled == 0 && expired.is_empty() && !in_doubt => {
                Response::Refused(error)
            }
            None if !in_doubt => Response::Settled { count: settled, expired },
            Some(_) | None => Response::Unknown,
        };
        Some((reply, response))
    }
}
