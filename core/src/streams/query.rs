//! Queries that run in memory for a waiting client: once over a topic's history, or live.

use std::cmp::Ordering;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::decode::InputMessage;
use super::document::row_message;
use super::extensions::Environment;
use super::family::{are_mixed, mixed_error};
use super::memory_rows::MemoryRows;
use super::pipeline::{Admission, Mode, Pipeline, Share};
use super::plan::Plan;
use super::results::ResultRow;
use super::value::Value;
use crate::broker::log::Message;
use crate::ids::{Offset, TopicName};
use crate::small_limits::Limit;
use crate::time::WallTime;

/// The maximum size of a query's groups and joined rows, in bytes.
const QUERY_STATE_BYTES_MAX: usize = 64 << 20;
/// The maximum size of the rows that a one-off query returns, in bytes.
pub const QUERY_BYTES_MAX: usize = 16 << 20;
/// The number of changed rows, and their bytes, at which they are collected.
const PENDING_MAX: (usize, usize) = (4_096, 4 << 20);
/// The fuel after which [`QueryRun::drain`] returns.
const DRAIN_FUEL_MAX: Limit<u64> = Limit::new(4_000_000, "query-drain-fuel", &[1, 100]);

/// The error of a query whose state exceeds `QUERY_STATE_BYTES_MAX`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the query needs more than {} MiB for its groups, joins and rows; narrow it, or create a \
     job",
    QUERY_STATE_BYTES_MAX >> 20
)]
pub struct StateTooLarge;

/// The outcome of a one-off query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryResult {
    /// The JSON objects.
    pub rows: Vec<Bytes>,
    /// Whether there are more rows than the limit or [`QUERY_BYTES_MAX`] allows.
    pub has_more: bool,
}

/// A running query. The caller pushes the messages of each partition in order, and those of a
/// joined table first.
#[derive(Debug)]
pub struct QueryRun {
    branches: Vec<Branch>,
    topic: TopicName,
    order: Order,
    limit: usize,
    rows: Vec<ResultRow>,
    bytes: usize,
    /// The first row that was cut off. No later one is kept, so that `rows` has no gap.
    first_cut: Option<ResultRow>,
    first_error: Option<String>,
}

/// One `SELECT` of a query.
#[derive(Debug)]
struct Branch {
    pipeline: Pipeline,
    state: MemoryRows,
    /// Whether the results of some input rows are also results of the whole input.
    is_row_wise: bool,
}

/// The order of a query's rows. NULL is the largest value.
#[derive(Debug)]
struct Order {
    /// For each expression of the plan's key, whether the order is descending.
    descending: Vec<bool>,
    /// Set once the order of two rows has depended on values of different types.
    error: OnceLock<String>,
}

impl QueryRun {
    /// Starts a one-off query that keeps the first `limit` rows in the order of the plan's key.
    #[must_use]
    pub fn once(plan: Plan, descending: Vec<bool>, limit: usize) -> Self {
        Self::new(plan, Mode::Batch, descending, limit)
    }

    /// Starts a live query. Call [`Self::set_partitions`] for each source.
    #[must_use]
    pub fn live(plan: Plan) -> Self {
        Self::new(plan, Mode::Stream, Vec::new(), usize::MAX)
    }

    /// Sets the number of partitions of a source's topic.
    pub fn set_partitions(&mut self, topic: &TopicName, count: u32) {
        self.branches.iter_mut().for_each(|one| one.pipeline.set_partitions(topic, count));
    }

    /// Sets whether a partition of a live query is idle, and so does not hold back the watermark.
    pub fn set_idle(&mut self, topic: &TopicName, partition: u32, is_idle: bool) {
        self.branches.iter_mut().for_each(|one| one.pipeline.set_idle(topic, partition, is_idle));
    }

    /// Handles a message.
    ///
    /// # Errors
    ///
    /// [`StateTooLarge`], after which the query must end.
    pub fn push(
        &mut self,
        input: &InputMessage,
        env: &Environment<'_>,
    ) -> Result<(), StateTooLarge> {
        // A pipeline takes no input while it joins an earlier row.
        let resume = |one: &mut Branch| one.pipeline.resume_one(&one.state, env);
        while self.branches.iter_mut().any(|one| one.repeat(resume)) {
            self.collect(env);
            self.check_size()?;
        }
        for Branch { pipeline, state, .. } in &mut self.branches {
            pipeline.push(input, false, state, env);
        }
        if self.branches.iter().any(Branch::is_collection_due) {
            self.collect(env);
        }
        self.check_size()
    }

