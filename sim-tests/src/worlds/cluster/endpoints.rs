//! The machines that clients may send requests to, and the flag that stops the workload.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::machine::{Machine, MachineState, ip};
use super::observer::ClusterObserver;
use super::secure_process::{ADMIN_TOKEN, HTTP_PORT};
use crate::client::HttpClient;
use crate::plan::SimRng;

/// A cluster that was restored from a backup.
#[derive(Clone, Copy)]
pub(super) struct RestoredCluster<'a> {
    pub(super) endpoints: &'a Endpoints,
    pub(super) observer: &'a ClusterObserver,
    /// The machine on which its clients run.
    pub(super) clients: &'a madsim::runtime::NodeHandle,
}

/// The machines of a run, shared by all clients. Clones share the state.
#[derive(Clone, Default)]
pub(super) struct Endpoints {
    inner: Arc<Mutex<Inner>>,
    /// Whether the nodes require authentication.
    is_secured: bool,
}

#[derive(Default)]
struct Inner {
    machines: Vec<Machine>,
    closed: bool,
}

impl Endpoints {
    pub(super) fn new(is_secured: bool) -> Self {
        Self { is_secured, ..Self::default() }
    }

    /// Returns the administrator's token if the nodes require authentication.
    pub(super) fn admin_token(&self) -> Option<&'static str> {
        self.is_secured.then_some(ADMIN_TOKEN)
    }

    /// Returns an HTTP client of a machine that may send every request.
    pub(super) fn admin_client(&self, machine: usize) -> HttpClient {
        HttpClient::of(format!("{}:{HTTP_PORT}", ip(machine))).with_token(self.admin_token())
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add(&self, machine: &Machine) {
        self.lock().machines.push(machine.clone());
    }

    pub(super) fn all(&self) -> Vec<Machine> {
        self.lock().machines.clone()
    }

    /// Returns the running machines that a fault may target.
    ///
    /// Returns none while the cluster has yet to reject a machine with a rolled-back disk: the
    /// nodes that would reject that machine must stay up, and the machine must not restart with a
    /// fresh boot number.
    pub(super) fn up(&self) -> Vec<Machine> {
        let mut all = self.all();
        if all.iter().any(Machine::is_rolled_back) {
            return Vec::new();
        }
        all.retain(|one| one.state() == MachineState::Up && one.disk_defect().is_none());
        all
    }

    /// Finds a running node that a client may aim a fault at. There is none after healing.
    pub(super) fn aim(&self, is_target: impl Fn(&Machine) -> bool) -> Option<Machine> {
        let target = self.up().into_iter().find(|one| one.handle().is_some() && is_target(one));
        if self.is_closed() { None } else { target }
    }

    /// Stops the workload: clients send no new requests and no retries.
    pub(super) fn close(&self) {
        self.lock().closed = true;
    }

    pub(super) fn is_closed(&self) -> bool {
        self.lock().closed
    }

    /// Picks a random machine. Returns `None` if it has left the cluster or the workload has
    /// stopped.
    pub(super) fn pick(&self, rng: &mut SimRng) -> Option<Machine> {
        let inner = self.lock();
        let machine = (!inner.closed).then(|| {
            let at = rng.range(0, inner.machines.len() as u64 - 1);
            inner.machines[at as usize].clone()
        })?;
        (machine.state() != MachineState::Gone).then_some(machine)
    }
}
