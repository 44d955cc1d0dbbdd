//! A simulated machine: its disk, its clock, and the node process that runs on it, if any.

mod process;

use std::net::IpAddr;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt as _;
use madsim::runtime::Handle;
use sprawl_core::ids::{Boot, DiskId, EntryIndex, PartitionId};
use sprawl_io::data_dir::{self, IDENTITY_FILE};
use sprawl_io::handle::NodeHandle;
use sprawl_io::start::Options;
use sprawl_server_service::settings::Features;

use super::observer::{ClusterObserver, NodeTrace};
use super::plan::ClusterPlan;
use super::secure_process::Deployment;
use super::sync_trigger::SyncTrigger;
use crate::env::clock::WallClockOffset;
use crate::env::disk::{DiskImage, SimDisk, WriteStage};
use crate::env::memory::SimMemory;
use crate::env::net::SimNetwork;
use crate::env::object_store::SimObjectStore;
use crate::event_log::MachineStatus;
use crate::invariants::{DiskDefect, ExitCause, ProcessExit};
use crate::plan::SimRng;

/// The port on which a node listens to other nodes.
pub(super) const PEER_PORT: u16 = 7_946;
/// Wall clock error beyond which a dedup window may drop ids too early.
const FAR_OFF_MS: u64 = 60_000;

/// Base RNG streams. Each machine adds its number.
#[repr(u64)]
enum RngStream {
    Machine = 20_000,
    Drift = 21_000,
}

/// The settings of a process that a scripted test starts. Such a process always serves HTTP.
#[derive(Clone)]
pub(super) struct Overrides {
    /// Changes the options that the plan gives.
    pub(super) configure: Arc<dyn Fn(&mut Options) + Send + Sync>,
    pub(super) features: Features,
}

/// The state of a machine, which decides whether a fault may target it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MachineState {
    /// Not started yet.
    New,
    /// Running, as far as the simulator knows.
    Up,
    /// Down or paused because of a fault.
    Faulted,
    /// Removed from the cluster.
    Gone,
}

/// Returns the initial address of a machine, which also identifies it in link faults.
pub(super) fn ip(number: usize) -> IpAddr {
    ip_in(1, number)
}

/// Returns the address of a machine in a subnet.
pub(super) fn ip_in(subnet: u8, number: usize) -> IpAddr {
    [10, subnet, (number / 200) as u8, (number % 200) as u8 + 1].into()
}

/// A simulated machine. Clones share the state.
#[derive(Clone)]
pub(super) struct Machine {
    pub(super) number: usize,
    /// The number used in the node's name. Differs from `number` if the disk was cloned from
    /// another machine.
    name: usize,
    plan: Arc<ClusterPlan>,
    pub(super) net: SimNetwork,
    pub(super) memory: SimMemory,
    object_store: Option<SimObjectStore>,
    pub(super) observer: ClusterObserver,
    /// The keys and TLS mode of a `--security` plan.
    deployment: Option<Deployment>,
    began: tokio::time::Instant,
    /// The trigger that cuts this machine's power between a Raft write and its sync.
    pub(super) sync_trigger: SyncTrigger,
    wall_error: WallClockOffset,
    /// Whether the node has no seed nodes and bootstraps its own cluster.
    bootstraps: bool,
    /// In a run with several clusters, the number of the first machine of this one's cluster.
    first_peer: Option<usize>,
    inner: Arc<Mutex<Inner>>,
}

struct Inner {
    state: MachineState,
    id: Option<madsim::task::NodeId>,
    disk: SimDisk,
    /// The contents of the disk when the latest process started.
    disk_at_boot: DiskImage,
    /// Whether the node was the only voter when its latest process started. A rollback would then
    /// rewrite the cluster's history, like rolling back most disks of a larger cluster.
    was_sole_voter: bool,
    rng: SimRng,
    handle: Option<NodeHandle>,
    is_hidden: bool,
    exit: Option<(ExitCause, String)>,
    /// Set if the node must refuse to run from this disk.
    disk_defect: Option<DiskDefect>,
    /// Whether the node was asked to decommission.
    decommissioning: bool,
    /// Whether the process was asked to shut down, and no new one has started.
    shutting_down: bool,
    /// Whether the running process is of the previous release.
    is_old: bool,
    /// Whether the next process is of the previous release.
    starts_old: bool,
    /// Whether the disk has been replaced.
    was_wiped: bool,
    /// Whether a process has started at another address than the initial one.
    has_moved: bool,
    /// Number of starts, kills, exits, pauses and resumes.
    disruptions: u64,
    overrides: Option<Overrides>,
}

