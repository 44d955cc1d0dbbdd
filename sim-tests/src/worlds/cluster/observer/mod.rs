//! Observes every state machine step and every Raft event of a cluster. Each one is added to the
//! run's hash chain and passed to the invariant checkers.

mod node_trace;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::cluster::metadata::{IsrMember, IsrState, View};
use sprawl_core::ids::{DiskId, NodeId, PartitionId, TopicName};
use sprawl_core::state_machine::InvariantViolation;
use sprawl_core::testing::placement_checker::PlacementChecker;
use sprawl_core::testing::raft_model::{RaftCounts, RaftEvent, RaftModel, Recovered, Voters};
use sprawl_io::raft::PendingEffects;
use tokio::sync::oneshot;

pub(super) use node_trace::NodeTrace;

use super::aimed::{AimedFault, MarkTriggers, Strike};
use super::event::Event;
use super::phase_trigger::PhaseTriggers;
use crate::coverage::marks::MarkCounts;
use crate::coverage::{CoverageCounts, Phase};
use crate::event_log::{EventLog, LineKind, MachineStatus};
use crate::explain;
use crate::explain::{CutLinks, EventCategory, Lane, Timeline, machine_at};
use crate::invariants::claims::Claims;
use crate::invariants::groups::GroupChecks;
use crate::invariants::security::AccessChecks;
use crate::invariants::{
    BoundsHold, ChangesAreLogged, Findings, OneClusterPerSeeds, OneLeaderPerEpoch, ViewsArePrefixes,
};
use crate::time::elapsed;

/// Counts of replicas and leaderships moved between live nodes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Moves {
    pub(super) replicas: u64,
    pub(super) leaderships: u64,
    /// Replicas that joined an ISR while still backfilling.
    pub(super) backfilling: u64,
}

impl Moves {
    fn record(&mut self, before: &View, after: &View) {
        for old in before.partitions.values() {
            let Some(new) = after.partitions.get(&old.id) else { continue };
            let lives =
                |member: &&IsrMember| before.nodes.is_live(member) && after.nodes.is_live(member);
            let out = |member: &&IsrMember| !new.replicas.contains(&member.disk);
            let copies = old.in_sync.iter().filter(lives).filter(out).count();
            let leads = old.in_sync.iter().filter(lives);
            let leads = leads.filter(|one| one.disk == old.leader && old.leader != new.leader);
            let tails = new
                .in_sync
                .iter()
                .filter(|one| one.state == IsrState::Tail && old.member(one.disk) != Some(**one));
            self.backfilling += tails.count() as u64;
            self.replicas += copies as u64;
            self.leaderships += leads.count() as u64;
        }
    }
}

/// Observes all nodes of a run. Clones share the state.
#[derive(Clone)]
pub(super) struct ClusterObserver {
    inner: Arc<Mutex<ObserverState>>,
}

struct ObserverState {
    event_log: EventLog,
    timeline: Timeline,
    /// The cut links that were last logged.
    cuts: CutLinks,
    findings: Findings,
    raft: RaftModel,
    views: ViewsArePrefixes,
    changes: ChangesAreLogged,
    clusters: OneClusterPerSeeds,
    leaders: OneLeaderPerEpoch,
    placement: PlacementChecker,
    /// The newest view, the nodes that it marks down, and the number of liveness changes.
    newest: (Arc<View>, BTreeSet<DiskId>, u64),
    /// The disks that any view has marked as full.
    once_full: BTreeSet<DiskId>,
    moves: Moves,
    phases: PhaseTriggers,
    marks: MarkTriggers,
    /// The time of each partition's last election on trust (of a possibly incomplete replica).
    trusted: BTreeMap<PartitionId, Duration>,
    fired: Vec<&'static str>,
    /// Corrupted replicas, as partition and machine.
    corrupt: BTreeSet<(PartitionId, usize)>,
    /// Term and voter sets by log index, from the latest committed configuration on.
    voters: BTreeMap<u64, (u64, Voters)>,
    /// For each metadata log entry that no node has applied yet, by index: its term and its effect
    /// on replicas.
    pending: BTreeMap<u64, (u64, PendingEffects)>,
    /// Per partition, the newest version at which its leader requested ISR removals, and the
    /// replicas to be removed.
    removals: BTreeMap<PartitionId, (u64, BTreeSet<DiskId>)>,
    /// The highest index that any node has applied.
    applied: u64,
    /// The Raft id of each machine.
    members: BTreeMap<usize, NodeId>,
    /// Machines with a cloned or rolled-back disk. Their Raft events are not checked.
    ignored: BTreeSet<usize>,
    /// The checkers of a `--groups` plan.
    groups: Option<GroupChecks>,
    /// The checkers of a `--security` plan.
    access: Option<AccessChecks>,
    /// Notified when a backup asks to hold a partition, or for its state.
    cut_steps: Arc<tokio::sync::Notify>,
}

