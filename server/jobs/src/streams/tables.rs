//! Reads of a table's current rows from the tasks of its job.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use futures_util::future;
use sprawl_core::cluster::access::Action;
use sprawl_core::ids::{Offset, TopicName};
use sprawl_core::streams::{DataType, QUERY_BYTES_MAX, Value, row_message, sort_key};
use sprawl_core::tasks::jobs::{InputProgress, JobReply, JobRequest, Staleness};
use sprawl_server_service::authorization::Need;
use sprawl_server_service::groups::commands::{CHANGE_WAIT, bad_reply};
use sprawl_server_service::messages::fetch::MESSAGES_MAX;
use sprawl_server_service::{Caller, ServiceError};
use tokio::time::Instant;

use super::history::QueryPosition;
use super::job::JobEntry;
use super::query::{QueryRows, ROWS_MAX};
use crate::Jobs;

/// The maximum size of a bound on a key.
const BOUND_BYTES_MAX: usize = 4 << 10;
/// A byte that sorts after the start of every value in a key.
const AFTER_ALL_VALUES: u8 = 0xFF;

/// A bound on the first key column, as a client wrote it.
#[derive(Clone, Debug)]
pub struct KeyBound {
    /// The key, as the client wrote it.
    pub text: String,
    /// The value of the text, if it is JSON.
    pub json: Option<Value>,
}

impl KeyBound {
    /// Returns the JSON scalar, or else the text.
    fn as_json(&self) -> Value {
        let scalar = self.json.clone().filter(|_| !self.is_container());
        scalar.unwrap_or_else(|| Value::Text(self.text.clone()))
    }

    /// Returns the text, without the quotes if it is a JSON string.
    fn as_text(&self) -> Value {
        if self.is_ambiguous() { Value::Text(self.text.clone()) } else { self.as_json() }
    }

    /// Returns whether this is an object or an array, as the message key of a row can be.
    fn is_container(&self) -> bool {
        matches!(self.json, Some(Value::Json(_)))
    }

    /// Returns whether this may be a text or another value, like `7` or `true`.
    fn is_ambiguous(&self) -> bool {
        self.json.as_ref().is_some_and(|json| !matches!(json, Value::Text(_) | Value::Json(_)))
    }
}

/// A scan of a table in the order of its keys. Each task has a part of the keys.
pub(super) struct TableReader<'a> {
    jobs: &'a Jobs,
    caller: &'a Caller,
    table: JobEntry,
    before: Vec<u8>,
    deadline: Instant,
    tasks: Vec<TaskScan>,
    /// The lowest offset in each partition that a page has reflected.
    positions: BTreeMap<(TopicName, u32), Offset>,
}

struct TaskScan {
    rows: VecDeque<(Vec<u8>, Bytes)>,
    /// The key at which the next page starts; `None` after the last page.
    next: Option<Vec<u8>>,
    stale: Option<Staleness>,
}

