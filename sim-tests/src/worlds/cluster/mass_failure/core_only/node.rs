//! A node: its disk, and a thread for each state machine. A thread is busy while it works, so
//! inputs queue up and timers fire late, as they do behind the real drivers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::event::ShardInput;
use sprawl_core::broker::rpc::{CallFailed, PeerRequest, PeerResponse};
use sprawl_core::broker::{Shard, ShardOptions, ShardSeed};
use sprawl_core::cluster::Control;
use sprawl_core::cluster::control::ControlInit;
use sprawl_core::cluster::event::ControlInput;
use sprawl_core::cluster::gossip::{Description, Gossip, GossipInit, GossipInput, Thresholds};
use sprawl_core::cluster::message::ControlMessage;
use sprawl_core::cluster::metadata::{CAPACITY_NORMAL, FEATURE_LEVEL, Registration, View};
use sprawl_core::ids::{Boot, DiskId, ExchangeId, PartitionId, RequestId, ShardId};
use sprawl_core::state_machine::Machine;
use sprawl_core::time::{Now, Time, WallTime};
use sprawl_io::storage::{Batch, Disk as _, Storage as _};

use super::metadata::CLUSTER;
use super::{Event, MassFailurePlan, World};
use crate::env::disk::{SimDisk, SimStorage};
use crate::invariants::Findings;
use crate::plan::{DiskLatency, SimRng};
use crate::worlds::cluster::machine::{PEER_PORT, ip};
use crate::worlds::cluster::partitions::{clocks, succeed};

/// The RNG stream of the first machine's disk.
const DISK_STREAM: u64 = 55_000;
/// The most inputs whose effects share a batch.
const INPUTS_MAX: usize = 256;
/// The one shard stands for all of a node's, and works as fast as a core for each this many
/// replicas. Otherwise the writers alone would overload a node with many partitions.
const REPLICAS_PER_CORE: u64 = 2_500;
/// The resolution of timers, as in Tokio.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);
/// The number of addresses at which gossip looks for the cluster.
const CONTACTS: usize = 16;

/// A machine, and everything that outlives its processes.
pub(super) struct Node {
    machine: usize,
    /// That of the running process, or else of the next one.
    pub(super) registration: Registration,
    disk: SimDisk,
    /// The newest metadata that the node has applied.
    pub(super) view: Arc<View>,
    pub(super) process: Option<Process>,
    /// The time at which the previous process ended.
    pub(super) stopped_at: Duration,
}

pub(super) struct Process {
    pub(super) gossip: Gossip,
    pub(super) control: Control,
    pub(super) shard: Shard,
    pub(super) storage: SimStorage,
    pub(super) started: Duration,
    queues: [Queue; Thread::ALL.len()],
    /// The Raft term that the control machine knows.
    pub(super) term: u64,
    /// The writes that wait for the sync in progress to end.
    pub(super) writes: Vec<Batch>,
    pub(super) is_syncing: bool,
    /// The shard's id of each call that it waits for, and the caller of each that it serves.
    pub(super) calls: BTreeMap<RequestId, RequestId>,
    pub(super) callers: BTreeMap<RequestId, Address>,
    /// The same for the exchanges of gossip.
    pub(super) exchanges: BTreeSet<ExchangeId>,
    pub(super) askers: BTreeMap<RequestId, (Address, ExchangeId)>,
}

/// One process of a machine.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Address {
    pub(super) machine: usize,
    pub(super) boot: Boot,
}

#[derive(Clone, Copy)]
pub(super) enum Thread {
    Gossip,
    Control,
    Shard,
}

pub(super) enum Input {
    Gossip(GossipInput),
    Control(ControlInput),
    Shard(ShardInput),
    Call {
        id: RequestId,
        caller: Address,
        request: PeerRequest,
    },
    CallEnded {
        id: RequestId,
        result: Result<PeerResponse, CallFailed>,
    },
    /// A sync has ended, which covers each of these partitions up to the given write.
    Synced(BTreeMap<PartitionId, u64>),
}

#[derive(Default)]
struct Queue {
    inputs: VecDeque<Input>,
    busy_until: Duration,
    /// The time of the thread's next run. Events for other times are outdated.
    runs_at: Option<Duration>,
    /// The times that have an event. Most runs end with the same timer as the one before.
    scheduled: BTreeSet<Duration>,
}

impl Thread {
    pub(super) const ALL: [Self; 3] = [Self::Gossip, Self::Control, Self::Shard];
}

impl Input {
    pub(super) fn thread(&self) -> Thread {
        match self {
            Self::Gossip(_) => Thread::Gossip,
            Self::Control(_) => Thread::Control,
            Self::Shard(_) | Self::Call { .. } | Self::CallEnded { .. } | Self::Synced(_) => {
                Thread::Shard
            }
        }
    }

    /// Returns the units of work that the input takes.
    fn units(&self) -> usize {
        if let Self::Shard(ShardInput::Replicated { messages, .. }) = self {
            messages.len()
        } else if let Self::Shard(ShardInput::LogEndsAsked { ask, .. }) = self {
            ask.partitions.len()
        } else if let Self::Control(ControlInput::Received { message, .. }) = self
            && let ControlMessage::LogEnds(response) = message
        {
            response.ends.len()
        } else {
            1
        }
    }
}

