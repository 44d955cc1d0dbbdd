//! A loaded task of a job: its definition, its parts, and the order in which they run.
//!
//! # F2b. A step runs only while the job's owner may
//!
//! Between fetching and processing its input, a task checks the owner's grants and quotas. Results
//! that are already in the outbox are still delivered. Connectors and mirrors make the same check.
//!
//! *Without it:* a team borrows a grant, creates a job, and keeps receiving copies after the grant
//! ends.
//!
//! # F2e. A task stops at a state row that it cannot decode
//!
//! It discards the step, keeps the row, and reports a failure. A resume or a new leader tries
//! again.
//!
//! *Without it:* a group starts again from zero, and its results look correct.

use std::sync::Arc;
use std::time::Duration;

use super::definition::{JobControl, JobDefinition, JobRevision};
use super::exchange::Exchange;
use super::inputs::{JobInputs, shares};
use super::merge::Turns;
use super::messages::payload_bytes_max;
use super::replacement::{Replacement, Stage};
use super::reports::Reports;
use super::routes::Routes;
use super::rows;
use super::upstream::{RequiredProgress, Upstream, Writers};
use super::waits::Activity;
use crate::broker::tombstone_copies::may_need_copies;
use crate::cluster::access::{Actor, Allowance};
use crate::streams::{Division, Environment, Mode, Pipeline, Share};
use crate::tasks::runtime::{TaskContext, TopicPartition};
use crate::time::{Time, WallTime};
use crate::wire;
use crate::zoo::is_planted;

/// The interval at which the task retries work that no event announces.
const TICK: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct Job {
    pub(super) own: TopicPartition,
    /// The number of the job's tasks.
    pub(super) tasks: u32,
    pub(super) definition: JobDefinition,
    pub(super) revision: JobRevision,
    /// The definition that has replaced this one in the catalog.
    pub(super) successor: Option<(JobDefinition, JobRevision)>,
    pub(super) control: JobControl,
    pub(super) actor: Actor,
    /// The limits that the owner's quotas put on the current step.
    pub(super) allowance: Allowance,
    /// The task's shares of the partitions and of the keys.
    shares: (Share, Share),
    pub(super) pipeline: Pipeline,
    pub(super) inputs: JobInputs,
    /// The reason why the inputs cannot be read. It goes away with its cause.
    pub(super) input_error: Option<String>,
    /// Whether a stored row cannot be decoded (rule F2e). A resume or a new leader tries again.
    pub(super) is_damaged: bool,
    pub(super) upstreams: Vec<Upstream>,
    writers: Writers,
    pub(super) routes: Routes,
    pub(super) reports: Reports,
    pub(super) replacement: Replacement,
    pub(super) activity: Activity,
    /// The units of work at which a step ends, since one was too large.
    pub(super) units_max: usize,
}

impl Job {
    pub(super) fn load(own: &TopicPartition, ctx: &mut TaskContext<'_>) -> Option<Self> {
        let view = ctx.view;
        let topic = &own.topic;
        let newest = (JobDefinition::of(view, topic)?, JobRevision::of(view, topic));
        let installed = rows::read::<(JobDefinition, JobRevision)>(rows::INSTALLED, ctx);
        let (definition, revision) = match installed {
            Some((old, revision)) if revision != newest.1 => {
                (old.without_default_retention(), revision)
            }
            Some(_) => newest,
            // The job may have been replaced before it ran at a level that stores definitions.
            None => (newest.0, JobRevision { number: 0, ..newest.1 }),
        };
        let tasks = view.topics.get(topic)?.partitions.len() as u32;
        let shares = shares(&definition, Share { index: own.number, count: tasks })?;
        let mut job = Self {
            own: own.clone(),
            tasks,
            control: JobControl::of(view, topic)?,
            actor: definition.actor(view, topic),
            allowance: Allowance::UNLIMITED,
            pipeline: load_pipeline(&definition, shares.1, ctx),
            definition,
            revision,
            successor: None,
            shares,
            inputs: JobInputs::default(),
            input_error: None,
            is_damaged: has_damaged_rows(ctx),
            upstreams: Vec::new(),
            writers: Writers::default(),
            routes: Routes::default(),
            reports: Reports::new(ctx.now.since_start),
            replacement: Replacement::load(ctx),
            activity: Activity::new(ctx.now.since_start),
            units_max: usize::MAX,
        };
        job.on_view(ctx);
        Some(job)
    }

