//! A model of the metadata Raft group, with the timeouts and the batch size of the real one.
//!
//! One batch is in flight at a time. Each change is applied once, and all nodes share the view, but
//! each waits for its copy from the leader, for its own sync and for the time to apply it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::cluster::consensus::{RaftChange, RaftStatus};
use sprawl_core::cluster::controller::voters_wanted;
use sprawl_core::cluster::event::{ControlEffect, ControlInput};
use sprawl_core::cluster::metadata::{Change, FEATURE_LEVEL, View, copysets_per_node_update};
use sprawl_core::ids::{ClusterId, NodeId};
use sprawl_core::wire;

use super::node::{Input, Node};
use super::{Event, UNIT_TIME, World};
use crate::invariants::{FeatureLevels, Findings};
use crate::worlds::cluster::partitions::clocks;

pub(super) const CLUSTER: ClusterId = ClusterId(1);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
/// The time without a leader: its lease of 600 ms, and an election timeout.
const ELECTION_MS_MIN: u64 = 900;
const ELECTION_MS_MAX: u64 = 1_200;
/// The time for which a proposal waits for a leader.
const PROPOSAL_WAIT: Duration = Duration::from_secs(5);
const BATCH_ENTRIES_MAX: usize = 32;
/// The leader sends all copies of the log through one interface of 10 Gbit/s.
const BYTES_PER_MICROSECOND: u64 = 1_250;

#[derive(Default)]
pub(super) struct MetadataLog {
    pub(super) view: Arc<View>,
    /// The members, by machine.
    members: Vec<Member>,
    pub(super) voters: BTreeSet<NodeId>,
    leader: Option<usize>,
    term: u64,
    /// The end of the election in progress.
    elected_at: Option<Duration>,
    proposals: VecDeque<Proposal>,
    is_committing: bool,
    /// The time until which the leader's interface is busy.
    sending_until: Duration,
}

struct Member {
    id: NodeId,
    /// Whether the present leader has sent its status and all committed changes.
    is_current: bool,
    /// The time at which the member has applied all that was sent.
    applied_at: Duration,
}

pub(super) struct Proposal {
    change: Change,
    /// The only term in which a decision of the controller may commit.
    term: Option<u64>,
    proposed_at: Duration,
}

impl MetadataLog {
    /// Returns the log of a cluster that has registered the first boot of each node.
    pub(super) fn bootstrap(
        nodes: &[Node],
        copysets_per_node: Option<u32>,
        findings: &Findings,
    ) -> Self {
        let mut log = Self { elected_at: Some(Duration::ZERO), ..Self::default() };
        log.append(&Change::Bootstrap { cluster: CLUSTER });
        for node in nodes {
            log.append(&Change::Register(node.registration.clone()));
            let id = log.view.nodes[&node.registration.disk].id;
            log.members.push(Member { id, is_current: false, applied_at: Duration::ZERO });
        }
        let raise = Change::Raise { level: FEATURE_LEVEL };
        log.append(&raise);
        let effects = [ControlEffect::Decide(raise), ControlEffect::PublishView(log.view.clone())];
        FeatureLevels::on_control_effects(&effects, findings);
        if let Some(count) = copysets_per_node {
            log.append(&Change::Set { updates: vec![copysets_per_node_update(count)] });
        }
        // Consecutive machines are in different zones, as far as the zones' sizes allow.
        log.voters = log.members[..voters_wanted(nodes.len())].iter().map(|one| one.id).collect();
        log
    }

    /// Applies changes at once. The members get them as a snapshot.
    pub(super) fn install(&mut self, changes: impl Iterator<Item = Change>) {
        changes.for_each(|change| self.append(&change));
        self.outdate_members();
    }

    pub(super) fn voter_machines(&self) -> Vec<usize> {
        (0..self.members.len()).filter(|at| self.voters.contains(&self.members[*at].id)).collect()
    }

    pub(super) fn leaderless_status(&self) -> RaftStatus {
        RaftStatus { voters: self.voters.clone(), ..RaftStatus::default() }
    }

