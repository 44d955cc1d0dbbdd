//! The task of a job. Each step commits results, state and input positions together (rule F2).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::definition::{JobControl, JobDefinition, STATE_BYTES_MAX};
use super::inputs::{JobInputs, shares};
use super::messages::{by_destination, payload_bytes_max};
use super::protocol::{JobProgress, JobReply, JobRequest};
use crate::broker::log::{ExtendedMessage, Record};
use crate::cluster::access::{Action, Actor, Allowance, Traffic};
use crate::ids::TopicName;
use crate::small_limits::Limit;
use crate::state_machine::InvariantViolation;
use crate::streams::{Environment, InputMessage, Mode, Pipeline, Section, Share, State};
use crate::tasks::runtime::{BulkStep, CallId, Task, TaskContext, TaskEvent, TopicPartition};
use crate::time::Time;
use crate::wire;
use crate::zoo::{Bug, planted};

/// The maximum number of messages and closed windows in one step.
const STEP_UNITS_MAX: usize = 4_096;
/// The number of changed rows and results, their bytes, and the fuel, at which a step ends.
const STEP_LIMITS: (usize, usize, u64) = (2_000, 1 << 20, 8_000_000);
/// The maximum number of consecutive messages from one input.
const RUN_MESSAGES_MAX: usize = 64;
/// The size of the outbox at which the task waits.
const OUTBOX_BYTES_MAX: usize = 6 << 20;
/// The time for which a new message waits for its schema to reach this node's view.
const SCHEMA_WAIT: Duration = Duration::from_secs(5);
/// The interval at which the task retries work that no event announces.
const TICK: Duration = Duration::from_millis(500);
/// The size at which a page of a table ends.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// One task of a job.
#[derive(Debug)]
pub struct JobTask {
    own: TopicPartition,
    /// `None` until the task is loaded, or if the definition is unreadable.
    job: Option<Job>,
    wakeup: Option<Time>,
}

#[derive(Debug)]
struct Job {
    definition: JobDefinition,
    control: JobControl,
    actor: Actor,
    /// The limits that the owner's quotas put on the current step.
    allowance: Allowance,
    /// The task's shares of the partitions and of the keys.
    shares: (Share, Share),
    pipeline: Pipeline,
    inputs: JobInputs,
    /// The reason why the inputs cannot be read. It goes away with its cause.
    input_error: Option<String>,
    /// The number of next steps that take one unit of work each, after a step was too large.
    single_steps: usize,
}

/// The reason why a task has stopped until the job is resumed. This is a stored form.
#[derive(Debug, Serialize, Deserialize)]
struct Failure {
    message: String,
    /// [`JobControl::resumes`] at the time of the failure.
    resumes: u64,
    cause: Cause,
}

/// The kind of a failure. This is a stored form: append new variants at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Cause {
    /// The state exceeds a limit.
    Limit,
    /// Retention removed input. Resuming continues after the gap.
    Loss,
    /// A source was re-created. Resuming reads it from its start (rule F2a).
    Recreation,
}

/// The work of one step so far.
#[derive(Default)]
struct Work {
    units: usize,
    read: Traffic,
    taken: BTreeMap<TopicPartition, usize>,
    failure: Option<(String, Cause)>,
}

impl JobTask {
    /// Creates the task of a partition of a job's topic.
    #[must_use]
    pub fn new(topic: TopicName, number: u32) -> Self {
        Self { own: TopicPartition { topic, number }, job: None, wakeup: None }
    }

    fn on_view(&mut self, ctx: &mut TaskContext<'_>) {
        if self.job.is_none() {
            self.job = Job::load(&self.own, ctx);
        }
        let Some(job) = &mut self.job else { return };
        job.control = JobControl::of(ctx.view, &self.own.topic).unwrap_or(job.control);
        // A job that was dropped must not take a last step as one without an owner.
        if ctx.view.topics.contains_key(&self.own.topic) {
            job.actor = job.definition.actor(ctx.view, &self.own.topic);
        }
        job.update_inputs(ctx);
        self.wakeup = Some(Time(0));
    }

