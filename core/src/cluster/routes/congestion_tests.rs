//! Tests the bypass of congested links against given round trips.

use super::*;
use crate::ids::DiskId;

const PEER: u8 = 1;
const RELAY: u8 = 8;

fn address(node: u8) -> SocketAddr {
    ([10, 0, 0, node], 7946).into()
}

/// A node with eight peers. Every relay but `RELAY` shares the delay of the link to `PEER`.
struct Node {
    routes: Routes,
    second: u64,
    probes: usize,
    down: Option<u8>,
    /// The round trip to every node but `PEER`, in milliseconds.
    hop: u64,
}

impl Node {
    fn new() -> Self {
        let mut node = Self { routes: Routes::new(0), second: 0, probes: 0, down: None, hop: 1 };
        node.input(RouteInput::Members((PEER..=RELAY).map(address).collect()));
        node
    }

    fn bypassing() -> Self {
        let mut node = Self::new();
        assert!(node.run(20, 200, 4), "the third trial includes the only fast relay");
        node
    }

    fn input(&mut self, input: RouteInput) -> Vec<Probe> {
        let mut probes = Vec::new();
        self.routes.handle(Time(self.second * 1_000_000), input, &mut probes);
        probes
    }

    /// Runs with these round trips in milliseconds. Returns whether `RELAY` is then in use.
    fn run(&mut self, seconds: u64, direct: u64, relayed: u64) -> bool {
        for _ in 0..seconds {
            self.second += 1;
            let latency = |node: u8| {
                let millis = if node == PEER { direct } else { self.hop };
                let round_trip = (self.down != Some(node)).then(|| Duration::from_millis(millis));
                let disk = DiskId(node.into());
                (address(node), PeerLatency { disk, round_trip, is_congested: millis > 21 })
            };
            let all = (PEER..=RELAY).map(latency).collect();
            for probe in self.input(RouteInput::Latencies(all)) {
                assert!(probe.is_timed);
                self.probes += 1;
                let millis =
                    if probe.route.relay == Some(address(RELAY)) { relayed } else { direct };
                self.input(RouteInput::Timed(probe, Some(Duration::from_millis(millis))));
            }
        }
        assert!(self.routes.relays().is_empty(), "a congested link is not broken");
        let relay = self.routes.bypasses().get(&address(PEER)).copied();
        assert!(relay.is_none_or(|relay| relay == address(RELAY)));
        relay.is_some()
    }
}

#[test]
fn uncongested_links_need_no_probe_and_no_timer() {
    let mut node = Node::new();
    assert!(!node.run(600, 15, 1));
    assert_eq!((node.probes, node.routes.wakeup()), (0, None));
}

#[test]
fn peer_that_is_slow_over_every_route_is_probed_rarely() {
    let mut node = Node::new();
    assert!(!node.run(600, 200, 200));
    assert!((4..=60).contains(&node.probes), "{} probes", node.probes);
}

#[test]
fn moderate_saving_keeps_a_bypass_but_starts_none() {
    assert!(!Node::new().run(600, 200, 130));
    let mut node = Node::bypassing();
    assert!(node.run(600, 200, 130));
    assert!(!node.run(15, 200, 170));
}

#[test]
fn slightly_congested_relay_bypasses_a_much_slower_link() {
    let mut node = Node { hop: 25, ..Node::new() };
    assert!(node.run(20, 200, 50));
}

#[test]
fn brief_changes_move_no_traffic() {
    let mut direct = Node::new();
    let mut bypassing = Node::bypassing();
    for _ in 0..100 {
        assert!(!direct.run(2, 200, 4) && !direct.run(1, 2, 4));
        assert!(bypassing.run(10, 2, 4) && bypassing.run(5, 200, 4));
    }
    assert!(!bypassing.run(15, 2, 4));
    assert_eq!(bypassing.routes.wakeup(), None);
}

#[test]
fn failed_or_dead_relay_is_given_up_at_once() {
    let mut node = Node::bypassing();
    node.input(RouteInput::Failed(Route::new(address(PEER), Some(address(RELAY)))));
    assert!(!node.run(0, 200, 4));
    assert!(node.run(200, 200, 4));
    node.down = Some(RELAY);
    assert!(!node.run(1, 200, 4));
}
