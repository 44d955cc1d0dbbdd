//! Nodes that run shards. The test takes the place of the controller, and decides how much of the
//! metadata log each node has applied.

pub(crate) mod task_hosts;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::ShardOptions;
use sprawl_core::broker::event::{ShardEffect, ShardInput, TaskMessage};
use sprawl_core::broker::log::{PublishOptions, PublishRequest, Record};
use sprawl_core::broker::replication::message::ReplicaMessage;
use sprawl_core::broker::request::{FetchFrom, Request, Response, entry_shard};
use sprawl_core::broker::routing::wire;
use sprawl_core::broker::rpc::{CallFailed, PeerRequest, PeerResponse};
use sprawl_core::broker::status::Counters;
use sprawl_core::cluster::event::Report;
use sprawl_core::cluster::message::LogEndsQuery;
use sprawl_core::cluster::metadata::{Change, IsrChange, Partition, View};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::ids::shard_of;
use sprawl_core::ids::*;
use sprawl_core::state_machine::{DiskSpace, Machine};
use sprawl_core::tasks::TaskHost;
use sprawl_core::time::WallTime;

use super::{Cluster, Member, Packet};
use crate::harness::{Disk, Node, SHARDS, id_of, plain_message, registration};
use task_hosts::TaskTraffic;

pub(crate) type BrokerCluster = Cluster<Broker>;

/// The fate of calls to a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Link {
    /// The request and its response arrive.
    #[default]
    Good,
    /// The request is not delivered, and the sender knows that.
    Down,
    /// The request is lost, and the sender gets an unknown outcome.
    Lossy,
    /// The request arrives, and its response is lost.
    ResponseLost,
    /// The request is lost, and the sender keeps waiting.
    Blackhole,
}

pub(crate) struct Broker {
    disk: DiskId,
    node: Node,
    /// `None` in a cluster without tasks.
    host: Option<TaskHost>,
    link: Link,
    /// The callers of the peer requests in progress, by local request id.
    callers: BTreeMap<RequestId, (DiskId, ShardId, RequestId)>,
}

#[derive(Default)]
pub(crate) struct BrokerEnvironment {
    /// The ISR changes that leaders have proposed.
    isr_changes: Vec<(DiskId, IsrChange)>,
    last_id: RequestId,
    pub(crate) responses: BTreeMap<RequestId, Response>,
    /// Whether the delivery of replication messages is paused.
    pub(crate) partitioned: bool,
    /// Every forwarded call: sender, receiver and hop count.
    pub(crate) calls: Vec<(DiskId, DiskId, u8)>,
    /// The shards' messages to their task hosts.
    pub(crate) task_messages: VecDeque<(DiskId, ShardId, TaskMessage)>,
    /// The reports of all shards to their control machines.
    pub(crate) reports: Vec<Report>,
    pub(crate) tasks: TaskTraffic,
}

pub(crate) fn name(text: &str) -> TopicName {
    text.parse().expect("valid name")
}

pub(crate) fn message(topic: &str, id: &str) -> PublishRequest {
    let source = Source(u64::MAX);
    PublishRequest {
        source,
        topic: name(topic),
        message: plain_message(id),
        options: PublishOptions::default(),
    }
}

impl Member for Broker {
    type Message = (PartitionId, ReplicaMessage);
    type Environment = BrokerEnvironment;
    const STEP: Duration = Duration::from_millis(1);

    fn identity(&self) -> (DiskId, Boot) {
        (self.disk, Boot(self.node.disk.boot))
    }

    fn on_packet(cluster: &mut BrokerCluster, _: usize, packet: Packet<Self::Message>) {
        let shard = shard_of(packet.message.0, SHARDS);
        let input = ShardInput::Replicated { from: packet.from, messages: vec![packet.message] };
        cluster.shard(packet.to, shard, input);
    }

    fn on_step(cluster: &mut BrokerCluster) {
        cluster.wake_shards();
        cluster.run();
        cluster.run_hosts();
    }
}

