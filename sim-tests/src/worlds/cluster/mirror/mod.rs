//! The mirror world: two clusters of three nodes, and a mirror between them on a slow, lossy link.
//!
//! Each cluster has the machines and the step-by-step checkers of the cluster world. The mirror
//! runs in the nodes' servers, and is administered over HTTP.

mod administrator;
mod client;
mod consumer;
mod events;
mod failback;
mod faults;
mod features;
mod interruption;
mod link;
mod local_consumer;
mod memory;
mod overtaking;
mod plan;
mod resizes;
mod returning;
mod workload;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use madsim::runtime::Handle;
use sprawl_core::ids::TopicName;
use tokio::time::{Instant, sleep, timeout};

use client::Client;
use consumer::AckHistory;
pub(crate) use events::{EVENTS, MirrorEvent};
pub(crate) use plan::MirrorPlan;
use resizes::KeyedMessage;

use super::endpoints::Endpoints;
use super::machine::{Machine, MachineState};
use super::observer::ClusterObserver;
use super::replicas::ReplicaChecker;
use super::{ClusterPlan, Outcome, simulate};
use crate::env::net::{LinkConfig, SimNetwork};
use crate::invariants::Findings;
use crate::invariants::mirrors::{MirrorHistory, PartitionKey, Side};
use crate::plan::SimRng;
use crate::trace::RunOptions;

/// The number of nodes in each cluster.
pub(crate) const NODES: usize = 3;
/// The mirrored topics in the order of their names.
const TOPICS: [&str; 2] = ["orders.eu", "orders.us"];
/// RNG streams of the network and of the first client.
const NET_STREAM: u64 = 40_001;
const CLIENT_STREAM: u64 = 41_000;
/// The time for which the clients go on after the promotion.
const PROMOTED_TIME: Duration = Duration::from_secs(2);
/// Time limit for each step that runs without faults.
const STEP_LIMIT: Duration = Duration::from_secs(90);
/// Interval at which the processes and the history are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The number of times that each event of a run occurred.
pub(crate) type MirrorCounts = BTreeMap<MirrorEvent, u64>;

/// Runs the mirror world on this thread, including the final checks.
pub(crate) fn run(plan: &MirrorPlan, options: RunOptions) -> (Outcome, MirrorCounts) {
    let plan = plan.clone();
    let until = options.until;
    simulate(plan.seed, options, |findings, observer| async move {
        // The clients and the relay need a madsim node with an address.
        let node = Handle::current().create_node().name("clients").ip(link::NEAR).build();
        let task = node.spawn(async move {
            let world = Arc::new(MirrorWorld::start(plan, findings.clone(), observer));
            until.drive(&findings, world.execute()).await;
            world.finish().await
        });
        let counts = task.await.expect("the world's task is not cancelled");
        Handle::current().kill(node.id());
        (Outcome { simulated: crate::time::elapsed(), ..Outcome::default() }, counts)
    })
}

/// The machines and checkers of one cluster.
struct Cluster {
    endpoints: Endpoints,
    observer: ClusterObserver,
    findings: Findings,
}

struct MirrorWorld {
    plan: MirrorPlan,
    net: SimNetwork,
    source: Cluster,
    target: Cluster,
    /// The addresses at which the target reaches the source.
    source_urls: Vec<String>,
    /// The findings of the run, which include the source's.
    findings: Findings,
    state: Mutex<WorldState>,
}

#[derive(Default)]
struct WorldState {
    history: MirrorHistory,
    acks: AckHistory,
    /// The keyed messages of the first topic, in the order in which they were sent.
    keyed: Vec<KeyedMessage>,
    counts: MirrorCounts,
    clients: u64,
    last_id: u64,
    /// The number of requests of the source's publishers, and of its transactions.
    publishes: u64,
    transactions: u64,
    /// The tokens of deliveries of the source that were never settled.
    tokens: Vec<serde_json::Value>,
    is_publishing_paused: bool,
    is_failing_back: bool,
    has_open_transaction: bool,
    /// The offset below which the last topic was purged while it was mirrored.
    overtaken_below: Option<u64>,
    was_resumed: bool,
    /// The mirror's latest status, for violation reports.
    status: String,
}

impl Cluster {
    /// Starts the machines with the numbers from `first` on.
    fn start(
        first: usize,
        plan: &Arc<ClusterPlan>,
        net: &SimNetwork,
        observer: ClusterObserver,
        findings: Findings,
    ) -> Self {
        let endpoints = Endpoints::default();
        let began = Instant::now();
        for number in first..first + NODES {
            let machine = Machine::new(number, plan, net, &None, &observer, None, began);
            let machine = machine.with_first_peer(first);
            machine.start();
            endpoints.add(&machine);
        }
        let replicas = ReplicaChecker::new(findings.clone(), observer.clone());
        tokio::spawn(replicas.run(endpoints.clone()));
        Self { endpoints, observer, findings }
    }

