//! The controller: detects node failures, handles registrations, and manages partition leadership
//! and Raft membership.
//!
//! It acts only while this node is the Raft leader, has applied an entry of its term, and was
//! acknowledged by a quorum within the last 600 ms. A leader that is partitioned from the quorum
//! cannot tell which nodes are alive.
//!
//! Every node sends heartbeats to every voter, so a new controller already has their `sessions`.
//! When one expires, `failover` declares the node failed and elects new leaders for its partitions.
//!
//! The controller stores nothing and changes nothing directly. It compares the metadata with what
//! it observes, and proposes changes through Raft. A proposal may be lost, so a decision is made
//! again if it is still needed after a retry interval.

mod failover;
mod joining;
mod reachability;
mod sessions;
mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub use failover::{
    BALANCE_AFTER, BALANCE_INTERVAL, Failover, FailoverAction, LOAD_LEADER_COOLDOWN,
    LOAD_LEADER_MOVES_MAX, LOAD_REPLICA_COOLDOWN, LOAD_REPLICA_MOVES_MAX, LOAD_STALE_AFTER,
    LOAD_TRAFFIC_MIN, LOG_ENDS_PARTITIONS_MAX, LOG_ENDS_WAIT, LOG_ENDS_WAIT_MAX, MOVES_MAX,
    REPLACE_AFTER, REPLICA_REPORTS_MAX, SLOW_ELECTION_INTERVAL, SLOW_NODE_COOLDOWN,
    UNPIN_IDLE_AFTER, UNPIN_UNREPORTED_AFTER,
};
pub use joining::JOINS_MAX;
pub(super) use joining::{JoinContext, JoinRequester, is_registered, outcome_if_registered};
pub use sessions::{LATENESS_MAX, SILENCE_MAX, STEADY_MIN};
pub use voters::{VOTERS_MAX, voters_wanted};

use super::consensus::{RaftChange, RaftStatus};
use super::event::{ControlEffect, SessionStatus};
use super::load::{ClientReport, LoadMoves, LoadReport, SizeReport};
use super::message::{ControlMessage, Heartbeat};
use super::metadata::{Change, FEATURE_LEVEL, Leaving, NODES_MAX, View};
use crate::ids::{Boot, ChangeIndex, DiskId, NodeId};
use crate::small_limits::Limit;
use crate::time::{Now, Time, WallTime};
use crate::zoo::is_planted;
use joining::PendingJoins;
use reachability::Reachability;
use sessions::Sessions;
use voters::Peer;

/// The maximum age of the last quorum acknowledgement for the controller to act.
pub(crate) const QUORUM_AGE_MAX: Duration = Duration::from_millis(600);
/// The interval at which the controller checks sessions.
pub const TICK: Duration = Duration::from_millis(50);
/// How long the controller waits after a session expires, so that one metadata change covers all
/// nodes that failed together. Their last heartbeats lie within one heartbeat interval.
const FAILURE_BATCH_WINDOW: Duration = Duration::from_millis(200);
/// The time without heartbeats after which a voter is replaced.
pub(crate) const VOTER_LOST: Duration = Duration::from_secs(30);
/// The maximum number of entries by which a learner may lag to become a voter.
const CATCH_UP_MAX: Limit<u64> = Limit::new(100, "learner-lag", &[4, 16]);
/// The retry interval for a decision that does not appear in the metadata.
const DECISION_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The retry interval for a Raft membership change that does not appear in the status.
const RECONFIGURE_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// A decision that was proposed and is not in the metadata yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Decision {
    Fail(DiskId, Boot),
    Revive(DiskId, Boot),
    Retire(DiskId, Boot),
    DiskFull(DiskId, Boot, bool),
    RaiseLevel(u32),
    ChooseLeadersByLoad,
}

/// This node's controller. It exists on every node, and tracks sessions on every voter, leader or
/// not.
///
/// Invariants, checked by `check`: the numbers of sessions, pending decisions and pending joins are
/// bounded by the maximum number of nodes.
#[derive(Debug)]
pub(super) struct Controller {
    me: DiskId,
    status: RaftStatus,
    sessions: Sessions,
    reachability: Reachability,
    joins: PendingJoins,
    /// Whether this node is a voter, and so receives heartbeats.
    is_voter: bool,
    /// Whether this node's disk is full.
    is_full: bool,
    /// The pending decisions, each with its retry time.
    pending: BTreeMap<Decision, Time>,
    /// Elects partition leaders and reassigns replicas.
    failover: Failover,
    /// The Raft status before a pending membership change, and the retry time.
    reconfiguring: Option<(RaftStatus, Time)>,
}

