//! Gossip state machines connected by an in-memory network: discovery, failure detection, leaving,
//! and robustness against malformed input.

use std::collections::VecDeque;

use core::net::SocketAddr;

use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::{Config, FileFailurePersistence};
use sprawl_core::cluster::Gossip;
use sprawl_core::cluster::gossip::{
    Description, DropReason, GossipEffect, GossipInit, GossipInput, Load, MEMBERS_MAX,
    MemberEventKind, MemberState, Thresholds, read_contacts,
};
use sprawl_core::ids::{Boot, ClusterId, DiskId, RequestId};
use sprawl_core::state_machine::Machine;
use sprawl_core::time::{Now, Time, WallTime};

mod encryption;
mod zones;

const REGRESSIONS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../proptest-regressions/gossip.txt");

fn address(node: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 7_946 + node))
}

fn gossip_init(node: u16, boot: u64) -> GossipInit {
    let about = Description {
        name: format!("node-{node}"),
        address: address(node),
        http: address(1_000 + node),
        zone: "here".to_owned(),
        capacity: 100,
        version: 1,
    };
    GossipInit {
        disk: DiskId(u128::from(node) + 1),
        boot: Boot(boot),
        about,
        cluster: None,
        key: None,
        thresholds: Thresholds::default(),
        contacts: vec![address(0)],
        dice: u64::from(node) + 7,
    }
}

/// Gossip nodes on a network without latency. Time passes only in `advance`.
#[derive(Default)]
struct Network {
    nodes: Vec<Option<Gossip>>,
    now: u64,
    events: Vec<(usize, DiskId, MemberEventKind)>,
    departed: Vec<usize>,
    /// The datagrams that were sent.
    datagrams: Vec<Bytes>,
    /// The sender and the receiver between which datagrams are lost.
    broken_link: Option<(usize, usize)>,
}

enum Packet {
    Datagram(usize, SocketAddr, Bytes),
    Request(usize, usize, sprawl_core::ids::ExchangeId, Bytes),
    Response(usize, sprawl_core::ids::ExchangeId, Option<Bytes>),
}

impl Network {
    fn new(inits: Vec<GossipInit>) -> Self {
        let nodes = inits.into_iter().map(|seed| Some(Gossip::new(seed, Now::default()))).collect();
        let mut network = Self { nodes, ..Self::default() };
        network.advance(3_000);
        network
    }

    fn with_nodes(count: u16) -> Self {
        Self::new((0..count).map(|node| gossip_init(node, 1)).collect())
    }

    /// Advances time in steps of one millisecond.
    fn advance(&mut self, millis: u64) {
        for _ in 0..millis {
            self.now += 1_000;
            for node in 0..self.nodes.len() {
                let due = self.nodes[node].as_ref().and_then(Machine::wakeup);
                if due.is_some_and(|due| due.0 <= self.now) {
                    self.input(node, GossipInput::Woke);
                }
            }
        }
    }

    fn input(&mut self, node: usize, input: GossipInput) {
        let mut packets = VecDeque::from(self.step(node, input, None));
        while let Some(packet) = packets.pop_front() {
            packets.extend(self.deliver(packet));
        }
    }

    /// Passes a packet to its receiver, and returns the packets that this sends.
    fn deliver(&mut self, packet: Packet) -> Vec<Packet> {
        match packet {
            Packet::Datagram(from, to, datagram) => {
                let to = usize::from(to.port() - 7_946);
                if self.broken_link == Some((from, to)) {
                    return Vec::new();
                }
                let from = address(from as u16);
                self.step(to, GossipInput::Received { from, datagram }, None)
            }
            Packet::Request(from, to, exchange, request) => {
                let input = GossipInput::Asked { id: RequestId(exchange.0), request };
                let mut sent = self.step(to, input, Some((from, exchange)));
                if self.nodes[to].is_none() {
                    sent.push(Packet::Response(from, exchange, None));
                }
                sent
            }
            Packet::Response(to, exchange, answer) => {
                self.step(to, GossipInput::Answered { exchange, answer }, None)
            }
        }
    }

    fn step(
        &mut self,
        node: usize,
        input: GossipInput,
        requester: Option<(usize, sprawl_core::ids::ExchangeId)>,
    ) -> Vec<Packet> {
        let now = Now { since_start: Time(self.now), wall: WallTime(self.now / 1_000) };
        let Some(machine) = &mut self.nodes[node] else { return Vec::new() };
        let mut effects = Vec::new();
        machine.handle(now, input, &mut effects);
        assert_eq!(machine.check(), Ok(()));
        let mut sent = Vec::new();
        for effect in effects {
            match effect {
                GossipEffect::Send { to, datagram } => {
                    self.datagrams.push(datagram.clone());
                    sent.push(Packet::Datagram(node, to, datagram));
                }
                GossipEffect::Exchange { exchange, to, request } => {
                    let to = usize::from(to.port() - 7_946);
                    sent.push(Packet::Request(node, to, exchange, request));
                }
                GossipEffect::Answer { answer, .. } => {
                    let (requester, exchange) = requester.expect("response follows a request");
                    sent.push(Packet::Response(requester, exchange, Some(answer)));
                }
                GossipEffect::Show(members) => assert!(members.find(members.own).is_some()),
                GossipEffect::Event(event) => self.events.push((node, event.member, event.kind)),
                GossipEffect::Departed => self.departed.push(node),
            }
        }
        sent
    }