    /// Checks and restarts each process that has exited.
    fn supervise(&self) {
        for machine in self.endpoints.up() {
            let Some(exit) = machine.exit() else { continue };
            exit.check(&self.findings);
            machine.restart(false, POLL_INTERVAL);
        }
    }
}

impl MirrorWorld {
    fn start(plan: MirrorPlan, findings: Findings, observer: ClusterObserver) -> Self {
        let seed = plan.seed;
        plan.limits.install();
        observer.log_world(&format!("{plan:?}"));
        // Of this plan, only the settings of the nodes and of their local links are used.
        let nodes = ClusterPlan::of_seed(seed, Some(NODES as u32), true);
        let nodes = if plan.has_segments { nodes.with_segments() } else { nodes };
        let memory_limit = plan.memory_limit;
        let nodes = Arc::new(ClusterPlan { shards: plan.shards, memory_limit, ..nodes });
        let local_link = LinkConfig::reliable(nodes.link.latency_us);
        let net = SimNetwork::new(local_link, SimRng::new(seed, NET_STREAM));
        let (target_observer, target_findings) = observer.for_second_cluster("the target");
        let target = Cluster::start(NODES, &nodes, &net, target_observer, target_findings);
        let source = Cluster::start(0, &nodes, &net, observer, findings.clone());
        let source_urls = link::start(&net, plan.link, 0..NODES);
        Self { plan, net, source, target, source_urls, findings, state: Mutex::default() }
    }

    async fn execute(self: &Arc<Self>) {
        tokio::spawn(self.clone().supervise());
        let mut admin = self.client();
        if timeout(STEP_LIMIT, self.set_up(&mut admin)).await.is_err() {
            let detail = "the topics or the mirror could not be created".to_owned();
            return self.findings.violated("EveryRequestResolves", detail);
        }
        let interruption = self.plan.interruption;
        let mut promotion = self.plan.promotion_ms.map(Duration::from_millis).map(|after| {
            let mut admin = self.client();
            tokio::spawn(async move {
                sleep(after).await;
                match interruption {
                    Some(plan) => admin.interrupt_switchover(plan).await,
                    None => admin.promote().await,
                }
            })
        });
        let overtaken_after = self.plan.overtaken_ms.map(Duration::from_millis);
        let purge = overtaken_after.map(|after| tokio::spawn(self.client().overtake_mirror(after)));
        if self.plan.memory_limit.is_some() {
            tokio::spawn(self.clone().press_nodes());
        }
        let injector = self.client();
        let has_local = self.plan.has_local_consumer && promotion.is_none();
        let local_use = has_local.then(|| tokio::spawn(self.client().use_local_consumer()));
        injector.inject_faults().await;
        if let Some(purge) = purge
            && timeout(STEP_LIMIT, purge).await.is_err()
        {
            return self.findings.violated("MirrorCatchesUp", self.describe_delay());
        }
        if promotion.is_none() {
            self.state().is_publishing_paused = true;
            if timeout(STEP_LIMIT, admin.await_catch_up()).await.is_err() {
                return self.findings.violated("MirrorCatchesUp", self.describe_delay());
            }
            if let Some(local_use) = local_use {
                self.check_local_consumer(local_use).await;
            }
            self.state().is_publishing_paused = false;
            sleep(PROMOTED_TIME).await;
        }
        if let Some(plan) = interruption {
            match promotion.take() {
                Some(task) => task.await.expect("the switchover is not cancelled"),
                None => admin.interrupt_switchover(plan).await,
            }
            admin.check_one_side_writable().await;
        }
        let promoted = async {
            match promotion {
                Some(task) => task.await.expect("the promotion is not cancelled"),
                None => admin.promote_beside_changes().await,
            }
            sleep(PROMOTED_TIME).await;
            admin.await_writable().await;
        };
        if timeout(STEP_LIMIT, promoted).await.is_err() {
            return self.findings.violated("PromotionFinishes", self.describe_delay());
        }
        if !self.plan.source_changes.is_empty() {
            admin.check_one_side_writable().await;
        }
        self.read_back(&mut admin).await;
        if timeout(STEP_LIMIT, admin.check_acknowledgements()).await.is_err() {
            let detail = "the subscription cannot be read at the target".to_owned();
            return self.findings.violated("SwitchoverKeepsAcks", detail);
        }
        admin.check_due_times().await;
        admin.return_tokens().await;
        admin.return_transaction().await;
        if timeout(3 * STEP_LIMIT, admin.fail_back_and_check()).await.is_err() {
            let detail = "the logs could not be read around the failback".to_owned();
            self.findings.violated("EveryRequestResolves", detail);
        }
    }

