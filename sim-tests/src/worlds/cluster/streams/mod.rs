//! The workload of `--streams` plans, which runs beside the ordinary one.
//!
//! Its clients manage SQL jobs over HTTP, and otherwise call the nodes directly. They go on for a
//! few seconds after healing, so that every run exercises every feature.

mod client;
mod jobs;
mod publisher;
mod read_back;
mod resizes;
mod restored;
mod source;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use madsim::runtime::{Handle, NodeHandle};
use madsim::task::JoinHandle;
use serde_json::Value;
use sprawl_core::cluster::metadata::Partition;
use sprawl_core::ids::TopicName;

use client::Client;

use super::endpoints::Endpoints;
use super::observer::ClusterObserver;
use super::streams_plan::StreamsPlan;
use crate::invariants::Findings;
use crate::invariants::streams::{ORDERS, PAYMENTS, Query, WatermarkHistory};

/// RNG streams of the first client, and of the one that reads everything back.
const FIRST_STREAM: u64 = 74_000;
const READER_STREAM: u64 = 75_000;
/// The address of the clients' machine.
const CLIENTS_IP: [u8; 4] = [10, 0, 1, 4];

/// The topics of events, with their numbers of partitions.
const EVENT_TOPICS: [(&str, u32); 2] = [(ORDERS, 3), (PAYMENTS, 2)];
/// The topic that the source connector writes.
const CHANGES: &str = "changes";
/// The topic of the connector's task.
const CONNECTOR_TOPIC: &str = "_sys.connectors.source";

/// The events that clients count. Each must occur in a sweep.
const COUNTED: [&str; 10] = [
    "events",
    "failed rows",
    "late rows",
    "lookups",
    "pauses",
    "results",
    "source conflicts",
    "source positions",
    "undecodable rows",
    "watermarks",
];

/// The clients of a run. Clones share the state.
#[derive(Clone)]
pub(super) struct StreamsWorkload {
    plan: Arc<StreamsPlan>,
    seed: u64,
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
    /// Whether a check depends on the responses, so that the clients wait longer for them.
    has_long_timeouts: bool,
    /// The number of clients that have not ended.
    running: usize,
    /// The jobs that have not been created, each with the latest answer to its statement.
    uncreated: BTreeMap<&'static str, String>,
    /// The id of the newest event.
    last_id: u64,
    watermarks: WatermarkHistory,
    /// The highest number of input rows that each job has reported.
    rows_read: BTreeMap<&'static str, u64>,
    /// The highest sum of input offsets that each job has reported during the read-back.
    positions: BTreeMap<&'static str, u64>,
    /// When one of `positions` last rose, or else when the read-back began.
    advanced_at: Duration,
    /// The answers to lookups of a whole table with one task, while its input grew.
    lookups: Vec<Value>,
    counts: BTreeMap<&'static str, u64>,
}

impl StreamsWorkload {
    pub(super) fn new(
        plan: &StreamsPlan,
        seed: u64,
        endpoints: Endpoints,
        findings: Findings,
        observer: ClusterObserver,
    ) -> Self {
        let clients = Handle::current().create_node().name("streams").ip(CLIENTS_IP.into()).build();
        let counts = COUNTED.into_iter().map(|event| (event, 0)).collect();
        let uncreated = plan.jobs.iter().map(|job| (job.query.name(), String::new())).collect();
        let state = WorkloadState { counts, uncreated, ..WorkloadState::default() };
        Self {
            plan: Arc::new(plan.clone()),
            seed,
            endpoints,
            findings,
            observer,
            clients,
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Starts all clients.
    pub(super) fn start(&self) {
        let mut streams = FIRST_STREAM..;
        let mut client = || Client::new(self, streams.next().expect("the range has no end"));
        self.spawn(client().create_topics());
        self.spawn(client().aim_faults());
        for (topic, partitions) in EVENT_TOPICS {
            (0..partitions).for_each(|number| self.spawn(client().run_publisher(topic, number)));
        }
        (0..self.plan.workers).for_each(|_| self.spawn(client().run_source_worker()));
        self.plan.jobs.iter().for_each(|job| self.spawn(client().run_job(*job)));
    }

    fn spawn(&self, client: impl Future<Output = ()> + Send + 'static) {
        self.state().running += 1;
        let shared = self.clone();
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

    /// Returns the partitions of a topic in the newest view, by number.
    fn partitions(&self, topic: &str) -> Vec<Arc<Partition>> {
        let view = self.observer.newest_view();
        let topic = topic_name(topic);
        (0..).map_while(|number| view.partition_number(&topic, number).cloned()).collect()
    }

    /// Returns the number of input rows that each job has reported, if that number keeps rising.
    pub(super) fn rows_read(&self) -> Vec<(&'static str, u64)> {
        let queries = self.plan.jobs.iter().map(|job| job.query);
        let rising = queries.filter(|query| *query != Query::Tiers && !query.is_replaced());
        let names = rising.map(Query::name);
        let state = self.state();
        names.map(|name| (name, state.rows_read.get(name).copied().unwrap_or(0))).collect()
    }

    /// Describes a job that does not exist yet.
    pub(super) fn uncreated_job(&self) -> Option<String> {
        let state = self.state();
        let (job, answer) = state.uncreated.first_key_value()?;
        Some(format!("the job {job} was not created: {answer}"))
    }

    /// Makes the clients wait for longer than the 3 s that a node gives a job's tasks to report.
    ///
    /// A task reports only after its waiting batches have committed. With small batches and slow
    /// links, every status of a job that makes progress can take most of that time.
    pub(super) fn lengthen_timeouts(&self) {
        self.state().has_long_timeouts = true;
    }

    /// Makes the clients end. Each publisher first sends an event that closes all windows.
    pub(super) fn stop(&self) {
        self.observer.log_world("the streams workload stops");
        self.state().is_stopped = true;
    }

    pub(super) fn is_idle(&self) -> bool {
        self.state().running == 0
    }

    /// Starts a client that waits for the correct results, and then drops the jobs. It stops
    /// waiting once no job has advanced for `patience`.
    pub(super) fn read_back(&self, patience: Duration) -> JoinHandle<()> {
        self.clients.spawn(Client::new(self, READER_STREAM).read_back(patience))
    }

    /// Returns when the read-back last saw a job advance in its input.
    pub(super) fn advanced_at(&self) -> Duration {
        self.state().advanced_at
    }

    /// Kills the clients, and returns how often each event occurred.
    pub(super) fn finish(&self) -> Vec<(&'static str, u64)> {
        Handle::current().kill(self.clients.id());
        self.counts()
    }

    /// Returns how often each event has occurred.
    pub(super) fn counts(&self) -> Vec<(&'static str, u64)> {
        self.state().counts.iter().map(|(event, count)| (*event, *count)).collect()
    }
}

fn topic_name(topic: &str) -> TopicName {
    topic.parse().expect("the topic name is valid")
}