impl Node {
    pub(super) fn new(
        machine: usize,
        plan: &MassFailurePlan,
        rng: &mut SimRng,
        findings: &Findings,
    ) -> Self {
        let address = (ip(machine), PEER_PORT).into();
        let registration = Registration {
            // The ids decide the placement, which is to differ from seed to seed.
            disk: DiskId((u128::from(rng.range(1, u64::MAX)) << 64) + machine as u128),
            boot: Boot(1),
            run: 1,
            name: format!("n{machine}"),
            address,
            http: address,
            zone: format!("z{}", plan.cluster.zone_of(machine)),
            capacity: CAPACITY_NORMAL,
            level: FEATURE_LEVEL,
            clean: true,
        };
        // The event queue supplies the latency.
        let latency = DiskLatency { sync_us_min: 0, sync_us_max: 0, read_us_max: 0 };
        let disk_rng = SimRng::new(plan.cluster.seed, DISK_STREAM + machine as u64);
        let disk = SimDisk::new(latency, disk_rng, findings.clone()).replicated();
        Self {
            machine,
            registration,
            disk,
            view: Arc::default(),
            process: None,
            stopped_at: Duration::ZERO,
        }
    }

    pub(super) fn address(&self) -> Address {
        Address { machine: self.machine, boot: self.registration.boot }
    }

    pub(super) fn identity(&self) -> (DiskId, Boot) {
        (self.registration.disk, self.registration.boot)
    }
}

impl World {
    pub(super) fn process(&mut self, machine: usize) -> &mut Process {
        self.nodes[machine].process.as_mut().expect("a process ends only between two events")
    }

    pub(super) fn is_running(&self, address: Address) -> bool {
        let node = &self.nodes[address.machine];
        node.process.is_some() && node.address() == address
    }

    /// Recovers the state machines from a machine's disk.
    pub(super) fn start(&mut self, machine: usize) {
        let origin = clocks(self.now, self.now);
        let gossip = self.new_gossip(machine, origin);
        let node = &mut self.nodes[machine];
        let storage = succeed(node.disk.open());
        let recover = |id| succeed(sprawl_io::recover_replica(storage.clone(), id));
        let newest_first_bytes = self.plan.cluster.newest_first_bytes;
        let shard = Shard::recover(ShardSeed {
            me: ShardId(0),
            shards: 1,
            node: node.identity(),
            options: ShardOptions { newest_first_bytes, ..ShardOptions::default() },
            origin,
            replicas: succeed(storage.partitions()).into_iter().map(recover).collect(),
            seed: self.rng.range(0, u64::MAX),
        });
        let control = Control::recover(ControlInit {
            said: node.registration.clone(),
            founds: None,
            view: node.view.clone(),
            origin,
            newest: WallTime(0),
        });
        node.process = Some(Process {
            gossip,
            control,
            shard,
            storage,
            started: self.now,
            queues: Default::default(),
            term: 0,
            writes: Vec::new(),
            is_syncing: false,
            calls: BTreeMap::new(),
            callers: BTreeMap::new(),
            exchanges: BTreeSet::new(),
            askers: BTreeMap::new(),
        });
        let address = node.address();
        let status = self.metadata.leaderless_status();
        self.enqueue(address, Input::Control(ControlInput::Raft(status)));
        for thread in Thread::ALL {
            self.request_run(address, thread, self.now);
        }
    }

    fn new_gossip(&mut self, machine: usize, origin: Now) -> Gossip {
        let Registration { disk, boot, name, address, http, zone, capacity, .. } =
            self.nodes[machine].registration.clone();
        let others = self.nodes.iter().filter(|node| node.machine != machine);
        let init = GossipInit {
            disk,
            boot,
            about: Description { name, address, http, zone, capacity: capacity.into(), version: 1 },
            cluster: Some(CLUSTER),
            key: None,
            thresholds: Thresholds::default(),
            contacts: others.map(|node| node.registration.address).take(CONTACTS).collect(),
            dice: self.rng.range(0, u64::MAX),
        };
        Gossip::new(init, origin)
    }

    /// Cuts a machine's power.
    pub(super) fn stop(&mut self, machine: usize) {
        let node = &mut self.nodes[machine];
        if node.process.take().is_some() {
            node.stopped_at = self.now;
            node.disk.crash(true);
            node.registration.boot.0 += 1;
            node.registration.run += 1;
            node.registration.clean = false;
            self.metadata.on_stopped(machine);
        }
    }

    /// Gives a machine's process an input after `delay`.
    pub(super) fn post(&mut self, machine: usize, delay: Duration, input: Input) {
        self.schedule(delay, Event::Arrive(self.nodes[machine].address(), input));
    }

    pub(super) fn enqueue(&mut self, to: Address, input: Input) {
        if self.is_running(to) {
            let thread = input.thread();
            self.queue(to, thread).inputs.push_back(input);
            self.request_run(to, thread, self.now);
        }
    }

