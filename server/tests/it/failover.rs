//! Kills or pauses leaders, or a third of the cluster at once. The survivors must agree again on
//! the members, the failed nodes and the leader.

use std::time::{Duration, Instant};

use serde_json::Value;

use crate::nodes::{Nodes, all_healthy, boot_number, has_voters, nodes_of};
use crate::process::{Signal, env_count};

/// The default number of rounds per scenario. `SPRAWL_TEST_ROUNDS` overrides it.
const ROUNDS: usize = if cfg!(debug_assertions) { 1 } else { 2 };

pub(crate) fn rounds() -> usize {
    env_count("SPRAWL_TEST_ROUNDS", ROUNDS)
}

/// Collects durations over several rounds, and prints their percentiles on drop.
pub(crate) struct Timings(String, Vec<Duration>);

impl Timings {
    pub(crate) fn new(what: impl Into<String>) -> Self {
        Self(what.into(), Vec::new())
    }

    pub(crate) fn record(&mut self, began: Instant) {
        self.1.push(began.elapsed());
    }

    pub(crate) fn extend(&mut self, times: Vec<Duration>) {
        self.1.extend(times);
    }
}

impl Drop for Timings {
    fn drop(&mut self) {
        self.1.sort_unstable();
        let at = |index: usize| self.1.get(index).copied().unwrap_or_default();
        let (p50, max) = (at(self.1.len() / 2), at(self.1.len().saturating_sub(1)));
        let p99 = at(self.1.len().saturating_sub(1) * 99 / 100);
        println!("{}: {} times, p50 {p50:.2?}, p99 {p99:.2?}, max {max:.2?}", self.0, self.1.len());
    }
}

pub(crate) fn start_cluster(count: usize) -> Nodes {
    let mut nodes = Nodes::new(count);
    nodes.start_all(&(0..count).collect::<Vec<_>>());
    wait_until_healthy(&nodes);
    nodes.wait_for_voter_change(2 * (count / 3) + 1);
    nodes
}

/// Waits until all nodes are healthy and the expected number of them are voters.
pub(crate) fn wait_until_healthy(nodes: &Nodes) -> Value {
    let count = nodes.nodes.len();
    let is_expected =
        |status: &Value| all_healthy(status, count) && has_voters(status, 2 * (count / 3) + 1);
    nodes.wait_for("a healthy cluster", is_expected)
}

/// Whether exactly the nodes in `gone` are down, both in the metadata and in gossip, and a live
/// node is the leader.
pub(crate) fn are_down(nodes: &Nodes, status: &Value, gone: &[usize]) -> bool {
    let all = nodes_of(status);
    let is_expected = |node: &Value| {
        let is_gone = gone.iter().any(|at| node["node_id"] == nodes.name(*at).as_str());
        let state = if is_gone { "failed" } else { "healthy" };
        node["state"] == state && node["down_since"].is_string() == is_gone
    };
    let leads = gone.iter().all(|at| status["leader"] != nodes.name(*at).as_str());
    leads && all.len() == nodes.nodes.len() && all.iter().all(is_expected)
}

/// Kills nodes simultaneously, and restarts them once the survivors agree that they are down.
fn kill_and_restart(
    nodes: &mut Nodes,
    gone: &[usize],
    (agreed, back): (&mut Timings, &mut Timings),
) {
    let began = Instant::now();
    nodes.kill_together(gone);
    nodes.wait_for("the survivors agree", |status| are_down(nodes, status, gone));
    agreed.record(began);
    let began = Instant::now();
    nodes.start_together(gone, &[]);
    wait_until_healthy(nodes);
    back.record(began);
}

#[test]
fn cluster_survives_repeated_leader_kills() {
    let mut nodes = start_cluster(3);
    let mut agreed =
        Timings::new("3 nodes, leader killed: time to agree on the failure and a new leader");
    let mut back = Timings::new("3 nodes, leader killed: time to rejoin");
    for _ in 0..rounds() {
        let at = nodes.index_of(&wait_until_healthy(&nodes)["leader"]);
        kill_and_restart(&mut nodes, &[at], (&mut agreed, &mut back));
    }
}

#[test]
fn cluster_survives_repeated_loss_of_a_third() {
    for (count, agreed, back) in [
        (6, "6 nodes, a third killed: time to agree", "6 nodes, a third killed: time to rejoin"),
        (9, "9 nodes, a third killed: time to agree", "9 nodes, a third killed: time to rejoin"),
    ] {
        let mut nodes = start_cluster(count);
        let (mut agreed, mut back) = (Timings::new(agreed), Timings::new(back));
        for number in 0..rounds() {
            // Kill the leader and some following nodes, varied by round.
            let first = nodes.index_of(&wait_until_healthy(&nodes)["leader"]);
            let step = 1 + number % 2;
            let gone: Vec<usize> = (0..count / 3).map(|at| (first + at * step) % count).collect();
            kill_and_restart(&mut nodes, &gone, (&mut agreed, &mut back));
        }
    }
}

#[test]
fn paused_leader_follows_its_successor() {
    let nodes = start_cluster(3);
    let before = wait_until_healthy(&nodes);
    let at = nodes.index_of(&before["leader"]);
    let others: Vec<usize> = (0..3).filter(|other| *other != at).collect();
    let began = Instant::now();
    nodes.signal(&[at], Signal::STOP);
    let down = |status: &Value| are_down(&nodes, status, &[at]);
    nodes.wait_for_among("the others agree", &others, down);
    println!("a leader paused: the others agree after {:?}", began.elapsed());
    let began = Instant::now();
    nodes.signal(&[at], Signal::CONT);
    let after = wait_until_healthy(&nodes);
    println!("the old leader resumed: all agree after {:?}", began.elapsed());
    let name = nodes.name(at);
    assert_eq!(boot_number(&after, &name), boot_number(&before, &name), "the node did not restart");
}
