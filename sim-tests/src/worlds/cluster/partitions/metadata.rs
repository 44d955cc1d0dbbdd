//! A model of the metadata Raft group: one log, a leader that needs a quorum, and members that
//! learn of changes only over a working link to that leader. The cluster world tests the real one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::cluster::consensus::{RaftChange, RaftStatus};
use sprawl_core::cluster::event::{ControlEffect, ControlInput};
use sprawl_core::cluster::metadata::{Change, FEATURE_LEVEL, View};
use sprawl_core::cluster::topic::{Durability, TopicConfig};
use sprawl_core::ids::{Boot, ClusterId, NodeId};

use super::node::{Node, NodeInput};
use super::{Address, Event, PartitionsPlan, World};
use crate::event_log::MachineStatus;
use crate::invariants::{FeatureLevels, Findings};

pub(super) const CLUSTER: ClusterId = ClusterId(1);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
const ELECTION_TIMEOUT: Duration = Duration::from_millis(400);
const INITIAL_VOTERS: usize = 3;

#[derive(Default)]
pub(super) struct MetadataLog {
    /// Each committed change, with the view after it.
    entries: Vec<(Change, Arc<View>)>,
    voters: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
    leader: Option<Address>,
    term: u64,
    /// The time at which an election begins, unless the leader reaches a quorum before.
    election_at: Duration,
    /// The time at which the newest proposal is decided.
    last_decision: Duration,
}

pub(super) struct Proposal {
    machine: usize,
    change: Change,
    /// The only term in which a decision of the controller may commit.
    term: Option<u64>,
}

impl MetadataLog {
    /// Returns the log of a cluster that has registered the first boot of each node.
    pub(super) fn bootstrap(plan: &PartitionsPlan, nodes: &[Node], findings: &Findings) -> Self {
        let mut log = Self::default();
        log.append(Change::Bootstrap { cluster: CLUSTER });
        for node in nodes {
            log.append(Change::Register(node.registration(Boot(1))));
        }
        let level = nodes.iter().map(|node| node.level).min().unwrap_or(FEATURE_LEVEL);
        let raise = Change::Raise { level };
        log.append(raise.clone());
        let effects = [ControlEffect::Decide(raise), ControlEffect::PublishView(log.view())];
        FeatureLevels::on_control_effects(&effects, findings);
        for (name, topic) in plan.topic_names().into_iter().zip(&plan.topics) {
            let mut config =
                TopicConfig { replication: topic.replication, ..TopicConfig::default() };
            if topic.acknowledges_early {
                config.durability = Durability::Replicated;
            }
            if topic.commits_alone {
                config.min_in_sync = Some(1);
            }
            log.append(Change::create_topic(name, config));
        }
        let view = log.view();
        let mut members = view.nodes.values().map(|node| node.id);
        log.voters = members.by_ref().take(INITIAL_VOTERS).collect();
        log.learners = members.collect();
        log
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn view(&self) -> Arc<View> {
        self.view_after(self.len())
    }

    /// Returns the view after the first `count` changes.
    pub(super) fn view_after(&self, count: usize) -> Arc<View> {
        self.entries[..count].last().map(|(_, view)| view.clone()).unwrap_or_default()
    }

    /// Returns the status of a member that has not heard from a leader yet.
    pub(super) fn leaderless_status(&self) -> RaftStatus {
        RaftStatus { voters: self.voters.clone(), ..RaftStatus::default() }
    }

    pub(super) fn append(&mut self, change: Change) {
        let mut view = View::clone(&self.view());
        view.apply(view.version.next(), &change);
        self.entries.push((change, Arc::new(view)));
    }

    /// Checks that the newest entry has applied no stale ISR change (InSyncHoldsCommitted). The
    /// leader no longer waits for a replica that such a change adds, so it may lack entries.
    fn check_stale_isr_changes(&self, findings: &Findings) {
        let [.., (_, before), (change, after)] = self.entries.as_slice() else { return };
        let Change::ChangeIsr { changes, .. } = change else { return };
        for isr_change in changes {
            let id = isr_change.partition;
            let Some(old) = before.partitions.get(&id) else { continue };
            // An entry may have several changes of a partition. One that is current may alter it.
            let has_current_change =
                changes.iter().any(|one| one.partition == id && one.version == old.version);
            if !has_current_change && after.partitions.get(&id) != Some(old) {
                let detail = format!(
                    "partition {id}: an ISR change based on version {} was applied to version {}",
                    isr_change.version, old.version
                );
                findings.violated("InSyncHoldsCommitted", detail);
            }
        }
    }
}

impl World {
    /// Submits a change. With `term`, it commits only if that is still the term of the leader.
    pub(super) fn propose(&mut self, machine: usize, change: Change, term: Option<u64>) {
        let round_trip = self.latency(2 * self.plan.link_us_max + self.plan.disk_us_max);
        self.metadata.last_decision = self.metadata.last_decision.max(self.now + round_trip);
        let delay = self.metadata.last_decision - self.now;
        self.schedule(delay, Event::Proposal(Proposal { machine, change, term }));
    }

