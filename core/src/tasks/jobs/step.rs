//! A step of a job. It commits results, state and input positions together (rule F2).
//!
//! A step first closes the windows that are due, and then reads its inputs in bulk. It handles up
//! to 4,096 *units*, such as messages and closed windows, and ends earlier when it reaches
//! `STEP_LIMITS` or the owner's quota. Results go to the outbox (rule J7).
//!
//! A step can still turn out too large for one commit. It is then discarded, the pipeline is loaded
//! again from the stored rows, and the next step takes half as many units. That limit grows back by
//! a sixteenth with each full step that commits. If a single unit is too large, the task stores a
//! failure and stops.
//!
//! # F2a. A task stops when a source was re-created
//!
//! If an input's position belongs to a partition that has been replaced, the task stores a failure.
//! Only a resume after that failure moves the position to the start of the new partition.
//!
//! *Without it:* a failback deletes a topic and copies it anew, and the job counts every message
//! again.
//!
//! # F2f. A task stops at a gap in its input
//!
//! When a fetch shows that messages after its position were removed, the task stores a failure that
//! lists each known gap with its size. A resume lets it pass exactly those gaps. It fails again at
//! any other gap, or at one that has grown.
//!
//! *Without it:* retention overtakes a paused job, and its totals are too low but look complete.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::inputs::Gap;
use super::job::Job;
use super::merge::Turns;
use super::messages::by_destination;
use super::replacement::{Stage, leftover_key};
use super::rows::{self, Write};
use crate::broker::log::{Message, Record};
use crate::cluster::access::{Action, Allowance, Traffic};
use crate::ids::TopicName;
use crate::small_limits::Limit;
use crate::streams::{Environment, InputMessage, Section};
use crate::tasks::runtime::{BulkStep, TaskContext, TopicPartition};
use crate::zoo::is_planted;

/// The maximum number of messages and closed windows in one step.
const STEP_UNITS_MAX: Limit<usize> = Limit::new(4_096, "job-step-units", &[1, 3]);
/// The number of changed rows and results, their bytes, and the fuel, at which a step ends.
const STEP_LIMITS: (usize, usize, u64) = (2_000, 1 << 20, 8_000_000);
/// The maximum number of consecutive messages from one input.
const RUN_MESSAGES_MAX: Limit<usize> = Limit::new(64, "job-run-messages", &[1, 2]);
/// The size of the outbox at which the task waits.
// For the small values: it counts the rows of input positions and writers too, which never go away.
const OUTBOX_BYTES_MAX: Limit<usize> = Limit::new(6 << 20, "job-outbox-bytes", &[2_000, 4_000]);
/// The time for which a new message waits for its schema to reach this node's view.
const SCHEMA_WAIT: Duration = Duration::from_secs(5);
/// The failure of a task whose state is damaged.
const DAMAGE_MESSAGE: &str =
    "a row of the job's stored state cannot be decoded; drop the job and create it again";

/// The reason why a task has stopped until the job is resumed. This is a stored form.
#[derive(Debug, Serialize, Deserialize)]
struct Failure {
    message: String,
    /// [`super::JobControl::resumes`] at the time of the failure.
    resumes: u64,
    cause: Cause,
}

/// The kind of a failure. This is a stored form: append new variants at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Cause {
    /// The state exceeds a limit.
    Limit,
    /// Retention removed input. Resuming continues after the reported gaps (rule F2f).
    Loss,
    /// A source was re-created. Resuming reads it from its start (rule F2a).
    Recreation,
}

/// The work of one step so far.
#[derive(Default)]
struct StepProgress {
    units: usize,
    read: Traffic,
    taken: BTreeMap<TopicPartition, usize>,
    /// The index of the newest result of each input.
    newest: BTreeMap<TopicPartition, usize>,
    failure: Option<(String, Cause)>,
    /// The gaps that a resume after `failure` accepts.
    reported_gaps: Vec<Gap>,
    /// The place that the step has reached in computing a replaced table's results again.
    projection: Option<Projection>,
}

enum Projection {
    /// The key of the next group.
    At(Vec<u8>),
    Done,
}

impl Job {
    /// The reason why the task reads nothing. A stored failure lasts until the job is resumed.
    pub(super) fn failure(&self, ctx: &TaskContext<'_>) -> Option<String> {
        if self.is_damaged {
            return Some(DAMAGE_MESSAGE.to_owned());
        }
        let stored = stored_failure(ctx).filter(|one| one.resumes >= self.control.resumes);
        stored.map(|failure| failure.message).or_else(|| self.input_error.clone())
    }