impl Machine {
    pub(super) fn new(
        number: usize,
        plan: &Arc<ClusterPlan>,
        net: &SimNetwork,
        object_store: &Option<SimObjectStore>,
        observer: &ClusterObserver,
        deployment: Option<Deployment>,
        began: tokio::time::Instant,
    ) -> Self {
        let mut rng = SimRng::new(plan.seed, RngStream::Machine as u64 + number as u64);
        let sync_trigger = SyncTrigger::default();
        let disk = empty_disk(plan, &mut rng, observer.for_machine(number), sync_trigger.clone());
        let inner = Inner {
            state: MachineState::New,
            id: None,
            disk,
            disk_at_boot: DiskImage::default(),
            was_sole_voter: false,
            rng,
            handle: None,
            is_hidden: false,
            exit: None,
            disk_defect: None,
            decommissioning: false,
            shutting_down: false,
            is_old: false,
            starts_old: plan.upgrades_ms.len() > number,
            was_wiped: false,
            has_moved: false,
            disruptions: 0,
            overrides: None,
        };
        Self {
            number,
            name: number,
            plan: plan.clone(),
            net: net.clone(),
            memory: SimMemory::new(plan.memory_limit, observer.for_machine(number).findings()),
            object_store: object_store.clone(),
            observer: observer.clone(),
            deployment,
            began,
            sync_trigger,
            wall_error: Arc::new(AtomicI64::new(0)),
            bootstraps: false,
            first_peer: None,
            inner: Arc::new(Mutex::new(inner)),
        }
    }

    /// Makes the machine bootstrap its own cluster instead of contacting seeds.
    pub(super) fn bootstrapping(self) -> Self {
        Self { bootstraps: true, ..self }
    }

    /// Gives the machine another object store.
    pub(super) fn with_object_store(self, store: SimObjectStore) -> Self {
        Self { object_store: Some(store), ..self }
    }

    /// Makes the machine serve HTTP, and join the machines with the numbers from `first` on.
    pub(super) fn with_first_peer(self, first: usize) -> Self {
        Self { first_peer: Some(first), ..self }
    }

