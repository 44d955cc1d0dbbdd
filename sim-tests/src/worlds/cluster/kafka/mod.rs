//! The workload of `--kafka` plans, which runs beside the ordinary one.
//!
//! Its clients speak the Kafka protocol over TCP. They go on for a few seconds after healing, so
//! that every run exercises every feature.

mod client;
mod cluster_access;
mod connection;
mod members;
mod producer;
mod reading;
mod transactions;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use madsim::runtime::{Handle, NodeHandle};

use client::Client;

use super::endpoints::Endpoints;
use super::kafka_plan::KafkaPlan;
use super::observer::ClusterObserver;
use super::plan::ClusterPlan;
use super::secure_process::ADMIN_TOKEN;
use crate::invariants::Findings;
use crate::invariants::kafka::{
    EVENTS, GenerationHistory, OUTPUTS, RecordHistory, TABLE, TopicPartition,
};

/// RNG stream of the reader at the end of the run. The other clients follow.
const FIRST_STREAM: u64 = 71_000;
/// The address of the clients' machine.
const CLIENTS_IP: [u8; 4] = [10, 0, 1, 2];

/// The partition of the idempotent producer, and of all committed offsets.
const INPUT: TopicPartition = (EVENTS, 0);
/// The partitions that transactions write to.
const TRANSACTIONAL: [TopicPartition; 3] = [(OUTPUTS, 0), (OUTPUTS, 1), (TABLE, 0)];
/// The group of the members.
const GROUP: &str = "kafka-members";

/// The events that clients count. Each must occur in a sweep.
const COUNTED: [&str; 13] = [
    "idempotent batches",
    "lost responses",
    "records read",
    "commits",
    "aborts",
    "abandoned transactions",
    "fenced producers",
    "late markers",
    "assignments",
    "offset commits",
    "stale commits refused",
    "late offset records",
    "offset fetches",
];

/// The clients of a run. Clones share the state.
#[derive(Clone)]
pub(super) struct KafkaWorkload {
    plan: Arc<KafkaPlan>,
    seed: u64,
    /// The token with which connections authenticate, if the nodes require one.
    token: Option<&'static str>,
    endpoints: Endpoints,
    findings: Findings,
    observer: ClusterObserver,
    /// The machine on which the clients run.
    clients: NodeHandle,
    state: Arc<Mutex<WorkloadState>>,
}

#[derive(Default)]
struct WorkloadState {
    is_stopped: bool,
    /// The number of clients that have not ended.
    running: usize,
    /// The condition that the final reader waits for.
    awaited: String,
    records: RecordHistory,
    generations: GenerationHistory,
    counts: BTreeMap<&'static str, u64>,
}

impl KafkaWorkload {
    pub(super) fn new(
        (plan, cluster): (&KafkaPlan, &ClusterPlan),
        endpoints: Endpoints,
        findings: Findings,
        observer: ClusterObserver,
    ) -> Self {
        let counts = COUNTED.map(|event| (event, 0)).into();
        Self {
            plan: Arc::new(plan.clone()),
            seed: cluster.seed,
            token: cluster.security.is_some().then_some(ADMIN_TOKEN),
            endpoints,
            findings,
            observer,
            clients: Handle::current().create_node().name("kafka").ip(CLIENTS_IP.into()).build(),
            state: Arc::new(Mutex::new(WorkloadState { counts, ..WorkloadState::default() })),
        }
    }

    /// Starts all clients.
    pub(super) fn start(&self) {
        let mut streams = FIRST_STREAM + 1..;
        let mut client = || Client::new(self, streams.next().expect("the range has no end"));
        self.spawn(client().create_topics());
        self.spawn(client().produce_idempotently());
        self.spawn(client().read_committed());
        self.spawn(client().watch_offsets());
        for producer in 0..self.plan.transactional_ids {
            self.spawn(client().run_transactions(producer));
        }
        for _ in 0..self.plan.members {
            self.spawn(client().run_member());
        }
    }

    fn spawn(&self, client: impl Future<Output = ()> + Send + 'static) {
        let shared = self.clone();
        self.state().running += 1;
        self.clients.spawn(async move {
            client.await;
            shared.state().running -= 1;
        });
    }

    fn state(&self) -> MutexGuard<'_, WorkloadState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn count(&self, event: &'static str, times: usize) {
        *self.state().counts.get_mut(event).expect("the event is listed") += times as u64;
    }

    /// Whether all topics exist.
    pub(super) fn is_set_up(&self) -> bool {
        let view = self.observer.newest_view();
        let exists = |topic: &str| view.topics.keys().any(|name| name.as_str() == topic);
        [EVENTS, OUTPUTS, TABLE].into_iter().all(exists)
    }

    /// Makes the clients end. Each transactional producer leaves a transaction open.
    pub(super) fn stop(&self) {
        self.observer.log_world("the Kafka workload stops");
        self.state().is_stopped = true;
    }

    /// Whether all clients have ended.
    pub(super) fn is_idle(&self) -> bool {
        self.state().running == 0
    }

    /// Starts a client that waits for all transactions to end, and then checks every partition.
    pub(super) fn read_back(&self) -> tokio::task::JoinHandle<()> {
        self.clients.spawn(Client::new(self, FIRST_STREAM).read_back())
    }

    /// Describes the condition that the client of `read_back` waits for.
    pub(super) fn awaited(&self) -> String {
        self.state().awaited.clone()
    }

    /// Kills the clients, and returns how often each event occurred.
    pub(super) fn finish(&self) -> Vec<(&'static str, u64)> {
        Handle::current().kill(self.clients.id());
        self.state().counts.clone().into_iter().collect()
    }
}

/// Returns a producer's transactional id, which is also the name of its group.
fn transactional_id(producer: u64) -> String {
    format!("kafka-producer-{producer}")
}
