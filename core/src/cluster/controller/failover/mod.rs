//! Partition failover: elects leaders by comparing log ends, and reassigns replicas when nodes
//! fail.
//!
//! Nodes that fail together cost one round of log end requests and one metadata change. Healthy
//! partitions cost nothing, because partitions are checked only when they or the nodes change.
//!
//! [`Failover::decide`] moves through these steps, with at most one round in progress:
//!
//! 1. `scan_changes` marks the partitions to check.
//! 2. `query_log_ends` asks the candidates where their logs end, and waits until all have responded
//!    or the round times out.
//! 3. `requery_short_logs` asks again where a log seems to lack committed entries.
//! 4. `decide_partitions` lets `election` decide each partition, and proposes the changes.
//!
//! Each change names the partition version that it is based on, and the metadata ignores it if that
//! has changed. So a late or repeated proposal is harmless, and a new controller can start from the
//! metadata alone. Rebalancing feeds its moves into the same steps.

mod balance;
mod client_zones;
mod copy_budget;
mod current_copysets;
mod demand;
mod election;
mod leader_balance;
mod load_balance;
mod node_loads;
mod stored_bytes;
mod surplus;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use crate::cluster::load::{ClientReport, LoadMoves, LoadReport, SizeReport};
use crate::cluster::message::{LogEnd, LogEnds, LogEndsQuery};
use crate::cluster::metadata::{
    Change, Leaving, NODES_MAX, PARTITION_CHANGES_MAX, Partition, PartitionChange, View,
};
use crate::cluster::placement::{Candidates, Move};
use crate::ids::{Boot, ChangeIndex, DiskId, EntryIndex, Epoch, PartitionId};
use crate::marks::rare_branch;
use crate::small_limits::Limit;
use crate::time::{Time, WallTime};
use balance::Balancer;
pub use balance::{BALANCE_AFTER, BALANCE_INTERVAL, MOVES_MAX, SLOW_NODE_COOLDOWN};
use current_copysets::CurrentCopysets;
pub use demand::{LOAD_STALE_AFTER, LOAD_TRAFFIC_MIN};
use election::{Elector, Preference};
use load_balance::CachedPins;
pub use load_balance::{
    LOAD_LEADER_COOLDOWN, LOAD_LEADER_MOVES_MAX, LOAD_REPLICA_COOLDOWN, LOAD_REPLICA_MOVES_MAX,
    UNPIN_IDLE_AFTER, UNPIN_UNREPORTED_AFTER,
};

/// The initial timeout for log end responses. It doubles after each round with missing responses,
/// so that distant nodes are included.
pub const LOG_ENDS_WAIT: Duration = Duration::from_millis(100);
/// The maximum timeout for log end responses. Each full request to one node adds the initial one.
pub const LOG_ENDS_WAIT_MAX: Duration = Duration::from_millis(400);
/// The maximum number of partitions in one log end request.
pub const LOG_ENDS_PARTITIONS_MAX: Limit<usize> = Limit::new(1_000, "log-ends-query", &[1, 3]);
/// The minimum interval between elections that a slow ISR member causes in one partition.
pub const SLOW_ELECTION_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of stored reports about slow or corrupt ISR members.
pub const REPLICA_REPORTS_MAX: usize = 10_000;
/// The retry interval for a decision that does not appear in the metadata.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The time for which a node may be down before its replicas are re-created elsewhere, if the ISR
/// is large enough without it.
pub const REPLACE_AFTER: Duration = Duration::from_secs(60);

/// An action that failover asks the controller to carry out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FailoverAction {
    /// Request a node's log ends.
    Ask {
        /// The node.
        to: DiskId,
        /// The request.
        ask: LogEndsQuery,
    },
    /// Propose this metadata change.
    Decide(Change),
}

/// Returns whether a node that has been down since `since` should be replaced.
fn is_due_for_replacement(since: WallTime, time: WallTime) -> bool {
    Duration::from_millis(time.0.saturating_sub(since.0)) >= REPLACE_AFTER
}