    /// Runs one step. Returns whether another may have work at once.
    pub(super) fn step(&mut self, env: &Environment<'_>, ctx: &mut TaskContext<'_>) -> bool {
        let waiting = ctx.outbox_bytes();
        if self.control.is_paused
            || self.is_damaged
            || self.successor.is_none() && self.failure(ctx).is_some()
            || waiting > OUTBOX_BYTES_MAX.applied_to(waiting)
            || ctx.is_cache_full()
            || !self.routes.poll(&self.definition.output, ctx)
        {
            return false;
        }
        // The pages were fetched before this check, so they hold nothing from after a revocation.
        let unchecked = || is_planted("job-outlives-grant").then_some(Allowance::UNLIMITED);
        let admitted = ctx.extensions.and_then(|extensions| extensions.admit(&self.actor));
        let Some(allowance) = admitted.or_else(unchecked) else { return false };
        self.allowance = allowance;
        if self.successor.is_some() {
            let owes_results = self.replacement.stage.is_none()
                && ctx.get(rows::INSTALLED).is_some()
                && self.pipeline.has_backlog(ctx);
            if self.keeps_state(ctx) {
                // Running the old plan would count as the resume that accepts a failure.
                let can_finish = owes_results && self.failure(ctx).is_none();
                return can_finish && self.evaluate(env, ctx)
                    || !self.is_damaged && self.adopt_successor(ctx).is_some();
            }
            return owes_results && self.evaluate(env, ctx)
                || !self.is_damaged && self.install_successor(ctx).is_some();
        }
        let has_worked = self.replacement.reads_input() && self.evaluate(env, ctx);
        if self.is_damaged {
            return false;
        }
        let is_busy = self.replacement.reads_input() && self.pipeline.has_backlog(ctx);
        !is_busy && self.continue_replacement(ctx).is_some() || has_worked
    }

    /// Writes a step and charges the owner, or does nothing if it exceeds the limits of a step.
    pub(super) fn write(&self, step: BulkStep, ctx: &mut TaskContext<'_>) -> bool {
        let traffic = traffic_of(&step, ctx);
        let is_written = ctx.write_in_bulk(step).is_ok();
        if let Some(extensions) = ctx.extensions
            && is_written
        {
            for (action, topic, used) in traffic {
                extensions.charge(&self.actor, action, &topic, used);
            }
        }
        is_written
    }

    /// Runs the pipeline, and commits its work. Returns whether it had any.
    fn evaluate(&mut self, env: &Environment<'_>, ctx: &mut TaskContext<'_>) -> bool {
        let progress = self.run_pipeline(env, ctx);
        self.pipeline.flush(ctx, env);
        if env.has_damaged_state() {
            // The step has run as if the row did not exist, so none of its work may commit.
            self.is_damaged = true;
            self.reload_pipeline(ctx);
            return false;
        }
        let units = progress.units;
        if self.commit(progress, env, ctx) {
            self.units_max = self.units_max.max(units + units.div_ceil(16));
            return units > 0;
        }
        // The step is too large for one commit. It is repeated from the table, in smaller parts.
        self.reload_pipeline(ctx);
        self.units_max = (units / 2).max(1);
        if units <= 1 {
            let message = "one row changes more state than one step may write: a group has too \
                           many distinct values, or too many groups are large";
            let failure = Some((message.to_owned(), Cause::Limit));
            self.commit(StepProgress { failure, ..StepProgress::default() }, env, ctx);
        }
        units > 1
    }

    /// Closes the windows that are due, and then reads inputs, until the step is full.
    fn run_pipeline(&mut self, env: &Environment<'_>, ctx: &TaskContext<'_>) -> StepProgress {
        let mut progress = StepProgress::default();
        for name in self.inputs.recreated(ctx) {
            if !has_accepted(Cause::Recreation, ctx) {
                progress.failure = Some((recreation_message(&name.topic), Cause::Recreation));
                return progress;
            }
            progress.taken.insert(name, 0);
        }
        // A replaced plan reads no more input, and runs even if its failure was not accepted.
        if self.successor.is_none() && !self.pass_gaps(&mut progress, ctx) {
            return progress;
        }
        let timeout = self.definition.idle_timeout;
        let now = ctx.now.wall.0 as i64;
        self.inputs.mark_idle(timeout, &mut self.pipeline, ctx);
        self.pipeline.set_clock(now);
        self.pipeline.set_ceiling(self.ceiling());
        self.pipeline.tick(now - timeout.as_millis() as i64, ctx);
        while !self.is_step_full(&progress, env) && self.pipeline.close_one(ctx, env) {
            progress.units += 1;
        }
        self.project_groups(&mut progress, env, ctx);
        let limit = self.control.state_limit();
        if rows::state_bytes(ctx) > limit {
            // The windows that this step has closed may free enough.
            let failure = || (state_limit_message(limit), Cause::Limit);
            progress.failure = (progress.units == 0).then(failure);
            return progress;
        }
        while !self.is_step_full(&progress, env)
            && self.successor.is_none()
            && let replay = self.replacement.replay()
            && let turns = self.inputs.turns(&progress.taken, replay, ctx)
            && let Some(name) =
                self.inputs.next(&self.pipeline, &progress.taken, &turns, replay, ctx).cloned()
        {
            if !self.read(name, &turns, &mut progress, env, ctx) {
                break;
            }
        }
        progress
    }

