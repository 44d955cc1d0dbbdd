//! Runs one task for one leader epoch.
//!
//! The runner first loads the table, and refuses calls until then. After that it turns calls,
//! responses, timers and input messages into steps. A step only stages its effects:
//! [`Runner::advance`] starts their commit, and sends those whose batch is committed.
//!
//! # J2a. A task fails if its outbox or an input position cannot be decoded
//!
//! Each leader checks these rows after the load. A failed task keeps them, reads and forwards
//! nothing, and appears in health as `tasks_down`. A SQL job reports the status `failed`, as in
//! F2e. Other tasks refuse all calls.
//!
//! *Without it:* committed messages are never sent, or an input is read again from its start.

use std::sync::Arc;
use std::time::Duration;

use super::calls::{CallId, Calls};
use super::context::{TaskContext, TaskRequests, TaskState};
use super::fold::Fold;
use super::inputs::Inputs;
use super::journal::{FULL_TABLE_BYTES, Journal};
use super::load::Loader;
use super::outbox::Outbox;
use super::pages::CACHE_BYTES;
use super::port::{Outgoing, Purpose, TopicPartition};
use super::task::{Task, TaskEvent};
use crate::broker::event::TaskOutcome;
use crate::broker::request::Response;
use crate::cluster::metadata::View;
use crate::error::Refused;
use crate::health::{Concern, ConcernKind, Occupancy};
use crate::ids::{Epoch, PartitionId};
use crate::small_limits::Limit;
use crate::state_machine::{DiskSpace, InvariantViolation};
use crate::streams::Extensions;
use crate::time::{Now, Time};
use crate::zoo::is_planted;

/// The maximum rounds of timer and input steps before other tasks and calls get their turn.
const ROUNDS_MAX: Limit<usize> = Limit::new(256, "task-rounds", &[1, 2]);
/// The time for which health reports that messages were dropped.
const DROPS_REPORTED_FOR: Duration = Duration::from_secs(300);

/// A task, and the runtime's state for it.
#[derive(Debug)]
pub(super) struct Runner {
    partition: PartitionId,
    log: TopicPartition,
    pub(super) epoch: Epoch,
    task: Box<dyn Task>,
    /// `None` once the table is loaded.
    loader: Option<Loader>,
    /// `None` until the table is loaded.
    state: Option<TaskState>,
    /// Whether a task that reads in bulk has a response to look at.
    has_unseen_response: bool,
    /// The task's count of dropped messages.
    dropped: u64,
    /// The time at which `dropped` was seen to have risen.
    dropped_at: Option<Time>,
}

/// The time and view of the host's current input, and the sink for a runner's output.
pub(super) struct RunContext<'a> {
    pub(super) now: Now,
    pub(super) view: &'a Arc<View>,
    pub(super) extensions: Option<&'a dyn Extensions>,
    pub(super) requests: Outgoing,
    pub(super) answers: Vec<(CallId, TaskOutcome)>,
}

impl Runner {
    pub(super) fn new(
        partition: PartitionId,
        epoch: Epoch,
        task: Box<dyn Task>,
        loader: Loader,
    ) -> Self {
        let log = loader.log.clone();
        let loader = Some(loader);
        Self {
            partition,
            log,
            epoch,
            task,
            loader,
            state: None,
            has_unseen_response: false,
            dropped: 0,
            dropped_at: None,
        }
    }

    /// The committed table, once it is loaded.
    pub(super) fn committed(&self) -> Option<&Fold> {
        self.state.as_ref().map(|state| &state.journal.committed)
    }

    /// Whether a page of the table was lost, so that a step may have seen wrong rows.
    pub(super) fn is_damaged(&self) -> bool {
        self.committed().is_some_and(Fold::is_damaged)
    }

    /// Returns the load with which the node continues as a follower.
    pub(super) fn into_follower(self) -> Option<Loader> {
        Some(Loader::new(self.log, self.loader?.fold))
    }

    pub(super) fn on_view(&mut self, ctx: &RunContext<'_>) {
        self.step(TaskEvent::ViewChanged, ctx);
    }

    pub(super) fn on_call(
        &mut self,
        call: CallId,
        request: &[u8],
        disk: DiskSpace,
        ctx: &mut RunContext<'_>,
    ) {
        let Some(state) = &mut self.state else {
            return ctx.answers.push((call, TaskOutcome::Refused(Refused::NotReady)));
        };
        if state.has_failed && !self.task.reports_failure() {
            return ctx.answers.push((call, TaskOutcome::Refused(Refused::NotReady)));
        }
        state.disk = disk;
        state.calls.begin(call);

        // The end of the step may seal the batch, so its number is read first.
        let batch = state.journal.open_batch();
        let has_written = self.step(TaskEvent::Called { call, request }, ctx);
        if let Some(state) = &mut self.state {
            state.calls.end_step(call, has_written.then_some(batch));
        }
    }