/// Returns whether every node is either up or has been down long enough to be replaced.
fn is_stable(view: &View, time: WallTime) -> bool {
    view.nodes
        .values()
        .filter_map(|node| node.down)
        .all(|since| is_due_for_replacement(since, time))
}

/// The log end of each replica of a partition.
type ReplicaEnds = BTreeMap<DiskId, LogEnd>;

/// A round of log end requests that is waiting for responses.
#[derive(Debug, Default)]
struct QueryRound {
    number: u64,
    pub(crate) deadline: Time,
    /// The queried partitions that need an election.
    electing: BTreeSet<PartitionId>,
    /// The version of each partition when it was queried. Responses are void if the version
    /// changes, for example after a restart or a leader change.
    versions: BTreeMap<PartitionId, u64>,
    /// The node and partition pairs that have not responded yet.
    awaited: BTreeSet<(DiskId, PartitionId)>,
    ends: BTreeMap<PartitionId, ReplicaEnds>,
    /// The highest commit index that the first round reported for each partition. A replica whose
    /// log still ends below it when queried again is corrupt. Empty in the first round.
    known_commits: BTreeMap<PartitionId, EntryIndex>,
    uninformed: surplus::Uninformed,
}

impl QueryRound {
    /// The nodes that have answered part of a large round. They are still working on the rest.
    fn busy_nodes(&self) -> BTreeSet<DiskId> {
        if self.versions.len() < LOG_ENDS_PARTITIONS_MAX.normal() {
            return BTreeSet::new();
        }
        self.ends.values().flat_map(|ends| ends.keys().copied()).collect()
    }
}

/// A leader's report of a slow ISR member.
#[derive(Clone, Copy, Debug)]
struct SlowReport {
    epoch: Epoch,
    by: DiskId,
}

/// A partition change that was proposed and may not be in the metadata yet.
#[derive(Clone, Copy, Debug)]
struct PendingDecision {
    /// The partition version that the change is based on.
    version: u64,
    retry_at: Time,
}

/// The controller's state for partition failover and rebalancing.
///
/// Invariants, checked by [`Failover::check`]: (1) at most `NODES_MAX` nodes are failing; (2) the
/// stored reports are bounded by [`REPLICA_REPORTS_MAX`].
#[derive(Debug, Default)]
pub struct Failover {
    /// Nodes that are to be declared failed.
    failing: BTreeSet<(DiskId, Boot)>,
    /// The failing nodes whose partitions are already in `to_check`.
    scanned: BTreeSet<DiskId>,
    /// Partitions to check.
    to_check: BTreeSet<PartitionId>,
    /// Unhealthy partitions, which are checked again at `recheck_at`.
    unhealthy: BTreeSet<PartitionId>,
    recheck_at: Time,
    /// The state of the nodes at the last check of all partitions.
    nodes: Vec<(DiskId, Boot, Option<WallTime>, Option<Leaving>)>,
    /// The cluster's feature level at the last check of all partitions. The replication factor
    /// depends on the level.
    level: u32,
    /// The partitions at the last scan for changes.
    seen: OrdMap<PartitionId, Arc<Partition>>,
    slow_reports: BTreeMap<PartitionId, SlowReport>,
    /// ISR members that have lost acknowledged entries.
    corrupt: BTreeSet<(PartitionId, DiskId)>,
    /// The time of each partition's last election caused by a slow member.
    slow_elections: BTreeMap<PartitionId, Time>,
    pending: BTreeMap<PartitionId, PendingDecision>,
    round: Option<QueryRound>,
    last_round_number: u64,
    /// The number of consecutive rounds that timed out.
    timeouts: u32,
    /// Plans replica and leadership moves.
    balance: Balancer,
    /// The partitions that are placed by load.
    cached_pins: CachedPins,
    /// Planned rebalancing moves that have not been turned into metadata changes yet.
    preferences: BTreeMap<PartitionId, Preference>,
    /// The replica moves in progress that have fixed sources (rule B10).
    moves: BTreeMap<PartitionId, Vec<Move>>,
    copysets: CurrentCopysets,
    surplus: surplus::SurplusNotice,
}

