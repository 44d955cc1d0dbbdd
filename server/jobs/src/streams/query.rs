//! One-off queries, over the history of topics or the current rows of a table.

use std::collections::{BTreeSet, VecDeque};
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{self, Either};
use sprawl_core::ids::TopicName;
use sprawl_core::streams::{Plan, QueryRun, StateTooLarge};
use sprawl_server_service::{Caller, ServiceError};
use sprawl_sql::{Direction, Query, TableScan};
use tokio::time::{Instant, timeout};

use super::evaluator::{Evaluator, QueryInput};
use super::history::{History, QueryPosition};
use super::slots::interrupted;
use crate::Jobs;

/// The maximum number of rows of a result.
pub const ROWS_MAX: usize = 10_000;
/// The time after which a one-off query fails.
pub(super) const QUERY_TIME_MAX: Duration = Duration::from_secs(30);

/// The result of a one-off query or a table lookup.
#[derive(Debug, Default)]
pub struct QueryRows {
    /// The JSON objects.
    pub rows: Vec<Bytes>,
    /// Whether rows were left out, other than by the query's own LIMIT.
    pub is_truncated: bool,
    /// The number of input rows that could not be decoded or evaluated.
    pub skipped: u64,
    /// The reason why the first of them was skipped.
    pub skipped_reason: Option<String>,
    /// The position that the query reached in each partition.
    pub positions: Vec<QueryPosition>,
    /// The reason why a table or a stream that was read does not follow its input.
    pub stale: Option<String>,
}

/// A one-off query in progress.
struct OneOffQuery<'a> {
    jobs: &'a Jobs,
    caller: &'a Caller,
    evaluator: Evaluator,
    deadline: Instant,
    /// Whether further input cannot change the result.
    is_complete: bool,
    positions: Vec<QueryPosition>,
    stale: Option<String>,
}

impl Jobs {
    /// Runs a query whose sources the caller may read.
    pub(super) async fn run_query(
        &self,
        caller: &Caller,
        query: Query,
    ) -> Result<QueryRows, ServiceError> {
        let slot = self.one_off_slot(caller).await?;
        let Query { plan, order, limit, table, .. } = query;
        let limit = limit.unwrap_or(u64::MAX);
        let topics = topics_in_order(&plan);
        let descending = order.iter().map(|order| *order == Direction::Descending).collect();
        let source = plan.source.topic.clone();
        let run = QueryRun::once(plan, descending, limit.min(ROWS_MAX as u64) as usize);
        let query = OneOffQuery {
            jobs: self,
            caller,
            evaluator: Evaluator::new(self, caller, run, slot),
            deadline: Instant::now() + QUERY_TIME_MAX,
            is_complete: false,
            positions: Vec::new(),
            stale: None,
        };
        let run = query.run(topics, table.map(|scan| (source, scan)));
        let mut result = tokio::select! {
            biased;
            result = timeout(QUERY_TIME_MAX, Box::pin(run)) => {
                let finished = result.map_err(|_| too_slow())?;
                finished?
            }
            () = self.service.shutting_down() => return Err(interrupted()),
        };
        result.is_truncated &= (result.rows.len() as u64) < limit;
        Ok(result)
    }
}

impl OneOffQuery<'_> {
    /// Reads the topics in order, or for the topic in `table` the rows of that table.
    async fn run(
        mut self,
        mut topics: Vec<TopicName>,
        table: Option<(TopicName, TableScan)>,
    ) -> Result<QueryRows, ServiceError> {
        let mut histories = Vec::new();
        topics.retain(|topic| table.as_ref().is_none_or(|(scanned, _)| scanned != topic));
        for topic in &topics {
            histories.push(self.jobs.open_history(topic).await?);
        }
        self.stale = self.jobs.staleness_of_topics(self.caller, &topics).await;
        for (topic, history) in topics.iter().zip(&histories) {
            if self.stale.is_none() && history.is_trimmed() {
                self.stale = self.jobs.staleness_of_trimmed(topic);
            }
        }
        for history in histories {
            self.read_topic(history).await?;
        }
        if let Some((_, scan)) = table {
            self.read_table(scan).await?;
        }
        let too_large = |error: StateTooLarge| ServiceError::Invalid(error.to_string());
        while self.evaluator.slice(|run, env| run.drain(env)).await?.map_err(too_large)? {}
        let positions = self.positions;
        let stale = self.stale;
        let finish = self.evaluator.slice(|run, env| {
            let result = run.finish(env);
            if let Some(error) = run.order_error() {
                let hint = "convert the values with TRY_CAST, or filter them by TYPEOF";
                return Err(ServiceError::Invalid(format!("{error}; {hint}")));
            }
            let skipped = run.skipped();
            let skipped_reason = run.first_error().map(str::to_owned);
            Ok(QueryRows {
                rows: result.rows,
                is_truncated: result.has_more,
                skipped,
                skipped_reason,
                positions,
                stale,
            })
        });
        finish.await?
    }

    async fn read_topic(&mut self, mut history: History) -> Result<(), ServiceError> {
        let jobs = self.jobs;
        let caller = self.caller;
        let deadline = self.deadline;
        let mut positions = history.positions();
        let mut page = None;
        if !self.is_complete {
            page = jobs.read_history(caller, &mut history, deadline).await?;
        }
        // The next page is read while this one is evaluated.
        while let Some(rows) = page.take() {
            positions = history.positions();
            let next = pin!(jobs.read_history(caller, &mut history, deadline));
            let (is_complete, next) = match future::select(next, pin!(self.push(rows))).await {
                Either::Left((page, push)) => (push.await?, Either::Left(future::ready(page))),
                Either::Right((pushed, next)) => (pushed?, Either::Right(next)),
            };
            if !is_complete {
                page = next.await?;
            }
        }
        self.positions.extend(positions);
        Ok(())
    }

    async fn read_table(&mut self, scan: TableScan) -> Result<(), ServiceError> {
        let table = self.jobs.readable_table(self.caller, &scan.name).await?;
        let from = scan.from.as_ref();
        let to = scan.to.as_ref();
        let mut reader = self.jobs.table_reader(self.caller, table, from, to, self.deadline);
        while !self.is_complete
            && let Some(rows) = reader.next_rows(usize::MAX).await?
        {
            self.push(rows.into_iter().map(QueryInput::Row).collect()).await?;
        }
        self.stale = reader.staleness().await.or(self.stale.take());
        self.positions.extend(reader.positions());
        Ok(())
    }

    /// Evaluates rows. Returns whether the result is complete.
    async fn push(&mut self, rows: VecDeque<QueryInput>) -> Result<bool, ServiceError> {
        self.evaluator.push(rows).await?;
        self.is_complete = self.evaluator.slice(|run, env| run.is_complete(env)).await?;
        Ok(self.is_complete)
    }
}

/// Returns the topics of a plan, each once. The right side of a join comes first, as a joined table
/// must.
pub(super) fn topics_in_order(plan: &Plan) -> Vec<TopicName> {
    let mut topics: Vec<TopicName> = plan.sources().map(|source| source.topic.clone()).collect();
    if plan.join.is_some() {
        topics.reverse();
    }
    let mut seen = BTreeSet::new();
    topics.retain(|topic| seen.insert(topic.clone()));
    topics
}

fn too_slow() -> ServiceError {
    let seconds = QUERY_TIME_MAX.as_secs();
    ServiceError::Invalid(format!(
        "the query did not finish within {seconds} s; add a LIMIT, or create a job"
    ))
}
