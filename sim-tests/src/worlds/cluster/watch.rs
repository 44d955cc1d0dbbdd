//! Observes every state machine step and every Raft event of a cluster. Each one is added to the
//! run's hash chain and passed to the invariant checkers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sprawl_core::broker::Shard;
use sprawl_core::broker::event::{ShardEffect, ShardInput};
use sprawl_core::cluster::Control;
use sprawl_core::cluster::event::{ControlEffect, ControlInput, Report};
use sprawl_core::cluster::gossip::{Gossip, GossipEffect, GossipInput};
use sprawl_core::cluster::message::ControlMessage;
use sprawl_core::cluster::metadata::{Member, Standing, View};
use sprawl_core::ids::{DiskId, NodeId, PartitionId};
use sprawl_core::state_machine::Broken;
use sprawl_core::testing::placement_checker::PlacementWatch;
use sprawl_core::testing::raft_model::{RaftCounts, RaftEvent, RaftModel, Voters};
use sprawl_core::time::Now;
use sprawl_io::raft;
use sprawl_io::raft::Pending;
use sprawl_io::storage::MetadataWrite;
use sprawl_io::trace::{Observer, Trace, TraceRaft};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::ambush::Phases;
use super::event::Event;
use crate::coverage::{Phase, Reached};
use crate::event_log::{Chronicle, Stand};
use crate::explain;
use crate::explain::{Kind, Lane, Story, machine_at};
use crate::invariants::{
    BoundsHold, FeatureLevels, Findings, OneClusterPerSeeds, OneLeaderPerEpoch, ViewsArePrefixes,
};
use crate::time::elapsed;

/// Counts of moves between live nodes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Moves {
    pub(super) copies: u64,
    pub(super) leads: u64,
    /// Replicas that joined an ISR while still backfilling.
    pub(super) tails: u64,
}

impl Moves {
    fn note(&mut self, before: &View, after: &View) {
        for old in before.partitions.values() {
            let Some(new) = after.partitions.get(&old.id) else { continue };
            let lives = |member: &&Member| before.is_live(member) && after.is_live(member);
            let out = |member: &&Member| !new.replicas.contains(&member.disk);
            let copies = old.in_sync.iter().filter(lives).filter(out).count();
            let leads = old.in_sync.iter().filter(lives);
            let leads = leads.filter(|one| one.disk == old.leader && old.leader != new.leader);
            let tails = new.in_sync.iter().filter(|one| {
                one.standing == Standing::Tail && old.member(one.disk) != Some(**one)
            });
            self.tails += tails.count() as u64;
            self.copies += copies as u64;
            self.leads += leads.count() as u64;
        }
    }
}

/// Observes all nodes of a run. Clones share the state.
#[derive(Clone)]
pub(super) struct Watch {
    inner: Arc<Mutex<Watched>>,
}

struct Watched {
    chronicle: Chronicle,
    story: Story,
    findings: Findings,
    raft: RaftModel,
    views: ViewsArePrefixes,
    clusters: OneClusterPerSeeds,
    leaders: OneLeaderPerEpoch,
    placement: PlacementWatch,
    /// The newest view, the nodes that it marks down, and the number of liveness changes.
    newest: (Arc<View>, BTreeSet<DiskId>, u64),
    moves: Moves,
    phases: Phases,
    /// The last time that a possibly incomplete replica of each partition was trusted.
    trusted: BTreeMap<PartitionId, Instant>,
    sprung: Vec<&'static str>,
    /// Corrupted replicas, as partition and machine.
    harmed: BTreeSet<(PartitionId, usize)>,
    /// Term and voter sets by log index, from the latest committed configuration on.
    voters: BTreeMap<u64, (u64, Voters)>,
    /// Term and effect on replicas of the entries that no node has applied yet, by index.
    pending: BTreeMap<u64, (u64, Pending)>,
    /// The ISR removals that each leader has requested, at the newest version that it knew.
    asked: BTreeMap<PartitionId, (u64, BTreeSet<DiskId>)>,
    /// The highest index that any node has applied.
    applied: u64,
    /// The Raft id of each machine.
    members: BTreeMap<usize, NodeId>,
    /// Machines with a cloned or rolled-back disk. Their Raft events are not checked.
    ghosts: BTreeSet<usize>,
}

