//! The checkers of `--streams` plans. They compare the topics that jobs and connectors write with
//! the topics that they read, and share no code with the SQL engine.

mod error_rows;
mod key_order;
mod queries;
mod results;
mod source_positions;
mod topics;
mod watermarks;

pub(crate) use error_rows::{ERROR_REASONS, check_error_rows, count_errors};
pub(crate) use key_order::check_key_order;
pub(crate) use queries::{CLOSING_TIME, CUSTOMERS, ORDERS, PAYMENTS, Query};
pub(crate) use results::{check_lookup, check_lookup_positions, check_results};
pub(crate) use source_positions::check_source_positions;
pub(crate) use topics::{Event, Topics};
pub(crate) use watermarks::WatermarkHistory;
