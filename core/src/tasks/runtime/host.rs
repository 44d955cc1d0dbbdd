//! The state machine that runs all tasks of a node.
//!
//! # J11. Long steps take turns
//!
//! After a job's step that wrote anything, the host handles all waiting inputs and timers before
//! the next job gets its turn.
//!
//! *Without it:* a group's heartbeat waits for a step of every busy job, and for one more per
//! fetched page.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::calls::CallId;
use super::fold::Fold;
use super::load::Loader;
use super::pages::PageStore;
use super::port::{Outgoing, Purpose, TopicPartition};
use super::runner::{RunContext, Runner};
use super::table::Table;
use super::task::Task;
use crate::broker::event::{TaskMessage, TaskOutcome};
use crate::broker::request::{Request, Response};
use crate::cluster::ClusterClock;
use crate::cluster::metadata::{Partition, View};
use crate::error::Refused;
use crate::ids::{DiskId, Epoch, Offset, PartitionId, RequestId, ShardId};
use crate::state_machine::{InvariantViolation, Machine};
use crate::streams::Extensions;
use crate::time::{Now, Time};
use crate::zoo::is_planted;

/// A function that creates the task of a `_sys` partition, or returns `None` if it has none.
pub type TaskFactory = fn(&Partition) -> Option<Box<dyn Task>>;

/// An input to the task host.
#[derive(Clone, Debug, Hash)]
pub enum TaskInput {
    /// A message from a shard arrived.
    Received {
        /// The shard.
        from: ShardId,
        /// The message.
        message: TaskMessage,
    },
    /// A request completed.
    Responded {
        /// The request's id.
        id: RequestId,
        /// The response.
        response: Response,
    },
    /// The time returned by `wakeup` has come.
    Woke,
}

/// An action that the task host asks its driver to perform.
#[derive(Clone, Debug, Hash)]
pub enum TaskEffect {
    /// Submit a request to the node's shards, as a client does. Completes with `Responded`.
    Request {
        /// The id to use in the completion.
        id: RequestId,
        /// The request.
        request: Box<Request>,
    },
    /// Pass the result of a call to its shard, as `TaskDone`.
    Answer {
        /// The shard.
        to: ShardId,
        /// The call's id.
        id: RequestId,
        /// The result.
        outcome: TaskOutcome,
    },
}

/// The committed state of a loaded task, for invariant checkers.
#[derive(Clone, Copy, Debug)]
pub struct TaskStatus<'a> {
    /// The task's partition.
    pub partition: PartitionId,
    /// The leader epoch in which the task runs.
    pub epoch: Epoch,
    /// The fold of the partition's messages below `end`. It lacks the paged rows, which
    /// [`TaskHost::whole_table`] includes, but its checksum covers them.
    pub table: &'a Table,
    /// The offset after the last message that the task loaded or committed.
    pub end: Offset,
}

/// Runs a task for each `_sys` partition that the node's shards serve.
#[derive(Debug)]
pub struct TaskHost {
    factory: TaskFactory,
    extensions: Option<Arc<dyn Extensions>>,
    clock: Option<ClusterClock>,
    /// The newest view that any shard has sent.
    view: Arc<View>,
    runners: BTreeMap<PartitionId, Runner>,
    /// The tables of the tasks that this node may lead next (rule J10).
    followers: BTreeMap<PartitionId, Loader>,
    node: Option<DiskId>,
    pages: Option<Arc<dyn PageStore>>,
    /// The requests in flight. Each part of a runner limits its own.
    requests: BTreeMap<RequestId, (PartitionId, Purpose)>,
    last_request: RequestId,
    /// The task that had the latest long step.
    last_turn: Option<PartitionId>,
}

impl TaskHost {
    /// Creates a host without tasks.
    #[must_use]
    pub fn new(factory: TaskFactory) -> Self {
        Self {
            factory,
            extensions: None,
            clock: None,
            view: Arc::default(),
            runners: BTreeMap::new(),
            followers: BTreeMap::new(),
            node: None,
            pages: None,
            requests: BTreeMap::new(),
            last_request: RequestId(0),
            last_turn: None,
        }
    }

    /// Makes the host follow the tables of the tasks of which `node` has a replica, and
    /// keep paged rows in `pages`. Without a store they stay in memory.
    #[must_use]
    pub fn on_node(self, node: DiskId, pages: Option<Arc<dyn PageStore>>) -> Self {
        Self { node: Some(node), pages, ..self }
    }