    /// Waits until the target's client has used its subscription, and checks that.
    async fn check_local_consumer(self: &Arc<Self>, local_use: tokio::task::JoinHandle<()>) {
        let check = async {
            local_use.await.expect("the client is not cancelled");
            self.client().check_local_consumer().await;
        };
        if timeout(STEP_LIMIT, check).await.is_err() {
            let detail = "the copy of a subscription cannot be used at the target".to_owned();
            self.findings.violated("EveryRequestResolves", detail);
        }
    }

    /// Gives the source a backlog, creates the mirror, and starts the clients.
    async fn set_up(self: &Arc<Self>, admin: &mut Client) {
        admin.create_topics().await;
        if self.plan.has_consumer {
            admin.subscribe().await;
            tokio::spawn(self.client().run_consumer());
        }
        for side in [Side::Source, Side::Source, Side::Target] {
            tokio::spawn(self.client().run_publisher(side));
        }
        for side in [Side::Source, Side::Target] {
            tokio::spawn(self.client().run_reader(side));
        }
        self.start_features();
        sleep(Duration::from_millis(self.plan.sizes.backlog_ms)).await;
        if self.plan.purges {
            admin.purge_source().await;
        }
        admin.create_mirror().await;
        tokio::spawn(self.client().watch_mirror());
        tokio::spawn(self.client().run_stale_copier());
        if let Some(pause_ms) = self.plan.resize_pause_ms {
            tokio::spawn(self.client().run_resizer(pause_ms));
            tokio::spawn(self.client().run_keyed_publisher());
            tokio::spawn(self.client().run_ordered_reader());
        }
        if let Some(after) = self.plan.growth_ms.map(Duration::from_millis) {
            let mut admin = self.client();
            tokio::spawn(async move {
                sleep(after).await;
                admin.grow_topic().await;
            });
        }
    }

    /// Reads both clusters to their ends, and checks the complete history.
    async fn read_back(&self, admin: &mut Client) {
        self.state().is_publishing_paused = true;
        let read = async {
            admin.await_end_of_transaction().await;
            admin.read_all(Side::Target).await;
            admin.read_all(Side::Source).await
        };
        match timeout(STEP_LIMIT, read).await {
            Ok(source_ends) => self.state().history.check(Some(&source_ends), &self.findings),
            Err(_) => self.findings.violated("EveryRequestResolves", self.describe_delay()),
        }
    }

    async fn supervise(self: Arc<Self>) {
        loop {
            sleep(POLL_INTERVAL).await;
            self.source.supervise();
            self.target.supervise();
            self.state().history.check(None, &self.findings);
        }
    }

    /// Kills all machines, and adds the target's events to those of the run.
    async fn finish(&self) -> MirrorCounts {
        for machine in [self.source.endpoints.all(), self.target.endpoints.all()].concat() {
            machine.set_state(MachineState::Gone);
            machine.kill(false);
        }
        // A task's resources are freed when it is killed, not when the runtime is dropped.
        sleep(Duration::from_millis(100)).await;
        self.log(&format!("the target's events: {:?}", self.target.observer.chain()));
        self.state().counts.clone()
    }

    fn describe_delay(&self) -> String {
        format!("not done within {STEP_LIMIT:?}; the mirror is {}", self.state().status)
    }

    fn client(self: &Arc<Self>) -> Client {
        let mut state = self.state();
        state.clients += 1;
        let number = CLIENT_STREAM + state.clients;
        Client { world: self.clone(), number, rng: SimRng::new(self.plan.seed, number) }
    }

    fn cluster(&self, side: Side) -> &Cluster {
        match side {
            Side::Source => &self.source,
            Side::Target => &self.target,
        }
    }

    /// Returns the partitions in a cluster's newest view, in order.
    fn partitions(&self, side: Side) -> Vec<PartitionKey> {
        let view = self.cluster(side).observer.newest_view();
        let of_topic = |topic| {
            let count = view.topics.get(&topic_name(topic)).map_or(0, |one| one.partitions.len());
            (0..count as u32).map(move |number| (topic, number))
        };
        TOPICS.into_iter().flat_map(of_topic).collect()
    }

    fn partition_count(&self, side: Side, topic: &str) -> u32 {
        self.partitions(side).iter().filter(|partition| partition.0 == topic).count() as u32
    }

    fn state(&self) -> MutexGuard<'_, WorldState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn count(&self, event: MirrorEvent, count: u64) {
        *self.state().counts.entry(event).or_default() += count;
    }

    fn log(&self, event: &str) {
        self.source.observer.log_world(event);
    }
}

fn topic_name(topic: &str) -> TopicName {
    topic.parse().expect("the topic name is valid")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worlds::on_new_thread;

    #[test]
    fn runs_are_deterministic() {
        let plan = MirrorPlan::of_seed(0);
        let [first, second] = [(); 2].map(|()| on_new_thread(|| run(&plan, RunOptions::quiet())));
        assert_eq!(first.0.violations, BTreeMap::new());
        assert_eq!((first.0.chain, first.1), (second.0.chain, second.1));
    }
}