impl Failover {
    /// Discards all state after a change of the Raft leader or term.
    pub fn clear(&mut self) {
        let balance = self.balance.for_next_term();

        // Round numbers go on, so that a late response is not taken for one to a new round.
        *self = Self { last_round_number: self.last_round_number, balance, ..Self::default() };
    }

    /// Queues unresponsive boots to be declared failed, together with the resulting partition
    /// changes.
    pub fn fail(&mut self, nodes: impl IntoIterator<Item = (DiskId, Boot)>) {
        self.failing.extend(nodes);
    }

    /// Records the metadata version that each other node has applied.
    pub(super) fn set_applied(&mut self, nodes: impl Iterator<Item = (DiskId, ChangeIndex)>) {
        self.surplus.applied = nodes.collect();
    }

    /// Requests an immediate rebalance.
    pub fn rebalance(&mut self) {
        self.balance.expedite();
    }

    /// Records the cluster's traffic.
    pub fn report_load(&mut self, report: &LoadReport, now: Time) {
        self.balance.load.report(report, self.nodes.len(), now);
    }

    /// Records the zones of the partitions' clients.
    pub fn report_clients(&mut self, report: &ClientReport, now: Time) {
        self.balance.load.clients.record(report, now);
    }

    /// Records the sizes of the partitions.
    pub fn report_sizes(&mut self, report: SizeReport, now: Time) {
        self.balance.stored.report(report, now);
    }

    /// Returns the moves that were started to balance load.
    #[must_use]
    pub fn load_moves(&self) -> LoadMoves {
        self.balance.load.started()
    }

    /// Records a leader's report that an ISR member delays commits and cannot be removed.
    pub fn complain(&mut self, by: DiskId, partition: PartitionId, epoch: Epoch) {
        if self.slow_reports.len() < REPLICA_REPORTS_MAX {
            self.slow_reports.insert(partition, SlowReport { epoch, by });
            self.to_check.insert(partition);
        }
    }

    /// Records that an ISR member has lost acknowledged entries.
    pub fn damaged(&mut self, partition: PartitionId, member: DiskId) {
        if self.corrupt.len() < REPLICA_REPORTS_MAX {
            self.corrupt.insert((partition, member));
            self.to_check.insert(partition);
        }
    }

    /// Records a node's response to a log end request.
    pub fn heard(&mut self, from: DiskId, response: LogEnds) {
        let Some(round) = self.round.as_mut().filter(|round| round.number == response.number)
        else {
            return;
        };
        for (partition, end) in response.ends {
            if round.awaited.remove(&(from, partition)) {
                round.ends.entry(partition).or_default().insert(from, end);
            }
        }
    }

    /// Advances failover and rebalancing, and appends the resulting actions to `out`. `time` is
    /// cluster time.
    pub fn decide(
        &mut self,
        view: &View,
        now: Time,
        time: WallTime,
        out: &mut Vec<FailoverAction>,
    ) {
        self.scan_changes(view, now);
        if self.cached_pins.update(view) {
            self.balance.on_pins_changed();
        }
        if self.recheck_at <= now {
            self.recheck_at = now + RETRY_INTERVAL;
            self.to_check.append(&mut self.unhealthy);
        }

        // Each node's response gets here, so nothing above may visit all affected partitions.
        let is_waiting = |round: &QueryRound| !round.awaited.is_empty() && round.deadline > now;
        if self.round.as_ref().is_some_and(is_waiting) {
            return;
        }

        self.slow_elections.retain(|_, at| now.since(*at) < SLOW_ELECTION_INTERVAL);
        self.pending.retain(|_, decision| decision.retry_at > now);
        self.forget_ended_moves(view);

        // Decide as if the failing nodes were already down, so that one metadata change can both
        // declare them failed and replace their leaders.
        let after = self.view_after_failures(view, time);
        if self.copysets.update(&after, now, time, out) {
            self.balance.on_copysets_changed();
        }
        match self.round.take() {
            Some(round) => {
                let is_complete = round.awaited.is_empty();
                self.timeouts = if is_complete { 0 } else { self.timeouts.saturating_add(1) };
                if let Some(retry) = self.requery_short_logs(&after, &round, now, out) {
                    self.round = Some(retry);
                } else {
                    self.decide_partitions(&after, &round, now, time, out);
                }
            }
            None => {
                self.plan_rebalance(&after, now, time, out);
                if !self.query_log_ends(&after, now, out) {
                    self.decide_partitions(&after, &QueryRound::default(), now, time, out);
                }
            }
        }
    }