    fn on_call(&self, call: CallId, request: &[u8], ctx: &mut TaskContext<'_>) {
        match (&self.job, wire::decode(request)) {
            (Some(job), Ok(JobRequest::Status)) => {
                ctx.reply(call, JobReply::Status(job.progress(ctx)).encode());
            }
            (Some(job), Ok(JobRequest::Scan { from, before, count_max })) => {
                let reply = job.scan((&from, &before), count_max as usize, ctx);
                ctx.reply(call, reply.encode());
            }
            (None, _) | (_, Err(_)) => ctx.reply(call, JobReply::Invalid.encode()),
        }
    }
}

impl Task for JobTask {
    fn handle(&mut self, event: TaskEvent<'_>, ctx: &mut TaskContext<'_>) {
        match event {
            TaskEvent::Loaded | TaskEvent::ViewChanged => self.on_view(ctx),
            TaskEvent::Called { call, request } => self.on_call(call, request, ctx),
            TaskEvent::Woke => self.wakeup = self.job.as_mut().and_then(|job| job.run(ctx)),
            TaskEvent::Responded { .. }
            | TaskEvent::Consumed { .. }
            | TaskEvent::Abandoned { .. } => {}
        }
    }

    fn wakeup(&self) -> Option<Time> {
        self.wakeup
    }

    fn reads_in_bulk(&self) -> bool {
        true
    }

    fn check(&self) -> Result<(), InvariantViolation> {
        let pending = self.job.as_ref().map_or(0, |job| job.pipeline.pending_size().0);
        if pending > 0 {
            let detail = format!("a job has {pending} changes or results outside its table");
            return Err(InvariantViolation { invariant: "BoundsHold", detail });
        }
        Ok(())
    }
}

impl Job {
    fn load(own: &TopicPartition, ctx: &TaskContext<'_>) -> Option<Self> {
        let definition = JobDefinition::of(ctx.view, &own.topic)?;
        let control = JobControl::of(ctx.view, &own.topic)?;
        let count = ctx.view.topics.get(&own.topic)?.partitions.len() as u32;
        let shares = shares(&definition, Share { index: own.number, count })?;
        let (pipeline, inputs) = (load_pipeline(&definition, shares.1, ctx), JobInputs::default());
        Some(Self {
            actor: definition.actor(ctx.view, &own.topic),
            allowance: Allowance::UNLIMITED,
            definition,
            control,
            shares,
            pipeline,
            inputs,
            input_error: None,
            single_steps: 0,
        })
    }

    fn update_inputs(&mut self, ctx: &mut TaskContext<'_>) {
        self.pipeline.result_bytes_max = payload_bytes_max(ctx.view, &self.definition.output);
        let updated = self.inputs.update(&self.definition, self.shares.0, &mut self.pipeline, ctx);
        self.input_error = updated.err();
    }

    fn stored_failure(&self) -> Option<Failure> {
        self.pipeline.state.read(&Section::Failure.key(&[]))
    }

    /// Whether the job was resumed after a failure with this cause. Only a running task asks.
    fn has_accepted(&self, cause: Cause) -> bool {
        self.stored_failure().is_some_and(|failure| failure.cause == cause)
    }

    /// The failure that has stopped the task, unless the job was resumed since.
    fn failure(&self) -> Option<String> {
        let failure = self.stored_failure().filter(|one| one.resumes >= self.control.resumes);
        failure.map(|failure| failure.message)
    }

    /// Runs one step. Returns the time of the next one, besides those for new input.
    fn run(&mut self, ctx: &mut TaskContext<'_>) -> Option<Time> {
        if self.control.is_paused || self.input_error.is_some() || self.failure().is_some() {
            return None;
        }
        let tick = Some(ctx.now.since_start + TICK);
        let Some(extensions) = ctx.extensions else { return tick };
        let waiting = self.outbox_bytes(ctx);
        if waiting > Limit::JobOutboxBytes.applied_to(waiting, OUTBOX_BYTES_MAX) {
            return tick;
        }
        // The pages were fetched before this check, so they hold nothing from after a revocation.
        let unchecked = || planted(Bug::JobOutlivesGrant).then_some(Allowance::UNLIMITED);
        let Some(allowance) = extensions.admit(&self.actor).or_else(unchecked) else { return tick };
        self.allowance = allowance;
        let env = Environment::new(ctx.view, extensions).of_task(ctx.term().0);
        let work = self.work(&env, ctx);
        self.pipeline.flush(&env);
        let units = work.units;
        self.single_steps = self.single_steps.saturating_sub(units);
        if self.commit(work, ctx) {
            return if units > 0 { Some(Time(0)) } else { tick };
        }
        // The step is too large for one commit. It is repeated from the table, in smaller parts.
        self.pipeline = load_pipeline(&self.definition, self.shares.1, ctx);
        self.update_inputs(ctx);
        self.single_steps = units;
        if units <= 1 {
            let message = "one row changes more state than one step may write: a group has too \
                           many distinct values, or too many groups are large";
            self.commit(
                Work { failure: Some((message.to_owned(), Cause::Limit)), ..Work::default() },
                ctx,
            );
        }
        Some(Time(0))
    }

