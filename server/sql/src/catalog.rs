//! The names that a statement can use.

use sprawl_core::ids::TopicName;
use sprawl_core::streams::{Plan, RowType};

/// The topics, jobs and custom functions of a cluster.
pub trait Catalog {
    /// Describes a topic; `None` if it does not exist.
    fn topic(&self, name: &TopicName) -> Option<TopicEntry>;

    /// Returns the columns of a topic; `None` if they are not known.
    fn columns(&self, _topic: &TopicName) -> Option<RowType> {
        None
    }

    /// Returns the `sql_type` of the table's column that a column of a topic is a copy of.
    fn source_type(&self, _topic: &TopicName, _column: &str) -> Option<String> {
        None
    }

    /// Returns the unit of the value at a path in a topic's payloads, if it is a number that stands
    /// for a time.
    fn time_count(&self, _topic: &TopicName, _path: &[Step<'_>]) -> Option<TimeCount> {
        None
    }

    /// Returns the id of the schema that has a topic's columns, if it is Avro or Protobuf.
    fn reader_schema(&self, _topic: &TopicName) -> Option<u32> {
        None
    }

    /// Describes a job; `None` if it does not exist.
    fn job(&self, name: &str) -> Option<JobEntry>;

    /// Whether a message of a topic replaces or deletes the row of its key, if the topic's writer
    /// decides that. Otherwise it does if the topic is compacted.
    fn has_changes(&self, _topic: &TopicName) -> Option<bool> {
        None
    }

    /// Returns the number of parameters of the custom function with exactly this name.
    fn function_arity(&self, name: &str) -> Option<usize>;

    /// Lists the topics and jobs that an error may suggest: only those that the client may see.
    fn source_names(&self) -> Vec<String>;

    /// Lists the custom functions that an error may suggest.
    fn function_names(&self) -> Vec<String>;
}

/// A step of the path to a nested value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step<'a> {
    /// A field of a record, or a value of a map.
    Member(&'a str),
    /// An item of an array.
    Item,
}

/// The meaning of a number that stands for a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeCount {
    /// Days since 1970.
    Date,
    /// A count since the start of 1970.
    Timestamp {
        /// The units in a millisecond, which is a power of ten.
        per_milli: u32,
    },
    /// A count since midnight.
    TimeOfDay {
        /// As for a timestamp.
        per_milli: u32,
    },
    /// A length of time.
    Duration {
        /// As for a timestamp.
        per_milli: u32,
    },
}

impl TimeCount {
    /// The unit that SQL gives any number that is used as a time.
    pub const MILLISECONDS: Self = Self::Timestamp { per_milli: 1 };
}

/// The properties of a topic that affect a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicEntry {
    /// Whether the topic keeps only the newest message of each key.
    pub is_compacted: bool,
}

/// The properties of a job that affect a query of its output.
#[derive(Clone, Debug, PartialEq)]
pub struct JobEntry {
    /// The output topic.
    pub output: TopicName,
    /// Whether the job is a table.
    pub is_table: bool,
    /// The job's plan, from which the planner derives a table's first key column.
    pub plan: Plan,
}
