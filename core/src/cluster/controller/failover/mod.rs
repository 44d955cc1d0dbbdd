//! Partition failover: elects leaders by comparing log ends, and reassigns replicas when nodes
//! fail.
//!
//! Nodes that fail together cost one round of log end requests and one metadata change. Healthy
//! partitions cost nothing, because partitions are checked only when they or the nodes change.

mod balance;
mod leads;
mod ruling;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use self::balance::Balance;
pub use self::balance::{BALANCE_AFTER, BALANCE_INTERVAL, MOVES_MAX, SLOW_REST};
use self::ruling::{Judge, Wish};
use crate::cluster::message::{AskLogEnds, LogEnd, LogEnds};
use crate::cluster::metadata::{Change, Leaving, NODES_MAX, Partition, RULINGS_MAX, Ruling, View};
use crate::cluster::placement::Candidates;
use crate::ids::{Boot, DiskId, EntryIndex, Epoch, PartitionId};
use crate::time::{Time, WallTime};

/// The initial timeout for log end responses. It doubles after each round with missing responses,
/// so that distant nodes are included.
pub const LOG_ENDS_WAIT: Duration = Duration::from_millis(100);
/// The maximum timeout for log end responses.
pub const LOG_ENDS_WAIT_MAX: Duration = Duration::from_millis(400);
/// The maximum number of partitions in one log end request.
pub const ASKED_MAX: usize = 1_000;
/// The minimum interval between elections that a slow ISR member causes in one partition.
pub const SLOW_ELECTION_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of stored reports about slow or corrupt ISR members.
pub const COMPLAINTS_MAX: usize = 10_000;
/// The retry interval for a decision that does not appear in the metadata.
const AGAIN: Duration = Duration::from_secs(1);
/// The time for which a node may be down before its replicas are re-created elsewhere, if the ISR
/// is large enough without it.
pub const REPLACE_AFTER: Duration = Duration::from_secs(60);

/// An action that failover asks the controller to carry out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// Request a node's log ends.
    Ask {
        /// The node.
        to: DiskId,
        /// The request.
        ask: AskLogEnds,
    },
    /// Propose this metadata change.
    Decide(Change),
}

/// Returns whether a node that has been down since `since` should be replaced.
fn is_away(since: WallTime, time: WallTime) -> bool {
    Duration::from_millis(time.0.saturating_sub(since.0)) >= REPLACE_AFTER
}

/// The log end of each replica of a partition.
type Ends = BTreeMap<DiskId, LogEnd>;

/// A round of log end requests that is waiting for responses.
#[derive(Debug, Default)]
struct Round {
    number: u64,
    pub(crate) until: Time,
    /// The queried partitions that need an election.
    about: BTreeSet<PartitionId>,
    /// The version of each partition when it was queried. Responses are void if the version
    /// changes, for example after a restart or a leader change.
    versions: BTreeMap<PartitionId, u64>,
    /// The node and partition pairs that have not responded yet.
    awaited: BTreeSet<(DiskId, PartitionId)>,
    ends: BTreeMap<PartitionId, Ends>,
    /// The highest commit index reported for each partition, before the replicas that ended below
    /// it were queried again. Empty in the first round.
    known: BTreeMap<PartitionId, EntryIndex>,
}

/// A leader's report of a slow ISR member.
#[derive(Clone, Copy, Debug)]
struct Complaint {
    epoch: Epoch,
    by: DiskId,
}

