//! The state of the requests that a shard forwards to other nodes: their purpose, their attempts
//! and their retry timers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::breaker::Breakers;
use super::dice::Dice;
use super::wire::MESSAGES_BYTES_MAX;
use crate::broker::log::Submission;
use crate::broker::request::{ReplyTo, Request, Response, Verdict};
use crate::broker::rpc::Hops;
use crate::cluster::dht::Dht;
use crate::cluster::metadata::View;
use crate::ids::{DiskId, Epoch, NUMBER_MAX, PartitionId, RequestId, SubscriptionId};
use crate::time::Time;

/// The time for which a node retries forwarding a request to the partition's leader.
pub const ROUTE_WAIT: Duration = Duration::from_secs(10);
/// The retry time for a fetch, unless the fetch's own wait is longer.
pub const READ_WAIT: Duration = Duration::from_secs(5);
/// The time allowed for a response, beyond the time that the request waits at the other node.
pub(super) const ANSWER_WAIT: Duration = Duration::from_secs(5);
/// The backoff before the first retry. It doubles with each further retry.
pub const PAUSE_MIN: Duration = Duration::from_millis(25);
/// The maximum backoff between attempts.
pub const PAUSE_MAX: Duration = Duration::from_millis(250);
/// The maximum pending requests from one shard to other nodes.
pub(crate) const ERRANDS_MAX: usize = 16_384;
/// The maximum message bytes in those requests. A single request may exceed it.
pub(crate) const ERRANDS_BYTES_MAX: usize = 64 << 20;

/// The use of the response to a request that was forwarded to another node.
#[derive(Clone, Debug)]
pub(crate) enum Purpose {
    /// The response to a whole request.
    Whole(ReplyTo),
    /// The responses to the messages at these indexes of a batch.
    Items(RequestId, Vec<u32>),
    /// A part of the response to this settle request.
    Tokens(RequestId),
    /// The messages that this pull gets from the node.
    Pull(RequestId),
    /// A notification that this node has messages for the subscription.
    Await(SubscriptionId, DiskId),
}

/// The deadline, hop count and backoff of a forwarded request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Trip {
    /// The time at which retries end.
    pub(crate) deadline: Time,
    /// The hop count with which the request arrived at this node.
    pub(crate) hops: Hops,
    /// The latest backoff; zero before the first retry.
    pub(crate) pause: Duration,
    /// Whether another node forwarded the request here. Only that node retries it.
    pub(crate) is_peers: bool,
    /// Whether an attempt had an unknown outcome.
    pub(crate) doubtful: bool,
    pub(super) tries: u32,
}

impl Trip {
    /// The state of a request that entered the cluster at this node.
    pub(crate) fn new(deadline: Time) -> Self {
        let (hops, pause) = (Hops::NONE, Duration::ZERO);
        Self { deadline, hops, pause, is_peers: false, doubtful: false, tries: 0 }
    }

    /// The state of a request that another node forwarded here.
    pub(crate) fn of(hops: Hops, deadline: Time) -> Self {
        Self { hops, is_peers: true, ..Self::new(deadline) }
    }
}

/// A request to another node that is in flight or waits for its next attempt.
#[derive(Debug)]
pub(crate) struct Errand {
    pub(crate) purpose: Purpose,
    pub(crate) request: Arc<Request>,
    pub(crate) trip: Trip,
    /// The target of the current attempt; `None` during a backoff and while it is served locally.
    pub(crate) to: Option<Leader>,
    pub(super) bytes: usize,
    /// The end of a fetch's wait for its first message.
    pub(super) until: Time,
}

impl Errand {
    /// Creates a request that has had no attempt yet.
    pub(crate) fn idle(purpose: Purpose, request: Arc<Request>, trip: Trip) -> Self {
        Self { purpose, request, trip, to: None, bytes: 0, until: Time(0) }
    }
}

/// The target of an attempt: a node, and the partitions and epochs that it is believed to lead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Leader {
    pub(crate) disk: DiskId,
    pub(crate) believed: Vec<(PartitionId, Epoch)>,
}

/// The requests between one shard and other nodes, in both directions.
#[derive(Debug)]
pub(crate) struct Errands {
    pub(crate) dht: Dht,
    pub(crate) breakers: Breakers,
    pub(crate) under_way: BTreeMap<RequestId, Errand>,
    /// The time of the next attempt of each request that is backing off.
    pauses: BTreeSet<(Time, RequestId)>,
    bytes: usize,
    dice: Dice,
    /// The call that watches each subscription on each other node for available messages.
    pub(crate) awaits: BTreeMap<(SubscriptionId, DiskId), RequestId>,
}

