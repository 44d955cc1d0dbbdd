//! The summary of cluster runs.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{is_over_a_tenth, list_counts, percentile, speed_line, summary_line};
use crate::cli::exit;
use crate::worlds::cluster::{Outcome, classes};

/// Minimum sweep size, in seeds, at which every counted event and fault class must have occurred.
const SEEDS_FOR_ALL: u64 = 100;
/// Minimum number of plans with an added workload, such as `--kafka`, at which each of its events
/// must have occurred.
const SEEDS_FOR_WORKLOAD: u64 = 10;
/// Number of plans with a fault class at which it must have occurred in a sweep of any size, and
/// the same for a class that needs a trigger or room in the fault budget.
const PLANS_FOR_CLASS: u64 = 8;
const PLANS_FOR_UNSURE_CLASS: u64 = 40;

/// Name of the counter of messages that were lost together with all their replicas.
const LOST: &str = "messages lost with all their replicas";
/// Name of the counter of messages that need not be delivered, because the subscription's start
/// position is uncertain.
const EXEMPT: &str = "messages exempt from delivery";
/// Name of the counter of runs with too few deliveries to test subscriptions.
const FEW_DELIVERIES: &str = "runs with few deliveries";
/// Name of the counter of runs in which only the post-recovery checks stored messages, so that
/// faults threatened no data.
const IDLE: &str = "runs with nothing stored before healing";
/// Limit on the 99th percentile of the time until a metadata leader is elected.
const ELECTION_P99_MAX: Duration = Duration::from_secs(2);
/// Limit on the 99th percentile of the time from healing until every topic accepts a message.
const WRITABLE_P99_MAX: Duration = Duration::from_secs(5);

/// The statistics of the cluster runs so far.
#[derive(Default)]
pub(super) struct ClusterSummary {
    seeds: u64,
    /// The number of vacuous runs, and whether any plan has faults.
    vacuous: u64,
    has_faults: bool,
    nodes: u64,
    durations: Vec<Duration>,
    events: u64,
    counts: BTreeMap<&'static str, u64>,
    groups: WorkloadCounts,
    lifecycle: WorkloadCounts,
    security: WorkloadCounts,
    kafka: WorkloadCounts,
    mqtt: WorkloadCounts,
    streams: WorkloadCounts,
    schemas: WorkloadCounts,
    connectors: WorkloadCounts,
    backups: WorkloadCounts,
    recovery: WorkloadCounts,
    memory: WorkloadCounts,
    waits: WorkloadCounts,
    /// The number of runs with two or more added workloads.
    combined: u64,
    faults: BTreeMap<&'static str, u64>,
    faults_rejected: u64,
    /// The number of further plans with each fault class after which it must have occurred.
    plans_left: BTreeMap<&'static str, u64>,
    /// The number of runs that reached each small limit.
    limits_reached: BTreeMap<String, u64>,
    violations: BTreeMap<&'static str, u64>,
    leader_after: Vec<Duration>,
    converged_after: Vec<Duration>,
    writable_after: Vec<Duration>,
    /// Election and write recovery times of runs that healed during an address change. A moved node
    /// first waits for its old address to time out, so only the limits of a single run apply to
    /// these.
    leader_after_move: Vec<Duration>,
    writable_after_move: Vec<Duration>,
    reelected_after: Vec<Duration>,
    served_on_after: Vec<Duration>,
    served_again_after: Vec<Duration>,
    drained_after: Vec<Duration>,
}

/// The events of an optional workload.
#[derive(Default)]
struct WorkloadCounts {
    /// The number of runs with the workload. The corpus has only a few.
    seeds: u64,
    /// The number of runs that count each event. Some events belong to an optional part.
    runs: BTreeMap<&'static str, u64>,
    totals: BTreeMap<&'static str, u64>,
    /// Whether each run draws only some of the events.
    is_drawn: bool,
}

