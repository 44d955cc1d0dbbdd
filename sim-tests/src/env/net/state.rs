//! The state of the simulated network: links, hosts, connections, and the delivery of due packets.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::addresses::Addresses;
use super::event_queue::EventQueue;
use super::flow::{ConnectionEnd, Segment, retransmit_delay};
use super::link::{LinkConfig, NetworkCounts};
use crate::plan::SimRng;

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
pub(super) type EndId = (usize, Side);

/// The dialer's and the listener's end of a connection.
pub(super) struct Connection([ConnectionEnd; 2]);

impl Connection {
    pub(super) fn end(&mut self, side: Side) -> &mut ConnectionEnd {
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
    /// Segments sent by this connection end are due for delivery.
    Arrive(EndId),
    /// A stalled connection end retransmits its segments.
    Retry(EndId),
    /// A connection end receives a reset, because the other end is closed.
    Reset(EndId, ErrorKind),
}

pub(super) struct NetworkState {
    pub(super) counts: NetworkCounts,
    pub(super) addresses: Addresses,
    rng: SimRng,
    default_link: LinkConfig,
    links: BTreeMap<(IpAddr, IpAddr), LinkConfig>,
    pub(super) hosts: BTreeMap<SocketAddr, Host>,
    /// Time until which each bandwidth-limited link is busy.
    busy_until: BTreeMap<(IpAddr, IpAddr), Instant>,
    /// Machines without power.
    powered_off: BTreeSet<IpAddr>,
    /// All connections by number, with `None` for those that have been freed.
    connections: Vec<Option<Box<Connection>>>,
    events: EventQueue<Event>,
    /// The last serial number given to a process.
    last_serial: u64,
    /// The arrival of the last segment that takes longer than the usual latency.
    delayed_until: Option<Instant>,
}

impl NetworkState {
    pub(super) fn new(default_link: LinkConfig, rng: SimRng) -> Self {
        Self {
            counts: NetworkCounts::default(),
            addresses: Addresses::default(),
            rng,
            default_link,
            links: BTreeMap::new(),
            busy_until: BTreeMap::new(),
            hosts: BTreeMap::new(),
            powered_off: BTreeSet::new(),
            connections: Vec::new(),
            events: EventQueue::new(),
            last_serial: 0,
            delayed_until: None,
        }
    }

    pub(super) fn next_serial(&mut self) -> u64 {
        self.last_serial += 1;
        self.last_serial
    }

    pub(super) fn link_mut(&mut self, from: IpAddr, to: IpAddr) -> &mut LinkConfig {
        self.links.entry((from, to)).or_insert(self.default_link)
    }

    pub(super) fn cut_links(&self) -> Vec<(IpAddr, IpAddr)> {
        self.links.iter().filter(|(_, config)| config.cut).map(|(link, _)| *link).collect()
    }

    pub(super) fn take_delayed(&mut self) -> bool {
        let was_delayed = self.delayed_until.is_some();
        self.delayed_until.take_if(|until| *until <= Instant::now());
        let is_stalled = |ends: &[ConnectionEnd; 2]| {
            ends.iter().any(|end| end.stall.is_some()) && ends.iter().all(|end| !end.dropped)
        };
        was_delayed || self.connections.iter().flatten().any(|connection| is_stalled(&connection.0))
    }

    fn link(&self, from: SocketAddr, to: SocketAddr) -> LinkConfig {
        let link = (self.addresses.owner(from.ip()), self.addresses.owner(to.ip()));
        self.links.get(&link).copied().unwrap_or(self.default_link)
    }

    /// Restores all links to their initial settings, and caps tail latency so that gossip suspects
    /// no live node. Releases the segments queued on bandwidth-limited links.
    pub(super) fn heal(&mut self) {
        self.links.clear();
        self.default_link.tail_us_max = self.default_link.tail_us_max.min(HEALED_TAIL_US_MAX);
        if std::mem::take(&mut self.busy_until).is_empty() {
            return;
        }
        let soon = Instant::now() + QUEUE_MAX;
        let mut late = Vec::new();
        for (number, connection) in self.connections.iter_mut().enumerate() {
            let Some(connection) = connection else { continue };
            for side in [Side::Dialer, Side::Listener] {
                let in_flight = &mut connection.end(side).in_flight;
                if in_flight.back().is_some_and(|(due, _)| *due > soon) {
                    in_flight.iter_mut().for_each(|(due, _)| *due = soon.min(*due));
                    late.push((number, side));
                }
            }
        }
        late.into_iter().for_each(|end_id| self.events.add(soon, Event::Arrive(end_id)));
    }

