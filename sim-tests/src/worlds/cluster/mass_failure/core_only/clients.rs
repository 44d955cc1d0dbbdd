//! One client for each partition, with the timeouts and the backoff of the whole nodes' writers.
//! Each attempt goes to a random node.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::broker::event::ShardInput;
use sprawl_core::broker::log::Record;
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::ids::{Offset, RequestId, Source, TopicName};

use super::{Event, World};
use crate::history::MessageAttributes;
use crate::invariants::{OffsetsById, add_record};
use crate::worlds::cluster::mass_failure::writers::{
    BACKOFF_MAX, BACKOFF_MIN, CONNECT_TIMEOUT, RESPONSE_TIMEOUT,
};
use crate::worlds::cluster::messaging::{build_request, fetch, topic};

/// More messages than a client writes.
const PAGE: usize = 100;
/// The number of dead nodes that a client tries before it keeps to running ones. Otherwise the
/// unluckiest of 100,000 clients would draw ten in a row, and its luck would be the result.
const MISSES_MAX: u32 = 2;

#[derive(Default)]
pub(super) struct Clients {
    pub(super) all: Vec<Client>,
    pending: BTreeMap<RequestId, usize>,
    pub(super) failed_at: Option<Duration>,
    /// The numbers of acknowledged messages that were read back, and lost with all replicas.
    pub(super) read_back: u64,
    pub(super) lost: u64,
}

pub(super) struct Client {
    pub(super) topic: TopicName,
    pub(super) goal: Option<Goal>,
    /// The offset of each acknowledged message.
    pub(super) offsets: Vec<Offset>,
    /// The time of the first attempt of the current request.
    began: Duration,
    backoff: Duration,
    /// The number of times that the client has failed to connect.
    misses: u32,
    /// The time from the failure until a message that was first sent after it was acknowledged.
    pub(super) gap: Option<Duration>,
}

/// A step that a client tries until it succeeds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    WriteOne,
    /// Write at the plan's pace, until a message from after the failure is acknowledged.
    OutlastFailure,
    ReadBack,
    /// Get an error from a lost partition, which must not appear empty.
    BeRefused,
}

impl Clients {
    pub(super) fn new(partitions: u64) -> Self {
        let client = |number| Client {
            topic: topic(number),
            goal: None,
            offsets: Vec::new(),
            began: Duration::ZERO,
            backoff: BACKOFF_MIN,
            misses: 0,
            gap: None,
        };
        Self { all: (0..partitions).map(client).collect(), ..Self::default() }
    }

    pub(super) fn acknowledged(&self) -> u64 {
        self.all.iter().map(|client| client.offsets.len() as u64).sum()
    }

    /// Abandons all requests. Attempts that are already scheduled find no goal.
    pub(super) fn give_up(&mut self) {
        self.pending.clear();
        self.all.iter_mut().for_each(|client| client.goal = None);
    }
}

impl World {
    /// Lets a client begin at a random time within `spread`.
    pub(super) fn set_goal(&mut self, number: usize, goal: Goal, spread: Duration) {
        self.clients.all[number].goal = Some(goal);
        let delay = Duration::from_micros(self.rng.range(0, spread.as_micros() as u64));
        self.begin_request(number, self.now + delay);
    }

    pub(super) fn attempt(&mut self, number: usize) {
        let client = &mut self.clients.all[number];
        let Some(goal) = client.goal else { return };
        let mut machine = self.rng.range(0, self.nodes.len() as u64 - 1) as usize;
        if client.misses >= MISSES_MAX {
            let mut others = (machine..self.nodes.len()).chain(0..machine);
            machine = others.find(|other| self.nodes[*other].process.is_some()).unwrap_or(machine);
        }
        if self.nodes[machine].process.is_none() {
            client.misses += 1;
            return self.schedule(CONNECT_TIMEOUT, Event::Attempt(number));
        }
        let request = match goal {
            Goal::WriteOne | Goal::OutlastFailure => {
                let id = message_id(number, client.offsets.len());
                let source = Source(number as u64 + 1);
                let attributes = MessageAttributes::default();
                Request::Publish(build_request(source, &id, &client.topic, &attributes))
            }
            Goal::ReadBack | Goal::BeRefused => {
                fetch(&client.topic, 0, Offset(0), PAGE, Duration::ZERO)
            }
        };
        let id = RequestId(self.next_number());
        self.clients.pending.insert(id, number);
        self.tell_shard(machine, ShardInput::Requested { id, request });
        // A node looks for a leader for some seconds before it refuses.
        if goal != Goal::BeRefused {
            self.schedule(RESPONSE_TIMEOUT, Event::Response(id, Response::Unknown));
        }
    }

    pub(super) fn on_response(&mut self, id: RequestId, response: Response) {
        let Some(number) = self.clients.pending.remove(&id) else { return };
        let client = &mut self.clients.all[number];
        if let Response::Published { offset, .. } = response {
            self.on_published(number, offset);
        } else if let Response::Fetched { records, .. } = &response {
            self.on_fetched(number, records);
        } else if client.goal == Some(Goal::BeRefused) && matches!(response, Response::Refused(_)) {
            client.goal = None;
            self.clients.lost += client.offsets.len() as u64;
        } else {
            let backoff = client.backoff;
            client.backoff = (backoff * 2).min(BACKOFF_MAX);
            self.schedule(backoff, Event::Attempt(number));
        }
    }

    fn begin_request(&mut self, number: usize, at: Duration) {
        let client = &mut self.clients.all[number];
        client.began = at;
        client.backoff = BACKOFF_MIN;
        self.schedule_at(at, Event::Attempt(number));
    }

    fn on_published(&mut self, number: usize, offset: Offset) {
        let client = &mut self.clients.all[number];
        client.offsets.push(offset);
        let failed_at = self.clients.failed_at.filter(|failed_at| *failed_at < client.began);
        client.gap = failed_at.map(|failed_at| self.now - failed_at);
        if client.goal == Some(Goal::OutlastFailure) && client.gap.is_none() {
            let due = client.began + Duration::from_millis(self.plan.pause_ms);
            self.begin_request(number, due.max(self.now));
        } else {
            client.goal = None;
        }
    }

    /// Checks NothingAckedIsLost.
    fn on_fetched(&mut self, number: usize, records: &[Record]) {
        let client = &mut self.clients.all[number];
        client.goal = None;
        let mut found = OffsetsById::new();
        records.iter().for_each(|record| add_record(record, &mut found, &self.findings));
        for (turn, offset) in client.offsets.iter().enumerate() {
            let id = message_id(number, turn);
            if found.get(&id) == Some(offset) {
                self.clients.read_back += 1;
            } else {
                let detail = format!("'{}' no longer has {id} at offset {offset}", client.topic);
                self.findings.violated("NothingAckedIsLost", detail);
            }
        }
    }
}

fn message_id(client: usize, turn: usize) -> String {
    format!("w{client}-{turn}")
}
