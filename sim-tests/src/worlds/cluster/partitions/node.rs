//! A node: its disk, its state machines, and the code that performs their effects.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use sprawl_core::broker::event::{ShardEffect, ShardInput};
use sprawl_core::broker::log::Record;
use sprawl_core::broker::rpc::{CallFailed, PeerRequest, PeerResponse};
use sprawl_core::broker::{ArchiveOptions, Shard, ShardOptions, ShardSeed};
use sprawl_core::cluster::Control;
use sprawl_core::cluster::consensus::RaftStatus;
use sprawl_core::cluster::control::ControlInit;
use sprawl_core::cluster::event::{ControlEffect, ControlInput, Halt};
use sprawl_core::cluster::liveness::{Liveness, LivenessMap};
use sprawl_core::cluster::metadata::{CAPACITY_NORMAL, Registration, View};
use sprawl_core::error::ReadFailure;
use sprawl_core::ids::{Boot, DiskId, EntryIndex, PartitionId, ReadId, RequestId, ShardId};
use sprawl_core::state_machine::Machine;
use sprawl_core::tasks::TaskInput;
use sprawl_core::time::{Now, Time, WallTime};
use sprawl_io::storage::{Batch, Disk as _, ReadError, ReadRange, Storage as _};
use sprawl_io::trace::Trace;

use super::archive::ArchiveRequest;
use super::faults::{NEW_DISK, Recovery};
use super::tasks::TaskProcess;
use super::{Address, Event, World};
use crate::env::disk::{SimDisk, SimStorage};
use crate::event_log::MachineStatus;
use crate::invariants::Findings;
use crate::plan::{DiskLatency, SimRng};
use crate::worlds::cluster::machine::{PEER_PORT, ip};
use crate::worlds::cluster::observer::NodeTrace;

/// The RNG stream of the first machine's disk.
const DISK_STREAM: u64 = 100;
/// The resolution of timers, as in Tokio.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);
/// The time after which a process that has halted is started again.
const RESTART_DELAY: Duration = Duration::from_millis(500);

/// A machine, and everything that outlives its processes.
pub(super) struct Node {
    pub(super) machine: usize,
    pub(super) id: DiskId,
    /// The feature level that the next process registers.
    pub(super) level: u32,
    pub(super) disk: SimDisk,
    /// The number of processes so far, which is also the boot of the latest one.
    starts: u64,
    /// Whether every process since the last registration has ended by a controlled shutdown.
    is_clean: bool,
    /// The number of metadata changes that the disk has applied.
    pub(super) applied: usize,
    pub(super) stalled_until: Duration,
    /// The number of metadata changes by which the node stays behind, until `stale_until`.
    pub(super) stale_changes: usize,
    pub(super) stale_until: Duration,
    pub(super) process: Option<Process>,
}

pub(super) struct Process {
    pub(super) control: Control,
    pub(super) shard: Shard,
    pub(super) storage: SimStorage,
    pub(super) tasks: TaskProcess,
    pub(super) trace: NodeTrace,
    started: Duration,
    /// The view that the shard has.
    pub(super) view: Arc<View>,
    pub(super) raft: RaftStatus,
    wake_at: Option<Duration>,
    /// The inputs that have arrived during a pause. `None` unless the process is paused.
    pub(super) held: Option<Vec<NodeInput>>,
    /// The newest write of each partition that the next sync completes. `None` if none is due.
    pub(super) unsynced: Option<BTreeMap<PartitionId, u64>>,
    /// The shard's id of each call that it waits for, and the caller of each that it serves.
    pub(super) calls: BTreeMap<RequestId, RequestId>,
    callers: BTreeMap<RequestId, Address>,
    /// The request that has begun a controlled shutdown, and the downtime after it.
    pub(super) shutdown: Option<(RequestId, Duration)>,
}

/// The work of a process.
pub(super) enum NodeInput {
    Shard(ShardInput),
    Control(ControlInput),
    Task(TaskInput),
    /// The leader of the metadata log has committed `count` changes.
    Metadata {
        count: usize,
        status: RaftStatus,
    },
    Call {
        id: RequestId,
        caller: Address,
        from: DiskId,
        request: PeerRequest,
    },
    CallEnded {
        id: RequestId,
        result: Result<PeerResponse, CallFailed>,
    },
    Sync,
    Read(ReadId, ReadRange),
    Scan {
        read: ReadId,
        partition: PartitionId,
        from: EntryIndex,
        bytes_max: usize,
    },
    Archive(ArchiveRequest),
    /// The process ends by itself, and the next one starts after this time.
    Exit(Duration),
}

