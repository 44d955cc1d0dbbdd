//! Tests the choice of routes against networks whose probes end at once.

use super::*;

const PEER: u8 = 1;

fn address(node: u8) -> SocketAddr {
    ([10, 0, 0, node], 7946).into()
}

fn route(relay: Option<u8>) -> Route {
    Route::new(address(PEER), relay.map(address))
}

struct Node {
    routes: Routes,
    now: Time,
    probed: Vec<Route>,
}

impl Node {
    /// A node with `others` other members, whose connection to `PEER` has just failed.
    fn after_failure(others: u8) -> Self {
        let mut node = Self { routes: Routes::new(0), now: Time(0), probed: Vec::new() };
        node.input(RouteInput::Members((1..=others).map(address).collect()));
        node.input(RouteInput::Failed(route(None)));
        node
    }

    fn input(&mut self, input: RouteInput) -> Vec<Probe> {
        let mut probes = Vec::new();
        self.routes.handle(self.now, input, &mut probes);
        probes
    }

    /// Handles an input and the probes that follow from it. Only the `working` routes reach `PEER`.
    fn settle(&mut self, input: RouteInput, working: &[Option<u8>]) {
        for probe in self.input(input) {
            self.probed.push(probe.route);
            let is_reached = working.iter().any(|relay| route(*relay) == probe.route);
            self.settle(RouteInput::Probed(probe, is_reached), working);
        }
    }

    fn run(&mut self, seconds: u64, working: &[Option<u8>]) {
        let end = self.now + Duration::from_secs(seconds);
        while let Some(at) = self.routes.wakeup().filter(|at| *at <= end) {
            self.now = at;
            self.settle(RouteInput::Woke, working);
        }
        self.now = end;
    }

    fn relay(&self) -> Option<SocketAddr> {
        self.routes.relays().get(&address(PEER)).copied()
    }
}

#[test]
fn search_finds_the_only_relay_that_reaches_the_peer() {
    for relay in 2..=9 {
        let mut node = Node::after_failure(9);
        node.run(2, &[Some(relay)]);
        assert_eq!(node.relay(), Some(address(relay)));
    }
}

#[test]
fn peer_that_was_only_down_is_not_relayed() {
    let mut node = Node::after_failure(2);
    node.run(3, &[]);
    node.run(5, &[None, Some(2)]);
    assert_eq!((node.relay(), node.routes.wakeup()), (None, None));
    assert_eq!(node.probed.last(), Some(&route(None)));
}

#[test]
fn direct_connection_ends_the_search() {
    let mut node = Node::after_failure(2);
    node.input(RouteInput::Connected(route(None)));
    assert_eq!(node.routes.wakeup(), None);
}

#[test]
fn search_ends_when_nothing_needs_the_peer() {
    let mut node = Node::after_failure(2);
    node.run(20, &[]);
    assert_eq!(node.routes.wakeup(), None);
    assert!((1..10).contains(&node.probed.len()), "{:?}", node.probed);
}

#[test]
fn direct_link_returns_only_after_consecutive_successes() {
    let mut node = Node::after_failure(2);
    for _ in 0..3 {
        node.run(1, &[Some(2)]);
        node.run(2, &[None, Some(2)]);
        node.input(RouteInput::Connected(route(None)));
        assert_eq!(node.relay(), Some(address(2)));
    }
    node.run(1, &[None, Some(2)]);
    assert_eq!((node.relay(), node.routes.wakeup()), (None, None));
}

#[test]
fn relay_that_fails_or_leaves_is_replaced_at_once() {
    let without_relay = RouteInput::Members([PEER, 3].map(address).into());
    for loss in [RouteInput::Failed(route(Some(2))), without_relay] {
        let mut node = Node::after_failure(3);
        node.run(1, &[Some(2)]);
        node.probed.clear();
        node.settle(loss, &[Some(3)]);
        assert_eq!(node.relay(), Some(address(3)));
        assert!(!node.probed.contains(&route(None)), "the link is known to be broken");
    }
}

#[test]
fn late_results_and_failures_of_other_routes_are_ignored() {
    let mut node = Node::after_failure(3);
    node.now = node.routes.wakeup().expect("a search is scheduled");
    let probes = node.input(RouteInput::Woke);
    node.settle(RouteInput::Probed(probes[0], true), &[]);
    node.input(RouteInput::Probed(probes[1], true));
    node.input(RouteInput::Failed(probes[1].route));
    node.input(RouteInput::Failed(route(None)));
    assert_eq!(node.relay(), probes[0].route.relay);
}

#[test]
fn only_members_with_a_working_link_take_part() {
    let mut node = Node::after_failure(3);
    for other in [2, 77] {
        node.input(RouteInput::Failed(Route::new(address(other), None)));
    }
    node.run(5, &[]);
    assert!(!node.probed.is_empty());
    assert!(node.probed.iter().all(|one| one.relay == Some(address(3)) && one.to != address(77)));
}
