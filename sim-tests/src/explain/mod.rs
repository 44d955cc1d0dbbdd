//! The timeline of a run for the `explain` command: the events on each machine, and the messages
//! between machines. In other runs it is disabled, and no text is formatted.

mod machines;
mod page;

use std::collections::{BTreeMap, VecDeque};
use std::hash::{Hash, Hasher};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use serde::Serialize;
use sprawl_core::digest::Digest;
use sprawl_core::ids::{PartitionId, RequestId};

pub(crate) use machines::{shard_does, shard_takes, view_changes};
pub(crate) use page::{Heading, page};

/// Maximum length of an event's text in characters. Longer texts are truncated.
const TEXT_MAX: usize = 240;

/// A row of the timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    /// Global events: faults, healing and violations.
    World,
    /// The clients.
    Clients,
    /// A machine, by its number.
    Machine(usize),
}

impl Lane {
    fn number(self) -> usize {
        match self {
            Self::World => 0,
            Self::Clients => 1,
            Self::Machine(number) => number + 2,
        }
    }

    fn name(number: usize) -> String {
        match number {
            0 => "world".to_owned(),
            1 => "clients".to_owned(),
            machine => format!("machine {}", machine - 2),
        }
    }
}

/// The category of an event, by which the page filters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    /// An invariant violation.
    Violation,
    /// A fault, or its end.
    Fault,
    /// A process starts or stops.
    Process,
    /// An event of the metadata Raft group.
    Raft,
    /// A change of a partition's leader or ISR.
    Partition,
    /// A replication message.
    Replica,
    /// A forwarded client request, or its response.
    Call,
    /// An event or message of the control state machines.
    Control,
    /// A client request or response.
    Client,
    /// A disk or object store operation.
    Disk,
}

/// An event in one lane.
#[derive(Clone, Debug, Serialize)]
struct Moment {
    at_us: u64,
    lane: usize,
    kind: Kind,
    partition: Option<u64>,
    text: String,
}

/// A message from one lane to another.
#[derive(Clone, Debug, Serialize)]
struct Flight {
    from: usize,
    sent_us: u64,
    to: usize,
    /// Arrival time, or `None` if the message never arrived.
    came_us: Option<u64>,
    kind: Kind,
    partition: Option<u64>,
    text: String,
}

/// The recorded events and messages. `page.html` reads them as JSON.
#[derive(Debug, Default, Serialize)]
struct Told {
    lanes: Vec<String>,
    moments: Vec<Moment>,
    flights: Vec<Flight>,
    /// Indexes of messages in flight, by destination lane and message hash. Identical messages are
    /// assumed to arrive in the order in which they were sent.
    #[serde(skip)]
    under_way: BTreeMap<(usize, u64), VecDeque<usize>>,
    /// The source lane of each pending request, by destination lane and request id.
    #[serde(skip)]
    asked: BTreeMap<(usize, RequestId), Lane>,
}

/// A handle that records a timeline. Clones share it, and the default is disabled.
#[derive(Clone, Debug, Default)]
pub(crate) struct Story {
    told: Option<Arc<Mutex<Told>>>,
}

impl Story {
    /// Creates an enabled timeline.
    pub(crate) fn heard() -> Self {
        Self { told: Some(Arc::default()) }
    }

    /// Whether events are recorded.
    pub(crate) fn is_heard(&self) -> bool {
        self.told.is_some()
    }

    /// Calls `f` with the data and the current time in microseconds, if the timeline is enabled.
    fn tell<T>(&self, tell: impl FnOnce(&mut Told, u64) -> T) -> Option<T> {
        let told = self.told.as_ref()?;
        let now = madsim::time::TimeHandle::current().elapsed().as_micros() as u64;
        Some(tell(&mut told.lock().unwrap_or_else(PoisonError::into_inner), now))
    }

    /// Records an event.
    pub(crate) fn happens(
        &self,
        lane: Lane,
        kind: Kind,
        partition: Option<PartitionId>,
        text: impl FnOnce() -> String,
    ) {
        self.tell(|told, at_us| {
            let lane = told.lane(lane);
            let (partition, text) = (partition.map(|id| id.0), cut(text()));
            told.moments.push(Moment { at_us, lane, kind, partition, text });
        });
    }

    /// Records a sent message, described by its `Debug` output.
    pub(crate) fn leaves(
        &self,
        way: (Lane, Lane),
        kind: Kind,
        partition: Option<PartitionId>,
        message: &(impl Hash + std::fmt::Debug),
    ) {
        self.leaves_as(way, (kind, partition), message, || format!("{message:?}"));
    }

    /// Records a sent message with a custom description.
    fn leaves_as(
        &self,
        (from, to): (Lane, Lane),
        (kind, partition): (Kind, Option<PartitionId>),
        message: &impl Hash,
        text: impl FnOnce() -> String,
    ) {
        self.tell(|told, sent_us| {
            let (from, to) = (told.lane(from), told.lane(to));
            let (partition, text) = (partition.map(|id| id.0), cut(text()));
            let number = told.flights.len();
            let flight = Flight { from, sent_us, to, came_us: None, kind, partition, text };
            told.flights.push(flight);
            told.under_way.entry((to, key(message))).or_default().push_back(number);
        });
    }

    /// Records the arrival of a message. Returns its source lane if its sending was recorded.
    pub(crate) fn arrives(&self, to: Lane, message: &impl Hash) -> Option<Lane> {
        let from = self.tell(|told, came_us| {
            let waiting = told.under_way.get_mut(&(to.number(), key(message)))?;
            let flight = &mut told.flights[waiting.pop_front()?];
            flight.came_us = Some(came_us);
            Some(flight.from)
        })??;
        Some(match from {
            0 => Lane::World,
            1 => Lane::Clients,
            machine => Lane::Machine(machine - 2),
        })
    }
}

impl Story {
    /// Records the arrival of a peer request.
    fn asked(&self, at: Lane, id: RequestId, ask: &impl Hash) {
        if let Some(from) = self.arrives(at, ask) {
            self.tell(|told, _| told.asked.insert((at.number(), id), from));
        }
    }

    /// Records the sending of the response to a peer request.
    fn answers(&self, at: Lane, id: RequestId, answer: &(impl Hash + std::fmt::Debug)) {
        let asker = self.tell(|told, _| told.asked.remove(&(at.number(), id)));
        if let Some(asker) = asker.flatten() {
            self.leaves((at, asker), Kind::Call, None, answer);
        }
    }
}

impl Told {
    /// Returns the number of a lane, adding it and all lower lanes if necessary.
    fn lane(&mut self, lane: Lane) -> usize {
        let number = lane.number();
        while self.lanes.len() <= number {
            self.lanes.push(Lane::name(self.lanes.len()));
        }
        number
    }
}

fn key(message: &impl Hash) -> u64 {
    let mut digest = Digest::default();
    message.hash(&mut digest);
    digest.finish()
}

/// Truncates a text to `TEXT_MAX` characters.
fn cut(text: String) -> String {
    match text.char_indices().nth(TEXT_MAX) {
        Some((at, _)) => format!("{}…", &text[..at]),
        None => text,
    }
}

/// Returns the lane of the cluster machine at an address, assuming that machines have not swapped
/// addresses.
pub(crate) fn machine_at(address: SocketAddr) -> Option<Lane> {
    let std::net::IpAddr::V4(ip) = address.ip() else { return None };
    let [10, 1..=255, high, low] = ip.octets() else { return None };
    Some(Lane::Machine(usize::from(high) * 200 + usize::from(low.checked_sub(1)?)))
}
