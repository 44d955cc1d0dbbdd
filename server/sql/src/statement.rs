//! The result of compiling a statement.

use std::time::Duration;

use sprawl_core::ids::TopicName;
use sprawl_core::streams::{Plan, Value};

/// A checked and planned statement. Names of jobs are valid, but may be unknown or taken.
#[derive(Clone, Debug, PartialEq)]
pub enum Statement {
    /// `CREATE STREAM` or `CREATE TABLE`.
    Create(Box<CreateJob>),
    /// A one-off or live `SELECT`.
    Select(Box<Query>),
    /// `EXPLAIN` of a `CREATE` or a `SELECT`, which is never another statement.
    Explain(Box<Statement>),
    /// `SHOW`.
    Show(Listing),
    /// `DESCRIBE name`.
    Describe(String),
    /// `PAUSE JOB name`.
    Pause(String),
    /// `RESUME JOB name`.
    Resume(String),
    /// `DROP STREAM`, `DROP TABLE` or `DROP JOB`.
    Drop {
        /// The name of the job.
        name: String,
        /// The kind that the job must have; `None` for `DROP JOB`.
        kind: Option<JobKind>,
        /// Whether a missing job is not an error.
        if_exists: bool,
    },
    /// `CREATE OR REPLACE STREAM` or `TABLE`.
    Replace(Box<CreateJob>),
}

/// The subject of `SHOW`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listing {
    /// All jobs.
    Jobs,
    /// The jobs that are streams.
    Streams,
    /// The jobs that are tables.
    Tables,
    /// The custom functions.
    Functions,
}

/// The kind of a job's output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobKind {
    /// A sequence of rows.
    Stream,
    /// The newest row of each key, in a compacted topic.
    Table,
}

/// A job to create.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateJob {
    /// The name of the job.
    pub name: String,
    /// The kind of the job.
    pub kind: JobKind,
    /// Whether an existing job of this name is not an error.
    pub if_not_exists: bool,
    /// The plan, which holds the options `key`, `grace`, `state_ttl` and `format`.
    pub plan: Plan,
    /// The other options.
    pub options: JobOptions,
    /// The plan in words.
    pub explanation: String,
}

/// The options of a job, with their defaults filled in. Its two topics differ from each other and
/// from its sources, and neither is a system topic, except for an errors topic below `_dead`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobOptions {
    /// The output topic. The default is the job's name.
    pub topic: TopicName,
    /// The topic of late, undecodable and failed rows. The default is `NAME.errors`.
    pub errors_topic: TopicName,
    /// The number of partitions of a new output topic, if the statement gives one.
    pub partitions: Option<u32>,
    /// The number of tasks: 1 by default, and at most `PARALLELISM_MAX`.
    pub parallelism: u32,
    /// The first messages to read. The default is the earliest.
    pub start: Start,
    /// The time without messages after which a partition no longer holds back the watermark: 10
    /// seconds by default, and positive.
    pub idle_timeout: Duration,
    /// The event time for which a table keeps a closed window: by default, all time.
    pub retention: Duration,
    /// The limit of each task's state in bytes: at least 1 KiB, and by default and at most
    /// `LARGE_STATE_BYTES_MAX`.
    pub state_limit: u64,
    /// Whether a replacement may rebuild the state although some of its input was removed.
    pub accepts_data_loss: bool,
}

/// The position at which a job starts to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// The first retained message.
    Earliest,
    /// The first message after the job's creation.
    Latest,
}

/// A query whose rows go to the client.
#[derive(Clone, Debug, PartialEq)]
pub struct Query {
    /// The plan. Its `key` holds the ORDER BY expressions.
    pub plan: Plan,
    /// The direction of each expression of the plan's `key`. A live query has none.
    pub order: Vec<Direction>,
    /// The maximum number of rows. A live query ends after them.
    pub limit: Option<u64>,
    /// Whether the statement ends with `EMIT CHANGES`.
    pub is_live: bool,
    /// Present if the query is one-off and FROM names a table: its first source is then the table's
    /// current rows, and not the history of the table's topic.
    pub table: Option<TableScan>,
    /// The plan in words.
    pub explanation: String,
}

/// The direction of an ORDER BY expression. NULL is the largest value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Smallest first.
    Ascending,
    /// Largest first.
    Descending,
}

/// The rows of a table that a query needs. The plan still applies the whole WHERE condition.
#[derive(Clone, Debug, PartialEq)]
pub struct TableScan {
    /// The name of the table's job.
    pub name: String,
    /// The inclusive lower bound on the first key column. It may be above `to`.
    pub from: Option<Value>,
    /// The inclusive upper bound on the first key column.
    pub to: Option<Value>,
}

impl Statement {
    /// The plan of a `CREATE` or a `SELECT`, also under `EXPLAIN`, and its description in words.
    #[must_use]
    pub fn plan(&self) -> Option<(&Plan, &str)> {
        match self {
            Self::Create(job) | Self::Replace(job) => Some((&job.plan, &job.explanation)),
            Self::Select(query) => Some((&query.plan, &query.explanation)),
            Self::Explain(statement) => statement.plan(),
            Self::Show(_)
            | Self::Describe(_)
            | Self::Pause(_)
            | Self::Resume(_)
            | Self::Drop { .. } => None,
        }
    }
}
