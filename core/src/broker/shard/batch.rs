//! Batch publishes: splits a batch by partition leader, and collects the outcome of each message.

use std::collections::{BTreeMap, BTreeSet};

use super::peer_request::Location;
use super::ranges::PublishRoute;
use super::sibling::{SIBLINGS_OVERLOADED, SiblingPurpose};
use super::{Completion, InputContext, Shard, check_limit};
use crate::broker::append::Append;
use crate::broker::log::PublishRequest;
use crate::broker::request::{ReplyTo, Request, Response, Routed, target_of};
use crate::broker::routing::forwarder::{ForwardPurpose, ForwardTarget, RetryState};
use crate::broker::routing::merge::MergeLimits;
use crate::broker::routing::{BATCH_ITEMS_MAX, BATCHES_MAX, ROUTE_WAIT};
use crate::error::Refused;
use crate::ids::{DiskId, Epoch, PartitionId, RequestId, ShardId};

/// Messages of a batch with their positions in it.
pub(super) type BatchItems = Vec<(u32, PublishRequest)>;

/// The batches of a shard that have no response yet.
#[derive(Debug, Default)]
pub(super) struct Batches {
    pending: BTreeMap<RequestId, PendingBatch>,
    /// The number of pending batches that count towards the limit.
    admitted: usize,
}

#[derive(Debug)]
struct PendingBatch {
    reply: ReplyTo,
    /// The outcome of each message, once it is final.
    outcomes: Vec<Option<Response>>,
    /// The number of messages without an outcome.
    outstanding: usize,
    /// The positions of the messages in each request to a sibling shard.
    sibling_parts: BTreeMap<RequestId, Vec<u32>>,
    /// The initial retry state of the parts that are forwarded to other nodes.
    retry: RetryState,
    /// The positions of messages that had an attempt with an unknown outcome. They may have been
    /// stored, so they are never reported as rejected.
    in_doubt: BTreeSet<u32>,
}

/// The messages of a batch that go to one shard or node.
#[derive(Default)]
struct BatchPart {
    positions: Vec<u32>,
    messages: Vec<PublishRequest>,
    /// The leader epochs by which the messages were routed to another node.
    epochs: BTreeMap<PartitionId, Epoch>,
}

impl Shard {
    /// Returns the extent to which the driver may merge single publishes into batches. Half of the
    /// slots for batches stay with the clients' own.
    #[must_use]
    pub fn merge_limits(&self) -> MergeLimits {
        let is_open = self.admission.is_open(self.resources.budget.in_flight);
        MergeLimits {
            batches: (BATCHES_MAX.get() / 2).saturating_sub(self.batches.admitted),
            queue_bytes: self.resources.options.waiting_bytes,
            admitting: is_open.then_some(self.placement.node.0),
        }
    }

    /// Publishes messages concurrently. Those of one partition keep their order and share a write.
    pub(super) fn publish_batch(
        &mut self,
        reply: ReplyTo,
        messages: Vec<PublishRequest>,
        routed: &Routed,
        ctx: &mut InputContext<'_>,
    ) {
        if messages.len() > BATCH_ITEMS_MAX {
            let error = Refused::Overloaded("a batch has at most 10000 messages");
            return self.reject(reply, error, ctx);
        }
        if needs_admission(reply) && self.batches.is_full() {
            let error = Refused::Overloaded("4096 batches are in progress in one shard");
            return self.reject(reply, error, ctx);
        }
        let batch = self.request_ids.allocate();
        let now = ctx.now.since_start;
        let retry =
            self.retry_state(reply, ROUTE_WAIT, now).unwrap_or_else(|| RetryState::new(now));
        self.batches.insert(batch, reply, messages.len(), retry);
        let mut items = (0..).zip(messages).collect();
        if matches!(reply, ReplyTo::Client(_)) {
            items = self.sequence_batch(batch, items, routed, ctx);
        }
        self.route_batch(batch, items, routed, retry, ctx);
    }

