//! The workload of `--kafka` plans, which runs beside the ordinary one.
//!
//! Its clients speak the Kafka protocol over TCP. They go on for a few seconds after healing, so
//! that every run exercises every feature.

mod administrator;
mod assignments;
pub(super) mod batches;
mod client;
mod cluster_access;
mod confirmations;
pub(super) mod connection;
mod consumers;
mod defaults;
mod group_admin;
mod members;
mod mqtt_subscriber;
mod newcomers;
pub(super) mod probes;
mod processors;
mod producer;
mod read_back;
mod reading;
mod restored;
mod share;
mod share_renewals;
mod share_session;
mod shared_topics;
mod stray_keys;
mod transactions;
mod waits;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kafka_protocol::messages::EndTxnRequest;
use madsim::runtime::{Handle, NodeHandle};

use client::Client;
pub(super) use mqtt_subscriber::mqtt_rule;
use processors::ProcessorsState;

use super::endpoints::Endpoints;
use super::kafka_plan::KafkaPlan;
use super::observer::ClusterObserver;
use super::plan::ClusterPlan;
use super::secure_process::ADMIN_TOKEN;
use crate::invariants::Findings;
use crate::invariants::kafka::{
    EVENTS, GenerationHistory, OUTPUTS, RECENT, RESULTS, Reader, RecordHistory, SPLIT,
    ShareHistory, TABLE, TopicPartition, TopicState,
};
use crate::limits::Limit;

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

/// A local retention that outlasts a run. With an object store, tombstones stay for only that long.
const LONG_KEEP_MS: u64 = 600_000;

/// The events that the clients of every plan count. Each must occur in a sweep.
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
    has_object_store: bool,
    /// Whether the coordinators keep so few transactional ids that a client can fill them.
    has_few_ids: bool,
    has_memory_limit: bool,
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
    /// The invariant that the final reader waits for, and what is missing.
    awaited: Option<(&'static str, String)>,
    /// The furthest position of everything that the read-back has waited for.
    furthest: BTreeMap<String, i64>,
    records: RecordHistory,
    /// The requests that would commit each transaction, by the number of its transactional id, its
    /// producer id and its epoch.
    commits: BTreeMap<(u64, i64, i16), EndTxnRequest>,
    generations: GenerationHistory,
    processors: ProcessorsState,
    claims: consumers::Claims,
    shares: ShareHistory,
    /// Whether a member has joined the share group.
    has_share_group: bool,
    /// The acknowledged changes of the administrator's topics.
    scratch: BTreeMap<&'static str, TopicState>,
    /// The ids of the records that readers of other protocols have received.
    received: BTreeSet<(Reader, u64)>,
    /// The id of the first record that was written after the MQTT client had subscribed.
    mqtt_subscribed_at: Option<u64>,
    counts: BTreeMap<&'static str, u64>,
}