    fn forget_ended_moves(&mut self, view: &View) {
        self.moves.retain(|id, moves| {
            let Some(partition) = view.partitions.get(id) else { return false };
            let replicas = &partition.replicas;
            let has_surplus = replicas.len() > view.replicas_wanted(&partition.config);
            let has_targets = moves.iter().all(|step| replicas.contains(&step.to));
            // The change that adds the targets may not have committed yet.
            let is_running = has_surplus && has_targets || self.pending.contains_key(id);
            is_running && moves.iter().any(|step| replicas.contains(&step.from))
        });
    }

    /// Plans rebalancing moves if no other work is pending.
    fn plan_rebalance(
        &mut self,
        view: &View,
        now: Time,
        time: WallTime,
        out: &mut Vec<FailoverAction>,
    ) {
        if self.to_check.is_empty() && self.failing.is_empty() {
            let elector = Elector {
                view,
                corrupt: &self.corrupt,
                pins: &self.cached_pins.pins,
                moves: &self.moves,
                copysets: &self.copysets.sets,
            };
            self.preferences = self.balance.plan(&elector, now, time, out);
            self.to_check.extend(self.preferences.keys());
        }
    }

    /// Returns whether work is pending even if no further input arrives.
    pub(crate) fn is_busy(&self) -> bool {
        // Nodes that timed out are queried again.
        self.round.is_some() || !self.to_check.is_empty() || self.timeouts > 0
    }

    /// Returns the deadline of the current round of requests, if any.
    #[must_use]
    pub fn wakeup(&self) -> Option<Time> {
        self.round.as_ref().map(|round| round.deadline)
    }

    /// Marks changed partitions for checking. All partitions are marked when a node joins, fails,
    /// leaves or restarts, or when the feature level rises.
    fn scan_changes(&mut self, view: &View, now: Time) {
        let nodes = view.nodes.iter();
        let nodes: Vec<_> =
            nodes.map(|(disk, node)| (*disk, node.boot, node.down, node.leaving)).collect();
        if nodes != self.nodes || view.level != self.level {
            self.nodes = nodes;
            self.level = view.level;
            self.surplus.version = view.version;
            self.balance.postpone(now);
            self.to_check.extend(view.partitions.keys());
        } else {
            self.to_check.extend(self.seen.diff(&view.partitions).map(|change| match change {
                DiffItem::Add(id, _) | DiffItem::Remove(id, _) => *id,
                DiffItem::Update { old: (_, old), new: (id, new) } => {
                    if surplus::requires_notice(view, old, new) {
                        self.surplus.version = view.version;
                    }
                    *id
                }
            }));
        }
        self.seen = OrdMap::clone(&view.partitions);

        // A failure concerns one boot. It is void if the node has restarted or is already down.
        let failing = std::mem::take(&mut self.failing);
        for (disk, boot) in failing {
            if view.nodes.get(&disk).is_some_and(|node| node.boot == boot && node.down.is_none()) {
                self.failing.insert((disk, boot));
                if self.scanned.insert(disk) {
                    self.to_check
                        .extend(view.partitions.held_by(disk).map(|partition| partition.id));
                }
            }
        }
    }

    /// Returns the metadata as it will be once the failing nodes are declared failed.
    fn view_after_failures(&self, view: &View, at: WallTime) -> View {
        let mut after = view.clone();
        if !self.failing.is_empty() {
            let nodes = self.failing.iter().copied().collect();
            after.apply(view.version.next(), &Change::Fail { nodes, at, changes: Vec::new() });
        }
        after
    }

    fn elector<'a>(&'a self, view: &'a View) -> Elector<'a> {
        Elector {
            view,
            corrupt: &self.corrupt,
            pins: &self.cached_pins.pins,
            moves: &self.moves,
            copysets: &self.copysets.sets,
        }
    }

