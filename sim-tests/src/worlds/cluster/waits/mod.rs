//! The healthy periods of a run, in which every wait has a bound (`invariants/waits.rs`).
//!
//! The checks begin once the healed cluster has converged, while the workloads still run. They end
//! before the final scenarios, which bring new faults. `health` decides which parts of that time
//! are healthy. The workloads seldom wait for one known event, so `probes` times those.

mod health;
mod http;
mod native;
mod probes;

use std::time::Duration;

use madsim::runtime::{Handle, NodeHandle};
use madsim::task::JoinHandle;
use serde::{Deserialize, Serialize};

use health::HealthWatch;
pub(super) use probes::{LONG_POLL, Prober};

use super::final_checks::wait_until;
use super::plan::ClusterPlan;
use super::world::World;
use crate::invariants::waits::{Latencies, WaitChecker};
use crate::plan::SimRng;

/// RNG stream of this part of the plan.
const STREAM: u64 = 17_850;
/// The address of the probes' machine.
const CLIENTS_IP: [u8; 4] = [10, 0, 1, 177];
/// The turns that a request may take under small limits.
const SMALL_LIMIT_TURNS: u32 = 3;

/// The part of a plan that bounds waits.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct WaitsPlan {
    /// Whether links stop losing and delaying packets before the workloads end, and not after. A
    /// cluster with such links is never healthy.
    pub(crate) has_early_calm: bool,
}

impl WaitsPlan {
    pub(super) fn of_seed(seed: u64) -> Self {
        Self { has_early_calm: SimRng::new(seed, STREAM).percent(50) }
    }
}

impl ClusterPlan {
    fn latencies(&self) -> Latencies {
        let store_us = self.bucket.as_ref().map_or(0, |bucket| bucket.answer_us_max);
        Latencies {
            link: Duration::from_micros(self.link.latency_us.1),
            sync: Duration::from_micros(self.disk.sync_us_max),
            read: Duration::from_micros(self.disk.read_us_max),
            store: Duration::from_micros(store_us),
            turns: if self.limits.is_empty() { 1 } else { SMALL_LIMIT_TURNS },
        }
    }
}

/// The state of a run while its waits are checked.
pub(super) struct WaitChecks {
    health: HealthWatch,
    /// The machine on which the probes run, and their task.
    clients: NodeHandle,
    probes: Option<JoinHandle<()>>,
}

impl World {
    /// Begins to check waits. Until the checks end, the only faults may be those of processes and
    /// links, because `health` notices no others.
    pub(super) fn begin_wait_checks(&mut self) {
        let Some(plan) = self.plan.waits else { return };
        if plan.has_early_calm {
            self.make_links_reliable();
        }
        WaitChecker::new(self.plan.latencies()).install();
        let clients = Handle::current().create_node().name("waits").ip(CLIENTS_IP.into()).build();
        self.waits = Some(WaitChecks { health: HealthWatch::default(), clients, probes: None });
    }

    /// Tells the checker whether anything has disturbed the cluster since the last call.
    pub(super) fn watch_health(&mut self) {
        let Some(mut checks) = self.waits.take() else { return };
        checks.health.look(self);
        self.waits = Some(checks);
    }

    /// Starts the probes, which wait for a healthy period. The workloads must have ended.
    pub(super) fn start_wait_probes(&mut self) {
        let Some(mut checks) = self.waits.take() else { return };
        checks.probes = Some(checks.clients.spawn(probes::run(self)));
        self.waits = Some(checks);
    }

    /// Waits for the probes, and ends the checks.
    pub(super) async fn await_wait_probes(&mut self) {
        let have_ended = |world: &World| {
            let probes = world.waits.as_ref().and_then(|checks| checks.probes.as_ref());
            probes.is_none_or(JoinHandle::is_finished)
        };
        // The probes have time limits of their own.
        wait_until(self, Duration::MAX, have_ended).await;
        self.watch_health();
        self.end_wait_checks();
    }

    pub(super) fn end_wait_checks(&mut self) {
        if let Some(checks) = self.waits.take() {
            self.outcome.waits = WaitChecker::uninstall();
            Handle::current().kill(checks.clients.id());
        }
    }
}
