//! The plan of a query. A job stores its plan, so an upgrade never plans running state again.
//!
//! These are stored forms, with tagged fields from feature level 11. Older definitions hold them by
//! position, so append new variants at the end. All durations are in milliseconds.

use serde::{Deserialize, Serialize};

use super::expression::Expr;
use super::{OutputFormat, RowType};
use crate::ids::TopicName;
use crate::time::WallTime;

/// The maximum number of hopping windows that hold one row.
pub const WINDOWS_PER_ROW_MAX: i64 = 100;
/// The maximum magnitude of an event time or a duration, in milliseconds: about 285,000 years.
pub const TIME_MAX: i64 = 1 << 53;

/// A query. Its operators run in the order of the fields up to `key`.
///
/// The *input row* has the columns of `source`, followed by those of the join's source. The *result
/// row* is the input row, or with an aggregation the group row.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Plan {
    /// The topic after FROM.
    pub source: Source,
    /// The join with a second topic.
    pub join: Option<Join>,
    /// The WHERE condition, over the input row.
    pub filter: Option<Expr>,
    /// The GROUP BY clause and the aggregate functions.
    pub aggregation: Option<Aggregation>,
    /// The output columns, over the result row. A later column replaces one of the same name.
    pub select: Vec<Selected>,
    /// The key of an output row, over the result row. If it is empty, a row keeps the key of its
    /// input message. The key of an aggregated table is its group's keys, then `window_start` if it
    /// has a window. A one-off query has its ORDER BY expressions here.
    pub key: Vec<Expr>,
    /// The time by which the watermark trails the newest event time.
    pub grace: i64,
    /// Whether the plan has exact values, and the layout of the state that suits tables on disk.
    /// Only the plans of jobs from before release 0.2.0 lack this, and all fields below.
    pub is_revised: bool,
    /// Whether a message of the first source replaces the row of its key, and a tombstone deletes
    /// that row.
    pub follows_changes: bool,
    /// The `UNNEST` clause.
    pub unnest: Option<Unnest>,
    /// The `DISTINCT` clause.
    pub distinct: Option<Distinct>,
    /// The plans whose results are added. They have no join, and no branches of their own.
    pub union_all: Vec<Plan>,
    /// The time without input after which a key is forgotten.
    pub state_ttl: Option<i64>,
    /// The types of a job's output columns.
    pub row_type: Option<RowType>,
    /// The encoding of a job's results.
    pub format: Option<OutputFormat>,
    /// The id of the Avro or Protobuf schema by which the messages of each topic are read.
    pub reader_schemas: Vec<(TopicName, u32)>,
    /// The most by which an event time may be ahead of the time at which its message was stored,
    /// and still move the watermark.
    pub clock_tolerance: Option<i64>,
    /// Whether a job's results are retained messages for MQTT.
    pub retains_for_mqtt: bool,
    /// Whether the state has the keys of feature level 11, which alone can store this and the next
    /// flag. Tags then keep groups apart, and join keys that print alike, such as `2` and `"2"`,
    /// belong to one task, which can report them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_typed_keys: bool,
    /// Whether a JSON column is encoded as its text, because the output's schema has a string.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub writes_json_as_text: bool,
}

/// Repeats each row of the source for each element of an array.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Unnest {
    /// The array, over the source's columns.
    pub array: Expr,
    /// Whether a row without elements appears once, with NULL.
    pub is_left: bool,
}

/// `DISTINCT` or `DISTINCT ON`. Its expressions are over the result row.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Distinct {
    /// The values that make two results duplicates. A table has them as its key.
    pub on: Vec<Expr>,
    /// The order whose first result is kept: expressions, and whether each is descending.
    pub order: Vec<(Expr, bool)>,
}

/// A topic, read as rows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Source {
    /// The topic.
    pub topic: TopicName,
    /// The columns that the query uses, each once.
    pub columns: Vec<Column>,
    /// The event time, over this source's own columns. It yields an integer. Windows need it on the
    /// first source, and interval joins on both.
    pub time: Option<Expr>,
}

/// A part of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Column {
    /// A top-level field of the payload.
    Field(String),
    /// The whole payload, as a JSON object.
    Payload,
    /// The message key, as text.
    Key,
    /// The time at which the producer created the message, or else at which it was stored.
    Timestamp,
    /// The number of the partition.
    Partition,
    /// The offset.
    Offset,
    /// A top-level field of the payload, with its type.
    Typed(super::row_type::Field),
    /// The message key, as text, after decoding a registered format.
    DecodedKey,
    /// The current element of `UNNEST`.
    Element,
    /// The position of that element, from 1.
    Ordinal,
}

