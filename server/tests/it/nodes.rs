//! Test harness for a cluster of node processes in one temporary directory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use serde_json::Value;

use crate::http::{Connection, get, request};
use crate::process::{Node, SPRAWL, Signal, command, eventually, reserve_port, run, signal};

/// The nodes of a test cluster. By default, each uses all nodes as its seeds.
pub(crate) struct Nodes {
    pub(crate) nodes: Vec<Option<Node>>,
    pub(crate) ports: Vec<String>,
    pub(crate) seeds: String,
    /// Declared after `nodes`, so that it is removed after they have stopped.
    pub(crate) folder: tempfile::TempDir,
}

impl Nodes {
    #[track_caller]
    pub(crate) fn new(count: usize) -> Self {
        // Nodes that compete with other tests for the cores miss heartbeats, and hold elections.
        let group = std::env::var_os("NEXTEST_TEST_GROUP");
        assert!(
            count == 1 || group.is_none_or(|group| group == "multi-node"),
            "a test with several nodes must be in a module named multi_node, so that it runs alone"
        );
        let ports: Vec<String> = (0..count).map(|_| reserve_port()).collect();
        let addresses: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        Self {
            folder: tempfile::tempdir().expect("create temp dir"),
            ports,
            seeds: addresses.join(","),
            nodes: (0..count).map(|_| None).collect(),
        }
    }

    pub(crate) fn data(&self, at: usize) -> PathBuf {
        self.folder.path().join("data").join(format!("node-{}", self.ports[at]))
    }

    /// Starts a node with only its ports and `flags`, without seeds.
    pub(crate) fn start_bare(&mut self, at: usize, flags: &[&str]) {
        self.start_together(&[at], flags);
    }

    /// Starts nodes concurrently, without waiting for them to form a cluster.
    pub(crate) fn start_together(&mut self, order: &[usize], flags: &[&str]) {
        let started: Vec<Node> = std::thread::scope(|scope| {
            let launched: Vec<_> = order
                .iter()
                .map(|at| {
                    let mut command = command(SPRAWL);
                    command.current_dir(self.folder.path());
                    // Clients keep trying the address of a killed node, so no other may take it.
                    command.args(["--bind-port", &self.ports[*at], "--http-port", &reserve_port()]);
                    command.args(flags);
                    let log = self.folder.path().join(format!("{at}.log"));
                    scope.spawn(move || Node::launch(command, log))
                })
                .collect();
            launched.into_iter().map(|node| node.join().expect("start the process")).collect()
        });
        for (at, node) in order.iter().zip(started) {
            self.nodes[*at] = Some(node);
        }
    }

    /// Starts the nodes in `order`, each with all nodes as its seeds.
    pub(crate) fn start_all(&mut self, order: &[usize]) {
        let seeds = self.seeds.clone();
        self.start_together(order, &["--seeds", &seeds]);
    }

    pub(crate) fn start_with(&mut self, at: usize, flags: &[&str]) {
        let seeds = self.seeds.clone();
        self.start_bare(at, &[&["--seeds", &seeds], flags].concat());
    }

    pub(crate) fn start(&mut self, at: usize) {
        self.start_with(at, &[]);
    }

    /// Copies a node's data directory. The node must not write meanwhile, or the copy would be
    /// inconsistent and fail for that reason first.
    pub(crate) fn clone_data_dir(&self, at: usize, name: &str) -> PathBuf {
        let to = self.folder.path().join(name);
        let copied = Command::new("cp").arg("-a").arg(self.data(at)).arg(&to).status();
        assert!(copied.expect("cp runs").success(), "a copy of node {at}");
        to
    }

    /// Starts a node from `data` on a free port, expects it to be refused, and returns its one-line
    /// error.
    #[track_caller]
    pub(crate) fn expect_refusal(&self, data: &Path) -> String {
        self.expect_refusal_on_port(data, "0")
    }

