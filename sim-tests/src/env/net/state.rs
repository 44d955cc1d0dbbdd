//! The state of the simulated network: links, hosts, connections, and the delivery of due packets.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::addresses::Addresses;
use super::agenda::Agenda;
use super::flow::{End, Segment, lost};
use super::knobs::{Counts, Knobs};
use crate::plan::Draw;

/// Maximum number of datagrams queued at a socket.
const DATAGRAMS_MAX: usize = 4_096;
/// Maximum queueing delay on a bandwidth-limited link. A datagram that would wait longer is
/// dropped.
const QUEUE_MAX: Duration = Duration::from_millis(200);
/// Maximum extra latency after healing, in microseconds.
const HEALED_TAIL_US_MAX: u64 = 1_000_000;

/// One of the two ends of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Dialer,
    Listener,
}

impl Side {
    fn other(self) -> Self {
        match self {
            Self::Dialer => Self::Listener,
            Self::Listener => Self::Dialer,
        }
    }
}

/// Identifies a connection end by connection number and side.
pub(super) type Place = (usize, Side);

/// The dialer's and the listener's end of a connection.
pub(super) struct Flow([End; 2]);

impl Flow {
    pub(super) fn end(&mut self, side: Side) -> &mut End {
        &mut self.0[side as usize]
    }
}

/// The sockets of a process.
pub(super) struct Host {
    /// Identifies the process.
    pub(super) serial: u64,
    pub(super) datagrams: VecDeque<(SocketAddr, Bytes)>,
    pub(super) connected: VecDeque<usize>,
    pub(super) receiver: Option<Waker>,
    pub(super) acceptor: Option<Waker>,
}

enum Event {
    Datagram {
        from: SocketAddr,
        to: SocketAddr,
        body: Bytes,
    },
    /// Segments sent by an end are due.
    Arrive(Place),
    /// A stalled end retransmits.
    Retry(Place),
    /// An end learns that the other end is closed.
    Reset(Place, ErrorKind),
}

pub(super) struct State {
    pub(super) counts: Counts,
    pub(super) addresses: Addresses,
    dice: Draw,
    usual: Knobs,
    links: BTreeMap<(IpAddr, IpAddr), Knobs>,
    pub(super) hosts: BTreeMap<SocketAddr, Host>,
    /// Time until which each bandwidth-limited link is busy.
    busy: BTreeMap<(IpAddr, IpAddr), Instant>,
    /// Machines without power.
    dark: BTreeSet<IpAddr>,
    /// All connections by number, with `None` for those that have been freed.
    flows: Vec<Option<Box<Flow>>>,
    agenda: Agenda<Event>,
    /// The last serial number given to a process.
    last: u64,
}

impl State {
    pub(super) fn new(usual: Knobs, dice: Draw) -> Self {
        Self {
            counts: Counts::default(),
            addresses: Addresses::default(),
            dice,
            usual,
            links: BTreeMap::new(),
            busy: BTreeMap::new(),
            hosts: BTreeMap::new(),
            dark: BTreeSet::new(),
            flows: Vec::new(),
            agenda: Agenda::new(),
            last: 0,
        }
    }

    pub(super) fn number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    pub(super) fn knobs_mut(&mut self, link: (IpAddr, IpAddr)) -> &mut Knobs {
        self.links.entry(link).or_insert(self.usual)
    }

    fn knobs(&self, from: SocketAddr, to: SocketAddr) -> Knobs {
        let link = (self.addresses.owner(from.ip()), self.addresses.owner(to.ip()));
        self.links.get(&link).copied().unwrap_or(self.usual)
    }

    /// Restores all links to their initial settings, and caps the extra latency so that no node is
    /// suspected. Releases the segments queued on bandwidth-limited links.
    pub(super) fn heal(&mut self) {
        self.links.clear();
        self.usual.tail_us_max = self.usual.tail_us_max.min(HEALED_TAIL_US_MAX);
        if std::mem::take(&mut self.busy).is_empty() {
            return;
        }
        let soon = Instant::now() + QUEUE_MAX;
        let mut late = Vec::new();
        for (number, flow) in self.flows.iter_mut().enumerate() {
            let Some(flow) = flow else { continue };
            for side in [Side::Dialer, Side::Listener] {
                let under_way = &mut flow.end(side).under_way;
                if under_way.back().is_some_and(|(due, _)| *due > soon) {
                    under_way.iter_mut().for_each(|(due, _)| *due = soon.min(*due));
                    late.push((number, side));
                }
            }
        }
        late.into_iter().for_each(|place| self.agenda.add(soon, Event::Arrive(place)));
    }

