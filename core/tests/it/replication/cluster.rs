//! Test harness: the replicas of one partition. Disks lose unsynced writes in a crash, the network
//! loses, duplicates and reorders packets, and the test commits metadata changes directly.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use sprawl_core::broker::log::{
    ControlRecord, Draft, Envelope, PublishOptions, Record, Recovery, Replica, WriteBatch,
};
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

use super::invariants::Checker;
use crate::harness::registration;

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
pub(crate) struct Node {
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

/// A replication message in flight.
#[derive(Clone)]
pub(crate) struct Packet {
    pub(crate) from: (DiskId, Boot),
    pub(crate) to: DiskId,
    pub(crate) message: ReplicaMessage,
}

/// A disk read that has not completed yet.
pub(crate) struct PendingRead {
    node: (DiskId, Boot),
    to: DiskId,
    from: EntryIndex,
}

/// The nodes, the network, the metadata and the injected faults.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) packets: Vec<Packet>,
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
    /// The committed metadata.
    pub(crate) view: View,
    pub(crate) checker: Checker,
    /// The nodes that were reported to have lost acknowledged entries.
    pub(crate) corrupt: Vec<DiskId>,
    failover: Failover,
    /// The controller's time.
    clock: Time,
    published: u64,
}

impl Cluster {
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
        let mut cluster = Self {
            nodes: Vec::new(),
            packets: Vec::new(),
            reads: Vec::new(),
            failing_reads: 0,
            corrupt_entry: None,
            blocks_backfill: false,
            muted: None,
            loses_commits: false,
            newest_first_bytes,
            proposals: Vec::new(),
            view: View::default(),
            checker: Checker::default(),
            corrupt: Vec::new(),
            failover: Failover::default(),
            clock: Time(0),
            published: 0,
        };
        cluster.commit(&Change::Found { cluster: ClusterId(7) });
        for disk in (1..=count).map(DiskId) {
            let node = Node {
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
        cluster.commit(&Change::CreateTopic { name, config });
        cluster
    }

    fn is_lost(&self, from: DiskId, message: &ReplicaMessage) -> bool {
        let is_commit_only = if let ReplicaMessage::Append { records, .. } = message {
            records.is_empty()
        } else {
            false
        };
        let is_backfill_request = matches!(message, ReplicaMessage::Lacks { .. });
        self.muted == Some(from) && !is_backfill_request || self.loses_commits && is_commit_only
    }

    pub(crate) fn partition(&self) -> Partition {
        Partition::clone(&self.view.partitions[&PARTITION])
    }

    /// Commits a metadata change. A node sees it after `update_view`.
    pub(crate) fn commit(&mut self, change: &Change) {
        self.view.apply(self.view.version.next(), change);
        assert_eq!(self.view.check(), Ok(()), "after {change:?}");
    }

    pub(crate) fn position(&self, disk: DiskId) -> usize {
        disk.0 as usize - 1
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
        let (now, view) = (node.now, &node.view);
        let (replica, images) = (&mut process.replica, &mut process.transfers);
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
                Action::Send { to, message, .. } => self.packets.push(Packet { from, to, message }),
                Action::Store(store) => {
                    self.checker.on_write(&store);
                    self.nodes[at].unsynced.push_back(store);
                }
                Action::Read { is_older: true, .. } if self.blocks_backfill => {}
                Action::Read { to, from: first, .. } => {
                    self.reads.push(PendingRead { node: from, to, from: first });
                }
                Action::Propose(adjustment) => {
                    self.proposals.push(Change::Adjust { by: from, adjustments: vec![adjustment] });
                }
                Action::Complain(ReplicaReport::Slow { partition, epoch }) => {
                    self.failover.complain(from.0, partition, epoch);
                }
                Action::Complain(ReplicaReport::Damaged { member, .. }) => {
                    let is_known = self.corrupt_entry.is_some_and(|(disk, _)| disk == member);
                    self.corrupt.extend((!is_known).then_some(member));
                }
            }
        }
    }

    /// Completes a pending read, unless its node has restarted since.
    pub(crate) fn read(&mut self, at: usize) {
        let PendingRead { node: owner, to, from } = self.reads.swap_remove(at);
        let node = self.position(owner.0);
        if self.nodes[node].boot != owner.1 {
            return;
        }
        let log = &self.nodes[node].storage.log;
        let is_corrupt = |index: u64| {
            self.corrupt_entry == Some((owner.0, index))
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
        let records = match self.failing_reads.checked_sub(1) {
            Some(left) => {
                self.failing_reads = left;
                unreadable(EntryIndex(0), "busy")
            }
            None if is_corrupt(from.0) => unreadable(from, "rot"),
            None => Ok(records.collect()),
        };
        self.act(node, |replication, ctx| replication.read_done((to, from), records, ctx));
    }

    /// Delivers a packet. With `duplicate`, the packet also stays in flight.
    pub(crate) fn deliver(&mut self, at: usize, duplicate: bool) {
        let packet = match duplicate {
            true => self.packets[at].clone(),
            false => self.packets.remove(at),
        };
        let Packet { from, to, message } = packet;
        let to = self.position(to);
        if !self.has_replica(to) {
            return;
        }
        self.act(to, |replication, ctx| replication.received(from, message, ctx));
    }

    /// Returns the packets in flight from one node to another.
    pub(crate) fn packets_to(&self, to: DiskId, from: DiskId) -> Vec<Packet> {
        let packets = self.packets.iter().filter(|packet| packet.to == to);
        packets.filter(|packet| packet.from.0 == from).cloned().collect()
    }

    /// Passes the corruption reports on to the controller.
    pub(crate) fn report_corruption(&mut self) {
        for member in std::mem::take(&mut self.corrupt) {
            self.failover.damaged(PARTITION, member);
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
        (self.nodes[at].process, self.nodes[at].clean) = (None, false);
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
        let (level, clean) = (REPLICATION_LEVEL, std::mem::take(&mut node.clean));
        let info = Registration { level, clean, ..registration(node.disk, node.boot) };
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
        let (me, accepted) = ((node.disk, node.boot), node.storage.accepted);
        let first = 1 + node.incarnations * WRITES_PER_REPLICA;
        node.incarnations += 1;
        let (checkpoint_entries, newest_first_bytes) =
            (CHECKPOINT_ENTRIES, self.newest_first_bytes);
        let (older_bytes, older_rate) = (1, None);
        let thresholds =
            Thresholds { checkpoint_entries, newest_first_bytes, older_bytes, older_rate };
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
        (node.storage, node.unsynced) = (Disk::default(), VecDeque::new());
        self.reads.retain(|read| read.node.0 != node.disk);
        let (disk, boot) = (node.disk, node.boot);
        self.checker.on_erase((disk, boot));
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
    pub(crate) fn advance(&mut self, at: usize, duration: Duration) {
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
        self.clock = self.clock + duration;
        let boots = unresponsive.iter().map(|at| (self.nodes[*at].disk, self.nodes[*at].boot));
        self.failover.fail(boots.collect::<Vec<_>>());
        let mut actions = Vec::new();
        let time = WallTime(self.clock.0 / 1_000);
        self.failover.decide(&self.view, self.clock, time, &mut actions);
        assert_eq!(self.failover.check(), Ok(()));
        for action in actions {
            match action {
                FailoverAction::Ask { to, ask } => {
                    let at = self.position(to);
                    let process = self.nodes[at].process.as_ref().filter(|_| responds(at));
                    let Some(process) = process else { continue };
                    let end = process.replication.log_end(&process.replica);
                    let ends = vec![(PARTITION, end)];
                    self.failover.heard(to, LogEnds { number: ask.number, ends });
                }
                FailoverAction::Decide(change) => {
                    if let Change::Fail { rulings, .. } | Change::Rule { rulings } = &change {
                        let lost = rulings.iter().find(|ruling| !ruling.lost.is_empty());
                        assert_eq!(lost, None, "no replica may be marked lost");
                    }
                    self.proposals.push(change);
                }
            }
        }
    }

    /// Trims all but the latest `keep` messages, if the node leads. Time first advances so that the
    /// last message has just left the dedup window.
    pub(crate) fn trim(&mut self, at: usize, keep: u64) {
        let below = Offset(self.published.saturating_sub(keep));
        self.published += REUSED_IDS - 1;
        let time = WallTime(MESSAGE_GAP_MILLIS * self.published);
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
        let (reused, new) = (
            parse(format!("m{}", self.published % REUSED_IDS)),
            parse(format!("n{}", self.published)),
        );
        self.published += 1;
        let time = WallTime(MESSAGE_GAP_MILLIS * self.published);
        let mut index = None;
        self.act(at, |replication, ctx| {
            if !replication.leads() {
                return;
            }
            // An id in the dedup window would not be stored again, so use a new one.
            let id = if ctx.replica.remembers(reused.hash()) { new } else { reused };
            let (hash, key, sequence) = (id.hash(), None, None);
            let (content_type, headers) = (None, Vec::new());
            let envelope = Envelope { id, key, sequence, content_type, headers };
            let draft = Draft { envelope, payload: Bytes::from_static(b"payload") };
            let (terms, mut buffer) = (PublishOptions::default(), BytesMut::new());
            let record = ctx.replica.append_message(draft, hash, &terms, None, time, &mut buffer);
            index = Some(record.header().index);
            replication.appended(vec![record], ctx);
        });
        index
    }
}
