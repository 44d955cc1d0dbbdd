//! The change of a task to a new definition, after CREATE OR REPLACE (rule F5a).
//!
//! A task whose state fits the new plan (rule F5c) only exchanges its definition. If the columns of
//! a table have changed, it then computes the result of each stored group again.
//!
//! Any other task keeps its outbox, and builds its state anew. Each stage commits with the step
//! that reaches it, so the next leader continues there.
//!
//! The task first writes the results that the old definition still owes, and deletes its state. A
//! stream with state then reads its input again up to its old positions. It discards those results,
//! because its readers already have the old definition's.
//!
//! A table is rebuilt, and needs a tombstone for each key that it no longer has. The keys of its
//! topic are listed as *leftovers*, and a key that is written again leaves that list. The remaining
//! ones get tombstones. With several tasks, all keys get tombstones before the rebuild.
//!
//! # F5a. A replaced task keeps its outbox, and rebuilds its state in stored stages
//!
//! *Without it:* a stream repeats its results, and joins find keys that the table no longer has.
//!
//! # F5b. A replay behind another job treats no row as late that can still affect a result
//!
//! A replaced stream reads its input again, but cannot know when F4a held its watermark back. Until
//! the replay ends, an interval join therefore keeps the watermark below the old one, by the
//! window's size and twice the join's larger bound. With session windows, the watermark does not
//! move at all.
//!
//! *Without it:* the rows of a slow lane vanish from the open windows, and no error reports them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::definition::JobRevision;
use super::exchange::{Exchange, end_in, report_in};
use super::job::Job;
use super::messages::tombstones;
use super::protocol::{InputProgress, JobReport, JobRequest};
use super::rows::{self, Write};
use super::succession::has_other_results;
use crate::broker::request::{FetchFrom, Request, Response};
use crate::ids::{IdHash, Offset};
use crate::key_order::end_request;
use crate::marks::rare_branch;
use crate::small_limits::Limit;
use crate::streams::{Division, JoinKind, Plan, Section, Window};
use crate::tasks::runtime::{BulkStep, TaskContext};
use crate::zoo::is_planted;

/// The maximum number of rows that one step deletes, lists or sweeps.
const STEP_ROWS: Limit<usize> = Limit::new(500, "replacement-rows", &[3, 16]);
/// A size that no message key of a table reaches.
const KEY_BYTES_MAX: usize = 4 << 10;

/// This is a stored form: append new variants at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    /// The task deletes the old state.
    Clearing(Option<Replay>),
    /// A stream reads again what the old plan had read, and writes nothing.
    Replaying(Replay),
    /// The first task of a table notes the keys of the table's topic as leftovers.
    Listing,
    /// The only task of a table reads its input again. A key that it writes is no leftover.
    Rebuilding,
    /// The first task writes a tombstone for each leftover. Several tasks do not know each other's
    /// keys, so they sweep before they rebuild.
    Sweeping,
    /// The other tasks wait until the tombstones are in the topic.
    Waiting,
}

/// The point up to which a stream's results were written. This is a stored form: add no fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Replay {
    pub(super) inputs: Vec<InputProgress>,
    pub(super) watermark: Option<i64>,
}

impl Replay {
    /// The highest watermark until all input has been read again (rule F5b).
    pub(super) fn ceiling(&self, plan: &Plan, has_upstream: bool) -> i64 {
        let Some(watermark) = self.watermark else { return i64::MIN };
        if !has_upstream {
            return watermark;
        }
        // The old plan waited for the upstream's slow lanes, but when it did is not stored. No row
        // that can still affect a result may therefore be late.
        let window_size = match plan.window() {
            // A session can reach back without limit.
            Some(Window::Session { .. }) => return i64::MIN,
            Some(Window::Hopping { size, .. }) => size,
            None => 0,
        };
        let Some(JoinKind::Interval { lower, upper }) = plan.join.as_ref().map(|join| join.kind)
        else {
            // Without such a join, a row is late only for the windows that have closed.
            return watermark;
        };
        // Windows close up to one span late, and their rows have partners up to one span earlier.
        let span = lower.saturating_abs().max(upper.saturating_abs());
        watermark.saturating_sub(window_size).saturating_sub(span.saturating_mul(2))
    }
}

/// The stage of a task, and the part of its progress that a new leader repeats.
#[derive(Debug, Default)]
pub(super) struct Replacement {
    pub(super) stage: Option<Stage>,
    /// The key of the next group whose result is computed again. Any stage can be under way too.
    pub(super) projection: Option<Vec<u8>>,
    pub(super) exchange: Exchange,
    /// Whether all tasks have delivered the last results of the old plan.
    is_drained: bool,
    /// The unlisted offsets of each partition.
    unlisted: Option<Vec<(u32, Offset, Offset)>>,
}

impl Replacement {
    pub(super) fn load(ctx: &TaskContext<'_>) -> Self {
        let projection = rows::read(rows::PROJECTION, ctx);
        Self { stage: rows::read(rows::STAGE, ctx), projection, ..Self::default() }
    }