    pub(super) fn on_view(&mut self, ctx: &mut TaskContext<'_>) {
        let view = ctx.view;
        let topic = &self.own.topic;
        let resumes = self.control.resumes;
        self.control = JobControl::of(view, topic).unwrap_or(self.control);
        if self.control.resumes != resumes {
            self.is_damaged = has_damaged_rows(ctx);
        }
        let revision = JobRevision::of(view, topic);
        if revision.number > self.revision.number {
            self.successor = JobDefinition::of(view, topic).map(|new| (new, revision));
        }
        // A job that was dropped must not take a last step as one without an owner.
        if view.topics.contains_key(topic) {
            let newest = self.successor.as_ref().map_or(&self.definition, |(new, _)| new);
            self.actor = newest.actor(view, topic);
        }
        self.find_upstreams(ctx);
        if self.successor.is_none() && ctx.get(rows::INSTALLED).is_none() {
            let row = wire::encode_at(view.level, &(&self.definition, self.revision));
            // After an error, the next view tries again.
            _ = ctx.put(rows::INSTALLED, row);
        }
        self.update_inputs(ctx);
        self.routes.on_view(&self.definition.output, ctx);
    }

    /// Runs one step. Returns the time of the next one, besides those for new input.
    pub(super) fn run(&mut self, ctx: &mut TaskContext<'_>) -> Time {
        let now = ctx.now.since_start;
        let Some(extensions) = ctx.extensions else { return now + TICK };
        let env = Environment::new(ctx.view, extensions).of_task(ctx.term().0);
        self.inputs.ask_other_tasks(&self.own, self.shares.0, self.revision.number, ctx);
        self.survey_upstreams(&env, ctx);
        if !self.control.is_paused && self.failure(ctx).is_none() {
            self.inputs.merge.survey(ctx);
        } else {
            self.activity.rest(now);
        }
        let has_worked = self.step(&env, ctx);
        self.activity.observe(&self.pipeline, now);
        self.answer_calls(&env, ctx);
        let pauses = self.exchanges().filter_map(|exchange| exchange.wakeup(now));
        if has_worked { Time(0) } else { pauses.fold(now + TICK, Time::min) }
    }

    pub(super) fn exchanges(&mut self) -> impl Iterator<Item = &mut Exchange> {
        let Self { inputs, routes, replacement, upstreams, .. } = self;
        let own = [
            &mut inputs.exchange,
            &mut inputs.merge.exchange,
            &mut routes.exchange,
            &mut replacement.exchange,
        ];
        upstreams.iter_mut().map(|upstream| &mut upstream.exchange).chain(own)
    }

    pub(super) fn is_replacing(&self) -> bool {
        self.successor.is_some()
            || self.replacement.stage.is_some()
            || self.replacement.projection.is_some()
    }

    /// Drops what the pipeline holds, and continues from the table.
    pub(super) fn reload_pipeline(&mut self, ctx: &mut TaskContext<'_>) {
        self.pipeline = load_pipeline(&self.definition, self.shares.1, ctx);
        for upstream in &mut self.upstreams {
            upstream.is_applied = false;
        }
        self.inputs.merge.restart();
        self.update_inputs(ctx);
    }

    /// The highest watermark that the upstreams, or a replay, allow.
    pub(super) fn ceiling(&self) -> Option<i64> {
        let is_timed = |one: &&Upstream| self.pipeline.wanted_watermark(&one.topic).is_some();
        let ceiling = self.upstreams.iter().filter(is_timed).map(|one| one.ceiling).min();
        if let Some(replay) = self.replacement.replay() {
            let has_upstream = ceiling.is_some();
            return Some(replay.ceiling(&self.definition.plan, has_upstream));
        }
        if is_planted("job-outruns-upstream") { None } else { ceiling }
    }