impl Jobs {
    /// Returns the first `limit` rows of a table whose first key column is within the bounds.
    pub async fn table_rows(
        &self,
        caller: &Caller,
        name: &str,
        (from, to): (Option<KeyBound>, Option<KeyBound>),
        limit: usize,
    ) -> Result<QueryRows, ServiceError> {
        if !(1..=ROWS_MAX).contains(&limit) {
            let reason = format!("{limit} is not from 1 to {ROWS_MAX}");
            return Err(ServiceError::invalid("limit", reason));
        }
        if [&from, &to].into_iter().flatten().any(|bound| bound.text.len() > BOUND_BYTES_MAX) {
            return Err(ServiceError::Invalid(format!("a key may have {BOUND_BYTES_MAX} bytes")));
        }
        let table = self.readable_table(caller, name).await?;
        // A lookup is rejected while its quota is used up, as a fetch is.
        self.service.quotas().fetch_allowance(caller, &table.definition.output, 1)?;
        let plan = &table.definition.plan;
        let has_message_keys = plan.key.is_empty() && plan.aggregation.is_none();
        let key_type = sprawl_sql::key_type(plan);
        let is_text = has_message_keys || key_type == DataType::Text;
        let value = |bound: &KeyBound| {
            if key_type == DataType::Json && bound.is_container() {
                return Value::Json(bound.text.clone());
            }
            let value = if is_text { bound.as_text() } else { bound.as_json() };
            let written = match value {
                _ if !plan.is_revised => return value,
                // The text has all digits of a number.
                Value::Float(_) => bound.text.trim().to_owned(),
                _ => value.to_json(),
            };
            Value::read(&written, key_type).unwrap_or(value)
        };
        let is_ambiguous = !is_text
            && key_type == DataType::Any
            && [&from, &to].into_iter().flatten().any(KeyBound::is_ambiguous);
        let mut lowest = from.as_ref().map(value);
        let mut highest = to.as_ref().map(value);
        let deadline = Instant::now() + CHANGE_WAIT;
        if is_ambiguous {
            // Only the stored keys show whether `1001` means a number. Text sorts after numbers.
            let end = highest.clone().unwrap_or(Value::Text(String::new()));
            let mut probe =
                self.table_reader(caller, table.clone(), lowest.as_ref(), Some(&end), deadline);
            if !probe.has_rows().await? {
                lowest = from.as_ref().map(KeyBound::as_text);
                highest = to.as_ref().map(KeyBound::as_text);
            }
        }
        let mut reader =
            self.table_reader(caller, table, lowest.as_ref(), highest.as_ref(), deadline);
        let mut result = QueryRows::default();
        let mut bytes = 0;
        // One more row than the limit shows whether the range continues.
        while !result.is_truncated
            && let Some(rows) = reader.next_rows(limit + 1 - result.rows.len()).await?
        {
            for packed in rows {
                let (row, _) = row_message(packed);
                bytes += row.len();
                result.is_truncated = result.rows.len() == limit || bytes > QUERY_BYTES_MAX;
                result.rows.extend((!result.is_truncated).then_some(row));
            }
        }
        let stale = reader.staleness().await;
        Ok(QueryRows { stale, positions: reader.positions(), ..result })
    }

    /// Finds a table that the caller may read.
    pub(super) async fn readable_table(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<JobEntry, ServiceError> {
        let view = self.service.await_view(|view| JobEntry::find(view, name).is_some()).await;
        match self.authorized_job(caller, &view, name, |t| Need::Topics(Action::Consume, t))? {
            Some(job) if job.definition.is_table => Ok(job),
            Some(job) => Err(ServiceError::NotFound(format!(
                "table '{name}' does not exist: that job is a stream; read the topic '{}'",
                job.definition.output
            ))),
            None => Err(ServiceError::NotFound(format!("table '{name}' does not exist"))),
        }
    }

    /// Starts a scan of the rows whose first key column is within the inclusive bounds.
    pub(super) fn table_reader<'a>(
        &'a self,
        caller: &'a Caller,
        table: JobEntry,
        from: Option<&Value>,
        to: Option<&Value>,
        deadline: Instant,
    ) -> TableReader<'a> {
        let key = |bound: Option<&Value>| sort_key(bound.map_or(&[], std::slice::from_ref));
        let from = key(from);
        let mut before = key(to);
        before.push(AFTER_ALL_VALUES);
        let next = Some(from).filter(|from| *from < before);
        let task = |_| TaskScan { rows: VecDeque::new(), next: next.clone(), stale: None };
        TableReader {
            jobs: self,
            caller,
            tasks: (0..table.parallelism).map(task).collect(),
            table,
            before,
            deadline,
            positions: BTreeMap::new(),
        }
    }
}

