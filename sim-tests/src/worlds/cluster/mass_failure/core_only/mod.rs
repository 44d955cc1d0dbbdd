//! The mass failure of a cluster that is too large for whole nodes.
//!
//! Each node is one production `Gossip`, `Control` and `Shard`. Raft, the links, the disks and CPU
//! time are models. Unlike the partitions world, this one does nothing per step that grows with the
//! cluster, so it has no observer of steps: the clients and the disks make its checks.

mod clients;
mod effects;
mod metadata;
mod network;
mod node;
mod phases;

use std::collections::BTreeMap;
use std::hash::{Hash as _, Hasher as _};
use std::time::Duration;

use sprawl_core::broker::request::Response;
use sprawl_core::digest::Digest;
use sprawl_core::ids::RequestId;

use clients::Clients;
use metadata::{MetadataLog, Proposal};
use network::Network;
use node::{Address, Input, Node, Thread};

use super::{MassFailurePlan, MassFailureStats};
use crate::invariants::Findings;
use crate::plan::SimRng;
use crate::time::set_elapsed;
use crate::trace::RunOptions;
use crate::until::StopCondition;
use crate::worlds::cluster::Outcome;
use crate::worlds::cluster::observer::ClusterObserver;

/// The RNG stream of a run.
const RUN_STREAM: u64 = 54_000;
/// The CPU time of one unit of work: an input, an effect, a replication message, or one partition
/// of a metadata change or a log end query.
const UNIT_TIME: Duration = Duration::from_micros(5);

/// Runs a plan on this thread, including the final checks.
pub(crate) fn run(plan: &MassFailurePlan, options: RunOptions) -> (Outcome, MassFailureStats) {
    set_elapsed(Duration::ZERO);
    let (event_log, findings) = options.observers();
    let observer = ClusterObserver::new(findings.clone(), event_log, options.timeline);
    let mut world = World::new(plan, findings.clone(), observer, options.until);
    let mut stats = MassFailureStats::default();
    crate::panics::catch(&findings, || world.run(&mut stats));
    let outcome = Outcome {
        violations: findings.violations(),
        chain: world.chain.finish(),
        events: world.last_number,
        simulated: world.now,
        nodes: world.nodes.len() as u64,
        messages: (world.clients.acknowledged(), world.clients.read_back, world.clients.lost),
        has_faults: true,
        ..Outcome::default()
    };
    (outcome, stats)
}

/// Something that happens at a point in simulated time.
enum Event {
    /// An input reaches a process, unless that has ended.
    Arrive(Address, Input),
    /// A thread handles its inputs and timers.
    Run(Address, Thread),
    /// A machine's process ends, if it has one, and the next one starts.
    Restart(usize),
    RaftHeartbeat,
    Propose(Proposal),
    /// A quorum has stored the oldest `count` proposals.
    Commit {
        term: u64,
        count: usize,
    },
    /// The client of a partition sends its request.
    Attempt(usize),
    Response(RequestId, Response),
}

struct World {
    plan: MassFailurePlan,
    rng: SimRng,
    now: Duration,
    /// The CPU time that the current event has taken so far. It delays all that the event causes.
    worked: Duration,
    /// The number of cores that share that work.
    cores: u32,
    /// The coming events, by their time and then in the order in which they were scheduled.
    events: BTreeMap<(Duration, u64), Box<Event>>,
    /// The source of the numbers of events, calls and requests.
    last_number: u64,
    /// The hash of the times and numbers of all events so far.
    chain: Digest,
    nodes: Vec<Node>,
    network: Network,
    metadata: MetadataLog,
    clients: Clients,
    observer: ClusterObserver,
    findings: Findings,
    until: StopCondition,
}

