//! A node that starts from a cloned, rolled-back or decommissioned data directory exits with a
//! one-line error, without affecting the original node or its clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::http::{Connection, get, request};
use crate::nodes::{
    Nodes, all_healthy, boot_number, cluster_status, has_voters, is_retired_error, nodes_of, owners,
};
use crate::process::{Node, SPRAWLCTL, command, eventually, run};

const COPIED: &str = "sprawl: a node with this data directory's identity is running at ";
/// The pause between a client's publishes.
const PUBLISH_PAUSE: Duration = Duration::from_millis(10);

/// Starts a cluster of three voters.
fn start_three_voters() -> (Nodes, Value) {
    let mut nodes = Nodes::new(3);
    nodes.start_all(&[0, 1, 2]);
    let voting = |status: &Value| all_healthy(status, 3) && has_voters(status, 3);
    let status = nodes.wait_for("a cluster in which all nodes are voters", voting);
    (nodes, status)
}

fn publish(address: &str, topic: &str) -> u16 {
    let body = format!(r#"{{"topic":"{topic}","payload":"x"}}"#);
    request(address, "POST", "/publish", &body).status
}

/// A client that publishes continuously to a topic that its node leads.
struct Publisher {
    stopped: Arc<AtomicBool>,
    publishing: JoinHandle<usize>,
}

impl Publisher {
    #[track_caller]
    fn start(node: &Node) -> Self {
        let address = node.address.clone();
        let mut number = 0;
        let name = get(&address, "/dht").json()["node_id"].as_str().map(str::to_owned);
        let topic = eventually("a topic that the node leads", || {
            number += 1;
            let topic = format!("t{number}");
            let is_stored = publish(&address, &topic) == 200;
            (is_stored && owners(node).get(&topic) == name.as_ref()).then_some(topic)
        });
        let stopped = Arc::new(AtomicBool::new(false));
        let should_stop = stopped.clone();
        let publishing = std::thread::spawn(move || {
            let mut connection = Connection::open(&address).expect("the node listens");
            let mut count = 0;
            let body = format!(r#"{{"topic":"{topic}","payload":"x"}}"#);
            while !should_stop.load(Ordering::Relaxed) {
                let reply = connection.send("POST", "/publish", body.as_bytes());
                let reply = reply.expect("the connection stays open");
                assert_eq!(reply.status, 200, "publish {count}: {}", reply.json());
                count += 1;
                std::thread::park_timeout(PUBLISH_PAUSE);
            }
            count
        });
        Self { stopped, publishing }
    }

    /// Stops the client, and asserts that every publish succeeded on its first attempt.
    #[track_caller]
    fn stop(self) {
        self.stopped.store(true, Ordering::Relaxed);
        let count = self.publishing.join().expect("each publish succeeds");
        assert!(count > 0, "the client published nothing");
        println!("{count} concurrent publishes, none rejected");
    }
}

/// Returns each node's view of node `at`, which must not change while its clones are refused.
fn views_of(nodes: &Nodes, at: usize) -> Vec<(Value, Value)> {
    let name = nodes.name(at);
    let views = nodes.live().map(|other| {
        let status = cluster_status(nodes.node(other)).expect("get a response");
        let node = nodes_of(&status).iter().find(|node| node["node_id"] == name.as_str()).cloned();
        let mut node = node.expect("the node is listed");
        // Ignore the fields that may change anyway: an election changes the role, the client's
        // topic adds a partition, and the last two are live load measurements.
        for moving in ["role", "leads", "partitions", "busy", "waiting_bytes"] {
            node.as_object_mut().map(|node| node.remove(moving));
        }
        let members = get(&nodes.node(other).address, "/health/membership").json();
        let members = members["members"].as_array().cloned().unwrap_or_default();
        let member = members.iter().find(|member| member["node_id"] == name.as_str());
        let member = member.unwrap_or_else(|| panic!("a member {name} in {members:?}"));
        let identity = ["node_id", "address", "state"].map(|field| member[field].clone());
        // The part after the dot increases when a busy machine causes a brief suspicion.
        let run = member["incarnation"].as_str().and_then(|of| of.split('.').next());
        (node, Value::from([&identity[..], &[run.into()]].concat()))
    });
    views.collect()
}

#[test]
fn clone_of_a_single_node_detects_the_original() {
    let mut nodes = Nodes::new(1);
    nodes.start_bare(0, &[]);
    nodes.wait_for("a cluster of one", |status| all_healthy(status, 1));
    let copy = nodes.clone_data_dir(0, "copy");
    let client = Publisher::start(nodes.node(0));
    let line = nodes.expect_refusal(&copy);
    assert!(line.starts_with(&format!("{COPIED}{}", nodes.name(0))), "{line}");
    client.stop();
}

mod multi_node {
    use super::*;

    #[test]
    fn clone_is_refused_while_the_original_runs() {
        let (nodes, status) = start_three_voters();
        let leader = (0..3).find(|at| status["leader"] == nodes.name(*at).as_str());
        let leader = leader.expect("the leader is a known node");
        for (at, what) in [(leader, "leader"), ((leader + 1) % 3, "follower")] {
            let copy = nodes.clone_data_dir(at, what);
            let client = Publisher::start(nodes.node(at));
            let before = views_of(&nodes, at);
            let line = nodes.expect_refusal(&copy);
            assert!(line.starts_with(&format!("{COPIED}{}", nodes.name(at))), "{line}");
            client.stop();
            assert_eq!(views_of(&nodes, at), before, "the other nodes' view of the {what} changed");
            let still = nodes.wait_for("the same cluster", |status| all_healthy(status, 3));
            assert_eq!(still["leader"], status["leader"], "the leader changed");
        }
    }

    /// Covers a clone that starts with the running node's boot number, and an older clone.
    #[test]
    fn directory_with_a_stale_boot_number_is_refused_permanently() {
        let (mut nodes, status) = start_three_voters();
        let at = 2;
        let name = nodes.name(at);
        let again = |nodes: &mut Nodes, least: u64| {
            let began = Instant::now();
            nodes.start_bare(at, &[]);
            let back =
                |status: &Value| all_healthy(status, 3) && boot_number(status, &name) >= least;
            nodes.wait_for("the node is back", back);
            println!("a node that was stopped is back after {:?}", began.elapsed());
        };
        let stop = |nodes: &mut Nodes| {
            let stopped = nodes.nodes[at].take().expect("the node is running").stop();
            assert!(stopped.success(), "{stopped}");
        };
        let first = boot_number(&status, &name);
        stop(&mut nodes);
        let old = nodes.clone_data_dir(at, "old");
        again(&mut nodes, first + 1);
        stop(&mut nodes);
        let twin = nodes.clone_data_dir(at, "twin");
        again(&mut nodes, first + 2);
        let client = Publisher::start(nodes.node(at));
        let before = views_of(&nodes, at);
        // The twin's next boot number equals that of the running node.
        let line = nodes.expect_refusal(&twin);
        assert!(
            line.contains("was copied or rolled back")
                && (line.contains("start with an empty directory")
                    || line.contains("start with an empty data directory")),
            "{line}"
        );
        let line = nodes.expect_refusal(&old);
        assert!(line.contains("copied or rolled back"), "{line}");
        // Each start increments the boot number, but the directory stays refused.
        for _ in 0..3 {
            let again = nodes.expect_refusal(&old);
            assert!(again.ends_with(line.trim_start_matches("sprawl: ")), "{again}");
        }
        client.stop();
        assert_eq!(views_of(&nodes, at), before, "the other nodes' view changed");
    }

    #[test]
    fn decommissioned_or_replaced_node_is_refused_permanently() {
        let mut nodes = Nodes::new(4);
        let named = |nodes: &mut Nodes, at: usize| {
            nodes.start_with(at, &["--node-id", &format!("node-{at}")]);
        };
        (0..4).for_each(|at| named(&mut nodes, at));
        let voting = |status: &Value| all_healthy(status, 4) && has_voters(status, 3);
        nodes.wait_for("a cluster with three voters", voting);
        // A node that is decommissioned while it is down.
        nodes.kill(3);
        let other = format!("http://{}", nodes.node(0).address);
        let output =
            run(command(SPRAWLCTL).args(["-n", &other, "cluster", "decommission", "node-3"]));
        assert!(output.status.success(), "{output:?}");
        nodes.wait_for("a cluster of three", |status| {
            all_healthy(status, 3) && has_voters(status, 3)
        });
        let line = nodes.expect_refusal(&nodes.data(3));
        assert!(is_retired_error(&line), "{line}");
        let again = nodes.expect_refusal(&nodes.data(3));
        assert!(is_retired_error(&again), "{again}");
        // A node that has been replaced by another with the same name.
        nodes.kill(2);
        let old = nodes.clone_data_dir(2, "old");
        std::fs::remove_dir_all(nodes.data(2)).expect("remove the data directory");
        named(&mut nodes, 2);
        nodes.wait_for("the replacement node", |status| {
            all_healthy(status, 3) && has_voters(status, 3)
        });
        let line = nodes.expect_refusal(&old);
        assert!(is_retired_error(&line), "{line}");
        nodes.wait_for("the cluster as it was", |status| {
            all_healthy(status, 3) && has_voters(status, 3)
        });
    }
}
