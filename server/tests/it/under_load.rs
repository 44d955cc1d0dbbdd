//! Stops, kills, adds and removes nodes while clients publish. Clients that retry see no failure,
//! and every acknowledged message is stored exactly once.

use std::time::{Duration, Instant};

use serde_json::Value;

use crate::failover::{Timings, are_down, rounds, start_cluster, wait_until_healthy};
use crate::http::get;
use crate::load::{Load, topic};
use crate::nodes::{Nodes, all_healthy, is_balanced, loads};
use crate::process::{SPRAWLCTL, Signal, command, eventually, run};

/// The number of publishers, each with its own topic.
const CLIENTS: usize = 6;
/// The pause of a client after each message.
const PAUSE: Duration = Duration::from_millis(20);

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

#[test]
fn partitions_are_rebalanced_as_nodes_join_and_leave() {
    let mut nodes = start_cluster(5);
    // Remove two nodes now, so that they can join later.
    (3..5).for_each(|at| {
        let address = format!("http://{}", nodes.node(at).address);
        let left = run(command(SPRAWLCTL).args(["-n", &address, "cluster", "leave"]));
        assert!(left.status.success(), "{left:?}");
        assert_eq!(
            nodes.nodes[at].take().expect("the node is running").wait_for_exit().code(),
            Some(1)
        );
        std::fs::remove_dir_all(nodes.data(at)).expect("remove the data directory");
    });
    nodes.wait_for("a cluster of three", |view| all_healthy(view, 3));
    let load = Load::start(&nodes, CLIENTS, PAUSE);
    wait_for_replication(&nodes, 3);
    let began = Instant::now();
    (3..5).for_each(|at| nodes.start(at));
    load.update_addresses(&nodes);
    let address = format!("http://{}", nodes.node(0).address);
    nodes.wait_for("a cluster of five", |view| all_healthy(view, 5));
    let output = run(command(SPRAWLCTL).args(["-n", &address, "cluster", "rebalance"]));
    assert!(output.status.success(), "{output:?}");
    let view =
        nodes.wait_for("five balanced nodes", |view| all_healthy(view, 5) && is_balanced(view));
    println!("two nodes joined: balanced after {:?}: {:?}", began.elapsed(), loads(&view));
    wait_for_replication(&nodes, 3);
    println!("longest client gap: {:?}", load.gaps_since(began).iter().max());

    for subcommand in ["decommission", "leave"] {
        remove_leader(&mut nodes, &load, subcommand);
    }
    println!("{} messages verified", load.stop_and_verify(&nodes));
}

/// Permanently removes the leader of the first topic. `subcommand` is `decommission`, sent to
/// another node, or `leave`, sent to the node itself.
fn remove_leader(nodes: &mut Nodes, load: &Load, subcommand: &str) {
    let led_by = nodes.owners()[&topic(0)].clone();
    let at = nodes.index_of(&led_by.as_str().into());
    let is_target = |other: &usize| (subcommand == "leave") == (*other == at);
    let target = nodes.live().find(is_target).expect("a matching node exists");
    let address = format!("http://{}", nodes.node(target).address);
    let began = Instant::now();
    let mut sprawlctl = command(SPRAWLCTL);
    sprawlctl.args(["-n", &address, "cluster", subcommand]);
    sprawlctl.args((subcommand != "leave").then_some(&led_by));
    let output = run(&mut sprawlctl);
    assert!(output.status.success(), "{output:?}");
    let node = nodes.nodes[at].take().expect("the node is running");
    assert_eq!(node.wait_for_exit().code(), Some(1));
    println!("{subcommand}: the node exited after {:?}", began.elapsed());
    load.wait_for_progress_since(Instant::now());
    load.update_addresses(nodes);
    let count = nodes.live().count();
    let balanced = |view: &Value| all_healthy(view, count) && is_balanced(view);
    let view = nodes.wait_for("the remaining nodes are balanced", balanced);
    println!("balanced after {:?}: {:?}", began.elapsed(), loads(&view));
    wait_for_replication(nodes, 3);
    println!("longest client gap: {:?}", load.gaps_since(began).iter().max());
}

/// The nodes to fail in a round.
#[derive(Clone, Copy)]
enum Victims {
    MetadataLeader,
    PartitionLeader,
    /// The metadata leader and a partition leader, which may be the same node.
    BothLeaders,
    /// Two of six, one of which leads a partition.
    Third,
}

const VICTIMS: [(Victims, &str); 4] = [
    (Victims::MetadataLeader, "the metadata leader"),
    (Victims::PartitionLeader, "a partition leader"),
    (Victims::BothLeaders, "both leaders"),
    (Victims::Third, "a third"),
];

impl Victims {
    /// Returns the nodes that currently have these roles. Each round picks another partition.
    fn find(self, nodes: &Nodes, number: usize) -> Vec<usize> {
        let metadata = nodes.index_of(&wait_until_healthy(nodes)["leader"]);
        let partition = nodes.index_of(&nodes.owners()[&topic(number % CLIENTS)].as_str().into());
        let mut found = match self {
            Self::MetadataLeader => vec![metadata],
            Self::PartitionLeader => vec![partition],
            Self::BothLeaders => vec![metadata, partition],
            Self::Third => vec![partition, (partition + 1) % nodes.nodes.len()],
        };
        found.dedup();
        found
    }
}

/// Fails some of six nodes under load, for several rounds of each kind of victim. All clients must
/// make progress before the victims return, and every node must serve all acknowledged messages at
/// the end.
fn run_fault_rounds(how: &str, round: impl Fn(&mut Nodes, &[usize], &Load)) {
    let mut nodes = start_cluster(6);
    let load = Load::start(&nodes, CLIENTS, PAUSE);
    wait_for_replication(&nodes, 3);
    let mut all = Timings::new(format!("6 nodes, any victims {how}: client gap"));
    for (victims, who) in VICTIMS {
        let mut gaps = Timings::new(format!("6 nodes, {who} {how}: client gap"));
        for number in 0..rounds() {
            let failed = victims.find(&nodes, number);
            let began = Instant::now();
            round(&mut nodes, &failed, &load);
            gaps.extend(load.gaps_since(began));
            all.extend(load.gaps_since(began));
        }
    }
    println!("{} rounds, {} messages verified", 4 * rounds(), load.stop_and_verify(&nodes));
}

#[test]
fn killing_leaders_or_a_third_loses_no_acknowledged_message() {
    run_fault_rounds("killed", |nodes, failed, load| {
        nodes.kill_together(failed);
        load.wait_for_progress_since(Instant::now());
        restart(nodes, failed, load);
    });
}

#[test]
fn pausing_leaders_or_a_third_loses_no_acknowledged_message() {
    run_fault_rounds("paused", |nodes, failed, load| {
        let others: Vec<usize> = nodes.live().filter(|at| !failed.contains(at)).collect();
        nodes.signal(failed, Signal::STOP);
        // Once the nodes are marked down, their sessions have expired.
        let down = |view: &Value| are_down(nodes, view, failed);
        nodes.wait_for_among("the others agree that they are down", &others, down);
        load.wait_for_progress_since(Instant::now());
        nodes.signal(failed, Signal::CONT);
        wait_until_healthy(nodes);
        wait_for_replication(nodes, 3);
        load.wait_for_progress_since(Instant::now());
    });
}