    /// Routes messages of a batch to the leaders of their partitions. Those of one partition must
    /// be in batch order.
    pub(super) fn route_batch(
        &mut self,
        batch: RequestId,
        items: BatchItems,
        routed: &Routed,
        retry: RetryState,
        ctx: &mut InputContext<'_>,
    ) {
        let mut local: BTreeMap<PartitionId, Vec<Append>> = BTreeMap::new();
        let count = items.len();
        let mut siblings: BTreeMap<ShardId, BatchPart> = BTreeMap::new();
        let mut nodes: BTreeMap<DiskId, BatchPart> = BTreeMap::new();
        let mut retried = BatchPart::default();
        let mut routes: BTreeMap<PartitionId, PublishRoute> = BTreeMap::new();
        for (position, message) in items {
            let reply = ReplyTo::BatchItem(batch, position);
            let partition =
                routed.of(&self.view, position).or_else(|| target_of(&self.view, &message));
            let Some(partition) = partition else {
                self.await_topic(reply, message, ctx);
                continue;
            };
            let route = || self.publish_route(partition, &message.topic, reply);
            let PublishRoute::Direct(location) = routes.entry(partition).or_insert_with(route)
            else {
                retried.push(position, message);
                continue;
            };
            match location {
                Location::Local => {
                    // Most batches go to one partition.
                    let capacity = if local.is_empty() { count } else { 0 };
                    let appends =
                        local.entry(partition).or_insert_with(|| Vec::with_capacity(capacity));
                    appends.push(Append::of_publish(reply, message));
                }
                Location::Sibling(shard) => {
                    siblings.entry(*shard).or_default().push(position, message);
                }
                Location::Remote(leader) if self.batches.may_leave_node(batch) => {
                    let part = nodes.entry(leader.disk).or_default();
                    part.epochs.extend(leader.epochs.iter().copied());
                    part.push(position, message);
                }
                Location::Remote(_) | Location::Unknown => {
                    self.reject(reply, Refused::NotReady, ctx);
                }
            }
        }
        for (partition, appends) in local {
            self.admit(partition, appends, ctx);
        }
        if !retried.messages.is_empty() {
            let purpose = ForwardPurpose::Items(batch, retried.positions);
            let request = Request::PublishBatch(retried.messages, Routed::default());
            self.serve_with_retries(purpose, request, retry, ctx);
        }
        for (shard, part) in siblings {
            self.forward_batch_part(batch, shard, part, ctx);
        }
        for (disk, BatchPart { positions, messages, epochs }) in nodes {
            let request = Request::PublishBatch(messages, Routed::default());
            let leader = ForwardTarget { disk, epochs: epochs.into_iter().collect() };
            let purpose = ForwardPurpose::Items(batch, positions);
            self.start_forward(purpose, request, leader, retry, ctx);
        }
        let completion = self.batches.take_completed(batch);
        self.complete(completion, ctx);
    }

    fn forward_batch_part(
        &mut self,
        batch: RequestId,
        shard: ShardId,
        part: BatchPart,
        ctx: &mut InputContext<'_>,
    ) {
        let request = Request::PublishBatch(part.messages, Routed::default());
        match self.forward_to_sibling(shard, SiblingPurpose::BatchPart(batch), request, ctx) {
            Some(id) => self.batches.add_sibling_part(batch, id, part.positions),
            None => {
                for position in part.positions {
                    let error = Refused::Overloaded(SIBLINGS_OVERLOADED);
                    self.reject(ReplyTo::BatchItem(batch, position), error, ctx);
                }
            }
        }
    }
}

impl Batches {
    /// Returns the receiver of a batch's response.
    pub(super) fn reply_to(&self, id: RequestId) -> Option<ReplyTo> {
        self.pending.get(&id).map(|batch| batch.reply)
    }

    pub(super) fn retry_state(&self, id: RequestId) -> Option<RetryState> {
        self.pending.get(&id).map(|batch| batch.retry)
    }

    /// Records the outcome of one message.
    pub(super) fn on_item_response(
        &mut self,
        id: RequestId,
        position: u32,
        response: Response,
    ) -> Option<Completion> {
        self.pending.get_mut(&id)?.set_outcome(position, response);
        self.take_completed(id)
    }

    /// Records a sibling shard's response to the request `part`.
    pub(super) fn on_sibling_response(
        &mut self,
        id: RequestId,
        part: RequestId,
        response: &Response,
    ) -> Option<Completion> {
        let positions = self.pending.get_mut(&id)?.sibling_parts.remove(&part).unwrap_or_default();
        self.on_part_response(id, &positions, response)
    }

