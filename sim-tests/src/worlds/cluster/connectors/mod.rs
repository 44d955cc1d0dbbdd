//! The workload of `--connectors` plans. The nodes' own workers copy the changes of a simulated
//! database through a topic into a simulated table and bucket.

mod database;
mod database_operator;
mod ledger_server;
mod operator;
mod redrive_race;
mod reminders;
mod systems;
mod waits;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use database::{Database, DatabaseClient, SWEPT};
use madsim::runtime::{Handle, NodeHandle};
use madsim::task::JoinHandle;
use operator::Operator;
use reminders::Reminders;
use sprawl_connectors::{Connector, ConnectorIdentity, set_outside_systems};
use systems::SystemClient;
use waits::{PROBED, ProbedDestination};

use super::connectors_plan::ConnectorsPlan;
use super::endpoints::Endpoints;
use super::observer::ClusterObserver;
use crate::invariants::Findings;
use crate::invariants::connectors::Destinations;
use crate::plan::SimRng;

/// RNG stream of the outside systems. Those of the clients follow it.
const FIRST_STREAM: u64 = 76_900;
/// The address of the clients' machine.
const CLIENTS_IP: [u8; 4] = [10, 0, 1, 69];
/// The name of the sink that replaces rows.
const TABLE_SINK: &str = "table";
/// The name of the sink that inserts rows.
const LEDGER_SINK: &str = "ledger";

/// The events that are counted. Each must occur in a sweep.
const COUNTED: [&str; 8] = [
    "changes",
    "database failovers",
    "edits",
    "failed calls",
    "redriven rows",
    "sweeps",
    "topic resizes",
    "written batches",
];

/// The outside systems and the clients of a run. Clones share the state.
#[derive(Clone)]
pub(super) struct ConnectorsWorkload {
    plan: Arc<ConnectorsPlan>,
    seed: u64,
    endpoints: Endpoints,
    findings: Findings,
    observer: ClusterObserver,
    clients: NodeHandle,
    state: Arc<Mutex<WorkloadState>>,
}

struct WorkloadState {
    rng: SimRng,
    is_set_up: bool,
    /// Whether the source has stopped changing, and the systems have stopped failing.
    is_stopped: bool,
    /// The number of changes in the source, and of those that it has discarded.
    changes: u64,
    confirmed: u64,
    /// The rows that the table has rejected, less those that a redrive has reported as moved.
    rejected_rows: u64,
    /// The only session that may write, by the name of the sink.
    sessions: BTreeMap<String, u64>,
    /// The records of the inserts into the ledger.
    insert_records: BTreeMap<i64, Vec<i64>>,
    /// The end of the furthest batch that each sink has written of each partition.
    written_below: BTreeMap<(String, u32), u64>,
    database: Database,
    destinations: Destinations,
    reminders: Reminders,
    counts: BTreeMap<&'static str, u64>,
}

impl ConnectorsWorkload {
    pub(super) fn new(
        plan: &ConnectorsPlan,
        seed: u64,
        endpoints: Endpoints,
        findings: Findings,
        observer: ClusterObserver,
    ) -> Self {
        let clients =
            Handle::current().create_node().name("connectors").ip(CLIENTS_IP.into()).build();
        let state = Arc::new(Mutex::new(WorkloadState {
            rng: SimRng::new(seed, FIRST_STREAM),
            is_set_up: false,
            is_stopped: false,
            changes: 0,
            confirmed: 0,
            rejected_rows: 0,
            sessions: BTreeMap::new(),
            insert_records: BTreeMap::new(),
            written_below: BTreeMap::new(),
            database: Database::default(),
            destinations: Destinations::default(),
            reminders: Reminders::default(),
            counts: COUNTED.into_iter().map(|event| (event, 0)).collect(),
        }));
        let plan = Arc::new(plan.clone());
        let workload = Self { plan, seed, endpoints, findings, observer, clients, state };
        let shared = workload.clone();
        let open = move |identity: &ConnectorIdentity| -> Box<dyn Connector> {
            if identity.name == SWEPT {
                return Box::new(DatabaseClient(shared.clone()));
            }
            if identity.name == PROBED {
                return Box::new(ProbedDestination(shared.clone()));
            }
            Box::new(SystemClient::new(shared.clone(), &identity.name))
        };
        set_outside_systems(Some(Box::new(open)));
        workload
    }

    /// Starts the clients.
    pub(super) fn start(&self) {
        self.clients.spawn(Operator::new(self, FIRST_STREAM + 1).operate());
        self.clients.spawn(Operator::new(self, FIRST_STREAM + 2).change_source());
        self.clients.spawn(Operator::new(self, FIRST_STREAM + 9).operate_database());
        self.clients.spawn(redrive_race::race_redrives(self.clone(), FIRST_STREAM + 20));
        if self.plan.reminders {
            self.clients.spawn(Operator::new(self, FIRST_STREAM + 40).publish_reminders());
        }
    }

    fn state(&self) -> MutexGuard<'_, WorkloadState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn count(&self, event: &'static str, times: u64) {
        *self.state().counts.get_mut(event).expect("the event is listed") += times;
    }

    pub(super) fn is_set_up(&self) -> bool {
        self.state().is_set_up
    }

    /// Ends changes and failures. The returned client ends once the destinations are complete, and
    /// it has deleted the connectors.
    pub(super) fn drain(&self) -> JoinHandle<()> {
        self.observer.log_world("the connectors workload stops");
        self.state().is_stopped = true;
        self.clients.spawn(Operator::new(self, FIRST_STREAM + 3).drain())
    }

    /// Returns a number that grows only if a sink gets further in a partition than ever.
    pub(super) fn progress(&self) -> u64 {
        let state = self.state();
        state.written_below.values().sum::<u64>() + state.reminders.progress()
    }

    /// Describes a change that a destination lacks.
    pub(super) fn missing(&self) -> Option<String> {
        let state = self.state();
        state.destinations.missing(state.changes).or_else(|| state.reminders.missing())
    }

    /// Returns whether the source of the database that is truncated has passed its checks.
    pub(super) fn is_database_checked(&self) -> bool {
        self.state().database.is_finished
    }

    /// Kills the clients, and returns how often each event occurred.
    pub(super) fn finish(&self) -> Vec<(&'static str, u64)> {
        Handle::current().kill(self.clients.id());
        self.state().counts.iter().map(|(event, count)| (*event, *count)).collect()
    }
}