impl Controller {
    pub(super) fn new(me: DiskId) -> Self {
        Self {
            me,
            status: RaftStatus::default(),
            sessions: Sessions::default(),
            reachability: Reachability::default(),
            joins: PendingJoins::default(),
            is_voter: false,
            is_full: false,
            pending: BTreeMap::new(),
            failover: Failover::default(),
            reconfiguring: None,
        }
    }

    pub(super) fn failover(&mut self) -> &mut Failover {
        &mut self.failover
    }

    pub(super) fn reachability(&mut self) -> &mut Reachability {
        &mut self.reachability
    }

    pub(super) fn status(&self) -> &RaftStatus {
        &self.status
    }

    /// Handles a new Raft status.
    pub(super) fn on_raft_status(&mut self, status: RaftStatus, view: &View, now: Now) {
        let was_ready = self.status.is_leader_ready;
        let is_other_term = self.status.term != status.term;
        self.status = status;
        if !self.status.is_leader_ready || is_other_term || !was_ready {
            // Proposals from an earlier term have either committed or been lost.
            self.pending.clear();
            self.failover.clear();
            self.reconfiguring = None;
        }
        if !self.status.is_leader_ready {
            self.joins.clear();
        }
        self.update_voter_role(view, now);
    }

    /// Starts tracking sessions when this node becomes a voter.
    fn update_voter_role(&mut self, view: &View, now: Now) {
        let id = view.nodes.get(&self.me).map(|node| node.id);
        let votes = id.is_some_and(|id| self.status.voters.contains(&id));
        if votes && !self.is_voter {
            self.sessions.reset(view, now);
        }
        self.is_voter = votes;
    }

    /// Handles a metadata view in which the nodes may have changed.
    pub(super) fn on_view(&mut self, view: &View, now: Now) {
        self.update_voter_role(view, now);
        self.sessions.sync_with_view(view, now);
    }

    /// Extends node sessions if the controller's timer fired late, so that its own stall does not
    /// expire them.
    pub(super) fn on_late_wake(&mut self, late: Duration, now: Now) {
        if late > LATENESS_MAX {
            self.sessions.extend(late, now);
        }
    }

    /// Records a heartbeat. Returns `false` if it is not from a registered boot.
    pub(super) fn on_heartbeat(
        &mut self,
        from: DiskId,
        boot: Boot,
        heartbeat: &Heartbeat,
        now: Now,
    ) -> bool {
        self.sessions.on_heartbeat(from, boot, heartbeat, now)
    }

    /// Passes a traffic report to the balancer, if this node is the active controller.
    pub(super) fn on_load_report(&mut self, report: &LoadReport, view: &View, now: Now) {
        if self.is_active(view, now) {
            self.failover.report_load(report, now.since_start);
        }
    }

    /// Passes the zones of the clients to the balancer, if this node is the active controller.
    pub(super) fn on_client_report(&mut self, report: &ClientReport, view: &View, now: Now) {
        if self.is_active(view, now) {
            self.failover.report_clients(report, now.since_start);
        }
    }

    /// Passes the sizes of the partitions to the balancer, if this node is the active controller.
    pub(super) fn on_size_report(&mut self, report: &SizeReport, view: &View, now: Now) {
        if self.is_active(view, now) {
            self.failover.report_sizes(report.clone(), now.since_start);
        }
    }

    /// Returns the moves that this node has started to balance load.
    pub(super) fn load_moves(&self) -> LoadMoves {
        self.failover.load_moves()
    }

    /// Records whether this node's disk is full.
    pub(super) fn set_disk_full(&mut self, is_full: bool) {
        self.is_full = is_full;
    }

    /// Handles a controlled shutdown: declares the boot failed without waiting for its session to
    /// expire.
    pub(super) fn on_shutdown_announced(&mut self, disk: DiskId, boot: Boot, now: Now) {
        if is_planted("farewell-unheard") {
            return;
        }
        let is_known = self.sessions.mark_shutting_down(disk, boot);
        let leads = self.status.is_leader_ready;
        if is_known && leads && self.mark_pending(Decision::Fail(disk, boot), now) {
            self.failover.fail([(disk, boot)]);
        }
    }

    /// Returns whether all other live nodes have applied the metadata up to `index`.
    pub(super) fn others_have_applied(&self, index: ChangeIndex, view: &View) -> bool {
        let is_up = |disk: &DiskId| view.nodes.get(disk).is_some_and(|node| node.down.is_none());
        let mut others = self.sessions.iter().filter(|(disk, _)| **disk != self.me && is_up(disk));
        others.all(|(_, session)| session.applied >= index)
    }

