//! The workload of `--schemas` plans, which runs beside the ordinary one.
//!
//! Its clients use the registry over HTTP. They go on for a few seconds after healing, so that
//! every run exercises every feature.

mod client;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use madsim::runtime::{Handle, NodeHandle};
use madsim::task::JoinHandle;

use client::Client;

use super::endpoints::Endpoints;
use super::observer::ClusterObserver;
use super::schemas_plan::SchemasPlan;
use crate::invariants::Findings;
use crate::invariants::schemas::SchemaHistory;

/// RNG stream of the client that reads everything back. The other clients follow.
const FIRST_STREAM: u64 = 77_000;
/// The address of the clients' machine.
const CLIENTS_IP: [u8; 4] = [10, 0, 1, 17];

/// The events that clients count. Each must occur in a sweep.
const COUNTED: [&str; 7] = [
    "registrations",
    "incompatible schemas",
    "reads by id",
    "deleted versions",
    "permanent deletions",
    "valid messages",
    "invalid messages",
];

/// The clients of a run. Clones share the state.
#[derive(Clone)]
pub(super) struct SchemasWorkload {
    plan: Arc<SchemasPlan>,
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
    /// The number of schemas that were made for a subject of their own.
    scratch_schemas: u64,
    history: SchemaHistory,
    counts: BTreeMap<&'static str, u64>,
}

impl SchemasWorkload {
    pub(super) fn new(
        plan: &SchemasPlan,
        seed: u64,
        endpoints: Endpoints,
        findings: Findings,
        observer: ClusterObserver,
    ) -> Self {
        let clients = Handle::current().create_node().name("schemas").ip(CLIENTS_IP.into()).build();
        let counts = COUNTED.map(|event| (event, 0)).into();
        let state = Arc::new(Mutex::new(WorkloadState { counts, ..WorkloadState::default() }));
        Self { plan: Arc::new(plan.clone()), seed, endpoints, findings, observer, clients, state }
    }

    /// Starts all clients.
    pub(super) fn start(&self) {
        for number in 1..=self.plan.clients {
            self.clients.spawn(Client::new(self, FIRST_STREAM + number).run());
        }
    }

    fn state(&self) -> MutexGuard<'_, WorkloadState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn count(&self, event: &'static str) {
        *self.state().counts.get_mut(event).expect("the event is listed") += 1;
    }

    /// Makes the clients end, and starts one that registers a new schema and reads all others.
    pub(super) fn read_back(&self) -> JoinHandle<()> {
        self.observer.log_world("the schemas workload stops");
        self.state().is_stopped = true;
        self.clients.spawn(Client::new(self, FIRST_STREAM).read_back())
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
