//! The task host of each node, and the way of its requests and those of the workload.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::event::ShardInput;
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::ids::{DiskId, PartitionId, RequestId};
use sprawl_core::tasks::{Table, TaskEffect, TaskHost, TaskInput, builtin_task};
use sprawl_core::testing::MemoryPages;
use tokio::sync::oneshot;

use super::TaskPlan;
use super::coordinator::Recorder;
use crate::worlds::cluster::partitions::World;
use crate::worlds::cluster::partitions::node::{NodeInput, step};

/// The longest time for which a task waits for an unknown outcome.
const TIMEOUT_US_MAX: u64 = 300_000;
/// The longest delay of a request that its task has given up on.
const LATE_US_MAX: u64 = 2_000_000;
/// The time in which a client's request reaches its node.
const CLIENT_LATENCY: Duration = Duration::from_micros(100);

/// The tasks of one process.
pub(crate) struct TaskProcess {
    pub(crate) host: TaskHost,
    /// The cold tables, as the shard knows them.
    cold: BTreeSet<PartitionId>,
}

/// The requests that wait for a response, each with the machine that has it.
#[derive(Default)]
pub(crate) struct TaskRequests {
    to_shards: BTreeMap<RequestId, (usize, Requester)>,
    /// The observer of all calls to tasks, in the coordinator world.
    pub(super) recorder: Option<Rc<RefCell<Recorder>>>,
}

enum Requester {
    /// The machine's task host, which knows the request by this id.
    Host(RequestId),
    Client(oneshot::Sender<Response>),
}

impl TaskProcess {
    pub(crate) fn new(node: DiskId, plan: Option<&TaskPlan>) -> Self {
        let pages = Arc::new(MemoryPages::default());
        let mut host = TaskHost::new(builtin_task).on_node(node, Some(pages));
        if let Some(extensions) = plan.and_then(TaskPlan::extensions) {
            host.set_extensions(extensions);
        }
        Self { host, cold: BTreeSet::new() }
    }
}

impl TaskRequests {
    /// Ends the requests that a process has not responded to.
    pub(crate) fn disconnect(&mut self, machine: usize) {
        self.to_shards.retain(|_, (asked, _)| *asked != machine);
    }
}

impl World {
    pub(crate) fn step_tasks(&mut self, machine: usize, input: TaskInput) {
        let now = self.now;
        let recorder = self.task_requests.recorder.clone();
        let process = self.process(machine);
        let clocks = process.clocks(now);
        let host = &mut process.tasks.host;
        let effects = match recorder {
            Some(recorder) => recorder.borrow_mut().step(clocks, host, input, &process.trace),
            None => step(clocks, host, input, &process.trace),
        };
        assert!(!process.tasks.host.is_damaged(), "a task misses a page that was never lost");
        let cold = process.tasks.host.cold_tables();
        if cold != process.tasks.cold {
            process.shard.set_cold_tables(cold.clone());
            process.tasks.cold = cold;
        }
        for effect in effects {
            match effect {
                TaskEffect::Request { id, request } => {
                    self.send_task_request(machine, id, *request)
                }
                TaskEffect::Answer { id, outcome, .. } => {
                    let done = ShardInput::TaskDone { id, outcome };
                    self.post(machine, Duration::ZERO, NodeInput::Shard(done));
                }
            }
        }
    }

    /// Passes a shard's response to the task or the client that waits for it.
    pub(crate) fn route_response(&mut self, id: RequestId, response: Response) {
        match self.task_requests.to_shards.remove(&id) {
            Some((machine, Requester::Host(id))) => {
                let input = NodeInput::Task(TaskInput::Responded { id, response });
                self.deliver(self.nodes[machine].address(), input);
            }
            Some((_, Requester::Client(client))) => _ = client.send(response),
            None => {}
        }
    }

    /// Moves the task with this number, modulo the number of tasks, to another node.
    pub(crate) fn move_task(&mut self, number: usize, first_choice: usize) -> Option<()> {
        let view = self.metadata.view();
        let tasks = Vec::from_iter(view.partitions.values().filter(|it| it.topic.is_internal()));
        self.fail_over(tasks[number.checked_rem(tasks.len())?].id, first_choice)
    }

    /// Elects the first follower that can lead, counting from the machine `first_choice`.
    fn fail_over(&mut self, partition: PartitionId, first_choice: usize) -> Option<()> {
        let leader = self.metadata.view().partitions.get(&partition)?.leader;
        let count = self.nodes.len();
        for machine in (0..count).map(|distance| (first_choice + distance) % count) {
            if self.nodes[machine].id != leader && self.move_leader(partition, machine).is_some() {
                return Some(());
            }
        }
        None
    }

    pub(super) fn newest_table(&self, partition: PartitionId) -> Option<Table> {
        let loaded = self.nodes.iter().filter_map(|node| {
            let host = &node.process.as_ref()?.tasks.host;
            let task = host.tasks().find(|task| task.partition == partition)?;
            Some((task.epoch, host))
        });
        let (_, host) = loaded.max_by_key(|(epoch, _)| *epoch)?;
        host.whole_table(partition)
    }

    /// Returns a random machine that runs, or any if none does.
    pub(super) fn pick_running(&mut self) -> usize {
        let machines = self.rng.shuffled(0..self.nodes.len());
        machines.into_iter().find(|machine| self.nodes[*machine].process.is_some()).unwrap_or(0)
    }

    pub(crate) fn send_client_request(
        &mut self,
        machine: usize,
        request: Request,
        reply: oneshot::Sender<Response>,
    ) {
        if self.nodes[machine].process.is_some() {
            self.outcome.operations += u64::from(!self.is_healed);
            let id = self.submit(machine, CLIENT_LATENCY, request);
            self.task_requests.to_shards.insert(id, (machine, Requester::Client(reply)));
        }
    }

    /// Submits a task's request. Some end with an unknown outcome, and then take effect at once,
    /// much later or never.
    fn send_task_request(&mut self, machine: usize, id: RequestId, request: Request) {
        let permille = self.plan.tasks.as_ref().map_or(0, |plan| plan.unknown_permille);
        if self.is_healed || self.rng.range(0, 999) >= permille {
            let sent = self.submit(machine, Duration::ZERO, request);
            self.task_requests.to_shards.insert(sent, (machine, Requester::Host(id)));
            return;
        }
        let timeout = Duration::from_micros(self.rng.log_range(1_000, TIMEOUT_US_MAX));
        let lateness = Duration::from_micros(self.rng.log_range(1_000, LATE_US_MAX));
        let (class, delay) = self.rng.pick(&[
            ("lost request", None),
            ("lost response", Some(Duration::ZERO)),
            ("late request", Some(timeout + lateness)),
        ]);
        self.observer.log_world(&format!("{class} {id} of the tasks of machine {machine}"));
        *self.outcome.faults.entry(class).or_default() += 1;
        if let Some(delay) = delay {
            self.submit(machine, delay, request);
        }
        let unknown = TaskInput::Responded { id, response: Response::Unknown };
        self.post(machine, timeout, NodeInput::Task(unknown));
    }

    fn submit(&mut self, machine: usize, delay: Duration, request: Request) -> RequestId {
        let id = RequestId(self.next_number());
        self.post(machine, delay, NodeInput::Shard(ShardInput::Requested { id, request }));
        id
    }
}
