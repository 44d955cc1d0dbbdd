//! The single-node world: starts a node and its clients, injects the plan's faults, heals them, and
//! runs the final checks.

mod final_checks;
mod process;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use madsim::runtime::{Handle, NodeHandle, Runtime};
use madsim::task::NodeId;

use crate::client;
use crate::client::{ClientContext, MemoryClient, NODE_ADDRESS, PressedNode, RunPhase};
use crate::coverage::CoverageCounts;
use crate::env::disk::{Corruption, SimDisk};
use crate::env::memory::SimMemory;
use crate::env::net;
use crate::env::net::SimNetwork;
use crate::env::object_store::SimObjectStore;
use crate::history::History;
use crate::invariants::Findings;
use crate::plan::{FaultKind, NodePlan, SimRng, TopicPlan};
use crate::trace::{RunOptions, SimTrace};
use crate::until::StopCondition;
use process::Process;

/// The RNG streams of a run, in addition to those that expand its plan.
#[repr(u64)]
enum RngStream {
    Disk = 1_000,
    Node = 1_001,
    Net = 1_002,
    ObjectStore = 1_003,
    Publishers = 2_000,
    Subscribers = 3_000,
    Readers = 4_000,
    Administrator = 5_000,
    Greedy = 6_000,
}

/// Latency range of the peer network, in microseconds.
const LATENCY_US: (u64, u64) = (500, 5_000);
/// Maximum wait for the acknowledgement that triggers a power failure.
const ACK_WAIT_MAX: Duration = Duration::from_secs(2);
/// Maximum time from healing until a partition is writable again.
const WRITABLE_LIMIT: Duration = Duration::from_secs(15);
/// Minimum numbers of messages that a run must store and read; with fewer, it is vacuous.
const STORED_MIN: usize = 50;
const SEEN_MIN: u64 = 50;
/// Minimum numbers of messages stored and read for a short plan, which runs for a sixth of the
/// time.
const SHORT_MIN: (usize, u64) = (8, 8);
/// Longest time for which the publishers go on after the faults, until they reach that minimum.
const EXTENSION_MAX: Duration = Duration::from_secs(60);

/// The result and statistics of a single-node run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) violations: BTreeMap<&'static str, String>,
    /// The reason why the run proves nothing, if it is vacuous.
    pub(crate) vacuous: Option<String>,
    pub(crate) chain: u64,
    pub(crate) events: u64,
    pub(crate) simulated: Duration,
    /// Number of client operations before the faults were healed.
    pub(crate) operations: u64,
    pub(crate) stored: usize,
    pub(crate) seen: u64,
    pub(crate) acknowledged: u64,
    /// Counts of other client activity, by kind.
    pub(crate) activity: BTreeMap<&'static str, u64>,
    pub(crate) starts: u64,
    /// Injected faults, by class.
    pub(crate) faults: BTreeMap<&'static str, u64>,
    /// The protocol phases that the faults coincided with.
    pub(crate) reached: CoverageCounts,
    /// The longest time that a partition took to become writable after healing.
    pub(crate) writable_after: Duration,
}

/// Runs a plan on this thread, including the final checks.
pub(crate) fn run(plan: &NodePlan, options: RunOptions) -> Outcome {
    let (event_log, findings) = options.observers();
    let until = options.until;
    let trace = SimTrace::new(event_log, findings.clone(), options);
    super::prepare_sql_parser();
    let runtime = Runtime::with_seed_and_config(plan.seed, madsim::Config::default());
    let world = World::run(plan.clone(), findings.clone(), trace.clone(), until);
    let mut outcome =
        crate::panics::catch(&findings, || runtime.block_on(world)).unwrap_or_default();
    (outcome.chain, outcome.events) = trace.chain();
    outcome.reached = trace.coverage();
    outcome.violations = findings.violations();
    outcome
}

/// The node, clients and simulated environment of a run.
struct World {
    plan: NodePlan,
    disk: SimDisk,
    memory: SimMemory,
    /// The client that checks the refusals, if the node has a memory limit.
    memory_client: Option<MemoryClient>,
    object_store: Option<SimObjectStore>,
    net: SimNetwork,
    process: Process,
    node: NodeHandle,
    /// The machine that sends the requests of the final checks.
    verifier: NodeHandle,
    ctx: ClientContext,
    outcome: Outcome,
    started_at: tokio::time::Instant,
    publishers: Vec<madsim::task::JoinHandle<()>>,
    /// The machines of the clients.
    clients: Vec<NodeId>,
    /// The next dead-letter offset to read, by topic.
    dead_letter_offsets: BTreeMap<u32, u64>,
}

