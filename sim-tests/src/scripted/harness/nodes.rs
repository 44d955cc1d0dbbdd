//! The nodes of a test: their faults, the passing of time, and waits for states of the cluster.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use serde_json::{Value, json};

use super::client::Client;
use super::simulation::{Simulation, TIMEOUT, Task};
use super::status::{all_healthy, has_voters, is_balanced, node_named, nodes_of, voters_of};
use crate::event_log::EventLog;
use crate::invariants::{Findings, ProcessExit};
use crate::time::elapsed;
use crate::worlds::cluster::scripted_world::{ScriptedWorld, Setup};

/// The simulated time between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The nodes of a test, numbered from 0.
pub(crate) struct Nodes {
    world: ScriptedWorld,
    count: usize,
    /// The nodes that have been started, and not killed or seen to exit since.
    live: RefCell<BTreeSet<usize>>,
    simulation: Rc<Simulation>,
}

/// Clients and names.
impl Nodes {
    pub(super) fn new(
        simulation: Rc<Simulation>,
        setup: Setup,
        event_log: EventLog,
        findings: Findings,
    ) -> Self {
        let task = simulation.spawn(async move { ScriptedWorld::new(setup, event_log, findings) });
        let world = simulation.join(task);
        Self { world, count: setup.machines, live: RefCell::default(), simulation }
    }

    /// Checks that no node has exited unnoticed, kills all, and returns the hash of the run.
    pub(super) fn finish(self) -> u64 {
        for at in self.live() {
            self.kill(at);
        }
        self.simulation.stop_clients();
        self.world.chain_hash()
    }

    /// Returns a client of a node. The numbers wrap around, so `at + 1` is always the next node.
    pub(crate) fn client(&self, at: usize) -> Client {
        let address = self.world.http_address(at % self.count);
        let client = Client::new(self.simulation.clone(), address);
        match self.world.admin_token() {
            Some(token) => client.with_token(token),
            None => client,
        }
    }

    /// Returns the address of a node's MQTT listener. Only `with_mqtt` opens one.
    pub(crate) fn mqtt_address(&self, at: usize) -> SocketAddr {
        self.world.mqtt_address(at)
    }

    /// Returns the numbers of all nodes, whether or not they run.
    pub(crate) fn all(&self) -> Vec<usize> {
        (0..self.count).collect()
    }

    /// Returns the numbers of the nodes that run or are paused.
    pub(crate) fn live(&self) -> Vec<usize> {
        self.live.borrow().iter().copied().collect()
    }

    pub(crate) fn name(&self, at: usize) -> String {
        self.world.name(at)
    }

    /// Returns the number of the node with this name.
    #[track_caller]
    pub(crate) fn index_of(&self, name: &Value) -> usize {
        match (0..self.count).find(|at| *name == self.name(*at)) {
            Some(at) => at,
            None => panic!("no node has the name {name}"),
        }
    }
}

/// Processes and faults.
impl Nodes {
    /// Starts a node with all nodes as its seeds.
    #[track_caller]
    pub(crate) fn start(&self, at: usize) {
        self.start_with_seeds(&[at], &self.all());
    }

    /// Starts nodes together, and waits until they serve HTTP. They may not have joined a cluster.
    #[track_caller]
    pub(crate) fn start_with_seeds(&self, started: &[usize], seeds: &[usize]) {
        for &at in started {
            assert!(self.live.borrow_mut().insert(at), "node {at} is already running");
            self.simulation.enter(|| self.world.start(at, seeds));
        }
        for &at in started {
            self.eventually("a node that serves HTTP", || {
                self.assert_running(at);
                self.join(self.client(at).begin("GET", "/health/live", &Value::Null)).is_some()
            });
        }
    }

    /// Kills a node, as SIGKILL does.
    #[track_caller]
    pub(crate) fn kill(&self, at: usize) {
        self.assert_running(at);
        self.remove_process(at);
    }

    /// Shuts a node down, as SIGTERM does, and waits for it to exit.
    #[track_caller]
    pub(crate) fn stop(&self, at: usize) {
        self.assert_running(at);
        self.simulation.block_on(self.world.shut_down(at));
        assert_eq!(self.wait_for_exit(at).reason, "shut down");
    }

    /// Waits for a node to exit by itself.
    #[track_caller]
    pub(crate) fn wait_for_exit(&self, at: usize) -> ProcessExit {
        let exit = self.eventually_some("the node exits", || self.world.exit(at));
        self.remove_process(at);
        exit
    }

    /// Pauses a node, as SIGSTOP does.
    pub(crate) fn pause(&self, at: usize) {
        self.simulation.enter(|| self.world.set_paused(at, true));
    }