/// The controller's state for partition failover and rebalancing.
///
/// Invariants, checked by [`Failover::check`]: (1) at most `NODES_MAX` nodes are failing; (2) the
/// stored reports are bounded by [`REPLICA_REPORTS_MAX`].
#[derive(Debug, Default)]
pub struct Failover {
    /// Nodes that are to be declared failed.
    failing: BTreeSet<(DiskId, Boot)>,
    /// Partitions to check.
    scope: BTreeSet<PartitionId>,
    /// Unhealthy partitions, which are checked again at `recheck_at`.
    unwell: BTreeSet<PartitionId>,
    look_again: Time,
    /// The state of the nodes at the last check of all partitions.
    nodes: Vec<(DiskId, Boot, Option<WallTime>, Option<Leaving>)>,
    /// The feature level at that check. The replication factor depends on it.
    level: u32,
    /// The partitions at the last scan for changes.
    seen: OrdMap<PartitionId, Arc<Partition>>,
    complaints: BTreeMap<PartitionId, Complaint>,
    /// ISR members that have lost acknowledged entries.
    damaged: BTreeSet<(PartitionId, DiskId)>,
    /// The time of each partition's last election caused by a slow member.
    elected: BTreeMap<PartitionId, Time>,
    /// The pending decision of each partition: the version that it was based on, and its retry
    /// time.
    decided: BTreeMap<PartitionId, (u64, Time)>,
    round: Option<Round>,
    asked: u64,
    /// The number of consecutive rounds that timed out.
    unanswered: u32,
    /// Plans replica and leadership moves.
    balance: Balance,
    /// The planned moves, until they are decided.
    wishes: BTreeMap<PartitionId, Wish>,
}

impl Failover {
    /// Discards all state after a change of the Raft leader or term.
    pub fn clear(&mut self) {
        *self = Self { asked: self.asked, ..Self::default() };
    }

    /// Queues unresponsive boots to be declared failed, together with the resulting partition
    /// changes.
    pub fn fail(&mut self, nodes: impl IntoIterator<Item = (DiskId, Boot)>) {
        self.failing.extend(nodes);
    }

    /// Requests an immediate rebalance.
    pub fn rebalance(&mut self) {
        self.balance.hurry();
    }

    /// Records a leader's report that an ISR member delays commits and cannot be removed.
    pub fn complain(&mut self, by: DiskId, partition: PartitionId, epoch: Epoch) {
        if self.complaints.len() < COMPLAINTS_MAX {
            self.complaints.insert(partition, Complaint { epoch, by });
            self.scope.insert(partition);
        }
    }

    /// Records that an ISR member has lost acknowledged entries.
    pub fn damaged(&mut self, partition: PartitionId, member: DiskId) {
        if self.damaged.len() < COMPLAINTS_MAX {
            self.damaged.insert((partition, member));
            self.scope.insert(partition);
        }
    }

    /// Records a node's response to a log end request.
    pub fn heard(&mut self, from: DiskId, answer: LogEnds) {
        let Some(round) = self.round.as_mut().filter(|round| round.number == answer.number) else {
            return;
        };
        for (partition, end) in answer.ends {
            if round.awaited.remove(&(from, partition)) {
                round.ends.entry(partition).or_default().insert(from, end);
            }
        }
    }

    /// Advances failover and rebalancing, and appends the resulting actions to `out`. `time` is
    /// cluster time.
    pub fn decide(&mut self, view: &View, now: Time, time: WallTime, out: &mut Vec<Remedy>) {
        self.look_around(view, now);
        if self.look_again <= now {
            self.look_again = now + AGAIN;
            self.scope.append(&mut self.unwell);
        }
        self.elected.retain(|_, at| now.since(*at) < SLOW_ELECTION_INTERVAL);
        self.decided.retain(|_, (_, again)| *again > now);
        let after = self.after(view, time);
        match self.round.take() {
            Some(round) if !round.awaited.is_empty() && round.until > now => {
                self.round = Some(round);
            }
            Some(round) => {
                let is_answered = round.awaited.is_empty();
                self.unanswered = if is_answered { 0 } else { self.unanswered.saturating_add(1) };
                if let Some(again) = self.ask_again(&round, now, out) {
                    self.round = Some(again);
                } else {
                    self.rule(&after, &round, (now, time), out);
                }
            }
            None => {
                self.even_out(&after, (now, time));
                if !self.ask(&after, now, out) {
                    self.rule(&after, &Round::default(), (now, time), out);
                }
            }
        }
    }