impl ClusterObserver {
    pub(super) fn new(findings: Findings, event_log: EventLog, timeline: Timeline) -> Self {
        let state = ObserverState {
            event_log,
            timeline,
            cuts: CutLinks::default(),
            findings,
            raft: RaftModel::default(),
            views: ViewsArePrefixes::default(),
            changes: ChangesAreLogged::default(),
            clusters: OneClusterPerSeeds::default(),
            leaders: OneLeaderPerEpoch::default(),
            placement: PlacementChecker::default(),
            newest: Default::default(),
            once_full: BTreeSet::new(),
            moves: Moves::default(),
            phases: PhaseTriggers::default(),
            marks: MarkTriggers::default(),
            trusted: BTreeMap::new(),
            fired: Vec::new(),
            corrupt: BTreeSet::new(),
            voters: BTreeMap::new(),
            pending: BTreeMap::new(),
            removals: BTreeMap::new(),
            applied: 0,
            members: BTreeMap::new(),
            ignored: BTreeSet::new(),
            groups: None,
            access: None,
            cut_steps: Arc::default(),
        };
        Self { inner: Arc::new(Mutex::new(state)) }
    }

    fn lock(&self) -> MutexGuard<'_, ObserverState> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn for_machine(&self, machine: usize) -> NodeTrace {
        NodeTrace { observer: self.clone(), machine }
    }

    /// Gives access to the checker of this cluster's claims.
    pub(super) fn claims(&self, work: impl FnOnce(&mut Claims)) {
        work(&mut self.lock().findings.lock().claims);
    }

    /// Starts the checkers of a `--groups` plan, and returns them.
    pub(super) fn enable_group_checks(&self) -> GroupChecks {
        self.lock().groups.get_or_insert_default().clone()
    }

    /// Starts the checkers of a `--security` plan, and returns them.
    pub(super) fn enable_access_checks(&self) -> AccessChecks {
        self.lock().access.get_or_insert_default().clone()
    }

    /// Records an action of the simulator. The text is part of the run's hash.
    pub(super) fn log_world(&self, event: &str) {
        let mut state = self.lock();
        state.event_log.record(event);
        if state.event_log.prints_changes() {
            state.event_log.print(LineKind::World, "world", event);
        }
        state.timeline.record(Lane::World, EventCategory::Fault, None, || event.to_owned());
    }

    /// Records a change in the state of a machine's process.
    pub(super) fn log_process(&self, machine: usize, status: MachineStatus, what: &str) {
        let mut state = self.lock();
        state.event_log.columns.set(machine, status);
        let has_ended = matches!(status, MachineStatus::Stopped | MachineStatus::PoweredOff);
        state.log_process(machine, what, has_ended.then_some(status == MachineStatus::PoweredOff));
    }

    pub(super) fn log_pause(&self, machine: usize, is_paused: bool) {
        let mut state = self.lock();
        state.event_log.columns.set_paused(machine, is_paused);
        state.log_process(machine, if is_paused { "pauses" } else { "resumes" }, None);
    }

    /// Logs the cut links between the first `machines` machines, if they have changed. This is not
    /// part of the run's hash.
    pub(super) fn log_cuts(&self, machines: usize, links: impl FnOnce() -> Vec<(IpAddr, IpAddr)>) {
        let mut state = self.lock();
        if !state.timeline.is_enabled() && !state.event_log.prints_changes() {
            return;
        }
        let number = |ip| match machine_at(SocketAddr::new(ip, 0))? {
            Lane::Machine(number) => (number < machines).then_some(number),
            Lane::World | Lane::Clients => None,
        };
        let cuts = links().into_iter().filter_map(|(from, to)| number(from).zip(number(to)));
        let cuts = CutLinks(cuts.collect());
        if cuts != state.cuts {
            if state.event_log.prints_changes() {
                state.event_log.print(LineKind::World, "world", &cuts.describe());
            }
            state.timeline.on_cuts(&cuts);
            state.cuts = cuts;
        }
    }

    /// Arms a trigger that skips `passes` occurrences of `phase`, then resolves to the next machine
    /// that enters the phase.
    pub(super) fn arm_phase(&self, phase: Phase, passes: u64) -> oneshot::Receiver<usize> {
        self.lock().phases.arm(phase, passes)
    }

    /// Makes faults wait for their marks. The result is notified when one is due.
    pub(super) fn arm_marks(&self, faults: &[AimedFault]) -> Arc<tokio::sync::Notify> {
        let marks = &mut self.lock().marks;
        marks.armed = faults.to_vec();
        marks.on_due.clone()
    }

    /// Returns the aimed faults that have become due since the last call.
    pub(super) fn take_strikes(&self) -> Vec<Strike> {
        std::mem::take(&mut self.lock().marks.due)
    }

    /// Starts or stops counting marks. A hit in a calm cluster says nothing about faults.
    pub(super) fn count_marks(&self, is_on: bool) {
        self.lock().marks.is_calm = !is_on;
    }

    pub(super) fn marks(&self) -> MarkCounts {
        self.lock().marks.counts.clone()
    }

    pub(super) fn on_trigger_fired(&self, machine: usize, what: &Event) {
        self.log_world(&format!("trigger fired on machine {machine}: {what:?}"));
        self.on_fault(what.class());
        self.lock().fired.push(what.class());
    }

    /// Records a fault for phase coverage.
    pub(super) fn on_fault(&self, class: &'static str) {
        self.lock().phases.coverage.on_fault(class, elapsed());
    }

    pub(super) fn coverage(&self) -> CoverageCounts {
        self.lock().phases.coverage.counts()
    }

    /// Returns the fault class of each trigger that has fired.
    pub(super) fn fired_triggers(&self) -> Vec<&'static str> {
        self.lock().fired.clone()
    }

    /// Returns an observer and findings for a second cluster, which has its own hash chain and its
    /// own partitions.
    pub(super) fn for_second_cluster(&self, name: &'static str) -> (Self, Findings) {
        let state = self.lock();
        let timeline = state.timeline.clone();
        let event_log = state.event_log.fork();
        let findings = state.findings.for_cluster(name);
        (Self::new(findings.clone(), event_log, timeline), findings)
    }

    /// Records a client's observation. The text is part of the run's hash.
    pub(super) fn log_client(&self, event: &str) {
        let mut state = self.lock();
        state.event_log.record(event);
        state.event_log.print_client(|| event.to_owned());
        state.timeline.record(Lane::Clients, EventCategory::Client, None, || event.to_owned());
    }

    /// Shows a client's observation, if the run is logged. It is not part of the run's hash.
    pub(super) fn describe_client(&self, text: impl FnOnce() -> String) {
        let mut state = self.lock();
        if state.timeline.is_enabled() || state.event_log.prints_changes() {
            let text = text();
            state.event_log.print_client(|| text.clone());
            state.timeline.record(Lane::Clients, EventCategory::Client, None, || text);
        }
    }

    /// Records a client's observation of a partition. Only `event` is part of the run's hash.
    pub(super) fn log_client_in(&self, topic: &TopicName, number: u32, event: &str) {
        let mut state = self.lock();
        state.event_log.record(event);
        let id = state.newest.0.partition_number(topic, number).map(|partition| partition.id);
        let text = || match id {
            Some(id) => format!("{event}  # '{topic}', partition {id}"),
            None => format!("{event}  # '{topic}'"),
        };
        state.event_log.print_client(text);
        state.timeline.record(Lane::Clients, EventCategory::Client, id, text);
    }

    /// Returns the hash chain so far, and the number of events in it.
    pub(super) fn chain(&self) -> (u64, u64) {
        self.lock().event_log.chain()
    }

    /// Returns the Raft statistics, and the number of view comparisons.
    pub(super) fn counts(&self) -> (RaftCounts, u64) {
        let state = self.lock();
        (state.raft.counts(), state.views.compared)
    }

    /// Returns the time of a partition's last election on trust (of a possibly incomplete replica).
    pub(super) fn trusted_at(&self, partition: PartitionId) -> Option<Duration> {
        self.lock().trusted.get(&partition).copied()
    }

    pub(super) fn mark_corrupt(&self, machine: usize, partition: PartitionId) {
        self.log_world(&format!("partition {partition} is corrupted on machine {machine}"));
        self.lock().corrupt.insert((partition, machine));
    }

    /// Whether a requested change that no node has applied yet removes `disk` from an ISR.
    pub(super) fn is_leaving_isr(&self, partition: PartitionId, disk: DiskId) -> bool {
        let state = self.lock();
        let mut pending = state.pending.values();
        let known = state.newest.0.partitions.get(&partition).map_or(0, |known| known.version);
        let removals = state.removals.get(&partition).filter(|(version, _)| *version >= known);
        removals.is_some_and(|(_, removed)| removed.contains(&disk))
            || pending.any(|(_, pending)| pending.excluded.contains(&(partition, disk)))
    }

    /// Whether a change that no node has applied yet creates partitions.
    pub(super) fn is_creating_partitions(&self) -> bool {
        self.lock().pending.values().any(|(_, pending)| pending.creates)
    }

    pub(super) fn is_corrupt(&self, machine: usize, partition: PartitionId) -> bool {
        self.lock().corrupt.contains(&(partition, machine))
    }

    /// Returns the partitions that have a corrupted replica.
    pub(super) fn corrupt_partitions(&self) -> BTreeSet<PartitionId> {
        self.lock().corrupt.iter().map(|(partition, _)| *partition).collect()
    }

    /// Returns how often a node was marked down or up again.
    pub(super) fn cut_steps(&self) -> Arc<tokio::sync::Notify> {
        self.lock().cut_steps.clone()
    }

    pub(super) fn liveness_changes(&self) -> u64 {
        self.lock().newest.2
    }

    pub(super) fn moves(&self) -> Moves {
        self.lock().moves
    }

    /// Returns the disks that the metadata has marked as full at any time.
    pub(super) fn disks_once_full(&self) -> BTreeSet<DiskId> {
        self.lock().once_full.clone()
    }

    /// Returns the newest metadata view of any node.
    pub(super) fn newest_view(&self) -> Arc<View> {
        self.lock().newest.0.clone()
    }

    /// Returns the metadata Raft voter sets whose quorum may still matter: the latest committed
    /// configuration and all later ones.
    pub(super) fn voters(&self) -> Vec<BTreeSet<NodeId>> {
        self.lock().voters.values().flat_map(|(_, voters)| voters).cloned().collect()
    }

    /// Returns a machine's Raft id, if it has one.
    pub(super) fn raft_id(&self, machine: usize) -> Option<NodeId> {
        self.lock().members.get(&machine).copied()
    }

    pub(super) fn is_sole_voter(&self, machine: usize) -> bool {
        let me: BTreeSet<NodeId> = self.raft_id(machine).into_iter().collect();
        self.voters().iter().all(|set| *set == me)
    }

    pub(super) fn on_wipe(&self, machine: usize) {
        let mut state = self.lock();
        state.corrupt.retain(|(_, other)| *other != machine);
        state.members.remove(&machine);
        state.ignored.remove(&machine);
        state.findings.lock().claims.on_disk_replaced(machine, false);
    }

    /// Stops checking the Raft events of a machine with a cloned or rolled-back disk.
    pub(super) fn ignore(&self, machine: usize) {
        let mut state = self.lock();
        state.members.remove(&machine);
        state.ignored.insert(machine);
    }
}

