//! A new replica of a long log joins the ISR as soon as it has the recent entries, and backfills
//! the older ones at a limited rate.

use std::time::Instant;

use serde_json::{Value, json};

use crate::http::{get, read_all, request};
use crate::nodes::{Nodes, all_healthy, has_voters, is_voter, nodes_of};
use crate::process::{SPRAWLCTL, command, eventually, run};

/// The number of 1 MiB messages in the log before the first node dies.
const OLD: usize = 12;

fn name(at: usize) -> String {
    format!("node-{at}")
}

/// Returns the topic's only partition, as node `at` reports it.
fn partition(nodes: &Nodes, at: usize) -> Value {
    get(&nodes.node(at).address, "/topics/t").json()["partitions"][0].clone()
}

fn publish(nodes: &Nodes, at: usize, id: usize) -> bool {
    let payload = "x".repeat(1 << 20);
    let body = json!({"topic": "t", "id": id.to_string(), "payload": payload}).to_string();
    request(&nodes.node(at).address, "POST", "/publish", &body).status == 200
}

/// Starts a node with the given backfill rate limit.
fn start(nodes: &mut Nodes, at: usize, rate: &str) {
    nodes.start_with(at, &["--node-id", &name(at), "--shards", "1", "--copy-rate", rate]);
}

mod multi_node {
    use super::*;

    #[test]
    fn replica_joins_the_isr_before_backfill_completes() {
        let mut nodes = Nodes::new(4);
        (0..4).for_each(|at| start(&mut nodes, at, "64KiB"));
        nodes.wait_for("a cluster", |status| all_healthy(status, 4) && has_voters(status, 3));
        (0..4).for_each(|at| nodes.node(at).wait_until_ready());
        let created = request(&nodes.node(0).address, "PUT", "/topics/t", r#"{"replication":3}"#);
        assert_eq!(created.status, 200, "{}", created.json());
        eventually("three replicas", || {
            (partition(&nodes, 0)["in_sync"].as_array()?.len() == 3).then_some(())
        });
        assert!((0..OLD).all(|id| publish(&nodes, id % 4, id)));
        let before = partition(&nodes, 0);
        let holds = |at: &usize| {
            before["replicas"].as_array().is_some_and(|all| all.contains(&json!(name(*at))))
        };
        let leader =
            (0..4).find(|at| before["leader"] == name(*at)).expect("a matching node exists");
        let free = (0..4).find(|at| !holds(at)).expect("one node has no replica");
        let rest: Vec<usize> = (0..4).filter(|at| *at != leader && *at != free).collect();

        // One node dies permanently, and its replica moves to the node that has none.
        let began = Instant::now();
        nodes.kill(rest[0]);
        let at = format!("http://{}", nodes.node(leader).address);
        let gone = name(rest[0]);
        let output = run(command(SPRAWLCTL).args(["-n", &at, "cluster", "decommission", &gone]));
        assert!(output.status.success(), "{output:?}");
        let is_backfilling =
            |nodes: &Nodes| partition(nodes, leader)["tail"] == json!([name(free)]);
        eventually("a backfilling replica", || is_backfilling(&nodes).then_some(()));
        println!("a new replica is in sync {:?} after a node was killed", began.elapsed());
        let readiness = |nodes: &Nodes| get(&nodes.node(free).address, "/health/ready");
        assert_eq!(readiness(&nodes).status, 200, "the death of a peer leaves a node ready");

        // A second node dies. Without the backfilling replica, the ISR would be too small.
        let vote_three = |status: &Value| {
            has_voters(status, 3)
                && nodes_of(status).iter().any(|one| one["node_id"] == gone && !is_voter(one))
        };
        nodes.wait_for("three other voters", vote_three);
        let began = Instant::now();
        nodes.kill(rest[1]);
        eventually("a publish succeeds", || publish(&nodes, free, OLD).then_some(()));
        println!("the topic accepts writes {:?} after a second node was killed", began.elapsed());
        assert!(is_backfilling(&nodes), "{}", partition(&nodes, leader));

        // After a restart the replica is still backfilling, so its node is not ready.
        nodes.nodes[free].take().expect("the node is running").stop();
        start(&mut nodes, free, "64KiB");
        start(&mut nodes, rest[1], "64KiB");
        eventually("the node reports its backfill", || {
            let reply = readiness(&nodes);
            assert_eq!(reply.status, 503);
            reply.json()["detail"].as_str()?.contains("still being copied").then_some(())
        });
        nodes.nodes[free].take().expect("the node is running").stop();
        start(&mut nodes, free, "0");
        nodes.node(free).wait_until_ready();
        eventually("three complete replicas", || {
            let status = partition(&nodes, leader);
            let is_complete =
                status["tail"] == json!([]) && status["in_sync"].as_array()?.len() == 3;
            is_complete.then_some(())
        });
        nodes.wait_for("three voters", |status| all_healthy(status, 3) && has_voters(status, 3));
        // With the original leader gone, all of its messages must still be readable.
        nodes.kill(leader);
        let found = eventually("all messages are readable", || {
            let served = partition(&nodes, free);
            let has_new_leader = !served["leader"].is_null() && served["leader"] != name(leader);
            let found = has_new_leader.then(|| read_all(&nodes.node(free).address, "t"))?;
            (found.len() > OLD).then_some(found)
        });
        let ids: Vec<&str> = found.iter().filter_map(|one| one["id"].as_str()).collect();
        let expected: Vec<String> = (0..=OLD).map(|id| id.to_string()).collect();
        assert_eq!(ids, expected);
    }
}
