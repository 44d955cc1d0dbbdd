//! The operators of one plan, with their state.
//!
//! A row is evaluated completely before it changes any state, so a row that fails has no effect
//! besides its entry in the errors topic, and the retraction of the version that it replaces.

mod alike_keys;
mod chaining;
mod changes;
mod clocks;
mod closing;
mod current_rows;
mod deferred;
mod distinct;
mod emission;
mod evaluation;
mod expiry;
mod formats;
mod joins;
mod key_collisions;
mod pairs;
mod rows;
#[cfg(test)]
mod tests;

use std::hash::Hasher;
use std::sync::Arc;

use bytes::Bytes;
pub(crate) use chaining::{Floors, SessionScan};
pub(crate) use clocks::WatermarkHold;
pub(super) use current_rows::Admission;
use serde::{Deserialize, Serialize};

use super::decode::InputMessage;
use super::extensions::Environment;
use super::groups::{Form, Groups};
use super::join::Side;
use super::plan::{JoinKind, Plan, Source};
use super::results::{Counters, Output, RESULT_BYTES_MAX};
use super::state::{Changes, Section, State, StoredRows};
use super::watermark::Watermarks;
use crate::digest::Digest;
use crate::wire;
use crate::zoo::is_planted;

/// The kind of results that a pipeline produces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Each result once, and an update for each changed group without a window.
    Stream,
    /// As a stream, but the newest result of each key stays in the state. A window stays for
    /// `retention` milliseconds of event time.
    Table { retention: i64 },
    /// No row is late, and all groups stay open until the end of the input.
    Batch,
}

/// The keys that a pipeline handles, when several read the same messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Share {
    pub(crate) index: u32,
    pub(crate) count: u32,
}

/// Runs a plan. It holds only the changes of its state, and is lent the stored rows for each call.
#[derive(Debug)]
pub(crate) struct Pipeline {
    plan: Arc<Plan>,
    mode: Mode,
    share: Share,
    /// The size of the largest result that the output accepts.
    pub(crate) result_bytes_max: usize,
    pub(super) admission: Admission,
    /// The wall-clock time, for `state_ttl`.
    now: i64,
    changes: Changes,
    progress: Progress,
    groups: Groups,
    output: Output,
}

/// A pipeline during one call, with its stored rows and its environment.
struct Step<'a> {
    root: &'a Plan,
    /// The branch of `root` that handles the current row, and its number.
    plan: &'a Plan,
    branch: u8,
    is_revised: bool,
    mode: Mode,
    share: Share,
    result_bytes_max: usize,
    now: i64,
    env: &'a Environment<'a>,
    state: State<'a>,
    admission: &'a mut Admission,
    progress: &'a mut Progress,
    groups: &'a mut Groups,
    output: &'a mut Output,
    /// The `_timestamp` of the message, if the call handles one.
    timestamp: Option<i64>,
    /// The watermark before the current row.
    watermark: i64,
    /// Whether this pipeline reports the current row if it is rejected.
    is_own: bool,
}

/// This is a stored form: add no fields.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Progress {
    watermarks: Watermarks,
    counters: Counters,
    /// The number of rows that an interval join has stored, or that a plan over changes has read.
    arrivals: u64,
}

impl Mode {
    pub(super) fn is_table(self) -> bool {
        matches!(self, Self::Table { .. })
    }
}

impl Share {
    pub(crate) const ALL: Self = Self { index: 0, count: 1 };

    /// Whether this pipeline handles a key. The hash is part of the stored state.
    fn owns(self, key: &[u8]) -> bool {
        self.count == 1 || {
            let mut hash = Digest::default();
            hash.write(key);
            (hash.finish() >> 32) % u64::from(self.count) == u64::from(self.index)
        }
    }
}

impl Pipeline {
    /// Creates a pipeline that continues from `rows`.
    pub(crate) fn new(plan: Arc<Plan>, mode: Mode, share: Share, rows: &dyn StoredRows) -> Self {
        let stored = rows.get(&Section::Progress.key(&[]));
        let mut progress: Progress =
            stored.and_then(|row| wire::decode(&row).ok()).unwrap_or_default();
        if is_planted("job-watermark-forgotten") {
            progress.watermarks = Watermarks::default();
        }
        Self {
            groups: Groups::new(Form::of(&plan, mode)),
            plan,
            mode,
            share,
            result_bytes_max: RESULT_BYTES_MAX,
            admission: Admission::Open,
            now: 0,
            changes: Changes::default(),
            progress,
            output: Output::default(),
        }
    }

    /// Whether [`Self::new`] cannot decode the stored watermarks and counters.
    pub(crate) fn has_damaged_progress(rows: &dyn StoredRows) -> bool {
        let stored = rows.get(&Section::Progress.key(&[]));
        stored.is_some_and(|row| wire::decode::<Progress>(&row).is_err())
    }

    pub(crate) fn counters(&self) -> Counters {
        self.progress.counters
    }

    pub(crate) fn watermark(&self) -> Option<i64> {
        self.progress.watermarks.current()
    }