    pub(super) fn replay(&self) -> Option<&Replay> {
        if let Some(Stage::Replaying(replay)) = &self.stage { Some(replay) } else { None }
    }

    /// Whether the stage reads the job's inputs.
    pub(super) fn reads_input(&self) -> bool {
        matches!(self.stage, None | Some(Stage::Replaying(_) | Stage::Rebuilding))
    }

    fn enter(&mut self, stage: Option<Stage>, ctx: &mut TaskContext<'_>) -> Option<()> {
        let row = stage.as_ref().map(|stage| rows::write_tagged(rows::STAGE, stage, ctx));
        commit(vec![row.unwrap_or_else(|| rows::deletion(rows::STAGE))], ctx)?;
        rare_branch("job-replacement-advanced", None);
        self.stage = stage;
        Some(())
    }
}

impl Job {
    /// Whether the successor continues from this task's state. The task may have missed revisions.
    pub(super) fn keeps_state(&self, ctx: &TaskContext<'_>) -> bool {
        let kept = JobRevision::of(ctx.view, &self.own.topic).kept_since;
        kept.is_some_and(|number| number <= self.revision.number)
            && !is_planted("replaced-job-forgets-state")
    }

    /// Stores the successor as the definition of the task's state. A failure stays, because only a
    /// resume may accept it.
    pub(super) fn adopt_successor(&mut self, ctx: &mut TaskContext<'_>) -> Option<()> {
        let successor @ (new, _) = self.successor.as_ref()?;
        let mut writes = vec![rows::write_tagged(rows::INSTALLED, successor, ctx)];
        // Without a stored definition, the task does not know which plan its results come from.
        let is_known = ctx.get(rows::INSTALLED).is_some();
        if !is_known || has_other_results(&self.definition.plan, &new.plan) {
            let samples = ctx.scan(rows::SAMPLE).chain(ctx.scan(rows::UNFILTERED));
            writes.extend(samples.map(|(key, _)| rows::deletion(key)));
            let has_groups = new.plan.aggregation.is_some() && new.plan.window().is_none();
            if new.is_table && has_groups && !is_planted("replaced-table-keeps-columns") {
                writes.push(rows::write(rows::PROJECTION, &Vec::<u8>::new()));
            }
        }
        commit(writes, ctx)?;
        ctx.reset_inputs(true);
        self.reports.refuse_all(ctx);
        *self = Self::load(&self.own, ctx)?;
        Some(())
    }

    /// Stores the successor, and starts to rebuild. The old plan must have nothing left to write.
    pub(super) fn install_successor(&mut self, ctx: &mut TaskContext<'_>) -> Option<()> {
        let successor @ (new, _) = self.successor.as_ref()?;
        let has_state = new.plan.division(new.is_table) != Division::Partitions;
        let replay = if let Some(Stage::Clearing(Some(old)) | Stage::Replaying(old)) =
            &self.replacement.stage
        {
            Some(old.clone())
        } else {
            let inputs = self.inputs.progress(ctx);
            let watermark = self.pipeline.watermark();
            (has_state && !new.is_table).then_some(Replay { inputs, watermark })
        };
        let starts_again = has_state || replay.is_some();
        let replay = if is_planted("replaced-job-repeats") { None } else { replay };
        let mut writes = vec![
            rows::write_tagged(rows::INSTALLED, successor, ctx),
            rows::write_tagged(rows::STAGE, &Stage::Clearing(replay), ctx),
            rows::deletion(&Section::Failure.key(&[])),
            rows::deletion(rows::GAPS),
            rows::deletion(rows::INCOMPLETE),
            rows::deletion(rows::PROJECTION),
        ];
        let samples = ctx.scan(rows::SAMPLE).chain(ctx.scan(rows::UNFILTERED));
        writes.extend(samples.map(|(key, _)| rows::deletion(key)));
        if starts_again || self.pipeline.is_timed() {
            writes.push(rows::deletion(&Section::Progress.key(&[])));
        }
        commit(writes, ctx)?;
        ctx.reset_inputs(!starts_again);
        self.reports.refuse_all(ctx);
        *self = Self::load(&self.own, ctx)?;
        Some(())
    }

