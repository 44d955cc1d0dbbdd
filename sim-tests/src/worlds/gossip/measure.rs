//! Measures propagation time, failure detection time and false positives from membership events.
//! Checks ChangeKnownWithin, FailureDetectedWithin, NoFalseFailed and IncarnationMonotone.
//!
//! A change starts at the first node that knows of it: the member itself for a leave or a
//! refutation, and the first other node for a join, a restart or a failure. It ends when it has
//! reached every node that was live at its start and still is.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sprawl_core::cluster::gossip::{Incarnation, MemberEvent, MemberEventKind, MemberState};
use sprawl_core::ids::DiskId;

use crate::invariants::{Findings, wording};

/// Time limit for every live node to detect a crash.
pub(crate) const DETECTED_MAX: Duration = Duration::from_secs(5);

/// A sample of durations, for computing percentiles.
#[derive(Clone, Debug, Default)]
pub(crate) struct DurationSamples(Vec<u64>);

impl DurationSamples {
    fn add(&mut self, micros: u64) {
        self.0.push(micros);
    }

    pub(crate) fn extend(&mut self, other: &Self) {
        self.0.extend(&other.0);
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the given percentiles, or zeros if there are no samples.
    pub(crate) fn percentiles<const N: usize>(&self, percents: [usize; N]) -> [Duration; N] {
        let mut sorted = self.0.clone();
        sorted.sort_unstable();
        let last = sorted.len().saturating_sub(1);
        percents.map(|percent| {
            Duration::from_micros(sorted.get((last * percent).div_ceil(100)).copied().unwrap_or(0))
        })
    }
}

/// The measurements of one or more runs.
#[derive(Clone, Debug, Default)]
pub(crate) struct GossipStats {
    /// Propagation time from the first node to the last, by kind of change.
    pub(crate) propagation: BTreeMap<MemberEventKind, DurationSamples>,
    /// Propagation time of the changes during which a process was paused.
    pub(crate) propagation_paused: BTreeMap<MemberEventKind, DurationSamples>,
    /// Time from a crash until each live node detected it.
    pub(crate) detected: DurationSamples,
    /// Time from a crash until the last live node detected it.
    pub(crate) detected_by_all: DurationSamples,
    /// Number of times that a live node was suspected.
    pub(crate) false_suspicions: u64,
    /// Number of times that a live node was declared failed.
    pub(crate) false_failures: u64,
}

impl GossipStats {
    /// Returns the number of changes measured.
    pub(crate) fn changes(&self) -> usize {
        let of = |known: &BTreeMap<_, DurationSamples>| {
            known.values().map(DurationSamples::len).sum::<usize>()
        };
        of(&self.propagation) + of(&self.propagation_paused)
    }

    pub(crate) fn add(&mut self, other: &Self) {
        for (kind, samples) in &other.propagation {
            self.propagation.entry(*kind).or_default().extend(samples);
        }
        for (kind, samples) in &other.propagation_paused {
            self.propagation_paused.entry(*kind).or_default().extend(samples);
        }
        self.detected.extend(&other.detected);
        self.detected_by_all.extend(&other.detected_by_all);
        self.false_suspicions += other.false_suspicions;
        self.false_failures += other.false_failures;
    }