    /// Whether a stream's row that was stored at this time must wait for the table (rule F4b).
    pub(super) fn awaits_table(&self, stored: WallTime, turns: &Turns) -> bool {
        let table = self.definition.plan.joined_table();
        // Later changes do not count, or a busy table would stop the stream.
        if table.is_some_and(|table| turns.has_unread(table, stored.max(self.definition.created))) {
            return true;
        }
        let Some(upstream) = self.upstreams.iter().find(|one| Some(&one.topic) == table) else {
            return false;
        };
        // A replay reads the table only as far as the old plan had.
        let mut replayed = self.replacement.replay().into_iter().flat_map(|replay| &replay.inputs);
        stored.max(self.definition.created) > upstream.complete_until
            && !replayed.any(|input| input.topic == upstream.topic)
            && !is_planted("join-outruns-table")
    }

    fn update_inputs(&mut self, ctx: &mut TaskContext<'_>) {
        self.pipeline.result_bytes_max = payload_bytes_max(ctx.view, &self.definition.output);
        let updated = self.inputs.update(&self.definition, self.shares.0, &mut self.pipeline, ctx);
        self.input_error = updated.err().map(|error| error.to_string());
        // A job that divides its partitions handles each message on its own.
        let division = self.definition.plan.division(self.definition.is_table);
        self.inputs.merge_topics(|topic| {
            division != Division::Partitions
                && may_need_copies(ctx.view, topic)
                && self.upstreams.iter().all(|upstream| upstream.topic != *topic)
                && !is_planted("job-reads-partitions-apart")
        });
    }

    fn find_upstreams(&mut self, ctx: &TaskContext<'_>) {
        let topics = self.definition.sources();
        self.writers.on_view(ctx.view, &topics);
        let mut old = std::mem::take(&mut self.upstreams);
        for topic in topics {
            let Some(writer) = self.writers.of(ctx.view, topic) else { continue };
            let same = old.iter().position(|one| one.topic == *topic && one.writer == writer);
            let new = || Upstream::new(topic.clone(), writer);
            self.upstreams.push(same.map_or_else(new, |at| old.swap_remove(at)));
        }
    }

    fn survey_upstreams(&mut self, env: &Environment<'_>, ctx: &mut TaskContext<'_>) {
        if self.upstreams.is_empty() {
            return;
        }
        let JobDefinition { created, idle_timeout, ref plan, .. } = self.definition;
        let fetched = self.inputs.newest_fetched(ctx).map(|time| time.max(created));
        let fetched_until = fetched.unwrap_or(created).max(ctx.now.wall);
        let rebuilt = (self.replacement.stage == Some(Stage::Rebuilding)).then_some(created);
        let asked_at = self.reports.asked_at();
        for upstream in &mut self.upstreams {
            let is_joined = plan.joined_table() == Some(&upstream.topic);
            let complete_until = if is_joined { fetched.or(rebuilt) } else { rebuilt };
            let need = RequiredProgress { complete_until, fetched_until, asked_at, idle_timeout };
            upstream.poll(need, &mut self.pipeline, env, ctx);
        }
    }
}

/// Checks the rows that describe the whole task. The operators check theirs as they read them.
fn has_damaged_rows(ctx: &TaskContext<'_>) -> bool {
    ctx.has_failed()
        || Pipeline::has_damaged_progress(ctx)
        || rows::is_damaged::<(JobDefinition, JobRevision)>(rows::INSTALLED, ctx)
        || rows::is_damaged::<Stage>(rows::STAGE, ctx)
        || rows::is_damaged::<Vec<u8>>(rows::PROJECTION, ctx)
        || rows::is_damaged::<u64>(rows::INCOMPLETE, ctx)
}

fn load_pipeline(definition: &JobDefinition, keys: Share, ctx: &TaskContext<'_>) -> Pipeline {
    let retention = i64::try_from(definition.retention.as_millis()).unwrap_or(i64::MAX);
    let mode = if definition.is_table { Mode::Table { retention } } else { Mode::Stream };
    Pipeline::new(Arc::new(definition.plan.clone()), mode, keys, ctx)
}