impl KafkaWorkload {
    pub(super) fn new(
        plan: &KafkaPlan,
        cluster: &ClusterPlan,
        endpoints: Endpoints,
        findings: Findings,
        observer: ClusterObserver,
    ) -> Self {
        let events: [(bool, &[&str]); 11] = [
            (true, &COUNTED),
            (plan.broken_percent > 0, &["broken requests"]),
            (plan.processors > 0, &processors::COUNTED),
            (plan.has_administrator, &administrator::COUNTED),
            (plan.changes_defaults, &defaults::COUNTED),
            (
                plan.is_kafka_4,
                &["late ends", "overtaken offsets", "revocations", "overtaking batches"],
            ),
            (plan.is_kafka_4, &share::COUNTED),
            (plan.shares_topics, &shared_topics::COUNTED),
            (plan.shares_topics, &stray_keys::COUNTED),
            (plan.renews_locks, &["renewed locks"]),
            (plan.has_weak_topic, &confirmations::COUNTED),
        ];
        let events = events.into_iter().filter(|(is_on, _)| *is_on).flat_map(|(_, events)| events);
        let counts = events.map(|event| (*event, 0)).collect();
        let mut state = WorkloadState { counts, ..WorkloadState::default() };
        state.records.may_drop_tombstones =
            cluster.bucket.as_ref().is_some_and(|bucket| bucket.keep_ms < LONG_KEEP_MS);
        Self {
            plan: Arc::new(plan.clone()),
            seed: cluster.seed,
            token: cluster.security.is_some().then_some(ADMIN_TOKEN),
            has_object_store: cluster.bucket.is_some(),
            has_few_ids: cluster.limits.has(Limit::TransactionalIds),
            has_memory_limit: cluster.memory_limit.is_some(),
            endpoints,
            findings,
            observer,
            clients: Handle::current().create_node().name("kafka").ip(CLIENTS_IP.into()).build(),
            state: Arc::new(Mutex::new(state)),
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
        for slot in 0..self.plan.processors {
            self.spawn_until_read_back(client().supervise(slot));
        }
        if self.plan.has_administrator {
            self.spawn(client().administer());
        }
        if self.plan.shares_topics {
            self.spawn(client().resize());
            self.spawn(client().purge());
            self.spawn(client().create_job());
            self.spawn_until_read_back(client().subscribe());
            self.spawn_until_read_back(client().subscribe_over_mqtt());
        }
        if self.plan.is_kafka_4 {
            self.spawn(client().overtake_transactions());
            for slot in 0..self.plan.members {
                self.spawn(client().run_consumer(slot));
                self.spawn(client().run_share_member(slot));
            }
            self.spawn(client().overtake_first_batches());
            if self.has_few_ids {
                self.spawn(client().use_up_ids());
            }
        }
        if self.plan.renews_locks {
            self.spawn(client().run_slow_share_consumer());
        }
        if self.plan.changes_defaults {
            self.spawn(client().change_defaults());
        }
        if self.plan.shares_topics {
            self.spawn(client().delete_stray_keys());
        }
        if self.plan.has_weak_topic {
            self.spawn(client().produce_to_weak_topic());
        }
        if self.has_memory_limit {
            self.spawn(client().read_in_pairs(client()));
        }
    }

    /// Starts a consumer, which goes on after the workload has stopped.
    fn spawn_until_read_back(&self, client: impl Future<Output = ()> + Send + 'static) {
        self.clients.spawn(client);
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

    /// Returns the topics of the plan, each with its first number of partitions.
    fn topics(&self) -> Vec<(&'static str, u32)> {
        let mut topics = vec![(EVENTS, 1), (OUTPUTS, 2), (TABLE, 1)];
        topics.extend((self.plan.processors > 0).then_some((RESULTS, 1)));
        if self.plan.shares_topics {
            topics.extend([(RECENT, 1), (SPLIT, 1)]);
        }
        topics
    }

    fn has_topics(&self) -> bool {
        self.topics().into_iter().all(|(topic, _)| self.partition_count(topic) > 0)
    }

    fn partition_count(&self, topic: &str) -> u32 {
        let view = self.observer.newest_view();
        let found = view.topics.values().find(|one| one.name.as_str() == topic);
        found.map_or(0, |topic| topic.partitions.len() as u32)
    }

    /// Returns the partitions that the idempotent and the transactional producers write.
    fn partitions(&self) -> Vec<TopicPartition> {
        let mut partitions = Vec::from_iter([INPUT].into_iter().chain(TRANSACTIONAL));
        if self.plan.shares_topics {
            partitions.push((RECENT, 0));
            partitions
                .extend((0..self.partition_count(SPLIT) as i32).map(|number| (SPLIT, number)));
        }
        partitions
    }

    /// Whether all topics exist, and the MQTT client, if there is one, has subscribed.
    pub(super) fn is_set_up(&self) -> bool {
        self.has_topics() && self.state().mqtt_subscribed_at.is_some() == self.plan.shares_topics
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

    /// Returns the invariant that the client of `read_back` waits for, and what is missing.
    pub(super) fn awaited(&self) -> (&'static str, String) {
        let unanswered = || ("TransactionsEnd", "a request gets no response".to_owned());
        self.state().awaited.clone().unwrap_or_else(unanswered)
    }

    /// Returns a number that grows only if the client of `read_back` gets further than ever.
    pub(super) fn progress(&self) -> i128 {
        self.state().furthest.values().map(|position| i128::from(*position) + 1).sum()
    }

    /// Records the position that a reader or an offset has reached during the read-back.
    fn on_progress(&self, what: String, position: i64) {
        let mut state = self.state();
        let furthest = state.furthest.entry(what).or_default();
        *furthest = position.max(*furthest);
    }

    /// Kills the clients, and returns how often each event occurred.
    pub(super) fn finish(&self) -> Vec<(&'static str, u64)> {
        Handle::current().kill(self.clients.id());
        self.counts()
    }

    /// Returns how often each event has occurred.
    pub(super) fn counts(&self) -> Vec<(&'static str, u64)> {
        self.state().counts.clone().into_iter().collect()
    }
}

/// Returns a producer's transactional id, which is also the name of its group.
fn transactional_id(producer: u64) -> String {
    format!("kafka-producer-{producer}")
}
