//! The partitions world: replicated partitions with their controller, repair and tiering.
//!
//! Each node is one production `Control` and one `Shard`, stepped by a plain event queue. There is
//! no runtime, driver or front end, and Raft, the network and the object store are models. A run
//! is therefore far cheaper than one of whole nodes. It has their disks, observer and checkers.
//!
//! [`World::run`] lets clients and faults overlap, heals everything, and makes the final checks.

pub(crate) mod ageing;
mod archive;
mod clients;
mod faults;
mod final_checks;
mod lanes;
mod member;
mod metadata;
mod network;
mod node;
mod plan;
mod plan_ranges;
mod tasks;
mod variations;
mod writers;

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::broker::request::Response;
use sprawl_core::cluster::metadata::FEATURE_LEVEL;
use sprawl_core::ids::RequestId;
use tokio::sync::oneshot;

use archive::ArchiveModel;
use clients::{Clients, Operation};
use faults::{Damage, Recovery};
use lanes::Lanes;
use metadata::{MetadataLog, Proposal};
use network::Network;
use node::{Node, NodeInput};
pub(super) use node::{clocks, read_now, scan, succeed};
use plan::FaultKind;
pub(crate) use plan::{CONDITIONS, NODES_MIN, PartitionsPlan};
use tasks::{Executor, TaskRequests};
pub(crate) use tasks::{TASK_PARTS, TaskWorld};

use super::Outcome;
use super::aimed::Strike;
use super::observer::ClusterObserver;
use super::replicas::ReplicaChecker;
use crate::invariants::Findings;
use crate::plan::SimRng;
use crate::time::set_elapsed;
use crate::trace::RunOptions;
use crate::until::StopCondition;

/// The RNG stream of a run. Its plan has stream 0.
const RUN_STREAM: u64 = 1;
/// The interval of the checks that read all replicas.
const INSPECTION_INTERVAL: Duration = Duration::from_millis(500);

/// Runs a plan on this thread, including the final checks.
pub(crate) fn run(plan: &PartitionsPlan, options: RunOptions) -> Outcome {
    set_elapsed(Duration::ZERO);
    plan.limits.install();
    let (event_log, findings) = options.observers();
    let observer = ClusterObserver::new(findings.clone(), event_log, options.timeline);
    let mut world =
        World::new(plan.clone(), findings.clone(), observer, options.until, FEATURE_LEVEL);
    crate::panics::catch(&findings, || world.run());
    world.into_outcome()
}

/// Something that happens at a point in simulated time.
enum Event {
    /// An input reaches a process, unless that has ended.
    Input {
        to: Address,
        input: NodeInput,
    },
    /// A proposal reaches a quorum of the metadata log, or fails to.
    Proposal(Proposal),
    RaftHeartbeat,
    /// A client begins an operation.
    ClientTurn,
    Send(Operation),
    Response(RequestId, Response),
    Fault(FaultKind),
    Strike(Strike),
    Recover(Recovery),
    Inspect,
    /// The sleep of a client of a task world ends.
    Alarm(oneshot::Sender<()>),
}

/// One process of a machine.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Address {
    machine: usize,
    start: u64,
}

struct World {
    plan: PartitionsPlan,
    rng: SimRng,
    now: Duration,
    /// The coming events, by their time and then in the order in which they were scheduled.
    events: BTreeMap<(Duration, u64), Box<Event>>,
    /// The source of the numbers of events, calls and requests.
    last_number: u64,
    nodes: Vec<Node>,
    network: Network,
    metadata: MetadataLog,
    archive: ArchiveModel,
    clients: Clients,
    lanes: Lanes,
    /// The clients of a task world, until they have made their final checks.
    workload: Option<Executor>,
    task_requests: TaskRequests,
    /// The work of the node, in the ageing world.
    meter: Option<ageing::Meter>,
    damage: Vec<Damage>,
    is_healed: bool,
    observer: ClusterObserver,
    replicas: ReplicaChecker,
    findings: Findings,
    until: StopCondition,
    outcome: Outcome,
}

impl World {
    fn new(
        plan: PartitionsPlan,
        findings: Findings,
        observer: ClusterObserver,
        until: StopCondition,
        level: u32,
    ) -> Self {
        if plan.subscribes {
            plan.topic_names().into_iter().for_each(|name| findings.lock().watched.watch(name));
        }
        let node = |machine| Node::new(machine, level, plan.seed, &findings);
        let nodes: Vec<Node> = (0..plan.nodes).map(node).collect();
        Self {
            rng: SimRng::new(plan.seed, RUN_STREAM),
            now: Duration::ZERO,
            events: BTreeMap::new(),
            last_number: 0,
            network: Network::new(plan.nodes),
            metadata: MetadataLog::bootstrap(&plan, &nodes, &findings),
            archive: ArchiveModel::new(plan.archive.is_some(), findings.clone()),
            clients: Clients::new(&plan),
            lanes: Lanes::new(plan.seed),
            workload: None,
            task_requests: TaskRequests::default(),
            meter: None,
            damage: Vec::new(),
            is_healed: false,
            replicas: ReplicaChecker::new(findings.clone(), observer.clone()),
            outcome: Outcome::default(),
            nodes,
            plan,
            observer,
            findings,
            until,
        }
    }

