//! Test harness: a cluster of control state machines with a reliable metadata log. The test chooses
//! the Raft leader.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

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

use crate::harness::registration;

/// The true wall time at the start of a test, in milliseconds.
const WALL_START: u64 = 1_000_000_000_000;
/// The simulation step, in microseconds.
const STEP: u64 = 10_000;

/// One boot of a node.
pub(super) struct Process {
    pub(super) control: Control,
    pub(super) registration: Registration,
    pub(super) started: u64,
    /// The number of metadata log entries that the process has applied.
    pub(super) applied: usize,
    pub(super) view: View,
    /// The Raft node id, once it is assigned.
    pub(super) node: Option<NodeId>,
    pub(super) halted: Option<Halt>,
    /// Whether the process has learned that its boot is registered.
    pub(super) joined: bool,
    pub(super) is_paused: bool,
    pub(super) replies: Vec<ControlResponse>,
    /// The error of the wall clock, in milliseconds.
    pub(super) clock_skew: i64,
    /// The cluster clock that the control state machine last published.
    clock: ClusterClock,
}

/// The processes, their network, and a model of the metadata Raft group.
pub(super) struct Cluster {
    /// True time, in microseconds.
    pub(super) now: u64,
    pub(super) rng: u64,
    pub(super) loss_percent: u64,
    pub(super) processes: Vec<Process>,
    pub(super) log: Vec<(ChangeIndex, Change)>,
    pub(super) next_index: u64,
    pub(super) voters: BTreeSet<NodeId>,
    pub(super) learners: BTreeSet<NodeId>,
    /// The index of the process that is the Raft leader.
    pub(super) leader: Option<usize>,
    pub(super) term: u64,
    /// The index of a process that accepts no connections.
    pub(super) unreachable: Option<usize>,
    /// The latest timestamp on the disks of processes started from now on.
    pub(super) newest: WallTime,
    pub(super) in_flight: VecDeque<(u64, usize, DiskId, ControlMessage)>,
    pub(super) voter_changes: Vec<BTreeSet<NodeId>>,
}

impl Cluster {
    pub(super) fn new(rng: u64, loss_percent: u64) -> Self {
        Self {
            now: 1_000_000,
            rng,
            loss_percent,
            processes: Vec::new(),
            log: Vec::new(),
            next_index: 1,
            voters: BTreeSet::from([NodeId(0)]),
            learners: BTreeSet::new(),
            leader: None,
            term: 0,
            unreachable: None,
            newest: WallTime(0),
            in_flight: VecDeque::new(),
            voter_changes: Vec::new(),
        }
    }

