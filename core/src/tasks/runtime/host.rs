//! The state machine that runs all tasks of a node.

use std::collections::BTreeMap;
use std::hash::Hash;
use std::sync::Arc;

use super::calls::CallId;
use super::port::Purpose;
use super::runner::{RunContext, Runner};
use super::table::Table;
use super::task::Task;
use crate::broker::event::{TaskMessage, TaskOutcome};
use crate::broker::request::{Request, Response};
use crate::cluster::metadata::{Partition, View};
use crate::digest::Digest;
use crate::error::Refused;
use crate::ids::{Epoch, Offset, PartitionId, RequestId, ShardId};
use crate::state_machine::{InvariantViolation, Machine};
use crate::streams::Extensions;
use crate::time::{Now, Time};
use crate::zoo::{Bug, planted};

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
        request: Request,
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
    /// The table. It equals the fold of the partition's messages below `end`.
    pub table: &'a Table,
    /// The offset after the last message that the task loaded or committed.
    pub end: Offset,
}

/// Runs a task for each `_sys` partition that the node's shards serve.
#[derive(Debug)]
pub struct TaskHost {
    factory: TaskFactory,
    extensions: Option<Arc<dyn Extensions>>,
    /// The newest view that any shard has sent.
    view: Arc<View>,
    runners: BTreeMap<PartitionId, Runner>,
    /// The requests in flight. Each part of a runner limits its own.
    requests: BTreeMap<RequestId, (PartitionId, Purpose)>,
    last_request: RequestId,
}

impl TaskHost {
    /// Creates a host without tasks.
    #[must_use]
    pub fn new(factory: TaskFactory) -> Self {
        Self {
            factory,
            extensions: None,
            view: Arc::default(),
            runners: BTreeMap::new(),
            requests: BTreeMap::new(),
            last_request: RequestId(0),
        }
    }

    /// Provides the node's message formats and custom functions. Jobs wait for them.
    pub fn set_extensions(&mut self, extensions: Arc<dyn Extensions>) {
        self.extensions = Some(extensions);
    }

    /// The view by which to choose the entry shard of a request.
    #[must_use]
    pub fn view(&self) -> &View {
        &self.view
    }

    /// The tasks that have loaded their tables.
    pub fn tasks(&self) -> impl Iterator<Item = TaskStatus<'_>> {
        self.runners.iter().filter_map(|(&partition, runner)| {
            let (table, end) = runner.committed()?;
            Some(TaskStatus { partition, epoch: runner.epoch, table, end })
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
            }
            TaskMessage::Start { partition, epoch } => {
                if let Some(metadata) = self.view.partitions.get(&partition)
                    && let Some(task) = (self.factory)(metadata)
                {
                    self.runners.insert(partition, Runner::new(metadata, epoch, task));
                    self.run(partition, now, effects, |_, _| {});
                }
            }
            TaskMessage::Stop { .. } if planted(Bug::DeposedTaskCommits) => {}
            TaskMessage::Stop { partition } => {
                self.with_runner(partition, now, effects, Runner::stop);
                self.runners.remove(&partition);
                self.requests.retain(|_, (owner, _)| *owner != partition);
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
        let (requests, answers) = (Vec::new(), Vec::new());
        let extensions = self.extensions.as_deref();
        let mut ctx = RunContext { now, view: &self.view, extensions, requests, answers };
        work(runner, &mut ctx);
        for (purpose, request) in ctx.requests {
            self.last_request = self.last_request.next();
            self.requests.insert(self.last_request, (partition, purpose));
            effects.push(TaskEffect::Request { id: self.last_request, request });
        }
        for (CallId { shard, id }, outcome) in ctx.answers {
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
                if let Some((partition, purpose)) = self.requests.remove(&id) {
                    self.run(partition, now, effects, |runner, ctx| {
                        runner.on_response(purpose, response, ctx);
                    });
                }
            }
            TaskInput::Woke => {
                let is_due =
                    |runner: &Runner| runner.wakeup().is_some_and(|at| at <= now.since_start);
                let due = self.runners.iter().filter(|(_, runner)| is_due(runner));
                for partition in due.map(|(&partition, _)| partition).collect::<Vec<_>>() {
                    self.run(partition, now, effects, |_, _| {});
                }
            }
        }
    }

    fn wakeup(&self) -> Option<Time> {
        self.runners.values().filter_map(Runner::wakeup).min()
    }

    fn digest(&self, hash: &mut Digest) {
        (self.view.version, self.last_request).hash(hash);
        for task in self.tasks() {
            (task.partition, task.epoch, task.end, task.table.checksum()).hash(hash);
        }
    }

    fn check(&self) -> Result<(), InvariantViolation> {
        self.runners.values().try_for_each(Runner::check)
    }
}