    fn state(&self, observer: usize, node: u16) -> Option<MemberState> {
        let machine = self.nodes[observer].as_ref().expect("node is running");
        machine.member(DiskId(u128::from(node) + 1)).map(|member| member.state())
    }

    fn machine(&self, node: usize) -> &Gossip {
        self.nodes[node].as_ref().expect("node is running")
    }
}

#[test]
fn nodes_with_a_common_seed_discover_each_other() {
    let network = Network::with_nodes(5);
    for observer in 0..5 {
        let states: Vec<_> = (0..5).map(|node| network.state(observer, node)).collect();
        assert_eq!(states, [Some(MemberState::Healthy); 5], "in the view of node {observer}");
    }
    let responses = network.machine(1).members().filter(|member| member.response.is_some());
    assert!(responses.count() >= 3, "response times are measured");
}

#[test]
fn dead_node_is_suspected_then_failed_and_rejoins_after_restart() {
    let mut network = Network::with_nodes(4);
    network.nodes[3] = None;
    network.events.clear();
    network.advance(3_000);
    assert_eq!([0, 1, 2].map(|o| network.state(o, 3)), [Some(MemberState::Failed); 3]);
    let kinds: Vec<_> = network.events.iter().filter(|event| event.0 == 0).map(|e| e.2).collect();
    assert_eq!(kinds, [MemberEventKind::Suspected, MemberEventKind::Failed]);
    let now = Now { since_start: Time(network.now), ..Now::default() };
    network.nodes[3] = Some(Gossip::new(gossip_init(3, 2), now));
    network.advance(2_000);
    assert_eq!([0, 1, 2].map(|o| network.state(o, 3)), [Some(MemberState::Healthy); 3]);
    assert!(network.events.contains(&(0, DiskId(4), MemberEventKind::Restarted)));
    let member = network.machine(0).member(DiskId(4)).expect("known member");
    assert_eq!(member.incarnation().boot, Boot(2));
    assert_eq!(member.history.len(), 3, "healthy, suspect, failed: {:?}", member.history);
}

#[test]
fn live_node_overrides_its_tombstone_behind_a_broken_link() {
    let mut network = Network::with_nodes(3);
    let paused = network.nodes[2].take();
    network.advance(5_000);
    assert_eq!(network.state(0, 2), Some(MemberState::Failed));
    // Node 1 learns of the failure from node 0, which then forgets it.
    for node in [1, 0] {
        let now = Now { since_start: Time(network.now), ..Now::default() };
        network.nodes[usize::from(node)] = Some(Gossip::new(gossip_init(node, 2), now));
        network.advance(5_000);
    }
    assert_eq!([0, 1].map(|o| network.state(o, 2)), [None; 2]);
    network.broken_link = Some((2, 1));
    network.nodes[2] = paused;
    network.advance(15_000);
    assert_eq!([0, 1].map(|o| network.state(o, 2)), [Some(MemberState::Healthy); 2]);
}

#[test]
fn leaving_node_is_not_suspected() {
    let mut network = Network::with_nodes(4);
    network.events.clear();
    network.input(2, GossipInput::Leave);
    network.advance(300);
    assert_eq!(network.departed, [2]);
    network.nodes[2] = None;
    network.advance(3_000);
    assert_eq!([0, 1, 3].map(|o| network.state(o, 2)), [Some(MemberState::Left); 3]);
    assert!(network.events.iter().all(|event| event.2 == MemberEventKind::Left));
}

#[test]
fn retired_node_is_ignored() {
    let mut network = Network::with_nodes(3);
    network.input(0, GossipInput::Retired(vec![DiskId(3)]));
    network.advance(2_000);
    assert_eq!(network.state(0, 2), None);
    assert!(network.machine(0).counters().dropped(DropReason::Retired) > 0);
}

#[test]
fn load_is_piggybacked_on_probes() {
    let mut network = Network::with_nodes(3);
    let load = Load { busy_permille: 640, waiting_bytes: 12 };
    network.input(2, GossipInput::Loaded(load));
    network.advance(2_000);
    for at in [0, 2] {
        assert_eq!(network.machine(at).member(DiskId(3)).map(|member| member.load), Some(load));
    }
}