    /// Combines a partition's rebalancing move with its leader's report of a slow member, if that
    /// report is current and not rate-limited.
    fn preference(&self, partition: &Partition) -> Preference {
        let preference = self.preferences.get(&partition.id).cloned().unwrap_or_default();
        let is_rate_limited = self.slow_elections.contains_key(&partition.id);
        let slow_reporter = match self.slow_reports.get(&partition.id) {
            Some(report) if report.epoch == partition.epoch && !is_rate_limited => Some(report.by),
            Some(_) | None => None,
        };
        Preference { slow_reporter, ..preference }
    }

    /// Requests log ends from the candidates of partitions that need an election, and from the
    /// leaders of partitions that will lose a replica or ISR member. Returns `false` if nothing
    /// needs to be requested.
    fn query_log_ends(&mut self, view: &View, now: Time, out: &mut Vec<FailoverAction>) -> bool {
        if self.to_check.is_empty() {
            return false;
        }
        let elector = self.elector(view);
        let candidates = Candidates::unpinned(view, &self.cached_pins.pins);
        let mut awaited = BTreeSet::new();
        let mut electing = BTreeSet::new();
        for partition in self.to_check.iter().filter_map(|id| view.partitions.get(id)) {
            let kept = elector.replicas_to_keep(partition, &candidates);
            if self.has_pending_decision(partition) {
                continue;
            }
            if elector.should_elect(partition, &self.preference(partition), &kept) {
                awaited.extend(elector.candidates(partition).map(|disk| (disk, partition.id)));
                electing.insert(partition.id);
            } else if elector.should_shrink(partition, &kept) {
                awaited.insert((partition.leader, partition.id));
            }
        }

        let is_started = self.start_round(awaited, BTreeMap::new(), now, out);
        if let Some(round) = &mut self.round {
            round.electing.append(&mut electing);
        }
        is_started
    }

    fn start_round(
        &mut self,
        awaited: BTreeSet<(DiskId, PartitionId)>,
        known: BTreeMap<PartitionId, EntryIndex>,
        now: Time,
        out: &mut Vec<FailoverAction>,
    ) -> bool {
        if awaited.is_empty() {
            return false;
        }
        self.last_round_number += 1;
        let number = self.last_round_number;
        let version = |id| self.seen.get(id).map(|partition| (*id, partition.version));
        let versions = awaited.iter().filter_map(|(_, id)| version(id)).collect();
        let mut by_node: BTreeMap<DiskId, Vec<PartitionId>> = BTreeMap::new();
        for &(disk, partition) in &awaited {
            by_node.entry(disk).or_default().push(partition);
        }

        // A node answers its requests in turn, so each full one needs time of its own.
        let most_partitions = by_node.values().map(Vec::len).max().unwrap_or_default();
        let full_requests = (most_partitions / LOG_ENDS_PARTITIONS_MAX.normal()) as u32;
        let wait = LOG_ENDS_WAIT * 2_u32.pow(self.timeouts.min(4));
        let deadline = now + wait.min(LOG_ENDS_WAIT_MAX) + LOG_ENDS_WAIT * full_requests;
        for (to, partitions) in by_node {
            for part in partitions.chunks(LOG_ENDS_PARTITIONS_MAX.applied_to(partitions.len())) {
                let request = LogEndsQuery { number, partitions: part.to_vec(), is_drain: false };
                out.push(FailoverAction::Ask { to, ask: request });
            }
        }

        self.round = Some(QueryRound {
            number,
            deadline,
            awaited,
            known_commits: known,
            uninformed: self.surplus.uninformed(),
            versions,
            ..QueryRound::default()
        });
        true
    }

