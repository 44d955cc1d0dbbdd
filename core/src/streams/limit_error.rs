//! Tells the rows that exceed one of Sprawl's limits from those that are wrong themselves.
//! PostgreSQL would have a result for the former, so a job that lacks one is stale (rule F2d).

use std::fmt::Display;

/// The end of the error of such a row. Callers add their context only at the start.
pub(super) const LIMIT_NOTE: &str = "; see docs/reference/limits.md";

/// Returns the error of a row that exceeds a limit.
#[doc(hidden)]
pub fn limit_error(description: impl Display) -> String {
    format!("{description}{LIMIT_NOTE}")
}
