//! The workload of `--mqtt` plans, which runs beside the ordinary one.
//!
//! Its clients speak MQTT 3.1.1 and 5 over TCP. They go on for a few seconds after healing, so that
//! every run exercises every feature.

mod client;
pub(super) mod connection;
mod device;
mod fleet;
pub(super) mod probes;
mod publisher;
mod sleeper;
mod subscriber;
mod waits;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use madsim::runtime::{Handle, NodeHandle};
use rmqtt_codec::types::QoS;

use client::Client;
use fleet::FleetState;
pub(super) use waits::await_delivery_and_takeover;

use super::endpoints::Endpoints;
use super::mqtt_plan::MqttPlan;
use super::observer::ClusterObserver;
use super::plan::ClusterPlan;
use super::secure_process::ADMIN_TOKEN;
use crate::invariants::ClockError;
use crate::invariants::mqtt::{
    ConnectionHistory, ConnectionIndex, DeliveryHistory, RetainedHistory, RetainedValues,
};
use crate::invariants::{Findings, wording};

/// RNG streams of the first client, and of the first reader at the end of the run.
const FIRST_STREAM: u64 = 72_000;
const FIRST_READER_STREAM: u64 = 73_000;
/// The address of the clients' machine.
const CLIENTS_IP: [u8; 4] = [10, 0, 1, 3];
/// A link is poor if it loses or delays at least this share of its packets.
const POOR_LINK_PERMILLE: u64 = 30;

/// The topic prefixes of ordinary messages, retained messages and wills.
const DATA: &str = "data/";
const STATE: &str = "state/";
const WILLS: &str = "wills/";

/// The events that clients count. Each must occur in a sweep.
const COUNTED: [&str; 14] = [
    "QoS 1 messages",
    "QoS 2 messages",
    "QoS 2 duplicates discarded",
    "deliveries",
    "lost packets",
    "normal disconnects",
    "redeliveries",
    "resent packets",
    "resumed sessions",
    "retained values deleted",
    "retained values read",
    "retained values replaced",
    "takeovers",
    "wills",
];

/// The clients of a run. Clones share the state.
#[derive(Clone)]
pub(super) struct MqttWorkload {
    plan: Arc<MqttPlan>,
    seed: u64,
    /// The token that clients present, if the nodes require one.
    token: Option<&'static str>,
    clock_error: ClockError,
    has_poor_links: bool,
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
    /// The ids of the clients that must end with the workload and have not, by their RNG streams.
    running: BTreeMap<u64, String>,
    /// Whether a persistent session has subscribed to the wills.
    are_wills_consumed: bool,
    /// The connections that were replaced, and that the broker has not closed.
    replaced: BTreeSet<ConnectionIndex>,
    /// The client id and the values of each subscriber to retained messages, by its RNG stream.
    values: BTreeMap<u64, (String, RetainedValues)>,
    /// The time at which the sleeper's subscription was granted.
    sleeper_granted: Option<std::time::Duration>,
    connections: ConnectionHistory,
    deliveries: DeliveryHistory,
    retained: RetainedHistory,
    fleet: FleetState,
    counts: BTreeMap<&'static str, u64>,
}

impl MqttWorkload {
    pub(super) fn new(
        plan: &MqttPlan,
        cluster: &ClusterPlan,
        endpoints: Endpoints,
        findings: Findings,
        observer: ClusterObserver,
    ) -> Self {
        let clients = Handle::current().create_node().name("mqtt").ip(CLIENTS_IP.into()).build();
        let events = COUNTED.into_iter().chain(plan.fleet.iter().flat_map(|_| fleet::COUNTED));
        let counts = events.map(|event| (event, 0)).collect();
        let state = Arc::new(Mutex::new(WorkloadState { counts, ..WorkloadState::default() }));
        let seed = cluster.seed;
        let token = cluster.security.is_some().then_some(ADMIN_TOKEN);
        Self {
            plan: Arc::new(plan.clone()),
            seed,
            token,
            clock_error: cluster.clock_error(),
            has_poor_links: cluster.link.loss_permille >= POOR_LINK_PERMILLE
                || cluster.link.tail_permille >= POOR_LINK_PERMILLE,
            endpoints,
            findings,
            observer,
            clients,
            state,
        }
    }