    /// Returns the queueing and transmission delay of `bytes` on a link, or `None` if they would
    /// queue for longer than `wait_max` and are dropped.
    fn transmission_delay(
        &mut self,
        from: SocketAddr,
        to: SocketAddr,
        LinkConfig { bytes_per_ms, .. }: LinkConfig,
        bytes: usize,
        wait_max: Duration,
    ) -> Option<Duration> {
        if bytes_per_ms == 0 {
            return Some(Duration::ZERO);
        }
        let now = Instant::now();
        let free = self.busy_until.entry((from.ip(), to.ip())).or_insert(now);
        let begins = now.max(*free);
        (begins - now <= wait_max).then(|| {
            *free = begins + Duration::from_micros(1_000 * bytes as u64 / bytes_per_ms);
            *free - now
        })
    }

    pub(super) fn power_on(&mut self, machine: IpAddr) {
        self.powered_off.remove(&machine);
    }

    pub(super) fn lose_power(&mut self, machine: IpAddr) {
        self.powered_off.insert(machine);
        self.hosts.retain(|at, _| at.ip() != machine);
        for connection in self.connections.iter_mut().flatten() {
            for end in connection.0.iter_mut().filter(|end| end.address.ip() == machine) {
                // Segments that have left the machine still arrive. Pending retransmissions do not.
                if end.stall.take().is_some() {
                    end.in_flight.clear();
                }
                end.dropped = true;
                end.finish_sent = true;
            }
        }
        (0..self.connections.len()).for_each(|number| self.free_if_closed(number));
    }

    /// Processes all due events, and arranges for `task` to be woken for the next one.
    pub(super) fn process_due(&mut self, task: &Waker) {
        let now = Instant::now();
        while let Some(event) = self.events.pop_due(now, task) {
            match event {
                Event::Datagram { from, to, body } => self.deliver_datagram(from, to, body),
                Event::Arrive(end_id) => self.deliver_due(end_id, now, false),
                Event::Retry(end_id) => self.deliver_due(end_id, now, true),
                Event::Reset(end_id, kind) => {
                    if let Some(end) = self.end(end_id) {
                        end.fail(kind);
                    }
                }
            }
        }
    }

    pub(super) fn send_datagram(&mut self, from: SocketAddr, to: SocketAddr, body: &[u8]) {
        self.counts.datagrams += 1;
        let link = self.link(from, to);
        let transmission = self.transmission_delay(from, to, link, body.len(), QUEUE_MAX);
        let transmission = match transmission {
            Some(delay) if !link.cut && !link.sample_loss(&mut self.rng) => delay,
            Some(_) | None => {
                self.counts.lost += 1;
                return;
            }
        };
        let duplicate = link.sample_duplicate(&mut self.rng);
        self.counts.duplicated += u64::from(duplicate);
        for _ in 0..=u8::from(duplicate) {
            let due = Instant::now() + transmission + link.delay(&mut self.rng);
            let body = Bytes::copy_from_slice(body);
            self.events.add(due, Event::Datagram { from, to, body });
        }
    }

    fn deliver_datagram(&mut self, from: SocketAddr, to: SocketAddr, body: Bytes) {
        let cut = self.link(from, to).cut;
        let host = if cut { None } else { self.hosts.get_mut(&to) };
        match host.filter(|host| host.datagrams.len() < DATAGRAMS_MAX) {
            None => self.counts.lost += 1,
            Some(host) => {
                host.datagrams.push_back((from, body));
                host.receiver.take().into_iter().for_each(Waker::wake);
            }
        }
    }

    pub(super) fn end(&mut self, id: EndId) -> Option<&mut ConnectionEnd> {
        let (connection, side) = id;
        self.connections[connection].as_mut().map(|connection| connection.end(side))
    }

    /// Starts a handshake, and returns the connection number.
    pub(super) fn connect(&mut self, from: SocketAddr, to: SocketAddr) -> usize {
        self.counts.connections += 1;
        let number = self.connections.len();
        self.connections
            .push(Some(Box::new(Connection([ConnectionEnd::new(from), ConnectionEnd::new(to)]))));
        self.send((number, Side::Dialer), Segment::Open);
        number
    }