    pub(super) fn on_response(
        &mut self,
        purpose: Purpose,
        response: Response,
        ctx: &RunContext<'_>,
    ) {
        let now = ctx.now.since_start;
        let Some(state) = &mut self.state else {
            if let Some(loader) = self.loader.take_if(|loader| loader.on_response(response, now)) {
                self.start(loader.fold, ctx);
            }
            return;
        };

        self.has_unseen_response |= matches!(purpose, Purpose::Input(..) | Purpose::Forward(_));
        match purpose {
            Purpose::Load => unreachable!("a loaded task has no page of its log in flight"),
            Purpose::Commit => state.journal.on_response(&response, now),
            Purpose::Order(name, generation, question) => {
                state.inputs.order.on_response(name, generation, question, &response, now);
            }
            // The page was requested before the task reset its inputs.
            Purpose::Input(_, resets) if resets != state.inputs.resets => {}
            Purpose::Input(name, _) => {
                state.inputs.on_response(&name, response, ctx.view, now, &mut state.journal);
                state.journal.end_step();
            }
            Purpose::Forward(to) => {
                let TaskState { outbox, journal, .. } = state;
                let patience = self.task.outbox_patience();
                let count = outbox.abandon(&to, &response, patience, journal, now);
                outbox.on_response(&to, &response, journal, now);
                if count > 0 {
                    self.step(TaskEvent::Abandoned { count }, ctx);
                } else {
                    journal.end_step();
                }
            }
            Purpose::Task(id) => {
                state.requests.pending -= 1;
                self.step(TaskEvent::Responded { id, response }, ctx);
            }
        }
    }

    /// Runs the short steps that are due, and sends everything that may leave.
    pub(super) fn advance(&mut self, ctx: &mut RunContext<'_>) {
        let is_bulk = self.task.reads_in_bulk();
        self.release_inputs(ctx);
        for _ in 0..ROUNDS_MAX.get() {
            if is_bulk || self.has_failed() || !self.run_round(ctx) {
                break;
            }
        }
        self.release_inputs(ctx);
        let now = ctx.now.since_start;
        let Some(state) = &mut self.state else {
            if let Some(loader) = &mut self.loader {
                loader.poll(now, &mut ctx.requests);
            }
            return;
        };

        state.journal.poll(now, &mut ctx.requests);
        if !state.has_failed {
            state.requests.poll(state.journal.committed_batch, &mut ctx.requests);
            state.outbox.poll(&state.journal, now, &mut ctx.requests);
            state.inputs.poll(ctx.view, now, is_bulk, &mut ctx.requests);
        }
        let one_early = u64::from(is_planted("task-replies-early"));
        state.calls.poll(state.journal.committed_batch + one_early, now);
        ctx.answers.append(&mut state.calls.answers);
    }

    /// Drops the task with its uncommitted writes, and answers its calls.
    pub(super) fn stop(&mut self, ctx: &mut RunContext<'_>) {
        let Some(mut state) = self.state.take() else { return };
        state.calls.abandon_all();
        ctx.answers.append(&mut state.calls.answers);
        self.loader = Some(Loader::new(self.log.clone(), state.journal.committed));
    }

    pub(super) fn wakeup(&self) -> Option<Time> {
        let Some(state) = &self.state else { return self.loader.as_ref()?.retry.wakeup() };
        let journal = &state.journal;
        if state.has_failed {
            return [journal.wakeup(), state.calls.wakeup()].into_iter().flatten().min();
        }
        let is_open = !journal.is_table_full() && self.task.accepts_input();
        let has_input = match self.task.reads_in_bulk() {
            true => self.has_unseen_response,
            false => is_open && state.inputs.ready().next().is_some(),
        };
        // While the journal is backlogged no step runs, so waking for one would only spin.
        let step = if has_input { Some(Time(0)) } else { self.task.wakeup() };
        let wakeups = [
            if journal.is_backlogged() { None } else { step },
            journal.wakeup(),
            state.outbox.wakeup(journal),
            state.inputs.wakeup(),
            state.calls.wakeup(),
        ];
        wakeups.into_iter().flatten().min()
    }

