//! Nodes that run one replica of a partition, without a shard around it. Each has its own clock,
//! and a disk that loses unsynced writes in a crash. The test commits metadata changes directly.

mod invariants;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::log::{ControlRecord, Message, Record, Recovery, Replica, WriteBatch};
use sprawl_core::broker::replication::message::ReplicaMessage;
use sprawl_core::broker::replication::{
    Action, Replication, ReplicationContext, Thresholds, TransferSlots,
};
use sprawl_core::cluster::controller::{Failover, FailoverAction};
use sprawl_core::cluster::message::{LogEnds, ReplicaReport};
use sprawl_core::cluster::metadata::*;
use sprawl_core::cluster::topic::{Durability, TopicConfig};
use sprawl_core::error::ReadFailure;
use sprawl_core::ids::*;
use sprawl_core::time::{Time, WallTime};

use super::{Cluster, Member, Packet};
use crate::harness::registration;
use invariants::Checker;

pub(crate) const PARTITION: PartitionId = PartitionId(1);
/// The content of an entry whose reads fail until it is written again.
pub(crate) const ROT: &[u8] = b"rot";
/// The checkpoint interval. It is small, so that recovery usually starts from a checkpoint.
const CHECKPOINT_ENTRIES: u64 = 3;

/// The gap between message timestamps, in milliseconds. It is large, so that each message ends a
/// retention block and ids soon leave the dedup window.
const MESSAGE_GAP_MILLIS: u64 = 50_000;
/// The number of message ids that are reused once they have left the dedup window.
const REUSED_IDS: u64 = 4;
/// The range of write numbers reserved for each replica, so that a recreated replica does not reuse
/// them.
const WRITES_PER_REPLICA: u64 = 1 << 20;

pub(crate) type ReplicaCluster = Cluster<ReplicaNode>;

/// The synced contents of a disk.
#[derive(Clone, Default)]
pub(crate) struct Disk {
    pub(crate) log: BTreeMap<u64, Bytes>,
    /// The index at which the log starts, or 0 if nothing was deleted.
    pub(crate) start: u64,
    /// The last index of the installed snapshot, or 0 if there is none.
    snapshot_index: u64,
    accepted: Epoch,
    checkpoint: Option<Bytes>,
}

impl Disk {
    fn write(&mut self, store: WriteBatch) {
        self.accepted = store.accepted.unwrap_or(self.accepted);
        if let Some(last) = store.cut_after {
            self.log.split_off(&(last.0 + 1));
        }
        if let Some(cut) = store.cut {
            self.start = self.start.max(cut.0);
        }
        for record in store.records {
            let index = record.header().index.0;
            let before = index - 1;
            let follows = index == self.start.max(1)
                || before == self.snapshot_index
                || self.log.contains_key(&before);
            assert!(follows, "entry {index} has no predecessor");
            self.log.insert(index, record.bytes().clone());
        }
        if let Some(state) = store.checkpoint {
            if store.cut_after == Some(EntryIndex(0)) {
                self.snapshot_index = state.applied.0;
            }
            self.checkpoint = Some(state.bytes);
        }
        self.log = self.log.split_off(&self.start);
    }

    pub(crate) fn recover(&self) -> Replica {
        let mut recovery = Recovery::begin(PARTITION, self.checkpoint.as_deref());
        for (index, bytes) in self.log.range(recovery.from().0..) {
            recovery.feed(EntryIndex(*index), bytes.clone());
        }
        recovery.finish()
    }
}

/// The in-memory state of one boot of a node.
pub(crate) struct Process {
    pub(crate) replica: Replica,
    pub(crate) replication: Replication,
    transfers: TransferSlots,
}

/// A node, running or not.
pub(crate) struct ReplicaNode {
    pub(crate) disk: DiskId,
    pub(crate) boot: Boot,
    pub(crate) storage: Disk,
    pub(crate) unsynced: VecDeque<WriteBatch>,
    pub(crate) process: Option<Process>,
    /// Whether the last boot shut down cleanly.
    clean: bool,
    pub(crate) view: View,
    /// The number of replicas that this boot has created.
    incarnations: u64,
    now: Time,
}

/// A disk read that has not completed yet.
pub(crate) struct PendingRead {
    node: (DiskId, Boot),
    to: DiskId,
    from: EntryIndex,
}