impl Errands {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            dht: Dht::default(),
            breakers: Breakers::default(),
            under_way: BTreeMap::new(),
            pauses: BTreeSet::new(),
            bytes: 0,
            dice: Dice::new(seed),
            awaits: BTreeMap::new(),
        }
    }

    /// The time of the next retry.
    pub(crate) fn wakeup(&self) -> Option<Time> {
        self.pauses.first().map(|&(at, _)| at)
    }

    /// Removes and returns a retry that is due.
    pub(crate) fn due(&mut self, now: Time) -> Option<RequestId> {
        let &(at, id) = self.pauses.first()?;
        (at <= now).then(|| self.pauses.pop_first())?;
        Some(id)
    }

    /// Whether another request with `bytes` of messages fits.
    fn has_room(&self, bytes: usize) -> bool {
        let is_light = self.bytes == 0 || self.bytes + bytes <= ERRANDS_BYTES_MAX;
        self.under_way.len() < ERRANDS_MAX && is_light
    }

    /// Adds a request, or returns it if a limit is reached.
    pub(crate) fn put(&mut self, id: RequestId, errand: Errand) -> Result<(), Box<Errand>> {
        if !self.has_room(errand.bytes) {
            return Err(Box::new(errand));
        }
        self.bytes += errand.bytes;
        self.under_way.insert(id, errand);
        Ok(())
    }

    pub(crate) fn remove(&mut self, id: RequestId) -> Option<Errand> {
        let errand = self.under_way.remove(&id)?;
        self.bytes -= errand.bytes;
        Some(errand)
    }

    /// Changes the id of a request in flight, so that a late response to the old id is ignored.
    pub(crate) fn rename(&mut self, old: RequestId, new: RequestId) {
        if let Some(errand) = self.under_way.remove(&old) {
            self.under_way.insert(new, errand);
        }
    }

    /// Returns the idempotent requests in flight to former leaders of these partitions that will
    /// not respond, because they are down or have restarted.
    pub(crate) fn stranded(&self, view: &View, led_anew: &BTreeSet<PartitionId>) -> Vec<RequestId> {
        let is_silent = |id: &PartitionId, disk: DiskId| {
            // A former leader that is still up responds that it no longer leads.
            let leads = view.partitions.get(id).is_some_and(|partition| partition.leader == disk);
            led_anew.contains(id) && (leads || !view.is_up(disk))
        };
        let is_stranded = |errand: &Errand| {
            let of = |to: &Leader| to.believed.iter().any(|(id, _)| is_silent(id, to.disk));
            errand.to.as_ref().is_some_and(of) && is_repeatable(&errand.request)
        };
        let all = self.under_way.iter().filter(|(_, errand)| is_stranded(errand));
        all.map(|(id, _)| *id).collect()
    }

    /// Schedules the next attempt of a request. Returns `false` if it would miss the deadline.
    pub(crate) fn rest(&mut self, id: RequestId, at_once: bool, now: Time) -> bool {
        let Some(errand) = self.under_way.get_mut(&id) else { return false };
        errand.to = None;
        let trip = &mut errand.trip;
        let mut at = now;
        if !at_once {
            trip.pause = (trip.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
            at = now + self.dice.jitter(trip.pause);
        }
        let fits = at < trip.deadline;
        if fits {
            self.pauses.insert((at, id));
        }
        fits
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        let bounds = [
            ("requests to other nodes", self.under_way.len(), ERRANDS_MAX),
            ("scheduled retries", self.pauses.len(), self.under_way.len()),
            ("remote subscription watches", self.awaits.len(), self.under_way.len()),
        ];
        if let Some((what, len, max)) = bounds.iter().find(|(_, len, max)| len > max) {
            return Err(format!("{len} {what}, the limit is {max}"));
        }
        let bytes: usize = self.under_way.values().map(|errand| errand.bytes).sum();
        if bytes != self.bytes || bytes > ERRANDS_BYTES_MAX.max(MESSAGES_BYTES_MAX) {
            return Err(format!("forwarded requests hold {bytes} bytes, which is over the limit or differs from the recorded {}", self.bytes));
        }
        self.breakers.check()?;
        self.dht.check()
    }
}

/// The approximate size of a request's messages, and the part of it that is envelopes.
pub(super) fn bytes_of(request: &Request) -> (usize, usize) {
    let of = |items: &[Submission]| {
        items.iter().fold((0, 0), |(all, heads), item| {
            let bytes = item.draft.bytes_about();
            (all + bytes, heads + bytes - item.draft.payload.len())
        })
    };
    match request {
        Request::Publish(submission) => of(std::slice::from_ref(submission)),
        Request::PublishBatch(items, _) => of(items),
        Request::Fetch { .. }
        | Request::Trim { .. }
        | Request::Pull { .. }
        | Request::Settle { .. }
        | Request::Await { .. }
        | Request::Describe => (0, 0),
    }
}

/// Whether repeating a request that took effect changes nothing and gets an equivalent response.
pub(super) fn is_repeatable(request: &Request) -> bool {
    match request {
        Request::Publish(_)
        | Request::PublishBatch(..)
        | Request::Fetch { .. }
        | Request::Settle { verdict: Verdict::Ack, .. } => true,
        // A repeated purge of everything would also remove the messages published since.
        Request::Trim { below, .. } => below.0 < NUMBER_MAX,
        Request::Settle {
            verdict: Verdict::Nack { .. } | Verdict::Extend { .. } | Verdict::Release,
            ..
        }
        | Request::Pull { .. }
        | Request::Await { .. }
        | Request::Describe => false,
    }
}

/// Whether the response is of a kind that fits the request. If not, the outcome is unknown.
pub(super) fn answers(request: &Request, response: &Response) -> bool {
    match response {
        Response::Published { .. } => matches!(request, Request::Publish(_)),
        Response::Batch(_) => matches!(request, Request::PublishBatch(..)),
        Response::Fetched { .. } => matches!(request, Request::Fetch { .. }),
        Response::Trimmed { .. } => matches!(request, Request::Trim { .. }),
        Response::Pulled(_) => matches!(request, Request::Pull { .. }),
        Response::Settled { .. } => matches!(request, Request::Settle { .. }),
        Response::Available(_) => matches!(request, Request::Await { .. }),
        Response::Refused(_) | Response::Unknown => true,
        Response::Described(_) => false,
    }
}

/// The time for which a request may wait for messages at the node that serves it.
pub(super) fn wait_of(request: &Request) -> Duration {
    match request {
        Request::Fetch { wait, .. } => *wait,
        Request::Await { lasts, .. } => *lasts,
        Request::Publish(_)
        | Request::PublishBatch(..)
        | Request::Trim { .. }
        | Request::Pull { .. }
        | Request::Settle { .. }
        | Request::Describe => Duration::ZERO,
    }
}