/// The way in which a process ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    Shutdown,
    Crash,
    PowerFailure,
}

impl Node {
    pub(super) fn new(machine: usize, level: u32, seed: u64, findings: &Findings) -> Self {
        // The event queue supplies the latency.
        let latency = DiskLatency { sync_us_min: 0, sync_us_max: 0, read_us_max: 0 };
        let rng = SimRng::new(seed, DISK_STREAM + machine as u64);
        Self {
            machine,
            id: DiskId(machine as u128 + 1),
            disk: SimDisk::new(latency, rng, findings.clone()).replicated(),
            level,
            starts: 0,
            is_clean: true,
            applied: 0,
            stalled_until: Duration::ZERO,
            stale_changes: 0,
            stale_until: Duration::ZERO,
            process: None,
        }
    }

    pub(super) fn registration(&self, boot: Boot) -> Registration {
        let address = (ip(self.machine), PEER_PORT).into();
        Registration {
            disk: self.id,
            boot,
            run: boot.0,
            name: format!("n{}", self.machine),
            address,
            http: address,
            zone: String::new(),
            capacity: CAPACITY_NORMAL,
            level: self.level,
            clean: self.is_clean,
        }
    }

    /// Returns the address of the latest process.
    pub(super) fn address(&self) -> Address {
        Address { machine: self.machine, start: self.starts }
    }

    pub(super) fn is_responsive(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.held.is_none())
    }

    /// Whether a view has registered the latest process.
    pub(super) fn is_registered_in(&self, view: &View) -> bool {
        view.nodes.has_registered(self.id, Boot(self.starts))
    }

    pub(super) fn wake_at(&self) -> Option<Duration> {
        self.process.as_ref().filter(|process| process.held.is_none())?.wake_at
    }
}

impl Process {
    pub(super) fn clocks(&self, now: Duration) -> Now {
        clocks(self.started, now)
    }
}

impl World {
    pub(super) fn process(&mut self, machine: usize) -> &mut Process {
        self.nodes[machine].process.as_mut().expect("a process ends only between two inputs")
    }

    /// Recovers the state machines from a machine's disk.
    pub(super) fn start(&mut self, machine: usize) {
        self.observer.log_process(machine, MachineStatus::Starting, "starts");
        self.nodes[machine].starts += 1;
        let node = &self.nodes[machine];
        self.observer.claims(|claims| claims.on_start(machine, node.disk.probe()));
        let storage = succeed(node.disk.open());
        let partitions = succeed(storage.partitions());
        let recover = |id| succeed(sprawl_io::recover_replica(storage.clone(), id));
        let origin = clocks(self.now, self.now);
        let shard = Shard::recover(ShardSeed {
            me: ShardId(0),
            shards: 1,
            node: (node.id, Boot(node.starts)),
            options: self.shard_options(),
            origin,
            replicas: partitions.into_iter().map(recover).collect(),
            seed: self.rng.range(0, u64::MAX),
        });
        let control = Control::recover(ControlInit {
            said: node.registration(Boot(node.starts)),
            founds: None,
            view: self.metadata.view_after(node.applied),
            origin,
            newest: WallTime(0),
        });
        let tasks = TaskProcess::new(node.id, self.plan.tasks.as_ref());
        let raft = self.metadata.leaderless_status();
        self.nodes[machine].process = Some(Process {
            control,
            shard,
            storage,
            tasks,
            trace: self.observer.for_machine(machine),
            started: self.now,
            view: Arc::default(),
            raft: raft.clone(),
            wake_at: Some(self.now),
            held: None,
            unsynced: None,
            calls: BTreeMap::new(),
            callers: BTreeMap::new(),
            shutdown: None,
        });
        // A new node uses gossip only to find a member for its join request.
        let peers = LivenessMap(self.nodes.iter().map(|node| (node.id, Liveness::Live)).collect());
        self.step_control(machine, ControlInput::Liveness(Arc::new(peers)));
        self.step_control(machine, ControlInput::Raft(raft));
    }