    /// Repeats the query to each replica whose log ended below another replica's commit index,
    /// because it may have received the entries since. A replica that falls short twice is marked
    /// corrupt.
    fn requery_short_logs(
        &mut self,
        view: &View,
        round: &QueryRound,
        now: Time,
        out: &mut Vec<FailoverAction>,
    ) -> Option<QueryRound> {
        let mut suspects = BTreeSet::new();
        let mut known = BTreeMap::new();
        for (&partition, ends) in &round.ends {
            if self.is_stale(round, partition) {
                continue;
            }
            // Damaged replicas may yet repair each other. Only a leader can bring a lost member
            // back, so none is given up before there is one (rule P4e).
            let awaits_repair = self.elector(view).awaits_trusted_leader(partition, ends);
            let max_commit = ends.values().map(|end| end.commit).max().unwrap_or_default();
            let was_known = round.known_commits.get(&partition).copied();
            for (&disk, end) in ends {
                if end.damaged {
                    if awaits_repair {
                        continue;
                    }
                    self.corrupt.insert((partition, disk));
                }

                // Replicas respond at different times, so one short log proves nothing. The second
                // query was sent after the commit was reported, when every ISR member had the
                // entry.
                match was_known {
                    Some(was_known) if end.last < was_known => {
                        self.corrupt.insert((partition, disk));
                    }
                    None if end.last < max_commit => {
                        rare_branch("short-log-queried-again", Some(partition));
                        suspects.insert((disk, partition));
                        known.insert(partition, max_commit);
                    }
                    Some(_) | None => {}
                }
            }
        }
        if !self.start_round(suspects, known, now, out) {
            return None;
        }

        // The second round keeps the responses of the first, except those that it asks for again.
        let mut retry = self.round.take().expect("a round was just started");
        retry.electing.clone_from(&round.electing);
        retry.versions.clone_from(&round.versions);
        retry.ends.clone_from(&round.ends);
        retry.uninformed.clone_from(&round.uninformed);
        for (disk, partition) in &retry.awaited {
            if let Some(ends) = retry.ends.get_mut(partition) {
                ends.remove(disk);
            }
        }
        Some(retry)
    }

    /// Returns whether a change to this version of the partition is already proposed.
    fn has_pending_decision(&self, partition: &Partition) -> bool {
        let decision = self.pending.get(&partition.id);
        decision.is_some_and(|decision| decision.version >= partition.version)
    }

    /// Returns whether a partition has changed since it was queried.
    fn is_stale(&self, round: &QueryRound, id: PartitionId) -> bool {
        let now = self.seen.get(&id).map(|partition| partition.version);
        round.versions.get(&id).is_some_and(|asked| Some(*asked) != now)
    }

    /// Decides the change for every partition that is marked for checking.
    fn decide_partitions(
        &mut self,
        view: &View,
        round: &QueryRound,
        now: Time,
        time: WallTime,
        out: &mut Vec<FailoverAction>,
    ) {
        self.drop_stale_reports(view);
        self.scanned.clear();
        if self.to_check.is_empty() && self.failing.is_empty() {
            return;
        }

        let mut changes = Vec::new();
        let mut candidates = Candidates::unpinned(view, &self.cached_pins.pins);
        let mut with_pinned = Candidates::of(view);
        let none = ReplicaEnds::new();
        let busy = round.busy_nodes();
        let mut retry = BTreeSet::new();
        for id in self.take_checks(view) {
            let Some(partition) = view.partitions.get(&id) else { continue };
            if self.is_stale(round, id) {
                retry.insert(id);
                continue;
            }

            let mut preference = self.preference(partition);
            let elector = self.elector(view);
            let kept = elector.replicas_to_keep(partition, &candidates);
            let elects = elector.should_elect(partition, &preference, &kept);
            if self.has_pending_decision(partition) {
                self.unhealthy.insert(id);
                continue;
            }

            // The partition lost its leader during this round, so it is queried in the next one.
            let is_unqueried = elects && !round.electing.contains(&id);
            if is_unqueried && elector.candidates(partition).next().is_some() {
                retry.insert(id);
                continue;
            }

            // Members are removed only under a leader that has responded, so it is asked first.
            let ends = round.ends.get(&id).unwrap_or(&none);
            let leader = partition.leader;
            let is_queried = ends.contains_key(&leader) || round.awaited.contains(&(leader, id));
            if !elects && !is_queried && elector.should_shrink(partition, &kept) {
                retry.insert(id);
                continue;
            }

            // A replica verifies its log only once it knows of the surplus (rule P8b).
            preference.keeps_surplus =
                !ends.keys().all(|disk| self.surplus.had_reached(*disk, &round.uninformed));
            let counts = if elector.pins.contains(id) { &mut with_pinned } else { &mut candidates };
            let change = elector.decide(partition, &preference, &kept, ends, time, counts);

            if let Some(by) = preference.slow_reporter {
                self.slow_elections.insert(id, now);
                self.slow_reports.remove(&id);
                self.balance.mark_slow(by, now);
            }
            match preference.leader {
                Some(to) if ends.contains_key(&to) => self.balance.mark_responsive(to),
                Some(to) if busy.contains(&to) => {}
                Some(to) => self.balance.mark_unresponsive(to, now),
                None => {}
            }

            // The proposal may be lost or rejected, so the partition is checked again later.
            let is_unsettled = self.slow_reports.contains_key(&id) || change.is_some();
            if is_unsettled || self.elector(view).is_unhealthy(partition) {
                self.unhealthy.insert(id);
            }
            if let Some(change) = change {
                self.pending.insert(
                    id,
                    PendingDecision { version: partition.version, retry_at: now + RETRY_INTERVAL },
                );
                if !preference.moves.is_empty() {
                    self.moves.insert(id, preference.moves);
                }
                changes.push(change);
            }
        }

        self.preferences.clear();
        self.to_check = retry;
        self.propose(changes, time, out);
    }

