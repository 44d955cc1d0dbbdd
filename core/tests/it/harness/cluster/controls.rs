//! Nodes that run the control state machine, on a model of Raft whose leader the test chooses.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::cluster::boot_history::BootHistory;
use sprawl_core::cluster::consensus::{RaftChange, RaftStatus};
use sprawl_core::cluster::control::ControlInit;
use sprawl_core::cluster::event::{
    ControlEffect, ControlInput, ControlRequest, ControlResponse, Halt,
};
use sprawl_core::cluster::liveness::{Liveness, LivenessMap};
use sprawl_core::cluster::message::ControlMessage;
use sprawl_core::cluster::metadata::{Change, Node, Registration, View};
use sprawl_core::cluster::{ClusterClock, Control};
use sprawl_core::ids::*;
use sprawl_core::state_machine::Machine;
use sprawl_core::time::{Now, Time, WallTime};

use super::{Cluster, Member, Packet};
use crate::harness::registration;

/// The true wall time at the start of a test, in milliseconds.
const WALL_START: u64 = 1_000_000_000_000;
/// The interval at which each process learns Raft's status, in microseconds.
const STATUS_INTERVAL: u64 = 100_000;

pub(crate) type ControlCluster = Cluster<Process>;

/// One boot of a node.
pub(crate) struct Process {
    pub(crate) control: Control,
    pub(crate) registration: Registration,
    pub(crate) started: u64,
    /// The number of metadata log entries that the process has applied.
    pub(crate) applied: usize,
    pub(crate) view: Arc<View>,
    /// The Raft node id, once it is assigned.
    pub(crate) node: Option<NodeId>,
    pub(crate) halted: Option<Halt>,
    /// Whether the process has learned that its boot is registered.
    pub(crate) joined: bool,
    pub(crate) is_paused: bool,
    pub(crate) replies: Vec<ControlResponse>,
    /// The error of the wall clock, in milliseconds.
    pub(crate) clock_skew: i64,
    /// The cluster clock that the control state machine last published.
    clock: ClusterClock,
}

/// A model of the metadata Raft group, and of the disks.
#[derive(Default)]
pub(crate) struct ControlEnvironment {
    pub(crate) voters: BTreeSet<NodeId>,
    pub(crate) learners: BTreeSet<NodeId>,
    /// The position of the process that is the Raft leader.
    pub(crate) leader: Option<usize>,
    pub(crate) term: u64,
    pub(crate) voter_changes: Vec<BTreeSet<NodeId>>,
    /// The latest timestamp on the disks of processes started from now on.
    pub(crate) newest: WallTime,
    /// The boot history of the next process that starts.
    pub(crate) history: BootHistory,
}

impl Member for Process {
    type Message = ControlMessage;
    type Environment = ControlEnvironment;
    const STEP: Duration = Duration::from_millis(10);

    fn identity(&self) -> (DiskId, Boot) {
        (self.registration.disk, self.registration.boot)
    }

    fn on_packet(cluster: &mut ControlCluster, at: usize, packet: Packet<ControlMessage>) {
        // A message to the sender's own disk id is meant for a clone.
        if at != packet.sender {
            cluster.feed(at, ControlInput::Received { from: packet.from, message: packet.message });
        }
    }

    fn on_step(cluster: &mut ControlCluster) {
        for at in 0..cluster.nodes.len() {
            cluster.replicate(at);
        }
        cluster.deliver_due();
        for at in 0..cluster.nodes.len() {
            if cluster.now.since_start.0.is_multiple_of(STATUS_INTERVAL) {
                let status = cluster.status(at);
                cluster.feed(at, ControlInput::Raft(status));
            }
            let wakeup = cluster.nodes[at].control.wakeup();
            if wakeup.is_some_and(|wakeup| wakeup <= cluster.now_on(at).since_start) {
                cluster.feed(at, ControlInput::Woke);
            }
        }
    }
}

impl ControlCluster {
    pub(crate) fn new(rng: u64, loss_percent: u64) -> Self {
        let mut cluster = Self {
            rng,
            last_index: ChangeIndex(1),
            index_gap_max: 2,
            loss_percent,
            latency_micros: 1_000..21_000,
            ..Self::empty()
        };
        cluster.now.since_start = Time(1_000_000);
        cluster.env.voters.insert(NodeId(0));
        cluster
    }

    /// Starts a process on an empty disk. The first one bootstraps the cluster.
    pub(crate) fn start(&mut self, info: Registration) -> usize {
        let founds = self.nodes.is_empty().then_some(ClusterId(7));
        self.start_from(info, founds, 0)
    }