    /// Ends a machine's process, and starts the next one after `down`. Returns `None` if none runs.
    pub(super) fn restart(&mut self, machine: usize, ending: Ending, down: Duration) -> Option<()> {
        let node = &mut self.nodes[machine];
        let process = node.process.take()?;
        if ending == Ending::Shutdown {
            succeed(process.storage.sync());
            node.is_clean |= node.is_registered_in(&process.view);
        } else {
            node.is_clean = false;
        }
        node.disk.crash(ending == Ending::PowerFailure);
        let (status, what) = match ending {
            Ending::Shutdown => (MachineStatus::Stopped, "shut down"),
            Ending::Crash => (MachineStatus::Stopped, "is killed"),
            Ending::PowerFailure => (MachineStatus::PoweredOff, "loses power"),
        };
        self.observer.log_process(machine, status, what);
        // Without power, nothing closes the connections, and the callers time out.
        if ending != Ending::PowerFailure {
            for (id, caller) in process.callers {
                let result = Err(CallFailed::Unknown);
                self.transmit(machine, caller, NodeInput::CallEnded { id, result });
            }
        }
        self.disconnect_clients(machine);
        self.task_requests.disconnect(machine);
        let down = if self.is_healed { down.min(RESTART_DELAY) } else { down };
        self.schedule(down, Event::Recover(Recovery::Start(machine)));
        Some(())
    }

    pub(super) fn deliver(&mut self, to: Address, input: NodeInput) {
        let machine = to.machine;
        let node = &mut self.nodes[machine];
        if node.starts != to.start {
            return;
        }
        let Some(process) = node.process.as_mut() else {
            return;
        };
        if let Some(held) = &mut process.held {
            return held.push(input);
        }
        match input {
            NodeInput::Shard(input) => self.step_shard(machine, input),
            NodeInput::Control(input) => self.step_control(machine, input),
            NodeInput::Task(input) => self.step_tasks(machine, input),
            NodeInput::Metadata { count, status } => self.apply_metadata(machine, count, status),
            NodeInput::Call { id, caller, from, request } => {
                process.callers.insert(id, caller);
                self.step_shard(machine, ShardInput::Asked { id, from, ask: request });
            }
            NodeInput::CallEnded { id, result } => {
                let Some(call) = process.calls.remove(&id) else { return };
                self.step_shard(machine, ShardInput::Called { call, result });
            }
            NodeInput::Sync => {
                succeed(process.storage.sync());
                let writes = process.unsynced.take().into_iter().flatten().collect();
                self.step_shard(machine, ShardInput::Stored(writes));
            }
            NodeInput::Read(read, range) => {
                let result = read_now(process.storage.read(range));
                self.step_shard(machine, ShardInput::ReadDone { read, result });
            }
            NodeInput::Scan { read, partition, from, bytes_max } => {
                let result = scan(&process.storage, partition, from, bytes_max);
                self.step_shard(machine, ShardInput::ReadDone { read, result });
            }
            NodeInput::Archive(request) => self.serve_archive_request(machine, request),
            NodeInput::Exit(down) => {
                self.restart(machine, Ending::Shutdown, down);
                return;
            }
        }
        self.wake(machine);
    }

    /// Fires the timers of a process that are due, and notes the next one.
    pub(super) fn wake(&mut self, machine: usize) {
        let now = self.now;
        let since_start = self.process(machine).clocks(now).since_start;
        if self.process(machine).control.wakeup().is_some_and(|at| at <= since_start) {
            self.step_control(machine, ControlInput::Woke);
        }
        if self.process(machine).shard.wakeup().is_some_and(|at| at <= since_start) {
            self.step_shard(machine, ShardInput::Woke);
        }
        if self.process(machine).tasks.host.wakeup().is_some_and(|at| at <= since_start) {
            self.step_tasks(machine, TaskInput::Woke);
        }
        let process = self.process(machine);
        let timers =
            [process.control.wakeup(), process.shard.wakeup(), process.tasks.host.wakeup()];
        let next = timers.into_iter().flatten().min();
        process.wake_at = next.map(|at| now + at.since(since_start).max(TIMER_RESOLUTION));
    }

    pub(super) fn step_control(&mut self, machine: usize, input: ControlInput) {
        let now = self.now;
        let process = self.process(machine);
        for effect in step(process.clocks(now), &mut process.control, input, &process.trace) {
            self.perform_control_effect(machine, effect);
        }
    }

