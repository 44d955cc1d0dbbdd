//! Durability levels below `fsync`. A node that shuts down cleanly keeps everything it
//! acknowledged. A killed node may not, and reports that.

use std::sync::atomic::{AtomicU64, Ordering};

use serde_json::json;

use crate::http::{Connection, get, read_all, request};
use crate::nodes::{Nodes, all_healthy, effective_replicas, has_voters};
use crate::process::{Node, Signal, eventually};

/// Waits for the topic to have a leader, and returns its `trusted` count: how often a possibly
/// incomplete replica was accepted.
fn trusted_count(node: &Node) -> u64 {
    eventually("the topic has a leader", || {
        let status = get(&node.address, "/topics/t").json();
        let partition = &status["partitions"][0];
        let has_leader = !partition["leader"].is_null();
        has_leader.then(|| partition["trusted"].as_u64().expect("a number"))
    })
}

/// Publishes from four threads, and calls `end` after `enough` acknowledgements. Returns the total
/// acknowledged once the node stops responding.
fn publish_until_stopped(node: &Node, enough: u64, end: impl FnOnce()) -> u64 {
    let acked = AtomicU64::new(0);
    let address = node.address.clone();
    std::thread::scope(|scope| {
        for writer in 0..4 {
            let address = &address;
            let acked = &acked;
            scope.spawn(move || {
                let Ok(mut connection) = Connection::open(address) else { return };
                for number in 0.. {
                    let id = format!("{}-{writer}-{number}", std::process::id());
                    let body = json!({"topic": "t", "id": id, "payload": ""}).to_string();
                    match connection.send("POST", "/publish", body.as_bytes()) {
                        Ok(reply) if reply.status == 200 => acked.fetch_add(1, Ordering::SeqCst),
                        Ok(_) | Err(_) => return,
                    };
                }
            });
        }
        eventually("load", || (acked.load(Ordering::SeqCst) >= enough).then_some(()));
        end();
    });
    acked.into_inner()
}

/// Publishes a marker message, and returns the number of messages up to and including it. The
/// marker becomes readable only once it is synced, which is after its acknowledgement.
fn count_through_marker(address: &str) -> u64 {
    eventually("a publish is accepted", || {
        let body = r#"{"topic":"t","id":"behind","payload":""}"#;
        (request(address, "POST", "/publish", body).status == 200).then_some(())
    });
    eventually("the marker is readable", || {
        let all = read_all(address, "t");
        all.last().is_some_and(|last| last["id"] == "behind").then_some(all.len() as u64)
    })
}

#[test]
fn leader_durability_survives_shutdown_and_reports_a_kill() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let data = folder.path().join("data");
    let node = Node::start(&data);
    let created = request(&node.address, "PUT", "/topics/t", r#"{"durability":"leader"}"#);
    assert_eq!((created.status, &created.json()["durability"]), (200, &json!("leader")));
    let pid = node.pid();
    let mut acked = 0;
    acked += publish_until_stopped(&node, 2_000, || crate::process::signal(pid, Signal::TERM));
    assert_eq!(node.wait_for_exit().code(), Some(0));
    let node = Node::start(&data);
    assert_eq!(trusted_count(&node), 0);
    let found = read_all(&node.address, "t").len() as u64;
    assert!((acked..=acked + 4).contains(&found), "{acked} acknowledged, {found} found");
    node.kill();
    let node = Node::start(&data);
    assert_eq!(trusted_count(&node), 1, "the killed node was the only replica");
    assert_eq!(count_through_marker(&node.address), found + 1, "synced messages survive");
    assert_eq!(node.stop().code(), Some(0));
    assert_eq!(trusted_count(&Node::start(&data)), 1);
}

mod multi_node {
    use super::*;

    #[test]
    fn replicated_durability_survives_a_leader_kill() {
        let mut nodes = Nodes::new(3);
        (0..3).for_each(|at| nodes.start(at));
        nodes.wait_for("one cluster", |status| all_healthy(status, 3) && has_voters(status, 3));
        let address = nodes.node(0).address.clone();
        let created = request(&address, "PUT", "/topics/t", r#"{"durability":"replicated"}"#);
        assert_eq!(created.status, 200);
        eventually("three replicas", || (effective_replicas(&nodes, 0, "t") == 3).then_some(()));
        let status = get(&address, "/topics/t").json();
        let leader = status["partitions"][0]["leader"].as_str().expect("a leader").to_owned();
        let at = (0..3).find(|at| nodes.name(*at) == leader).expect("a matching node exists");
        let pid = nodes.node(at).pid();
        let acked = publish_until_stopped(nodes.node(at), 1_000, || {
            crate::process::signal(pid, Signal::KILL)
        });
        nodes.kill(at);
        let other = (at + 1) % 3;
        let address = nodes.node(other).address.clone();
        // Until it accepts publishes, the new leader serves only what it knew to be committed.
        let found = count_through_marker(&address) - 1;
        assert!((acked..=acked + 4).contains(&found), "{acked} acknowledged, {found} found");
        nodes.start(at);
        nodes.wait_for("all three", |status| all_healthy(status, 3));
        eventually("three replicas again", || {
            (effective_replicas(&nodes, other, "t") == 3).then_some(())
        });
        assert_eq!(trusted_count(nodes.node(other)), 0);
    }
}