    /// Returns the propagation times of all changes except refutations, which only follow
    /// suspicions.
    pub(crate) fn all_propagation(&self) -> DurationSamples {
        let mut all = DurationSamples::default();
        let changes =
            self.propagation.iter().filter(|(kind, _)| **kind != MemberEventKind::Refuted);
        changes.for_each(|(_, samples)| all.extend(samples));
        all
    }
}

/// The true state of the node that an event is about.
#[derive(Clone, Copy, Debug)]
pub(super) struct GroundTruth {
    /// The boot number of its process, if one is running.
    pub(super) running_boot: Option<u64>,
}

/// The node that reports an event.
#[derive(Clone, Copy, Debug)]
pub(super) struct Observer {
    pub(super) node: usize,
    /// Whether the event is about the reporting node itself.
    pub(super) own: bool,
    /// Time at which the reporting node's most recent pause ends.
    pub(super) paused_until: u64,
}

/// A change that has not reached all nodes.
struct PendingChange {
    kind: MemberEventKind,
    newest: (Incarnation, MemberState),
    began: u64,
    missing: BTreeSet<usize>,
    last: u64,
    paused: bool,
}

/// A crash that not all nodes have detected.
struct PendingCrash {
    boot: u64,
    at: u64,
    missing: BTreeSet<usize>,
    last: u64,
}

/// Collects measurements from membership events.
pub(super) struct GossipMonitor {
    pub(super) stats: GossipStats,
    findings: Findings,
    /// Whether a false failure, slow propagation or slow detection is a violation.
    strict: bool,
    propagation_max: u64,
    /// Changes and crashes before this time are not measured.
    pub(super) from: u64,
    newest: BTreeMap<DiskId, (Incarnation, MemberState)>,
    changes: BTreeMap<DiskId, Vec<PendingChange>>,
    crashes: BTreeMap<DiskId, PendingCrash>,
    /// For each node, the highest incarnation that it has reported of each member.
    reported: Vec<BTreeMap<DiskId, Incarnation>>,
}

fn state(kind: MemberEventKind) -> Option<MemberState> {
    match kind {
        MemberEventKind::Joined | MemberEventKind::Restarted | MemberEventKind::Refuted => {
            Some(MemberState::Healthy)
        }
        MemberEventKind::Suspected => None,
        MemberEventKind::Failed => Some(MemberState::Failed),
        MemberEventKind::Left => Some(MemberState::Left),
    }
}

impl GossipMonitor {
    pub(super) fn new(
        nodes: usize,
        strict: bool,
        propagation_max: Duration,
        findings: Findings,
    ) -> Self {
        Self {
            stats: GossipStats::default(),
            findings,
            strict,
            propagation_max: propagation_max.as_micros() as u64,
            from: 0,
            newest: BTreeMap::new(),
            changes: BTreeMap::new(),
            crashes: BTreeMap::new(),
            reported: vec![BTreeMap::new(); nodes],
        }
    }

    /// Resets the incarnations that a node has reported, because its process has restarted.
    pub(super) fn on_start(&mut self, node: usize) {
        self.reported[node].clear();
    }

    /// Handles a node's membership event. `live` returns the nodes that must learn of it too.
    pub(super) fn on_event(
        &mut self,
        at: u64,
        observer: Observer,
        event: &MemberEvent,
        truth: GroundTruth,
        live: impl Fn() -> BTreeSet<usize>,
    ) {
        let Observer { node, own, .. } = observer;
        let shown = self.reported[node].entry(event.member).or_default();
        if event.incarnation < *shown {
            let detail = format!(
                "node {node} reported {} at {}, after the newer {}",
                describe_event(event.kind, event.member),
                describe_incarnation(event.incarnation),
                describe_incarnation(*shown)
            );
            self.findings.violated("IncarnationMonotone", detail);
        }
        *shown = event.incarnation.max(*shown);
        let is_alive = truth.running_boot == Some(event.incarnation.boot.0);
        if event.kind == MemberEventKind::Suspected {
            self.stats.false_suspicions += u64::from(is_alive);
        }
        if event.kind == MemberEventKind::Failed {
            self.on_declared_failed(at, node, event, is_alive);
        }
        let Some(state) = state(event.kind) else { return };
        let update = (event.incarnation, state);
        let newest = self.newest.get(&event.member);
        if newest.is_none_or(|newest| update > *newest) {
            self.newest.insert(event.member, update);
            if at >= self.from && (own || event.kind != MemberEventKind::Refuted) {
                let missing = live();
                let change = PendingChange {
                    kind: event.kind,
                    newest: update,
                    began: at,
                    missing,
                    last: at,
                    paused: false,
                };
                self.changes.entry(event.member).or_default().push(change);
            }
        }
        self.on_learned(at, observer, event.member, update);
    }

    fn on_learned(
        &mut self,
        at: u64,
        observer: Observer,
        member: DiskId,
        update: (Incarnation, MemberState),
    ) {
        let Some(open) = self.changes.get_mut(&member) else { return };
        for change in open.iter_mut().filter(|change| change.newest <= update) {
            if change.missing.remove(&observer.node) {
                change.last = at;
                change.paused |= observer.paused_until >= change.began;
            }
        }
        self.close_changes(member);
    }

