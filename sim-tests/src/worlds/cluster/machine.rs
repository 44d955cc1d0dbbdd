//! A simulated machine: its disk, its clock, and the node process that runs on it, if any.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use madsim::runtime::Handle;
use sprawl_core::broker::ShardOptions;
use sprawl_core::broker::log::Replica;
use sprawl_core::cluster::metadata::FEATURE_LEVEL;
use sprawl_core::ids::{Boot, DiskId, EntryIndex, PartitionId};
use sprawl_io::call::Ended;
use sprawl_io::data_dir::{IDENTITY_FILE, Name};
use sprawl_io::handle::NodeHandle;
use sprawl_io::start::{Cluster, Options, start};

use super::plan::ClusterPlan;
use super::trap::Trap;
use super::watch::{NodeTrace, Watch};
use crate::env::clock::{SimClock, WallError};
use crate::env::disk::{Moment, Platters, SimDisk};
use crate::env::net::Net;
use crate::env::object_store::Bucket;
use crate::event_log::Stand;
use crate::invariants::{Exit, Verdict};
use crate::plan::{DUE_KEPT, Draw};
use crate::trace::Witnesses;

/// The peer port.
const PORT: u16 = 7_946;
/// Wall clock error beyond which a dedup window may drop ids too early.
const FAR_OFF_MS: u64 = 60_000;
/// The client port. Nothing listens on it in this world.
const HTTP_PORT: u16 = 9_070;

/// Base RNG streams. Each machine adds its number.
#[repr(u64)]
enum Purpose {
    Machine = 20_000,
    Drift = 21_000,
}

/// The state of a machine, which decides whether a fault may target it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// Not started yet.
    New,
    /// Running, as far as the simulator knows.
    Up,
    /// Down or paused because of a fault.
    Struck,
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
    /// The number in its node's name. Differs from `number` if the disk was cloned.
    name: usize,
    plan: Arc<ClusterPlan>,
    pub(super) net: Net,
    bucket: Option<Bucket>,
    pub(super) watch: Watch,
    began: tokio::time::Instant,
    /// The trigger that cuts its power before a sync.
    pub(super) trap: Trap,
    wall_error: WallError,
    /// Whether it has no seeds and bootstraps its own cluster.
    founds: bool,
    inner: Arc<Mutex<Inner>>,
}

struct Inner {
    standing: Standing,
    id: Option<madsim::task::NodeId>,
    disk: SimDisk,
    /// The contents of the disk when the latest process started.
    before: Platters,
    /// Whether it was the only voter at that boot. A rollback would then rewrite the cluster's
    /// history, like rolling back most disks of a larger cluster.
    was_alone: bool,
    dice: Draw,
    handle: Option<NodeHandle>,
    exit: Option<String>,
    /// Set if the node must refuse to run from this disk.
    condemned: Option<Verdict>,
    /// Whether the node was asked to decommission.
    leaves: bool,
    /// Whether the process was asked to shut down, and no new one has started.
    ends: bool,
    /// Whether the running process, and the next one to start, use an older version.
    old: (bool, bool),
    /// Number of starts, kills, exits, pauses and resumes.
    touched: u64,
}

impl Machine {
    pub(super) fn new(
        number: usize,
        plan: &Arc<ClusterPlan>,
        (net, bucket, watch): (&Net, &Option<Bucket>, &Watch),
        began: tokio::time::Instant,
    ) -> Self {
        let mut dice = Draw::new(plan.seed, Purpose::Machine as u64 + number as u64);
        let trap = Trap::default();
        let disk = empty(plan, &mut dice, (watch.of(number), trap.clone()));
        let inner = Inner {
            standing: Standing::New,
            id: None,
            disk,
            before: Platters::default(),
            was_alone: false,
            dice,
            handle: None,
            exit: None,
            condemned: None,
            leaves: false,
            ends: false,
            old: (false, plan.upgrades_ms.len() > number),
            touched: 0,
        };
        Self {
            number,
            name: number,
            plan: plan.clone(),
            net: net.clone(),
            bucket: bucket.clone(),
            watch: watch.clone(),
            began,
            trap,
            wall_error: Arc::new(AtomicI64::new(0)),
            founds: false,
            inner: Arc::new(Mutex::new(inner)),
        }
    }