    pub(crate) fn resume(&self, at: usize) {
        self.simulation.enter(|| self.world.set_paused(at, false));
    }

    /// Makes the operations of a node's disk wait until `duration` has passed.
    pub(crate) fn stall_disk(&self, at: usize, duration: Duration) {
        self.simulation.enter(|| self.world.stall_disk(at, duration));
    }

    /// Exhausts the memory of a node that has a limit, until `duration` has passed.
    pub(crate) fn exhaust_memory(&self, at: usize, duration: Duration) {
        self.simulation.enter(|| self.world.exhaust_memory(at, duration));
    }

    /// Drops all packets between a node and the other nodes. Clients still reach it.
    pub(crate) fn cut_off(&self, at: usize) {
        self.simulation.enter(|| self.world.cut_off(at));
    }

    /// Drops all packets between two nodes.
    pub(crate) fn cut_link(&self, one: usize, other: usize) {
        self.simulation.enter(|| self.world.cut_link(one, other));
    }

    /// Sets the one-way latency between any two nodes.
    pub(crate) fn set_latency(&self, latency: Duration) {
        self.simulation.enter(|| self.world.set_latency(latency));
    }

    /// Undoes `cut_off`, `cut_link` and `set_latency`.
    pub(crate) fn heal_network(&self) {
        self.simulation.enter(|| self.world.heal_network());
    }

    /// Empties the disk of a node that does not run.
    #[track_caller]
    pub(crate) fn wipe(&self, at: usize) {
        assert!(!self.live().contains(&at), "node {at} is running");
        self.simulation.enter(|| self.world.wipe(at));
    }

    /// Gives a node that does not run another peer address. Its HTTP address stays.
    #[track_caller]
    pub(crate) fn change_address(&self, at: usize) {
        assert!(!self.live().contains(&at), "node {at} is running");
        self.simulation.enter(|| self.world.change_address(at));
    }

    #[track_caller]
    fn assert_running(&self, at: usize) {
        assert!(self.live().contains(&at), "node {at} is not running");
        if let Some(exit) = self.world.exit(at) {
            panic!("node {at} has exited: {}", exit.reason);
        }
    }

    fn remove_process(&self, at: usize) {
        self.live.borrow_mut().remove(&at);
        self.simulation.enter(|| self.world.kill(at));
    }
}

/// Time and tasks.
impl Nodes {
    /// Lets simulated time pass.
    pub(crate) fn advance(&self, duration: Duration) {
        self.simulation.advance(duration);
    }

    /// Advances time until `condition` holds. Panics after a simulated minute.
    #[track_caller]
    pub(crate) fn eventually(&self, what: &str, mut condition: impl FnMut() -> bool) {
        self.eventually_some(what, || condition().then_some(()));
    }

    /// Advances time until `poll` returns a value. Panics after a simulated minute.
    #[track_caller]
    pub(crate) fn eventually_some<T>(&self, what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
        let deadline = elapsed() + TIMEOUT;
        loop {
            if let Some(found) = poll() {
                return found;
            }
            assert!(elapsed() < deadline, "timed out after {TIMEOUT:?} waiting for: {what}");
            self.advance(POLL_INTERVAL);
        }
    }

    /// Starts a client that runs in the background whenever time passes.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Task<T> {
        self.simulation.spawn(future)
    }

    /// Advances time until a task has finished, and returns its result.
    #[track_caller]
    pub(crate) fn join<T>(&self, task: Task<T>) -> T {
        self.simulation.join(task)
    }
}

/// States of the cluster.
impl Nodes {
    /// Starts all nodes, and waits until they are ready, healthy, and have their voters.
    #[track_caller]
    pub(crate) fn form_cluster(&self) {
        self.start_with_seeds(&self.all(), &self.all());
        self.wait_until_healthy();
        for at in self.all() {
            self.wait_until_ready(at);
        }
    }

    #[track_caller]
    pub(crate) fn wait_until_ready(&self, at: usize) {
        self.eventually("a ready node", || self.client(at).get("/health/ready").status == 200);
    }

    /// Returns a node's `/cluster/status`, or `None` if it is unavailable.
    #[track_caller]
    pub(crate) fn status(&self, at: usize) -> Option<Value> {
        self.assert_running(at);
        let reply = self.client(at).get("/cluster/status");
        (reply.status == 200).then(|| reply.json())
    }

    /// Waits until all live nodes report the same cluster and leader, and a status that satisfies
    /// `condition`. Returns the first node's status.
    #[track_caller]
    pub(crate) fn wait_for(&self, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        self.wait_for_among(what, &self.live(), condition)
    }