    /// Like `expect_refusal`, on the given peer port.
    #[track_caller]
    pub(crate) fn expect_refusal_on_port(&self, data: &Path, port: &str) -> String {
        let mut command = command(SPRAWL);
        command.current_dir(self.folder.path()).args(["--http-port", "0", "--data-dir"]).arg(data);
        command.args(["--bind-port", port]);
        let began = Instant::now();
        let output = run(&mut command);
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(1), "{stderr}");
        let mut lines = stderr.lines().filter(|line| line.starts_with("sprawl: "));
        let (Some(line), None) = (lines.next(), lines.next()) else {
            panic!("expected exactly one error line: {stderr}");
        };
        assert_eq!(stderr.lines().last(), Some(line), "the error is the last line");
        println!("{line}: after {:?}", began.elapsed());
        line.to_owned()
    }

    pub(crate) fn node(&self, at: usize) -> &Node {
        self.nodes[at].as_ref().expect("the node is running")
    }

    pub(crate) fn kill(&mut self, at: usize) {
        self.nodes[at].take().expect("the node is running").kill();
    }

    /// Kills the nodes simultaneously with SIGKILL.
    pub(crate) fn kill_together(&mut self, gone: &[usize]) {
        self.signal(gone, Signal::KILL);
        gone.iter().for_each(|at| self.kill(*at));
    }

    /// Sends a signal to several nodes simultaneously.
    pub(crate) fn signal(&self, to: &[usize], kind: Signal) {
        to.iter().for_each(|at| signal(self.node(*at).pid(), kind));
    }

    pub(crate) fn live(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(|at| self.nodes[*at].is_some())
    }

    pub(crate) fn name(&self, at: usize) -> String {
        format!("127.0.0.1:{}", self.ports[at])
    }

    /// Returns the index of the node with this name.
    #[track_caller]
    pub(crate) fn index_of(&self, name: &Value) -> usize {
        let found = (0..self.nodes.len()).find(|at| *name == self.name(*at).as_str());
        found.expect("a node has this name")
    }

    /// Returns the leader of each topic's first partition, by topic name. Waits until all live
    /// nodes report the same topic map.
    #[track_caller]
    pub(crate) fn owners(&self) -> BTreeMap<String, String> {
        let table = |at| {
            let mut view = get(&self.node(at).address, "/dht").json();
            assert_eq!(
                view["node_id"].take(),
                self.name(at).as_str(),
                "the node reports its own id"
            );
            view
        };
        eventually("the same topic map on every node", || {
            let mut view = self.live().map(table);
            let first = view.next()?;
            view.all(|other| other == first).then(|| owners_in(&first))
        })
    }

    /// Waits until all live nodes report the same cluster and leader, and a status that satisfies
    /// `condition`. Returns the first node's status.
    #[track_caller]
    pub(crate) fn wait_for(&self, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        self.wait_for_among(what, &self.live().collect::<Vec<_>>(), condition)
    }

    /// Creates topics with the default settings.
    #[track_caller]
    pub(crate) fn create_topics(&self, names: impl Iterator<Item = String>) {
        for name in names {
            let reply = request(&self.node(0).address, "PUT", &format!("/topics/{name}"), "{}");
            assert_eq!(reply.status, 200, "{}", reply.json());
        }
    }

    /// Waits until a membership change to `count` voters is complete. Nodes report the new voters
    /// from the joint configuration on, while the old ones are still needed.
    #[track_caller]
    pub(crate) fn wait_for_voter_change(&self, count: usize) {
        let condition = |line: &str| {
            line.contains("membership changed change=Voters")
                && line.matches("NodeId(").count() == count
        };
        eventually("the voter change completes", || {
            self.live().any(|at| self.node(at).log().lines().any(condition)).then_some(())
        });
    }

    /// Like `wait_for`, for a subset of the nodes.
    #[track_caller]
    pub(crate) fn wait_for_among(
        &self,
        what: &str,
        subset: &[usize],
        condition: impl Fn(&Value) -> bool,
    ) -> Value {
        eventually(what, || {
            let view: Vec<Value> =
                subset.iter().map(|at| cluster_status(self.node(*at))).collect::<Option<_>>()?;
            let same = |one: &Value| {
                ["cluster_id", "leader"].iter().all(|field| one[field] == view[0][field])
            };
            let known = view[0]["cluster_id"].is_string() && view[0]["leader"].is_string();
            (known && view.iter().all(|one| same(one) && condition(one))).then(|| view[0].clone())
        })
    }
}

/// Returns a node's `/cluster/status`, or `None` if it is unavailable.
pub(crate) fn cluster_status(node: &Node) -> Option<Value> {
    let mut connection = Connection::open(&node.address).ok()?;
    let reply = connection.send("GET", "/cluster/status", b"").ok()?;
    (reply.status == 200).then(|| reply.json())
}

pub(crate) fn nodes_of(view: &Value) -> &[Value] {
    view["nodes"].as_array().map_or(&[], Vec::as_slice)
}

pub(crate) fn all_healthy(view: &Value, count: usize) -> bool {
    let nodes = nodes_of(view);
    nodes.len() == count
        && nodes.iter().all(|node| node["state"] == "healthy" && node["down_since"].is_null())
}

/// Whether exactly `count` nodes are voters. A joining node starts as a learner.
pub(crate) fn has_voters(view: &Value, count: usize) -> bool {
    nodes_of(view).iter().filter(|node| is_voter(node)).count() == count
}

pub(crate) fn is_voter(node: &Value) -> bool {
    node["role"] == "leader" || node["role"] == "voter"
}

pub(crate) fn boot_number(view: &Value, name: &str) -> u64 {
    let node = nodes_of(view).iter().find(|node| node["node_id"] == name);
    node.and_then(|node| node["boot"].as_u64()).unwrap_or(0)
}

/// Returns the leader of each topic's first partition, by topic name, as one node reports it.
pub(crate) fn owners(node: &Node) -> BTreeMap<String, String> {
    owners_in(&get(&node.address, "/dht").json())
}

fn owners_in(view: &Value) -> BTreeMap<String, String> {
    let topics = view["topic_map"].as_object().expect("a table").values();
    let text = |value: &Value| value.as_str().expect("a name").to_owned();
    let owner = |topic: &Value| (text(&topic[0]["topic"]), text(&topic[0]["owners"][0]));
    topics.map(owner).collect()
}

/// Returns a topic's `replication_in_effect` as node `at` reports it, or 0 if the node does not
/// know the topic.
pub(crate) fn effective_replicas(nodes: &Nodes, at: usize, topic: &str) -> u64 {
    let view = get(&nodes.node(at).address, &format!("/topics/{topic}"));
    if view.status != 200 {
        return 0;
    }
    view.json()["replication_in_effect"].as_u64().expect("a number")
}

/// Whether an error line says that the node was removed from the cluster. The node learns this from
/// a rejected join or from the metadata, whichever comes first.
pub(crate) fn is_retired_error(line: &str) -> bool {
    line.contains("was retired from the cluster; start with an empty directory")
        || line.contains("was decommissioned or replaced; start it with an empty directory")
}
