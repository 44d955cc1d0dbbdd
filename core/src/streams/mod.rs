//! Stream processing: the operators that run a query's [`Plan`]. The rules are in
//! `docs/internals/design/streams.md`.
//!
//! A [`Pipeline`] turns messages into results. A job runs one in each of its tasks, and commits its
//! state. A [`QueryRun`] runs one in memory for a client that waits.
//!
//! To follow a message, read `plan`, `state`, `pipeline/rows`, `pipeline/evaluation` and
//! `pipeline/emission`. Windows are in `groups` and `watermark`, and updates and deletes are in
//! `pipeline/changes`.

mod accumulator;
mod decode;
mod encode;
pub mod expression;
mod extensions;
mod family;
mod fields;
mod groups;
mod join;
mod json_nulls;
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
pub use expression::Expr;
pub use extensions::{Environment, Extensions, FormatError, FunctionError, JsonForm, NoExtensions};
pub use json_nulls::{JSON_NULLS_HEADER, take_json_nulls};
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
pub use value::{DECIMAL_DIGITS_MAX, Decimal, Interval, Timestamp, Value, sort_key, unmarked};
