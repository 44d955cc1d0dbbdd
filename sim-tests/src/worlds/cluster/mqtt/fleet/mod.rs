//! The clients that `--mqtt-fleet` adds. They send the requests that the others leave out, and
//! check the broker's promises about time.

mod operator;
mod switcher;
mod visitor;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::MqttWorkload;
use super::client::Client;
use crate::invariants::ClockError;
use crate::invariants::Findings;
use crate::invariants::mqtt::{EchoHistory, ExpectedRetained, Inventory};
use crate::time::elapsed;
use crate::worlds::cluster::machine::{Machine, MachineState};

/// RNG stream of the first client. Every later client id takes the next one.
const FIRST_STREAM: u64 = 72_000_000;

/// The events that the fleet counts. Each must occur in a sweep.
pub(super) const COUNTED: [&str; 9] = [
    "QoS 0 deliveries",
    "clean starts",
    "expiring messages",
    "keep-alive timeouts",
    "returns after the expiry",
    "returns before the expiry",
    "sessions left for ever",
    "shared deliveries",
    "unsubscribes",
];

/// The state that the fleet's clients share with the final checks.
#[derive(Default)]
pub(super) struct FleetState {
    /// Whether the faults are healed, and the cluster has converged since.
    has_recovered: bool,
    clients: u64,
    /// The history of each running switcher, by its RNG stream.
    echoes: BTreeMap<u64, EchoHistory>,
    /// The client ids of the visitors, whose sessions must all end.
    visitors: BTreeSet<String>,
    notes: BTreeMap<String, ExpectedRetained>,
    /// The latest complete inventory.
    inventory: Option<Inventory>,
}

impl ClockError {
    /// Returns a time by which every node regards a message as expired that is stored by now.
    fn expired_by(self, expiry_secs: u32) -> Duration {
        let expiry = Duration::from_secs(expiry_secs.into());
        elapsed() + expiry + self.within(expiry)
    }
}

impl FleetState {
    /// Describes a message for which a switcher waits.
    pub(super) fn missing_echo(&self) -> Option<String> {
        self.echoes.values().find_map(EchoHistory::missing)
    }

    /// Checks the latest inventory, which must list the `lasting` sessions.
    pub(super) fn check_inventory(&self, lasting: &BTreeSet<String>, findings: &Findings) {
        let Some(inventory) = &self.inventory else {
            let detail = "the MQTT sessions and retained messages cannot be listed".to_owned();
            return findings.violated("EveryRequestResolves", detail);
        };
        inventory.check_sessions(lasting, &self.visitors, findings);
        inventory.check_retained(&self.notes, findings);
    }
}

impl MqttWorkload {
    /// Starts the fleet, if the plan has one.
    pub(super) fn start_fleet(&self) {
        let Some(plan) = &self.plan.fleet else { return };
        self.clients.spawn(self.new_client("monitor").run_monitor());
        let shared = self.state().deliveries.add_shared("the shared subscription");
        for _ in 0..plan.workers {
            self.clients.spawn(self.new_client("worker").run_worker(shared));
        }
        for _ in 0..plan.visitors {
            self.spawn_counted(self.new_client("gate"), Client::admit_visitors);
        }
        (0..plan.switchers).for_each(|_| self.start_switcher());
        for _ in 0..plan.operators {
            self.spawn_counted(self.new_client("operator"), Client::run_operator);
        }
    }

    /// Holds the broker to upper bounds on time from now on.
    pub(in crate::worlds::cluster) fn on_recovered(&self) {
        self.state().fleet.has_recovered = true;
    }

    /// Starts a client that keeps listing the sessions and retained messages.
    pub(in crate::worlds::cluster) fn take_inventories(&self) {
        if self.plan.fleet.is_some() {
            self.clients.spawn(self.new_client("auditor").take_inventories());
        }
    }

    fn start_switcher(&self) {
        self.spawn_counted(self.new_client("switcher"), Client::run_switcher);
    }

    /// Returns a client whose id no other has had.
    fn new_client(&self, role: &str) -> Client {
        let mut state = self.state();
        state.fleet.clients += 1;
        let number = state.fleet.clients;
        drop(state);
        Client::new(self, format!("{role}-{number}"), FIRST_STREAM + number)
    }

    /// Whether the broker has no reason to be slow, or to end a connection of its own accord.
    fn is_steady(&self) -> bool {
        let is_leaving =
            |machine: &Machine| machine.is_stopping() && machine.state() != MachineState::Gone;
        let has_recovered = self.state().fleet.has_recovered;
        has_recovered && !self.endpoints.all().iter().any(is_leaving)
    }
}