impl World {
    async fn run(
        plan: NodePlan,
        findings: Findings,
        trace: SimTrace,
        until: StopCondition,
    ) -> Outcome {
        let started_at = tokio::time::Instant::now();
        let rng = SimRng::new(plan.seed, RngStream::Disk as u64);
        let disk =
            SimDisk::new(plan.disk.clone(), rng, findings.clone()).with_segments(plan.segments);
        let rng = SimRng::new(plan.seed, RngStream::Node as u64);
        let link = net::LinkConfig::reliable(LATENCY_US);
        let net = SimNetwork::new(link, SimRng::new(plan.seed, RngStream::Net as u64));
        let store_rng = SimRng::new(plan.seed, RngStream::ObjectStore as u64);
        let object_store = plan
            .bucket
            .clone()
            .map(|plan| SimObjectStore::new(plan, store_rng, started_at, findings.clone()));
        let memory = SimMemory::new(plan.memory_limit, findings.clone());
        let memory_client = plan.memory_limit.map(|_| MemoryClient::new(findings.clone(), true));
        let process = Process::new(
            process::Hardware { disk: disk.clone(), memory: memory.clone() },
            net.clone(),
            object_store.clone(),
            trace.clone(),
            plan.knobs.clone(),
            rng,
            started_at,
        );
        let running = process.clone();
        let node = Handle::current()
            .create_node()
            .name("node")
            .ip("10.0.0.1".parse().expect("the address is valid"))
            .init(move || running.clone().run())
            .build();
        let address = "10.0.2.1".parse().expect("the address is valid");
        let verifier = Handle::current().create_node().name("judge").ip(address).build();
        let tolerance_ms = plan.tolerance_ms();
        let topic_plans = plan.keeping.clone();
        let history = History { tolerance_ms, topic_plans, ..History::default() };
        let ctx = ClientContext::new(history, findings.clone(), trace, process.starts());
        let mut world = Self {
            plan,
            disk,
            memory,
            memory_client,
            object_store,
            net,
            process,
            node,
            verifier,
            ctx,
            outcome: Outcome::default(),
            started_at,
            publishers: Vec::new(),
            clients: Vec::new(),
            dead_letter_offsets: BTreeMap::new(),
        };
        world.start_clients();
        let phases = async {
            world.run_faults().await;
            world.heal().await;
            world.final_checks().await;
            world.check_no_orphans().await;
        };
        until.drive(&findings, phases).await;
        world.finish().await
    }

    fn start_clients(&mut self) {
        let seed = self.plan.seed;
        let node = self.pressed_node();
        let clients = &mut self.clients;
        let mut client = |name: String| {
            let ip = format!("10.0.1.{}", clients.len() + 1).parse().expect("the address is valid");
            let machine = Handle::current().create_node().name(name).ip(ip).build();
            clients.push(machine.id());
            machine
        };
        for (at, plan) in self.plan.publishers.iter().cloned().enumerate() {
            let rng = SimRng::new(seed, RngStream::Publishers as u64 + at as u64);
            let task = client::publish(self.ctx.clone(), at, plan, rng);
            self.publishers.push(client(format!("publisher-{at}")).spawn(task));
        }
        if let Some(plan) = self.plan.greedy.clone() {
            let rng = move |at| SimRng::new(seed, RngStream::Greedy as u64 + at);
            let task = client::publish_bursts(self.ctx.clone(), plan, rng);
            self.publishers.push(client("greedy".to_owned()).spawn(task));
        }
        for (at, plan) in self.plan.subscribers.iter().cloned().enumerate() {
            let rng = SimRng::new(seed, RngStream::Subscribers as u64 + at as u64);
            let task = client::subscribe(self.ctx.clone(), at, plan, rng);
            client(format!("subscriber-{at}")).spawn(task);
        }
        for at in 0..self.plan.readers {
            let rng = SimRng::new(seed, RngStream::Readers as u64 + u64::from(at));
            let task = client::read(self.ctx.clone(), self.plan.topics, rng);
            client(format!("reader-{at}")).spawn(task);
        }
        for (topic, topic_plans) in (0..).zip(self.plan.keeping.clone()) {
            if topic_plans != TopicPlan::default() {
                let task = client::configure(self.ctx.clone(), topic, topic_plans);
                client(format!("configuration-{topic}")).spawn(task);
            }
        }
        if let Some(plan) = self.plan.administrator.clone() {
            let rng = SimRng::new(seed, RngStream::Administrator as u64);
            let has_greedy_client = self.plan.greedy.is_some();
            let task =
                client::run_admin(self.ctx.clone(), plan, self.plan.topics, has_greedy_client, rng);
            client("administrator".to_owned()).spawn(task);
        }
        if let Some(memory) = self.memory_client.clone() {
            client("memory".to_owned()).spawn(memory.run(seed, move || vec![node.clone()]));
        }
    }

