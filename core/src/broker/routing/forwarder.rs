//! The state of the requests that a shard forwards to other nodes: their purpose, their attempts
//! and their retry timers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::breaker::Breakers;
use super::request_class::{ClassCounts, RequestClass};
use super::wire::MESSAGES_BYTES_MAX;
use crate::backoff::Backoff;
use crate::broker::log::PublishRequest;
use crate::broker::request::{ReplyTo, Request, Response, Settlement};
use crate::broker::rpc::Hops;
use crate::cluster::dht::Dht;
use crate::cluster::metadata::View;
use crate::ids::{DiskId, Epoch, NUMBER_MAX, PartitionId, RequestId, SubscriptionId};
use crate::rng::SeededRng;
use crate::small_limits::Limit;
use crate::time::Time;

/// The time for which a node retries forwarding a request to the partition's leader.
pub const ROUTE_WAIT: Duration = Duration::from_secs(10);
/// The retry time for a fetch, unless the fetch's own wait is longer.
pub const READ_WAIT: Duration = Duration::from_secs(5);
/// The time allowed for a response, beyond the time that the request waits at the other node.
pub(super) const RESPONSE_WAIT: Duration = Duration::from_secs(5);
/// The backoff before the first retry. It doubles with each further retry.
const RETRY_BACKOFF_MIN: Duration = Duration::from_millis(25);
/// The maximum backoff between attempts.
const RETRY_BACKOFF_MAX: Duration = Duration::from_millis(250);
/// The maximum pending requests of each [`RequestClass`] from one shard to other nodes.
pub(crate) const FORWARDED_MAX: Limit<usize> = Limit::new(16_384, "forwarded-requests", &[32, 64]);
/// The maximum message bytes in one shard's pending requests to other nodes. A single request may
/// exceed the limit.
pub(crate) const FORWARDED_BYTES_MAX: usize = 64 << 20;

/// The reason that a request was forwarded to another node, which determines how its response is
/// handled.
#[derive(Clone, Debug)]
pub(crate) enum ForwardPurpose {
    /// The response to a whole request.
    Whole(ReplyTo),
    /// The responses to the messages at these indexes of a batch.
    Items(RequestId, Vec<u32>),
    /// A part of the response to this settle request.
    Tokens(RequestId),
    /// The messages that this pull gets from the node.
    Pull(RequestId),
    /// A notification that the given node has messages for the subscription.
    Await(SubscriptionId, DiskId),
}

/// The deadline, hop count and backoff of a forwarded request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RetryState {
    /// The time at which retries end.
    pub(crate) deadline: Time,
    /// The hop count with which the request arrived at this node.
    pub(crate) hops: Hops,
    /// The latest backoff; zero before the first retry.
    pub(crate) backoff: Duration,
    /// Whether another node forwarded the request here. Only that node retries it.
    pub(crate) is_from_peer: bool,
    /// Whether an attempt had an unknown outcome.
    pub(crate) in_doubt: bool,
    pub(super) attempts: u32,
    /// Whether the latest attempt reached a node that was not ready for it, as while a key range
    /// moves. The next attempt then does not count as a retry: neither link nor node has failed.
    pub(super) was_deferred: bool,
}

impl RetryState {
    /// The state of a request that entered the cluster at this node.
    pub(crate) fn new(deadline: Time) -> Self {
        Self {
            deadline,
            hops: Hops::NONE,
            backoff: Duration::ZERO,
            is_from_peer: false,
            in_doubt: false,
            attempts: 0,
            was_deferred: false,
        }
    }

    /// The state of a request that another node forwarded here.
    pub(crate) fn from_peer(hops: Hops, deadline: Time) -> Self {
        Self { hops, is_from_peer: true, ..Self::new(deadline) }
    }
}

/// A request to another node that is in flight or waits for its next attempt.
#[derive(Debug)]
pub(crate) struct ForwardedRequest {
    pub(crate) purpose: ForwardPurpose,
    pub(crate) request: Arc<Request>,
    pub(crate) retry: RetryState,
    /// The target of the current attempt; `None` during a backoff and while it is served locally.
    pub(crate) to: Option<ForwardTarget>,
    pub(super) bytes: usize,
    /// The end of a fetch's wait for its first message.
    pub(super) until: Time,
}

impl ForwardedRequest {
    /// Creates a request that has had no attempt yet.
    pub(crate) fn idle(purpose: ForwardPurpose, request: Arc<Request>, retry: RetryState) -> Self {
        Self { purpose, request, retry, to: None, bytes: 0, until: Time(0) }
    }
}

/// The target of an attempt: a node, and the partitions and epochs that it is believed to lead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ForwardTarget {
    pub(crate) disk: DiskId,
    pub(crate) epochs: Vec<(PartitionId, Epoch)>,
}

