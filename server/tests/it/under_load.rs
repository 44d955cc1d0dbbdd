//! Restarts each node with SIGTERM while clients publish. Clients that retry see no failure, and
//! every acknowledged message is stored exactly once.

use std::time::{Duration, Instant};

use crate::failover::{start_cluster, wait_until_healthy};
use crate::http::get;
use crate::load::{Load, topic};
use crate::nodes::Nodes;
use crate::process::{env_count, eventually};

/// The number of publishers, each with its own topic.
const CLIENTS: usize = 6;
/// The pause of a client after each message.
const PAUSE: Duration = Duration::from_millis(20);
/// The default number of rounds. `SPRAWL_TEST_ROUNDS` overrides it.
const ROUNDS: usize = 2;

fn rounds() -> usize {
    env_count("SPRAWL_TEST_ROUNDS", ROUNDS)
}

/// Collects durations over several rounds, and prints their percentiles on drop.
struct Timings(String, Vec<Duration>);

impl Timings {
    fn new(what: impl Into<String>) -> Self {
        Self(what.into(), Vec::new())
    }

    fn record(&mut self, began: Instant) {
        self.1.push(began.elapsed());
    }

    fn extend(&mut self, times: Vec<Duration>) {
        self.1.extend(times);
    }
}

impl Drop for Timings {
    fn drop(&mut self) {
        self.1.sort_unstable();
        let at = |index: usize| self.1.get(index).copied().unwrap_or_default();
        let p50 = at(self.1.len() / 2);
        let max = at(self.1.len().saturating_sub(1));
        let p99 = at(self.1.len().saturating_sub(1) * 99 / 100);
        println!("{}: {} times, p50 {p50:.2?}, p99 {p99:.2?}, max {max:.2?}", self.0, self.1.len());
    }
}

/// Waits until every node reports that each topic has a leader and `wanted` complete in-sync
/// replicas.
#[track_caller]
fn wait_for_replication(nodes: &Nodes, wanted: usize) {
    let is_complete = |at: usize, client: usize| {
        let view = get(&nodes.node(at).address, &format!("/topics/{}", topic(client))).json();
        let one = &view["partitions"][0];
        let counts = |field: &str| one[field].as_array().map(Vec::len);
        let in_sync = counts("in_sync") == Some(wanted) && counts("replicas") == Some(wanted);
        in_sync
            && counts("lost") == Some(0)
            && counts("tail") == Some(0)
            && one["leader"].is_string()
    };
    let all = || nodes.live().all(|at| (0..CLIENTS).all(|client| is_complete(at, client)));
    eventually("complete replicas of every topic", || all().then_some(()));
}

/// Restarts nodes, and waits until the cluster is healthy and fully replicated.
#[track_caller]
fn restart(nodes: &mut Nodes, gone: &[usize], load: &Load) {
    nodes.start_together(gone, &[]);
    wait_until_healthy(nodes);
    load.update_addresses(nodes);
    wait_for_replication(nodes, 3);
}

mod multi_node {
    use super::*;

    #[test]
    fn rolling_restart_is_invisible_to_retrying_clients() {
        let mut nodes = start_cluster(3);
        let load = Load::start(&nodes, CLIENTS, PAUSE);
        wait_for_replication(&nodes, 3);
        let mut stopped = Timings::new("3 nodes, rolling restart: time to stop");
        let mut gaps = Timings::new("3 nodes, rolling restart: client gap");
        for _ in 0..rounds() {
            for at in 0..3 {
                let began = Instant::now();
                let node = nodes.nodes[at].take().expect("the node is running");
                assert_eq!(node.stop().code(), Some(0));
                stopped.record(began);
                load.wait_for_progress_since(Instant::now());
                restart(&mut nodes, &[at], &load);
                gaps.extend(load.gaps_since(began));
            }
        }
        println!("{} messages verified", load.stop_and_verify(&nodes));
    }
}