    /// Starts a process whose disk has the first `applied` entries of the log.
    pub(crate) fn start_from(
        &mut self,
        info: Registration,
        founds: Option<ClusterId>,
        applied: usize,
    ) -> usize {
        let view = self.view_after(applied);
        let node = view.nodes.get(&info.disk).map(|node| node.id);
        let node = node.or(founds.map(|_| NodeId(0)));
        // Every third clock is 15 minutes slow.
        let clock_skew = if info.disk.0.is_multiple_of(3) { -900_000 } else { 0 };
        let wall = WallTime(
            (WALL_START + self.now.since_start.0 / 1_000).saturating_add_signed(clock_skew),
        );
        let origin = Now { since_start: Time(0), wall };
        let newest = self.env.newest;
        let seed = ControlInit { said: info.clone(), founds, view: view.clone(), origin, newest };
        let history = std::mem::take(&mut self.env.history);
        let mut control = Control::recover(seed).with_history(history);
        // Gossip reports all processes that have not halted as live.
        let running = self.nodes.iter().filter(|other| other.halted.is_none());
        let known = running.map(|other| (other.registration.disk, Liveness::Live)).collect();
        let liveness = ControlInput::Liveness(Arc::new(LivenessMap(known)));
        control.handle(origin, liveness, &mut Vec::new());
        let started = self.now.since_start.0;
        self.nodes.push(Process {
            control,
            registration: info,
            started,
            applied,
            view,
            node,
            halted: None,
            joined: false,
            is_paused: false,
            replies: Vec::new(),
            clock_skew,
            clock: ClusterClock::new(origin),
        });
        let at = self.nodes.len() - 1;
        if founds.is_some() {
            self.set_leader(at);
        }
        at
    }

    /// Starts `count` nodes in three zones, and runs until they have formed a cluster.
    pub(crate) fn formed(count: u128, rng: u64, loss_percent: u64) -> Self {
        let mut cluster = Self::new(rng, loss_percent);
        for disk in 1..=count {
            let zone = format!("z{}", disk % 3);
            cluster.start(Registration { zone, ..registration(DiskId(disk), Boot(1)) });
        }
        cluster.advance_millis(6_000);
        cluster.expect_members(&(1..=count).collect::<Vec<_>>());
        cluster
    }

    pub(crate) fn set_leader(&mut self, at: usize) {
        self.env.leader = Some(at);
        self.env.term += 1;
    }

    fn is_running(&self, at: usize) -> bool {
        let process = &self.nodes[at];
        process.halted.is_none() && !process.is_paused
    }

    pub(crate) fn now_on(&self, at: usize) -> Now {
        let process = &self.nodes[at];
        let wall =
            (WALL_START + self.now.since_start.0 / 1_000).saturating_add_signed(process.clock_skew);
        Now { since_start: Time(self.now.since_start.0 - process.started), wall: WallTime(wall) }
    }

    pub(crate) fn feed(&mut self, at: usize, input: ControlInput) {
        if !self.is_running(at) {
            return;
        }
        let now = self.now_on(at);
        let mut effects = Vec::new();
        let process = &mut self.nodes[at];
        process.control.handle(now, input, &mut effects);
        assert_eq!(process.control.check(), Ok(()));
        for effect in effects {
            self.perform(at, effect);
        }
    }

    fn perform(&mut self, at: usize, effect: ControlEffect) {
        match effect {
            ControlEffect::PublishClock(clock) => self.nodes[at].clock = clock,
            ControlEffect::ControllerLost(_) => {}
            ControlEffect::PublishNodes(view) => assert_eq!(view.check(), Ok(())),
            ControlEffect::PublishView(view) => {
                assert_eq!(view.check(), Ok(()));
                self.expect_time(at, &view);
            }
            ControlEffect::Propose(change) => {
                if self.env.leader.is_some_and(|leader| self.is_running(leader)) {
                    self.append(change);
                }
            }
            ControlEffect::Decide(change) => {
                if self.env.leader == Some(at) {
                    self.append(change);
                }
            }
            ControlEffect::Send { to, message, .. } => {
                self.transmit(at, to, message);
            }
            ControlEffect::Reconfigure(change) if self.env.leader == Some(at) => match change {
                RaftChange::AddLearner { node, .. } => {
                    assert!(!self.env.voters.contains(&node) && self.env.learners.insert(node));
                }
                RaftChange::Voters(next) => {
                    let out: Vec<NodeId> = self.env.voters.difference(&next).copied().collect();
                    self.env.learners.extend(out);
                    self.env.learners.retain(|id| !next.contains(id));
                    self.env.voters = next.clone();
                    self.env.voter_changes.push(next);
                }
                RaftChange::Remove(node) => assert!(self.env.learners.remove(&node)),
                RaftChange::HandOver => self.elect(),
            },
            ControlEffect::Joined(joined) => {
                assert!(!std::mem::replace(&mut self.nodes[at].joined, true), "joined twice");
                self.nodes[at].node = Some(joined.node);
            }
            ControlEffect::Halt(reason) => self.nodes[at].halted = Some(reason),
            ControlEffect::Reply { response, .. } => self.nodes[at].replies.push(response),
            ControlEffect::Reconfigure(_) | ControlEffect::AskShards { .. } => {}
        }
    }

