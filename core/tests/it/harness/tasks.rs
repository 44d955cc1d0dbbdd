//! A task host on each node of a [`BrokerCluster`] cluster.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::command::{Command, CommandResponse, TaskReply};
use sprawl_core::broker::event::ShardInput;
use sprawl_core::broker::log::{ExtendedMessage, Header};
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::ClusterClock;
use sprawl_core::cluster::metadata::{Change, FEATURE_LEVEL, Partition, PartitionChange};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::ids::{Boot, DiskId, RequestId};
use sprawl_core::state_machine::Machine;
use sprawl_core::tasks::{
    Table, TaskEffect, TaskFactory, TaskHost, TaskInput, TaskStatus, batch_epoch,
};
use sprawl_core::testing::MemoryPages;
use sprawl_core::time::{Now, WallTime};

use super::cluster::brokers::{BrokerCluster, name};

/// The fate of a host's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    None,
    /// The request is lost, and the host gets an unknown outcome.
    RequestLost,
    /// The request is executed, and the host gets an unknown outcome.
    ResponseLost,
}

pub(crate) struct Cluster {
    pub(crate) nodes: BrokerCluster,
    hosts: BTreeMap<DiskId, TaskHost>,
    /// The hosts' requests in progress, by their id in `nodes`.
    pending: BTreeMap<RequestId, (DiskId, RequestId, Fault)>,
    /// The fates of the hosts' next requests.
    pub(crate) faults: VecDeque<Fault>,
    /// Selects the requests to hold back until `release`.
    pub(crate) hold_if: fn(&Request) -> bool,
    pub(crate) held: Vec<(DiskId, RequestId, Request)>,
    /// Every command that a host has sent, with the number of its partition.
    pub(crate) commands: Vec<(u32, Command)>,
    /// The number of messages that the hosts have fetched.
    pub(crate) fetched: usize,
}

impl Cluster {
    pub(crate) fn new(count: u128, factory: TaskFactory) -> Self {
        Self::at_level(count, factory, FEATURE_LEVEL)
    }

    pub(crate) fn at_level(count: u128, factory: TaskFactory, level: u32) -> Self {
        let mut nodes = BrokerCluster::new(count);
        nodes.commit(Change::Raise { level });
        let hosts = nodes.disks().into_iter().map(|disk| (disk, TaskHost::new(factory))).collect();
        let (pending, faults, held, commands) = Default::default();
        Self { nodes, hosts, pending, faults, hold_if: |_| false, held, commands, fetched: 0 }
    }

    /// Gives the hosts a page store, and lets them follow tables. Call it before any task starts.
    pub(crate) fn with_pages(mut self, pages: &Arc<MemoryPages>) -> Self {
        let on_node = |(disk, host): (_, TaskHost)| (disk, host.on_node(disk, Some(pages.clone())));
        self.hosts = self.hosts.into_iter().map(on_node).collect();
        self
    }

    /// Gives the tasks a cluster time that advances, and is `ahead` of the nodes' fixed wall clock.
    pub(crate) fn set_cluster_time(&mut self, ahead: Duration) {
        let wall = WallTime(self.nodes.now.wall.0 + ahead.as_millis() as u64);
        let clock = ClusterClock::new(Now { wall, ..self.nodes.now });
        self.hosts.values_mut().for_each(|host| host.set_clock(clock));
    }

    pub(crate) fn has_damaged_host(&self) -> bool {
        self.hosts.values().any(TaskHost::is_damaged)
    }

    pub(crate) fn commit(&mut self, change: Change) {
        self.nodes.commit(change);
        self.advance(Duration::from_millis(2));
    }

    pub(crate) fn create_topic(&mut self, topic: &str, partitions: u32) {
        let config = TopicConfig { partitions, ..TopicConfig::default() };
        self.commit(Change::CreateTopic { name: name(topic), config });
    }

    /// Returns the newest metadata of a partition that any node has.
    pub(crate) fn partition(&self, topic: &str, number: u32) -> Partition {
        let views = self.hosts.keys().map(|disk| self.nodes.view(disk.0));
        let newest = views.max_by_key(|view| view.version).expect("a node");
        Partition::clone(newest.partition_number(&name(topic), number).expect("known partition"))
    }

    /// Returns the election of a partition's next replica.
    pub(crate) fn election(partition: &Partition, removed: Vec<DiskId>) -> PartitionChange {
        let position = partition.replicas.iter().position(|disk| *disk == partition.leader);
        let next = (position.expect("the leader has a replica") + 1) % partition.replicas.len();
        PartitionChange {
            partition: partition.id,
            epoch: partition.epoch,
            version: partition.version,
            leader: Some(partition.replicas[next]),
            filled: Vec::new(),
            removed,
            lost: Vec::new(),
            placed: Vec::new(),
            dropped: Vec::new(),
        }
    }

    /// Moves the leadership of a partition, which drops its task with everything in memory.
    pub(crate) fn fail_over(&mut self, topic: &str, number: u32) {
        let before = self.partition(topic, number);
        self.commit(Change::Rule { rulings: vec![Self::election(&before, Vec::new())] });
        assert_ne!(self.partition(topic, number).leader, before.leader);
    }

    /// Cuts a partition's leader off, and replaces it without its knowledge. Returns that node.
    pub(crate) fn cut_off_leader(&mut self, topic: &str, number: u32) -> u128 {
        let before = self.partition(topic, number);
        let (old, at) = (before.leader, WallTime(9));
        self.nodes.isolated = Some(old);
        let rulings = vec![Self::election(&before, vec![old])];
        self.nodes.append(Change::Fail { nodes: vec![(old, Boot(1))], at, rulings });
        for disk in self.nodes.disks().into_iter().filter(|disk| *disk != old) {
            self.nodes.catch_up(disk);
        }
        self.advance(Duration::from_millis(10));
        old.0
    }