    pub(super) fn decide(&mut self, Proposal { machine, change, term }: Proposal) {
        let Some(leader) = self.working_leader() else { return };
        let is_current = term.is_none_or(|term| term == self.metadata.term && machine == leader);
        if is_current && self.network.connects(machine, leader) {
            self.metadata.append(change);
            self.metadata.check_stale_isr_changes(&self.findings);
            self.replicate_metadata(leader);
        }
    }

    pub(super) fn reconfigure(&mut self, machine: usize, change: RaftChange) {
        if self.working_leader() != Some(machine) {
            return;
        }
        let MetadataLog { voters, learners, .. } = &mut self.metadata;
        match change {
            RaftChange::AddLearner { node, .. } => {
                learners.insert(node);
            }
            RaftChange::Remove(node) => {
                learners.remove(&node);
            }
            RaftChange::Voters(next) => {
                learners.append(voters);
                learners.retain(|node| !next.contains(node));
                *voters = next;
            }
            RaftChange::HandOver => self.elect(Some(machine)),
        }
    }

    pub(super) fn on_raft_heartbeat(&mut self) {
        if self.working_leader().is_none() && self.now >= self.metadata.election_at {
            self.elect(None);
        }
        if let Some(leader) = self.working_leader() {
            self.metadata.election_at = self.now + ELECTION_TIMEOUT;
            self.replicate_metadata(leader);
        }
        // A single node leads until it restarts.
        if self.nodes.len() > 1 {
            self.schedule(HEARTBEAT_INTERVAL, Event::RaftHeartbeat);
        }
    }

    /// Lets a member apply the first `count` changes, and then tells it of the new status.
    pub(super) fn apply_metadata(&mut self, machine: usize, count: usize, status: RaftStatus) {
        while self.nodes[machine].applied < count {
            let (change, view) = self.metadata.entries[self.nodes[machine].applied].clone();
            self.nodes[machine].applied += 1;
            self.step_control(machine, ControlInput::Decided { index: view.version, change, view });
        }
        let known = &mut self.process(machine).raft;
        if status.term < known.term || status == *known {
            return;
        }
        let is_new_term = status.term > known.term;
        *known = status.clone();
        if is_new_term && status.is_leader_ready {
            self.observer.log_process(machine, MachineStatus::Leader, "leads the metadata log");
        } else if is_new_term {
            self.observer.log_process(machine, MachineStatus::Follower, "follows the metadata log");
        }
        self.step_control(machine, ControlInput::Raft(status));
    }

    /// Returns the machine of the leader, if that can reach a quorum.
    pub(super) fn working_leader(&self) -> Option<usize> {
        let leader = self.metadata.leader?;
        let is_working =
            self.nodes[leader.machine].address() == leader && self.has_quorum(leader.machine);
        is_working.then_some(leader.machine)
    }

    fn elect(&mut self, excluded: Option<usize>) {
        let machines = self.rng.shuffled(0..self.nodes.len());
        let can_lead = |machine: &usize| Some(*machine) != excluded && self.has_quorum(*machine);
        if let Some(machine) = machines.into_iter().find(can_lead) {
            self.metadata.leader = Some(self.nodes[machine].address());
            self.metadata.term += 1;
        }
    }

    fn has_quorum(&self, machine: usize) -> bool {
        let voters = &self.metadata.voters;
        let votes = |node: &Node| {
            node.is_responsive()
                && self.raft_id(node).is_some_and(|id| voters.contains(&id))
                && self.network.connects(machine, node.machine)
        };
        let count = self.nodes.iter().filter(|node| votes(node)).count();
        votes(&self.nodes[machine]) && count * 2 > voters.len()
    }

    fn raft_id(&self, node: &Node) -> Option<NodeId> {
        let (_, view) = self.metadata.entries.last()?;
        view.nodes.get(&node.id).map(|known| known.id)
    }

    /// Renews the leader's lease, and sends the log to the members that lack some of it.
    fn replicate_metadata(&mut self, leader: usize) {
        for machine in 0..self.nodes.len() {
            let node = &self.nodes[machine];
            let Some(process) = &node.process else { continue };
            if !node.is_responsive() {
                continue;
            }
            let MetadataLog { voters, learners, term, .. } = &self.metadata;
            let is_leader = machine == leader;
            let mut count = self.metadata.len();
            if !is_leader && self.now < node.stale_until {
                count = count.saturating_sub(node.stale_changes).max(node.applied);
            }
            let is_member = |id: NodeId| voters.contains(&id) || learners.contains(&id);
            let is_behind =
                node.applied < count || process.raft.term < *term || process.raft.voters != *voters;
            if !(is_leader || is_behind) || !self.raft_id(node).is_some_and(is_member) {
                continue;
            }
            let matched = |id: &NodeId| {
                let learner = self.nodes.iter().find(|node| self.raft_id(node) == Some(*id));
                (*id, learner.map_or(0, |node| node.applied as u64))
            };
            let status = RaftStatus {
                leader: self.raft_id(&self.nodes[leader]),
                term: *term,
                is_leader_ready: is_leader,
                quorum_acked: is_leader.then(|| process.clocks(self.now).since_start),
                learners: learners.iter().map(matched).collect(),
                applied: self.metadata.view_after(count).version,
                ..self.metadata.leaderless_status()
            };
            self.transmit(leader, node.address(), NodeInput::Metadata { count, status });
        }
    }
}