    /// Handles a packed row of a table that is the plan's first source.
    ///
    /// # Errors
    ///
    /// As for [`Self::push`].
    pub fn push_row(&mut self, row: Bytes, env: &Environment<'_>) -> Result<(), StateTooLarge> {
        let (payload, headers) = row_message(row);
        let message = Message { payload: Some(payload), headers, ..Message::default() };
        let topic = self.topic.clone();
        self.push(
            &InputMessage { topic, partition: 0, offset: Offset(0), stored: WallTime(0), message },
            env,
        )
    }

    /// Whether further messages cannot change the result of a one-off query.
    pub fn is_complete(&mut self, env: &Environment<'_>) -> bool {
        self.collect(env);
        let is_full = self.rows.len() > self.limit || self.first_cut.is_some();
        self.order.descending.is_empty() && is_full || self.order_error().is_some()
    }

    /// Returns the next rows of a live query; call it until there are none. No message with a
    /// timestamp before `quiet_until` is expected in an idle partition.
    pub fn poll(&mut self, quiet_until: WallTime, env: &Environment<'_>) -> Vec<Bytes> {
        for Branch { pipeline, state, .. } in &mut self.branches {
            pipeline.tick(i64::try_from(quiet_until.0).unwrap_or(0), state);
        }
        self.collect(env);
        while self.rows.is_empty() && self.close_some(env) {}
        self.bytes = 0;
        std::mem::take(&mut self.rows).into_iter().filter_map(|row| row.json).collect()
    }

    /// Evaluates some of the current rows of a one-off query over changes, after its last message.
    /// Returns whether to call it again before [`Self::finish`].
    ///
    /// # Errors
    ///
    /// As for [`Self::push`].
    pub fn drain(&mut self, env: &Environment<'_>) -> Result<bool, StateTooLarge> {
        let has_more = self.release_some(env);
        self.check_size().map(|()| has_more)
    }

    /// Ends the input of a one-off query. It has no rows if there is an [`Self::order_error`].
    pub fn finish(&mut self, env: &Environment<'_>) -> QueryResult {
        while self.release_some(env) {}
        self.branches.iter_mut().for_each(|one| one.pipeline.end_input(&one.state, env));
        while !self.is_complete(env) && self.close_some(env) {}
        self.cut();
        if self.order_error().is_some() {
            self.rows.clear();
        }
        let rows = std::mem::take(&mut self.rows).into_iter().filter_map(|row| row.json).collect();
        let is_partial =
            self.branches.iter().any(|one| one.pipeline.admission == Admission::Overflowed);
        QueryResult { rows, has_more: is_partial || self.first_cut.is_some() }
    }

    /// The number of rows that were late, or could not be decoded or evaluated.
    #[must_use]
    pub fn skipped(&self) -> u64 {
        let counters = self.branches.iter().map(|branch| branch.pipeline.counters());
        counters.map(|counters| counters.rows_late + counters.rows_failed).sum()
    }

    /// The reason why the first of those rows was skipped.
    #[must_use]
    pub fn first_error(&self) -> Option<&str> {
        self.first_error.as_deref()
    }

    /// The reason why the rows of a one-off query cannot be sorted, which fails the query.
    #[must_use]
    pub fn order_error(&self) -> Option<&str> {
        self.order.error.get().map(String::as_str)
    }