impl Watch {
    pub(super) fn new(findings: Findings, chronicle: Chronicle, story: Story) -> Self {
        let watched = Watched {
            chronicle,
            story,
            findings,
            raft: RaftModel::default(),
            views: ViewsArePrefixes::default(),
            clusters: OneClusterPerSeeds::default(),
            leaders: OneLeaderPerEpoch::default(),
            placement: PlacementWatch::default(),
            newest: Default::default(),
            moves: Moves::default(),
            phases: Phases::default(),
            trusted: BTreeMap::new(),
            sprung: Vec::new(),
            harmed: BTreeSet::new(),
            voters: BTreeMap::new(),
            pending: BTreeMap::new(),
            asked: BTreeMap::new(),
            applied: 0,
            members: BTreeMap::new(),
            ghosts: BTreeSet::new(),
        };
        Self { inner: Arc::new(Mutex::new(watched)) }
    }

    fn lock(&self) -> MutexGuard<'_, Watched> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn of(&self, machine: usize) -> NodeTrace {
        NodeTrace { watch: self.clone(), machine }
    }

    /// Records an action of the simulator. The text is part of the run's hash.
    pub(super) fn world(&self, event: &str) {
        let mut watched = self.lock();
        watched.chronicle.event(event);
        if watched.chronicle.is_short() {
            watched.chronicle.print("world", event);
        }
        watched.story.happens(Lane::World, Kind::Fault, None, || event.to_owned());
    }

    /// Records a change in the state of a machine's process.
    pub(super) fn process(&self, machine: usize, stand: Stand, what: &str) {
        let mut watched = self.lock();
        watched.chronicle.columns.set(machine, stand);
        watched.passes(machine, what);
    }

    pub(super) fn stands_still(&self, machine: usize, still: bool) {
        let mut watched = self.lock();
        watched.chronicle.columns.stands_still(machine, still);
        watched.passes(machine, if still { "pauses" } else { "resumes" });
    }

    /// Skips `passes` occurrences of `phase`, then resolves to the machine of the next one.
    pub(super) fn ambush(&self, phase: Phase, passes: u64) -> oneshot::Receiver<usize> {
        self.lock().phases.ambush(phase, passes)
    }

    pub(super) fn springs(&self, machine: usize, what: &Event) {
        self.world(&format!("trigger fired on machine {machine}: {what:?}"));
        self.strikes(what.class());
        self.lock().sprung.push(what.class());
    }

    /// Records a fault for phase coverage.
    pub(super) fn strikes(&self, class: &'static str) {
        self.lock().phases.coverage.strikes(class, elapsed());
    }

    pub(super) fn reached(&self) -> Reached {
        self.lock().phases.coverage.reached()
    }

    /// Returns the fault class of each trigger that has fired.
    pub(super) fn sprung(&self) -> Vec<&'static str> {
        self.lock().sprung.clone()
    }

    /// Returns an observer and findings for a second cluster, which has its own hash chain and its
    /// own partitions.
    pub(super) fn beside(&self) -> (Self, Findings) {
        let watched = self.lock();
        let (story, chronicle) = (watched.story.clone(), watched.chronicle.beside());
        let findings = Findings::telling(story.clone());
        (Self::new(findings.clone(), chronicle, story), findings)
    }

    /// Records a client's observation. The text is part of the run's hash.
    pub(super) fn client(&self, event: &str) {
        let mut watched = self.lock();
        watched.chronicle.event(event);
        if watched.chronicle.is_full() {
            watched.chronicle.print("client", event);
        }
        watched.story.happens(Lane::Clients, Kind::Client, None, || event.to_owned());
    }

    /// Returns the hash chain so far, and the number of events in it.
    pub(super) fn chain(&self) -> (u64, u64) {
        self.lock().chronicle.sum()
    }

    /// Returns the Raft statistics, and the number of view comparisons.
    pub(super) fn counts(&self) -> (RaftCounts, u64) {
        let watched = self.lock();
        (watched.raft.counts(), watched.views.compared)
    }

    /// Returns when a possibly incomplete replica of a partition was last trusted.
    pub(super) fn trusted(&self, partition: PartitionId) -> Option<Instant> {
        self.lock().trusted.get(&partition).copied()
    }

    pub(super) fn harmed(&self, machine: usize, partition: PartitionId) {
        self.world(&format!("partition {partition} is corrupted on machine {machine}"));
        self.lock().harmed.insert((partition, machine));
    }

    /// Whether a requested change that no node has applied yet removes `disk` from an ISR.
    pub(super) fn is_leaving(&self, partition: PartitionId, disk: DiskId) -> bool {
        let watched = self.lock();
        let mut pending = watched.pending.values();
        let known = watched.newest.0.partitions.get(&partition).map_or(0, |known| known.version);
        let asked = watched.asked.get(&partition).filter(|(version, _)| *version >= known);
        asked.is_some_and(|(_, removed)| removed.contains(&disk))
            || pending.any(|(_, pending)| pending.excluded.contains(&(partition, disk)))
    }

    /// Whether a change that no node has applied yet creates partitions.
    pub(super) fn are_made(&self) -> bool {
        self.lock().pending.values().any(|(_, pending)| pending.creates)
    }

    pub(super) fn is_harmed(&self, machine: usize, partition: PartitionId) -> bool {
        self.lock().harmed.contains(&(partition, machine))
    }

    /// Returns the partitions that have a corrupted replica.
    pub(super) fn damaged(&self) -> BTreeSet<PartitionId> {
        self.lock().harmed.iter().map(|(partition, _)| *partition).collect()
    }

    /// Returns how often a node was marked down or up again.
    pub(super) fn verdicts(&self) -> u64 {
        self.lock().newest.2
    }

    pub(super) fn moves(&self) -> Moves {
        self.lock().moves
    }

    /// Returns the newest metadata view of any node.
    pub(super) fn newest(&self) -> Arc<View> {
        self.lock().newest.0.clone()
    }

    /// Returns every voter set whose quorum may still matter.
    pub(super) fn voters(&self) -> Vec<BTreeSet<NodeId>> {
        self.lock().voters.values().flat_map(|(_, voters)| voters).cloned().collect()
    }

    /// Returns a machine's Raft id, if it has one.
    pub(super) fn member(&self, machine: usize) -> Option<NodeId> {
        self.lock().members.get(&machine).copied()
    }

    pub(super) fn is_alone(&self, machine: usize) -> bool {
        let me: BTreeSet<NodeId> = self.member(machine).into_iter().collect();
        self.voters().iter().all(|set| *set == me)
    }

    pub(super) fn wiped(&self, machine: usize) {
        let mut watched = self.lock();
        watched.harmed.retain(|(_, other)| *other != machine);
        watched.members.remove(&machine);
        watched.ghosts.remove(&machine);
    }

    /// Stops checking the Raft events of a machine with a cloned or rolled-back disk.
    pub(super) fn haunts(&self, machine: usize) {
        let mut watched = self.lock();
        watched.members.remove(&machine);
        watched.ghosts.insert(machine);
    }
}