    /// Whether the store has lost a page of a running task. That task emits nothing more, and the
    /// driver must stop the node, which ends its leader epoch.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        self.runners.values().any(Runner::is_damaged)
    }

    /// Returns a copy of the committed table of a loaded task, with its paged rows.
    #[must_use]
    pub fn whole_table(&self, partition: PartitionId) -> Option<Table> {
        Some(self.runners.get(&partition)?.committed()?.to_table())
    }

    /// Provides the node's message formats and custom functions. Jobs wait for them.
    pub fn set_extensions(&mut self, extensions: Arc<dyn Extensions>) {
        self.extensions = Some(extensions);
    }

    /// Gives the tasks cluster time in place of the node's wall clock, which may be wrong.
    pub fn set_clock(&mut self, clock: ClusterClock) {
        self.clock = Some(clock);
    }

    /// The followed tables that are far behind their logs, for
    /// [`Shard::set_cold_tables`](crate::broker::Shard::set_cold_tables).
    #[must_use]
    pub fn cold_tables(&self) -> BTreeSet<PartitionId> {
        self.followers.iter().filter(|(_, one)| one.is_cold()).map(|(id, _)| *id).collect()
    }

    /// The view by which to choose the entry shard of a request.
    #[must_use]
    pub fn view(&self) -> &View {
        &self.view
    }

    /// The tasks that have loaded their tables.
    pub fn tasks(&self) -> impl Iterator<Item = TaskStatus<'_>> {
        self.runners.iter().filter_map(|(&partition, runner)| {
            let Fold { resident: table, end, .. } = runner.committed()?;
            Some(TaskStatus { partition, epoch: runner.epoch, table, end: *end })
        })
    }

    /// Returns the concerns of all tasks.
    pub fn concerns(&mut self, now: Now) -> Vec<crate::health::Concern> {
        self.runners.values_mut().flat_map(|runner| runner.concerns(now, &self.view)).collect()
    }

    fn on_message(
        &mut self,
        from: ShardId,
        message: TaskMessage,
        now: Now,
        effects: &mut Vec<TaskEffect>,
    ) {
        match message {
            TaskMessage::View(view) if view.version <= self.view.version => {}
            TaskMessage::View(view) => {
                self.view = view;
                for partition in self.runners.keys().copied().collect::<Vec<_>>() {
                    self.run(partition, now, effects, |runner, ctx| runner.on_view(ctx));
                }
                self.follow_replicas();
            }
            TaskMessage::Start { partition, epoch } => {
                if let Some(metadata) = self.view.partitions.get(&partition)
                    && let Some(task) = (self.factory)(metadata)
                {
                    let warm = self.followers.remove(&partition).map(Loader::promote);
                    let loader = warm.unwrap_or_else(|| self.loader(metadata, &*task));
                    self.requests.retain(|_, (owner, _)| *owner != partition);
                    self.runners.insert(partition, Runner::new(partition, epoch, task, loader));
                    self.run(partition, now, effects, |_, _| {});
                }
            }
            TaskMessage::Stop { .. } if is_planted("deposed-task-commits") => {}
            TaskMessage::Stop { partition } => {
                self.with_runner(partition, now, effects, Runner::stop);
                let Some(runner) = self.runners.remove(&partition) else { return };
                self.requests.retain(|_, (owner, _)| *owner != partition);
                self.followers.extend(runner.into_follower().map(|loader| (partition, loader)));
                self.follow_replicas();
            }
            TaskMessage::Call { id, partition, call, disk } => {
                if !self.runners.contains_key(&partition) {
                    let outcome = TaskOutcome::Refused(Refused::NotReady);
                    return effects.push(TaskEffect::Answer { to: from, id, outcome });
                }
                self.run(partition, now, effects, |runner, ctx| {
                    runner.on_call(CallId { shard: from, id }, &call.request, disk, ctx);
                });
            }
        }
    }

    fn loader(&self, partition: &Partition, task: &dyn Task) -> Loader {
        let log = TopicPartition { topic: partition.topic.clone(), number: partition.number };
        Loader::new(log, Fold::new(task.layout(), self.pages.clone()))
    }

    /// Follows exactly the coordinators and jobs of which the node is a follower.
    fn follow_replicas(&mut self) {
        let mut old = std::mem::take(&mut self.followers);
        let replicas = self.node.iter().flat_map(|node| self.view.warm_tasks_on(*node));
        let followed =
            replicas.filter(|one| !self.runners.contains_key(&one.id)).filter_map(|one| {
                let cold = || Some(self.loader(one, &*(self.factory)(one)?));
                Some((one.id, old.remove(&one.id).or_else(cold)?))
            });
        self.followers = followed.collect();
        self.requests.retain(|_, (owner, _)| !old.contains_key(owner));
    }

    fn send(&mut self, partition: PartitionId, requests: Outgoing, effects: &mut Vec<TaskEffect>) {
        for (purpose, request) in requests {
            self.last_request = self.last_request.next();
            self.requests.insert(self.last_request, (partition, purpose));
            effects.push(TaskEffect::Request { id: self.last_request, request: Box::new(request) });
        }
    }

    /// Gives the tasks that read in bulk their turns, until one has had work. Such a step is long,
    /// so all other inputs are handled before the next (rule J11).
    fn run_bulk_steps(&mut self, now: Now, effects: &mut Vec<TaskEffect>) {
        let due = self.runners.iter().filter(|(_, runner)| runner.has_bulk_step(now.since_start));
        let mut due: Vec<PartitionId> = due.map(|(partition, _)| *partition).collect();
        let served = due.partition_point(|partition| Some(*partition) <= self.last_turn);
        due.rotate_left(served);
        for partition in due {
            let mut has_written = false;
            self.run(partition, now, effects, |runner, ctx| {
                has_written = runner.run_bulk_step(ctx)
            });
            if has_written {
                self.last_turn = Some(partition);
                return;
            }
        }
    }

    /// Runs `work` on a partition's runner, followed by everything that is then due.
    fn run(
        &mut self,
        partition: PartitionId,
        now: Now,
        effects: &mut Vec<TaskEffect>,
        work: impl FnOnce(&mut Runner, &mut RunContext<'_>),
    ) {
        self.with_runner(partition, now, effects, |runner, ctx| {
            work(runner, ctx);
            runner.advance(ctx);
        });
    }

    /// Runs `work` on a partition's runner, and turns its output into effects.
    fn with_runner(
        &mut self,
        partition: PartitionId,
        now: Now,
        effects: &mut Vec<TaskEffect>,
        work: impl FnOnce(&mut Runner, &mut RunContext<'_>),
    ) {
        let Some(runner) = self.runners.get_mut(&partition) else { return };
        let requests = Vec::new();
        let answers = Vec::new();
        let extensions = self.extensions.as_deref();
        let now = Now { wall: self.clock.map_or(now.wall, |clock| clock.at(now)), ..now };
        let mut ctx = RunContext { now, view: &self.view, extensions, requests, answers };
        work(runner, &mut ctx);
        if runner.is_damaged() {
            return;
        }
        let RunContext { requests, answers, .. } = ctx;
        self.send(partition, requests, effects);
        for (CallId { shard, id }, outcome) in answers {
            effects.push(TaskEffect::Answer { to: shard, id, outcome });
        }
    }
}

impl Machine for TaskHost {
    type Input = TaskInput;
    type Effect = TaskEffect;

    fn handle(&mut self, now: Now, input: TaskInput, effects: &mut Vec<TaskEffect>) {
        match input {
            TaskInput::Received { from, message } => self.on_message(from, message, now, effects),
            TaskInput::Responded { id, response } => {
                // The request of a stopped task is no longer listed.
                let Some((partition, purpose)) = self.requests.remove(&id) else { return };
                if let Some(follower) = self.followers.get_mut(&partition) {
                    follower.on_response(response, now.since_start);
                    return;
                }
                self.run(partition, now, effects, |runner, ctx| {
                    runner.on_response(purpose, response, ctx);
                });
            }
            TaskInput::Woke => {
                self.run_bulk_steps(now, effects);
                let is_due =
                    |runner: &Runner| runner.wakeup().is_some_and(|at| at <= now.since_start);
                let due = self.runners.iter().filter(|(_, runner)| is_due(runner));
                for partition in due.map(|(&partition, _)| partition).collect::<Vec<_>>() {
                    self.run(partition, now, effects, |_, _| {});
                }
                let mut followers = std::mem::take(&mut self.followers);
                for (partition, follower) in &mut followers {
                    let mut requests = Vec::new();
                    follower.poll(now.since_start, &mut requests);
                    self.send(*partition, requests, effects);
                }
                self.followers = followers;
            }
        }
    }

    fn wakeup(&self) -> Option<Time> {
        let followers = self.followers.values().filter_map(|follower| follower.retry.wakeup());
        self.runners.values().filter_map(Runner::wakeup).chain(followers).min()
    }

    fn check(&self) -> Result<(), InvariantViolation> {
        self.runners.values().try_for_each(Runner::check)
    }
}