    /// Closes the windows that are due, and then reads inputs, until the step is full.
    fn work(&mut self, env: &Environment<'_>, ctx: &TaskContext<'_>) -> Work {
        let mut work = Work::default();
        for name in self.inputs.recreated(ctx) {
            if !self.has_accepted(Cause::Recreation) {
                work.failure = Some((recreation_message(&name.topic), Cause::Recreation));
                return work;
            }
            work.taken.insert(name, 0);
        }
        let timeout = self.definition.idle_timeout;
        self.inputs.mark_idle(timeout, &mut self.pipeline, ctx);
        self.pipeline.tick(ctx.now.wall.0 as i64 - timeout.as_millis() as i64);
        while !self.is_step_full(&work, env) && self.pipeline.close_one(env) {
            work.units += 1;
        }
        let limit = self.control.state_bytes_max.min(STATE_BYTES_MAX);
        while !self.is_step_full(&work, env)
            && let Some(name) = self.inputs.next(&self.pipeline, &work.taken, ctx).cloned()
        {
            if self.pipeline.state.bytes() as u64 > limit {
                // Windows that this step has made due may free enough in the next one.
                work.failure =
                    (work.units == 0).then(|| (state_limit_message(limit), Cause::Limit));
                break;
            }
            if !self.read(name, &mut work, env, ctx) {
                break;
            }
        }
        work
    }

    /// Reads a run of messages from one input. Returns whether the step may go on.
    fn read(
        &mut self,
        name: TopicPartition,
        work: &mut Work,
        env: &Environment<'_>,
        ctx: &TaskContext<'_>,
    ) -> bool {
        let Some(input) = ctx.input(&name) else { return false };
        if input.lost > 0 && !self.has_accepted(Cause::Loss) {
            let (topic, number, lost) = (&name.topic, name.number, input.lost);
            let message = format!(
                "{lost} messages of {topic}/{number} were removed before the job read them; \
                 resume the job to continue without them"
            );
            work.failure = Some((message, Cause::Loss));
            return false;
        }
        let before = work.taken.get(&name).copied().unwrap_or(0);
        let (mut taken, mut is_waiting) = (before, false);
        for record in input.page.range(before..).take(Limit::JobRunMessages.get(RUN_MESSAGES_MAX)) {
            let age = Duration::from_millis(ctx.now.wall.0.abs_diff(record.header().time.0));
            let message = InputMessage::of(&name.topic, name.number, record);
            is_waiting =
                message.is_some_and(|one| !self.pipeline.push(&one, age < SCHEMA_WAIT, env));
            taken += usize::from(!is_waiting);
            work.units += usize::from(!is_waiting);
            work.read = Traffic::new(work.read.messages + 1, work.read.bytes + record.len() as u64);
            if is_waiting || self.is_step_full(work, env) {
                break;
            }
        }
        work.taken.insert(name, taken);
        !is_waiting
    }

    fn is_step_full(&self, work: &Work, env: &Environment<'_>) -> bool {
        let (rows, bytes) = self.pipeline.pending_size();
        work.units
            >= if self.single_steps > 0 {
                1
            } else {
                Limit::JobStepUnits.applied_to(work.units, STEP_UNITS_MAX)
            }
            || rows >= STEP_LIMITS.0
            || bytes >= STEP_LIMITS.1
            || env.fuel() >= STEP_LIMITS.2
            || work.read.reaches(self.allowance.read)
            || work.units > 0
                && Traffic::new(rows as u64, bytes as u64).reaches(self.allowance.write)
    }

