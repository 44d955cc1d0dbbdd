//! The task hosts of brokers, and the faults of their requests.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::command::{Command, CommandResponse, TaskReply};
use sprawl_core::broker::event::ShardInput;
use sprawl_core::broker::log::{Header, Message};
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::ClusterClock;
use sprawl_core::cluster::metadata::{Change, FEATURE_LEVEL, Partition, PartitionChange};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::health::Concern;
use sprawl_core::ids::{Boot, DiskId, RequestId};
use sprawl_core::state_machine::Machine;
use sprawl_core::streams::NoExtensions;
use sprawl_core::tasks::{
    Table, TaskEffect, TaskFactory, TaskHost, TaskInput, TaskStatus, batch_epoch,
};
use sprawl_core::testing::MemoryPages;
use sprawl_core::time::{Now, WallTime};

use super::{BrokerCluster, name};

/// The fate of a host's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    None,
    /// The request is lost, and the host gets an unknown outcome.
    RequestLost,
    /// The request is executed, and the host gets an unknown outcome.
    ResponseLost,
}

/// The traffic between the hosts and the shards.
pub(crate) struct TaskTraffic {
    /// Whether the hosts get no input, while the shards keep running.
    pub(crate) is_paused: bool,
    /// The hosts' requests in progress, by the id that the shards know.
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

impl Default for TaskTraffic {
    fn default() -> Self {
        Self {
            is_paused: false,
            pending: BTreeMap::new(),
            faults: VecDeque::new(),
            hold_if: |_| false,
            held: Vec::new(),
            commands: Vec::new(),
            fetched: 0,
        }
    }
}

impl BrokerCluster {
    /// Creates a cluster of nodes 1 to `count`, each with a task host.
    pub(crate) fn with_tasks(count: u128, factory: TaskFactory) -> Self {
        Self::with_tasks_at_level(count, factory, FEATURE_LEVEL)
    }

    pub(crate) fn with_tasks_at_level(count: u128, factory: TaskFactory, level: u32) -> Self {
        let mut cluster = Self::new(count);
        cluster.commit(Change::Raise { level });
        for broker in &mut cluster.nodes {
            broker.host = Some(TaskHost::new(factory));
        }
        cluster
    }

    /// Gives the hosts a page store, and lets them follow tables. Call it before any task starts.
    pub(crate) fn with_pages(mut self, pages: &Arc<MemoryPages>) -> Self {
        for broker in &mut self.nodes {
            let host = broker.host.take().expect("the cluster has tasks");
            broker.host = Some(host.on_node(broker.disk, Some(pages.clone())));
        }
        self
    }

    /// Lets the hosts run jobs, without schemas or functions.
    pub(crate) fn with_jobs(mut self) -> Self {
        for disk in self.disks() {
            self.host_mut(disk).set_extensions(Arc::new(NoExtensions));
        }
        self
    }

    /// Gives the tasks a cluster time that advances, and is `ahead` of the nodes' fixed wall clock.
    pub(crate) fn set_cluster_time(&mut self, ahead: Duration) {
        let wall = WallTime(self.now.wall.0 + ahead.as_millis() as u64);
        let clock = ClusterClock::new(Now { wall, ..self.now });
        for disk in self.disks() {
            self.host_mut(disk).set_clock(clock);
        }
    }

    pub(crate) fn has_damaged_host(&self) -> bool {
        self.hosts().any(TaskHost::is_damaged)
    }

    pub(crate) fn task_concerns(&mut self, disk: u128) -> Vec<Concern> {
        let now = self.now;
        self.host_mut(DiskId(disk)).concerns(now)
    }

    pub(crate) fn create_topic(&mut self, topic: &str, partitions: u32) {
        let config = TopicConfig { partitions, ..TopicConfig::default() };
        self.commit(Change::create_topic(name(topic), config));
    }

    /// Returns the newest metadata of a partition that any node has.
    pub(crate) fn partition(&self, topic: &str, number: u32) -> Partition {
        let views = self.nodes.iter().map(|broker| &broker.node.view);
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
        self.commit(Change::ChangePartitions {
            changes: vec![Self::election(&before, Vec::new())],
        });
        assert_ne!(self.partition(topic, number).leader, before.leader);
    }

    /// Cuts a partition's leader off, and replaces it without its knowledge. Returns that node.
    pub(crate) fn cut_off_leader(&mut self, topic: &str, number: u32) -> u128 {
        let before = self.partition(topic, number);
        let old = before.leader;
        self.isolated = Some(old);
        let changes = vec![Self::election(&before, vec![old])];
        self.append(Change::Fail { nodes: vec![(old, Boot(1))], at: WallTime(9), changes });
        for disk in self.disks().into_iter().filter(|disk| *disk != old) {
            self.catch_up(disk);
        }
        self.advance(Duration::from_millis(10));
        old.0
    }