/// The requests between one shard and other nodes, in both directions.
#[derive(Debug)]
pub(crate) struct Forwarder {
    pub(crate) dht: Dht,
    pub(crate) breakers: Breakers,
    pub(crate) pending: BTreeMap<RequestId, ForwardedRequest>,
    counts: ClassCounts,
    /// The time of the next attempt of each request that is backing off.
    retries: BTreeSet<(Time, RequestId)>,
    bytes: usize,
    rng: SeededRng,
    /// The call that watches each subscription on each other node for available messages.
    pub(crate) watches: BTreeMap<(SubscriptionId, DiskId), RequestId>,
}

impl Forwarder {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            dht: Dht::default(),
            breakers: Breakers::default(),
            pending: BTreeMap::new(),
            counts: ClassCounts::default(),
            retries: BTreeSet::new(),
            bytes: 0,
            rng: SeededRng::new(seed),
            watches: BTreeMap::new(),
        }
    }

    /// The time of the next retry.
    pub(crate) fn wakeup(&self) -> Option<Time> {
        self.retries.first().map(|&(at, _)| at)
    }

    /// Removes and returns a retry that is due.
    pub(crate) fn pop_due(&mut self, now: Time) -> Option<RequestId> {
        let &(at, id) = self.retries.first()?;
        if at > now {
            return None;
        }
        self.retries.pop_first();
        Some(id)
    }

    /// Whether another request of `class` with `bytes` of messages fits.
    fn has_capacity(&self, class: RequestClass, bytes: usize) -> bool {
        let fits_bytes = self.bytes == 0 || self.bytes + bytes <= FORWARDED_BYTES_MAX;
        !FORWARDED_MAX.is_reached(self.counts.get(class)) && fits_bytes
    }

    /// Adds a request, or returns it if a limit is reached.
    pub(crate) fn insert(
        &mut self,
        id: RequestId,
        forwarded: ForwardedRequest,
    ) -> Result<(), Box<ForwardedRequest>> {
        let class = RequestClass::of(&forwarded.request);
        if !self.has_capacity(class, forwarded.bytes) {
            return Err(Box::new(forwarded));
        }
        self.bytes += forwarded.bytes;
        self.counts.increment(class);
        self.pending.insert(id, forwarded);
        Ok(())
    }

    pub(crate) fn remove(&mut self, id: RequestId) -> Option<ForwardedRequest> {
        let forwarded = self.pending.remove(&id)?;
        self.bytes -= forwarded.bytes;
        self.counts.decrement(RequestClass::of(&forwarded.request));
        Some(forwarded)
    }

    /// Changes the id of a request in flight, so that a late response to the old id is ignored.
    pub(crate) fn rename(&mut self, old: RequestId, new: RequestId) {
        if let Some(forwarded) = self.pending.remove(&old) {
            self.pending.insert(new, forwarded);
        }
    }

    /// Returns the idempotent requests in flight to former leaders of these partitions that will
    /// not respond, because they are down or have restarted.
    pub(crate) fn stranded(
        &self,
        view: &View,
        reelected: &BTreeSet<PartitionId>,
    ) -> Vec<RequestId> {
        let is_unresponsive = |id: &PartitionId, disk: DiskId| {
            // A former leader that is still up responds that it no longer leads.
            let leads = view.partitions.get(id).is_some_and(|partition| partition.leader == disk);
            reelected.contains(id) && (leads || !view.nodes.is_up(disk))
        };
        let is_stranded = |forwarded: &ForwardedRequest| {
            let of =
                |to: &ForwardTarget| to.epochs.iter().any(|(id, _)| is_unresponsive(id, to.disk));
            forwarded.to.as_ref().is_some_and(of) && is_idempotent(&forwarded.request)
        };
        let all = self.pending.iter().filter(|(_, forwarded)| is_stranded(forwarded));
        all.map(|(id, _)| *id).collect()
    }

    /// Returns the polls in flight to nodes that are down, with a deadline up to `deadline_max`.
    pub(crate) fn stranded_polls(&self, view: &View, deadline_max: Time) -> Vec<RequestId> {
        let is_stranded = |forwarded: &ForwardedRequest| {
            matches!(forwarded.purpose, ForwardPurpose::Pull(_))
                && forwarded.retry.deadline <= deadline_max
                && forwarded.to.as_ref().is_some_and(|to| !view.nodes.is_up(to.disk))
        };
        let all = self.pending.iter().filter(|(_, forwarded)| is_stranded(forwarded));
        all.map(|(id, _)| *id).collect()
    }

    /// Schedules the next attempt of a request. Returns `false` if it would miss the deadline.
    pub(crate) fn schedule_retry(&mut self, id: RequestId, immediately: bool, now: Time) -> bool {
        let Some(forwarded) = self.pending.get_mut(&id) else { return false };
        forwarded.to = None;
        let retry = &mut forwarded.retry;
        let mut at = now;
        if !immediately {
            retry.backoff = Backoff::new(RETRY_BACKOFF_MIN, RETRY_BACKOFF_MAX).after(retry.backoff);
            at = now + self.rng.jitter(retry.backoff);
        }
        let fits = at < retry.deadline;
        if fits {
            self.retries.insert((at, id));
        }
        fits
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        self.counts.check("requests to other nodes", self.pending.len(), FORWARDED_MAX.normal())?;
        let limits = [
            ("scheduled retries", self.retries.len(), self.pending.len()),
            ("remote subscription watches", self.watches.len(), self.pending.len()),
        ];
        if let Some((what, len, max)) = limits.iter().find(|(_, len, max)| len > max) {
            return Err(format!("{len} {what}, the limit is {max}"));
        }
        let bytes: usize = self.pending.values().map(|forwarded| forwarded.bytes).sum();
        if bytes != self.bytes || bytes > FORWARDED_BYTES_MAX.max(MESSAGES_BYTES_MAX) {
            return Err(format!(
                "forwarded requests hold {bytes} bytes, which is over the limit or differs from \
                 the recorded {}",
                self.bytes
            ));
        }
        self.breakers.check()?;
        self.dht.check()
    }
}

