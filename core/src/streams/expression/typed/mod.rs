//! The operations of [`Expr::Typed`](super::Expr::Typed), which follow PostgreSQL.
//!
//! If PostgreSQL has no operator for a time or an interval and a number, the number counts as
//! milliseconds.

mod arithmetic;
mod compare;
mod functions;
mod jsonb;
mod math;
mod pattern;
mod regex;
mod times;

pub(super) use arithmetic::{arithmetic, literal_operand};
pub(super) use compare::{check_unambiguous, compare, literal_for};
pub(super) use functions::call;
pub(crate) use pattern::PatternError;
pub(crate) use regex::RegexCache;

use crate::streams::row_error::RowError;

/// Counts work, and fails past the limit.
type Charge<'a> = &'a mut dyn FnMut(usize) -> Result<(), RowError>;