impl WorkloadCounts {
    fn add(&mut self, counts: &[(&'static str, u64)]) {
        self.seeds += u64::from(!counts.is_empty());
        counts.iter().for_each(|&(what, count)| *self.totals.entry(what).or_insert(0) += count);
        counts.iter().for_each(|&(what, _)| *self.runs.entry(what).or_insert(0) += 1);
    }

    fn add_drawn(&mut self, counts: &[(&'static str, u64)]) {
        self.is_drawn = true;
        self.add(counts);
    }

    /// Returns the events that never occurred, although enough seeds ran to expect them.
    fn missing(&self) -> impl Iterator<Item = &'static str> {
        let idle = self.totals.iter().filter(|(_, count)| **count == 0).map(|(what, _)| *what);
        // A part that only some runs have shares their budget of work, so its events are rarer.
        let needed = |runs: u64| match self.is_drawn {
            true => SEEDS_FOR_ALL,
            false => SEEDS_FOR_WORKLOAD * if runs == self.seeds { 1 } else { 4 },
        };
        idle.filter(move |what| self.runs[what] >= needed(self.runs[what]))
    }
}

impl ClusterSummary {
    pub(super) fn add(&mut self, outcome: &Outcome) {
        self.seeds += 1;
        self.vacuous += u64::from(outcome.is_vacuous());
        self.has_faults |= outcome.has_faults;
        self.nodes += outcome.nodes;
        self.durations.push(outcome.simulated);
        self.events += outcome.events;
        self.faults_rejected += outcome.faults_rejected;
        let (elected, writable) = match outcome.healed_while_moving {
            true => (&mut self.leader_after_move, &mut self.writable_after_move),
            false => (&mut self.leader_after, &mut self.writable_after),
        };
        elected.push(outcome.leader_after);
        writable.push(outcome.writable_after);
        self.converged_after.push(outcome.converged_after);
        self.reelected_after.extend(outcome.reelected_after);
        self.served_on_after.extend(outcome.served_on_after);
        self.served_again_after.extend(outcome.served_again_after);
        let raft = &outcome.raft;
        let subscribers = &outcome.subscribers;
        self.drained_after.extend(outcome.drained_after);
        for (what, count) in [
            ("changes committed", outcome.changes_committed),
            ("changes with unknown outcome", outcome.changes_unknown),
            ("elections", raft.elections),
            ("entries committed", raft.commits),
            ("messages stored", outcome.messages.0),
            ("messages stored before healing", outcome.stored_before_healing),
            (IDLE, u64::from(outcome.stored_before_healing == 0)),
            ("messages read during the run", outcome.observed),
            ("messages read back", outcome.messages.1),
            ("messages removed", outcome.removed),
            ("acknowledged early and lost", outcome.lost_unsynced),
            ("replica snapshots installed", outcome.snapshots_installed),
            ("partitions restored", outcome.restored),
            ("replicas moved", outcome.moved.0),
            ("leaderships moved", outcome.moved.1),
            ("ISR joins while backfilling", outcome.moved.2),
            (LOST, outcome.messages.2),
            ("subscriptions created", subscribers.created),
            ("messages delivered", subscribers.delivered),
            ("redeliveries", subscribers.redelivered),
            ("deliveries acknowledged", subscribers.acked),
            ("deliveries nacked", subscribers.nacked),
            ("dead letters", subscribers.dead_lettered),
            (EXEMPT, subscribers.exempt),
            (FEW_DELIVERIES, subscribers.vacuous),
            ("Raft logs truncated", raft.truncations),
            ("membership changes", raft.membership_changes),
            ("purges", raft.purges),
            ("Raft snapshots installed", raft.snapshots_installed),
            ("starts", raft.starts),
            ("views compared", outcome.compared),
            ("votes for others", raft.votes),
        ] {
            *self.counts.entry(what).or_insert(0) += count;
        }
        for &(what, count) in &outcome.features {
            *self.counts.entry(what).or_insert(0) += count;
        }
        self.add_features(outcome);
        for (&class, &is_unsure) in &outcome.planned {
            let plans = if is_unsure { PLANS_FOR_UNSURE_CLASS } else { PLANS_FOR_CLASS };
            let left = self.plans_left.entry(class).or_insert(plans);
            *left = left.saturating_sub(1);
        }
        for (&class, count) in &outcome.faults {
            *self.faults.entry(class).or_insert(0) += count;
        }
        for &invariant in outcome.violations.keys() {
            *self.violations.entry(invariant).or_insert(0) += 1;
        }
    }

    fn add_features(&mut self, outcome: &Outcome) {
        self.groups.add(&outcome.groups);
        self.lifecycle.add(&outcome.lifecycle);
        self.security.add(&outcome.security);
        self.kafka.add(&outcome.kafka);
        self.mqtt.add(&outcome.mqtt);
        self.streams.add(&outcome.streams);
        for limit in &outcome.limits_reached {
            *self.limits_reached.entry(limit.clone()).or_insert(0) += 1;
        }
        self.connectors.add(&outcome.connectors);
        self.schemas.add(&outcome.schemas);
        self.backups.add(&outcome.backups);
        self.recovery.add_drawn(&outcome.recovery);
        self.memory.add(&outcome.memory);
        self.waits.add(&outcome.waits);
        self.combined += u64::from(outcome.workloads >= 2);
    }

    fn workloads(&self) -> [(&'static str, &WorkloadCounts); 12] {
        let Self { groups, security, kafka, mqtt, streams, schemas, .. } = self;
        [
            ("groups", groups),
            ("lifecycle", &self.lifecycle),
            ("security", security),
            ("kafka", kafka),
            ("mqtt", mqtt),
            ("streams", streams),
            ("schemas", schemas),
            ("connectors", &self.connectors),
            ("backups", &self.backups),
            ("recovery", &self.recovery),
            ("memory", &self.memory),
            ("timed waits", &self.waits),
        ]
    }

    /// Returns the events and fault classes that never occurred, if enough seeds ran to expect them
    /// all.
    fn missing(&self) -> Vec<&'static str> {
        if !self.has_faults {
            return Vec::new();
        }
        let idle = self.workloads().into_iter().flat_map(|(_, workload)| workload.missing());
        if self.seeds < SEEDS_FOR_ALL {
            let is_due = |class: &&'static str| self.plans_left.get(class) == Some(&0);
            return idle.chain(self.never_injected().filter(is_due)).collect();
        }
        // These counts may be zero.
        let optional = [LOST, EXEMPT, FEW_DELIVERIES, IDLE];
        let required = self.counts.iter().filter(|(what, _)| !optional.contains(what));
        let never = required.filter(|(_, count)| **count == 0).map(|(what, _)| *what);
        never.chain(idle).chain(self.never_injected()).collect()
    }

    fn never_injected(&self) -> impl Iterator<Item = &'static str> {
        classes().into_iter().filter(|class| self.faults.get(class).is_none_or(|count| *count == 0))
    }

    /// The kinds of uninformative runs that make up more than a tenth of all runs.
    fn too_frequent(&self) -> Vec<&'static str> {
        let too_many = |count: &u64| is_over_a_tenth(*count, self.seeds);
        [FEW_DELIVERIES, IDLE]
            .into_iter()
            .filter(|kind| self.counts.get(kind).is_some_and(too_many))
            .collect()
    }

    pub(super) fn seeds(&self) -> u64 {
        self.seeds
    }

    pub(super) fn print(&mut self, elapsed: Option<Duration>) {
        println!("{}", summary_line(self.seeds, elapsed));
        self.durations.sort();
        let [min, median] = [0, 50].map(|percent| percentile(&self.durations, percent));
        let speed = speed_line(self.durations.iter().sum(), elapsed);
        println!("{speed}; per run: median {median:.1?}, min {min:.1?}");
        println!("events: {}, nodes: {}", self.events, self.nodes);
        println!("runs that combine workloads: {}", self.combined);
        println!("per seed: {}", self.averages());
        println!("total: {}", list_counts(&self.counts));
        for (name, workload) in self.workloads() {
            if workload.seeds > 0 {
                println!("{name}: {}", list_counts(&workload.totals));
            }
        }
        if !self.limits_reached.is_empty() {
            let runs = self.limits_reached.iter().map(|(limit, runs)| format!("{limit} {runs}"));
            println!("runs that reached a small limit: {}", Vec::from_iter(runs).join(", "));
        }
        println!(
            "faults: {}; rejected by the fault budget: {}",
            list_counts(&self.faults),
            self.faults_rejected
        );
        for (what, all) in [
            ("leader elected after healing", &mut self.leader_after),
            ("converged after healing", &mut self.converged_after),
            ("writable after healing", &mut self.writable_after),
            ("leader elected after healing during an address change", &mut self.leader_after_move),
            ("writable after healing during an address change", &mut self.writable_after_move),
            ("leader elected after a leader crash", &mut self.reelected_after),
            ("writable after a controlled shutdown", &mut self.served_on_after),
            ("writable after losing a third of the nodes", &mut self.served_again_after),
            ("drained at the end", &mut self.drained_after),
        ] {
            all.sort();
            let p50 = percentile(all, 50);
            let p99 = percentile(all, 99);
            let max = percentile(all, 100);
            println!("{what}: p50 {p50:.2?}, p99 {p99:.2?}, max {max:.2?}");
        }
        for (invariant, limit) in self.exceeded_limits() {
            println!("{invariant}: p99 exceeds {limit:?}");
        }
        for what in self.missing() {
            println!("vacuous: never occurred in any seed: {what}");
        }
        if self.has_faults && (2..SEEDS_FOR_ALL).contains(&self.seeds) {
            println!("fault classes that did not occur: {}", self.never_injected().count());
        }
        for kind in self.too_frequent() {
            println!("vacuous: more than 10 % are {kind}");
        }
        println!("vacuous: {}", self.vacuous);
        println!("violated: {}", list_counts(&self.violations));
    }

    /// Formats the averages per run.
    fn averages(&self) -> String {
        let count = |what| self.counts.get(what).copied().unwrap_or(0);
        let faults = self.faults.values().sum();
        let all = [
            (self.nodes, "nodes"),
            (self.events, "events"),
            (count("messages stored"), "messages stored"),
            (count("messages delivered"), "delivered"),
            (count("deliveries acknowledged"), "acknowledged by subscribers"),
            (faults, "faults"),
            (count("elections"), "elections"),
            (count("leaderships moved"), "partition leader changes"),
        ];
        let each = |(all, what)| format!("{:.1} {what}", all as f64 / self.seeds.max(1) as f64);
        all.map(each).join(", ")
    }

    /// Returns the invariants whose 99th percentile exceeds its limit, with that limit.
    fn exceeded_limits(&self) -> BTreeMap<&'static str, Duration> {
        let limits = [
            ("LeaderWithin", ELECTION_P99_MAX, &self.leader_after),
            ("LeaderWithin", ELECTION_P99_MAX, &self.reelected_after),
            ("WritableWithin", WRITABLE_P99_MAX, &self.writable_after),
        ];
        // Up to 100 runs, that is the second slowest. A single run has only its own limits.
        let late = limits
            .into_iter()
            .filter(|(_, limit, sorted)| sorted.len() > 1 && percentile(sorted, 99) > *limit);
        late.map(|(invariant, limit, _)| (invariant, limit)).collect()
    }

