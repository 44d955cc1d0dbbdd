//! The driver loop of the task host. It starts when the node first holds a `_sys` partition.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use sprawl_core::broker::Shard;
use sprawl_core::broker::event::{TaskMessage, TaskOutcome};
use sprawl_core::broker::request::{Request, entry_shard};
use sprawl_core::cluster::ClusterClock;
use sprawl_core::ids::{DiskId, PartitionId, RequestId, ShardId};
use sprawl_core::streams::Extensions;
use sprawl_core::tasks::{PageStore, TaskEffect, TaskHost, TaskInput, builtin_task};
use sprawl_core::zoo::is_planted;
use tokio::sync::mpsc;

use super::{INPUTS_MAX, MachineRunner};
use crate::call::{ExitReason, ShardSenders, enqueue, halt};
use crate::clock::Clock;
use crate::halt::HaltCause;
use crate::inspect::{Inspection, Inspector};
use crate::memory::{Pressure, Saving, note, pressure};
use crate::spawn::spawn;
use crate::sync::watch::WatchSender;
use crate::trace::{TaskObserver, TraceRaft};

/// The time between two fetches of input, over all tasks, while the memory is exhausted.
const SLOW_FETCH_INTERVAL: Duration = Duration::from_millis(100);

/// A function that passes the result of a call to a shard.
pub(crate) type AnswerSink = Box<dyn Fn(ShardId, RequestId, TaskOutcome) + Send>;

/// The message formats and custom functions, which the server provides after the node has started.
pub(crate) type ExtensionSlot = Arc<OnceLock<Arc<dyn Extensions>>>;

/// A function that spawns the loop.
type Starter = Box<dyn FnOnce() + Send>;

/// The shards' link to the task loop.
#[derive(Clone)]
pub(crate) struct TaskLink {
    inputs: mpsc::UnboundedSender<TaskInput>,
    inspections: mpsc::UnboundedSender<Inspection<TaskHost>>,
    time: Arc<Mutex<ClusterClock>>,
    /// `None` once the loop has been spawned.
    starter: Arc<Mutex<Option<Starter>>>,
}

/// Drives the task host.
struct TaskLoop<C> {
    runner: MachineRunner<TaskHost, C, TaskObserver>,
    inputs: mpsc::UnboundedReceiver<TaskInput>,
    inspections: mpsc::UnboundedReceiver<Inspection<TaskHost>>,
    /// The sender of `inputs`, cloned for each request.
    responses: mpsc::UnboundedSender<TaskInput>,
    shards: ShardSenders,
    answers: AnswerSink,
    stop: WatchSender<Option<ExitReason>>,
    extensions: ExtensionSlot,
    time: Arc<Mutex<ClusterClock>>,
    shard_inspectors: Vec<Inspector<Shard>>,
    /// The cold tables, as the shards know them.
    cold: BTreeSet<PartitionId>,
    /// The queue of the fetches that wait for memory.
    fetch_turn: Arc<tokio::sync::Mutex<()>>,
}

/// The parts from which the task loop builds its state machine when it starts.
pub(crate) struct TaskResources<C, T> {
    pub(crate) clock: C,
    pub(crate) trace: T,
    pub(crate) node: DiskId,
    pub(crate) pages: Option<Arc<dyn PageStore>>,
}

impl TaskLink {
    /// Prepares the loop without spawning it.
    pub(crate) fn new<C: Clock, T: TraceRaft + Send + 'static>(
        TaskResources { clock, trace, node, pages }: TaskResources<C, T>,
        shards: ShardSenders,
        shard_inspectors: Vec<Inspector<Shard>>,
        time: ClusterClock,
        answers: AnswerSink,
        stop: WatchSender<Option<ExitReason>>,
        extensions: ExtensionSlot,
    ) -> Self {
        // Bounded by the calls and requests in flight (core's `*_MAX`), and by the rate of views.
        let (sender, inputs) = mpsc::unbounded_channel();
        let responses = sender.clone();
        let (inspector, inspections) = mpsc::unbounded_channel();
        let time = Arc::new(Mutex::new(time));
        let shared_time = time.clone();
        let starter: Starter = Box::new(move || {
            let host = TaskHost::new(builtin_task).on_node(node, pages);
            let runner = MachineRunner::new(host, clock, trace.tasks());
            let driver = TaskLoop {
                runner,
                inputs,
                inspections,
                responses,
                shards,
                answers,
                stop: stop.clone(),
                extensions,
                time: shared_time,
                shard_inspectors,
                cold: BTreeSet::new(),
                fetch_turn: Arc::default(),
            };
            if let Err(error) = spawn("sprawl-tasks".to_owned(), &stop, driver.run()) {
                halt(&stop, HaltCause::NoTaskThread(error.to_string()));
            }
        });
        Self {
            inputs: sender,
            inspections: inspector,
            time,
            starter: Arc::new(Mutex::new(Some(starter))),
        }
    }

    /// Returns a link that drops its work unless the loop runs.
    pub(crate) fn inspector(&self) -> Inspector<TaskHost> {
        let sender = self.inspections.clone();
        let starter = Arc::downgrade(&self.starter);
        Inspector(Box::new(move |work| {
            if starter.upgrade().is_some_and(|it| it.lock().is_ok_and(|start| start.is_none())) {
                drop(sender.send(work));
            }
        }))
    }

    /// Passes on the node's estimate of cluster time.
    pub(crate) fn set_time(&self, clock: ClusterClock) {
        *self.time.lock().unwrap_or_else(PoisonError::into_inner) = clock;
    }

    /// Sends a shard's message to the loop. The first message spawns it.
    pub(crate) fn send(&self, from: ShardId, message: TaskMessage) {
        // The loop stops only when the node does.
        let _ = self.inputs.send(TaskInput::Received { from, message });
        let starter = self.starter.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(start) = starter {
            start();
        }
    }
}