    /// Sets the wall-clock time, in milliseconds, by which keys expire.
    pub(crate) fn set_clock(&mut self, now: i64) {
        self.now = now;
    }

    /// Handles a message. Does nothing and returns `false` if its schema is unknown and `may_wait`
    /// is set, or if [`Self::close_one`] has to finish an expiry or a join first.
    pub(crate) fn push(
        &mut self,
        input: &InputMessage,
        may_wait: bool,
        rows: &dyn StoredRows,
        env: &Environment<'_>,
    ) -> bool {
        self.step(rows, env).push(input, may_wait)
    }

    /// Does one unit of the work that needs no input: joins a row again, expires a key, or closes a
    /// window. Returns whether anything was due.
    pub(crate) fn close_one(&mut self, rows: &dyn StoredRows, env: &Environment<'_>) -> bool {
        let mut step = self.step(rows, env);
        // Pairs come before other refreshes, which pass over a row for as long as it is wide.
        step.resume_one()
            || step.refresh_one_pair()
            || step.refresh_one()
            || step.expire_one()
            || step.close_one()
    }

    /// Handles one match of a row that has too many for one call. Returns whether there was one.
    pub(super) fn resume_one(&mut self, rows: &dyn StoredRows, env: &Environment<'_>) -> bool {
        self.plan.join.is_some() && self.step(rows, env).resume_one()
    }

    /// Computes the result of a table's first group from this key on, and emits it if it differs.
    /// Returns the key at which to continue; `None` if there is no such group.
    pub(crate) fn project_group(
        &mut self,
        from: &[u8],
        rows: &dyn StoredRows,
        env: &Environment<'_>,
    ) -> Option<Vec<u8>> {
        self.step(rows, env).project_group(from)
    }

    /// Writes the changed groups to the state. Each that has no window emits its new value.
    pub(crate) fn flush(&mut self, rows: &dyn StoredRows, env: &Environment<'_>) {
        let mut step = self.step(rows, env);
        if step.is_revised && step.mode.is_table() {
            step.ensure_global_group();
        }
        step.flush();
    }

    /// Evaluates one of the current rows that a one-off query has kept. Returns whether there was
    /// one.
    pub(super) fn release_one(&mut self, rows: &dyn StoredRows, env: &Environment<'_>) -> bool {
        self.resume_one(rows, env) || self.step(rows, env).release_one()
    }

    /// Ends the input of a one-off query, so that everything is due.
    pub(super) fn end_input(&mut self, rows: &dyn StoredRows, env: &Environment<'_>) {
        self.progress.watermarks.raise(i64::MAX);
        self.step(rows, env).ensure_global_group();
    }

    /// The number of changed rows and results since they were last taken, and their approximate
    /// size.
    pub(crate) fn pending_size(&self) -> (usize, usize) {
        let state = self.changes.size();
        let groups = self.groups.change_size();
        (state.0 + groups.0 + self.output.len(), state.1 + groups.1 + self.output.bytes)
    }

    /// Takes the results and the rejected rows. It follows a flush.
    pub(crate) fn take_output(&mut self) -> Output {
        if self.mode != Mode::Batch && self.plan.is_revised && !self.plan.key.is_empty() {
            let keys = self.output.results.iter_mut().filter_map(|row| row.key.as_deref_mut());
            keys.for_each(super::encode::quote_null_text);
        }
        std::mem::take(&mut self.output)
    }

    /// Takes the changed rows, with the watermarks and counters. `None` deletes a row. The caller
    /// stores them before the next call, or drops the pipeline.
    pub(crate) fn take_changes(&mut self) -> Vec<(Bytes, Option<Bytes>)> {
        let progress = Bytes::from(wire::encode(&self.progress));
        self.changes.set(Section::Progress.key(&[]).into(), Some(progress));
        self.changes.take()
    }

    fn step<'a>(&'a mut self, rows: &'a dyn StoredRows, env: &'a Environment<'a>) -> Step<'a> {
        Step {
            root: &self.plan,
            plan: &self.plan,
            branch: 0,
            is_revised: self.plan.is_revised,
            mode: self.mode,
            share: self.share,
            result_bytes_max: self.result_bytes_max,
            now: self.now,
            env,
            state: State::new(rows, &mut self.changes, env),
            admission: &mut self.admission,
            watermark: self.progress.watermarks.current().unwrap_or(i64::MIN),
            progress: &mut self.progress,
            groups: &mut self.groups,
            output: &mut self.output,
            timestamp: None,
            is_own: true,
        }
    }
}

/// The sources whose event times make the watermark.
fn timed_sources(plan: &Plan) -> impl Iterator<Item = (Side, &Source)> {
    let interval = plan.join.as_ref().filter(|join| join.kind != JoinKind::Table);
    let left =
        (interval.is_some() || plan.window().is_some()).then_some((Side::Left, &plan.source));
    left.into_iter().chain(interval.map(|join| (Side::Right, &join.source)))
}