    /// Sends a client's request through a node, and waits up to 15 s for the response.
    pub(crate) fn request(&mut self, disk: u128, request: Request) -> Response {
        let id = self.send(disk, request);
        self.run_hosts();
        for _ in 0..15_000 {
            if let Some(response) = self.env.responses.remove(&id) {
                return response;
            }
            self.advance(Duration::from_millis(1));
        }
        panic!("no response to request {id}");
    }

    /// Sends the held requests. Later ones are held only if `hold_if` selects them.
    pub(crate) fn release(&mut self, hold_if: fn(&Request) -> bool) {
        self.env.tasks.hold_if = hold_if;
        for (disk, id, request) in std::mem::take(&mut self.env.tasks.held) {
            self.submit(disk, id, request);
        }
        self.run_hosts();
    }

    /// Returns the messages in the log of a partition's leader.
    pub(crate) fn messages(&self, partition: &Partition) -> Vec<(Header, Message)> {
        let entries = self.entries(partition.leader, partition.id);
        let entries = entries.flat_map(|one| one.expand(partition.id).expect("expands"));
        entries.filter_map(|one| Some((*one.header(), one.message().expect("decodes")?))).collect()
    }

    /// Returns the state of the task on a partition's leader.
    pub(crate) fn loaded(&self, topic: &str, number: u32) -> TaskStatus<'_> {
        let partition = self.partition(topic, number);
        let mut tasks = self.host(partition.leader).tasks();
        tasks.find(|task| task.partition == partition.id).expect("a loaded task")
    }

    /// Returns the table of a partition's task, after checking that it is the fold of the log, and
    /// that each batch was committed in the leader epoch of the task that wrote it.
    pub(crate) fn table(&self, topic: &str, number: u32) -> Table {
        let partition = self.partition(topic, number);
        let task = self.loaded(topic, number);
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
        self.host(partition.leader).whole_table(partition.id).expect("a loaded task")
    }

    pub(super) fn has_hosts(&self) -> bool {
        self.hosts().next().is_some()
    }

    fn hosts(&self) -> impl Iterator<Item = &TaskHost> {
        self.nodes.iter().filter_map(|broker| broker.host.as_ref())
    }

    fn host(&self, disk: DiskId) -> &TaskHost {
        self.broker(disk).host.as_ref().expect("the cluster has tasks")
    }

    fn host_mut(&mut self, disk: DiskId) -> &mut TaskHost {
        self.broker_mut(disk).host.as_mut().expect("the cluster has tasks")
    }

    /// Passes messages between the shards and the hosts until none are left.
    pub(super) fn run_hosts(&mut self) {
        if self.env.tasks.is_paused || !self.has_hosts() {
            return;
        }
        let mut has_run = false;
        while let Some((disk, input)) = self.next_input() {
            has_run = true;
            let mut effects = Vec::new();
            let now = self.now;
            self.host_mut(disk).handle(now, input, &mut effects);
            effects.into_iter().for_each(|effect| self.perform_task_effect(disk, effect));
        }
        for host in self.hosts().filter(|_| has_run) {
            assert_eq!(host.check(), Ok(()));
        }
    }

    fn next_input(&mut self) -> Option<(DiskId, TaskInput)> {
        if let Some((disk, from, message)) = self.env.task_messages.pop_front() {
            return Some((disk, TaskInput::Received { from, message }));
        }
        let done =
            self.env.responses.keys().find(|id| self.env.tasks.pending.contains_key(id)).copied();
        if let Some(done) = done {
            let (disk, id, fault) = self.env.tasks.pending.remove(&done)?;
            let response = self.env.responses.remove(&done).filter(|_| fault == Fault::None);
            let response = response.unwrap_or(Response::Unknown);
            if let Response::Fetched { records, .. } = &response {
                self.env.tasks.fetched += records.len();
            }
            return Some((disk, TaskInput::Responded { id, response }));
        }
        let now = self.now.since_start;
        let is_due = |disk: &DiskId| self.host(*disk).wakeup().is_some_and(|at| at <= now);
        let due = self.nodes.iter().map(|broker| broker.disk).find(is_due);
        due.map(|disk| (disk, TaskInput::Woke))
    }

    fn perform_task_effect(&mut self, disk: DiskId, effect: TaskEffect) {
        match effect {
            TaskEffect::Request { id, request } => {
                let request = *request;
                if let Request::Command(request) = &request {
                    self.env.tasks.commands.push((request.partition, request.command.clone()));
                }
                match (self.env.tasks.hold_if)(&request) {
                    true => self.env.tasks.held.push((disk, id, request)),
                    false => self.submit(disk, id, request),
                }
            }
            TaskEffect::Answer { to, id, outcome } => {
                self.shard(disk, to, ShardInput::TaskDone { id, outcome });
                self.run();
            }
        }
    }

    fn submit(&mut self, disk: DiskId, id: RequestId, request: Request) {
        let fault = self.env.tasks.faults.pop_front().unwrap_or(Fault::None);
        let request = if fault == Fault::RequestLost { Request::Describe } else { request };
        let sent = self.send(disk.0, request);
        self.env.tasks.pending.insert(sent, (disk, id, fault));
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