    /// Sends a segment, which arrives after all earlier segments from the same connection end.
    pub(super) fn send(&mut self, end_id: EndId, segment: Segment) {
        let Some(connection) = &mut self.connections[end_id.0] else { return };
        let from = connection.end(end_id.1).address;
        let to = connection.end(end_id.1.other()).address;
        let link = self.link(from, to);
        let bytes = if let Segment::Data(bytes) = &segment { bytes.len() } else { 0 };
        let transmission =
            self.transmission_delay(from, to, link, bytes, Duration::MAX).unwrap_or_default();
        let mut due = Instant::now() + transmission + link.delay(&mut self.rng);
        if link.sample_loss(&mut self.rng) {
            due += retransmit_delay();
        }
        if due > Instant::now() + Duration::from_micros(self.default_link.latency_us.1) {
            self.delayed_until = self.delayed_until.max(Some(due));
        }
        let Some(end) = self.end(end_id) else { return };
        if end.error.is_some() {
            return;
        }
        let due = end.in_flight.back().map_or(due, |(before, _)| due.max(*before));
        end.in_flight.push_back((due, segment));
        if end.stall.is_none() {
            self.events.add(due, Event::Arrive(end_id));
        }
    }

    /// Delivers an end's due segments, or stalls it if the link is cut or the peer has no power.
    fn deliver_due(&mut self, end_id: EndId, now: Instant, retry: bool) {
        let (number, side) = end_id;
        let Some(connection) = &mut self.connections[number] else { return };
        let from = connection.end(side).address;
        let to = connection.end(side.other()).address;
        let end = connection.end(side);
        if end.in_flight.is_empty() || end.stall.is_some() != retry {
            return;
        }
        if self.powered_off.contains(&to.ip()) || self.link(from, to).cut {
            return self.stall(end_id, now);
        }
        let Some(end) = self.end(end_id) else { return };
        end.stall = None;
        loop {
            let Some(end) = self.end(end_id) else { return };
            match end.in_flight.front().map(|(due, _)| *due) {
                Some(due) if due <= now => {
                    let first = end.in_flight.pop_front();
                    first.into_iter().for_each(|(_, segment)| self.on_segment(end_id, segment));
                }
                Some(due) if retry => return self.events.add(due, Event::Arrive(end_id)),
                Some(_) | None => return,
            }
        }
    }

    fn stall(&mut self, end_id: EndId, now: Instant) {
        let Some(end) = self.end(end_id) else { return };
        match end.stall(now) {
            Some(retry_at) => self.events.add(retry_at, Event::Retry(end_id)),
            None => {
                end.fail(ErrorKind::TimedOut);
                self.counts.timed_out += 1;
                self.free_if_closed(end_id.0);
            }
        }
    }

    /// Handles the arrival of a segment that `sender` sent to the opposite end of its connection.
    fn on_segment(&mut self, sender: EndId, segment: Segment) {
        let end_id = (sender.0, sender.1.other());
        let Some(at) = self.end(end_id).map(|end| end.address) else { return };
        let listens = matches!(segment, Segment::Open) && self.hosts.contains_key(&at);
        let Some(end) = self.end(end_id) else { return };
        match segment {
            Segment::Open if listens => self.send(end_id, Segment::Opened),
            Segment::Open => self.reset(sender, ErrorKind::ConnectionRefused),
            // A dropped end ignores window updates and `Finish`, without a reset.
            Segment::WindowUpdate(_) | Segment::Finish if end.dropped => {}
            Segment::Opened | Segment::Established | Segment::Data(_) if end.dropped => {
                self.reset(sender, ErrorKind::ConnectionReset);
            }
            Segment::Opened => {
                end.open = true;
                end.wake();
                self.send(end_id, Segment::Established);
            }
            Segment::Established => {
                end.open = true;
                match self.hosts.get_mut(&at) {
                    Some(host) => {
                        host.connected.push_back(end_id.0);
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
            Segment::WindowUpdate(count) => {
                end.unread -= count;
                end.wake();
            }
            Segment::Finish => {
                end.finish_received = true;
                end.wake();
            }
        }
    }

    /// Sends a TCP reset to a connection end, unless the link is cut.
    fn reset(&mut self, to: EndId, kind: ErrorKind) {
        let Some(connection) = &mut self.connections[to.0] else { return };
        let from = connection.end(to.1.other()).address;
        let at = connection.end(to.1).address;
        let link = self.link(from, at);
        if !link.cut {
            let due = Instant::now() + link.delay(&mut self.rng);
            self.events.add(due, Event::Reset(to, kind));
        }
    }

    /// Closes a connection end that its process has dropped.
    pub(super) fn close(&mut self, end_id: EndId) {
        let Some(end) = self.end(end_id) else { return };
        let finished = std::mem::replace(&mut end.finish_sent, true);
        end.dropped = true;
        if !finished {
            self.send(end_id, Segment::Finish);
        }
        self.free_if_closed(end_id.0);
    }

    /// Frees a connection once both ends are dropped.
    fn free_if_closed(&mut self, number: usize) {
        self.connections[number].take_if(|connection| connection.0.iter().all(|end| end.dropped));
    }
}
