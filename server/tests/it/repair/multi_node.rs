//! Three nodes repair each other without an operator.

use super::*;
use crate::disk_full::random_payload;
use crate::failover::wait_until_healthy;
use crate::nodes::Nodes;

const ALL: [usize; 3] = [0, 1, 2];
const REPLACED: &str = "joining as a replacement";

fn start(nodes: &mut Nodes, which: &[usize]) {
    let seeds = nodes.seeds.clone();
    nodes.start_together(which, &[&FLAGS[..], &["--seeds", seeds.as_str()][..]].concat());
}

#[track_caller]
fn wait_until_in_sync(nodes: &Nodes) {
    wait_until_healthy(nodes);
    for node in ALL.map(|at| nodes.node(at)) {
        node.wait_until_ready();
        eventually("three replicas in sync", || {
            let topic = get(&node.address, "/topics/t").json();
            (topic["partitions"][0]["in_sync"].as_array()?.len() == 3).then_some(())
        });
    }
}

/// Starts three nodes that all hold the messages.
fn filled() -> Nodes {
    let mut nodes = Nodes::new(3);
    start(&mut nodes, &ALL);
    wait_until_healthy(&nodes);
    nodes.wait_for_voter_change(3);
    publish(&nodes.node(0).address, 0..MESSAGES);
    wait_until_in_sync(&nodes);
    nodes
}

/// Leaves each node with the only intact copy of one of these messages.
fn flip_two_copies(nodes: &Nodes, numbers: [usize; 3]) {
    for (keeper, number) in numbers.into_iter().enumerate() {
        ALL.into_iter().filter(|at| *at != keeper).for_each(|at| flip(&nodes.data(at), number));
    }
}

/// Scrubs each node, and returns the number of entries that it has repaired since its start.
fn scrub_all(nodes: &Nodes) -> [u64; 3] {
    ALL.map(|at| {
        let address = &nodes.node(at).address;
        let (_, report) = store(address, &["scrub"]);
        assert!(report["scrubber"]["passes"].as_u64() > Some(0), "{report}");
        assert_healed(address)
    })
}

#[test]
fn flipped_bits_on_all_nodes_heal_also_across_a_kill() {
    let mut nodes = filled();
    flip_two_copies(&nodes, [3, 4, 8]);
    let repaired = scrub_all(&nodes);
    assert!(repaired.iter().all(|count| *count >= 2), "{repaired:?}");

    // The first keepers lose their copies, so these repairs depend on the earlier ones.
    flip_two_copies(&nodes, [8, 3, 4]);
    for at in ALL {
        assert_eq!(request(&nodes.node(at).address, "POST", "/store/scrub", "").status, 202);
    }
    nodes.kill_together(&ALL);
    // However far those passes got, every recovery meets damage.
    flip_two_copies(&nodes, [15, 20, MESSAGES - 1]);
    start(&mut nodes, &ALL);
    wait_until_in_sync(&nodes);
    scrub_all(&nodes);
    publish(&nodes.node(0).address, [MESSAGES]);
    assert_serves(&nodes.node(1).address, 0..=MESSAGES);
    for at in ALL {
        for number in [3, 4, 8, 15, 20, MESSAGES - 1] {
            places(&nodes.data(at), number);
        }
        assert!(!nodes.node(at).log().contains(REPLACED));
    }
}

#[test]
fn missing_segment_file_is_refilled_without_a_scrub() {
    let mut nodes = filled();
    for seed in 0..3 {
        send(&nodes.node(0).address, "POST", "/topics/filler/messages", &random_payload(seed));
    }
    assert!(nodes.nodes[2].take().expect("the node is running").stop().success());
    fs::remove_file(&places(&nodes.data(2), 10)[0].0).expect("delete the file");
    start(&mut nodes, &[2]);
    wait_until_in_sync(&nodes);
    let node = nodes.node(2);
    assert!(assert_healed(&node.address) >= MESSAGES as u64, "{}", node.log());
    places(&nodes.data(2), 10);
    assert_serves(&node.address, 0..MESSAGES);
    assert!(!node.log().contains(REPLACED), "{}", node.log());
}

#[test]
fn node_that_lost_synced_writes_rejoins_as_a_replacement() {
    let mut nodes = filled();
    let data = nodes.data(2);
    eventually("the addresses of the peers", || {
        (fs::read_to_string(data.join("rejoin")).ok()?.lines().count() == 2).then_some(())
    });
    nodes.kill(2);
    lose_writes_from(&data, 10);
    // Without seeds, a new node would found a cluster of its own.
    nodes.start_bare(2, &FLAGS);
    assert!(nodes.node(2).log().contains(REPLACED), "{}", nodes.node(2).log());
    wait_until_in_sync(&nodes);
    eventually("the old database is deleted", || (!data.join("damaged").exists()).then_some(()));
    places(&data, 10);
    assert_healed(&nodes.node(2).address);
    assert_serves(&nodes.node(2).address, 0..MESSAGES);
}