impl BrokerCluster {
    /// Creates a cluster of nodes 1 to `count`.
    pub(crate) fn new(count: u128) -> Self {
        let mut cluster = Self::empty();
        for disk in (1..=count).map(DiskId) {
            let seed = disk.0 as u64 * 10;
            let node = Node::recover(disk, Disk::default(), ShardOptions::default(), seed);
            cluster.nodes.push(Broker {
                disk,
                node,
                host: None,
                link: Link::Good,
                callers: BTreeMap::new(),
            });
        }
        cluster.commit(Change::Bootstrap { cluster: ClusterId(7) });
        for disk in 1..=count {
            cluster.commit(Change::Register(registration(DiskId(disk), Boot(1))));
        }
        cluster
    }

    /// Appends a change and applies it on all nodes. Tasks get 2 ms to react to it.
    pub(crate) fn commit(&mut self, change: Change) {
        self.append(change);
        for disk in self.disks() {
            self.catch_up(disk);
        }
        self.run();
        if self.has_hosts() {
            self.advance(Duration::from_millis(2));
        }
    }

    /// Applies all changes on a node.
    pub(crate) fn catch_up(&mut self, disk: DiskId) {
        self.apply_up_to(disk, self.log.len());
    }

    /// Applies the first `count` changes on a node.
    pub(crate) fn apply_up_to(&mut self, disk: DiskId, count: usize) {
        let view = View::clone(&self.view_after(count));
        self.broker_mut(disk).node.view = view.clone();
        let view = Arc::new(view);
        for shard in 0..SHARDS {
            self.shard(disk, ShardId(shard), ShardInput::NewView(view.clone()));
        }
    }

    /// Appends the changes that create or recreate a topic with this leader. No node applies them
    /// yet.
    pub(crate) fn append_topic(&mut self, topic: &str, leader: DiskId) {
        let others = self.disks().into_iter().filter(|disk| *disk != leader);
        let nodes: Vec<_> = others.map(|disk| (disk, Boot(1))).collect();
        if let Some(deletion) = self.view.deletion(&name(topic), None) {
            self.append(deletion);
        }
        self.append(Change::Fail { nodes: nodes.clone(), at: WallTime(1), changes: Vec::new() });
        self.append(Change::create_topic(name(topic), TopicConfig::default()));
        self.append(Change::Revive { nodes });
    }

    /// Like `append_topic`, but also applies the changes on all nodes.
    pub(crate) fn create_topic_on(&mut self, topic: &str, leader: DiskId) {
        self.append_topic(topic, leader);
        for disk in self.disks() {
            self.catch_up(disk);
        }
        self.run();
        let view = &self.broker(leader).node.view;
        let led = view.partition_number(&name(topic), 0).map(|partition| partition.leader);
        assert_eq!(led, Some(leader));
    }

    pub(crate) fn disks(&self) -> Vec<DiskId> {
        self.nodes.iter().map(|broker| broker.disk).collect()
    }

    fn broker(&self, disk: DiskId) -> &Broker {
        &self.nodes[self.position(disk)]
    }

    fn broker_mut(&mut self, disk: DiskId) -> &mut Broker {
        let at = self.position(disk);
        &mut self.nodes[at]
    }

    pub(crate) fn set_link(&mut self, disk: u128, link: Link) {
        self.broker_mut(DiskId(disk)).link = link;
    }

    pub(crate) fn disk_space(&mut self, disk: u128, space: DiskSpace) {
        for shard in 0..SHARDS {
            self.shard(DiskId(disk), ShardId(shard), ShardInput::DiskSpace(space));
        }
    }

    /// Tells a node that it has just lost the controller, or that it has one again.
    pub(crate) fn set_controller_lost(&mut self, disk: u128, is_lost: bool) {
        let since = is_lost.then_some(self.now.since_start);
        for shard in 0..SHARDS {
            self.shard(DiskId(disk), ShardId(shard), ShardInput::ControllerLost(since));
        }
    }

    /// Sends a client request to a node.
    pub(crate) fn send(&mut self, disk: u128, request: Request) -> RequestId {
        self.env.last_id = self.env.last_id.next();
        let id = self.env.last_id;
        let disk = DiskId(disk);
        let entry = entry_shard(&self.broker(disk).node.view, SHARDS, &request);
        self.shard(disk, entry, ShardInput::Requested { id, request });
        self.run();
        id
    }

    pub(crate) fn publish(&mut self, disk: u128, topic: &str, id: &str) -> RequestId {
        self.send(disk, Request::Publish(message(topic, id)))
    }