    /// Starts all clients.
    pub(super) fn start(&self) {
        let mut streams = FIRST_STREAM..;
        let mut client = |id| Client::new(self, id, streams.next().expect("the range has no end"));
        let levels = [QoS::ExactlyOnce, QoS::AtLeastOnce].into_iter().cycle();
        for (number, qos) in (0..self.plan.subscribers).zip(levels) {
            self.clients.spawn(client(format!("subscriber-{number}")).run_subscriber(qos));
        }
        self.clients.spawn(client("watcher".to_owned()).run_watcher());
        for number in 0..self.plan.publishers {
            self.spawn_counted(client(format!("publisher-{number}")), Client::run_publisher);
        }
        for _ in 0..self.plan.rivals {
            self.spawn_counted(client("contested".to_owned()), Client::run_rival);
        }
        self.spawn_counted(client("device".to_owned()), Client::run_device);
        self.start_fleet();
    }

    /// Starts a client that must end once the workload has stopped.
    fn spawn_counted<F>(&self, client: Client, run: impl FnOnce(Client) -> F)
    where
        F: Future + Send + 'static,
    {
        let shared = self.clone();
        let stream = client.stream;
        self.state().running.insert(stream, client.id.clone());
        let running = run(client);
        self.clients.spawn(async move {
            running.await;
            shared.state().running.remove(&stream);
        });
    }

    fn state(&self) -> MutexGuard<'_, WorkloadState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn count(&self, event: &'static str, times: usize) {
        *self.state().counts.get_mut(event).expect("the event is listed") += times as u64;
    }

    fn is_stopped(&self) -> bool {
        self.state().is_stopped
    }

    /// Whether a subscriber has its subscriptions.
    pub(super) fn is_set_up(&self) -> bool {
        self.state().are_wills_consumed
    }

    /// Makes the publishers and the clients with wills end, and the subscribers stay connected.
    pub(super) fn stop(&self) {
        self.observer.log_world("the MQTT workload stops");
        self.state().is_stopped = true;
    }

    /// Whether all clients but the subscribers have ended.
    pub(super) fn is_idle(&self) -> bool {
        self.state().running.is_empty()
    }

    /// Reports the clients that have not ended.
    pub(super) fn report_stuck(&self) {
        let state = self.state();
        if let Some(detail) = state.fleet.missing_echo() {
            self.findings.violated("MqttAtLeastOnce", detail);
        }
        let ids: Vec<&str> = state.running.values().map(String::as_str).collect();
        let detail = format!("these MQTT clients are stuck: {}", ids.join(", "));
        self.findings.violated("EveryRequestResolves", detail);
    }

    /// Starts a client that reads the retained values through a machine.
    pub(super) fn read_retained(&self, machine: usize) {
        let id = format!("reader-{machine}");
        let stream = FIRST_READER_STREAM + machine as u64;
        self.state().values.insert(stream, (id.clone(), RetainedValues::new()));
        self.clients.spawn(Client::new(self, id, stream).read_retained(machine));
    }

    /// Reports everything that the broker still owes the clients.
    pub(super) fn check_drained(&self, findings: &Findings) {
        let state = self.state();
        if let Some(detail) = state.deliveries.missing() {
            findings.violated("MqttAtLeastOnce", detail);
        }
        if let Some(detail) = state.connections.missing_will() {
            findings.violated("WillIsPublished", detail);
        }
        if let Some(index) = state.replaced.first() {
            findings.violated("ReplacedConnectionCloses", format!("connection {index} is open"));
        }
        if self.plan.fleet.is_some() {
            state.fleet.check_inventory(state.connections.lasting_sessions(), findings);
        }
        let first = state.values.values().next();
        for (id, values) in state.values.values() {
            let differs = first.filter(|(_, first)| first != values);
            let differs = differs.map(|(other, theirs)| {
                let own = describe_values(values);
                let theirs = describe_values(theirs);
                format!("the retained values are {own}, but {other} has {theirs}")
            });
            if let Some(detail) = state.retained.outdated(values).or(differs) {
                findings.violated("RetainedConverges", format!("for {id}, {detail}"));
            }
        }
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

fn describe_values(values: &RetainedValues) -> String {
    wording::list(values.iter().map(|(topic, value)| format!("{value} on {topic}")))
}