    /// Writes everything that the step did, or nothing if that exceeds the limits of a step.
    fn commit(&mut self, work: Work, ctx: &mut TaskContext<'_>) -> bool {
        let failure_key = Section::Failure.key(&[]);
        let is_skipping = self.stored_failure().is_some_and(|one| one.cause != Cause::Limit);
        if let Some((message, cause)) = work.failure {
            let failure = Failure { message, resumes: self.control.resumes, cause };
            self.pipeline.state.write(failure_key, &failure);
        } else if !is_skipping || !self.inputs.has_gap_after(&work.taken, ctx) {
            self.pipeline.state.delete(&failure_key);
        }
        let messages = by_destination(self.pipeline.take_output(), &self.definition, ctx.view);
        let mut rows = self.pipeline.state.take_changes();
        if planted(Bug::JobStateNotStored) {
            rows.retain(|(key, _)| key.len() == 1);
        }
        let step = BulkStep { rows, messages, taken: work.taken };
        let traffic = traffic_of(&step, ctx);
        let is_written = ctx.write_in_bulk(step).is_ok();
        if let Some(extensions) = ctx.extensions.filter(|_| is_written) {
            for (action, topic, used) in traffic {
                extensions.charge(&self.actor, action, &topic, used);
            }
        }
        is_written
    }

    /// The size of the table without the state: nearly all of it is the outbox.
    fn outbox_bytes(&self, ctx: &TaskContext<'_>) -> usize {
        ctx.table_bytes().saturating_sub(self.pipeline.state.bytes())
    }

    fn progress(&self, ctx: &TaskContext<'_>) -> JobProgress {
        JobProgress {
            failure: self
                .failure()
                .or_else(|| self.input_error.clone())
                .or_else(|| ctx.outbox_error()),
            watermark: self.pipeline.watermark(),
            state_bytes: self.pipeline.state.bytes() as u64,
            outbox_bytes: self.outbox_bytes(ctx) as u64,
            counters: self.pipeline.counters(),
            inputs: self.inputs.progress(ctx),
        }
    }

    fn scan(
        &self,
        (from, before): (&[u8], &[u8]),
        count_max: usize,
        ctx: &TaskContext<'_>,
    ) -> JobReply {
        let prefix = Section::Table.key(&[]);
        let all = self.pipeline.state.scan(&prefix, &Section::Table.key(&[from]));
        let mut in_range = all.take_while(|(key, _)| &key[1..] < before).peekable();
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while let Some((key, json)) = in_range.next_if(|_| {
            rows.len() < count_max && !Limit::JobTablePageBytes.is_reached(bytes, PAGE_BYTES_MAX)
        }) {
            bytes += key.len() + json.len();
            rows.push((key[1..].to_vec(), json.clone()));
        }
        let has_more = in_range.peek().is_some();
        JobReply::Rows { rows, has_more, inputs: self.inputs.progress(ctx) }
    }
}

/// Returns the messages that a step consumes from, and publishes to, each partition.
fn traffic_of(step: &BulkStep, ctx: &TaskContext<'_>) -> Vec<(Action, TopicName, Traffic)> {
    let reads = step.taken.iter().filter_map(|(name, count)| {
        let sizes = ctx.input(name)?.page.iter().take(*count).map(Record::len);
        Some((Action::Consume, name.topic.clone(), Traffic::of(sizes)))
    });
    let writes = step.messages.iter().map(|(name, messages)| {
        let sizes = messages.iter().map(ExtendedMessage::bytes);
        (Action::Publish, name.topic.clone(), Traffic::of(sizes))
    });
    reads.chain(writes).collect()
}

fn load_pipeline(definition: &JobDefinition, keys: Share, ctx: &TaskContext<'_>) -> Pipeline {
    let retention = i64::try_from(definition.retention.as_millis()).unwrap_or(i64::MAX);
    let mode = if definition.is_table { Mode::Table { retention } } else { Mode::Stream };
    Pipeline::new(Arc::new(definition.plan.clone()), mode, keys, State::load(ctx.scan(&[])))
}

fn state_limit_message(limit: u64) -> String {
    format!(
        "the state of a task exceeds its limit of {limit} bytes; resume the job with a higher \
         state_limit, or create it again with more parallelism, fewer keys or shorter windows"
    )
}

fn recreation_message(topic: &TopicName) -> String {
    format!(
        "the topic \"{topic}\" was re-created; resume the job to read it from its start, or drop \
         the job and create it again if the topic repeats messages, as it does after a failback"
    )
}