/// The controller, the injected faults and the checker.
#[derive(Default)]
pub(crate) struct ReplicaEnvironment {
    pub(crate) reads: Vec<PendingRead>,
    /// The number of upcoming disk reads that fail.
    pub(crate) failing_reads: usize,
    /// A disk, and the index of an entry that is corrupt on it.
    pub(crate) corrupt_entry: Option<(DiskId, u64)>,
    /// Whether backfill reads are dropped.
    pub(crate) blocks_backfill: bool,
    /// A node whose outgoing messages are all lost, except for backfill requests.
    pub(crate) muted: Option<DiskId>,
    /// Whether empty appends, which carry only the commit index, are lost.
    pub(crate) loses_commits: bool,
    newest_first_bytes: u64,
    pub(crate) proposals: Vec<Change>,
    pub(crate) checker: Checker,
    /// The nodes that were reported to have lost acknowledged entries.
    pub(crate) corrupt: Vec<DiskId>,
    failover: Failover,
    /// The controller's time.
    clock: Time,
    published: u64,
}

impl Member for ReplicaNode {
    type Message = ReplicaMessage;
    type Environment = ReplicaEnvironment;
    const STEP: Duration = Duration::from_millis(50);

    fn identity(&self) -> (DiskId, Boot) {
        (self.disk, self.boot)
    }

    fn on_packet(cluster: &mut ReplicaCluster, at: usize, packet: Packet<ReplicaMessage>) {
        let Packet { from, message, .. } = packet;
        if cluster.has_replica(at) {
            cluster.act(at, |replication, ctx| replication.received(from, message, ctx));
        }
    }

    fn on_step(cluster: &mut ReplicaCluster) {
        cluster.tick();
        cluster.check().expect("invariants hold");
    }
}

impl ReplicaCluster {
    /// Starts `count` nodes with one partition of `replication` replicas.
    pub(crate) fn new(count: u128, replication: u32) -> Self {
        Self::with_durability(count, replication, Durability::Fsync)
    }

    /// Like `new`, with the given durability level.
    pub(crate) fn with_durability(count: u128, replication: u32, durability: Durability) -> Self {
        Self::with_options(count, replication, durability, u64::MAX)
    }

    /// Like `with_durability`. A new replica starts from a snapshot and backfills if the log has at
    /// least `newest_first_bytes` bytes.
    pub(crate) fn with_options(
        count: u128,
        replication: u32,
        durability: Durability,
        newest_first_bytes: u64,
    ) -> Self {
        let mut cluster = Self::empty();
        cluster.env.newest_first_bytes = newest_first_bytes;
        cluster.commit(&Change::Bootstrap { cluster: ClusterId(7) });
        for disk in (1..=count).map(DiskId) {
            let node = ReplicaNode {
                disk,
                boot: Boot(0),
                storage: Disk::default(),
                unsynced: VecDeque::new(),
                process: None,
                clean: false,
                view: View::default(),
                incarnations: 0,
                now: Time(0),
            };
            cluster.nodes.push(node);
            cluster.restart(disk.0 as usize - 1);
        }
        cluster.commit(&Change::Raise { level: REPLICATION_LEVEL });
        let config = TopicConfig { replication, durability, ..TopicConfig::default() };
        let name = "t".parse().expect("valid name");
        cluster.commit(&Change::create_topic(name, config));
        cluster
    }

    fn is_lost(&self, from: DiskId, message: &ReplicaMessage) -> bool {
        let is_commit_only = if let ReplicaMessage::Append { records, .. } = message {
            records.is_empty()
        } else {
            false
        };
        let is_backfill_request = matches!(message, ReplicaMessage::Lacks { .. });
        self.env.muted == Some(from) && !is_backfill_request
            || self.env.loses_commits && is_commit_only
    }

    pub(crate) fn partition(&self) -> Partition {
        Partition::clone(&self.view.partitions[&PARTITION])
    }

    /// Commits a metadata change. A node sees it after `update_view`.
    pub(crate) fn commit(&mut self, change: &Change) {
        self.append(change.clone());
        assert_eq!(self.view.check(), Ok(()), "after {change:?}");
    }