    /// Waits until the live nodes are the whole cluster, all are healthy, and the right number of
    /// them are voters.
    #[track_caller]
    pub(crate) fn wait_until_healthy(&self) -> Value {
        let count = self.live().len();
        self.wait_for("a healthy cluster", |status| {
            // Nodes report new voters from the joint configuration on, while the old ones are still
            // needed. Only the observer sees the end of the change.
            all_healthy(status, count)
                && has_voters(status, voters_of(count))
                && self.world.has_committed_voters(voters_of(count))
        })
    }

    /// Waits until the other nodes agree that exactly the nodes in `gone` are down, both in the
    /// metadata and in gossip, and that one of themselves is the leader.
    #[track_caller]
    pub(crate) fn wait_until_down(&self, gone: &[usize]) -> Value {
        let mut others = self.all();
        others.retain(|at| !gone.contains(at));
        self.wait_for_among("the others agree on the failed nodes", &others, |status| {
            let has_expected_state = |at: usize| {
                let node = node_named(status, &self.name(at));
                let is_gone = gone.contains(&at);
                let state = if is_gone { "failed" } else { "healthy" };
                node["state"] == state && node["down_since"].is_string() == is_gone
            };
            others.contains(&self.index_of(&status["leader"]))
                && nodes_of(status).len() == self.count
                && (0..self.count).all(has_expected_state)
        })
    }

    /// Waits until the balancer has spread the existing partitions over the live nodes.
    ///
    /// A new partition's leader may still move, if its replicas lead many. A publish that meets
    /// the move gets a 503, so a test that accepts none creates its topics first and waits here.
    #[track_caller]
    pub(crate) fn wait_until_balanced(&self) -> Value {
        // Every node must know the latest partitions, or it would report an earlier balance.
        self.leaders();
        let count = self.live().len();
        self.wait_for("a balanced cluster", |status| {
            all_healthy(status, count) && is_balanced(status)
        })
    }

    /// Returns the node that leads each topic's first partition, by topic name. Waits until all
    /// live nodes report the same topic map.
    #[track_caller]
    pub(crate) fn leaders(&self) -> BTreeMap<String, usize> {
        let table_of = |at: usize| {
            let mut table = self.client(at).get("/dht").ok();
            assert_eq!(table["node_id"].take(), self.name(at), "the node reports its own id");
            table
        };
        let table = self.eventually_some("the same topic map on every node", || {
            let mut tables = self.live().into_iter().map(table_of);
            let first = tables.next()?;
            tables.all(|other| other == first).then_some(first)
        });
        let mut leaders = BTreeMap::new();
        for partitions in table["topic_map"].as_object().expect("a topic map").values() {
            let topic = partitions[0]["topic"].as_str().expect("a topic name");
            leaders.insert(topic.to_owned(), self.index_of(&partitions[0]["owners"][0]));
        }
        leaders
    }

    /// Creates topics with the default settings, through the first node.
    #[track_caller]
    pub(crate) fn create_topics(&self, names: impl IntoIterator<Item = String>) {
        for name in names {
            self.client(0).put(&format!("/topics/{name}"), &json!({})).ok();
        }
    }

    /// Creates a group as a Kafka client would, through the first node.
    #[track_caller]
    pub(crate) fn create_kafka_group(&self, id: &str, topics: &[&str]) {
        self.eventually("the Kafka group", || {
            self.simulation.block_on(self.world.create_kafka_group(0, id, topics));
            self.client(0).get(&format!("/consumer-groups/{id}")).status == 200
        });
    }

    /// Turns on unclean elections for a topic as a Kafka client would, through the first node.
    #[track_caller]
    pub(crate) fn allow_unclean_election(&self, topic: &str) {
        self.eventually("the setting for unclean elections", || {
            self.simulation.block_on(self.world.allow_unclean_election(0, topic))
        });
    }

    #[track_caller]
    fn wait_for_among(
        &self,
        what: &str,
        subset: &[usize],
        condition: impl Fn(&Value) -> bool,
    ) -> Value {
        self.eventually_some(what, || {
            let first = self.status(subset[0])?;
            let is_known = first["cluster_id"].is_string() && first["leader"].is_string();
            if !is_known || !condition(&first) {
                return None;
            }
            for &at in &subset[1..] {
                let other = self.status(at)?;
                let agrees = ["cluster_id", "leader"].iter().all(|key| other[key] == first[key]);
                if !agrees || !condition(&other) {
                    return None;
                }
            }
            Some(first)
        })
    }
}
