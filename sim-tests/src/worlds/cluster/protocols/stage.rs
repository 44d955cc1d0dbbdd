//! The nodes of a run, which are at rest whenever a step begins.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Result, bail};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::ids::{ChangeIndex, DiskId, Epoch, PartitionId};
use tokio::time::{Instant, sleep};

use super::ProtocolsPlan;
use crate::env::net::{LinkConfig, SimNetwork};
use crate::invariants::Findings;
use crate::plan::{DiskLatency, SimRng};
use crate::worlds::cluster::ClusterPlan;
use crate::worlds::cluster::machine::{Machine, MachineState, ip};
use crate::worlds::cluster::observer::ClusterObserver;

pub(super) const EVENTS: &[&str] = &["steps", "restarts"];

/// RNG stream of the network.
const NET_STREAM: u64 = 46_003;
/// Links and disks are fast, so that the models can tell a wait from a prompt answer.
const LINK_LATENCY_US: (u64, u64) = (100, 1_000);
const DISK_LATENCY: DiskLatency =
    DiskLatency { sync_us_min: 100, sync_us_max: 2_000, read_us_max: 200 };
/// The time within which the nodes must come to rest.
const SETTLE_LIMIT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The time without a move after which a rebalance is over. It has a step every second.
const REBALANCE_QUIET: Duration = Duration::from_millis(1_300);
/// The time before a kill, in which the nodes store their unconfirmed writes.
const KILL_DELAY: Duration = Duration::from_secs(1);
const DOWNTIME: Duration = Duration::from_millis(100);

/// The leader, epoch and replicas of each partition.
type Placement = Vec<(PartitionId, DiskId, Epoch, Vec<DiskId>)>;

/// The machines of a run, and its counts. Clones share the state.
#[derive(Clone)]
pub(super) struct Stage {
    machines: Vec<Machine>,
    observer: ClusterObserver,
    findings: Findings,
    state: Arc<Mutex<StageState>>,
}

#[derive(Default)]
struct StageState {
    counts: BTreeMap<&'static str, u64>,
    /// The metadata at the latest rest; `None` after a start.
    rest: Option<(ChangeIndex, Placement)>,
}

impl Stage {
    /// Starts the nodes, with listeners for both protocols.
    pub(super) fn start(
        plan: &ProtocolsPlan,
        findings: Findings,
        observer: ClusterObserver,
    ) -> Self {
        plan.limits.install();
        observer.log_world(&format!("{plan:?}"));
        // Of this plan, only the settings of the nodes and of their listeners are used.
        let nodes = ClusterPlan::of_seed(plan.seed, Some(plan.nodes as u32), true);
        let nodes = Arc::new(ClusterPlan {
            shards: plan.shards,
            zones: 1,
            disk: DISK_LATENCY,
            ..nodes.with_shared_topics()
        });
        let link = LinkConfig::reliable(LINK_LATENCY_US);
        let net = SimNetwork::new(link, SimRng::new(plan.seed, NET_STREAM));
        let began = Instant::now();
        let mut machines = Vec::new();
        for number in 0..plan.nodes {
            let machine = Machine::new(number, &nodes, &net, &None, &observer, None, began);
            machine.start();
            machines.push(machine);
        }
        Self { machines, observer, findings, state: Arc::default() }
    }

    /// Returns the address of a listener of a random node.
    pub(super) fn pick_node(&self, rng: &mut SimRng, port: u16) -> SocketAddr {
        (ip(rng.range(0, self.machines.len() as u64 - 1) as usize), port).into()
    }

    /// Returns the address of a listener of each node.
    pub(super) fn nodes(&self, port: u16) -> Vec<SocketAddr> {
        self.machines.iter().map(|machine| (ip(machine.number), port).into()).collect()
    }

