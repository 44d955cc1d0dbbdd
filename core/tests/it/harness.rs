//! The test harness: a [`Node`] runs the state machines on an in-memory disk.
//!
//! A node on its own has a control machine. In a [`cluster`], the test supplies the
//! metadata and the network instead.

pub(crate) mod cluster;
mod object_store;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::event::{ShardEffect, ShardInput};
use sprawl_core::broker::log::{
    Message, PublishOptions, PublishRequest, Record, Recovery, WriteBatch,
};
use sprawl_core::broker::request::{FetchFrom, Request, Response, entry_shard};
use sprawl_core::broker::{Shard, ShardOptions, ShardSeed};
use sprawl_core::cluster::Control;
use sprawl_core::cluster::consensus::RaftStatus;
use sprawl_core::cluster::control::ControlInit;
use sprawl_core::cluster::event::{ControlEffect, ControlInput, ControlRequest, ControlResponse};
use sprawl_core::cluster::metadata::{
    CAPACITY_NORMAL, Change, FEATURE_LEVEL, Leaving, Registration, View,
};
use sprawl_core::cluster::pattern::TopicPattern;
use sprawl_core::cluster::subscription::{DeliveryPatch, StartFrom};
use sprawl_core::error::Refused;
use sprawl_core::ids::shard_of;
use sprawl_core::ids::*;
use sprawl_core::level::OLDEST_LEVEL;
use sprawl_core::state_machine::Machine;
use sprawl_core::time::{Now, Time, WallTime};

pub(crate) const SHARDS: u16 = 2;

/// The state that survives a crash: partition logs, checkpoints and the metadata log.
pub(crate) struct Disk {
    pub(crate) boot: u64,
    /// The wall clock in milliseconds, as of the node's start or its last `advance`.
    pub(crate) wall: u64,
    pub(crate) logs: BTreeMap<PartitionId, Vec<Bytes>>,
    pub(crate) checkpoints: BTreeMap<PartitionId, Bytes>,
    pub(crate) changes: Vec<Change>,
    /// The start of each local log. Entries below it are deleted.
    pub(crate) log_starts: BTreeMap<PartitionId, EntryIndex>,
    /// The segments in the object store, which also survives crashes.
    pub(crate) objects: BTreeMap<String, Vec<Record>>,
    /// The checkpoints in the object store.
    pub(crate) remote_checkpoints: BTreeMap<String, Bytes>,
    pub(crate) store_is_down: bool,
    /// The number of compactions that failed because a segment was missing.
    pub(crate) failed_compactions: u32,
    /// The id of the cluster that a node bootstraps on this disk.
    pub(crate) cluster: ClusterId,
    /// Whether only the test raises the feature level, as if another node ran an older release.
    pub(crate) holds_level: bool,
}

impl Default for Disk {
    fn default() -> Self {
        Self {
            boot: 0,
            wall: 1_000_000,
            logs: BTreeMap::new(),
            checkpoints: BTreeMap::new(),
            changes: Vec::new(),
            log_starts: BTreeMap::new(),
            objects: BTreeMap::new(),
            remote_checkpoints: BTreeMap::new(),
            store_is_down: false,
            failed_compactions: 0,
            cluster: ClusterId(2),
            holds_level: false,
        }
    }
}

impl Disk {
    /// Returns a partition's entries below an index that hold messages. It does not expand packs.
    pub(crate) fn messages(
        &self,
        id: PartitionId,
        below: EntryIndex,
    ) -> impl Iterator<Item = Record> {
        self.entries(id, below).filter(|record| record.header().is_message)
    }

    /// Returns a partition's first entry at or after an index.
    fn entry_from(&self, id: PartitionId, from: EntryIndex) -> Option<Record> {
        self.entries(id, EntryIndex(NUMBER_MAX)).find(|record| record.header().index >= from)
    }

    /// Returns a partition's entries below an index.
    fn entries(&self, id: PartitionId, below: EntryIndex) -> impl Iterator<Item = Record> {
        let log = self.logs.get(&id).map_or(&[][..], |log| log);
        let cut = self.log_starts.get(&id).copied().unwrap_or_default();
        let readable = log.iter().take(below.0 as usize - 1).filter(|entry| !entry.is_empty());
        let open = move |bytes: &Bytes| Record::open(id, bytes.clone()).expect("record verifies");
        readable.map(open).skip_while(move |record| record.header().index < cut)
    }
}