    pub(super) fn run_thread(&mut self, address: Address, thread: Thread) {
        let now = self.now;
        if !self.is_running(address) {
            return;
        }
        let queue = self.queue(address, thread);
        queue.scheduled.remove(&now);
        if queue.runs_at != Some(now) {
            return;
        }
        let count = queue.inputs.len().min(INPUTS_MAX);
        let inputs: Vec<Input> = queue.inputs.drain(..count).collect();
        self.cores = match thread {
            Thread::Gossip | Thread::Control => 1,
            Thread::Shard => {
                let replicas = self.plan.partitions * u64::from(self.plan.replication.unwrap_or(3));
                replicas.div_ceil(self.nodes.len() as u64 * REPLICAS_PER_CORE).max(1) as u32
            }
        };
        self.work(inputs.iter().map(Input::units).sum());
        let wakeup = self.step(address.machine, thread, inputs);
        let started = self.process(address.machine).started;
        let busy_until = self.present();
        let queue = self.queue(address, thread);
        queue.busy_until = busy_until;
        queue.runs_at = None;
        if !queue.inputs.is_empty() {
            self.request_run(address, thread, now);
        } else if let Some(at) = wakeup {
            let at = (started + at.since(Time(0))).max(now + TIMER_RESOLUTION);
            self.request_run(address, thread, at);
        }
    }

    fn queue(&mut self, address: Address, thread: Thread) -> &mut Queue {
        &mut self.process(address.machine).queues[thread as usize]
    }

    /// Lets a thread run no later than `at`, or as soon after that as it is free.
    fn request_run(&mut self, address: Address, thread: Thread, at: Duration) {
        let queue = self.queue(address, thread);
        let at = at.max(queue.busy_until);
        if queue.runs_at.is_none_or(|known| at < known) {
            queue.runs_at = Some(at);
            if queue.scheduled.insert(at) {
                self.schedule_at(at, Event::Run(address, thread));
            }
        }
    }

    /// Handles a thread's inputs and timers, and returns the time of its next timer.
    fn step(&mut self, machine: usize, thread: Thread, inputs: Vec<Input>) -> Option<Time> {
        let now = clocks(self.process(machine).started, self.now);
        let GroupedInputs { gossip, control, shard } = self.sort_inputs(machine, inputs);
        let process = self.process(machine);
        match thread {
            Thread::Gossip => {
                let effects = handle(&mut process.gossip, now, gossip, GossipInput::Woke);
                self.perform_gossip_effects(machine, effects);
                self.process(machine).gossip.wakeup()
            }
            Thread::Control => {
                let effects = handle(&mut process.control, now, control, ControlInput::Woke);
                self.perform_control_effects(machine, effects);
                self.process(machine).control.wakeup()
            }
            Thread::Shard => {
                let effects = handle(&mut process.shard, now, shard, ShardInput::Woke);
                self.perform_shard_effects(machine, effects);
                self.process(machine).shard.wakeup()
            }
        }
    }

    /// Does the drivers' bookkeeping, which drops the timeouts of calls that have ended.
    fn sort_inputs(&mut self, machine: usize, inputs: Vec<Input>) -> GroupedInputs {
        let mut sorted = GroupedInputs::default();
        for input in inputs {
            let process = self.process(machine);
            match input {
                Input::Gossip(input) => {
                    if let GossipInput::Answered { exchange, .. } = &input
                        && !process.exchanges.remove(exchange)
                    {
                        continue;
                    }
                    sorted.gossip.push(input);
                }
                Input::Control(input) => {
                    if let ControlInput::Raft(status) = &input {
                        process.term = status.term;
                    }
                    sorted.control.push(input);
                }
                Input::Shard(input) => sorted.shard.push(input),
                Input::Call { id, caller, request } => {
                    process.callers.insert(id, caller);
                    let from = self.nodes[caller.machine].registration.disk;
                    sorted.shard.push(ShardInput::Asked { id, from, ask: request });
                }
                Input::CallEnded { id, result } => {
                    let call = process.calls.remove(&id);
                    sorted.shard.extend(call.map(|call| ShardInput::Called { call, result }));
                }
                Input::Synced(writes) => {
                    succeed(process.storage.sync());
                    process.is_syncing = false;
                    sorted.shard.push(ShardInput::Stored(writes.into_iter().collect()));
                }
            }
        }
        sorted
    }
}

/// Inputs by their state machine.
#[derive(Default)]
struct GroupedInputs {
    gossip: Vec<GossipInput>,
    control: Vec<ControlInput>,
    shard: Vec<ShardInput>,
}

/// Passes inputs to a state machine, then `woke` if a timer is due, and returns all effects.
fn handle<M: Machine>(
    machine: &mut M,
    now: Now,
    inputs: Vec<M::Input>,
    woke: M::Input,
) -> Vec<M::Effect> {
    let mut effects = Vec::new();
    for input in inputs {
        machine.handle(now, input, &mut effects);
    }
    if machine.wakeup().is_some_and(|at| at <= now.since_start) {
        machine.handle(now, woke, &mut effects);
    }
    effects
}
