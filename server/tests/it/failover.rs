//! Pauses the metadata leader with SIGSTOP. The other nodes must agree again on the members, the
//! failed node and the leader. The scripted tests of the simulator cover the other failovers.

use std::time::Instant;

use serde_json::Value;

use crate::nodes::{Nodes, all_healthy, boot_number, has_voters, nodes_of};
use crate::process::Signal;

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
fn are_down(nodes: &Nodes, status: &Value, gone: &[usize]) -> bool {
    let all = nodes_of(status);
    let is_expected = |node: &Value| {
        let is_gone = gone.iter().any(|at| node["node_id"] == nodes.name(*at).as_str());
        let state = if is_gone { "failed" } else { "healthy" };
        node["state"] == state && node["down_since"].is_string() == is_gone
    };
    let leads = gone.iter().all(|at| status["leader"] != nodes.name(*at).as_str());
    leads && all.len() == nodes.nodes.len() && all.iter().all(is_expected)
}

mod multi_node {
    use super::*;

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
        assert_eq!(
            boot_number(&after, &name),
            boot_number(&before, &name),
            "the node did not restart"
        );
    }
}