    pub(super) fn exit_code(&self) -> u8 {
        match exit::of_violations(self.violations.keys().copied()) {
            0 if !self.exceeded_limits().is_empty() => exit::LIVENESS,
            0 if self.vacuous > 0
                || !self.too_frequent().is_empty()
                || !self.missing().is_empty() =>
            {
                exit::COVERAGE
            }
            code => code,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the exit code of 100 passing runs, after applying `change` to the first `changed` of
    /// them.
    fn exit_code_with(changed: u64, change: impl Fn(&mut Outcome)) -> u8 {
        let mut summary = ClusterSummary::default();
        for seed in 0..100 {
            let message_counts = (100, 100, 0);
            let mut outcome = Outcome {
                writable_after: WRITABLE_P99_MAX,
                messages: message_counts,
                stored_before_healing: 50,
                ..Outcome::default()
            };
            if seed < changed {
                change(&mut outcome);
            }
            summary.add(&outcome);
        }
        summary.print(None);
        summary.exit_code()
    }

    #[test]
    fn one_slow_recovery_in_100_passes_and_two_fail() {
        let late = |outcome: &mut Outcome| outcome.writable_after += Duration::from_millis(1);
        assert_eq!([exit_code_with(1, late), exit_code_with(2, late)], [0, exit::LIVENESS]);
    }

    #[test]
    fn address_changes_exempt_only_their_own_runs() {
        let late = |outcome: &mut Outcome| outcome.writable_after += Duration::from_millis(1);
        let moving = |outcome: &mut Outcome| {
            outcome.healed_while_moving = true;
            late(outcome);
        };
        assert_eq!([exit_code_with(10, moving), exit_code_with(10, late)], [0, exit::LIVENESS]);
    }

    #[test]
    fn small_sweep_misses_a_class_that_is_often_planned_and_never_strikes() {
        let planned = [("crash", false), ("wipe", true)].into();
        let outcome = Outcome { has_faults: true, planned, ..Outcome::default() };
        let mut summary = ClusterSummary::default();
        (1..PLANS_FOR_CLASS).for_each(|_| summary.add(&outcome));
        assert_eq!(summary.missing(), [""; 0]);
        summary.add(&outcome);
        assert_eq!(summary.missing(), ["crash"]);
    }

    #[test]
    fn vacuous_runs_fail() {
        let few_deliveries = |outcome: &mut Outcome| outcome.subscribers.vacuous = 1;
        assert_eq!(
            [exit_code_with(10, few_deliveries), exit_code_with(11, few_deliveries)],
            [0, exit::COVERAGE]
        );
        let idle = |outcome: &mut Outcome| outcome.stored_before_healing = 0;
        assert_eq!([exit_code_with(10, idle), exit_code_with(11, idle)], [0, exit::COVERAGE]);
        assert_eq!(exit_code_with(1, |outcome| outcome.messages.1 = 0), exit::COVERAGE);
        assert_eq!(
            exit_code_with(1, |outcome| outcome.has_faults = true),
            exit::COVERAGE,
            "no fault was injected"
        );
    }
}