    /// Returns the queueing and transmission delay of `bytes` on a link, or `None` if they would
    /// queue for longer than `wait_max` and are dropped.
    fn crossing(
        &mut self,
        (from, to): (SocketAddr, SocketAddr),
        Knobs { bytes_per_ms, .. }: Knobs,
        bytes: usize,
        wait_max: Duration,
    ) -> Option<Duration> {
        if bytes_per_ms == 0 {
            return Some(Duration::ZERO);
        }
        let now = Instant::now();
        let free = self.busy.entry((from.ip(), to.ip())).or_insert(now);
        let begins = now.max(*free);
        (begins - now <= wait_max).then(|| {
            *free = begins + Duration::from_micros(1_000 * bytes as u64 / bytes_per_ms);
            *free - now
        })
    }

    pub(super) fn power(&mut self, machine: IpAddr) {
        self.dark.remove(&machine);
    }

    pub(super) fn lose_power(&mut self, machine: IpAddr) {
        self.dark.insert(machine);
        self.hosts.retain(|at, _| at.ip() != machine);
        for flow in self.flows.iter_mut().flatten() {
            for end in flow.0.iter_mut().filter(|end| end.at.ip() == machine) {
                // Segments that have left the machine still arrive. Pending retransmissions do not.
                if end.stall.take().is_some() {
                    end.under_way.clear();
                }
                (end.gone, end.finished) = (true, true);
            }
        }
        (0..self.flows.len()).for_each(|number| self.forget(number));
    }

    /// Processes all due events, and arranges for `task` to be woken for the next one.
    pub(super) fn pass(&mut self, task: &Waker) {
        let now = Instant::now();
        while let Some(event) = self.agenda.take(now, task) {
            match event {
                Event::Datagram { from, to, body } => self.datagram_arrives(from, to, body),
                Event::Arrive(place) => self.arrive(place, now, false),
                Event::Retry(place) => self.arrive(place, now, true),
                Event::Reset(place, kind) => {
                    if let Some(end) = self.end(place) {
                        end.fail(kind);
                    }
                }
            }
        }
    }

    pub(super) fn send_datagram(&mut self, from: SocketAddr, to: SocketAddr, body: &[u8]) {
        self.counts.datagrams += 1;
        let knobs = self.knobs(from, to);
        let crossing = self.crossing((from, to), knobs, body.len(), QUEUE_MAX);
        let crossing = crossing.filter(|_| !knobs.cut && !knobs.loses(&mut self.dice));
        let Some(crossing) = crossing else {
            self.counts.lost += 1;
            return;
        };
        let twice = knobs.doubles(&mut self.dice);
        self.counts.doubled += u64::from(twice);
        for _ in 0..=u8::from(twice) {
            let due = Instant::now() + crossing + knobs.delay(&mut self.dice);
            let body = Bytes::copy_from_slice(body);
            self.agenda.add(due, Event::Datagram { from, to, body });
        }
    }

    fn datagram_arrives(&mut self, from: SocketAddr, to: SocketAddr, body: Bytes) {
        let cut = self.knobs(from, to).cut;
        let host = self.hosts.get_mut(&to).filter(|_| !cut);
        match host.filter(|host| host.datagrams.len() < DATAGRAMS_MAX) {
            None => self.counts.lost += 1,
            Some(host) => {
                host.datagrams.push_back((from, body));
                host.receiver.take().into_iter().for_each(Waker::wake);
            }
        }
    }

    pub(super) fn end(&mut self, (flow, side): Place) -> Option<&mut End> {
        self.flows[flow].as_mut().map(|flow| flow.end(side))
    }

    /// Starts a handshake, and returns the connection number.
    pub(super) fn connect(&mut self, from: SocketAddr, to: SocketAddr) -> usize {
        self.counts.connections += 1;
        let number = self.flows.len();
        self.flows.push(Some(Box::new(Flow([End::new(from), End::new(to)]))));
        self.send((number, Side::Dialer), Segment::Open);
        number
    }