    /// Calls `f` on a node's replica, and performs the resulting actions.
    pub(crate) fn act(
        &mut self,
        at: usize,
        f: impl FnOnce(&mut Replication, &mut ReplicationContext<'_>),
    ) {
        let node = &mut self.nodes[at];
        let Some(process) = &mut node.process else { return };
        let mut actions = Vec::new();
        let now = node.now;
        let view = &node.view;
        let replica = &mut process.replica;
        let images = &mut process.transfers;
        let mut ctx = ReplicationContext { now, view, replica, duties: &mut actions, images };
        f(&mut process.replication, &mut ctx);
        if process.replication.leads() {
            process.replica.apply_to(process.replication.commit());
        }
        assert_eq!(process.replication.check(&process.replica), Ok(()), "on node {}", node.disk);
        let from = (node.disk, node.boot);
        for action in actions {
            match action {
                Action::Send { ref message, .. } if self.is_lost(from.0, message) => {}
                Action::Send { to, message, .. } => self.transmit(at, to, message),
                Action::Store(store) => {
                    self.env.checker.on_write(&store);
                    self.nodes[at].unsynced.push_back(store);
                }
                Action::Read { is_older: true, .. } if self.env.blocks_backfill => {}
                Action::Read { to, from: first, .. } => {
                    self.env.reads.push(PendingRead { node: from, to, from: first });
                }
                Action::Propose(adjustment) => {
                    self.env
                        .proposals
                        .push(Change::ChangeIsr { by: from, changes: vec![adjustment] });
                }
                Action::Complain(ReplicaReport::Slow { partition, epoch }) => {
                    self.env.failover.complain(from.0, partition, epoch);
                }
                Action::Complain(ReplicaReport::Damaged { member, .. }) => {
                    let is_known = self.env.corrupt_entry.is_some_and(|(disk, _)| disk == member);
                    self.env.corrupt.extend((!is_known).then_some(member));
                }
            }
        }
    }

    /// Completes a pending read, unless its node has restarted since.
    pub(crate) fn read(&mut self, at: usize) {
        let PendingRead { node: owner, to, from } = self.env.reads.swap_remove(at);
        let node = self.position(owner.0);
        if self.nodes[node].boot != owner.1 {
            return;
        }
        let log = &self.nodes[node].storage.log;
        let is_corrupt = |index: u64| {
            self.env.corrupt_entry == Some((owner.0, index))
                || log.get(&index).is_some_and(|bytes| bytes == ROT)
        };
        let intact = log.range(from.0..).take_while(|(index, _)| !is_corrupt(**index));
        let records = intact
            .map(|(_, bytes)| Record::open(PARTITION, bytes.clone()).expect("record verifies"));
        // Two entries, and then the rest of their batch.
        let mut is_continued = false;
        let records = records.enumerate().map_while(|(at, record)| {
            (std::mem::replace(&mut is_continued, record.is_continued()) || at < 2)
                .then_some(record)
        });
        let unreadable = |index, reason: &str| {
            Err(ReadFailure { partition: PARTITION, index, reason: reason.to_owned() })
        };
        let records = match self.env.failing_reads.checked_sub(1) {
            Some(left) => {
                self.env.failing_reads = left;
                unreadable(EntryIndex(0), "busy")
            }
            None if is_corrupt(from.0) => unreadable(from, "rot"),
            None => Ok(records.collect()),
        };
        self.act(node, |replication, ctx| replication.read_done((to, from), records, ctx));
    }

    /// Completes all reads, syncs every disk, and delivers all packets in flight.
    pub(crate) fn flush(&mut self) {
        (0..self.env.reads.len()).for_each(|_| self.read(0));
        (0..self.nodes.len()).for_each(|at| self.sync(at, usize::MAX));
        self.deliver_due();
    }

    /// Runs one step without faults, and does not check the invariants.
    pub(crate) fn tick(&mut self) {
        (0..4).for_each(|_| self.flush());
        let all = 0..self.nodes.len();
        let dead: Vec<usize> = all.filter(|at| self.nodes[*at].process.is_none()).collect();
        self.run_controller(&dead, ReplicaNode::STEP, |_| true);
        for change in std::mem::take(&mut self.env.proposals) {
            self.commit(&change);
        }
        self.revive();
        for at in 0..self.nodes.len() {
            self.update_view(at);
            self.advance_node(at, ReplicaNode::STEP);
        }
    }

    /// Marks running nodes that were declared failed as up again.
    fn revive(&mut self) {
        let is_down = |disk| self.view.nodes.get(disk).is_some_and(|node| node.down.is_some());
        let down = self.nodes.iter().filter(|node| node.process.is_some() && is_down(&node.disk));
        let nodes: Vec<_> = down.map(|node| (node.disk, node.boot)).collect();
        if !nodes.is_empty() {
            self.commit(&Change::Revive { nodes });
        }
    }

    /// Returns the packets in flight from one node to another.
    pub(crate) fn packets_to(&self, to: DiskId, from: DiskId) -> Vec<Packet<ReplicaMessage>> {
        let packets = self.packets.iter().filter(|packet| packet.to == to);
        packets.filter(|packet| packet.from.0 == from).cloned().collect()
    }

    /// Passes the corruption reports on to the controller.
    pub(crate) fn report_corruption(&mut self) {
        for member in std::mem::take(&mut self.env.corrupt) {
            self.env.failover.damaged(PARTITION, member);
        }
    }

    /// Syncs a node's first `count` writes, and notifies the replica if the node is running.
    pub(crate) fn sync(&mut self, at: usize, count: usize) {
        let node = &mut self.nodes[at];
        let count = count.min(node.unsynced.len());
        let mut number = None;
        for store in node.unsynced.drain(..count) {
            number = Some(store.number);
            node.storage.write(store);
        }
        if let Some(number) = number {
            self.act(at, |replication, ctx| replication.stored(number, ctx));
        }
    }

    /// Crashes a node. Its first `synced` pending writes reach the disk, without a notification.
    pub(crate) fn crash(&mut self, at: usize, synced: usize) {
        self.nodes[at].process = None;
        self.nodes[at].clean = false;
        self.sync(at, synced);
        self.nodes[at].unsynced.clear();
    }

    /// Shuts a node down cleanly, syncing all its writes.
    pub(crate) fn stop(&mut self, at: usize) {
        if self.nodes[at].process.is_some() {
            self.crash(at, usize::MAX);
            self.nodes[at].clean = true;
        }
    }

    /// Starts a new boot of a node and registers it. A running node crashes first.
    pub(crate) fn restart(&mut self, at: usize) {
        if self.nodes[at].process.is_some() {
            self.crash(at, 0);
        }
        let node = &mut self.nodes[at];
        node.boot = node.boot.next();
        let clean = std::mem::take(&mut node.clean);
        let info =
            Registration { level: REPLICATION_LEVEL, clean, ..registration(node.disk, node.boot) };
        self.commit(&Change::Register(info));
        let node = &mut self.nodes[at];
        let replica = node.storage.recover();
        assert_eq!(replica.damaged(), None, "on node {}", node.disk);
        node.incarnations = 0;
        self.start_replica(at, replica);
        self.update_view(at);
    }

    /// Starts replication of `replica` on a node.
    pub(crate) fn start_replica(&mut self, at: usize, replica: Replica) {
        let node = &mut self.nodes[at];
        let me = (node.disk, node.boot);
        let accepted = node.storage.accepted;
        let first = 1 + node.incarnations * WRITES_PER_REPLICA;
        node.incarnations += 1;
        let newest_first_bytes = self.env.newest_first_bytes;
        let thresholds = Thresholds {
            checkpoint_entries: CHECKPOINT_ENTRIES,
            newest_first_bytes,
            older_bytes: 1,
            older_rate: None,
        };
        let replication = Replication::new(me, &replica, accepted, thresholds, first);
        node.process = Some(Process { replica, replication, transfers: TransferSlots::default() });
    }

    /// Returns whether a node is assigned a replica, according to its own view.
    fn has_replica(&self, at: usize) -> bool {
        let node = &self.nodes[at];
        let partition = node.view.partitions.get(&PARTITION);
        partition.is_none_or(|partition| partition.replicas.contains(&node.disk))
    }

    /// Erases a replica that is no longer assigned to its node.
    fn erase(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.storage = Disk::default();
        node.unsynced = VecDeque::new();
        self.env.reads.retain(|read| read.node.0 != node.disk);
        let disk = node.disk;
        let boot = node.boot;
        self.env.checker.on_erase((disk, boot));
        self.start_replica(at, Recovery::begin(PARTITION, None).finish());
    }

    /// Gives a node the latest committed metadata.
    pub(crate) fn update_view(&mut self, at: usize) {
        self.nodes[at].view = self.view.clone();
        if self.nodes[at].process.is_some() && !self.has_replica(at) {
            return self.erase(at);
        }
        self.act(at, |replication, ctx| replication.adopt(WallTime(1), ctx));
    }

    /// Advances one node's clock.
    pub(crate) fn advance_node(&mut self, at: usize, duration: Duration) {
        let node = &mut self.nodes[at];
        node.now = node.now + duration;
        let now = node.now;
        let wakes = |process: &Process| process.replication.wakeup(now, &process.replica);
        if node.process.as_ref().and_then(wakes).is_some_and(|at| at <= now) {
            self.act(at, Replication::woke);
        }
    }

    /// Runs the controller's failover logic, with the `unresponsive` nodes reported as failed. A
    /// node responds to log end queries if `responds` allows it. Decisions are queued as proposals.
    pub(crate) fn run_controller(
        &mut self,
        unresponsive: &[usize],
        duration: Duration,
        responds: impl Fn(usize) -> bool,
    ) {
        self.env.clock = self.env.clock + duration;
        let boots = unresponsive.iter().map(|at| (self.nodes[*at].disk, self.nodes[*at].boot));
        self.env.failover.fail(boots.collect::<Vec<_>>());
        let mut actions = Vec::new();
        let time = WallTime(self.env.clock.0 / 1_000);
        self.env.failover.decide(&self.view, self.env.clock, time, &mut actions);
        assert_eq!(self.env.failover.check(), Ok(()));
        for action in actions {
            match action {
                FailoverAction::Ask { to, ask } => {
                    let at = self.position(to);
                    let process = self.nodes[at].process.as_ref().filter(|_| responds(at));
                    let Some(process) = process else { continue };
                    let end = process.replication.log_end(&process.replica);
                    let ends = vec![(PARTITION, end)];
                    self.env.failover.heard(to, LogEnds { number: ask.number, ends });
                }
                FailoverAction::Decide(change) => {
                    if let Change::Fail { changes, .. } | Change::ChangePartitions { changes } =
                        &change
                    {
                        let lost = changes.iter().find(|update| !update.lost.is_empty());
                        assert_eq!(lost, None, "no replica may be marked lost");
                    }
                    self.env.proposals.push(change);
                }
            }
        }
    }

    /// Trims all but the latest `keep` messages, if the node leads. Time first advances so that the
    /// last message has just left the dedup window.
    pub(crate) fn trim(&mut self, at: usize, keep: u64) {
        let below = Offset(self.env.published.saturating_sub(keep));
        self.env.published += REUSED_IDS - 1;
        let time = WallTime(MESSAGE_GAP_MILLIS * self.env.published);
        self.act(at, |replication, ctx| {
            if replication.leads() {
                let record = ctx.replica.append_note(ControlRecord::Trim { below }, time);
                replication.appended(vec![record], ctx);
            }
        });
    }

    /// Publishes a message on a node. Does nothing unless the node believes that it is the leader.
    pub(crate) fn publish(&mut self, at: usize) -> Option<EntryIndex> {
        let parse = |text: String| text.parse::<MessageId>().expect("valid id");
        let reused = parse(format!("m{}", self.env.published % REUSED_IDS));
        let new = parse(format!("n{}", self.env.published));
        self.env.published += 1;
        let time = WallTime(MESSAGE_GAP_MILLIS * self.env.published);
        let mut index = None;
        self.act(at, |replication, ctx| {
            if !replication.leads() {
                return;
            }
            // An id in the dedup window would not be stored again, so use a new one.
            let id = if ctx.replica.remembers(reused.hash()) { new } else { reused };
            let payload = Some(Bytes::from_static(b"payload"));
            let message = Message { id: Some(id), payload, ..Message::default() };
            let records = ctx.replica.append_unpacked(vec![message], None, time);
            index = Some(records[0].header().index);
            replication.appended(records, ctx);
        });
        index
    }
}