    /// Kills a node, in half of the cases with its power, and starts it again.
    pub(super) async fn restart(&self, step: u64) {
        sleep(KILL_DELAY).await;
        let machine = &self.machines[(step / 2) as usize % self.machines.len()];
        machine.restart(step.is_multiple_of(2), DOWNTIME);
        self.state().rest = None;
        self.count("restarts");
    }

    /// Waits until all nodes have the same metadata, and no partition is about to move. Returns
    /// whether a node has started or the placement has changed since the previous call.
    pub(super) async fn settle(&self) -> Result<bool> {
        let before = self.state().rest.take();
        let mut rest = self.await_agreement().await?;
        let has_moved = before.as_ref().is_none_or(|(_, placement)| *placement != rest.1);
        if has_moved && self.machines.len() > 1 {
            rest = self.rebalance(rest).await?;
        }
        if before.is_none_or(|(version, _)| version != rest.0) {
            // The shards of a node get a view just after the node itself.
            sleep(POLL_INTERVAL).await;
        }
        self.state().rest = Some(rest);
        Ok(has_moved)
    }

    /// Makes the moves now that the controller would otherwise make during some later step.
    async fn rebalance(
        &self,
        mut rest: (ChangeIndex, Placement),
    ) -> Result<(ChangeIndex, Placement)> {
        loop {
            if let Some(node) = self.machines[0].handle() {
                node.control(ControlRequest::Rebalance).await;
            }
            sleep(REBALANCE_QUIET).await;
            let later = self.await_agreement().await?;
            if later.1 == rest.1 {
                return Ok(later);
            }
            rest = later;
        }
    }

    async fn await_agreement(&self) -> Result<(ChangeIndex, Placement)> {
        let deadline = Instant::now() + SETTLE_LIMIT;
        loop {
            if let Some(exit) = self.machines.iter().find_map(Machine::exit) {
                exit.check(&self.findings);
                bail!("a node has exited: {}", exit.reason);
            }
            if let Some(rest) = self.agreement() {
                return Ok(rest);
            }
            if Instant::now() >= deadline {
                bail!("the nodes have not come to rest within {SETTLE_LIMIT:?}");
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the metadata, if all nodes are up and have it, and all replicas are in sync.
    fn agreement(&self) -> Option<(ChangeIndex, Placement)> {
        let view = self.observer.newest_view();
        for machine in &self.machines {
            let node = machine.handle()?;
            let known = view.nodes.get(&node.identity().disk)?;
            let is_up = known.boot == node.identity().boot && known.down.is_none();
            let is_current = node.view().version == view.version && known.level <= view.level;
            if !is_up || !is_current || node.waits().is_some() {
                return None;
            }
        }
        let placed = view.partitions.values().map(|one| {
            let wanted = self.machines.len().min(one.config.replication as usize);
            let leader = one.led_by()?;
            let is_whole = one.replicas.len() == wanted && one.in_sync.len() == wanted;
            is_whole.then(|| (one.id, leader, one.epoch, one.replicas.clone()))
        });
        Some((view.version, placed.collect::<Option<_>>()?))
    }

    pub(super) fn count(&self, event: &'static str) {
        debug_assert!(super::events().any(|known| known == event), "{event} is not listed");
        *self.state().counts.entry(event).or_default() += 1;
    }

    /// Counts an event if it has occurred.
    pub(super) fn count_if(&self, has_occurred: bool, event: &'static str) {
        if has_occurred {
            self.count(event);
        }
    }

    /// Shows what the client sends or gets, if the run is logged.
    pub(super) fn log(&self, text: impl FnOnce() -> String) {
        self.observer.describe_client(text);
    }

    /// Kills all machines, and returns how often each event occurred.
    pub(super) async fn finish(&self) -> BTreeMap<&'static str, u64> {
        for machine in &self.machines {
            machine.set_state(MachineState::Gone);
            machine.kill(false);
        }
        // A task's resources are freed when it is killed, not when the runtime is dropped.
        sleep(DOWNTIME).await;
        self.state().counts.clone()
    }

    fn state(&self) -> MutexGuard<'_, StageState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