    /// The size of the query's state and of the results that it holds, in bytes.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        self.branches.iter().map(|one| one.state.bytes()).sum::<usize>() + self.bytes
    }

    /// The pipeline of each `SELECT`, and whether it has open windows.
    pub(crate) fn pipelines(&mut self) -> impl Iterator<Item = (&mut Pipeline, bool)> {
        self.branches.iter_mut().map(|Branch { pipeline, state, .. }| {
            let has_open_windows = pipeline.has_open_windows(&*state);
            (pipeline, has_open_windows)
        })
    }

    fn new(plan: Plan, mode: Mode, descending: Vec<bool>, limit: usize) -> Self {
        let branch = |plan: &Plan| {
            let state = MemoryRows::default();
            let first = Plan { union_all: Vec::new(), ..plan.clone() };
            let pipeline = Pipeline::new(Arc::new(first), mode, Share::ALL, &state);
            let is_row_wise = plan.aggregation.is_none() && plan.key.is_empty();
            Branch { pipeline, state, is_row_wise }
        };
        let branches = plan.branches().map(branch).collect();
        let order = Order { descending, error: OnceLock::new() };
        let topic = plan.source.topic;
        let (rows, bytes, first_cut, first_error) = Default::default();
        Self { branches, topic, order, limit, rows, bytes, first_cut, first_error }
    }

    fn check_size(&mut self) -> Result<(), StateTooLarge> {
        let unread = if self.limit == usize::MAX { self.bytes } else { 0 };
        let bytes = self.branches.iter().map(|one| one.state.bytes()).sum::<usize>() + unread;
        // A look at a large table gets some of its rows instead of an error.
        if bytes > QUERY_STATE_BYTES_MAX / 4 * 3 {
            for Branch { pipeline, is_row_wise, .. } in &mut self.branches {
                if *is_row_wise && pipeline.admission == Admission::Open {
                    pipeline.admission = Admission::Closed;
                }
            }
        }
        if bytes > QUERY_STATE_BYTES_MAX { Err(StateTooLarge) } else { Ok(()) }
    }

    /// Evaluates a bounded number of current rows. Returns whether more may matter.
    fn release_some(&mut self, env: &Environment<'_>) -> bool {
        let fuel_max = env.fuel().saturating_add(DRAIN_FUEL_MAX.get());
        let release =
            |one: &mut Branch| env.fuel() < fuel_max && one.pipeline.release_one(&one.state, env);
        self.branches.iter_mut().any(|one| one.repeat(release)) && !self.is_complete(env)
    }

    /// Closes a bounded number of windows. Returns whether any was due.
    fn close_some(&mut self, env: &Environment<'_>) -> bool {
        let close = |one: &mut Branch| one.pipeline.close_one(&one.state, env);
        let was_due = self.branches.iter_mut().any(|one| one.repeat(close));
        self.collect(env);
        was_due
    }

    fn collect(&mut self, env: &Environment<'_>) {
        let mut results = Vec::new();
        for Branch { pipeline, state, .. } in &mut self.branches {
            pipeline.flush(state, env);
            let output = pipeline.take_output();
            state.apply(pipeline.take_changes());
            let error = output.rejected.into_iter().next().map(|row| row.error);
            self.first_error = self.first_error.take().or(error);
            results.extend(output.results);
        }
        for row in results {
            let cut = self.first_cut.as_ref();
            if cut.is_none_or(|cut| self.order.compare(&row, cut) == Ordering::Less) {
                self.bytes += row.bytes();
                self.rows.push(row);
            }
        }
        let is_large = self.rows.len() / 2 > self.limit || self.bytes / 2 > QUERY_BYTES_MAX;
        if is_large && self.limit < usize::MAX {
            self.cut();
        }
    }

    /// Keeps the first rows that fit the limits.
    fn cut(&mut self) {
        self.rows.sort_by(|left, right| self.order.compare(left, right));
        self.bytes = 0;
        let fitting = self.rows.iter().take(self.limit).take_while(|row| {
            self.bytes += row.bytes();
            self.bytes <= QUERY_BYTES_MAX
        });
        let count = fitting.count();
        self.first_cut = self.rows.drain(count..).next().or(self.first_cut.take());
    }
}

impl Branch {
    fn is_collection_due(&self) -> bool {
        let (rows, bytes) = self.pipeline.pending_size();
        rows >= PENDING_MAX.0 || bytes >= PENDING_MAX.1
    }

    /// Does units of work until a collection is due. Returns whether there was any.
    fn repeat(&mut self, work: impl Fn(&mut Self) -> bool) -> bool {
        let had_work = work(self);
        while had_work && !self.is_collection_due() && work(self) {}
        had_work
    }
}

impl Order {
    fn compare(&self, left: &ResultRow, right: &ResultRow) -> Ordering {
        let keys = left.key.iter().flatten().zip(right.key.iter().flatten());
        let is_last = |value: &Value| *value == Value::Null;
        let mut orders = keys.zip(&self.descending).map(|((left, right), &is_descending)| {
            if are_mixed(left, right) {
                self.error.get_or_init(|| mixed_error("ORDER BY", left, right).to_string());
            }
            let order = is_last(left).cmp(&is_last(right)).then_with(|| left.total_cmp(right));
            if is_descending { order.reverse() } else { order }
        });
        orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
    }
}