    /// Returns `None` if the run ends early.
    fn run(&mut self) -> Option<()> {
        for machine in 0..self.nodes.len() {
            self.nodes[machine].applied = self.metadata.len();
            self.start(machine);
        }
        self.schedule(Duration::ZERO, Event::RaftHeartbeat);
        if let Some(tasks) = self.plan.tasks.clone() {
            self.start_workload(tasks);
        } else {
            self.schedule(Duration::ZERO, Event::ClientTurn);
            self.schedule(Duration::ZERO, Event::Inspect);
        }
        for fault in self.plan.faults.clone() {
            self.schedule(Duration::from_millis(fault.at_ms), Event::Fault(fault.what));
        }
        self.observer.arm_marks(&self.plan.aimed);
        let last_fault_ms = self.plan.faults.iter().map(|fault| fault.at_ms).max().unwrap_or(0);
        self.advance(Duration::from_millis(self.plan.chaos_ms.max(last_fault_ms)))?;
        self.heal();
        if self.plan.tasks.is_some() { self.finish_workload() } else { self.final_checks() }
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn schedule(&mut self, after: Duration, event: Event) {
        let number = self.next_number();
        self.events.insert((self.now + after, number), Box::new(event));
    }

    /// Handles the events and timers of the coming `duration`. Returns `None` if the run must stop.
    fn advance(&mut self, duration: Duration) -> Option<()> {
        let end = self.now + duration;
        while !self.until.holds(&self.findings) {
            let timers = self.nodes.iter().filter_map(|node| Some((node.wake_at()?, node.machine)));
            let timer = timers.min();
            let event_at = self.events.first_key_value().map_or(Duration::MAX, |((at, _), _)| *at);
            let next_at = timer.map_or(event_at, |(at, _)| at.min(event_at));
            self.now = next_at.clamp(self.now, end);
            set_elapsed(self.now);
            if next_at > end {
                return Some(());
            }
            if let Some((_, machine)) = timer.filter(|(at, _)| *at < event_at) {
                self.wake(machine);
            } else if let Some((_, event)) = self.events.pop_first() {
                self.handle(*event);
            }
            self.poll_workload();
            for strike in self.observer.take_strikes() {
                self.schedule(Duration::from_millis(strike.fault.after_ms), Event::Strike(strike));
            }
        }
        None
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Input { to, input } => self.deliver(to, input),
            Event::Proposal(proposal) => self.decide(proposal),
            Event::RaftHeartbeat => self.on_raft_heartbeat(),
            Event::ClientTurn => self.on_client_turn(),
            Event::Send(operation) => self.send_request(operation),
            Event::Response(id, response) if !self.clients.pending.contains_key(&id) => {
                self.route_response(id, response);
            }
            Event::Response(id, response) => self.on_response(id, response),
            Event::Alarm(sleeper) => _ = sleeper.send(()),
            Event::Fault(fault) => self.inject(&fault),
            Event::Strike(strike) => self.strike(&strike),
            Event::Recover(recovery) => self.recover(recovery),
            Event::Inspect => {
                self.inspect_replicas();
                self.schedule(INSPECTION_INTERVAL, Event::Inspect);
            }
        }
    }

    /// Checks CommittedPrefixAgrees, InSyncHoldsCommitted and LastCopyIsKept.
    fn inspect_replicas(&mut self) {
        for node in &self.nodes {
            if let Some(process) = &node.process {
                self.replicas.on_status(node.machine, &[process.shard.status()]);
                self.replicas.record_entries(node.machine, &node.disk);
            }
        }
        for node in &self.nodes {
            self.replicas.check_disk(node.machine, node.id, &node.disk);
        }
        self.check_last_copies();
    }

    fn into_outcome(self) -> Outcome {
        let (chain, events) = self.observer.chain();
        let history = &self.clients.history;
        Outcome {
            violations: self.findings.violations(),
            chain,
            events,
            simulated: self.now,
            nodes: self.nodes.len() as u64,
            messages: (history.stored.len() as u64, history.outcomes.read, 0),
            has_faults: !self.plan.faults.is_empty(),
            marks: self.observer.marks(),
            ..self.outcome
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worlds::on_new_thread;

    #[test]
    fn run_without_faults_reads_back_its_messages_and_repeats_exactly() {
        let plan = PartitionsPlan::of_seed(1, None, true);
        let [first, second] = [(); 2].map(|()| on_new_thread(|| run(&plan, RunOptions::quiet())));
        assert_eq!(first.violations, BTreeMap::new());
        let (stored, read_back, _) = first.messages;
        assert!(stored > 20 && stored == read_back, "{stored} stored, {read_back} read back");
        assert_eq!(first.chain, second.chain);
    }

    #[test]
    fn lanes_store_further_messages_once() {
        let [without, with] = [false, true].map(|has_lanes| {
            let mut plan = PartitionsPlan::of_seed(1, None, true);
            plan.has_lanes = has_lanes;
            on_new_thread(|| run(&plan, RunOptions::quiet()))
        });
        assert_eq!(with.violations, BTreeMap::new());
        let (stored, read_back, _) = with.messages;
        assert!(stored > without.messages.0 && stored == read_back, "{stored}, {read_back}");
    }
}
