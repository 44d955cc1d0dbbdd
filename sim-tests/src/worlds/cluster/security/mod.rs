//! The workload of `--security` plans, which runs beside the ordinary one.
//!
//! Its clients use the HTTP API, because that is where a node checks credentials and grants. They
//! go on for a few seconds after healing, so that every run exercises every feature.

mod administrator;
mod client;
mod dead_letters;
mod job_owner;
mod operator;
mod rival_editors;
mod token_holder;
mod token_rotator;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use madsim::runtime::{Handle, NodeHandle};

use client::{BearerToken, Client};

use super::endpoints::Endpoints;
use super::observer::ClusterObserver;
use super::secure_process::Deployment;
use super::security_plan::SecurityPlan;
use crate::env::object_store::SimObjectStore;
use crate::invariants::Findings;
use crate::invariants::security::AccessChecks;
use crate::plan::SimRng;

/// RNG stream of the reader at the end of the run. The other clients follow.
const FIRST_STREAM: u64 = 61_000;
/// The address of the clients' machine.
const CLIENTS_IP: [u8; 4] = [10, 0, 1, 1];

/// The clients and the operator of a run. Clones share the state.
#[derive(Clone)]
pub(super) struct SecurityWorkload {
    pub(super) deployment: Deployment,
    endpoints: Endpoints,
    object_store: Option<SimObjectStore>,
    findings: Findings,
    observer: ClusterObserver,
    checks: AccessChecks,
    /// The machine on which the HTTP clients run.
    clients: NodeHandle,
    progress: Arc<Mutex<Progress>>,
}

#[derive(Default)]
struct Progress {
    is_stopped: bool,
    /// The tokens that each administrator has created, oldest first.
    tokens: BTreeMap<u64, Vec<BearerToken>>,
    /// The earliest time of the next restart in the TLS rollout.
    next_restart: Duration,
}

impl SecurityWorkload {
    pub(super) fn new(
        plan: &SecurityPlan,
        seed: u64,
        endpoints: Endpoints,
        object_store: Option<SimObjectStore>,
        findings: Findings,
        observer: ClusterObserver,
    ) -> Self {
        Self {
            deployment: Deployment::new(plan, seed),
            endpoints,
            object_store,
            findings,
            checks: observer.enable_access_checks(),
            observer,
            clients: Handle::current().create_node().name("clients").ip(CLIENTS_IP.into()).build(),
            progress: Arc::default(),
        }
    }

    /// Starts the clients and the operator.
    pub(super) fn start(&self) {
        let mut streams = FIRST_STREAM + 1..;
        let mut client = || self.client(streams.next().expect("the range has no end"));
        tokio::spawn(client().roll_out_settings());
        tokio::spawn(client().rotate_data_keys());
        tokio::spawn(client().interrupt_key_writes());
        self.clients.spawn(client().feed_topics());
        for slot in 0..self.deployment.plan.tokens {
            self.clients.spawn(client().administer(slot));
            self.clients.spawn(client().send_requests(slot));
            self.clients.spawn(client().open_streams(slot));
        }
        self.clients.spawn(client().rotate_tokens());
        if self.deployment.plan.rejects_messages {
            self.clients.spawn(client().reject_messages());
        }
        if self.deployment.plan.runs_job {
            self.clients.spawn(client().feed_job());
        }
        self.clients.spawn(client().edit_as_rivals());
    }

    fn client(&self, number: u64) -> Client {
        Client { shared: self.clone(), number, rng: SimRng::new(self.deployment.seed, number) }
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stops the clients. The operator still finishes the rotations that have begun.
    pub(super) fn stop(&self) {
        self.observer.log_world("the security workload stops");
        self.progress().is_stopped = true;
    }

    /// Starts a client that checks every stored message. It ends when it has read all topics.
    pub(super) fn read_back(&self) -> tokio::task::JoinHandle<()> {
        self.clients.spawn(self.client(FIRST_STREAM).read_back())
    }

    pub(super) fn kill_clients(&self) {
        Handle::current().kill(self.clients.id());
    }
}