impl Watch {
    /// Records an unsafe recovery from one of these machines. The resulting Raft group was not
    /// elected, so views are compared only from here on.
    pub(super) fn recovered(&self, machines: impl Iterator<Item = usize>) {
        machines.for_each(|machine| self.haunts(machine));
        let mut watched = self.lock();
        watched.views.recovered();
        watched.newest = Default::default();
    }
}

impl Watched {
    fn check(&mut self, checked: Result<(), Broken>) {
        if let Err(Broken { invariant, detail }) = checked {
            if self.chronicle.is_short() {
                self.chronicle.print("VIOLATED", &format!("{invariant}: {detail}"));
            }
            self.findings.violated(invariant, detail);
        }
    }

    fn passes(&mut self, machine: usize, what: &str) {
        self.chronicle.event((machine, what));
        if self.chronicle.is_short() {
            self.chronicle.print(&format!("machine {machine}"), what);
        }
        self.story.happens(Lane::Machine(machine), Kind::Process, None, || what.to_owned());
    }

    fn raft(&mut self, machine: usize, node: NodeId, event: &RaftEvent) {
        self.chronicle.event((machine, node, event));
        if self.ghosts.contains(&machine) {
            return;
        }
        self.members.insert(machine, node);
        if let Some(phase) = Phase::of_raft(event) {
            self.phases.passes(machine, phase);
        }
        self.story.happens(Lane::Machine(machine), Kind::Raft, None, || format!("{event:?}"));
        if let Some(stand) = Stand::after(node, event) {
            self.chronicle.columns.set(machine, stand);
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
        if self.chronicle.is_full() || (self.chronicle.is_short() && !quiet) {
            self.chronicle.print(&format!("machine {machine}"), &format!("{event:?}"));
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
    }

    /// Checks a machine's view and, if it is the newest, records what has changed.
    fn shown(&mut self, machine: usize, view: &Arc<View>) {
        if self.views.shown(machine, view, &self.findings) {
            BoundsHold::shown(view, &self.findings);
        }
        self.clusters.shown(view, &self.findings);
        let checked = self.placement.shown(view);
        self.check(checked);
        let (newest, down, verdicts) = &mut self.newest;
        if view.version > newest.version {
            let found = view.nodes.iter().filter(|(_, node)| node.down.is_some());
            let found: BTreeSet<DiskId> = found.map(|(disk, _)| *disk).collect();
            *verdicts += found.symmetric_difference(down).count() as u64;
            self.findings.tiers(|tiers| tiers.shown(view));
            self.moves.note(newest, view);
            Phase::of_views(newest, view, |phase| self.phases.passes(machine, phase));
            let is_told = self.story.is_heard() || self.chronicle.is_short();
            let changes = if is_told { explain::view_changes(newest, view) } else { Vec::new() };
            for (lane, kind, partition, text) in changes {
                if self.chronicle.is_short() {
                    let what = partition.map_or("nodes".to_owned(), |id| format!("partition {id}"));
                    self.chronicle.print(&what, &text);
                }
                self.story.happens(lane, kind, partition, || text);
            }
            for (id, new) in &view.partitions {
                let before = newest.partitions.get(id).map_or(0, |old| old.trusted);
                if new.trusted > before {
                    self.trusted.insert(*id, Instant::now());
                }
            }
            (*newest, *down) = (view.clone(), found);
        }
    }
}

/// Observes one machine.
#[derive(Clone)]
pub(super) struct NodeTrace {
    watch: Watch,
    pub(super) machine: usize,
}

impl NodeTrace {
    /// Handles a write to the metadata log, before it is synced.
    pub(super) fn written(&self, step: &MetadataWrite) {
        let mut watched = self.watch.lock();
        if let Some((id, pending)) = raft::pending(step)
            && id.index > watched.applied
            && (pending.creates || !pending.excluded.is_empty())
        {
            watched.pending.insert(id.index, (id.term, pending));
        }
    }

    /// Handles a synced write to the metadata log.
    pub(super) fn synced(&self, step: &MetadataWrite) {
        let mut watched = self.watch.lock();
        let member = watched.members.get(&self.machine).copied();
        if let (Some(event), Some(node)) = (raft::synced(step), member) {
            watched.raft(self.machine, node, &event);
        }
    }
}

impl NodeTrace {
    fn lane(&self) -> Lane {
        Lane::Machine(self.machine)
    }

    pub(super) fn findings(&self) -> Findings {
        self.watch.lock().findings.clone()
    }
}

impl TraceRaft for NodeTrace {
    fn raft(&self) -> Observer {
        let Self { watch, machine } = self.clone();
        Observer::new(move |node, event| watch.lock().raft(machine, node, &event))
    }
}

impl Trace<Control> for NodeTrace {
    fn input(&self, _: &Control, now: Now, input: &ControlInput) {
        let mut watched = self.watch.lock();
        watched.chronicle.event((self.machine, now, input));
        if watched.chronicle.is_full() {
            watched.chronicle.print(&format!("control {}", self.machine), &format!("<- {input:?}"));
        }
        if let ControlInput::Heard { message, .. } = input {
            watched.story.arrives(self.lane(), message);
        }
    }

    fn handled(&self, control: &Control, effects: &[ControlEffect]) {
        let mut watched = self.watch.lock();
        watched.chronicle.event(effects);
        for effect in effects {
            match effect {
                ControlEffect::Show(view) | ControlEffect::Meet(view) => {
                    watched.shown(self.machine, view);
                }
                ControlEffect::Halt(_)
                | ControlEffect::Decide(_)
                | ControlEffect::Reconfigure(_)
                | ControlEffect::Joined(_) => {
                    if watched.chronicle.is_full() {
                        watched
                            .chronicle
                            .print(&format!("control {}", self.machine), &format!("{effect:?}"));
                    }
                }
                // Heartbeats, sent every 200 ms, would flood the timeline.
                ControlEffect::Send {
                    message: ControlMessage::Heartbeat(_) | ControlMessage::HeartbeatAnswer(_),
                    ..
                } => {}
                ControlEffect::Send { to, message, .. } => {
                    let node = watched.newest.0.nodes.get(to);
                    if let Some(to) = node.and_then(|node| machine_at(node.address)) {
                        watched.story.leaves((self.lane(), to), Kind::Control, None, message);
                    }
                }
                ControlEffect::Propose(_)
                | ControlEffect::AskShards { .. }
                | ControlEffect::Tell(_)
                | ControlEffect::Reply { .. } => {}
            }
        }
        FeatureLevels::on_control_effects(effects, &watched.findings);
        BoundsHold::stepped(control, &watched.findings);
    }
}

impl Trace<Gossip> for NodeTrace {
    fn input(&self, _: &Gossip, now: Now, input: &GossipInput) {
        let mut watched = self.watch.lock();
        watched.chronicle.event((self.machine, now, input));
        if watched.chronicle.is_full() {
            watched.chronicle.print(&format!("gossip {}", self.machine), &format!("<- {input:?}"));
        }
    }

    fn handled(&self, gossip: &Gossip, effects: &[GossipEffect]) {
        let mut watched = self.watch.lock();
        watched.chronicle.event(effects);
        BoundsHold::stepped(gossip, &watched.findings);
    }
}

impl Trace<Shard> for NodeTrace {
    fn input(&self, shard: &Shard, now: Now, input: &ShardInput) {
        let mut watched = self.watch.lock();
        watched.chronicle.event((self.machine, now, input));
        if watched.chronicle.is_full() {
            watched.chronicle.print(&format!("shard {}", self.machine), &format!("<- {input:?}"));
        }
        let true_time = crate::env::clock::wall(elapsed().as_millis() as u64);
        watched.findings.lock().skew.sample(shard.cluster_time(now), true_time);
        if let Some(phase) = Phase::of_input(input) {
            watched.phases.passes(self.machine, phase);
        }
        explain::shard_takes(&watched.story, self.lane(), input);
    }

    fn handled(&self, shard: &Shard, effects: &[ShardEffect]) {
        let mut watched = self.watch.lock();
        watched.chronicle.event(effects);
        let Watched { phases, newest, asked, leaders, findings, .. } = &mut *watched;
        for effect in effects {
            if let ShardEffect::Tell { partition, message, .. } = effect {
                leaders.tells(self.machine, *partition, message, findings);
            }
            if let ShardEffect::Report(Report::Adjust(wanted)) = effect {
                let entry = asked.entry(wanted.partition).or_default();
                if entry.0 < wanted.version {
                    *entry = (wanted.version, BTreeSet::new());
                }
                entry.1.extend(&wanted.removed);
            }
            Phase::of_effect(effect, &newest.0, |phase| phases.passes(self.machine, phase));
        }
        explain::shard_does(&watched.story, self.lane(), effects);
        FeatureLevels::on_shard_effects(effects, &watched.findings);
        watched.findings.stepped(shard);
    }
}
