//! The summary of cluster runs.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{pace, quantile, summary};
use crate::cli::exit;
use crate::worlds::cluster::{Outcome, classes};

/// Number of seeds from which every counted event and fault class must occur.
const SEEDS_FOR_ALL: u64 = 100;

/// Counts messages that were lost together with all their replicas.
const LOST: &str = "messages lost with all their replicas";
/// Counts messages that need not be delivered, because the subscription's start position is
/// uncertain.
const EXCUSED: &str = "messages exempt from delivery";
/// Counts runs with too few deliveries to test subscriptions.
const MEAGRE: &str = "runs with few deliveries";
/// Runs in which only the post-recovery checks stored messages, so that faults threatened no data.
const IDLE: &str = "runs with nothing stored before healing";
/// Limit on the 99th percentile of the time until a metadata leader is elected.
const LED_P99_MAX: Duration = Duration::from_secs(2);
/// Limit on the 99th percentile of the time from healing until every topic accepts a message.
const WRITABLE_P99_MAX: Duration = Duration::from_secs(5);

/// The statistics of the cluster runs so far.
#[derive(Default)]
pub(super) struct Clusters {
    seeds: u64,
    /// The number of vacuous runs, and whether any plan has faults.
    vacuous: u64,
    has_faults: bool,
    nodes: u64,
    lived: Vec<Duration>,
    events: u64,
    counts: BTreeMap<&'static str, u64>,
    faults: BTreeMap<&'static str, u64>,
    forbidden: u64,
    violations: BTreeMap<&'static str, u64>,
    led_after: Vec<Duration>,
    settled_after: Vec<Duration>,
    writable_after: Vec<Duration>,
    /// Election and write recovery times of runs that healed during an address change. A moved node
    /// first waits for its old address to time out, so only the limits of a single run apply to
    /// these.
    led_after_move: Vec<Duration>,
    writable_after_move: Vec<Duration>,
    led_again_after: Vec<Duration>,
    served_on_after: Vec<Duration>,
    served_again_after: Vec<Duration>,
    drained_after: Vec<Duration>,
}

impl Clusters {
    pub(super) fn add(&mut self, outcome: &Outcome) {
        self.seeds += 1;
        self.vacuous += u64::from(outcome.is_vacuous());
        self.has_faults |= outcome.has_faults;
        self.nodes += outcome.nodes;
        self.lived.push(outcome.simulated);
        self.events += outcome.events;
        self.forbidden += outcome.forbidden;
        let (led, writable) = match outcome.healed_while_moving {
            true => (&mut self.led_after_move, &mut self.writable_after_move),
            false => (&mut self.led_after, &mut self.writable_after),
        };
        led.push(outcome.led_after);
        writable.push(outcome.writable_after);
        self.settled_after.push(outcome.settled_after);
        self.led_again_after.extend(outcome.led_again_after);
        self.served_on_after.extend(outcome.served_on_after);
        self.served_again_after.extend(outcome.served_again_after);
        let (raft, subscribers) = (&outcome.raft, &outcome.subscribers);
        self.drained_after.extend(outcome.drained_after);
        for (what, count) in [
            ("changes committed", outcome.agreed),
            ("changes with unknown outcome", outcome.unknown),
            ("elections", raft.elections),
            ("entries committed", raft.commits),
            ("messages stored", outcome.mail.0),
            ("messages stored before healing", outcome.stored_before_healing),
            (IDLE, u64::from(outcome.stored_before_healing == 0)),
            ("messages read during the run", outcome.observed),
            ("messages read back", outcome.mail.1),
            ("messages removed", outcome.removed),
            ("acknowledged early and lost", outcome.forgotten),
            ("replica snapshots installed", outcome.installed),
            ("partitions restored", outcome.restored),
            ("replicas moved", outcome.moved.0),
            ("leaderships moved", outcome.moved.1),
            ("ISR joins while backfilling", outcome.moved.2),
            (LOST, outcome.mail.2),
            ("subscriptions created", subscribers.made),
            ("messages delivered", subscribers.delivered),
            ("redeliveries", subscribers.repeated),
            ("deliveries acknowledged", subscribers.acked),
            ("deliveries nacked", subscribers.given_back),
            ("dead letters", subscribers.buried),
            (EXCUSED, subscribers.excused),
            (MEAGRE, subscribers.meagre),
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
        for &(feature, count) in &outcome.features {
            *self.counts.entry(feature).or_insert(0) += count;
        }
        for (&class, count) in &outcome.faults {
            *self.faults.entry(class).or_insert(0) += count;
        }
        for &invariant in outcome.violations.keys() {
            *self.violations.entry(invariant).or_insert(0) += 1;
        }
    }

    /// Returns the events and fault classes that never occurred, if enough seeds ran to expect them
    /// all.
    fn missing(&self) -> Vec<&'static str> {
        if self.seeds < SEEDS_FOR_ALL || !self.has_faults {
            return Vec::new();
        }
        // These counts may be zero.
        let rare = [LOST, EXCUSED, MEAGRE, IDLE];
        let wanted = self.counts.iter().filter(|(what, _)| !rare.contains(what));
        let never = wanted.filter(|(_, count)| **count == 0).map(|(what, _)| *what);
        let not_one = |class: &&'static str| self.faults.get(class).is_none_or(|count| *count == 0);
        never.chain(classes().into_iter().filter(not_one)).collect()
    }