    pub(super) fn on_stopped(&mut self, machine: usize) {
        self.members[machine].is_current = false;
        if self.leader == Some(machine) {
            self.depose();
        }
    }

    pub(super) fn reconfigure(&mut self, machine: usize, change: RaftChange) {
        if self.leader != Some(machine) {
            return;
        }
        match change {
            RaftChange::Voters(voters) => {
                self.voters = voters;
                self.outdate_members();
            }
            RaftChange::HandOver => self.depose(),
            RaftChange::AddLearner { .. } | RaftChange::Remove(_) => {
                panic!("no node joins or leaves in this world")
            }
        }
    }

    /// Ends the leader's term. What it has not committed is lost.
    fn depose(&mut self) {
        self.leader = None;
        self.proposals.clear();
        self.is_committing = false;
    }

    fn outdate_members(&mut self) {
        self.members.iter_mut().for_each(|member| member.is_current = false);
    }

    fn append(&mut self, change: &Change) {
        let view = Arc::make_mut(&mut self.view);
        view.apply(view.version.next(), change);
    }
}

impl World {
    /// Submits a change. With `term`, it is a decision of the leader of that term.
    pub(super) fn propose(&mut self, change: Change, term: Option<u64>) {
        self.work(units(&change));
        let latency = if term.is_some() { Duration::ZERO } else { self.stream_latency() };
        self.schedule(latency, Event::Propose(Proposal { change, term, proposed_at: self.now }));
    }

    pub(super) fn on_proposal(&mut self, proposal: Proposal) {
        let log = &mut self.metadata;
        if proposal.term.is_none_or(|term| term == log.term && log.leader.is_some()) {
            log.proposals.push_back(proposal);
            self.start_batch();
        }
    }

    pub(super) fn on_raft_heartbeat(&mut self) {
        self.schedule(HEARTBEAT_INTERVAL, Event::RaftHeartbeat);
        let voters = self.running_voters();
        let has_quorum = voters.len() * 2 > self.metadata.voters.len();
        if self.metadata.leader.is_some_and(|leader| !has_quorum || !voters.contains(&leader)) {
            self.metadata.depose();
        }
        if self.metadata.leader.is_none() && has_quorum {
            self.elect(&voters);
        }
        let Some(leader) = self.metadata.leader else { return };
        for machine in 0..self.nodes.len() {
            if self.nodes[machine].process.is_none() {
                continue;
            }
            let status = |world: &mut Self| ControlInput::Raft(world.status(machine, leader));
            if !std::mem::replace(&mut self.metadata.members[machine].is_current, true) {
                let arrival = self.now + self.stream_latency() + self.sync_latency();
                let view = self.metadata.view.clone();
                self.apply_at(machine, arrival, 1, ControlInput::Installed { view });
                let input = status(self);
                self.apply_at(machine, arrival, 1, input);
            } else if machine == leader && self.process(leader).term == self.metadata.term {
                let input = status(self);
                self.post(leader, Duration::ZERO, Input::Control(input));
            }
        }
        self.start_batch();
    }

    pub(super) fn commit(&mut self, term: u64, count: usize) {
        if term != self.metadata.term {
            return;
        }
        let Some(leader) = self.metadata.leader else {
            return;
        };
        let mut entries = Vec::new();
        let mut bytes = 0;
        for Proposal { change, .. } in Vec::from_iter(self.metadata.proposals.drain(..count)) {
            self.log_change(&change);
            self.metadata.append(&change);
            bytes += wire::encode(&change).len() as u64;
            entries.push((change, self.metadata.view.clone()));
        }
        for machine in 0..self.nodes.len() {
            if !self.metadata.members[machine].is_current {
                continue;
            }
            let mut arrival = self.now;
            if machine != leader {
                let sent = self.metadata.sending_until.max(self.now)
                    + Duration::from_micros(bytes / BYTES_PER_MICROSECOND);
                self.metadata.sending_until = sent;
                arrival = sent + self.stream_latency() + self.sync_latency();
            }
            for (change, view) in entries.iter().cloned() {
                let units = units(&change);
                let input = ControlInput::Decided { index: view.version, change, view };
                self.apply_at(machine, arrival, units, input);
            }
        }
        self.metadata.is_committing = false;
        self.start_batch();
    }