/// A join on equal keys. A key that contains NULL matches nothing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Join {
    /// The right side.
    pub source: Source,
    /// The rows that a left row can meet.
    pub kind: JoinKind,
    /// Whether a left row without a match appears once, with NULL in the right side's columns.
    pub is_left: bool,
    /// The key of a left row, over the left side's own columns.
    pub left_key: Vec<Expr>,
    /// The key of a right row, over the right side's own columns.
    pub right_key: Vec<Expr>,
    /// The rest of the ON condition, over the input row.
    pub condition: Option<Expr>,
}

/// The rows of the right side that a left row can meet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinKind {
    /// The newest row of each message key. The two sides are different topics.
    Table,
    /// The rows whose event time minus the left row's is in `lower..=upper`.
    Interval {
        /// The smallest difference.
        lower: i64,
        /// The largest difference.
        upper: i64,
    },
}

/// The grouping of input rows.
///
/// The *group row* has the keys, then `window_start` and `window_end` (NULL without a window), then
/// the aggregates.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Aggregation {
    /// The keys of a group, over the input row.
    pub keys: Vec<Expr>,
    /// The window, by the event time of the first source.
    pub window: Option<Window>,
    /// The aggregate functions.
    pub aggregates: Vec<Aggregate>,
    /// The HAVING condition, over the group row.
    pub having: Option<Expr>,
}

/// A division of event time. A window includes its start, but not its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Window {
    /// Windows that start at each multiple of `slide`. They tumble if `slide` equals `size`.
    Hopping {
        /// The length of a window: from `slide` to [`WINDOWS_PER_ROW_MAX`] times as much.
        size: i64,
        /// The positive distance between two starts.
        slide: i64,
    },
    /// Runs of rows that are less than `gap` apart. A session ends `gap` after its last row.
    Session {
        /// The positive pause that ends a session.
        gap: i64,
    },
}

/// A call of an aggregate function. It ignores NULL arguments.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Aggregate {
    /// The function.
    pub function: AggregateFunction,
    /// The argument, over the input row. `COUNT(*)` has a constant, and a FILTER clause is a CASE.
    pub argument: Expr,
}

/// An aggregate function.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AggregateFunction {
    /// The number of values.
    Count,
    /// The number of different values.
    CountDistinct,
    /// The sum.
    Sum,
    /// The arithmetic mean.
    Avg,
    /// The smallest value.
    Min,
    /// The largest value.
    Max,
}

/// An item of the SELECT list.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Selected {
    /// One column, with its name.
    Named(String, Expr),
    /// All fields of the [`Column::Payload`] at this index of the input row.
    AllFields(u32),
}

impl Plan {
    /// Returns a plan that reads a source, and has no columns or clauses yet.
    #[must_use]
    pub fn of_source(source: Source) -> Self {
        Self {
            source,
            join: None,
            filter: None,
            aggregation: None,
            select: Vec::new(),
            key: Vec::new(),
            grace: 0,
            is_revised: true,
            follows_changes: false,
            unnest: None,
            distinct: None,
            union_all: Vec::new(),
            state_ttl: None,
            row_type: None,
            format: None,
            reader_schemas: Vec::new(),
            clock_tolerance: None,
            retains_for_mqtt: false,
            has_typed_keys: false,
            writes_json_as_text: false,
        }
    }

    /// This plan, and those that `UNION ALL` adds to it.
    pub fn branches(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.union_all)
    }

    /// The first source, that of the join, and those of `UNION ALL`.
    pub fn sources(&self) -> impl Iterator<Item = &Source> {
        self.branches().flat_map(|plan| {
            std::iter::once(&plan.source).chain(plan.join.as_ref().map(|join| &join.source))
        })
    }

    /// The window of the aggregation.
    #[must_use]
    pub fn window(&self) -> Option<Window> {
        self.aggregation.as_ref()?.window
    }

    /// The right side of a stream-table join.
    #[must_use]
    pub fn joined_table(&self) -> Option<&TopicName> {
        let join = self.join.as_ref().filter(|join| join.kind == JoinKind::Table)?;
        Some(&join.source.topic)
    }

    /// Whether an event time is beyond the option `clock_tolerance`.
    pub(super) fn is_from_fast_clock(&self, time: i64, stored: WallTime) -> bool {
        let ahead = time.saturating_sub_unsigned(stored.0);
        ahead > 0 && self.clock_tolerance.is_some_and(|most| ahead > most)
    }

    /// The reader schema of a topic, in any branch.
    #[must_use]
    pub fn reader_schema(&self, topic: &TopicName) -> Option<u32> {
        let mut schemas = self.branches().flat_map(|branch| &branch.reader_schemas);
        schemas.find(|(own, _)| own == topic).map(|(_, id)| *id)
    }
}