    /// Sends a segment, to arrive after all earlier segments of the same end.
    pub(super) fn send(&mut self, place: Place, segment: Segment) {
        let Some(flow) = &mut self.flows[place.0] else { return };
        let (from, to) = (flow.end(place.1).at, flow.end(place.1.other()).at);
        let knobs = self.knobs(from, to);
        let bytes = if let Segment::Data(bytes) = &segment { bytes.len() } else { 0 };
        let crossing = self.crossing((from, to), knobs, bytes, Duration::MAX).unwrap_or_default();
        let mut due = Instant::now() + crossing + knobs.delay(&mut self.dice);
        if knobs.loses(&mut self.dice) {
            due += lost();
        }
        let Some(end) = self.end(place) else { return };
        if end.broken.is_some() {
            return;
        }
        let due = end.under_way.back().map_or(due, |(before, _)| due.max(*before));
        end.under_way.push_back((due, segment));
        if end.stall.is_none() {
            self.agenda.add(due, Event::Arrive(place));
        }
    }

    /// Delivers an end's due segments, or stalls it if the link is cut or the peer has no power.
    fn arrive(&mut self, place: Place, now: Instant, retry: bool) {
        let (number, side) = place;
        let Some(flow) = &mut self.flows[number] else { return };
        let (from, to) = (flow.end(side).at, flow.end(side.other()).at);
        let end = flow.end(side);
        if end.under_way.is_empty() || end.stall.is_some() != retry {
            return;
        }
        if self.dark.contains(&to.ip()) || self.knobs(from, to).cut {
            return self.stall(place, now);
        }
        let Some(end) = self.end(place) else { return };
        end.stall = None;
        loop {
            let Some(end) = self.end(place) else { return };
            match end.under_way.front().map(|(due, _)| *due) {
                Some(due) if due <= now => {
                    let first = end.under_way.pop_front();
                    first.into_iter().for_each(|(_, segment)| self.take(place, segment));
                }
                Some(due) if retry => return self.agenda.add(due, Event::Arrive(place)),
                Some(_) | None => return,
            }
        }
    }

    fn stall(&mut self, place: Place, now: Instant) {
        let Some(end) = self.end(place) else { return };
        match end.stall(now) {
            Some(again) => self.agenda.add(again, Event::Retry(place)),
            None => {
                end.fail(ErrorKind::TimedOut);
                self.counts.given_up += 1;
                self.forget(place.0);
            }
        }
    }

    /// Handles a segment from `sender` at the other end.
    fn take(&mut self, sender: Place, segment: Segment) {
        let place = (sender.0, sender.1.other());
        let Some(at) = self.end(place).map(|end| end.at) else { return };
        let listens = matches!(segment, Segment::Open) && self.hosts.contains_key(&at);
        let Some(end) = self.end(place) else { return };
        match segment {
            Segment::Open if listens => self.send(place, Segment::Opened),
            Segment::Open => self.reset(sender, ErrorKind::ConnectionRefused),
            // A dropped end ignores window updates and `Finish`, without a reset.
            Segment::Read(_) | Segment::Finish if end.gone => {}
            Segment::Opened | Segment::Established | Segment::Data(_) if end.gone => {
                self.reset(sender, ErrorKind::ConnectionReset);
            }
            Segment::Opened => {
                end.open = true;
                end.wake();
                self.send(place, Segment::Established);
            }
            Segment::Established => {
                end.open = true;
                match self.hosts.get_mut(&at) {
                    Some(host) => {
                        host.connected.push_back(place.0);
                        host.acceptor.take().into_iter().for_each(Waker::wake);
                    }
                    None => self.reset(sender, ErrorKind::ConnectionReset),
                }
            }
            Segment::Data(bytes) => {
                let count = bytes.len() as u64;
                end.received.push_back(bytes);
                end.wake();
                self.counts.bytes += count;
            }
            Segment::Read(count) => {
                end.unread -= count;
                end.wake();
            }
            Segment::Finish => {
                end.ended = true;
                end.wake();
            }
        }
    }

    /// Sends a reset to an end, unless the link is cut.
    fn reset(&mut self, to: Place, kind: ErrorKind) {
        let Some(flow) = &mut self.flows[to.0] else { return };
        let (from, at) = (flow.end(to.1.other()).at, flow.end(to.1).at);
        let knobs = self.knobs(from, at);
        if !knobs.cut {
            let due = Instant::now() + knobs.delay(&mut self.dice);
            self.agenda.add(due, Event::Reset(to, kind));
        }
    }

    /// Closes an end that its process has dropped.
    pub(super) fn let_go(&mut self, place: Place) {
        let Some(end) = self.end(place) else { return };
        let finished = std::mem::replace(&mut end.finished, true);
        end.gone = true;
        if !finished {
            self.send(place, Segment::Finish);
        }
        self.forget(place.0);
    }

    /// Frees a connection once both ends are dropped.
    fn forget(&mut self, number: usize) {
        self.flows[number].take_if(|flow| flow.0.iter().all(|end| end.gone));
    }
}