    fn step_shard(&mut self, machine: usize, input: ShardInput) {
        let now = self.now;
        let process = self.process(machine);
        if let ShardInput::Timed(clock) = &input {
            process.tasks.host.set_clock(*clock);
        }
        if let ShardInput::NewView(view) = &input {
            process.view = view.clone();
        }
        for effect in step(process.clocks(now), &mut process.shard, input, &process.trace) {
            self.perform_shard_effect(machine, effect);
        }
    }

    /// Gives a machine's process an input after `delay`.
    pub(super) fn post(&mut self, machine: usize, delay: Duration, input: NodeInput) {
        self.schedule(delay, Event::Input { to: self.nodes[machine].address(), input });
    }

    fn perform_control_effect(&mut self, machine: usize, effect: ControlEffect) {
        let mut tell_shard = |input| self.post(machine, Duration::ZERO, NodeInput::Shard(input));
        match effect {
            ControlEffect::PublishView(view) => tell_shard(ShardInput::NewView(view)),
            ControlEffect::PublishClock(clock) => tell_shard(ShardInput::Timed(clock)),
            ControlEffect::ControllerLost(since) => tell_shard(ShardInput::ControllerLost(since)),
            ControlEffect::AskShards { asker, ask } => {
                tell_shard(ShardInput::LogEndsAsked { by: asker, ask });
            }
            ControlEffect::Propose(change) => self.propose(machine, change, None),
            ControlEffect::Decide(change) => {
                let term = self.process(machine).raft.term;
                self.propose(machine, change, Some(term));
            }
            ControlEffect::Reconfigure(change) => self.reconfigure(machine, change),
            ControlEffect::Send { to, run, message } => {
                let is_meant = |to: &Address| run.is_none_or(|boot| boot.0 == to.start);
                if let Some(to) = self.address_of(to).filter(is_meant) {
                    let heard = ControlInput::Received { from: self.sender(machine), message };
                    self.transmit(machine, to, NodeInput::Control(heard));
                }
            }
            ControlEffect::Reply { id, .. } => {
                if let Some((request, down)) = self.process(machine).shutdown
                    && request == id
                {
                    self.post(machine, Duration::ZERO, NodeInput::Exit(down));
                }
            }
            // The session of the disk before this one can outlast the patience of a new boot.
            ControlEffect::Halt(Halt::Refused(reason))
                if reason.may_pass() && self.nodes[machine].id == NEW_DISK =>
            {
                self.post(machine, Duration::ZERO, NodeInput::Exit(RESTART_DELAY));
            }
            ControlEffect::Halt(reason) => {
                self.findings.violated("NodesGoOn", format!("machine {machine} halted: {reason}"));
            }
            ControlEffect::Joined(_) | ControlEffect::PublishNodes(_) => {}
        }
    }

    fn perform_shard_effect(&mut self, machine: usize, effect: ShardEffect) {
        if let Some(meter) = &mut self.meter {
            meter.on_effect(&effect);
        }
        match effect {
            ShardEffect::Store(store) => {
                self.write(machine, &Batch { stores: vec![store], ..Batch::default() });
            }
            ShardEffect::Erase { partition } => {
                self.write(machine, &Batch { erased: vec![partition], ..Batch::default() });
            }
            ShardEffect::Read { read, partition, from, first, below, count_max, bytes_max } => {
                let range = ReadRange { partition, from, first, below, count_max, bytes_max };
                self.use_disk(machine, NodeInput::Read(read, range));
            }
            ShardEffect::Scan { read, partition, from, bytes_max } => {
                self.use_disk(machine, NodeInput::Scan { read, partition, from, bytes_max });
            }
            ShardEffect::Archive { partition, number, work, .. } => {
                self.use_archive(machine, ArchiveRequest::Work { partition, number, work });
            }
            ShardEffect::Recall { read, partition, segment, wanted, .. } => {
                self.use_archive(
                    machine,
                    ArchiveRequest::Read { read, partition, segment, wanted },
                );
            }
            ShardEffect::Reply { id, response } => {
                self.schedule(Duration::ZERO, Event::Response(id, response));
            }
            ShardEffect::Call { call, to, ask, wait, .. } => {
                self.call(machine, call, to, ask, wait)
            }
            ShardEffect::Answer { id, answer } => {
                let caller = self.process(machine).callers.remove(&id);
                let caller = caller.expect("a call has one response");
                self.transmit(machine, caller, NodeInput::CallEnded { id, result: Ok(answer) });
            }
            ShardEffect::Tell { to, partition, message, .. } => {
                let messages = vec![(partition, message)];
                let input = ShardInput::Replicated { from: self.sender(machine), messages };
                self.transmit_unreliably(machine, to, input);
            }
            ShardEffect::Send { message, .. } => {
                let input = ShardInput::Received { from: ShardId(0), message };
                self.post(machine, Duration::ZERO, NodeInput::Shard(input));
            }
            ShardEffect::Report(report) => {
                let input = ControlInput::Reported { from: ShardId(0), report };
                self.post(machine, Duration::ZERO, NodeInput::Control(input));
            }
            ShardEffect::Task(message) => {
                let input = TaskInput::Received { from: ShardId(0), message };
                self.post(machine, Duration::ZERO, NodeInput::Task(input));
            }
            ShardEffect::Seek { read, partition, at, first, below } => {
                let storage = &self.process(machine).storage;
                let result = read_now(storage.seek(partition, at, first, below));
                self.use_disk(machine, NodeInput::Shard(ShardInput::Sought { read, result }));
            }
        }
    }