    /// Syncs all disks and delivers replication messages until none are left.
    pub(crate) fn run(&mut self) {
        self.sync();
        while !self.env.partitioned && !self.packets.is_empty() {
            self.replicate_next();
        }
    }

    /// Delivers the oldest replication message in flight, if there is one.
    pub(crate) fn replicate_next(&mut self) {
        if !self.packets.is_empty() {
            self.deliver(0, false);
            self.sync();
        }
    }

    /// Commits the ISR changes that leaders have proposed.
    pub(crate) fn commit_isr_changes(&mut self) {
        for (disk, change) in std::mem::take(&mut self.env.isr_changes) {
            self.commit(Change::ChangeIsr { by: (disk, Boot(1)), changes: vec![change] });
        }
    }

    /// Delivers the replication messages in flight, and drops the responses.
    pub(crate) fn replicate_once(&mut self) {
        self.replicate_step();
        self.packets.clear();
    }

    /// Delivers the replication messages in flight. The responses stay in flight.
    pub(crate) fn replicate_step(&mut self) {
        self.deliver_due();
        self.sync();
    }

    /// Drops the replication messages in flight.
    pub(crate) fn drop_replication(&mut self) {
        self.packets.clear();
    }

    /// Queries a node for the log end of a topic's first partition, as the controller does before a
    /// move.
    pub(crate) fn query_log_end(&mut self, disk: u128, topic: &str) {
        let id = self.first_partition(topic).id;
        let ask = LogEndsQuery { number: 1, partitions: vec![id], is_drain: false };
        self.shard(
            DiskId(disk),
            shard_of(id, SHARDS),
            ShardInput::LogEndsAsked { by: DiskId(1), ask },
        );
        self.run();
    }

    /// Returns the metadata of a topic's first partition, as node 1 sees it.
    pub(crate) fn first_partition(&self, topic: &str) -> Partition {
        let view = &self.broker(DiskId(1)).node.view;
        Partition::clone(view.partition_number(&name(topic), 0).expect("topic exists"))
    }

    /// Syncs every disk until nothing is left to sync.
    fn sync(&mut self) {
        while let Some(at) = self.nodes.iter().position(|it| !it.node.unsynced.is_empty()) {
            let disk = self.nodes[at].disk;
            self.on_node(disk, Node::sync_one);
        }
    }

    /// Fires the timers of the shards that are due.
    fn wake_shards(&mut self) {
        for disk in self.disks() {
            for at in 0..SHARDS {
                let wakeup = self.broker(disk).node.shards[usize::from(at)].wakeup();
                if wakeup.is_some_and(|wakeup| wakeup <= self.now.since_start) {
                    self.shard(disk, ShardId(at), ShardInput::Woke);
                }
            }
        }
    }

    /// Returns a node's metadata view.
    pub(crate) fn view(&self, disk: u128) -> &View {
        &self.broker(DiskId(disk)).node.view
    }

    /// Returns the entries of a partition that a node has synced.
    pub(crate) fn entries(&self, disk: DiskId, id: PartitionId) -> impl Iterator<Item = Record> {
        self.broker(disk).node.disk.entries(id, EntryIndex(NUMBER_MAX))
    }

    pub(crate) fn shard(&mut self, disk: DiskId, at: ShardId, input: ShardInput) {
        self.on_node(disk, |node| node.shard(at, input));
    }

    /// Lets a node work, and performs the effects that leave it.
    fn on_node(&mut self, disk: DiskId, work: impl FnOnce(&mut Node)) {
        let now = self.now;
        let node = &mut self.broker_mut(disk).node;
        node.now = now;
        work(node);
        for (at, effect) in std::mem::take(&mut node.outgoing) {
            self.perform(disk, at, effect);
        }
    }

