//! The links between the nodes, with the latency and the packet loss of the plan.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use sprawl_core::broker::rpc::{CallFailed, PeerRequest};
use sprawl_core::ids::{DiskId, RequestId};
use sprawl_io::peer::Timeouts;

use super::node::{Address, Input, Node};
use super::{Event, World};

/// The time after which TCP repeats a lost packet. Everything behind it waits.
const RETRANSMIT_DELAY: Duration = Duration::from_millis(200);
/// Two nodes have one connection each for gossip, control messages, replication and calls.
const CONNECTIONS: usize = 4;

pub(super) struct Network {
    pub(super) by_disk: BTreeMap<DiskId, usize>,
    pub(super) by_address: BTreeMap<SocketAddr, usize>,
    /// The arrival of the newest message on each connection, by sender, receiver and kind.
    last_arrival: Vec<Vec<[Duration; CONNECTIONS]>>,
}

impl Network {
    pub(super) fn new(nodes: &[Node]) -> Self {
        let registrations = || nodes.iter().map(|node| &node.registration);
        Self {
            by_disk: registrations().map(|node| node.disk).zip(0..).collect(),
            by_address: registrations().map(|node| node.address).zip(0..).collect(),
            last_arrival: vec![vec![Default::default(); nodes.len()]; nodes.len()],
        }
    }
}

impl World {
    pub(super) fn address_of(&self, disk: DiskId) -> Address {
        self.nodes[self.network.by_disk[&disk]].address()
    }

    pub(super) fn address_at(&self, socket: SocketAddr) -> Address {
        self.nodes[self.network.by_address[&socket]].address()
    }

    /// Sends an input over a connection. A machine without power is silent.
    pub(super) fn transmit(&mut self, from: usize, to: Address, input: Input) {
        let arrival = self.present() + self.stream_latency();
        let connection = match input {
            Input::Gossip(_) => 0,
            Input::Control(_) => 1,
            Input::Shard(_) | Input::Synced(_) => 2,
            Input::Call { .. } | Input::CallEnded { .. } => 3,
        };
        let last = &mut self.network.last_arrival[from][to.machine][connection];
        let arrival = arrival.max(*last);
        *last = arrival;
        self.schedule_at(arrival, Event::Arrive(to, input));
    }

    /// Forwards a request. The call ends with its response, or else with a failure.
    pub(super) fn call(
        &mut self,
        machine: usize,
        call: RequestId,
        to: DiskId,
        request: PeerRequest,
        timeout: Duration,
    ) {
        let id = RequestId(self.next_number());
        self.process(machine).calls.insert(id, call);
        let callee = self.address_of(to);
        let Timeouts { silence_max, connect_max, .. } = Timeouts::default();
        // The connection to a dead node closes after some silence, and no new one opens.
        let closes_at = self.nodes[callee.machine].stopped_at + silence_max;
        let (delay, failure) = if self.is_running(callee) {
            let caller = self.nodes[machine].address();
            self.transmit(machine, callee, Input::Call { id, caller, request });
            (timeout, CallFailed::Unknown)
        } else if self.now < closes_at {
            (closes_at - self.now, CallFailed::Unknown)
        } else {
            (connect_max, CallFailed::NotDelivered)
        };
        self.post(machine, delay.min(timeout), Input::CallEnded { id, result: Err(failure) });
    }

    pub(super) fn send_datagram(&mut self, to: Address, input: Input) {
        if !self.is_packet_lost() {
            let latency = self.packet_latency();
            self.schedule(latency, Event::Arrive(to, input));
        }
    }

    pub(super) fn stream_latency(&mut self) -> Duration {
        let delay = if self.is_packet_lost() { RETRANSMIT_DELAY } else { Duration::ZERO };
        delay + self.packet_latency()
    }

    fn packet_latency(&mut self) -> Duration {
        let (shortest, longest) = self.plan.cluster.link.latency_us;
        Duration::from_micros(self.rng.range(shortest, longest))
    }

    fn is_packet_lost(&mut self) -> bool {
        self.rng.range(0, 999) < self.plan.cluster.link.loss_permille
    }
}