    /// Makes the machine bootstrap its own cluster instead of contacting seeds.
    pub(super) fn founds(self) -> Self {
        Self { founds: true, ..self }
    }

    /// Returns a new machine with a clone of this machine's disk, taken while it runs.
    pub(super) fn copied(&self, number: usize) -> Self {
        let around = (&self.net, &self.bucket, &self.watch);
        let mut copy = Self::new(number, &self.plan, around, self.began);
        copy.name = self.name;
        let image = self.lock().disk.image();
        copy.lock().disk.restore(image);
        self.watch.haunts(number);
        copy
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn standing(&self) -> Standing {
        self.lock().standing
    }

    pub(super) fn stands(&self, standing: Standing) {
        self.lock().standing = standing;
    }

    /// Returns the running node, if any.
    pub(super) fn handle(&self) -> Option<NodeHandle> {
        self.lock().handle.clone()
    }

    /// Returns the last synced entry of a partition on the disk, if any.
    pub(super) fn log_end(&self, partition: PartitionId) -> Option<EntryIndex> {
        self.lock().disk.log_end(partition)
    }

    /// Returns the replica that a restart would recover, if the start of its log has been trimmed.
    pub(super) fn cut_partition(&self, partition: PartitionId) -> Option<Arc<Replica>> {
        self.lock().disk.cut_partition(partition)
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
    pub(super) fn installed(&self) -> u64 {
        self.lock().disk.installed()
    }

    pub(super) fn touched(&self) -> u64 {
        self.lock().touched
    }

    pub(super) fn id(&self) -> Option<madsim::task::NodeId> {
        self.lock().id
    }

    /// Returns why the process exited on its own, if it did. Cleared by the next kill or start.
    pub(super) fn exit(&self) -> Option<Exit> {
        let inner = self.lock();
        let (reason, leaves, is_old) = (inner.exit.clone()?, inner.leaves, inner.old.0);
        Some(Exit { machine: self.number, reason, leaves, is_old })
    }

    /// Starts or restarts the process.
    pub(super) fn start(&self) {
        self.watch.process(self.number, Stand::Starts, "starts");
        let id = {
            let mut inner = self.lock();
            inner.standing = Standing::Up;
            (inner.exit, inner.ends) = (None, false);
            inner.old.0 = inner.old.1;
            inner.touched += 1;
            inner.before = inner.disk.image();
            inner.was_alone = self.watch.is_alone(self.number);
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
            .init(move || process.clone().live())
            .build();
        self.lock().id = Some(node.id());
    }

    /// Kills the process. With `power`, the machine also loses power.
    pub(super) fn kill(&self, power: bool) {
        if power {
            self.net.lose_power(self.address());
        }
        let (stand, what) =
            if power { (Stand::Dark, "loses power") } else { (Stand::Ended, "is killed") };
        self.watch.process(self.number, stand, what);
        let (id, disk) = {
            let mut inner = self.lock();
            (inner.handle, inner.exit) = (None, None);
            inner.touched += 1;
            (inner.id, inner.disk.clone())
        };
        if let Some(id) = id {
            Handle::current().kill(id);
        }
        disk.abandon(power);
    }

    /// Kills the process, and starts it again after `down`.
    pub(super) fn restart(&self, power: bool, down: Duration) {
        self.stands(Standing::Struck);
        self.kill(power);
        self.start_after(down);
    }

    /// Shuts the process down, and starts it again `down` after it has exited.
    pub(super) fn stop(&self, down: Duration) {
        self.stands(Standing::Struck);
        let machine = self.clone();
        tokio::spawn(async move {
            machine.end().await;
            // Healing may have restarted it already.
            if machine.standing() == Standing::Struck {
                machine.kill(false);
                machine.start_after(down);
            }
        });
    }

    /// Requests a controlled shutdown, and waits for it to finish.
    pub(super) async fn end(&self) {
        self.watch.process(self.number, Stand::Ends, "begins a controlled shutdown");
        self.lock().ends = true;
        if let Some(node) = self.handle() {
            node.shutdown().await;
        }
    }

    pub(super) fn start_after(&self, down: Duration) {
        let machine = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(down).await;
            // Healing may have started it.
            if machine.standing() == Standing::Struck {
                machine.start();
            }
        });
    }

    /// Replaces the disk by an empty one. The process must be dead.
    pub(super) fn wipe(&self) {
        let mut inner = self.lock();
        let mut dice = inner.dice.clone();
        let witnesses = (self.watch.of(self.number), self.trap.clone());
        inner.disk = empty(&self.plan, &mut dice, witnesses);
        (inner.dice, inner.condemned) = (dice, None);
        drop(inner);
        self.watch.wiped(self.number);
    }

    /// Flips a bit of the metadata on the disk, and returns which item was hit. The process must be
    /// dead, and the next one must detect the corruption.
    pub(super) fn spoil(&self, draw: u64) -> Option<String> {
        let mut inner = self.lock();
        let what = inner.disk.spoil(draw)?;
        inner.condemned = Some(Verdict::DAMAGED);
        Some(what)
    }

    /// Deletes the identity file. The process must be dead, and the next one must detect the loss.
    pub(super) fn forgets_itself(&self) {
        let mut inner = self.lock();
        inner.disk.remove_file(IDENTITY_FILE);
        inner.condemned = Some(Verdict::NAMELESS);
    }

    /// Returns the current disk and boot if the cluster would detect a rollback: this boot is
    /// registered, there was an earlier one, and the node was not the only voter then.
    pub(super) fn can_be_rolled_back(&self) -> Option<(DiskId, Boot)> {
        let inner = self.lock();
        let node = inner.handle.as_ref()?;
        let identity = node.identity();
        let registered = node.view().has_registered(identity.disk, identity.boot);
        let can = registered && !inner.before.are_new() && !inner.was_alone;
        can.then_some((identity.disk, identity.boot))
    }

    /// Restores the disk to its state before the latest boot. The process must be dead, and the
    /// cluster must reject the next one.
    pub(super) fn roll_back(&self) {
        let mut inner = self.lock();
        inner.disk.restore(inner.before.clone());
        inner.condemned = Some(Verdict::OUTDATED);
        drop(inner);
        self.watch.haunts(self.number);
    }

    /// Whether the disk was rolled back and the cluster has not rejected it yet.
    pub(super) fn is_outdated(&self) -> bool {
        self.condemned() == Some(Verdict::OUTDATED)
    }

    pub(super) fn is_told_to_leave(&self) {
        self.lock().leaves = true;
    }

    /// Makes every later process run the current version.
    pub(super) fn upgrades(&self) {
        self.lock().old.1 = false;
    }

    /// Whether the running process uses an older version.
    pub(super) fn is_old(&self) -> bool {
        self.lock().old.0
    }

    pub(super) fn leaves(&self) -> bool {
        self.lock().leaves
    }

    /// Whether the node is shutting down or being decommissioned, and so asks to leave its ISRs.
    pub(super) fn says_farewell(&self) -> bool {
        let inner = self.lock();
        inner.leaves || inner.ends
    }

    /// Returns the reason why no node may run from the disk, if any.
    pub(super) fn condemned(&self) -> Option<Verdict> {
        self.lock().condemned
    }

    pub(super) fn pause(&self, on: bool) {
        self.lock().touched += 1;
        self.watch.stands_still(self.number, on);
        match self.id() {
            Some(id) if on => Handle::current().pause(id),
            Some(id) => Handle::current().resume(id),
            None => {}
        }
    }

    pub(super) fn jump(&self, by_ms: i64) {
        self.wall_error.fetch_add(by_ms, Ordering::Relaxed);
    }

    /// Whether the wall clock, after a jump of `by_ms`, would be wrong enough to expire a dedup
    /// window.
    pub(super) fn is_far_off(&self, by_ms: i64) -> bool {
        (self.wall_error.load(Ordering::Relaxed) + by_ms).unsigned_abs() > FAR_OFF_MS
    }

    /// Returns how fast the machine's clocks run, in parts per million.
    fn drift(&self) -> i64 {
        let most = self.plan.drift_ppm;
        let mut dice = Draw::new(self.plan.seed, Purpose::Drift as u64 + self.number as u64);
        dice.range(0, 2 * most) as i64 - most as i64
    }

    /// The current addresses of the initial machines, and of every machine that has moved.
    fn seeds(&self) -> BTreeSet<SocketAddr> {
        let initial = (0..self.plan.starts_ms.len()).map(|seed| self.net.address_of(ip(seed)));
        initial.chain(self.net.changed_addresses()).map(|seed| (seed, PORT).into()).collect()
    }

    async fn live(self) {
        let reason = self.serve().await;
        self.watch.process(self.number, Stand::Ended, &reason);
        {
            let mut inner = self.lock();
            (inner.handle, inner.exit) = (None, Some(reason));
            inner.touched += 1;
        }
        // The world kills the remaining tasks of the process.
        std::future::pending::<()>().await;
    }

    async fn serve(&self) -> String {
        let clock = SimClock::start(self.began, self.wall_error.clone()).drifting(self.drift());
        let address: SocketAddr = (self.address(), PORT).into();
        let seeds = if self.founds { BTreeSet::new() } else { self.seeds() };
        let alone = Cluster::alone(address, (address.ip(), HTTP_PORT).into());
        // Each earlier level is the starting point of some upgrades.
        let old_level = 1 + (self.plan.seed % u64::from(FEATURE_LEVEL - 1)) as u32;
        let cluster = Cluster {
            seeds,
            zone: format!("z{}", self.number % self.plan.zones.max(1) as usize),
            snapshot_entries: self.plan.snapshot_entries,
            packs: self.plan.packs,
            level: if self.is_old() { old_level } else { FEATURE_LEVEL },
            ..alone
        };
        let name = Name::Given(self.name());
        let (disk, entropy) = {
            let mut inner = self.lock();
            let entropy = inner.dice.bytes(32).try_into().expect("32 bytes were sampled");
            (inner.disk.clone(), entropy)
        };
        let plan = &self.plan;
        let budget = ShardOptions {
            cache_bytes: plan.cache_bytes,
            checkpoint_entries: plan.checkpoint_entries,
            newest_first_bytes: plan.newest_first_bytes,
            older_bytes: plan.older_bytes,
            older_rate: NonZeroU64::new(plan.older_rate),
            due_kept: DUE_KEPT,
            ..ShardOptions::default()
        };
        let archive = self.bucket.as_ref().map(Bucket::archive);
        let options = Options { name, shards: 1, cluster, budget, archive, entropy };
        let sockets = self.net.bind(address).expect("the previous process has released the address");
        let trace: Witnesses = Arc::new(self.watch.of(self.number));
        let node = match start(disk, clock, trace, sockets, options).await {
            Ok(node) => node,
            Err(error) => return format!("it does not start: {error}"),
        };
        self.lock().handle = Some(node.clone());
        match node.ended().await {
            Ended::Shutdown => "shut down".to_owned(),
            Ended::DiskFailed(reason) => format!("the disk failed: {reason}"),
            Ended::Halted(reason) => format!("halted: {reason}"),
        }
    }
}

fn empty(plan: &ClusterPlan, dice: &mut Draw, (watch, trap): (NodeTrace, Trap)) -> SimDisk {
    let own = Draw::new(plan.seed, dice.range(1 << 20, 1 << 40));
    let disk = SimDisk::new(plan.disk.clone(), own, watch.findings()).one_of_many();
    disk.witnessed(move |moment, step| match moment {
        Moment::Written => {
            watch.written(step);
            trap.written(watch.machine, step);
        }
        Moment::Synced => watch.synced(step),
    })
}