    /// Returns whether this node may act as the controller now.
    pub(super) fn is_active(&self, view: &View, now: Now) -> bool {
        let me = view.nodes.get(&self.me).map(|node| node.id);
        // Heartbeats go only to voters, so a leader that is no longer a voter receives none.
        let votes = me.is_none_or(|me| self.status.voters.contains(&me));
        let alone = self.status.voters.len() == 1;
        let acked = self.status.quorum_acked;
        let is_fresh = acked.is_some_and(|at| now.since_start.since(at) <= QUORUM_AGE_MAX);
        self.status.is_leader_ready && votes && (alone || is_fresh)
    }

    /// Returns whether failover is waiting for responses or has partitions left to check.
    pub(super) fn is_busy(&self) -> bool {
        self.failover.is_busy()
    }

    /// Makes all decisions that are due. `time` is cluster time.
    pub(super) fn decide(
        &mut self,
        view: &View,
        now: Now,
        time: WallTime,
        effects: &mut Vec<ControlEffect>,
    ) {
        self.pending.retain(|_, retry_at| *retry_at > now.since_start);
        self.joins.expire(now.since_start);

        // A controller that its peers cannot reach receives no heartbeats, and would declare all of
        // them failed. It hands over its leadership instead (rule C2a).
        let is_active = self.is_active(view, now) && view.nodes.contains_key(&self.me);
        if self.reachability.should_hand_over(is_active, now.since_start) {
            effects.push(ControlEffect::Reconfigure(RaftChange::HandOver));
        }
        if !is_active || self.reachability.is_unreachable() {
            return;
        }

        if self.reachability.has_settled(now.since_start) {
            self.detect_failures(view, now);
        }
        self.update_full_disks(view, now, effects);
        self.fail_over(view, now, time, effects);
        self.revive(view, now, effects);
        self.retire(view, now, effects);
        self.raise_feature_level(view, now, effects);
        self.reconfigure(view, now, effects);
    }

    /// Records a decision as pending. Returns `false` if it was already pending.
    fn mark_pending(&mut self, decision: Decision, now: Now) -> bool {
        let is_new = !self.pending.contains_key(&decision);
        if is_new {
            self.pending.insert(decision, now.since_start + DECISION_RETRY_INTERVAL);
        }
        is_new
    }

    /// Finds the nodes whose sessions have expired, to be declared failed in one change.
    fn detect_failures(&mut self, view: &View, now: Now) {
        let up = view.nodes.iter().filter(|(disk, node)| node.down.is_none() && **disk != self.me);
        let aged = up.filter_map(|(disk, node)| {
            let decision = Decision::Fail(*disk, node.boot);
            let age = self.sessions.absence(*disk, now)?;
            (!self.pending.contains_key(&decision)).then_some((*disk, node.boot, age))
        });
        let unresponsive: Vec<(DiskId, Boot, Duration)> =
            aged.filter(|(_, _, age)| *age >= SILENCE_MAX - FAILURE_BATCH_WINDOW).collect();
        let due: Vec<(DiskId, Boot)> = unresponsive
            .iter()
            .filter(|(_, _, age)| *age >= SILENCE_MAX)
            .map(|(disk, boot, _)| (*disk, *boot))
            .collect();

        // Wait briefly for sessions that are about to expire too. Otherwise a partition could elect
        // a node that failed together with its leader.
        let oldest = unresponsive.iter().map(|(_, _, age)| *age).max().unwrap_or_default();
        let awaits_others =
            due.len() < unresponsive.len() && oldest < SILENCE_MAX + FAILURE_BATCH_WINDOW;
        if due.is_empty() || awaits_others {
            return;
        }
        if is_planted("fails-when-replaced") && oldest < REPLACE_AFTER {
            return;
        }

        for &(disk, boot) in &due {
            self.mark_pending(Decision::Fail(disk, boot), now);
        }
        self.failover.fail(due);
    }

    /// Runs failover, which declares nodes failed and reassigns their partitions.
    fn fail_over(
        &mut self,
        view: &View,
        now: Now,
        time: WallTime,
        effects: &mut Vec<ControlEffect>,
    ) {
        let mut actions = Vec::new();
        let others = self.sessions.iter().filter(|(disk, _)| **disk != self.me);
        self.failover.set_applied(others.map(|(disk, session)| (*disk, session.applied)));
        self.failover.decide(view, now.since_start, time, &mut actions);
        let requester = self.me;
        effects.extend(actions.into_iter().map(|action| match action {
            FailoverAction::Decide(change) => ControlEffect::Decide(change),
            FailoverAction::Ask { to, ask: request } if to == requester => {
                ControlEffect::AskShards { asker: requester, ask: request }
            }
            FailoverAction::Ask { to, ask: request } => ControlEffect::Send {
                to,
                run: None,
                message: ControlMessage::LogEndsQuery(request),
            },
        }));
    }