    /// Takes the partitions to check. After a mass failure, those with one copy left come first, so
    /// that their changes are the first to commit (rule C14).
    fn take_checks(&mut self, view: &View) -> Vec<PartitionId> {
        let mut ids = Vec::from_iter(std::mem::take(&mut self.to_check));
        if view.has_mass_failure() {
            let can_wait = |id: &PartitionId| {
                !view.partitions.get(id).is_some_and(|it| view.has_one_copy_left(it))
            };
            ids.sort_by_cached_key(can_wait);
        }
        ids
    }

    /// Drops reports about deleted partitions, former ISR members and past leader epochs.
    fn drop_stale_reports(&mut self, view: &View) {
        let is_member = |&(partition, disk): &(PartitionId, DiskId)| {
            let partition = view.partitions.get(&partition);
            partition.is_some_and(|one| one.member(disk).is_some_and(|one| one.holds_committed()))
        };
        self.corrupt.retain(is_member);
        self.slow_reports.retain(|id, report| {
            view.partitions.get(id).is_some_and(|one| one.epoch == report.epoch)
        });
    }

    /// Proposes the changes in batches. The first one also declares the failing nodes failed,
    /// because all of the changes assume that those are down.
    fn propose(
        &mut self,
        changes: Vec<PartitionChange>,
        at: WallTime,
        out: &mut Vec<FailoverAction>,
    ) {
        let nodes: Vec<(DiskId, Boot)> = std::mem::take(&mut self.failing).into_iter().collect();
        let mut parts = changes
            .chunks(PARTITION_CHANGES_MAX.applied_to(changes.len()))
            .map(<[PartitionChange]>::to_vec);
        if !nodes.is_empty() {
            let changes = parts.next().unwrap_or_default();
            out.push(FailoverAction::Decide(Change::Fail { nodes, at, changes }));
        }
        out.extend(
            parts.map(|changes| FailoverAction::Decide(Change::ChangePartitions { changes })),
        );
    }

    /// Checks the invariants.
    ///
    /// # Errors
    ///
    /// Describes the violated invariant.
    pub fn check(&self) -> Result<(), String> {
        let bounds = [
            ("(1) failing nodes", self.failing.len(), NODES_MAX),
            ("(2) slow member reports", self.slow_reports.len(), REPLICA_REPORTS_MAX),
            ("(2) corrupt ISR members", self.corrupt.len(), 2 * REPLICA_REPORTS_MAX),
            (
                "(2) slow or full nodes",
                self.balance.cooldown_len(),
                NODES_MAX + REPLICA_REPORTS_MAX,
            ),
        ];
        match bounds.iter().find(|(_, len, max)| len > max) {
            Some((what, len, max)) => Err(format!("{len} {what}; the limit is {max}")),
            None => Ok(()),
        }
    }
}