    /// The kinds of uninformative runs that make up more than a tenth of all runs.
    fn too_frequent(&self) -> Vec<&'static str> {
        let too_many = |count: &u64| self.seeds >= SEEDS_FOR_ALL && count * 10 > self.seeds;
        [MEAGRE, IDLE]
            .into_iter()
            .filter(|kind| self.counts.get(kind).is_some_and(too_many))
            .collect()
    }

    pub(super) fn seeds(&self) -> u64 {
        self.seeds
    }

    pub(super) fn print(&mut self, elapsed: Option<Duration>) {
        let list = |of: &BTreeMap<&'static str, u64>| {
            let all: Vec<_> = of.iter().map(|(what, count)| format!("{what} {count}")).collect();
            if all.is_empty() { "none".to_owned() } else { all.join(", ") }
        };
        println!("{}", summary(self.seeds, elapsed));
        self.lived.sort();
        let [least, median] = [0, 50].map(|part| quantile(&self.lived, part));
        let pace = pace(self.lived.iter().sum(), elapsed);
        println!("{pace}; per run: median {median:.1?}, min {least:.1?}");
        println!("events: {}, nodes: {}", self.events, self.nodes);
        println!("per seed: {}", self.each());
        println!("total: {}", list(&self.counts));
        println!("faults: {}; rejected by the fault budget: {}", list(&self.faults), self.forbidden);
        for (what, all) in [
            ("leader elected after healing", &mut self.led_after),
            ("converged after healing", &mut self.settled_after),
            ("writable after healing", &mut self.writable_after),
            ("leader elected after healing during an address change", &mut self.led_after_move),
            ("writable after healing during an address change", &mut self.writable_after_move),
            ("leader elected after a leader crash", &mut self.led_again_after),
            ("writable after a controlled shutdown", &mut self.served_on_after),
            ("writable after losing a third of the nodes", &mut self.served_again_after),
            ("drained at the end", &mut self.drained_after),
        ] {
            all.sort();
            let (p50, p99, max) = (quantile(all, 50), quantile(all, 99), quantile(all, 100));
            println!("{what}: p50 {p50:.2?}, p99 {p99:.2?}, max {max:.2?}");
        }
        for (claim, limit) in self.late() {
            println!("{claim}: p99 exceeds {limit:?}");
        }
        for what in self.missing() {
            println!("vacuous: never occurred in any seed: {what}");
        }
        for kind in self.too_frequent() {
            println!("vacuous: more than 10 % are {kind}");
        }
        println!("vacuous: {}", self.vacuous);
        println!("violated: {}", list(&self.violations));
    }

    /// Formats the averages per run.
    fn each(&self) -> String {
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
    fn late(&self) -> BTreeMap<&'static str, Duration> {
        let leaders_killed = self.led_again_after.len() as u64;
        let claims = [
            ("LeaderWithin", LED_P99_MAX, &self.led_after, self.seeds),
            ("LeaderWithin", LED_P99_MAX, &self.led_again_after, leaders_killed),
            ("WritableWithin", WRITABLE_P99_MAX, &self.writable_after, self.seeds),
        ];
        let late = claims.into_iter().filter(|(_, limit, sorted, runs)| {
            *runs >= SEEDS_FOR_ALL && quantile(sorted, 99) > *limit
        });
        late.map(|(claim, limit, ..)| (claim, limit)).collect()
    }

    pub(super) fn code(&self) -> u8 {
        match exit::of_violations(self.violations.keys().copied()) {
            0 if !self.late().is_empty() => exit::LIVENESS,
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
    fn code(changed: u64, change: impl Fn(&mut Outcome)) -> u8 {
        let mut sums = Clusters::default();
        for seed in 0..100 {
            let (writable_after, mail) = (WRITABLE_P99_MAX, (100, 100, 0));
            let mut outcome =
                Outcome { writable_after, mail, stored_before_healing: 50, ..Outcome::default() };
            if seed < changed {
                change(&mut outcome);
            }
            sums.add(&outcome);
        }
        sums.print(None);
        sums.code()
    }

    #[test]
    fn one_of_100_clusters_may_take_messages_late_and_two_may_not() {
        let late = |outcome: &mut Outcome| outcome.writable_after += Duration::from_millis(1);
        assert_eq!([code(1, late), code(2, late)], [0, exit::LIVENESS]);
    }

    #[test]
    fn address_changes_excuse_only_their_own_runs() {
        let late = |outcome: &mut Outcome| outcome.writable_after += Duration::from_millis(1);
        let moving = |outcome: &mut Outcome| {
            outcome.healed_while_moving = true;
            late(outcome);
        };
        assert_eq!([code(10, moving), code(10, late)], [0, exit::LIVENESS]);
    }

    #[test]
    fn runs_that_say_nothing_fail() {
        let meagre = |outcome: &mut Outcome| outcome.subscribers.meagre = 1;
        assert_eq!([code(10, meagre), code(11, meagre)], [0, exit::COVERAGE]);
        let idle = |outcome: &mut Outcome| outcome.stored_before_healing = 0;
        assert_eq!([code(10, idle), code(11, idle)], [0, exit::COVERAGE]);
        assert_eq!(code(1, |outcome| outcome.mail.1 = 0), exit::COVERAGE);
        assert_eq!(code(1, |outcome| outcome.has_faults = true), exit::COVERAGE, "no fault was injected");
    }
}