    pub(super) fn random_below(&mut self, below: u64) -> u64 {
        self.rng = self.rng.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.rng >> 33) % below
    }

    /// Starts a process on an empty disk. The first one bootstraps the cluster.
    pub(super) fn start(&mut self, info: Registration) -> usize {
        let founds = self.processes.is_empty().then_some(ClusterId(7));
        self.start_from(info, founds, 0)
    }

    /// Starts a process whose disk has the first `applied` entries of the log.
    pub(super) fn start_from(
        &mut self,
        info: Registration,
        founds: Option<ClusterId>,
        applied: usize,
    ) -> usize {
        let mut view = View::default();
        self.log[..applied].iter().for_each(|(index, change)| view.apply(*index, change));
        let node = view.nodes.get(&info.disk).map(|node| node.id);
        let node = node.or(founds.map(|_| NodeId(0)));
        // Every third clock is 15 minutes slow.
        let clock_skew = if info.disk.0.is_multiple_of(3) { -900_000 } else { 0 };
        let wall = WallTime((WALL_START + self.now / 1_000).saturating_add_signed(clock_skew));
        let origin = Now { since_start: Time(0), wall };
        let (shared_view, newest) = (Arc::new(view.clone()), self.newest);
        let seed = ControlInit { said: info.clone(), founds, view: shared_view, origin, newest };
        let mut control = Control::recover(seed);
        // Gossip reports all processes that have not halted as live.
        let running = self.processes.iter().filter(|other| other.halted.is_none());
        let known = running.map(|other| (other.registration.disk, Liveness::Live)).collect();
        let liveness = ControlInput::Judged(Arc::new(LivenessMap(known)));
        control.handle(origin, liveness, &mut Vec::new());
        let (started, halted, is_paused, replies) = (self.now, None, false, Vec::new());
        self.processes.push(Process {
            control,
            registration: info,
            started,
            applied,
            view,
            node,
            halted,
            joined: false,
            is_paused,
            replies,
            clock_skew,
            clock: ClusterClock::new(origin),
        });
        let at = self.processes.len() - 1;
        if founds.is_some() {
            self.set_leader(at);
        }
        at
    }

    /// Starts `count` nodes in three zones, and runs until they have formed a cluster.
    pub(super) fn formed(count: u128, rng: u64, loss_percent: u64) -> Self {
        let mut cluster = Self::new(rng, loss_percent);
        for disk in 1..=count {
            let zone = format!("z{}", disk % 3);
            cluster.start(Registration { zone, ..registration(DiskId(disk), Boot(1)) });
        }
        cluster.advance(6_000);
        cluster.expect_members(&(1..=count).collect::<Vec<_>>());
        cluster
    }

    pub(super) fn set_leader(&mut self, at: usize) {
        self.leader = Some(at);
        self.term += 1;
    }

    pub(super) fn is_running(&self, at: usize) -> bool {
        let process = &self.processes[at];
        process.halted.is_none() && !process.is_paused
    }

    pub(super) fn now_on(&self, at: usize) -> Now {
        let process = &self.processes[at];
        let wall = (WALL_START + self.now / 1_000).saturating_add_signed(process.clock_skew);
        Now { since_start: Time(self.now - process.started), wall: WallTime(wall) }
    }

    pub(super) fn feed(&mut self, at: usize, input: ControlInput) {
        if !self.is_running(at) {
            return;
        }
        let (now, mut effects) = (self.now_on(at), Vec::new());
        let process = &mut self.processes[at];
        process.control.handle(now, input, &mut effects);
        assert_eq!(process.control.check(), Ok(()));
        for effect in effects {
            self.perform(at, effect);
        }
    }

    pub(super) fn perform(&mut self, at: usize, effect: ControlEffect) {
        match effect {
            ControlEffect::Tell(clock) => self.processes[at].clock = clock,
            ControlEffect::Meet(view) => assert_eq!(view.check(), Ok(())),
            ControlEffect::Show(view) => {
                assert_eq!(view.check(), Ok(()));
                self.expect_time(at, &view);
            }
            ControlEffect::Propose(change) => {
                if self.leader.is_some_and(|leader| self.is_running(leader)) {
                    self.append(change);
                }
            }
            ControlEffect::Decide(change) => {
                if self.leader == Some(at) {
                    self.append(change);
                }
            }
            ControlEffect::Send { to, message, .. } => {
                if self.random_below(100) >= self.loss_percent {
                    let due = self.now + 1_000 + self.random_below(20_000);
                    self.in_flight.push_back((due, at, to, message));
                }
            }
            ControlEffect::Reconfigure(change) if self.leader == Some(at) => match change {
                RaftChange::AddLearner { node, .. } => {
                    assert!(!self.voters.contains(&node) && self.learners.insert(node));
                }
                RaftChange::Voters(next) => {
                    let out: Vec<NodeId> = self.voters.difference(&next).copied().collect();
                    self.learners.extend(out);
                    self.learners.retain(|id| !next.contains(id));
                    self.voters = next.clone();
                    self.voter_changes.push(next);
                }
                RaftChange::Remove(node) => assert!(self.learners.remove(&node)),
                RaftChange::HandOver => self.elect(),
            },
            ControlEffect::Joined(joined) => {
                assert!(!std::mem::replace(&mut self.processes[at].joined, true), "joined twice");
                self.processes[at].node = Some(joined.node);
            }
            ControlEffect::Halt(reason) => self.processes[at].halted = Some(reason),
            ControlEffect::Reply { response, .. } => self.processes[at].replies.push(response),
            ControlEffect::Reconfigure(_) | ControlEffect::AskShards { .. } => {}
        }
    }

    /// Checks that a registered process has the correct cluster time when it publishes a view.
    fn expect_time(&self, at: usize, view: &View) {
        let Process { registration: info, clock, .. } = &self.processes[at];
        let is_this_boot = |node: &Arc<Node>| (node.boot, node.run) == (info.boot, info.run);
        if view.nodes.get(&info.disk).is_some_and(is_this_boot) {
            let off = clock.at(self.now_on(at)).0.abs_diff(WALL_START + self.now / 1_000);
            assert!(off <= 1_000, "cluster time on node {} is off by {off} ms", info.disk);
        }
    }

    pub(super) fn append(&mut self, change: Change) {
        self.next_index += 1 + self.random_below(3);
        self.log.push((ChangeIndex(self.next_index), change));
    }

    /// Applies the missing log entries to a process, if it is a voter or a learner.
    pub(super) fn replicate(&mut self, at: usize) {
        let receives = |id: &NodeId| self.voters.contains(id) || self.learners.contains(id);
        let is_cut_off = self.unreachable == Some(at) && self.leader != Some(at);
        if is_cut_off || !self.processes[at].node.as_ref().is_some_and(receives) {
            return;
        }
        while self.is_running(at) && self.processes[at].applied < self.log.len() {
            let process = &mut self.processes[at];
            let (index, change) = self.log[process.applied].clone();
            process.applied += 1;
            process.view.apply(index, &change);
            let view = Arc::new(process.view.clone());
            self.feed(at, ControlInput::Decided { index, change, view });
        }
    }

    pub(super) fn status(&self, at: usize) -> RaftStatus {
        let is_leader = self.leader == Some(at);
        let leader = self.leader.and_then(|leader| self.processes[leader].node);
        let matched = |id: &NodeId| {
            let holder = self.processes.iter().find(|process| process.node == Some(*id));
            (*id, holder.map_or(0, |process| process.view.version.0))
        };
        let live = self.voters.iter().filter(|id| {
            (0..self.processes.len())
                .any(|at| self.is_running(at) && self.processes[at].node == Some(**id))
        });
        let has_quorum = live.count() * 2 > self.voters.len();
        RaftStatus {
            leader,
            term: self.term,
            is_leader_ready: is_leader,
            quorum_acked: (is_leader && has_quorum).then(|| self.now_on(at).since_start),
            voters: self.voters.clone(),
            undecided: BTreeSet::new(),
            is_joint: false,
            learners: self.learners.iter().map(matched).collect(),
            applied: self.processes[at].view.version,
        }
    }

    /// Advances time by `millis` milliseconds.
    pub(super) fn advance(&mut self, millis: u64) {
        let end = self.now + millis * 1_000;
        while self.now < end {
            self.now += STEP;
            for at in 0..self.processes.len() {
                self.replicate(at);
            }
            let all = std::mem::take(&mut self.in_flight);
            let (due, later): (VecDeque<_>, VecDeque<_>) =
                all.into_iter().partition(|(due, ..)| *due <= self.now);
            self.in_flight = later;
            for (_, from, to, message) in due {
                self.deliver(from, to, message);
            }
            for at in 0..self.processes.len() {
                if (self.now / STEP).is_multiple_of(10) {
                    let status = self.status(at);
                    self.feed(at, ControlInput::Raft(status));
                }
                let wakeup = self.processes[at].control.wakeup();
                if wakeup.is_some_and(|wakeup| wakeup <= self.now_on(at).since_start) {
                    self.feed(at, ControlInput::Woke);
                }
            }
        }
    }

    /// Delivers a message to every other process with the disk id `to`, because the network cannot
    /// tell a node from its clone.
    pub(super) fn deliver(&mut self, from: usize, to: DiskId, message: ControlMessage) {
        let info = &self.processes[from].registration;
        let sender = (info.disk, info.boot);
        for at in 0..self.processes.len() {
            let is_reached = at != from && self.unreachable != Some(at);
            if self.processes[at].registration.disk == to && is_reached {
                self.feed(at, ControlInput::Heard { from: sender, message: message.clone() });
            }
        }
    }

    pub(super) fn kill(&mut self, at: usize) {
        self.processes[at].is_paused = true;
        if self.leader == Some(at) {
            self.leader = None;
        }
    }

    /// Makes the next running voter the leader.
    pub(super) fn elect(&mut self) {
        let eligible = |at: &usize| {
            self.is_running(*at)
                && self.processes[*at].node.is_some_and(|id| self.voters.contains(&id))
        };
        let count = self.processes.len();
        let first = self.leader.map_or(0, |before| before + 1);
        let mut order = (0..count).map(|at| (first + at) % count);
        let leader = order.find(eligible).expect("a voter is running");
        self.set_leader(leader);
    }

    /// Returns the metadata after applying the whole log.
    pub(super) fn view(&self) -> View {
        let mut view = View::default();
        self.log.iter().for_each(|(index, change)| view.apply(*index, change));
        view
    }

    #[track_caller]
    pub(super) fn expect_members(&self, disks: &[u128]) {
        let view = self.view();
        let members: Vec<u128> = view.nodes.keys().map(|disk| disk.0).collect();
        assert_eq!(members, disks, "cluster members");
        for disk in disks {
            let mut running = (0..self.processes.len()).filter(|at| {
                self.is_running(*at) && self.processes[*at].registration.disk.0 == *disk
            });
            let is_current = running.all(|at| {
                self.processes[at].joined && self.processes[at].view.version == view.version
            });
            assert!(is_current, "node {disk} has not joined or has stale metadata");
        }
    }

    pub(super) fn down(&self) -> Vec<u128> {
        let view = self.view();
        let down = view.nodes.iter().filter(|(_, node)| node.down.is_some());
        down.map(|(disk, _)| disk.0).collect()
    }

    pub(super) fn count(&self, wanted: impl Fn(&Change) -> bool) -> usize {
        self.log.iter().filter(|(_, change)| wanted(change)).count()
    }

    pub(super) fn fail_changes(&self) -> usize {
        self.count(|change| matches!(change, Change::Fail { .. }))
    }

    pub(super) fn request(&mut self, at: usize, request: ControlRequest) {
        self.feed(at, ControlInput::Requested { id: RequestId(1), request });
    }
}