    /// Checks that a registered process has the correct cluster time when it publishes a view.
    fn expect_time(&self, at: usize, view: &View) {
        let Process { registration: info, clock, .. } = &self.nodes[at];
        let is_this_boot = |node: &Arc<Node>| (node.boot, node.run) == (info.boot, info.run);
        if view.nodes.get(&info.disk).is_some_and(is_this_boot) {
            let off =
                clock.at(self.now_on(at)).0.abs_diff(WALL_START + self.now.since_start.0 / 1_000);
            assert!(off <= 1_000, "cluster time on node {} is off by {off} ms", info.disk);
        }
    }

    /// Applies the missing log entries to a process, if it is a voter or a learner.
    fn replicate(&mut self, at: usize) {
        let receives = |id: &NodeId| self.env.voters.contains(id) || self.env.learners.contains(id);
        let is_cut_off = self.unreachable == Some(at) && self.env.leader != Some(at);
        if is_cut_off || !self.nodes[at].node.as_ref().is_some_and(receives) {
            return;
        }
        while self.is_running(at) && self.nodes[at].applied < self.log.len() {
            let applied = self.nodes[at].applied;
            let (index, change) = self.log[applied].clone();
            let view = self.view_after(applied + 1);
            self.nodes[at].applied += 1;
            self.nodes[at].view = view.clone();
            self.feed(at, ControlInput::Decided { index, change, view });
        }
    }

    fn status(&self, at: usize) -> RaftStatus {
        let is_leader = self.env.leader == Some(at);
        let leader = self.env.leader.and_then(|leader| self.nodes[leader].node);
        let matched = |id: &NodeId| {
            let holder = self.nodes.iter().find(|process| process.node == Some(*id));
            (*id, holder.map_or(0, |process| process.view.version.0))
        };
        let live = self.env.voters.iter().filter(|id| {
            (0..self.nodes.len()).any(|at| self.is_running(at) && self.nodes[at].node == Some(**id))
        });
        let has_quorum = live.count() * 2 > self.env.voters.len();
        RaftStatus {
            leader,
            term: self.env.term,
            is_leader_ready: is_leader,
            quorum_acked: (is_leader && has_quorum).then(|| self.now_on(at).since_start),
            voters: self.env.voters.clone(),
            undecided: BTreeSet::new(),
            is_joint: false,
            learners: self.env.learners.iter().map(matched).collect(),
            applied: self.nodes[at].view.version,
        }
    }

    pub(crate) fn advance_millis(&mut self, millis: u64) {
        self.advance(Duration::from_millis(millis));
    }

    pub(crate) fn kill(&mut self, at: usize) {
        self.nodes[at].is_paused = true;
        if self.env.leader == Some(at) {
            self.env.leader = None;
        }
    }

    /// Makes the next running voter the leader.
    pub(crate) fn elect(&mut self) {
        let eligible = |at: &usize| {
            self.is_running(*at)
                && self.nodes[*at].node.is_some_and(|id| self.env.voters.contains(&id))
        };
        let count = self.nodes.len();
        let first = self.env.leader.map_or(0, |before| before + 1);
        let mut order = (0..count).map(|at| (first + at) % count);
        let leader = order.find(eligible).expect("a voter is running");
        self.set_leader(leader);
    }

    #[track_caller]
    pub(crate) fn expect_members(&self, disks: &[u128]) {
        let view = &self.view;
        let members: Vec<u128> = view.nodes.keys().map(|disk| disk.0).collect();
        assert_eq!(members, disks, "cluster members");
        for disk in disks {
            let mut running = (0..self.nodes.len())
                .filter(|at| self.is_running(*at) && self.nodes[*at].registration.disk.0 == *disk);
            let is_current = running
                .all(|at| self.nodes[at].joined && self.nodes[at].view.version == view.version);
            assert!(is_current, "node {disk} has not joined or has stale metadata");
        }
    }

    pub(crate) fn down(&self) -> Vec<u128> {
        let view = &self.view;
        let down = view.nodes.iter().filter(|(_, node)| node.down.is_some());
        down.map(|(disk, _)| disk.0).collect()
    }

    fn count(&self, wanted: impl Fn(&Change) -> bool) -> usize {
        self.log.iter().filter(|(_, change)| wanted(change)).count()
    }

    pub(crate) fn fail_changes(&self) -> usize {
        self.count(|change| matches!(change, Change::Fail { .. }))
    }

    pub(crate) fn request(&mut self, at: usize, request: ControlRequest) {
        self.feed(at, ControlInput::Requested { id: RequestId(1), request });
    }
}