    /// Proposes a change for the nodes whose disks have become full or have free space again.
    fn update_full_disks(&mut self, view: &View, now: Now, effects: &mut Vec<ControlEffect>) {
        for is_full in [true, false] {
            let reported = |disk| {
                if disk == self.me { Some(self.is_full) } else { self.sessions.is_full(disk) }
            };
            let others = view.nodes.iter().filter(|(_, node)| node.is_full != is_full);
            let changed = others.filter(|(disk, _)| reported(**disk) == Some(is_full));
            let mut nodes: Vec<(DiskId, Boot)> =
                changed.map(|(disk, node)| (*disk, node.boot)).collect();
            nodes.retain(|&(disk, boot)| {
                self.mark_pending(Decision::DiskFull(disk, boot, is_full), now)
            });
            if !nodes.is_empty() {
                effects.push(ControlEffect::Decide(Change::SetDiskFull { nodes, is_full }));
            }
        }
    }

    /// Marks nodes as up again once their heartbeats are steady. A single heartbeat is not enough,
    /// because a flapping node would cause a failover each time.
    fn revive(&mut self, view: &View, now: Now, effects: &mut Vec<ControlEffect>) {
        let down = view.nodes.iter().filter(|(_, node)| node.down.is_some());
        let is_back = |(disk, boot): &(DiskId, Boot)| {
            let is_here = *disk == self.me && !self.sessions.is_shutting_down(*disk);
            is_here || self.sessions.is_steady(*disk, *boot, now)
        };
        let mut nodes: Vec<(DiskId, Boot)> =
            down.map(|(disk, node)| (*disk, node.boot)).filter(is_back).collect();
        nodes.retain(|&(disk, boot)| self.mark_pending(Decision::Revive(disk, boot), now));
        if !nodes.is_empty() {
            effects.push(ControlEffect::Decide(Change::Revive { nodes }));
        }
    }

    /// Retires each decommissioned node that is no longer needed: it is not a voter, and either has
    /// no data that other nodes lack or was given up by the operator.
    fn retire(&mut self, view: &View, now: Now, effects: &mut Vec<ControlEffect>) {
        for (&disk, node) in view.nodes.iter() {
            let may_retire = node.leaving.is_some_and(|how| match how {
                Leaving::Empty => view.partitions.count_held_by(disk) == 0,
                Leaving::AtOnce => self.isr_peers_are_fresh(view, disk, now),
                Leaving::GivenUp => true,
            });
            let boot = node.boot;
            let votes = self.status.voters.contains(&node.id);
            if may_retire
                && !votes
                && self.mark_pending(Decision::Retire(disk, boot), now)
                && view.can_spare(disk)
            {
                effects.push(ControlEffect::Decide(Change::Retire { disk, boot }));
            }
        }
    }

    /// Returns whether all live nodes that share an ISR with `disk` have a fresh heartbeat. A node
    /// without one may have lost its disk; it will soon send a heartbeat or be declared failed.
    fn isr_peers_are_fresh(&self, view: &View, disk: DiskId, now: Now) -> bool {
        let members = view.partitions.held_by(disk).flat_map(|partition| partition.members());
        let mut peers = members.filter(|peer| *peer != disk && view.nodes.is_up(*peer));
        peers.all(|peer| peer == self.me || self.sessions.is_fresh(peer, now))
    }

    fn raise_feature_level(&mut self, view: &View, now: Now, effects: &mut Vec<ControlEffect>) {
        // Nodes that are down count too: they must be able to read the data when they return.
        let common = view.nodes.values().map(|node| node.level).min().unwrap_or(0);
        let level = common.min(FEATURE_LEVEL);
        if level > view.level && self.mark_pending(Decision::RaiseLevel(level), now) {
            effects.push(ControlEffect::Decide(Change::Raise { level }));
        }
        if let Some(change) = view.first_leader_switch()
            && self.mark_pending(Decision::ChooseLeadersByLoad, now)
        {
            effects.push(ControlEffect::Decide(change));
        }
    }