/// Returns a default registration for one boot of a node.
pub(crate) fn registration(disk: DiskId, boot: Boot) -> Registration {
    let address = SocketAddr::from(([127, 0, 0, 1], disk.0 as u16));
    Registration {
        disk,
        boot,
        run: boot.0,
        name: format!("node-{}", disk.0),
        address,
        http: address,
        zone: String::new(),
        capacity: CAPACITY_NORMAL,
        level: FEATURE_LEVEL,
        clean: true,
    }
}

/// Returns the changes that retire a node and give up the data that only it holds.
pub(crate) fn force_retire(view: &View, disk: DiskId) -> [Change; 3] {
    let boot = view.nodes[&disk].boot;
    let down = Change::Fail { nodes: vec![(disk, boot)], at: WallTime(1), changes: Vec::new() };
    let leaves = Change::Decommission { disk, mode: Leaving::GivenUp };
    [down, leaves, Change::Retire { disk, boot }]
}

/// A write that is not synced yet.
pub(crate) enum Unsynced {
    Store(ShardId, WriteBatch),
    Change(Change),
}

/// A running node.
pub(crate) struct Node {
    pub(crate) disk: Disk,
    pub(crate) now: Now,
    /// `None` in a cluster.
    control: Option<Control>,
    pub(crate) shards: Vec<Shard>,
    /// The metadata after applying the log.
    pub(crate) view: View,
    pub(crate) unsynced: VecDeque<Unsynced>,
    pub(crate) last_id: RequestId,
    pub(crate) responses: BTreeMap<RequestId, Response>,
    pub(crate) control_responses: BTreeMap<RequestId, ControlResponse>,
    /// Selects the shard effects to defer until `perform_deferred`.
    pub(crate) defer_if: Option<fn(&ShardEffect) -> bool>,
    pub(crate) deferred: Vec<(ShardId, ShardEffect)>,
    /// In a cluster: the effects that leave the shards and their disk.
    outgoing: Vec<(ShardId, ShardEffect)>,
}

impl Node {
    pub(crate) fn start(disk: Disk) -> Self {
        let options = ShardOptions { checkpoint_entries: 7, ..ShardOptions::default() };
        Self::start_with(disk, options)
    }

    pub(crate) fn start_with(disk: Disk, options: ShardOptions) -> Self {
        let mut node = Self::start_unregistered(disk, options);
        node.sync_start();
        node
    }

    /// Commits the registration, and the lowest feature level at which a node serves. The
    /// controller raises the level further at its next tick.
    pub(crate) fn sync_start(&mut self) {
        self.sync();
        if self.view.level < OLDEST_LEVEL {
            self.unsynced.push_back(Unsynced::Change(Change::Raise { level: OLDEST_LEVEL }));
            self.sync();
        }
    }

    /// Starts a node without syncing, so that its registration is not committed yet.
    pub(crate) fn start_unregistered(disk: Disk, options: ShardOptions) -> Self {
        let mut node = Self::recover(DiskId(1), disk, options, 0);
        let control = Control::recover(ControlInit {
            said: registration(DiskId(1), Boot(node.disk.boot)),
            founds: Some(node.disk.cluster),
            view: Arc::new(node.view.clone()),
            origin: node.now,
            newest: WallTime(0),
        });
        node.control = Some(control.with_policy(options.creation));
        node.control(ControlInput::Woke);
        node.control(ControlInput::Raft(RaftStatus::alone(NodeId(0), node.view.version)));
        node
    }

    /// Recovers the shards from a disk. The node has no control machine yet.
    fn recover(id: DiskId, mut disk: Disk, options: ShardOptions, seed: u64) -> Self {
        disk.boot += 1;
        let now = Now { since_start: Time(1), wall: WallTime(disk.wall) };
        let mut view = View::default();
        disk.changes.iter().for_each(|change| view.apply(view.version.next(), change));
        let mut replicas: BTreeMap<ShardId, Vec<_>> = BTreeMap::new();
        for (&id, log) in &disk.logs {
            let state = disk.checkpoints.get(&id).map(|state| &state[..]);
            let mut recovery = Recovery::begin(id, state);
            let from = recovery.from();
            for (at, bytes) in (1..).zip(log).skip(from.0 as usize - 1) {
                if !recovery.feed(EntryIndex(at), bytes.clone()) {
                    break;
                }
            }
            replicas.entry(shard_of(id, SHARDS)).or_default().push((recovery.finish(), Epoch(0)));
        }
        let shard = |me: u16| {
            Shard::recover(ShardSeed {
                me: ShardId(me),
                shards: SHARDS,
                node: (id, Boot(disk.boot)),
                options,
                origin: now,
                replicas: replicas.remove(&ShardId(me)).unwrap_or_default(),
                seed: seed + u64::from(me),
            })
        };
        let shards = (0..SHARDS).map(shard).collect();
        Self {
            disk,
            now,
            control: None,
            shards,
            view,
            unsynced: VecDeque::new(),
            last_id: RequestId(0),
            responses: BTreeMap::new(),
            control_responses: BTreeMap::new(),
            defer_if: None,
            deferred: Vec::new(),
            outgoing: Vec::new(),
        }
    }