impl TableReader<'_> {
    /// Returns up to `count_max` further packed rows, or `None` after the last.
    pub(super) async fn next_rows(
        &mut self,
        count_max: usize,
    ) -> Result<Option<Vec<Bytes>>, ServiceError> {
        if self.tasks.iter().all(|task| task.rows.is_empty() && task.next.is_none()) {
            return Ok(None);
        }
        let jobs = self.jobs;
        let caller = self.caller;
        let topic = &self.table.definition.output;
        let allowance = || {
            let allowed = jobs
                .service
                .access()
                .authorize(caller, Need::Topics(Action::Consume, topic.as_str()));
            let count_max = count_max.min(MESSAGES_MAX);
            future::ready(
                allowed
                    .and_then(|()| jobs.service.quotas().fetch_allowance(caller, topic, count_max)),
            )
        };
        let count_max = jobs.retry_read(topic, Some(self.deadline), allowance).await?;
        // A page has no rows if HAVING leaves out all of its groups.
        while self.tasks.iter().any(TaskScan::needs_page) {
            self.fill(count_max.max(1)).await?;
        }
        let mut rows = Vec::new();
        while rows.len() < count_max && !self.tasks.iter().any(TaskScan::needs_page) {
            let buffers = self.tasks.iter_mut().map(|task| &mut task.rows);
            let first = buffers.filter(|rows| !rows.is_empty()).min_by(|a, b| a[0].0.cmp(&b[0].0));
            let Some((_, row)) = first.and_then(VecDeque::pop_front) else { break };
            rows.push(row);
        }
        let bytes = rows.iter().map(|row| row.len() as u64).sum();
        jobs.service.quotas().charge_rows(
            caller,
            &self.table.definition.output,
            rows.len() as u64,
            bytes,
        );
        Ok(Some(rows).filter(|rows| !rows.is_empty()))
    }

    /// Returns whether a row is left, without taking it.
    async fn has_rows(&mut self) -> Result<bool, ServiceError> {
        while self.tasks.iter().any(TaskScan::needs_page) {
            self.fill(1).await?;
        }
        Ok(self.tasks.iter().any(|task| !task.rows.is_empty()))
    }

    /// Says why the table does not follow its input, if it does not.
    pub(super) async fn staleness(&self) -> Option<String> {
        let cause = self.tasks.iter().find_map(|task| task.stale).map(|cause| cause.to_string());
        self.jobs.staleness(self.caller, &self.table, cause).await
    }

    /// Returns the positions in the table's sources that all rows so far reflect.
    pub(super) fn positions(self) -> Vec<QueryPosition> {
        let position = |((topic, partition), offset)| QueryPosition { topic, partition, offset };
        self.positions.into_iter().map(position).collect()
    }

    /// Reads a page from each task that has more rows, but none in its buffer.
    async fn fill(&mut self, count_max: usize) -> Result<(), ServiceError> {
        let jobs = self.jobs;
        let table = &self.table;
        let before = &self.before;
        let deadline = self.deadline.min(Instant::now() + CHANGE_WAIT);
        let mut reads = Vec::new();
        for (number, task) in (0..).zip(&mut self.tasks).filter(|(_, task)| task.needs_page()) {
            let request = JobRequest::Scan {
                from: task.next.take().unwrap_or_default(),
                before: before.clone(),
                count_max: count_max as u32,
            };
            reads.push(async move {
                task.accept(jobs.call_job_task(table, number, &request, deadline).await?)
            });
        }
        for input in future::try_join_all(reads).await?.into_iter().flatten() {
            let known = self.positions.entry((input.topic, input.partition));
            let known = known.or_insert(input.offset);
            *known = input.offset.min(*known);
        }
        Ok(())
    }
}

impl TaskScan {
    fn needs_page(&self) -> bool {
        self.rows.is_empty() && self.next.is_some()
    }

    /// Buffers a page, and returns the inputs that it reflects.
    fn accept(&mut self, reply: JobReply) -> Result<Vec<InputProgress>, ServiceError> {
        let JobReply::Page { rows, next, inputs, stale } = reply else { return Err(bad_reply()) };
        *self = Self { rows: rows.into(), next, stale: stale.or(self.stale) };
        Ok(inputs)
    }
}