    /// Returns what is stuck, dropped or close to a limit.
    pub(super) fn concerns(&mut self, now: Now, view: &Arc<View>) -> Vec<Concern> {
        let id = self.partition;
        let at = now.since_start;
        let down = |detail| Concern::new(ConcernKind::TaskDown, id, detail);
        let Some(state) = &mut self.state else {
            let is_stuck = self.loader.as_ref().is_some_and(|loader| loader.retry.is_stuck(at));
            return Vec::from_iter(is_stuck.then(|| down("cannot read its state")));
        };
        if state.has_failed {
            return vec![down("cannot decode its stored outbox or input positions")];
        }
        let mut all = Vec::from_iter(
            state.journal.retry.is_stuck(at).then(|| down("cannot store its state")),
        );
        for (verb, stuck) in
            [("read", state.inputs.stuck(view, at)), ("write to", state.outbox.stuck(at))]
        {
            let detail = stuck.map(|it| format!("cannot {verb} {}/{}", it.topic, it.number));
            all.extend(detail.map(|it| Concern::new(ConcernKind::ForwardingStuck, id, it)));
        }
        let table =
            Occupancy::new("bytes of state", state.journal.limited_bytes(), FULL_TABLE_BYTES);
        let cached = state.journal.committed.pages.borrow().cached_bytes;
        let cache = Occupancy::new(
            "bytes of state that wait for disk space",
            cached,
            8 * CACHE_BYTES.normal(),
        );
        let ctx = TaskContext { now, view, extensions: None, state };
        let limits = self.task.occupancy(&ctx).into_iter().chain([table, cache]);
        all.extend(limits.filter_map(|limit| limit.concern(id)));
        let dropped = self.task.dropped(&ctx);
        if dropped > self.dropped {
            self.dropped = dropped;
            self.dropped_at = Some(at);
        }
        if self.dropped_at.is_some_and(|seen| at.since(seen) < DROPS_REPORTED_FOR) {
            all.push(Concern::new(ConcernKind::MessagesDropped, id, format!("{dropped} in total")));
        }
        all
    }

    pub(super) fn check(&self) -> Result<(), InvariantViolation> {
        let Some(state) = &self.state else { return Ok(()) };
        let violation = |detail| InvariantViolation { invariant: "BoundsHold", detail };
        state.journal.check().map_err(violation)?;
        self.task.check()
    }

    fn start(&mut self, fold: Fold, ctx: &RunContext<'_>) {
        let journal = Journal::new(self.log.clone(), self.epoch, fold);
        let cluster = ctx.view.cluster.map_or(0, |cluster| cluster.0);
        let writer = format!("_task.{cluster:x}.{}", self.partition);
        let writer = writer.parse().expect("a valid writer id");
        let has_failed = !Outbox::is_decodable(&journal) || !Inputs::is_decodable(&journal);
        self.state = Some(TaskState {
            partition: self.partition,
            epoch: self.epoch,
            outbox: Outbox::load(writer, self.task.emits_mqtt_messages(), &journal),
            journal,
            calls: Calls::default(),
            inputs: Inputs::default(),
            requests: TaskRequests::default(),
            disk: DiskSpace::Free,
            has_failed,
        });
        self.step(TaskEvent::Loaded, ctx);
        // The drops of earlier leaders are not recent.
        self.concerns(ctx.now, ctx.view);
        self.dropped_at = None;
    }

    fn has_failed(&self) -> bool {
        self.state.as_ref().is_some_and(|state| state.has_failed)
    }

    /// Whether a task that reads in bulk waits for its turn.
    pub(super) fn has_bulk_step(&self, now: Time) -> bool {
        self.task.reads_in_bulk()
            && !self.has_failed()
            && (self.has_unseen_response || self.task.wakeup().is_some_and(|at| at <= now))
            && self.state.as_ref().is_some_and(|state| !state.journal.is_backlogged())
    }

    /// Returns whether the step wrote anything.
    pub(super) fn run_bulk_step(&mut self, ctx: &RunContext<'_>) -> bool {
        self.has_unseen_response = false;
        self.step(TaskEvent::Woke, ctx)
    }

    fn release_inputs(&mut self, ctx: &RunContext<'_>) {
        self.has_unseen_response |=
            self.state.as_mut().is_some_and(|state| state.inputs.release(ctx.view));
    }

    /// Runs the task's timer if it is due, and one message of each input. Returns whether there
    /// was such work.
    fn run_round(&mut self, ctx: &RunContext<'_>) -> bool {
        let Some(state) = self.state.as_ref().filter(|state| !state.journal.is_backlogged()) else {
            return false;
        };
        let ready: Vec<TopicPartition> = state.inputs.ready().cloned().collect();
        let mut has_run = self.task.wakeup().is_some_and(|at| at <= ctx.now.since_start);
        if has_run {
            self.step(TaskEvent::Woke, ctx);
        }
        for input in &ready {
            if let Some(TaskState { inputs, journal, .. }) = &mut self.state
                && !journal.is_table_full()
                && self.task.accepts_input()
                && let Some((record, lost)) = inputs.take(input, journal)
            {
                self.step(TaskEvent::Consumed { input, record: &record, lost }, ctx);
                has_run = true;
            }
        }
        has_run
    }

    /// Runs one step of a loaded task. Returns whether it wrote anything.
    fn step(&mut self, event: TaskEvent<'_>, ctx: &RunContext<'_>) -> bool {
        let Some(state) = &mut self.state else { return false };
        if state.has_failed && !self.task.reports_failure() {
            return false;
        }
        let RunContext { now, view, extensions, .. } = *ctx;
        self.task.handle(event, &mut TaskContext { now, view, extensions, state });
        state.journal.end_step()
    }
}