    /// Computes the results of stored groups with a table's new columns, until the step is full.
    fn project_groups(
        &mut self,
        progress: &mut StepProgress,
        env: &Environment<'_>,
        ctx: &TaskContext<'_>,
    ) {
        let Some(mut from) = self.replacement.projection.clone() else { return };
        if self.successor.is_some() {
            return;
        }
        while !self.is_step_full(progress, env) {
            let Some(next) = self.pipeline.project_group(&from, ctx, env) else {
                progress.projection = Some(Projection::Done);
                return;
            };
            from = next;
            progress.units += 1;
        }
        progress.projection = Some(Projection::At(from));
    }

    /// Passes the gaps that a resume has accepted, and fails at any others (rule F2f). Returns
    /// whether the step may go on.
    fn pass_gaps(&self, progress: &mut StepProgress, ctx: &TaskContext<'_>) -> bool {
        let mut reported: Vec<Gap> = if has_accepted(Cause::Loss, ctx) {
            rows::read(rows::GAPS, ctx).unwrap_or_default()
        } else {
            Vec::new()
        };
        let mut losses = Vec::new();
        for (name, gap) in self.inputs.gaps(ctx) {
            if reported.contains(&gap) || is_planted("job-skips-lost-input") {
                progress.taken.insert(name, 0);
                continue;
            }
            losses.push(format!("{} messages of {}/{}", gap.messages, name.topic, name.number));
            // Other partitions' gaps stay accepted: a new leader may not have found them yet.
            reported.retain(|old| old.partition != gap.partition);
            reported.push(gap);
        }
        if losses.is_empty() {
            return true;
        }
        let message = format!(
            "{} were removed before the job read them; resume the job to continue without them",
            losses.join(", ")
        );
        progress.failure = Some((message, Cause::Loss));
        progress.reported_gaps = reported;
        false
    }

    /// Reads a run of messages from one input. Returns whether the step may go on.
    fn read(
        &mut self,
        name: TopicPartition,
        turns: &Turns,
        progress: &mut StepProgress,
        env: &Environment<'_>,
        ctx: &TaskContext<'_>,
    ) -> bool {
        let Some(input) = ctx.input(&name) else { return false };
        let before = progress.taken.get(&name).copied().unwrap_or(0);
        let mut taken = before;
        let mut is_waiting = false;
        let end = self.inputs.end_of(&name, self.replacement.replay());
        let results = self.pipeline.results().len();
        let is_stream = self.definition.plan.joined_table() != Some(&name.topic);
        for record in input.page.range(before..).take(RUN_MESSAGES_MAX.get()) {
            is_waiting = is_stream && self.awaits_table(record.header().time, turns);
            if is_waiting || record.header().offset >= end || !turns.allow(&name, record) {
                break;
            }
            let age = Duration::from_millis(ctx.now.wall.0.abs_diff(record.header().time.0));
            let message = InputMessage::of(&name.topic, name.number, record);
            is_waiting =
                message.is_some_and(|one| !self.pipeline.push(&one, age < SCHEMA_WAIT, ctx, env));
            taken += usize::from(!is_waiting);
            progress.units += usize::from(!is_waiting);
            progress.read =
                Traffic::new(progress.read.messages + 1, progress.read.bytes + record.len() as u64);
            if is_waiting || self.is_step_full(progress, env) {
                break;
            }
        }
        let newest = self.pipeline.results()[results..].iter().rposition(|row| row.json.is_some());
        progress.newest.extend(newest.map(|index| (name.clone(), results + index)));
        progress.taken.insert(name, taken);
        !is_waiting
    }

    fn is_step_full(&self, progress: &StepProgress, env: &Environment<'_>) -> bool {
        let (rows, bytes) = self.pipeline.pending_size();
        progress.units >= self.units_max
            || STEP_UNITS_MAX.is_reached(progress.units)
            || rows >= STEP_LIMITS.0
            || bytes >= STEP_LIMITS.1
            || env.fuel() >= STEP_LIMITS.2
            || progress.read.reaches(self.allowance.read)
            || progress.units > 0
                && Traffic::new(rows as u64, bytes as u64).reaches(self.allowance.write)
    }

