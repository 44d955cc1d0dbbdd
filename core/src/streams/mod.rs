//! Stream processing: the operators that run a query's [`Plan`]. The rules are in
//! `docs/internals/design/streams.md`.
//!
//! A [`Pipeline`] turns messages into results. A job runs one in each of its tasks, and commits its
//! state. A [`QueryRun`] runs one in memory for a client that waits.
//!
//! To follow a message, read `plan`, `state`, `pipeline/rows`, `pipeline/evaluation` and
//! `pipeline/emission`. Windows are in `groups` and `watermark`, and updates and deletes are in
//! `pipeline/changes`. A `document` carries a value from its decoder to its encoder.

mod accumulator;
mod decode;
mod document;
mod encode;
pub mod expression;
mod extensions;
mod family;
mod fields;
mod groups;
mod join;
mod limit_error;
mod list;
mod memory_rows;
mod pipeline;
pub mod plan;
mod properties;
mod query;
mod results;
mod row_error;
mod row_type;
mod state;
mod value;
mod watermark;

pub use decode::{InputMessage, member_text};
pub use document::{
    BRANCH, BRANCH_HEADER, BRANCH_VALUE, Document, DocumentWriter, JSON_NULLS_HEADER, Part, Tag,
    Tags, row_message,
};
pub use expression::Expr;
pub use extensions::{Environment, Extensions, FormatError, FunctionError, JsonForm, NoExtensions};
pub(crate) use pipeline::{Floors, Mode, Pipeline, SessionScan, Share, WatermarkHold};
pub use plan::{
    Aggregate, AggregateFunction, Aggregation, Column, Distinct, Join, JoinKind, Plan, Selected,
    Source, TIME_MAX, Unnest, WINDOWS_PER_ROW_MAX, Window,
};
pub use properties::Division;
pub use query::{QUERY_BYTES_MAX, QueryResult, QueryRun, StateTooLarge};
pub use results::Counters;
pub(crate) use results::{Output, RESULT_BYTES_MAX, Rejected, ResultRow, table_row};
pub use row_type::{DataType, Field, OutputFormat, RowType};
pub use state::KEY_BYTES_MAX;
pub(crate) use state::{Section, StoredRows};
pub use value::{DECIMAL_DIGITS_MAX, Decimal, Interval, Tagged, Timestamp, Value, sort_key};
