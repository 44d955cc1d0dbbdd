//! Scalar expressions over a row: their stored form and their evaluation.
//!
//! A result depends only on the row and on custom functions, so a job that reads a message again
//! computes the same output. Stored plans keep their meaning: an operation whose result PostgreSQL
//! defines otherwise has a second form, [`Expr::Typed`], which `typed` evaluates.

mod calendar;
mod cast;
mod evaluate;
mod form;
mod functions;
mod json;
mod like;
mod numbers;
mod operation;
mod passing;
mod text;
mod typed;

pub use calendar::parse_time;
pub(crate) use evaluate::WORK_MAX;
pub use form::{Arithmetic, CastTarget, Comparison, Expr, Function, Operator, TimeField};
pub use operation::{Operation, RegexFunction};
pub(super) use typed::{PatternError, RegexCache};