    /// Sends a client's request through a node, and waits up to 15 s for the response.
    pub(crate) fn request(&mut self, disk: u128, request: Request) -> Response {
        let id = self.nodes.send(disk, request);
        self.run();
        for _ in 0..15_000 {
            if let Some(response) = self.nodes.env.responses.remove(&id) {
                return response;
            }
            self.advance(Duration::from_millis(1));
        }
        panic!("no response to request {id}");
    }

    pub(crate) fn advance(&mut self, duration: Duration) {
        for _ in 0..duration.as_millis() {
            self.nodes.advance(Duration::from_millis(1));
            self.run();
        }
    }

    /// Sends the held requests. Later ones are held only if `hold_if` selects them.
    pub(crate) fn release(&mut self, hold_if: fn(&Request) -> bool) {
        self.hold_if = hold_if;
        for (disk, id, request) in std::mem::take(&mut self.held) {
            self.submit(disk, id, request);
        }
        self.run();
    }

    /// Returns the messages in the log of a partition's leader.
    pub(crate) fn messages(&self, partition: &Partition) -> Vec<(Header, ExtendedMessage)> {
        let entries = self.nodes.entries(partition.leader, partition.id);
        let entries = entries.flat_map(|one| one.expand(partition.id).expect("expands"));
        entries.filter_map(|one| Some((*one.header(), one.message().expect("decodes")?))).collect()
    }

    /// Returns the state of the task on a partition's leader.
    pub(crate) fn loaded(&self, topic: &str, number: u32) -> TaskStatus<'_> {
        let partition = self.partition(topic, number);
        let mut tasks = self.hosts[&partition.leader].tasks();
        tasks.find(|task| task.partition == partition.id).expect("a loaded task")
    }

    /// Returns the table of a partition's task, after checking that it is the fold of the log, and
    /// that each batch was committed in the leader epoch of the task that wrote it.
    pub(crate) fn table(&self, topic: &str, number: u32) -> Table {
        let (partition, task) = (self.partition(topic, number), self.loaded(topic, number));
        let mut fold = Table::default();
        for (header, message) in self.messages(&partition) {
            assert!(header.offset < task.end, "offset {} is not in the table", header.offset);
            assert!(batch_epoch(&message).is_none_or(|epoch| epoch == header.epoch));
            fold.apply(&message);
        }
        assert!(self.loaded_table(topic, number) == fold);
        fold
    }

    /// Returns the table of a partition's task. Unlike [`Self::table`], it allows a compacted log.
    pub(crate) fn loaded_table(&self, topic: &str, number: u32) -> Table {
        let partition = self.partition(topic, number);
        self.hosts[&partition.leader].whole_table(partition.id).expect("a loaded task")
    }

    /// Passes messages between the shards and the hosts until none are left.
    fn run(&mut self) {
        let mut has_run = false;
        while let Some((disk, input)) = self.next_input() {
            has_run = true;
            let mut effects = Vec::new();
            self.hosts.get_mut(&disk).expect("a host").handle(self.nodes.now, input, &mut effects);
            effects.into_iter().for_each(|effect| self.perform(disk, effect));
        }
        for host in self.hosts.values().filter(|_| has_run) {
            assert_eq!(host.check(), Ok(()));
        }
    }

    fn next_input(&mut self) -> Option<(DiskId, TaskInput)> {
        if let Some((disk, from, message)) = self.nodes.env.task_messages.pop_front() {
            return Some((disk, TaskInput::Received { from, message }));
        }
        let done =
            self.nodes.env.responses.keys().find(|id| self.pending.contains_key(id)).copied();
        if let Some(done) = done {
            let (disk, id, fault) = self.pending.remove(&done)?;
            let response = self.nodes.env.responses.remove(&done).filter(|_| fault == Fault::None);
            let response = response.unwrap_or(Response::Unknown);
            if let Response::Fetched { records, .. } = &response {
                self.fetched += records.len();
            }
            return Some((disk, TaskInput::Responded { id, response }));
        }
        let now = self.nodes.now.since_start;
        let due = self.hosts.iter().find(|(_, host)| host.wakeup().is_some_and(|at| at <= now));
        due.map(|(disk, _)| (*disk, TaskInput::Woke))
    }

    fn perform(&mut self, disk: DiskId, effect: TaskEffect) {
        match effect {
            TaskEffect::Request { id, request } => {
                if let Request::Command(request) = &request {
                    self.commands.push((request.partition, request.command.clone()));
                }
                match (self.hold_if)(&request) {
                    true => self.held.push((disk, id, request)),
                    false => self.submit(disk, id, request),
                }
            }
            TaskEffect::Answer { to, id, outcome } => {
                self.nodes.shard(disk, to, ShardInput::TaskDone { id, outcome });
                self.nodes.run();
            }
        }
    }

    fn submit(&mut self, disk: DiskId, id: RequestId, request: Request) {
        let fault = self.faults.pop_front().unwrap_or(Fault::None);
        let request = if fault == Fault::RequestLost { Request::Describe } else { request };
        self.pending.insert(self.nodes.send(disk.0, request), (disk, id, fault));
    }
}

/// Returns the task's reply in a response.
pub(crate) fn reply_of(response: Response) -> TaskReply {
    if let Response::Command(command) = &response
        && let CommandResponse::Task(reply) = &**command
    {
        return reply.clone();
    }
    panic!("expected a task's reply, got {response:?}");
}

/// Returns whether a request appends to a task's own log.
pub(crate) fn is_commit(request: &Request) -> bool {
    matches!(request, Request::Command(request)
        if request.topic.is_internal() && matches!(request.command, Command::Append(_)))
}
