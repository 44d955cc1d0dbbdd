//! Tells the rows that exceed one of Sprawl's limits from those that are wrong themselves.
//! PostgreSQL would have a result for the former, so a job that lacks one is stale (rule F2d).

/// The end of the error of such a row.
pub(super) const LIMIT_NOTE: &str = "; see docs/reference/limits.md";

/// The limit that a row exceeds. `RowError::Limit` appends [`LIMIT_NOTE`] to the text.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LimitError {
    #[error("the expression processes more than {mib_max} MiB")]
    ExpressionWork { mib_max: usize },
    #[error("the result is longer than {mib_max} MiB")]
    Text { mib_max: usize },
    #[error("the result is larger than {bytes_max} bytes")]
    ResultRow { bytes_max: usize },
    #[error("the key has {bytes} bytes; the limit is {bytes_max}")]
    Key { bytes: usize, bytes_max: usize },
    #[error("the message key is longer than {bytes_max} bytes")]
    MessageKey { bytes_max: usize },
    #[error("the row adds more than {bytes_max} bytes to its groups")]
    Contribution { bytes_max: usize },
    #[error("the row would change more than {rows_max} rows of state")]
    StateRows { rows_max: usize },
    #[error("a joined row may have {bytes_max} bytes")]
    JoinedRow { bytes_max: usize },
    #[error(
        "the array has too many elements; the limits are {rows_max} rows and {bytes_max} bytes of \
         results"
    )]
    UnnestFanOut { rows_max: usize, bytes_max: usize },
    #[error(
        "the row joins too many others; the limits are {rows_max} rows and {bytes_max} bytes of \
         results"
    )]
    JoinFanOut { rows_max: usize, bytes_max: usize },
    #[error(
        "the row has several matches, but a change stream has one row per message key; create a \
         table with a key from both sides"
    )]
    SeveralMatches,
}