    /// Records the propagation time of a member's changes that have reached all nodes, and stops
    /// tracking them.
    fn close_changes(&mut self, member: DiskId) {
        let Some(open) = self.changes.get_mut(&member) else { return };
        for change in open.extract_if(.., |change| change.missing.is_empty()) {
            let took = change.last - change.began;
            let known = if change.paused {
                &mut self.stats.propagation_paused
            } else {
                &mut self.stats.propagation
            };
            known.entry(change.kind).or_default().add(took);
            if self.strict && !change.paused && took > self.propagation_max {
                let detail = format!(
                    "{} took {took} µs to reach the last node; the limit is {} µs",
                    describe_event(change.kind, member),
                    self.propagation_max
                );
                self.findings.violated("ChangeKnownWithin", detail);
            }
        }
        if open.is_empty() {
            self.changes.remove(&member);
        }
    }

    fn on_declared_failed(
        &mut self,
        at: u64,
        observer: usize,
        event: &MemberEvent,
        is_alive: bool,
    ) {
        if is_alive {
            self.stats.false_failures += 1;
            if self.strict {
                let detail = format!(
                    "node {observer} declared the live node {} failed at {}",
                    event.member,
                    describe_incarnation(event.incarnation)
                );
                self.findings.violated("NoFalseFailed", detail);
            }
        }
        let Some(crash) = self.crashes.get_mut(&event.member) else { return };
        if crash.boot == event.incarnation.boot.0 && crash.missing.remove(&observer) {
            crash.last = at;
            self.stats.detected.add(at - crash.at);
        }
        self.close_crash(event.member);
    }

    fn close_crash(&mut self, member: DiskId) {
        if let Some(crash) = self.crashes.get(&member)
            && crash.missing.is_empty()
        {
            let took = crash.last - crash.at;
            self.crashes.remove(&member);
            self.stats.detected_by_all.add(took);
            if self.strict && u128::from(took) > DETECTED_MAX.as_micros() {
                let detail =
                    format!("the crash of {member} took {took} µs to be detected by all nodes");
                self.findings.violated("FailureDetectedWithin", detail);
            }
        }
    }

    /// Records a crash. `knew` holds the live nodes that considered the member alive.
    pub(super) fn on_crash(&mut self, at: u64, member: DiskId, boot: u64, knew: BTreeSet<usize>) {
        if at >= self.from && !knew.is_empty() {
            self.crashes.insert(member, PendingCrash { boot, at, missing: knew, last: at });
        }
    }

    /// Stops expecting a node to learn of pending changes and crashes, because its process has
    /// exited.
    pub(super) fn on_exit(&mut self, node: usize) {
        let changed: Vec<DiskId> = self.changes.keys().copied().collect();
        for member in changed {
            for change in self.changes.get_mut(&member).into_iter().flatten() {
                change.missing.remove(&node);
            }
            self.close_changes(member);
        }
        let dead: Vec<DiskId> = self.crashes.keys().copied().collect();
        for member in dead {
            if let Some(crash) = self.crashes.get_mut(&member) {
                crash.missing.remove(&node);
            }
            self.close_crash(member);
        }
    }

    /// Records a restart. Nodes that have not detected the crash no longer need to.
    pub(super) fn on_restart(&mut self, at: u64, member: DiskId) {
        if let Some(crash) = self.crashes.remove(&member) {
            self.check_overdue(at, member, &crash);
        }
        self.changes.remove(&member);
    }

    fn check_overdue(&self, at: u64, member: DiskId, crash: &PendingCrash) {
        let late = u128::from(at - crash.at) > DETECTED_MAX.as_micros();
        if self.strict && late {
            let detail = format!(
                "the crash of {member} was never detected by nodes {}",
                wording::list(&crash.missing)
            );
            self.findings.violated("FailureDetectedWithin", detail);
        }
    }