impl ClusterObserver {
    /// Records an unsafe recovery from one of `machines`, and stops checking their Raft events. The
    /// resulting Raft group was not elected, so later views are not compared with earlier ones.
    pub(super) fn on_unsafe_recovery(&self, machines: impl Iterator<Item = usize>) {
        machines.for_each(|machine| self.ignore(machine));
        let mut state = self.lock();
        state.views.on_unsafe_recovery();
        state.changes.on_unsafe_recovery();
        state.findings.lock().claims.on_unsafe_recovery();
        state.newest = Default::default();
    }
}

impl ObserverState {
    fn check(&self, checked: Result<(), InvariantViolation>) {
        if let Err(InvariantViolation { invariant, detail }) = checked {
            self.findings.violated(invariant, detail);
        }
    }

    fn log_process(&mut self, machine: usize, what: &str, exit: Option<bool>) {
        self.event_log.record((machine, what));
        if self.event_log.prints_changes() {
            self.event_log.print(LineKind::Process, &format!("machine {machine}"), what);
        }
        self.timeline.on_process(machine, what, exit);
    }

    fn on_raft_event(&mut self, machine: usize, node: NodeId, event: &RaftEvent) {
        self.event_log.record((machine, node, event));
        if self.ignored.contains(&machine) {
            return;
        }
        self.members.insert(machine, node);
        if let Some(phase) = Phase::of_raft(event) {
            self.phases.on_phase(machine, phase);
        }
        self.timeline
            .record(Lane::Machine(machine), EventCategory::Raft, None, || format!("{event:?}"));
        if let Some(status) = MachineStatus::after(node, event) {
            self.event_log.columns.set(machine, status);
        }
        let quiet = matches!(
            event,
            RaftEvent::Applied { .. }
                | RaftEvent::Committed(_)
                | RaftEvent::Flushed(_)
                | RaftEvent::Appended(_)
                | RaftEvent::AppendAnswered { .. }
                | RaftEvent::Recovered(_)
                | RaftEvent::Purged { .. }
        );
        if self.event_log.prints_all() || (self.event_log.prints_changes() && !quiet) {
            let kind = if quiet { LineKind::Step } else { LineKind::Change };
            self.event_log.print(kind, &format!("machine {machine}"), &format!("{event:?}"));
        }
        match event {
            RaftEvent::Appended(entries) => {
                for entry in entries {
                    let id = entry.id;
                    // A lagging node appends old entries; only a later term overwrites.
                    self.voters.retain(|at, (term, _)| *at < id.index || *term >= id.term);
                    self.pending.retain(|at, (term, _)| *at < id.index || *term >= id.term);
                    let oldest = self.voters.first_key_value().map(|(at, _)| *at);
                    if let Some(voters) = &entry.voters
                        && oldest.is_none_or(|oldest| id.index > oldest)
                    {
                        self.voters.entry(id.index).or_insert_with(|| (id.term, voters.clone()));
                    }
                }
            }
            RaftEvent::Committed(last) => {
                let newest = self.voters.range(..=last.index).next_back();
                if let Some(newest) = newest.map(|(index, _)| *index) {
                    self.voters = self.voters.split_off(&newest);
                }
            }
            RaftEvent::Started
            | RaftEvent::Recovered(_)
            | RaftEvent::VoteStored { .. }
            | RaftEvent::LeaderStored { .. }
            | RaftEvent::VoteAnswered { .. }
            | RaftEvent::Elected { .. }
            | RaftEvent::Flushed(_)
            | RaftEvent::AppendAnswered { .. }
            | RaftEvent::Truncated { .. }
            | RaftEvent::SnapshotStored { .. }
            | RaftEvent::Purged { .. } => {}
            RaftEvent::Applied { index, .. } => {
                self.applied = self.applied.max(*index);
                self.pending = self.pending.split_off(&(self.applied + 1));
            }
        }
        let checked = self.raft.observe(node, event);
        self.check(checked);
        // The first entry holds the founder's address, and has no term of its own. If the founder
        // loses it before its first election, no other node has seen it, and it may be replaced.
        let is_blank =
            matches!(event, RaftEvent::Recovered(found) if *found == Recovered::default());
        let has_written = !self.voters.is_empty();
        if is_blank && has_written && self.raft.counts().elections == 0 {
            self.raft = RaftModel::default();
        }
    }