    fn perform(&mut self, disk: DiskId, at: ShardId, effect: ShardEffect) {
        match effect {
            ShardEffect::Reply { id, response } => {
                assert!(self.env.responses.insert(id, response).is_none(), "two responses to {id}");
            }
            ShardEffect::Answer { id, answer } => {
                let broker = self.broker_mut(disk);
                let (to, shard, call) = broker.callers.remove(&id).expect("known call");
                let is_lost = broker.link == Link::ResponseLost;
                let level = broker.node.view.level;
                let result =
                    if is_lost { Err(CallFailed::Unknown) } else { Ok(round_trip(level, &answer)) };
                self.shard(to, shard, ShardInput::Called { call, result });
            }
            ShardEffect::Call { call, to, ask, .. } => self.call((disk, at, call), to, &ask),
            ShardEffect::Tell { to, partition, message, .. } => {
                self.transmit(self.position(disk), to, (partition, message));
            }
            ShardEffect::Task(message) => self.env.task_messages.push_back((disk, at, message)),
            ShardEffect::Report(Report::ChangeIsr(change)) => {
                self.env.isr_changes.push((disk, change))
            }
            ShardEffect::Report(report) => self.env.reports.push(report),
            ShardEffect::Store(_)
            | ShardEffect::Read { .. }
            | ShardEffect::Scan { .. }
            | ShardEffect::Erase { .. }
            | ShardEffect::Send { .. }
            | ShardEffect::Seek { .. }
            | ShardEffect::Archive { .. }
            | ShardEffect::Recall { .. } => {
                unreachable!("the node performs {effect:?} itself")
            }
        }
    }

    /// Passes a shard's call to another node, as far as that node's link allows.
    fn call(
        &mut self,
        (disk, at, call): (DiskId, ShardId, RequestId),
        to: DiskId,
        ask: &PeerRequest,
    ) {
        self.env.calls.push((disk, to, ask.hops.taken));
        self.env.last_id = self.env.last_id.next();
        let id = self.env.last_id;
        let target = self.broker_mut(to);
        let failed = match target.link {
            Link::Good | Link::ResponseLost => None,
            Link::Down => Some(CallFailed::NotDelivered),
            Link::Lossy => Some(CallFailed::Unknown),
            Link::Blackhole => return,
        };
        if let Some(failed) = failed {
            let result = Err(failed);
            return self.shard(disk, at, ShardInput::Called { call, result });
        }
        target.callers.insert(id, (disk, at, call));
        let bytes = wire::encode_request(target.node.view.level, ask);
        let ask = wire::decode_request(bytes).expect("round trip decodes");
        let entry = entry_shard(&target.node.view, SHARDS, &ask.request);
        self.shard(to, entry, ShardInput::Asked { id, from: disk, ask });
    }

    /// Returns the forwarding counters of a node, summed over its shards.
    pub(crate) fn counters(&self, disk: u128) -> Counters {
        let mut all = Counters::default();
        for shard in &self.broker(DiskId(disk)).node.shards {
            let Counters { calls, call_retries, asked, breakers_opened, queued, .. } =
                shard.status().counters;
            all.calls += calls;
            all.call_retries += call_retries;
            all.asked += asked;
            all.breakers_opened += breakers_opened;
            all.queued += queued;
        }
        all
    }

    /// Returns the number of responses that redirected the node to a newer leader.
    pub(crate) fn redirects(&self, disk: u128) -> u64 {
        self.broker(DiskId(disk)).node.shards.iter().map(|one| one.status().lookups.redirects).sum()
    }

    /// Fetches a topic's message ids through a node.
    pub(crate) fn read(&mut self, disk: u128, topic: &str) -> Vec<String> {
        let from = FetchFrom::offset(Offset(0));
        let topic = name(topic);
        let id = self.send(
            disk,
            Request::Fetch { topic, partition: 0, from, count_max: 1_000, wait: Duration::ZERO },
        );
        match self.env.responses.remove(&id) {
            Some(Response::Fetched { records, .. }) => records.iter().map(id_of).collect(),
            other => panic!("expected fetched records, got {other:?}"),
        }
    }

    /// Returns the targets of the calls made since the last use of this method.
    pub(crate) fn take_calls(&mut self) -> Vec<u128> {
        std::mem::take(&mut self.env.calls).into_iter().map(|(_, to, _)| to.0).collect()
    }
}

/// Returns the disk ids with these numbers.
pub(crate) fn disks(numbers: &[u128]) -> BTreeSet<DiskId> {
    numbers.iter().copied().map(DiskId).collect()
}

/// Encodes and decodes a response, as the network would.
fn round_trip(level: u32, answer: &PeerResponse) -> PeerResponse {
    wire::decode_response(wire::encode_response(level, answer)).expect("round trip decodes")
}