    pub(crate) fn control(&mut self, input: ControlInput) {
        let mut effects = Vec::new();
        let control = self.control.as_mut().expect("the node is on its own");
        control.handle(self.now, input, &mut effects);
        assert_eq!(control.check(), Ok(()));
        for effect in effects {
            match effect {
                ControlEffect::Decide(Change::Raise { .. }) if self.disk.holds_level => {}
                ControlEffect::Propose(change) | ControlEffect::Decide(change) => {
                    self.unsynced.push_back(Unsynced::Change(change));
                }
                ControlEffect::PublishNodes(view) => assert_eq!(view.check(), Ok(())),
                ControlEffect::PublishView(view) => {
                    assert_eq!(view.check(), Ok(()));
                    for shard in 0..SHARDS {
                        self.shard(ShardId(shard), ShardInput::NewView(view.clone()));
                    }
                }
                ControlEffect::Reply { id, response } => {
                    self.control_responses.insert(id, response);
                }
                ControlEffect::Joined(_)
                | ControlEffect::PublishClock(_)
                | ControlEffect::ControllerLost(_) => {}
                ControlEffect::AskShards { asker: by, ask } => {
                    for shard in 0..SHARDS {
                        self.shard(
                            ShardId(shard),
                            ShardInput::LogEndsAsked { by, ask: ask.clone() },
                        );
                    }
                }
                ControlEffect::Send { .. }
                | ControlEffect::Reconfigure(_)
                | ControlEffect::Halt(_) => {
                    panic!("unexpected effect on a single node: {effect:?}")
                }
            }
        }
    }

    pub(crate) fn shard(&mut self, at: ShardId, input: ShardInput) {
        let mut effects = Vec::new();
        let shard = &mut self.shards[usize::from(at.0)];
        shard.handle(self.now, input, &mut effects);
        assert_eq!(shard.check(), Ok(()));
        for effect in effects {
            if self.defer_if.is_some_and(|defer_if| defer_if(&effect)) {
                self.deferred.push((at, effect));
            } else {
                self.perform(at, effect);
            }
        }
    }

    /// Performs the deferred effects, and stops deferring.
    pub(crate) fn perform_deferred(&mut self) {
        self.defer_if = None;
        for (at, effect) in std::mem::take(&mut self.deferred) {
            self.perform(at, effect);
        }
    }

    fn is_in_cluster(&self) -> bool {
        self.control.is_none()
    }