    fn pressed_node(&self) -> PressedNode {
        PressedNode { address: NODE_ADDRESS.to_owned(), token: None, memory: self.memory.clone() }
    }

    /// Runs the fault phase: injects each fault at its time, and restarts the process if it exits.
    async fn run_faults(&mut self) {
        let faults = self.plan.faults.clone();
        for fault in faults {
            self.run_until(Duration::from_millis(fault.at_ms)).await;
            self.inject(fault.what).await;
        }
        self.run_until(self.plan.chaos()).await;
        // Publishers with long pauses may need more time to store enough for the checks.
        let limit = self.started_at.elapsed() + EXTENSION_MAX;
        while self.lacks_messages() && self.started_at.elapsed() < limit {
            self.run_until(self.started_at.elapsed() + Duration::from_secs(1)).await;
        }
    }

    /// Returns the numbers of messages that the run must store and read.
    fn messages_min(&self) -> (usize, u64) {
        let is_corrupt = (0..self.plan.topics).any(|topic| self.is_corrupt(topic));
        match (is_corrupt, self.plan.is_short()) {
            (true, _) => (0, 0),
            (false, true) => SHORT_MIN,
            (false, false) => (STORED_MIN, SEEN_MIN),
        }
    }

    fn lacks_messages(&self) -> bool {
        let (stored_min, _) = self.messages_min();
        self.ctx.history().stored() < stored_min
    }

    /// Runs until `time`, restarting the process after a short delay whenever it exits.
    async fn run_until(&mut self, time: Duration) {
        while self.started_at.elapsed() < time {
            if let Some(reason) = self.process.take_exit() {
                self.ctx.trace.log_world(&format!("the process exited: {reason}"));
                self.restart(Duration::from_millis(100), false).await;
            }
            let left = time.saturating_sub(self.started_at.elapsed());
            tokio::time::sleep(left.min(Duration::from_millis(50))).await;
        }
    }

    async fn inject(&mut self, action: FaultKind) {
        self.ctx.trace.log_world(&format!("{action:?}"));
        let class = action.class();
        let mut allowed = true;
        let net = madsim::net::NetSim::current();
        let id = self.node.id();
        match action {
            FaultKind::Crash { down_ms } => {
                self.restart(Duration::from_millis(down_ms), false).await
            }
            FaultKind::PowerFailure { down_ms } => {
                self.restart(Duration::from_millis(down_ms), true).await;
            }
            FaultKind::PowerAnswered { repeat, down_ms } => {
                allowed = self.power_off_after_ack(repeat, Duration::from_millis(down_ms)).await;
            }
            FaultKind::Pause { for_ms } => {
                Handle::current().pause(id);
                tokio::time::sleep(Duration::from_millis(for_ms)).await;
                Handle::current().resume(id);
            }
            FaultKind::ClockJump { by_ms } => allowed = self.process.jump_clock(by_ms),
            FaultKind::SyncError => self.disk.lock().fail_next_sync = true,
            FaultKind::NoSpace { for_ms } => {
                self.disk.lock().full = true;
                let disk = self.disk.clone();
                run_after(for_ms, move || disk.lock().full = false);
            }
            FaultKind::Stall { for_ms } => {
                let until = tokio::time::Instant::now() + Duration::from_millis(for_ms);
                self.disk.lock().stalled_until = Some(until);
            }
            FaultKind::BitFlip { pick } => allowed = self.corrupt(Corruption::Bit, pick),
            FaultKind::LostWrite { pick } => allowed = self.corrupt(Corruption::Lost, pick),
            FaultKind::BadSector { pick } => allowed = self.corrupt(Corruption::Sector, pick),
            FaultKind::Misdirect { pick } => allowed = self.corrupt(Corruption::Misdirected, pick),
            FaultKind::Memory { level, for_ms } => {
                allowed = self.memory.press(level, Duration::from_millis(for_ms)).is_some();
            }
            FaultKind::Cut { for_ms } => {
                net.clog_node(id);
                run_after(for_ms, move || madsim::net::NetSim::current().unclog_node(id));
            }
        }
        if allowed {
            *self.outcome.faults.entry(class).or_insert(0) += 1;
            self.ctx.trace.on_fault(class);
        } else {
            self.ctx.trace.log_world("the fault was skipped");
        }
    }