    /// Sends the oldest proposals to the voters. They commit once a majority has synced them.
    fn start_batch(&mut self) {
        let log = &self.metadata;
        if log.leader.is_none() || log.is_committing || log.proposals.is_empty() {
            return;
        }
        let commit =
            Event::Commit { term: log.term, count: log.proposals.len().min(BATCH_ENTRIES_MAX) };
        let sent = log.sending_until.max(self.now);
        let mut round_trips = Vec::new();
        for _ in self.running_voters() {
            round_trips.push(self.stream_latency() + self.sync_latency() + self.stream_latency());
        }
        round_trips.sort();
        if let Some(&of_majority) = round_trips.get(self.metadata.voters.len() / 2) {
            self.metadata.is_committing = true;
            self.schedule_at(sent + of_majority, commit);
        }
    }

    fn elect(&mut self, voters: &[usize]) {
        let now = self.now;
        let log = &mut self.metadata;
        let duration = Duration::from_millis(self.rng.range(ELECTION_MS_MIN, ELECTION_MS_MAX));
        if now < *log.elected_at.get_or_insert(now + duration) {
            return;
        }
        let leader = self.rng.pick(voters);
        log.elected_at = None;
        log.leader = Some(leader);
        log.term += 1;
        log.proposals.retain(|proposal| now < proposal.proposed_at + PROPOSAL_WAIT);
        log.outdate_members();
        self.observer.log_world(&format!("machine {leader} leads the metadata log"));
    }

    fn running_voters(&self) -> Vec<usize> {
        let mut voters = self.metadata.voter_machines();
        voters.retain(|machine| self.nodes[*machine].process.is_some());
        voters
    }

    fn status(&mut self, machine: usize, leader: usize) -> RaftStatus {
        let since_start = clocks(self.process(machine).started, self.now).since_start;
        let log = &self.metadata;
        let members = log.members.iter().zip(&self.nodes);
        let learners = members.filter(|(member, _)| !log.voters.contains(&member.id));
        RaftStatus {
            leader: Some(log.members[leader].id),
            term: log.term,
            is_leader_ready: machine == leader,
            quorum_acked: (machine == leader).then_some(since_start),
            learners: learners.map(|(member, node)| (member.id, node.view.version.0)).collect(),
            applied: log.view.version,
            ..log.leaderless_status()
        }
    }

    /// Passes an input to a member's control machine, once it has applied it and all before it.
    fn apply_at(&mut self, machine: usize, arrival: Duration, units: usize, input: ControlInput) {
        let member = &mut self.metadata.members[machine];
        let at = member.applied_at.max(arrival) + UNIT_TIME * units as u32;
        member.applied_at = at;
        self.schedule_at(at, Event::Arrive(self.nodes[machine].address(), Input::Control(input)));
    }

    fn log_change(&self, change: &Change) {
        if let Change::Fail { nodes, .. } = change {
            self.observer.log_world(&format!("{} nodes are declared failed", nodes.len()));
        }
        if let Change::Fail { changes, .. } | Change::ChangePartitions { changes } = change {
            let leaders = changes.iter().filter(|update| update.leader.is_some()).count();
            let placed: usize = changes.iter().map(|update| update.placed.len()).sum();
            self.observer.log_world(&format!(
                "the controller changes {} partitions: {leaders} leaders, {placed} new replicas",
                changes.len()
            ));
        }
    }
}

/// Returns the units of work that it takes to make or to apply a change.
fn units(change: &Change) -> usize {
    if let Change::Fail { changes, .. } | Change::ChangePartitions { changes } = change {
        changes.len()
    } else if let Change::ChangeIsr { changes, .. } = change {
        changes.len()
    } else {
        1
    }
}