impl World {
    fn new(
        plan: &MassFailurePlan,
        findings: Findings,
        observer: ClusterObserver,
        until: StopCondition,
    ) -> Self {
        let count = plan.cluster.starts_ms.len();
        let mut rng = SimRng::new(plan.cluster.seed, RUN_STREAM);
        let nodes: Vec<Node> =
            (0..count).map(|machine| Node::new(machine, plan, &mut rng, &findings)).collect();
        Self {
            plan: plan.clone(),
            rng,
            now: Duration::ZERO,
            worked: Duration::ZERO,
            cores: 1,
            events: BTreeMap::new(),
            last_number: 0,
            chain: Digest::default(),
            network: Network::new(&nodes),
            metadata: MetadataLog::bootstrap(&nodes, plan.copysets_per_node, &findings),
            clients: Clients::new(plan.partitions),
            nodes,
            observer,
            findings,
            until,
        }
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn work(&mut self, units: usize) {
        self.worked += UNIT_TIME * units as u32 / self.cores;
    }

    /// Returns the time that the work on the current event has reached.
    fn present(&self) -> Duration {
        self.now + self.worked
    }

    fn schedule(&mut self, after: Duration, event: Event) {
        self.schedule_at(self.present() + after, event);
    }

    fn schedule_at(&mut self, at: Duration, event: Event) {
        assert!(at >= self.now, "no event is in the past");
        let number = self.next_number();
        self.events.insert((at, number), Box::new(event));
    }

    /// Handles the events of the coming `duration`. Returns `None` if the run must stop.
    fn advance(&mut self, duration: Duration) -> Option<()> {
        let end = self.now + duration;
        while let Some(next) = self.events.first_entry().filter(|next| next.key().0 <= end) {
            let (key, event) = next.remove_entry();
            key.hash(&mut self.chain);
            self.now = key.0;
            set_elapsed(self.now);
            self.handle(*event);
            self.worked = Duration::ZERO;
        }
        self.now = end;
        set_elapsed(end);
        if self.until.holds(&self.findings) { None } else { Some(()) }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Arrive(to, input) => self.enqueue(to, input),
            Event::Run(address, thread) => self.run_thread(address, thread),
            Event::Restart(machine) => {
                self.stop(machine);
                self.start(machine);
            }
            Event::RaftHeartbeat => self.on_raft_heartbeat(),
            Event::Propose(proposal) => self.on_proposal(proposal),
            Event::Commit { term, count } => self.commit(term, count),
            Event::Attempt(client) => self.attempt(client),
            Event::Response(id, response) => self.on_response(id, response),
        }
    }
}

#[cfg(test)]
mod tests {
    use sprawl_core::cluster::risk::Failure;

    use super::*;
    use crate::worlds::cluster::Scenario;
    use crate::worlds::on_new_thread;

    #[test]
    fn run_reads_back_its_messages_and_repeats_exactly() {
        let plan = MassFailurePlan::of_seed(1, Scenario::Restarts, 6).on_core_only();
        let [first, second] = [(); 2].map(|()| on_new_thread(|| run(&plan, RunOptions::quiet()).0));
        assert_eq!(first.violations, BTreeMap::new());
        let (stored, read_back, _) = first.messages;
        assert!(stored >= 120 && stored == read_back, "{stored} stored, {read_back} read back");
        assert_eq!(first.chain, second.chain);
    }

    #[test]
    fn partitions_with_one_survivor_resume_together_and_lost_ones_refuse_reads() {
        // Without copysets, every three nodes share partitions, and each survivor has to send about
        // 130 snapshots.
        let plan = MassFailurePlan::of_seed(1, Scenario::AtRandom, 9);
        let plan = MassFailurePlan { min_in_sync: None, copysets_per_node: Some(0), ..plan };
        let plan = MassFailurePlan { partitions: 3_600, ..plan }.on_core_only();
        let (outcome, _) = on_new_thread(|| run(&plan, RunOptions::quiet()));
        assert_eq!(outcome.violations, BTreeMap::new());
        let (stored, read_back, lost) = outcome.messages;
        assert!(lost > 0 && stored == read_back + lost, "{:?}", outcome.messages);
    }

    #[test]
    fn failure_meets_copysets_and_coordinators_that_outlive_a_third() {
        let plan = MassFailurePlan::of_seed(1, Scenario::ByZone, 9).on_core_only();
        let (outcome, stats) = on_new_thread(|| run(&plan, RunOptions::quiet()));
        assert_eq!(outcome.violations, BTreeMap::new());
        let risk = stats.placement.expect("the run reached its failure").risk(Failure::Third);
        assert!(risk.any_partition_lost <= 0.08 && risk.any_coordinator_lost <= 0.0, "{risk:?}");
    }

    #[cfg(zoo)]
    #[test]
    fn few_coordinator_replicas_and_a_late_repair_are_caught() {
        let plan = MassFailurePlan::of_seed(1, Scenario::AtRandom, 9).on_core_only();
        let plan = MassFailurePlan { min_in_sync: Some(1), copysets_per_node: Some(0), ..plan };
        for (bug, expected) in [
            (None, None),
            (Some("coordinators-keep-three-replicas"), Some("CoordinatorsHaveFiveReplicas")),
            (Some("last-copy-waits"), Some("LastCopyIsRepaired")),
        ] {
            let (outcome, _) = on_new_thread(|| {
                sprawl_core::zoo::plant_named(bug);
                run(&plan, RunOptions::quiet())
            });
            assert_eq!(outcome.violations.keys().next().copied(), expected, "{bug:?}");
        }
    }
}
