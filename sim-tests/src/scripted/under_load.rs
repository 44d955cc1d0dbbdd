//! Stops, kills, pauses, adds and removes nodes while clients publish. Clients that retry see no
//! failure, and every acknowledged message is stored exactly once.

use serde_json::Value;

use super::harness::{Load, Nodes, all_healthy, is_balanced, with_cluster};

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

impl Victims {
    const ALL: [Self; 4] =
        [Self::MetadataLeader, Self::PartitionLeader, Self::BothLeaders, Self::Third];

    /// Returns the nodes that currently have these roles.
    fn find(self, nodes: &Nodes, load: &Load) -> Vec<usize> {
        let metadata = nodes.index_of(&nodes.wait_until_healthy()["leader"]);
        let partition = load.leader_of(0);
        let mut found = match self {
            Self::MetadataLeader => vec![metadata],
            Self::PartitionLeader => vec![partition],
            Self::BothLeaders => vec![metadata, partition],
            Self::Third => vec![partition, (partition + 1) % nodes.all().len()],
        };
        found.dedup();
        found
    }
}

/// Restarts nodes, and waits until the cluster is healthy and fully replicated.
#[track_caller]
fn restart(nodes: &Nodes, gone: &[usize], load: &Load) {
    nodes.start_with_seeds(gone, &[]);
    nodes.wait_until_healthy();
    load.wait_for_replication();
}

/// Sends a request about the membership to node `at`, and retries it as `sprawlctl` does.
#[track_caller]
fn administer(nodes: &Nodes, at: usize, path: &str) {
    let reply = nodes.eventually_some(path, || {
        let reply = nodes.client(at).post(path, &Value::Null);
        (![503, 504].contains(&reply.status)).then_some(reply)
    });
    assert!(reply.status < 300, "{reply}");
}

#[track_caller]
fn wait_for_retirement(nodes: &Nodes, at: usize) {
    let exit = nodes.wait_for_exit(at);
    assert!(exit.is_decommissioned(), "{exit:?}");
}

/// Waits until the live nodes are the whole cluster, and balanced and fully replicated.
#[track_caller]
fn wait_for_balance(nodes: &Nodes, load: &Load) {
    load.wait_for_progress();
    let count = nodes.live().len();
    nodes.wait_for("balanced nodes", |status| all_healthy(status, count) && is_balanced(status));
    load.wait_for_replication();
}

#[test]
fn rolling_restart_is_invisible_to_retrying_clients() {
    with_cluster(3, |nodes| {
        let load = Load::start(nodes);
        for at in nodes.all() {
            nodes.stop(at);
            load.wait_for_progress();
            restart(nodes, &[at], &load);
        }
        load.stop_and_verify();
    });
}

#[test]
fn partitions_are_rebalanced_as_nodes_join_and_leave() {
    with_cluster(5, |nodes| {
        // Remove two nodes now, so that they can join later.
        for at in [3, 4] {
            administer(nodes, at, "/cluster/leave");
            wait_for_retirement(nodes, at);
            nodes.wipe(at);
        }
        nodes.wait_for("a cluster of three", |status| all_healthy(status, 3));
        let load = Load::start(nodes);
        nodes.start(3);
        nodes.start(4);
        nodes.wait_for("a cluster of five", |status| all_healthy(status, 5));
        administer(nodes, 0, "/cluster/rebalance");
        wait_for_balance(nodes, &load);

        let leader = load.leader_of(0);
        let path = format!("/cluster/nodes/{}/decommission", nodes.name(leader));
        administer(nodes, leader + 1, &path);
        wait_for_retirement(nodes, leader);
        wait_for_balance(nodes, &load);

        let leader = load.leader_of(0);
        administer(nodes, leader, "/cluster/leave");
        wait_for_retirement(nodes, leader);
        wait_for_balance(nodes, &load);
        load.stop_and_verify();
    });
}

#[test]
fn killing_leaders_or_a_third_loses_no_acknowledged_message() {
    with_cluster(6, |nodes| {
        let load = Load::start(nodes);
        for victims in Victims::ALL {
            let failed = victims.find(nodes, &load);
            for &at in &failed {
                nodes.kill(at);
            }
            load.wait_for_progress();
            restart(nodes, &failed, &load);
        }
        load.stop_and_verify();
    });
}

#[test]
fn pausing_leaders_or_a_third_loses_no_acknowledged_message() {
    with_cluster(6, |nodes| {
        let load = Load::start(nodes);
        for victims in Victims::ALL {
            let failed = victims.find(nodes, &load);
            for &at in &failed {
                nodes.pause(at);
            }
            // Once the nodes are marked down, their sessions have expired.
            nodes.wait_until_down(&failed);
            load.wait_for_progress();
            for &at in &failed {
                nodes.resume(at);
            }
            nodes.wait_until_healthy();
            load.wait_for_replication();
            load.wait_for_progress();
        }
        load.stop_and_verify();
    });
}