    pub(crate) fn perform(&mut self, at: ShardId, effect: ShardEffect) {
        match effect {
            ShardEffect::Store(store) => {
                self.unsynced.push_back(Unsynced::Store(at, store));
            }
            ShardEffect::Read { read, partition, from, below, count_max, .. } => {
                let entries = self.disk.entries(partition, below);
                let wanted = entries.filter(|record| record.count_from(from) > 0);
                let result = Ok(wanted.take(count_max).collect());
                self.shard(at, ShardInput::ReadDone { read, result });
            }
            ShardEffect::Seek { read, partition, at: time, below, .. } => {
                let messages: Vec<_> = self.disk.messages(partition, below).collect();
                let found = messages.iter().find(|record| record.header().time >= time);
                let result = Ok(found.map(|record| record.header().offset));
                self.shard(at, ShardInput::Sought { read, result });
            }
            ShardEffect::Scan { read, partition, from, .. } => {
                // Another replica needs whole batches. A node on its own scans for one block.
                let count_max = if self.is_in_cluster() { usize::MAX } else { 1 };
                let entries = self.disk.entries(partition, EntryIndex(NUMBER_MAX));
                let wanted = entries.filter(|record| record.header().index >= from);
                let result = Ok(wanted.take(count_max).collect());
                self.shard(at, ShardInput::ReadDone { read, result });
            }
            ShardEffect::Archive { partition, number, cluster, work } => {
                let result = self.disk.archive((cluster, partition), (number, work));
                self.shard(at, ShardInput::Archived { partition, number, result });
            }
            ShardEffect::Recall { read, home, segment, wanted, .. } => {
                self.shard(at, self.disk.recall(read, (home, segment), wanted));
            }
            ShardEffect::Erase { partition } => {
                let is_erased = |one: &Unsynced| match one {
                    Unsynced::Store(_, store) => store.partition == partition,
                    Unsynced::Change(_) => false,
                };
                self.unsynced.retain(|one| !is_erased(one));
                self.disk.logs.remove(&partition);
                self.disk.log_starts.remove(&partition);
                self.disk.checkpoints.remove(&partition);
            }
            ShardEffect::Send { to, message } => {
                self.shard(to, ShardInput::Received { from: at, message });
            }
            ShardEffect::Reply { .. }
            | ShardEffect::Answer { .. }
            | ShardEffect::Call { .. }
            | ShardEffect::Tell { .. }
            | ShardEffect::Task(_)
            | ShardEffect::Report(_)
                if self.is_in_cluster() =>
            {
                self.outgoing.push((at, effect))
            }
            ShardEffect::Reply { id, response } => {
                assert!(self.responses.insert(id, response).is_none(), "two responses to {id}");
            }
            ShardEffect::Answer { .. } | ShardEffect::Call { .. } | ShardEffect::Tell { .. } => {
                panic!("unexpected effect on a single node: {effect:?}")
            }
            ShardEffect::Task(_) => {}
            ShardEffect::Report(report) => {
                self.control(ControlInput::Reported { from: at, report });
            }
        }
    }

    /// Syncs the oldest unsynced write.
    pub(crate) fn sync_one(&mut self) {
        match self.unsynced.pop_front() {
            None => {}
            Some(Unsynced::Change(change)) => {
                self.disk.changes.push(change.clone());
                let index = ChangeIndex(self.disk.changes.len() as u64);
                self.view.apply(index, &change);
                let view = Arc::new(self.view.clone());
                self.control(ControlInput::Decided { index, change, view });
            }
            Some(Unsynced::Store(at, store)) => {
                let partition = store.partition;
                let may_backfill = self.is_in_cluster();
                let log = self.disk.logs.entry(partition).or_default();
                if let Some(last) = store.cut_after {
                    log.truncate(last.0 as usize);
                }
                if let (Some(EntryIndex(0)), Some(start)) = (store.cut_after, store.cut) {
                    // Pad the log with filler entries up to its start.
                    log.resize(start.0.saturating_sub(1) as usize, Bytes::new());
                }
                for record in &store.records {
                    let index = record.header().index.0 as usize;
                    assert!(may_backfill || index == log.len() + 1, "entry {index} is misplaced");
                    log.resize(log.len().max(index), Bytes::new());
                    log[index - 1] = record.bytes().clone();
                }
                if let Some(state) = store.checkpoint {
                    self.disk.checkpoints.insert(partition, state.bytes);
                }
                store.cut.map(|cut| self.disk.log_starts.insert(partition, cut));
                self.shard(at, ShardInput::Stored(vec![(partition, store.number)]));
            }
        }
    }

    pub(crate) fn sync(&mut self) {
        while !self.unsynced.is_empty() {
            self.sync_one();
        }
    }

    /// Raises the feature level, and keeps the controller from raising it further.
    pub(crate) fn hold_level(&mut self, level: u32) {
        self.disk.holds_level = true;
        self.unsynced.push_back(Unsynced::Change(Change::Raise { level }));
        self.sync();
        assert_eq!(self.view.level, level);
    }

    pub(crate) fn advance(&mut self, duration: Duration) {
        self.now.since_start = self.now.since_start + duration;
        self.disk.wall += duration.as_millis() as u64;
        for at in 0..SHARDS {
            let wakeup = self.shards[usize::from(at)].wakeup();
            if wakeup.is_some_and(|wakeup| wakeup <= self.now.since_start) {
                self.shard(ShardId(at), ShardInput::Woke);
            }
        }
        let wakeup = self.control.as_ref().and_then(|control| control.wakeup());
        if wakeup.is_some_and(|wakeup| wakeup <= self.now.since_start) {
            self.control(ControlInput::Woke);
        }
    }