    /// Moves the Raft membership one step towards its target.
    fn reconfigure(&mut self, view: &View, now: Now, effects: &mut Vec<ControlEffect>) {
        if let Some((before, retry_at)) = &self.reconfiguring {
            let same = before.voters == self.status.voters
                && before.learners.keys().eq(self.status.learners.keys());
            if same && *retry_at > now.since_start {
                return;
            }
        }
        self.reconfiguring = None;

        // Raft allows one membership change at a time.
        if self.status.is_joint {
            return;
        }
        let change = self.learner_to_add(view).or_else(|| self.learner_to_remove(view));
        let change = change.or_else(|| self.choose_voters(view, now).map(RaftChange::Voters));
        if let Some(change) = change {
            self.reconfiguring =
                Some((self.status.clone(), now.since_start + RECONFIGURE_RETRY_INTERVAL));
            effects.push(ControlEffect::Reconfigure(change));
        }
    }

    fn is_raft_member(&self, id: NodeId) -> bool {
        self.status.voters.contains(&id) || self.status.learners.contains_key(&id)
    }

    /// Adds a registered node that does not receive the log yet as a learner.
    fn learner_to_add(&self, view: &View) -> Option<RaftChange> {
        let (disk, node) = view.nodes.iter().find(|(_, node)| !self.is_raft_member(node.id))?;
        Some(RaftChange::AddLearner { node: node.id, disk: *disk, address: node.address })
    }

    /// Removes a learner that is not a node of the cluster.
    fn learner_to_remove(&self, view: &View) -> Option<RaftChange> {
        let is_node =
            |id: &NodeId| view.nodes.disk_of(*id).is_some_and(|d| view.nodes.contains_key(&d));
        let unknown = self.status.learners.keys().find(|id| !is_node(id));
        unknown.map(|id| RaftChange::Remove(*id))
    }

    fn choose_voters(&self, view: &View, now: Now) -> Option<BTreeSet<NodeId>> {
        let end = self.status.applied.0;
        let nodes = view.nodes.iter().map(|(disk, node)| {
            let is_me = *disk == self.me;
            let age = self.sessions.absence(*disk, now).unwrap_or_default();
            let matched = self.status.learners.get(&node.id);
            Peer {
                id: node.id,
                zone: node.zone.clone(),
                is_live: is_me || self.sessions.is_live(*disk, now),
                is_fresh: is_me || self.sessions.is_fresh(*disk, now),
                is_lost: !is_me && age >= VOTER_LOST,
                is_gone: node.leaving.is_some(),
                is_caught_up: self.sessions.is_steady(*disk, node.boot, now)
                    && matched
                        .is_some_and(|at| *at > 0 && at.saturating_add(CATCH_UP_MAX.get()) >= end),
                is_voter: self.status.voters.contains(&node.id),
                is_leader: is_me,
            }
        });
        let retired =
            view.nodes.retired().values().filter(|old| self.status.voters.contains(&old.id));
        let retired: Vec<Peer> = retired
            .map(|old| Peer {
                id: old.id,
                zone: old.zone.clone(),
                is_live: false,
                is_fresh: false,
                is_lost: true,
                is_gone: true,
                is_caught_up: false,
                is_voter: true,
                is_leader: false,
            })
            .collect();
        // A retired voter counts until it is replaced, so that the number of voters does not drop.
        let staying = view.nodes.values().filter(|node| node.leaving.is_none()).count();
        let counted = staying + retired.len();
        let peers: Vec<Peer> = nodes.chain(retired).collect();
        voters::next_voters(counted, &peers)
    }

    /// Returns the sessions for the status API.
    pub(super) fn session_statuses(&self, view: &View, now: Now) -> Vec<SessionStatus> {
        if !self.is_voter {
            return Vec::new();
        }
        let statuses = self.sessions.iter().map(|(disk, session)| {
            // A node sends no heartbeats to itself.
            let is_me = *disk == self.me;
            let age = if is_me { None } else { self.sessions.age(*disk, now) };
            SessionStatus {
                disk: *disk,
                boot: session.boot,
                silent: age.unwrap_or_default(),
                applied: if is_me {
                    view.change_index(self.status.applied.0)
                } else {
                    session.applied
                },
                wall: session.wall,
            }
        });
        statuses.collect()
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let bounds = [
            ("sessions", self.sessions.len(), NODES_MAX),
            ("pending decisions", self.pending.len(), 6 * NODES_MAX),
            ("pending joins", self.joins.len(), JOINS_MAX.normal()),
        ];
        match bounds.iter().find(|(_, len, max)| len > max) {
            Some((what, len, max)) => Err(format!("{len} {what}; the limit is {max}")),
            None => self.failover.check(),
        }
    }
}