    fn on_access_policy(&self, machine: usize, view: &View) {
        if let Some(access) = &self.access {
            access.lock().on_view(machine, elapsed(), view, &self.findings);
        }
    }

    /// Checks a machine's view and, if it is the newest, records what has changed.
    fn on_view(&mut self, machine: usize, view: &Arc<View>) {
        if self.views.on_view(machine, view, &self.findings) {
            BoundsHold::on_view(view, &self.findings);
        }
        self.clusters.on_view(view, &self.findings);
        self.on_access_policy(machine, view);
        let checked = self.placement.shown(view);
        self.check(checked);
        let (newest, down, verdicts) = &mut self.newest;
        if view.version > newest.version {
            let found = view.nodes.iter().filter(|(_, node)| node.down.is_some());
            let found: BTreeSet<DiskId> = found.map(|(disk, _)| *disk).collect();
            *verdicts += found.symmetric_difference(down).count() as u64;
            self.findings.tiers(|tiers| tiers.on_view(view));
            self.groups.iter().for_each(|groups| groups.lock().on_view(view, &self.findings));
            self.once_full
                .extend(view.nodes.keys().copied().filter(|disk| view.nodes.is_full(*disk)));
            self.moves.record(newest, view);
            self.changes.on_view(newest, view, &self.findings);
            Phase::of_views(newest, view, |phase| self.phases.on_phase(machine, phase));
            self.event_log.on_view(view);
            let is_logged = self.timeline.is_enabled() || self.event_log.prints_changes();
            let changes = if is_logged { explain::view_changes(newest, view) } else { Vec::new() };
            for (lane, kind, partition, text) in changes {
                if self.event_log.prints_changes() {
                    let what = partition.map_or("nodes".to_owned(), |id| format!("partition {id}"));
                    self.event_log.print(LineKind::Change, &what, &text);
                }
                self.timeline.record(lane, kind, partition, || text);
            }
            for (id, new) in view.partitions.iter() {
                let old = newest.partitions.get(id);
                if let Some(origin) =
                    new.origin.filter(|it| old.is_some_and(|old| old.origin != Some(*it)))
                {
                    self.findings.lock().log.on_taken_over(*id, origin.epoch);
                }
                let before = old.map_or(0, |old| old.trusted);
                if new.trusted > before {
                    self.trusted.insert(*id, elapsed());
                }
            }
            *newest = view.clone();
            *down = found;
        }
    }
}