impl<C: Clock> TaskLoop<C> {
    /// Runs until the node stops.
    async fn run(mut self) {
        let mut stopped = self.stop.subscribe();
        loop {
            self.runner.update_deadline();
            let mut inputs = Vec::new();
            tokio::select! {
                biased;
                _ = stopped.wait_for(Option::is_some) => return,
                Some(work) = self.inspections.recv() => {
                    work(&mut self.runner.machine, self.runner.clock.now());
                }
                _ = self.inputs.recv_many(&mut inputs, INPUTS_MAX.normal()) => {}
                () = &mut self.runner.deadline => {}
            }
            if let Some(extensions) = self.extensions.get() {
                self.runner.machine.set_extensions(Arc::clone(extensions));
            }
            self.runner
                .machine
                .set_clock(*self.time.lock().unwrap_or_else(PoisonError::into_inner));
            for input in inputs {
                let now = self.runner.clock.now();
                self.runner.handle(now, input);
            }
            self.runner.wake_if_due(TaskInput::Woke);
            if self.runner.machine.is_damaged() {
                halt(&self.stop, HaltCause::TaskPageLost);
                return;
            }
            self.report_cold_tables();
            for effect in std::mem::take(&mut self.runner.effects) {
                match effect {
                    TaskEffect::Request { id, request } => self.submit(id, *request),
                    TaskEffect::Answer { to, id, outcome } => (self.answers)(to, id, outcome),
                }
            }
            // A busy job is always due, and would keep the responses from being passed on.
            tokio::task::yield_now().await;
        }
    }

    fn report_cold_tables(&mut self) {
        let cold = self.runner.machine.cold_tables();
        if cold != self.cold {
            for shard in &self.shard_inspectors {
                let cold = cold.clone();
                (shard.0)(Box::new(|shard, _| shard.set_cold_tables(cold)));
            }
            self.cold = cold;
        }
    }

    fn submit(&self, id: RequestId, request: Request) {
        let shards = u16::try_from(self.shards.len()).expect("the shard count fits in u16");
        let entry = entry_shard(self.runner.machine.view(), shards, &request);
        let is_input = matches!(&request, Request::Fetch { topic, .. } if !topic.is_internal());
        if is_input && pressure() == Pressure::Exhausted {
            return self.submit_slowly(id, entry, request);
        }
        let pending = enqueue(&self.shards, entry, request);
        let responses = self.responses.clone();
        tokio::spawn(async move {
            // The loop stops only when the node does.
            let _ = responses.send(TaskInput::Responded { id, response: pending.await });
        });
    }

    /// Delays a fetch, so that the tasks write their results before they take more input.
    fn submit_slowly(&self, id: RequestId, entry: ShardId, request: Request) {
        let shards = self.shards.clone();
        let responses = self.responses.clone();
        let fetch_turn = self.fetch_turn.clone();
        tokio::spawn(async move {
            let turn = fetch_turn.lock().await;
            if pressure() == Pressure::Exhausted {
                note(Saving::JobFetchDelayed);
                tokio::time::sleep(SLOW_FETCH_INTERVAL).await;
                if is_planted("delayed-job-fetch-is-dropped") {
                    return;
                }
            }
            drop(turn);
            let response = enqueue(&shards, entry, request).await;
            // The loop stops only when the node does.
            let _ = responses.send(TaskInput::Responded { id, response });
        });
    }
}