    fn corrupt(&self, kind: Corruption, pick: u64) -> bool {
        self.disk.corrupt(kind, pick, |_| true).is_some()
    }

    /// Cuts the power right after a publish is acknowledged. With `repeat`, stalls the disk and
    /// waits for an acknowledged duplicate instead. Returns whether such an acknowledgement came.
    async fn power_off_after_ack(&mut self, repeat: bool, down: Duration) -> bool {
        if repeat {
            self.disk.lock().stalled_until = Some(tokio::time::Instant::now() + ACK_WAIT_MAX);
        }
        let ack = self.ctx.next_acknowledgement(repeat);
        let acked = tokio::time::timeout(ACK_WAIT_MAX, ack).await.is_ok();
        self.disk.lock().stalled_until = None;
        if acked {
            self.restart(down, true).await;
        }
        acked
    }

    /// Kills the process, with a power failure if `power` is set, and restarts it after `down`.
    async fn restart(&mut self, down: Duration, power: bool) {
        let id: NodeId = self.node.id();
        if power {
            self.net.lose_power(process::ADDRESS.ip());
        }
        Handle::current().kill(id);
        self.disk.crash(power);
        self.process.on_killed();
        self.ctx.add_downtime(down);
        tokio::time::sleep(down).await;
        self.ctx.trace.log_world("the process starts");
        Handle::current().restart(id);
    }

    /// Heals all faults, and measures the time until every topic accepts a message again.
    async fn heal(&mut self) {
        self.ctx.trace.log_world("all faults are healed");
        self.outcome.operations = self.ctx.history().operations();
        self.disk.heal();
        self.memory.heal();
        self.memory_client.iter().for_each(MemoryClient::stop);
        self.object_store.iter().for_each(SimObjectStore::heal);
        madsim::net::NetSim::current().unclog_node(self.node.id());
        self.run_until(self.started_at.elapsed() + Duration::from_millis(200)).await;
        self.ctx.set_phase(RunPhase::Drain);
        let healed = tokio::time::Instant::now();
        // Time spent probing corrupt topics, which need not accept messages again.
        let mut unwritable = Duration::ZERO;
        for topic in 0..self.plan.topics {
            let ctx = self.ctx.clone();
            let probe = async move { client::probe(&ctx, topic, WRITABLE_LIMIT).await };
            let probing = tokio::time::Instant::now();
            let writable = self.verifier.spawn(probe).await.expect("the verifier is not killed");
            if writable {
                self.outcome.writable_after = healed.elapsed() - unwritable;
            } else if self.is_corrupt(topic) {
                unwritable += probing.elapsed();
            } else {
                let detail = format!("topic {topic} accepted no message within {WRITABLE_LIMIT:?}");
                self.ctx.findings.violated("WritableWithin", detail);
            }
        }
    }

    async fn finish(mut self) -> Outcome {
        // Dropping the runtime does not free what a task holds; killing its node does.
        for machine in [&[self.node.id(), self.verifier.id()], &self.clients[..]].concat() {
            Handle::current().kill(machine);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
        let history = self.ctx.history();
        self.outcome.stored = history.stored();
        self.outcome.seen = history.seen;
        self.outcome.acknowledged = history.acknowledged;
        self.outcome.activity = history.activity.clone();
        self.memory.audit();
        if let Some(client) = &self.memory_client {
            self.outcome.activity.extend(client.counts(std::slice::from_ref(&self.memory), &[]));
        }
        self.outcome.starts = self.process.starts().load(Ordering::Relaxed);
        self.outcome.simulated = self.started_at.elapsed();
        let stored = self.outcome.stored;
        let seen = self.outcome.seen;
        let (stored_min, seen_min) = self.messages_min();
        if stored < stored_min || seen < seen_min {
            self.outcome.vacuous = Some(format!("{stored} messages stored, {seen} seen"));
        }
        drop(history);
        self.outcome
    }
}

/// Calls `action` after `for_ms`, unless the run has ended.
fn run_after(for_ms: u64, action: impl FnOnce() + Send + 'static) {
    tokio::spawn(async move {
        tokio::time::sleep(Duration::from_millis(for_ms)).await;
        action();
    });
}