    pub(crate) fn request(&mut self, request: Request) -> RequestId {
        self.last_id = self.last_id.next();
        let id = self.last_id;
        let shard = entry_shard(&self.view, SHARDS, &request);
        self.shard(shard, ShardInput::Requested { id, request });
        id
    }

    pub(crate) fn publish(&mut self, id: &str) -> RequestId {
        self.publish_with(id, PublishOptions::default())
    }

    pub(crate) fn publish_with(&mut self, id: &str, options: PublishOptions) -> RequestId {
        self.publish_message(plain_message(id), options)
    }

    pub(crate) fn publish_message(
        &mut self,
        message: Message,
        options: PublishOptions,
    ) -> RequestId {
        self.request(Request::Publish(PublishRequest {
            source: Source(1),
            topic: topic(),
            message,
            options,
        }))
    }

    /// Simulates a power loss and restarts the node. Unsynced writes are lost.
    pub(crate) fn crash(self) -> Node {
        Node::start(self.disk)
    }

    /// Like `crash`, but restarts with `options`.
    pub(crate) fn crash_with(self, options: ShardOptions) -> Node {
        Node::start_with(self.disk, options)
    }

    pub(crate) fn subscribe(&mut self) -> RequestId {
        self.subscribe_to(topic().into(), StartFrom::Earliest, DeliveryPatch::default())
    }

    /// Subscribes to `topics`. The ack deadline defaults to 5 s.
    pub(crate) fn subscribe_to(
        &mut self,
        topics: TopicPattern,
        from: StartFrom,
        mut delivery: DeliveryPatch,
    ) -> RequestId {
        delivery.ack_wait.get_or_insert(Duration::from_secs(5));
        let id = subscription();
        let topics = vec![topics];
        self.request_control(ControlRequest::Subscribe { id, topics, from, delivery })
    }

    pub(crate) fn request_control(&mut self, request: ControlRequest) -> RequestId {
        self.last_id = self.last_id.next();
        self.control(ControlInput::Requested { id: self.last_id, request });
        self.last_id
    }

    pub(crate) fn pull(&mut self) -> Vec<(u64, u32, sprawl_core::broker::request::AckToken)> {
        let subscription = subscription();
        let id = self.request(Request::pull(subscription, 10, Duration::ZERO));
        match self.responses.remove(&id) {
            Some(Response::Pulled(messages)) => messages
                .into_iter()
                .map(|message| {
                    let offset = message.record.header().offset.0;
                    (offset, message.token.attempt, message.token)
                })
                .collect(),
            other => panic!("expected an immediate pull response, got {other:?}"),
        }
    }

    /// Fetches from an offset without waiting.
    pub(crate) fn fetch(&mut self, from: Offset) -> Option<Response> {
        let topic = topic();
        let from = FetchFrom::offset(from);
        let id = self.request(Request::Fetch {
            topic,
            partition: 0,
            from,
            count_max: 10_000,
            wait: Duration::ZERO,
        });
        self.responses.remove(&id)
    }

    pub(crate) fn read_all(&mut self) -> Vec<String> {
        match self.fetch(Offset(0)) {
            Some(Response::Fetched { records, .. }) => records.iter().map(id_of).collect(),
            Some(Response::Refused(Refused::NoTopic(_))) => Vec::new(),
            other => panic!("expected an immediate fetch response, got {other:?}"),
        }
    }
}

/// Returns a published message whose payload is its id.
pub(crate) fn plain_message(id: &str) -> Message {
    Message::published(id.parse().expect("valid id"), id.to_owned())
}

/// Returns the id of a stored message.
pub(crate) fn id_of(record: &Record) -> String {
    match record.message() {
        Ok(Some(Message { id: Some(id), .. })) => id.to_string(),
        other => panic!("expected a message with an id, got {other:?}"),
    }
}

pub(crate) fn topic() -> TopicName {
    "orders".parse().expect("valid name")
}

pub(crate) fn subscription() -> SubscriptionId {
    "billing".parse().expect("valid name")
}

pub(crate) fn published(response: Option<&Response>) -> Option<(u64, bool)> {
    match response {
        Some(Response::Published { offset, duplicate, .. }) => Some((offset.0, *duplicate)),
        _ => None,
    }
}