    /// Records the final response for the messages at `positions`.
    pub(super) fn on_part_response(
        &mut self,
        id: RequestId,
        positions: &[u32],
        response: &Response,
    ) -> Option<Completion> {
        let batch = self.pending.get_mut(&id)?;
        for (index, &position) in positions.iter().enumerate() {
            batch.set_outcome(position, outcome_at(response, index));
        }
        self.take_completed(id)
    }

    /// Records the response to one attempt at forwarding the messages at `positions`. Returns the
    /// messages to retry, each as its index in the attempt and its position in the batch.
    pub(super) fn on_attempt_response(
        &mut self,
        id: RequestId,
        positions: &[u32],
        response: &Response,
        may_retry: bool,
    ) -> Vec<(usize, u32)> {
        let mut retries = Vec::new();
        let Some(batch) = self.pending.get_mut(&id) else { return retries };
        for (index, &position) in positions.iter().enumerate() {
            let outcome = outcome_at(response, index);
            let is_unknown = matches!(outcome, Response::Unknown);
            if is_unknown {
                batch.in_doubt.insert(position);
            }
            let is_transient =
                is_unknown || matches!(outcome, Response::Refused(Refused::NotReady));
            if is_transient && may_retry {
                retries.push((index, position));
            } else {
                batch.set_outcome(position, outcome);
            }
        }
        retries
    }

    /// Removes a batch and returns its response, if every message has an outcome.
    pub(super) fn take_completed(&mut self, id: RequestId) -> Option<Completion> {
        if self.pending.get(&id)?.outstanding > 0 {
            return None;
        }
        let PendingBatch { reply, outcomes, .. } = self.pending.remove(&id)?;
        self.admitted -= usize::from(needs_admission(reply));
        let outcomes = outcomes.into_iter().map(|outcome| outcome.unwrap_or(Response::Unknown));
        Some((reply, Response::Batch(outcomes.collect())))
    }

    pub(super) fn check(&self) -> Result<(), String> {
        check_limit("batches", self.admitted, BATCHES_MAX.normal())
    }

    fn is_full(&self) -> bool {
        BATCHES_MAX.is_reached(self.admitted)
    }

    fn insert(&mut self, id: RequestId, reply: ReplyTo, len: usize, retry: RetryState) {
        let batch = PendingBatch {
            reply,
            outcomes: vec![None; len],
            outstanding: len,
            sibling_parts: BTreeMap::new(),
            retry,
            in_doubt: BTreeSet::new(),
        };
        self.pending.insert(id, batch);
        self.admitted += usize::from(needs_admission(reply));
    }

    fn add_sibling_part(&mut self, id: RequestId, part: RequestId, positions: Vec<u32>) {
        let batch = self.pending.get_mut(&id).expect("a batch is pending while it is routed");
        batch.sibling_parts.insert(part, positions);
    }

    /// Returns whether a batch may be forwarded to other nodes. One from a sibling shard may not.
    fn may_leave_node(&self, id: RequestId) -> bool {
        self.reply_to(id).is_some_and(|reply| !matches!(reply, ReplyTo::Shard(..)))
    }
}

impl PendingBatch {
    /// Sets the outcome of a message, unless it already has one.
    fn set_outcome(&mut self, position: u32, response: Response) {
        let is_rejected = matches!(response, Response::Refused(_));
        if let Some(outcome @ None) = self.outcomes.get_mut(position as usize) {
            let may_be_stored = is_rejected && self.in_doubt.contains(&position);
            *outcome = Some(if may_be_stored { Response::Unknown } else { response });
            self.outstanding -= 1;
        }
    }
}

impl BatchPart {
    fn push(&mut self, position: u32, message: PublishRequest) {
        self.positions.push(position);
        self.messages.push(message);
    }
}

/// Whether a batch is new to this shard. An ordered group or a local retry continues an admitted
/// request, which would otherwise fail for lack of the slot that it holds itself. The sequencer and
/// the forwarder bound those.
fn needs_admission(reply: ReplyTo) -> bool {
    !matches!(reply, ReplyTo::Group(_) | ReplyTo::Forwarded(_))
}

/// Returns the outcome of a request's message at `index`. A response other than a batch applies to
/// all messages.
pub(super) fn outcome_at(response: &Response, index: usize) -> Response {
    if let Response::Batch(outcomes) = response {
        outcomes.get(index).cloned().unwrap_or(Response::Unknown)
    } else {
        response.clone()
    }
}