    /// Reports the changes and crashes that are still pending and overdue at the end of the run.
    pub(super) fn finish(&mut self, at: u64) {
        for (member, crash) in &self.crashes {
            self.check_overdue(at, *member, crash);
        }
        for (member, change) in
            self.changes.iter().flat_map(|(m, all)| all.iter().map(move |c| (m, c)))
        {
            if self.strict && at - change.began > self.propagation_max && !change.paused {
                let PendingChange { kind, missing, .. } = change;
                let detail = format!(
                    "{} never reached nodes {}",
                    describe_event(*kind, *member),
                    wording::list(missing)
                );
                self.findings.violated("ChangeKnownWithin", detail);
            }
        }
    }
}

pub(super) fn describe_incarnation(incarnation: Incarnation) -> String {
    format!("incarnation {} of boot {}", incarnation.counter, incarnation.boot)
}

fn describe_event(kind: MemberEventKind, member: DiskId) -> String {
    let event = match kind {
        MemberEventKind::Joined => "join of",
        MemberEventKind::Restarted => "restart of",
        MemberEventKind::Suspected => "suspicion of",
        MemberEventKind::Refuted => "refutation by",
        MemberEventKind::Failed => "failure of",
        MemberEventKind::Left => "departure of",
    };
    format!("the {event} {member}")
}

#[cfg(test)]
mod tests {
    use sprawl_core::ids::Boot;

    use super::*;

    const MEMBER: DiskId = DiskId(9);

    fn event(kind: MemberEventKind, counter: u64) -> MemberEvent {
        let incarnation = Incarnation { boot: Boot(1), counter };
        MemberEvent { member: MEMBER, incarnation, kind }
    }

    /// Returns the invariants violated by these timed events, if the run ends at `end`.
    fn violations(
        events: &[(u64, usize, MemberEvent)],
        runs: Option<u64>,
        end: u64,
    ) -> Vec<&'static str> {
        let findings = Findings::default();
        let propagation_max = Duration::from_millis(100);
        let mut measure = GossipMonitor::new(3, true, propagation_max, findings.clone());
        if runs.is_none() {
            measure.on_crash(0, MEMBER, 1, BTreeSet::from([0, 1]));
        }
        for (at, node, event) in events {
            let observer = Observer { node: *node, own: false, paused_until: 0 };
            let live = || BTreeSet::from([0, 1]);
            measure.on_event(*at + 1, observer, event, GroundTruth { running_boot: runs }, live);
        }
        measure.finish(end);
        findings.violations().into_keys().collect()
    }

    #[test]
    fn slow_or_incomplete_propagation_is_a_violation() {
        let joined = || event(MemberEventKind::Joined, 0);
        let alive = Some(1);
        let quick = [(0, 0, joined()), (90_000, 1, joined())];
        assert_eq!(violations(&quick, alive, 1_000_000), [""; 0]);
        let slow = [(0, 0, joined()), (110_000, 1, joined())];
        assert_eq!(violations(&slow, alive, 1_000_000), ["ChangeKnownWithin"]);
        assert_eq!(violations(&quick[..1], alive, 1_000_000), ["ChangeKnownWithin"]);
    }

    #[test]
    fn slow_or_missing_failure_detection_is_a_violation() {
        let failed = || event(MemberEventKind::Failed, 0);
        let quick = [(4_900_000, 0, failed()), (4_950_000, 1, failed())];
        assert_eq!(violations(&quick, None, 9_000_000), [""; 0]);
        let slow = [(5_100_000, 0, failed()), (5_150_000, 1, failed())];
        assert_eq!(violations(&slow, None, 9_000_000), ["FailureDetectedWithin"]);
        let broken = violations(&[], None, 9_000_000);
        assert_eq!(broken, ["FailureDetectedWithin"]);
    }

    #[test]
    fn false_failure_and_incarnation_regression_are_violations() {
        let failed = [(0, 0, event(MemberEventKind::Failed, 0))];
        assert!(violations(&failed, Some(1), 10).contains(&"NoFalseFailed"));
        assert_eq!(
            violations(&failed, Some(2), 10),
            [""; 0],
            "an earlier boot of the node has failed"
        );
        let back = [1, 0].map(|counter| (0, 0, event(MemberEventKind::Refuted, counter)));
        assert_eq!(violations(&back, Some(1), 10), ["IncarnationMonotone"]);
    }
}