    /// Runs a step of the stage, after the task has read what it can. Returns `None` if it waits.
    pub(super) fn continue_replacement(&mut self, ctx: &mut TaskContext<'_>) -> Option<()> {
        let next = match self.replacement.stage.clone()? {
            Stage::Clearing(replay) => {
                let all = rows::PAGED.iter().flat_map(|prefix| ctx.scan_paged(prefix, &[]));
                let deletions: Vec<_> =
                    all.take(STEP_ROWS.get()).map(|(key, _)| (key, None)).collect();
                if !deletions.is_empty() {
                    return commit(deletions, ctx);
                }
                self.reload_pipeline(ctx);
                match self.definition.is_table && !is_planted("replaced-table-keeps-keys") {
                    true if self.own.number == 0 => Some(Stage::Listing),
                    true => Some(Stage::Waiting),
                    false => replay.map(Stage::Replaying),
                }
            }
            Stage::Replaying(replay) => {
                if !self.inputs.has_replayed(&replay, ctx) {
                    return None;
                }
                // The old plan has written the windows below its watermark.
                self.pipeline.set_ceiling(replay.watermark.or(Some(i64::MIN)));
                if replay.watermark.is_some_and(|time| self.pipeline.raise_watermark(time)) {
                    return Some(());
                }
                None
            }
            Stage::Listing if self.list_leftovers(ctx)? => return Some(()),
            Stage::Listing if self.tasks == 1 => Some(Stage::Rebuilding),
            Stage::Listing => Some(Stage::Sweeping),
            Stage::Rebuilding => {
                let upstreams = self.upstreams.iter().map(|one| one.complete_until);
                let mut times = upstreams.chain(self.inputs.behind(ctx));
                if times.any(|time| time < self.definition.created) {
                    return None;
                }
                Some(Stage::Sweeping)
            }
            Stage::Sweeping if ctx.paged(rows::LEFTOVER).rows > 0 => return self.sweep(ctx),
            Stage::Sweeping => None,
            Stage::Waiting => {
                self.await_tasks(0..1, |report| !report.is_replacing, ctx)?;
                None
            }
        };
        self.replacement.enter(next, ctx)
    }

    /// Returns `None` until these tasks of the job have this revision, and fit a condition.
    fn await_tasks(
        &mut self,
        tasks: std::ops::Range<u32>,
        is_ready: impl Fn(&JobReport) -> bool,
        ctx: &mut TaskContext<'_>,
    ) -> Option<()> {
        let level = ctx.view.level;
        let calls = tasks.map(|task| JobRequest::Report.to_request(&self.own.topic, task, level));
        let responses = self.replacement.exchange.poll(calls, ctx)?;
        let fits = |report: JobReport| report.revision == self.revision.number && is_ready(&report);
        let is_over = responses.iter().all(|response| report_in(response).is_some_and(fits));
        self.replacement.exchange.pause(is_over, ctx.now.since_start);
        if is_over { Some(()) } else { None }
    }

    /// Notes the keys of a page of the table's topic. Returns whether there may be more.
    fn list_leftovers(&mut self, ctx: &mut TaskContext<'_>) -> Option<bool> {
        if !self.replacement.is_drained {
            if ctx.outbox_bytes() > 0 {
                return None;
            }
            self.await_tasks(1..self.tasks, |_| true, ctx)?;
            self.replacement.is_drained = true;
        }
        let topic = self.definition.output.clone();
        let now = ctx.now.since_start;
        let Replacement { exchange, unlisted, .. } = &mut self.replacement;
        let Some(ranges) = unlisted else {
            let count = ctx.view.topics.get(&topic).map_or(0, |it| it.partitions.len() as u32);
            let ends = exchange.poll((0..count).map(|number| end_request(&topic, number)), ctx)?;
            let range = |(number, end)| Some((number, Offset(0), end_in(end)?));
            *unlisted = (0..).zip(&ends).map(range).collect();
            exchange.pause(unlisted.is_some(), now);
            return None;
        };
        ranges.retain(|(_, next, end)| next < end);
        let Some((partition, offset, _)) = ranges.last_mut() else { return Some(false) };
        let from = FetchFrom::offset(*offset);
        let wait = std::time::Duration::ZERO;
        let read =
            Request::Fetch { topic, partition: *partition, from, count_max: STEP_ROWS.get(), wait };
        let (records, next) = match exchange.poll([read], ctx)?.pop() {
            Some(Response::Fetched { records, next, .. }) if next > *offset => (records, next),
            // The topic may have been deleted, so the listing starts again.
            Some(_) | None => {
                *unlisted = None;
                exchange.pause(false, now);
                return None;
            }
        };
        let writes = records.iter().filter_map(|record| {
            let found = record.key().ok()?.filter(|found| found.key.len() <= KEY_BYTES_MAX)?;
            let value = (!found.is_tombstone).then(|| Bytes::copy_from_slice(&found.key));
            Some((leftover_key(&found.key), value))
        });
        commit(writes.collect(), ctx)?;
        *offset = next;
        Some(true)
    }

    fn sweep(&mut self, ctx: &mut TaskContext<'_>) -> Option<()> {
        let leftovers = ctx.scan_paged(rows::LEFTOVER, &[]).take(STEP_ROWS.get());
        let (rows, keys): (_, Vec<_>) = leftovers.map(|(row, key)| ((row, None), key)).unzip();
        let routes = self.routes.current.as_ref();
        let messages = tombstones(keys, &self.definition, routes, ctx.view);
        let step = BulkStep { rows, messages, ..BulkStep::default() };
        if self.write(step, ctx) { Some(()) } else { None }
    }
}

pub(super) fn leftover_key(message_key: &[u8]) -> Bytes {
    [rows::LEFTOVER, &IdHash::of(message_key).0.to_be_bytes()].concat().into()
}

fn commit(rows: Vec<Write>, ctx: &mut TaskContext<'_>) -> Option<()> {
    ctx.write_in_bulk(BulkStep { rows, ..BulkStep::default() }).ok()
}