    /// Plans rebalancing moves if no other work is pending.
    fn even_out(&mut self, view: &View, (now, time): (Time, WallTime)) {
        if self.scope.is_empty() && self.failing.is_empty() {
            let judge = Judge { view, damaged: &self.damaged };
            self.wishes = self.balance.plan(&judge, (now, time));
            self.scope.extend(self.wishes.keys());
        }
    }

    /// Returns whether work is pending even if no further input arrives.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        // Nodes that timed out are queried again.
        self.round.is_some() || !self.scope.is_empty() || self.unanswered > 0
    }

    /// Returns the deadline of the current round of requests, if any.
    #[must_use]
    pub fn wakeup(&self) -> Option<Time> {
        self.round.as_ref().map(|round| round.until)
    }

    /// Marks changed partitions for checking. All partitions are marked when a node joins, fails,
    /// leaves or restarts, or when the feature level rises.
    fn look_around(&mut self, view: &View, now: Time) {
        let nodes = view.nodes.iter();
        let nodes: Vec<_> =
            nodes.map(|(disk, node)| (*disk, node.boot, node.down, node.leaving)).collect();
        if nodes != self.nodes || view.level != self.level {
            (self.nodes, self.level) = (nodes, view.level);
            self.balance.wait(now);
            self.scope.extend(view.partitions.keys());
        } else {
            self.scope.extend(self.seen.diff(&view.partitions).map(|change| match change {
                DiffItem::Add(id, _) | DiffItem::Remove(id, _) => *id,
                DiffItem::Update { new: (id, _), .. } => *id,
            }));
        }
        self.seen = view.partitions.clone();
        let failing = std::mem::take(&mut self.failing);
        for (disk, boot) in failing {
            if view.nodes.get(&disk).is_some_and(|node| node.boot == boot && node.down.is_none()) {
                self.failing.insert((disk, boot));
                self.scope.extend(view.held_by(disk).map(|partition| partition.id));
            }
        }
    }

    /// Returns the metadata as it will be once the failing nodes are declared failed.
    fn after(&self, view: &View, at: WallTime) -> View {
        let mut after = view.clone();
        if !self.failing.is_empty() {
            let nodes = self.failing.iter().copied().collect();
            after.apply(view.version.next(), &Change::Fail { nodes, at, rulings: Vec::new() });
        }
        after
    }

    fn judge<'a>(&'a self, view: &'a View) -> Judge<'a> {
        Judge { view, damaged: &self.damaged }
    }

    /// Combines a partition's rebalancing move with its leader's report of a slow member, if that
    /// report is current and not rate-limited.
    fn wish(&self, partition: &Partition) -> Wish {
        let wish = self.wishes.get(&partition.id).copied().unwrap_or_default();
        let complaint = self.complaints.get(&partition.id);
        let is_new = |complaint: &&Complaint| complaint.epoch == partition.epoch;
        let may = !self.elected.contains_key(&partition.id);
        let complainer = complaint.filter(is_new).filter(|_| may).map(|complaint| complaint.by);
        Wish { complainer, ..wish }
    }

    /// Requests log ends from the candidates of partitions that need an election, and from the
    /// leaders of partitions that will lose a replica or ISR member. Returns `false` if nothing
    /// needs to be requested.
    fn ask(&mut self, view: &View, now: Time, out: &mut Vec<Remedy>) -> bool {
        if self.scope.is_empty() {
            return false;
        }
        let (judge, places) = (self.judge(view), Candidates::of(view));
        let (mut awaited, mut about) = (BTreeSet::new(), BTreeSet::new());
        for partition in self.scope.iter().filter_map(|id| view.partitions.get(id)) {
            let waits =
                self.decided.get(&partition.id).is_some_and(|(by, _)| *by >= partition.version);
            let kept = judge.kept(partition, &places);
            if waits {
                continue;
            }
            if judge.elects(partition, &self.wish(partition), &kept) {
                awaited.extend(judge.candidates(partition).map(|disk| (disk, partition.id)));
                about.insert(partition.id);
            } else if judge.thins(partition, &kept) {
                awaited.insert((partition.leader, partition.id));
            }
        }
        let is_put = self.put_question(awaited, BTreeMap::new(), now, out);
        self.round.as_mut().into_iter().for_each(|round| round.about.append(&mut about));
        is_put
    }

    fn put_question(
        &mut self,
        awaited: BTreeSet<(DiskId, PartitionId)>,
        known: BTreeMap<PartitionId, EntryIndex>,
        now: Time,
        out: &mut Vec<Remedy>,
    ) -> bool {
        if awaited.is_empty() {
            return false;
        }
        self.asked += 1;
        let wait = LOG_ENDS_WAIT * 2_u32.pow(self.unanswered.min(4));
        let (number, until) = (self.asked, now + wait.min(LOG_ENDS_WAIT_MAX));
        let version = |id| self.seen.get(id).map(|partition| (*id, partition.version));
        let versions = awaited.iter().filter_map(|(_, id)| version(id)).collect();
        let mut by_node: BTreeMap<DiskId, Vec<PartitionId>> = BTreeMap::new();
        for &(disk, partition) in &awaited {
            by_node.entry(disk).or_default().push(partition);
        }
        for (to, partitions) in by_node {
            for part in partitions.chunks(ASKED_MAX) {
                let ask = AskLogEnds { number, partitions: part.to_vec() };
                out.push(Remedy::Ask { to, ask });
            }
        }
        self.round = Some(Round { number, until, awaited, known, versions, ..Round::default() });
        true
    }

    /// Queries replicas again whose log ended below another replica's commit index, because they
    /// may have received the entries since. A replica that still ends below it is corrupt.
    fn ask_again(&mut self, round: &Round, now: Time, out: &mut Vec<Remedy>) -> Option<Round> {
        let mut suspects = BTreeSet::new();
        let mut known = BTreeMap::new();
        for (&partition, ends) in &round.ends {
            if self.is_old(round, partition) {
                continue;
            }
            for (&disk, _) in ends.iter().filter(|(_, end)| end.damaged) {
                self.damaged.insert((partition, disk));
            }
            let most = ends.values().map(|end| end.commit).max().unwrap_or_default();
            let was_known = round.known.get(&partition).copied();
            for (&disk, end) in ends {
                match was_known {
                    Some(was_known) if end.last < was_known => {
                        self.damaged.insert((partition, disk));
                    }
                    None if end.last < most => {
                        suspects.insert((disk, partition));
                        known.insert(partition, most);
                    }
                    Some(_) | None => {}
                }
            }
        }
        if !self.put_question(suspects, known, now, out) {
            return None;
        }
        let mut again = self.round.take().expect("a round was just started");
        again.about.clone_from(&round.about);
        again.versions.clone_from(&round.versions);
        again.ends.clone_from(&round.ends);
        for (disk, partition) in &again.awaited {
            again.ends.get_mut(partition).map(|ends| ends.remove(disk));
        }
        Some(again)
    }

    /// Returns whether a partition has changed since it was queried.
    fn is_old(&self, round: &Round, id: PartitionId) -> bool {
        let now = self.seen.get(&id).map(|partition| partition.version);
        round.versions.get(&id).is_some_and(|asked| Some(*asked) != now)
    }

    /// Decides the change for every partition that is marked for checking.
    fn rule(
        &mut self,
        view: &View,
        round: &Round,
        (now, time): (Time, WallTime),
        out: &mut Vec<Remedy>,
    ) {
        self.forget(view);
        if self.scope.is_empty() && self.failing.is_empty() {
            return;
        }
        let mut rulings = Vec::new();
        let mut places = Candidates::of(view);
        let none = Ends::new();
        let mut again = BTreeSet::new();
        for id in std::mem::take(&mut self.scope) {
            let Some(partition) = view.partitions.get(&id) else { continue };
            if self.is_old(round, id) {
                again.insert(id);
                continue;
            }
            let (wish, judge) = (self.wish(partition), self.judge(view));
            let kept = judge.kept(partition, &places);
            let elects = judge.elects(partition, &wish, &kept);
            let waits = self.decided.get(&id).is_some_and(|(at, _)| *at >= partition.version);
            if waits {
                self.unwell.insert(id);
                continue;
            }
            // The partition lost its leader during this round, so it is queried in the next one.
            let unasked = elects && !round.about.contains(&id);
            if unasked && judge.candidates(partition).next().is_some() {
                again.insert(id);
                continue;
            }
            let ends = round.ends.get(&id).unwrap_or(&none);
            let leader = partition.leader;
            let is_asked = ends.contains_key(&leader) || round.awaited.contains(&(leader, id));
            if !elects && !is_asked && judge.thins(partition, &kept) {
                again.insert(id);
                continue;
            }
            let ruling = judge.rule(partition, &wish, &kept, ends, time, &mut places);
            if let Some(by) = wish.complainer {
                self.elected.insert(id, now);
                self.complaints.remove(&id);
                self.balance.is_slow(by, now);
            }
            if let Some(to) = wish.leader.filter(|to| !ends.contains_key(to)) {
                self.balance.is_slow(to, now);
            }
            let waits = self.complaints.contains_key(&id) || ruling.is_some();
            if waits || self.judge(view).is_unwell(partition) {
                self.unwell.insert(id);
            }
            if let Some(ruling) = ruling {
                self.decided.insert(id, (partition.version, now + AGAIN));
                rulings.push(ruling);
            }
        }
        self.wishes.clear();
        self.scope = again;
        self.put(rulings, time, out);
    }

    /// Drops reports about deleted partitions, former ISR members and past leader epochs.
    fn forget(&mut self, view: &View) {
        let is_member = |&(partition, disk): &(PartitionId, DiskId)| {
            let partition = view.partitions.get(&partition);
            partition.is_some_and(|one| one.member(disk).is_some_and(|one| one.holds_committed()))
        };
        self.damaged.retain(is_member);
        self.complaints.retain(|id, complaint| {
            view.partitions.get(id).is_some_and(|one| one.epoch == complaint.epoch)
        });
    }

    fn put(&mut self, rulings: Vec<Ruling>, at: WallTime, out: &mut Vec<Remedy>) {
        let nodes: Vec<(DiskId, Boot)> = std::mem::take(&mut self.failing).into_iter().collect();
        let mut parts = rulings.chunks(RULINGS_MAX).map(<[Ruling]>::to_vec);
        if !nodes.is_empty() {
            let rulings = parts.next().unwrap_or_default();
            out.push(Remedy::Decide(Change::Fail { nodes, at, rulings }));
        }
        out.extend(parts.map(|rulings| Remedy::Decide(Change::Rule { rulings })));
    }

    /// Checks the invariants.
    ///
    /// # Errors
    ///
    /// Describes the violated invariant.
    pub fn check(&self) -> Result<(), String> {
        let bounds = [
            ("(1) failing nodes", self.failing.len(), NODES_MAX),
            ("(2) slow member reports", self.complaints.len(), COMPLAINTS_MAX),
            ("(2) corrupt ISR members", self.damaged.len(), 2 * COMPLAINTS_MAX),
            ("(2) slow or full nodes", self.balance.resting(), NODES_MAX + COMPLAINTS_MAX),
        ];
        match bounds.iter().find(|(_, len, max)| len > max) {
            Some((what, len, max)) => Err(format!("{len} {what}; the limit is {max}")),
            None => Ok(()),
        }
    }
}