    /// Writes everything that the step did, or nothing if that exceeds the limits of a step.
    fn commit(
        &mut self,
        progress: StepProgress,
        env: &Environment<'_>,
        ctx: &mut TaskContext<'_>,
    ) -> bool {
        let mut rows = self.samples(&progress, ctx);
        rows.extend(self.unfiltered_samples(&progress.taken, env, ctx));
        let failure_key = Section::Failure.key(&[]);
        // After a resume, the stored failure is what permits the task to pass a gap (see
        // `has_accepted`). It therefore stays until no input has a gap left.
        let is_skipping = stored_failure(ctx).is_some_and(|one| one.cause != Cause::Limit);
        if let Some((message, cause)) = progress.failure {
            let failure = Failure { message, resumes: self.control.resumes, cause };
            rows.push(rows::write_tagged(&failure_key, &failure, ctx));
            if cause == Cause::Loss {
                rows.push(rows::write_tagged(rows::GAPS, &progress.reported_gaps, ctx));
            }
        } else if !is_skipping || !self.inputs.has_gap_after(&progress.taken, ctx) {
            rows.push(rows::deletion(&failure_key));
            rows.push(rows::deletion(rows::GAPS));
        }
        if self.replacement.replay().is_some() {
            // The results were published before, but the rebuilt state lacks the rejected rows.
            let replayed = self.pipeline.take_output();
            rows.extend(self.mark_incomplete(&replayed));
        }
        if let Some(schema) = self.revision.schema {
            self.pipeline.encode_results(schema, env);
        }
        let output = self.pipeline.take_output();
        rows.extend(self.mark_incomplete(&output));
        if self.replacement.stage == Some(Stage::Rebuilding) {
            let keys = output.results.iter().filter_map(|row| row.message_key());
            rows.extend(keys.map(|key| (leftover_key(&key), None)));
        }
        let routes = self.routes.current.as_ref();
        let messages = by_destination(output, &self.definition, routes, ctx.view);
        rows.extend(self.pipeline.take_changes());
        if is_planted("job-state-not-stored") {
            // Only updates are lost, because the operators remember which rows exist.
            rows.retain(|(key, new)| key.len() == 1 || new.is_none() || ctx.read(key).is_none());
        }
        match &progress.projection {
            Some(Projection::At(key)) => rows.push(rows::write(rows::PROJECTION, key)),
            Some(Projection::Done) => rows.push(rows::deletion(rows::PROJECTION)),
            None => {}
        }
        let is_written = self.write(BulkStep { rows, messages, taken: progress.taken }, ctx);
        if is_written && progress.projection.is_some() {
            self.replacement.projection = rows::read(rows::PROJECTION, ctx);
        }
        is_written
    }

    /// Returns the writes that store the newest result of each lane (rule F4a).
    fn samples(&mut self, progress: &StepProgress, ctx: &TaskContext<'_>) -> Vec<Write> {
        let results = self.pipeline.results();
        let newest: Vec<_> = match self.pipeline.keeps_row_order() {
            true => progress.newest.iter().map(|(name, at)| (Some(name), &results[*at])).collect(),
            false => Vec::from_iter(
                results.iter().rfind(|row| row.json.is_some()).map(|row| (None, row)),
            ),
        };
        newest.into_iter().filter_map(|(lane, row)| self.reports.sample(lane, row, ctx)).collect()
    }
}

fn stored_failure(ctx: &TaskContext<'_>) -> Option<Failure> {
    rows::read(&Section::Failure.key(&[]), ctx)
}

/// Whether the job was resumed after a failure with this cause. Only a running task asks.
fn has_accepted(cause: Cause, ctx: &TaskContext<'_>) -> bool {
    stored_failure(ctx).is_some_and(|failure| failure.cause == cause)
}

/// Returns the messages that a step consumes from, and publishes to, each partition.
fn traffic_of(step: &BulkStep, ctx: &TaskContext<'_>) -> Vec<(Action, TopicName, Traffic)> {
    let reads = step.taken.iter().filter_map(|(name, count)| {
        let sizes = ctx.input(name)?.page.iter().take(*count).map(Record::len);
        Some((Action::Consume, name.topic.clone(), Traffic::of(sizes)))
    });
    let writes = step.messages.iter().map(|(name, messages)| {
        let sizes = messages.iter().map(Message::bytes);
        (Action::Publish, name.topic.clone(), Traffic::of(sizes))
    });
    reads.chain(writes).collect()
}

fn state_limit_message(limit: u64) -> String {
    let may_raise = limit < super::LARGE_STATE_BYTES_MAX;
    let raise = if may_raise { "resume the job with a higher state_limit, or " } else { "" };
    format!(
        "the state of a task exceeds its limit of {limit} bytes; {raise}create the job again with \
         more parallelism, a state_ttl, fewer keys or shorter windows"
    )
}

fn recreation_message(topic: &TopicName) -> String {
    format!(
        "the topic \"{topic}\" was re-created; resume the job to read it from its start, or drop \
         the job and create it again if the topic repeats messages, as it does after a failback"
    )
}