/// The approximate size of a request's messages in bytes: with their payloads, and without
/// (envelopes only).
pub(super) fn bytes_of(request: &Request) -> (usize, usize) {
    let of = |items: &[PublishRequest]| {
        items.iter().fold((0, 0), |(all, envelopes), item| {
            let bytes = item.message.estimated_size();
            (all + bytes, envelopes + bytes - item.message.payload_bytes().len())
        })
    };
    match request {
        Request::Publish(submission) => of(std::slice::from_ref(submission)),
        Request::PublishBatch(items, _) => of(items),
        Request::Command(request) => (request.command.bytes(), request.command.bytes()),
        Request::Fetch { .. }
        | Request::Trim { .. }
        | Request::Pull { .. }
        | Request::Settle { .. }
        | Request::Await { .. }
        | Request::Local(_)
        | Request::Describe => (0, 0),
    }
}

/// Whether repeating a request that took effect changes nothing and gets an equivalent response.
pub(super) fn is_idempotent(request: &Request) -> bool {
    match request {
        Request::Publish(_)
        | Request::PublishBatch(..)
        | Request::Fetch { .. }
        | Request::Settle {
            settlement: Settlement::Ack | Settlement::Probe(_) | Settlement::Disconnect(_),
            ..
        } => true,
        // A repeated purge of everything would also remove the messages published since.
        Request::Trim { below, .. } => below.0 < NUMBER_MAX,
        Request::Command(request) => request.command.is_idempotent(),
        Request::Settle {
            settlement: Settlement::Nack { .. } | Settlement::Extend { .. } | Settlement::Release,
            ..
        }
        | Request::Pull { .. }
        | Request::Await { .. }
        | Request::Local(_)
        | Request::Describe => false,
    }
}

/// Whether the response is of a kind that fits the request. If not, the outcome is unknown.
pub(super) fn is_valid_response(request: &Request, response: &Response) -> bool {
    match response {
        Response::Published { .. } => matches!(request, Request::Publish(_)),
        Response::Batch(_) => matches!(request, Request::PublishBatch(..)),
        Response::Fetched { .. } => matches!(request, Request::Fetch { .. }),
        Response::Trimmed { .. } => matches!(request, Request::Trim { .. }),
        Response::Pulled(_) => matches!(request, Request::Pull { .. }),
        Response::Settled { .. } => matches!(request, Request::Settle { .. }),
        Response::Available(_) => {
            matches!(request, Request::Await { .. })
        }
        Response::Command(response) => {
            matches!(request, Request::Command(request) if request.command.is_answered_by(response))
        }
        Response::Refused(_) | Response::Unknown => true,
        Response::Described(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::routing::request_class::tests::one_of_each_class;

    #[test]
    fn long_polls_leave_room_for_other_forwarded_requests() {
        let mut forwarder = Forwarder::new(0);
        let mut last_id = 0;
        for request in one_of_each_class() {
            let mut start = |forwarder: &mut Forwarder| {
                last_id += 1;
                let id = RequestId(last_id);
                let purpose = ForwardPurpose::Whole(ReplyTo::Discard);
                let retry = RetryState::new(Time(1));
                forwarder.start(purpose, request.clone(), retry, Time(0), || id).ok()
            };
            let first = start(&mut forwarder).expect("the class has room");
            for _ in 1..FORWARDED_MAX.normal() {
                assert!(start(&mut forwarder).is_some());
            }
            assert!(start(&mut forwarder).is_none());
            assert!(forwarder.remove(first).is_some());
            assert!(start(&mut forwarder).is_some());
            assert_eq!(forwarder.check(), Ok(()));
        }
    }
}
