//! The timeline of a run for the `explain` command: the events on each machine, and the messages
//! between machines. In other runs it is disabled, and no text is formatted.

mod cuts;
mod machines;
mod page;
mod paths;

use std::collections::{BTreeMap, VecDeque};
use std::hash::{Hash, Hasher};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use serde::Serialize;
use sprawl_core::digest::Digest;
use sprawl_core::ids::{PartitionId, RequestId, ShardId};

pub(crate) use cuts::CutLinks;
pub(crate) use machines::{record_shard_effects, record_shard_input, view_changes};
pub(crate) use page::{Heading, render_page};
use paths::Paths;

use crate::event_log::PendingRequests;

/// Maximum length of an event's text in characters. Longer texts are truncated.
const TEXT_MAX: usize = 400;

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
pub(crate) enum EventCategory {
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
struct TimelineEvent {
    at_us: u64,
    lane: usize,
    kind: EventCategory,
    partition: Option<u64>,
    text: String,
}

/// A message from one lane to another.
#[derive(Clone, Debug, Serialize)]
struct TimelineMessage {
    from: usize,
    sent_us: u64,
    to: usize,
    /// Arrival time, or `None` if the message never arrived.
    came_us: Option<u64>,
    kind: EventCategory,
    partition: Option<u64>,
    text: String,
}

/// The recorded events and messages. The page reads them as JSON.
#[derive(Debug, Default, Serialize)]
struct TimelineData {
    lanes: Vec<String>,
    moments: Vec<TimelineEvent>,
    flights: Vec<TimelineMessage>,
    paths: Paths,
    /// The lanes that are cut off from each time on.
    cuts: Vec<(u64, Vec<usize>)>,
    #[serde(skip)]
    requests: BTreeMap<Lane, PendingRequests>,
    /// Indexes of messages in flight, by destination lane and message hash. Identical messages are
    /// assumed to arrive in the order in which they were sent.
    #[serde(skip)]
    in_flight: BTreeMap<(usize, u64), VecDeque<usize>>,
    /// The source lane of each pending request, by destination lane, shard and request id.
    #[serde(skip)]
    requesters: BTreeMap<(usize, (ShardId, RequestId)), Lane>,
}

/// A handle that records a timeline. Clones share it, and the default is disabled.
#[derive(Clone, Debug, Default)]
pub(crate) struct Timeline {
    data: Option<Arc<Mutex<TimelineData>>>,
}

impl Timeline {
    /// Creates an enabled timeline.
    pub(crate) fn enabled() -> Self {
        Self { data: Some(Arc::default()) }
    }

    /// Whether events are recorded.
    pub(crate) fn is_enabled(&self) -> bool {
        self.data.is_some()
    }

    /// Calls `f` with the data and the current time in microseconds, if the timeline is enabled.
    fn with_data<T>(&self, f: impl FnOnce(&mut TimelineData, u64) -> T) -> Option<T> {
        let data = self.data.as_ref()?;
        let now = crate::time::elapsed().as_micros() as u64;
        Some(f(&mut data.lock().unwrap_or_else(PoisonError::into_inner), now))
    }

    /// Records an event.
    pub(crate) fn record(
        &self,
        lane: Lane,
        kind: EventCategory,
        partition: Option<PartitionId>,
        text: impl FnOnce() -> String,
    ) {
        self.with_data(|data, at_us| {
            let lane = data.lane(lane);
            let partition = partition.map(|id| id.0);
            let text = truncate(text());
            data.moments.push(TimelineEvent { at_us, lane, kind, partition, text });
        });
    }

    /// Records a change in the state of a machine's process. `exit` is set if the process has
    /// ended, and says whether its machine has lost power.
    pub(crate) fn on_process(&self, machine: usize, what: &str, exit: Option<bool>) {
        self.record(Lane::Machine(machine), EventCategory::Process, None, || what.to_owned());
        if let Some(loses_power) = exit {
            self.with_data(|data, _| data.paths.on_exit(Lane::Machine(machine), loses_power));
        }
    }

    /// Records a change of the cut links.
    pub(crate) fn on_cuts(&self, cuts: &CutLinks) {
        self.record(Lane::World, EventCategory::Fault, None, || cuts.describe());
        let lanes = cuts.victims().into_iter().map(|machine| Lane::Machine(machine).number());
        self.with_data(|data, at_us| data.cuts.push((at_us, lanes.collect())));
    }

    /// Records a sent message, described by its `Debug` output.
    pub(crate) fn on_send(
        &self,
        from: Lane,
        to: Lane,
        kind: EventCategory,
        partition: Option<PartitionId>,
        message: &(impl Hash + std::fmt::Debug),
    ) {
        self.on_send_with_text(from, to, kind, partition, message, || format!("{message:?}"));
    }

    /// Records a sent message with a custom description.
    fn on_send_with_text(
        &self,
        from: Lane,
        to: Lane,
        kind: EventCategory,
        partition: Option<PartitionId>,
        message: &impl Hash,
        text: impl FnOnce() -> String,
    ) {
        self.with_data(|data, sent_us| {
            let from = data.lane(from);
            let to = data.lane(to);
            let partition = partition.map(|id| id.0);
            let text = truncate(text());
            let number = data.flights.len();
            let flight =
                TimelineMessage { from, sent_us, to, came_us: None, kind, partition, text };
            data.flights.push(flight);
            data.in_flight.entry((to, message_hash(message))).or_default().push_back(number);
        });
    }

    /// Records the arrival of a message. Returns its source lane if its sending was recorded.
    pub(crate) fn on_receive(&self, to: Lane, message: &impl Hash) -> Option<Lane> {
        let from = self.with_data(|data, came_us| {
            let waiting = data.in_flight.get_mut(&(to.number(), message_hash(message)))?;
            let flight = &mut data.flights[waiting.pop_front()?];
            flight.came_us = Some(came_us);
            Some(flight.from)
        });
        Some(match from.flatten()? {
            0 => Lane::World,
            1 => Lane::Clients,
            machine => Lane::Machine(machine - 2),
        })
    }
}

impl Timeline {
    /// Records the arrival of a peer request.
    fn on_request(&self, at: Lane, id: (ShardId, RequestId), request: &impl Hash) {
        if let Some(from) = self.on_receive(at, request) {
            self.with_data(|data, _| data.requesters.insert((at.number(), id), from));
        }
    }

    /// Records the sending of the response to a peer request.
    fn on_response(
        &self,
        at: Lane,
        id: (ShardId, RequestId),
        partition: Option<PartitionId>,
        response: &impl Hash,
        text: impl FnOnce() -> String,
    ) {
        let requester = self.with_data(|data, _| data.requesters.remove(&(at.number(), id)));
        if let Some(requester) = requester.flatten() {
            self.on_send_with_text(at, requester, EventCategory::Call, partition, response, text);
        }
    }
}

impl TimelineData {
    /// Returns the number of a lane, adding it and all lower lanes if necessary.
    fn lane(&mut self, lane: Lane) -> usize {
        let number = lane.number();
        while self.lanes.len() <= number {
            self.lanes.push(Lane::name(self.lanes.len()));
        }
        number
    }
}

fn message_hash(message: &impl Hash) -> u64 {
    let mut digest = Digest::default();
    message.hash(&mut digest);
    digest.finish()
}

/// Truncates a text to `TEXT_MAX` characters.
fn truncate(text: String) -> String {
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