#[test]
fn nodes_with_another_cluster_id_or_key_are_ignored() {
    let with = |node, cluster, key: Option<&'static [u8]>| GossipInit {
        cluster,
        key: key.map(Bytes::from_static),
        ..gossip_init(node, 1)
    };
    let ours = Some(ClusterId(1));
    let theirs = Some(ClusterId(2));
    let network =
        Network::new(vec![with(0, ours, None), with(1, theirs, None), with(2, None, None)]);
    assert_eq!([1, 2].map(|node| network.state(0, node)), [None, Some(MemberState::Healthy)]);
    assert!(network.machine(0).counters().dropped(DropReason::Foreign) > 0);
    let key = Some(&b"a secret"[..]);
    let network = Network::new(vec![with(0, ours, key), with(1, ours, None), with(2, ours, key)]);
    assert_eq!([1, 2].map(|node| network.state(0, node)), [None, Some(MemberState::Healthy)]);
    assert!(network.machine(0).counters().dropped(DropReason::Unsealed) > 0);
}

#[test]
fn known_members_are_saved_as_contacts_for_restart() {
    let network = Network::with_nodes(4);
    let mut machine = Gossip::new(gossip_init(9, 1), Now::default());
    let mut effects = Vec::new();
    machine.handle(Now::default(), GossipInput::Woke, &mut effects);
    let published = effects.iter().find_map(|effect| match effect {
        GossipEffect::Show(members) => Some(members.clone()),
        _ => None,
    });
    let mut members = (*published.expect("member list is published")).clone();
    assert_eq!(read_contacts(&members.contacts()), Ok(vec![]));
    members.all = network.machine(2).members().cloned().collect();
    members.own = DiskId(3);
    assert_eq!(read_contacts(&members.contacts()), Ok([0, 1, 3].map(address).to_vec()));
    assert!(read_contacts(b"\x07").is_err());
}

/// Returns valid messages of every kind, as input for mutation.
fn samples() -> Vec<Bytes> {
    let mut machine = Gossip::new(gossip_init(1, 1), Now::default());
    let mut effects = Vec::new();
    let mut all: Vec<Bytes> = Vec::new();
    let mut other = Gossip::new(gossip_init(0, 1), Now::default());
    for step in 0..400_u64 {
        let now = Now { since_start: Time(step * 10_000), ..Now::default() };
        machine.handle(now, GossipInput::Woke, &mut effects);
        for effect in std::mem::take(&mut effects) {
            if let GossipEffect::Exchange { exchange, request, .. } = effect {
                all.push(request.clone());
                let id = RequestId(exchange.0);
                let mut outputs = Vec::new();
                other.handle(now, GossipInput::Asked { id, request }, &mut outputs);
                for answer in outputs {
                    if let GossipEffect::Answer { answer, .. } = answer {
                        all.push(answer.clone());
                        let answer = Some(answer);
                        let input = GossipInput::Answered { exchange, answer };
                        machine.handle(now, input, &mut effects);
                    }
                }
            } else if let GossipEffect::Send { datagram, .. } = effect {
                all.push(datagram);
            }
        }
    }
    all.truncate(64);
    all
}

proptest! {
    #![proptest_config(Config {
        failure_persistence: Some(Box::new(FileFailurePersistence::Direct(REGRESSIONS))),
        cases: 512,
        ..Config::default()
    })]

    #[test]
    fn malformed_input_does_not_break_invariants(
        noise in prop::collection::vec(any::<u8>(), 0..200),
        which in any::<prop::sample::Index>(),
        flips in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
    ) {
        let samples = samples();
        prop_assert!(samples.len() > 10, "{} samples", samples.len());
        let mut changed = which.get(&samples).to_vec();
        for (at, value) in flips {
            let at = at.index(changed.len());
            changed[at] = value;
        }
        let mut machine = Gossip::new(gossip_init(0, 1), Now::default());
        let mut effects = Vec::new();
        for (step, bytes) in [noise, changed].into_iter().enumerate() {
            let now = Now { since_start: Time(step as u64 * 1_000), ..Now::default() };
            let bytes = Bytes::from(bytes);
            machine.handle(now, GossipInput::Woke, &mut effects);
            let id = RequestId(1);
            let datagram = bytes.clone();
            machine.handle(now, GossipInput::Received { from: address(9), datagram }, &mut effects);
            machine.handle(now, GossipInput::Asked { id, request: bytes.clone() }, &mut effects);
            let exchange = sprawl_core::ids::ExchangeId(0);
            let answer = Some(bytes);
            machine.handle(now, GossipInput::Answered { exchange, answer }, &mut effects);
            prop_assert_eq!(machine.check(), Ok(()));
        }
        prop_assert!(machine.members().count() <= MEMBERS_MAX);
    }
}
