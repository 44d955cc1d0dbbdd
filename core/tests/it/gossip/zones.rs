//! Gossip between three zones that are a round trip of 150 ms apart (rule G9).

use std::collections::BTreeMap;

use sprawl_core::cluster::Gossip;
use sprawl_core::cluster::gossip::{GossipInput, MemberEventKind, MemberState};
use sprawl_core::state_machine::Machine;
use sprawl_core::time::Now;

use super::{Network, Packet, gossip_init};

const NODES: usize = 12;
const ZONE_NODES: usize = 4;

/// A network that delays packets by 1 ms within a zone, and by 75 ms between zones.
struct Regions {
    network: Network,
    /// The packets in flight, by their time of arrival.
    in_flight: BTreeMap<u64, Vec<Packet>>,
    /// Two nodes whose packets to each other are lost.
    cut: Option<[usize; 2]>,
    local_packets: usize,
    remote_packets: usize,
}

impl Regions {
    /// Starts the nodes, and lets them find each other.
    fn new(is_zone_aware: bool, zone_of: fn(usize) -> usize) -> Self {
        let node = |node: usize| {
            let mut init = gossip_init(node as u16, 1);
            init.about.zone = format!("zone-{}", zone_of(node));
            init.thresholds.is_zone_aware = is_zone_aware;
            Some(Gossip::new(init, Now::default()))
        };
        let network = Network { nodes: (0..NODES).map(node).collect(), ..Network::default() };
        let in_flight = BTreeMap::new();
        let mut regions =
            Self { network, in_flight, cut: None, local_packets: 0, remote_packets: 0 };
        regions.advance(5_000);
        regions
    }

    fn zone_aware() -> Self {
        Self::new(true, |node| node / ZONE_NODES)
    }

    fn advance(&mut self, millis: u64) {
        for _ in 0..millis {
            self.network.now += 1_000;
            let now = self.network.now;
            let mut sent = Vec::new();
            for packet in self.in_flight.remove(&now).unwrap_or_default() {
                let receiver = receiver_of(&packet);
                sent.extend(self.network.deliver(packet).into_iter().map(|it| (receiver, it)));
            }
            for node in 0..NODES {
                let due = self.network.nodes[node].as_ref().and_then(Machine::wakeup);
                if due.is_some_and(|due| due.0 <= now) {
                    let packets = self.network.step(node, GossipInput::Woke, None);
                    sent.extend(packets.into_iter().map(|packet| (node, packet)));
                }
            }
            sent.into_iter().for_each(|(from, packet)| self.send(from, packet));
        }
    }

    fn send(&mut self, from: usize, packet: Packet) {
        let to = receiver_of(&packet);
        if self.cut == Some([from.min(to), from.max(to)]) {
            return;
        }
        let is_local = from / ZONE_NODES == to / ZONE_NODES;
        *if is_local { &mut self.local_packets } else { &mut self.remote_packets } += 1;
        let delay = if is_local { 1_000 } else { 75_000 };
        self.in_flight.entry(self.network.now + delay).or_default().push(packet);
    }

    fn suspicions(&self) -> usize {
        self.network.events.iter().filter(|event| event.2 == MemberEventKind::Suspected).count()
    }

    /// Returns whether every running node sees all of `nodes` in this state.
    fn all_see(&self, nodes: std::ops::Range<u16>, state: MemberState) -> bool {
        let mut observers = (0..NODES).filter(|node| self.network.nodes[*node].is_some());
        observers.all(|at| nodes.clone().all(|node| self.network.state(at, node) == Some(state)))
    }
}

fn receiver_of(packet: &Packet) -> usize {
    match packet {
        Packet::Datagram(_, to, _) => usize::from(to.port() - 7_946),
        Packet::Request(_, to, ..) | Packet::Response(to, ..) => *to,
    }
}

#[test]
fn distant_members_are_never_suspected() {
    let mut regions = Regions::zone_aware();
    regions.advance(20_000);
    assert!(regions.all_see(0..12, MemberState::Healthy));
    assert_eq!(regions.suspicions(), 0);
    let unaware = Regions::new(false, |node| node / ZONE_NODES);
    assert!(unaware.suspicions() > 0, "the first probe of a distant member times out");
}

#[test]
fn most_traffic_stays_in_the_zone_and_every_member_is_probed() {
    let mut regions = Regions::zone_aware();
    regions.local_packets = 0;
    regions.remote_packets = 0;
    regions.advance(20_000);
    let local = regions.local_packets;
    let remote = regions.remote_packets;
    assert!(2 * local > 3 * remote, "{local} local and {remote} remote packets");
    for node in 0..NODES {
        let latencies = regions.network.machine(node).latencies();
        assert!(latencies.iter().all(|peer| peer.round_trip.is_some()), "{latencies:?}");
    }
}

#[test]
fn failed_node_is_detected_in_all_zones() {
    let mut regions = Regions::zone_aware();
    regions.network.nodes[11] = None;
    regions.advance(3_000);
    assert!(regions.all_see(11..12, MemberState::Failed));
    assert!(regions.all_see(0..11, MemberState::Healthy));
}

#[test]
fn failed_zone_is_detected() {
    let mut regions = Regions::zone_aware();
    regions.network.nodes[8..].fill_with(|| None);
    regions.advance(6_000);
    assert!(regions.all_see(8..12, MemberState::Failed));
    assert!(regions.all_see(0..8, MemberState::Healthy));
}

#[test]
fn indirect_probes_cross_zones() {
    let mut regions = Regions::zone_aware();
    regions.cut = Some([1, 9]);
    regions.advance(20_000);
    assert_eq!(regions.suspicions(), 0);
}

#[test]
fn one_zone_gossips_as_without_zone_awareness() {
    let [aware, unaware] = [true, false].map(|is_aware| Regions::new(is_aware, |_| 0).network);
    assert!(aware.datagrams == unaware.datagrams);
}