    fn sender(&self, machine: usize) -> (DiskId, Boot) {
        (self.nodes[machine].id, Boot(self.nodes[machine].starts))
    }

    fn write(&mut self, machine: usize, batch: &Batch) {
        if self.process(machine).unsynced.is_none() {
            self.use_disk(machine, NodeInput::Sync);
        }
        let process = self.process(machine);
        succeed(process.storage.write(batch));
        let numbers = batch.stores.iter().map(|store| (store.partition, store.number));
        process.unsynced.get_or_insert_default().extend(numbers);
    }

    /// Performs a disk operation once the disk has worked for a random time.
    fn use_disk(&mut self, machine: usize, operation: NodeInput) {
        let stall = self.nodes[machine].stalled_until.saturating_sub(self.now);
        let delay = stall + self.latency(self.plan.disk_us_max);
        self.post(machine, delay, operation);
    }

    fn shard_options(&self) -> ShardOptions {
        let archive = self.plan.archive.map(|plan| ArchiveOptions {
            segment_bytes: plan.segment_bytes,
            segment_age: Duration::from_millis(plan.segment_age_ms),
            keep: Duration::from_millis(plan.keep_ms),
            linger: Duration::from_millis(plan.linger_ms),
            rate: None,
        });
        ShardOptions {
            cache_bytes: self.plan.cache_bytes,
            checkpoint_entries: self.plan.checkpoint_entries,
            newest_first_bytes: self.plan.newest_first_bytes,
            older_bytes: self.plan.older_bytes,
            archive,
            ..ShardOptions::default()
        }
    }
}

/// Passes an input to a state machine, under the eyes of the checkers, and returns its effects.
pub(super) fn step<M: Machine>(
    now: Now,
    machine: &mut M,
    input: M::Input,
    trace: &impl Trace<M>,
) -> Vec<M::Effect> {
    let mut effects = Vec::new();
    trace.input(machine, now, &input);
    machine.handle(now, input, &mut effects);
    trace.handled(machine, &effects);
    effects
}

pub(crate) fn clocks(started: Duration, now: Duration) -> Now {
    let wall = crate::env::clock::wall(now.as_millis() as u64);
    Now { since_start: Time(0) + (now - started), wall }
}

/// Reads verified entries, up to the end of an atomic batch.
pub(crate) fn scan(
    storage: &SimStorage,
    partition: PartitionId,
    from: EntryIndex,
    bytes_max: usize,
) -> Result<Vec<Record>, ReadFailure> {
    read_now(sprawl_io::whole_batches(storage, partition, from, bytes_max))
}

pub(crate) fn read_now<T>(
    read: impl Future<Output = Result<T, ReadError>>,
) -> Result<T, ReadFailure> {
    complete(read).map_err(|error| match error {
        ReadError::Unreadable(failure, _) => failure,
        ReadError::Failed(reason) => panic!("the model disk has failed: {reason}"),
    })
}

pub(crate) fn succeed<T, E: Debug>(operation: impl Future<Output = Result<T, E>>) -> T {
    complete(operation).expect("no fault of this world fails the operation")
}

fn complete<T>(operation: impl Future<Output = T>) -> T {
    operation.now_or_never().expect("without a runtime, the model disk never waits")
}