    /// Returns a new machine with a clone of this machine's disk, taken while it runs.
    pub(super) fn with_cloned_disk(&self, number: usize) -> Self {
        let mut copy = Self::new(
            number,
            &self.plan,
            &self.net,
            &self.object_store,
            &self.observer,
            self.deployment.clone(),
            self.began,
        );
        copy.name = self.name;
        let image = self.lock().disk.image();
        copy.lock().disk.restore(image);
        self.observer.ignore(number);
        self.observer.claims(|claims| claims.on_disk_replaced(number, true));
        copy
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn state(&self) -> MachineState {
        self.lock().state
    }

    pub(super) fn set_state(&self, state: MachineState) {
        self.lock().state = state;
    }

    pub(super) fn is_hidden(&self) -> bool {
        self.lock().is_hidden
    }

    /// Returns the running node, if there is one and it is not hidden.
    pub(super) fn handle(&self) -> Option<NodeHandle> {
        let inner = self.lock();
        if inner.is_hidden { None } else { inner.handle.clone() }
    }

    /// Returns the running node, even if it is hidden.
    pub(super) fn running_node(&self) -> Option<NodeHandle> {
        self.lock().handle.clone()
    }

    /// Hides the node from the clients that call it directly, or shows it again.
    pub(super) fn hide(&self, is_hidden: bool) {
        self.lock().is_hidden = is_hidden;
    }

    /// Returns the last synced entry of a partition on the disk, if any.
    pub(super) fn log_end(&self, partition: PartitionId) -> Option<EntryIndex> {
        self.lock().disk.log_end(partition)
    }

    /// Returns the disk, for direct inspection and fault injection.
    pub(super) fn disk(&self) -> SimDisk {
        self.lock().disk.clone()
    }

    /// Returns the node's name.
    pub(super) fn name(&self) -> String {
        format!("n{}", self.name)
    }

    /// Returns the current IP address.
    pub(super) fn address(&self) -> IpAddr {
        self.net.address_of(ip(self.number))
    }

    /// Returns the number of snapshots installed on the disk.
    pub(super) fn snapshots_installed(&self) -> u64 {
        self.lock().disk.snapshots_installed()
    }

    pub(super) fn disruptions(&self) -> u64 {
        self.lock().disruptions
    }

    pub(super) fn id(&self) -> Option<madsim::task::NodeId> {
        self.lock().id
    }

    /// Returns why the process exited on its own, if it did. Cleared by the next kill or start.
    pub(super) fn exit(&self) -> Option<ProcessExit> {
        let inner = self.lock();
        let (cause, reason) = inner.exit.clone()?;
        Some(ProcessExit {
            machine: self.number,
            reason,
            cause,
            decommissioning: inner.decommissioning,
            is_old: inner.is_old,
            was_wiped: inner.was_wiped,
            has_moved: inner.has_moved,
        })
    }

    /// Starts or restarts the process.
    pub(super) fn start(&self) {
        self.observer.log_process(self.number, MachineStatus::Starting, "starts");
        let has_moved = self.address() != ip(self.number);
        let id = {
            let mut inner = self.lock();
            inner.state = MachineState::Up;
            inner.exit = None;
            inner.shutting_down = false;
            inner.is_old = inner.starts_old;
            inner.has_moved |= has_moved;
            inner.disruptions += 1;
            inner.disk_at_boot = inner.disk.image();
            inner.was_sole_voter = self.observer.is_sole_voter(self.number);
            inner.id
        };
        if let Some(id) = id {
            return Handle::current().restart(id);
        }
        let process = self.clone();
        let node = Handle::current()
            .create_node()
            .name(format!("node-{}", self.number))
            .ip(ip(self.number))
            .init(move || process.clone().run_process())
            .build();
        self.lock().id = Some(node.id());
    }

    /// Starts or restarts the process with the settings of a scripted test.
    #[cfg(test)]
    pub(super) fn start_with(&self, overrides: Overrides) {
        self.lock().overrides = Some(overrides);
        self.start();
    }

    /// Kills the process. With `power`, the machine also loses power.
    pub(super) fn kill(&self, power: bool) {
        if power {
            self.net.lose_power(self.address());
        }
        let (status, what) = if power {
            (MachineStatus::PoweredOff, "loses power")
        } else {
            (MachineStatus::Stopped, "is killed")
        };
        self.observer.log_process(self.number, status, what);
        let (id, disk) = {
            let mut inner = self.lock();
            inner.handle = None;
            inner.exit = None;
            inner.disruptions += 1;
            (inner.id, inner.disk.clone())
        };
        if let Some(id) = id {
            Handle::current().kill(id);
        }
        disk.crash(power);
        self.memory.audit();
    }

    /// Kills the process, and starts it again after `down`.
    pub(super) fn restart(&self, power: bool, down: Duration) {
        self.set_state(MachineState::Faulted);
        self.kill(power);
        self.start_after(down);
    }

    /// Shuts the process down, and starts it again `down` after it has exited.
    pub(super) fn stop(&self, down: Duration) {
        self.set_state(MachineState::Faulted);
        let machine = self.clone();
        tokio::spawn(async move {
            machine.shut_down().await;
            // Healing may have restarted it already.
            if machine.state() == MachineState::Faulted {
                machine.kill(false);
                machine.start_after(down);
            }
        });
    }

    /// Requests a controlled shutdown, and waits for it to finish.
    pub(super) async fn shut_down(&self) {
        self.observer.log_process(
            self.number,
            MachineStatus::ShuttingDown,
            "begins a controlled shutdown",
        );
        self.lock().shutting_down = true;
        if let Some(node) = self.handle() {
            node.shutdown().await;
        }
    }

    pub(super) fn start_after(&self, down: Duration) {
        let machine = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(down).await;
            // Healing may have started it.
            if machine.state() == MachineState::Faulted {
                machine.start();
            }
        });
    }

    /// Replaces the disk by an empty one. The process must be dead.
    pub(super) fn wipe(&self) {
        let mut inner = self.lock();
        let mut rng = inner.rng.clone();
        let observer = self.observer.for_machine(self.number);
        inner.disk = empty_disk(&self.plan, &mut rng, observer, self.sync_trigger.clone());
        inner.rng = rng;
        inner.disk_defect = None;
        inner.was_wiped = true;
        drop(inner);
        self.observer.on_wipe(self.number);
    }

    /// Flips a bit of the metadata on the disk, or removes synced frames, and returns what was hit.
    /// The process must be dead, and the next one must detect the corruption.
    pub(super) fn corrupt_metadata(&self, draw: u64) -> Option<String> {
        let mut inner = self.lock();
        let (what, defect) = if self.plan.segments.is_some() && draw & (1 << 40) != 0 {
            (inner.disk.lose_syncs(draw)?, DiskDefect::LOST_SYNCS)
        } else {
            (inner.disk.corrupt_metadata(draw)?, DiskDefect::CORRUPT_METADATA)
        };
        inner.disk_defect = Some(defect);
        Some(what)
    }

    /// Deletes the identity file. The process must be dead, and the next one must detect the loss.
    pub(super) fn delete_identity(&self) {
        let mut inner = self.lock();
        inner.disk.remove_file(IDENTITY_FILE);
        inner.disk_defect = Some(DiskDefect::NO_IDENTITY);
    }

    /// Returns the node's disk id and boot number if the cluster would detect a rollback of the
    /// disk. That requires a registered current boot, an earlier boot to roll back to, and that the
    /// node did not start as the only voter.
    pub(super) fn rollback_candidate(&self) -> Option<(DiskId, Boot)> {
        let inner = self.lock();
        let node = inner.handle.as_ref()?;
        let identity = node.identity();
        let registered = node.view().nodes.has_registered(identity.disk, identity.boot);
        let can = registered && !inner.disk_at_boot.is_new() && !inner.was_sole_voter;
        can.then_some((identity.disk, identity.boot))
    }

    /// Restores the disk to its state before the latest boot. The process must be dead, and the
    /// cluster must reject the next one.
    pub(super) fn roll_back(&self) {
        let mut inner = self.lock();
        inner.disk.restore(inner.disk_at_boot.clone());
        inner.disk_defect = Some(DiskDefect::ROLLED_BACK);
        drop(inner);
        self.observer.ignore(self.number);
        self.observer.claims(|claims| claims.on_disk_replaced(self.number, true));
    }

    /// Leaves the disk as a start does that fails before it reaches a peer.
    pub(super) fn fail_a_start(&self) {
        let disk = self.disk();
        let name = data_dir::Name::Default(String::new());
        // An encrypted directory refuses this start, and stays unchanged.
        let _ = data_dir::enter(&disk, &name, 0).now_or_never();
    }

    /// Whether the disk was rolled back and the cluster has not rejected it yet.
    pub(super) fn is_rolled_back(&self) -> bool {
        self.disk_defect() == Some(DiskDefect::ROLLED_BACK)
    }

    pub(super) fn mark_decommissioning(&self) {
        self.lock().decommissioning = true;
    }

    /// Makes every later process run the current version.
    pub(super) fn upgrade(&self) {
        self.lock().starts_old = false;
    }

    /// Whether the running process is of the previous release. Such a process runs the current code
    /// with all its features, but registers the feature level of that release.
    pub(super) fn is_old(&self) -> bool {
        self.lock().is_old
    }

    pub(super) fn is_decommissioning(&self) -> bool {
        self.lock().decommissioning
    }

    /// Whether the node is shutting down or being decommissioned, and so asks to leave its ISRs.
    pub(super) fn is_stopping(&self) -> bool {
        let inner = self.lock();
        inner.decommissioning || inner.shutting_down
    }

    /// Returns the reason why no node may run from the disk, if any.
    pub(super) fn disk_defect(&self) -> Option<DiskDefect> {
        self.lock().disk_defect
    }

    pub(super) fn pause(&self, on: bool) {
        self.lock().disruptions += 1;
        self.observer.log_pause(self.number, on);
        match self.id() {
            Some(id) if on => Handle::current().pause(id),
            Some(id) => Handle::current().resume(id),
            None => {}
        }
    }

    /// Pauses the process, and resumes it after `duration` unless healing has done so.
    pub(super) fn pause_for(self, duration: Duration) {
        self.set_state(MachineState::Faulted);
        self.pause(true);
        tokio::spawn(async move {
            tokio::time::sleep(duration).await;
            if self.state() == MachineState::Faulted {
                self.pause(false);
                self.set_state(MachineState::Up);
            }
        });
    }

    /// Makes the process unavailable for `down`: by a pause (0), a power loss (1) or a kill (2).
    pub(super) fn disrupt(self, how: u64, down: Duration) {
        match how {
            0 => self.pause_for(down),
            how => self.restart(how == 1, down),
        }
    }

    pub(super) fn jump_clock(&self, by_ms: i64) {
        self.wall_error.fetch_add(by_ms, Ordering::Relaxed);
    }

    /// Whether the wall clock, after a jump of `by_ms`, would be wrong enough to expire a dedup
    /// window.
    pub(super) fn is_far_off(&self, by_ms: i64) -> bool {
        (self.wall_error.load(Ordering::Relaxed) + by_ms).unsigned_abs() > FAR_OFF_MS
    }
}

fn empty_disk(
    plan: &ClusterPlan,
    rng: &mut SimRng,
    observer: NodeTrace,
    sync_trigger: SyncTrigger,
) -> SimDisk {
    let own = SimRng::new(plan.seed, rng.range(1 << 20, 1 << 40));
    let disk = SimDisk::new(plan.disk.clone(), own, observer.findings()).replicated();
    disk.with_segments(plan.segments).with_observer(move |moment, step| match moment {
        WriteStage::Written => {
            observer.on_write(step);
            sync_trigger.on_write(observer.machine, step);
        }
        WriteStage::Synced => observer.on_sync(step),
    })
}
