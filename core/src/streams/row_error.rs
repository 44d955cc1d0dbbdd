//! The reasons why a row has no result. They become text when the pipeline rejects the row.

use super::expression::PatternError;
use super::extensions::FunctionError;
use super::limit_error::{LIMIT_NOTE, LimitError};
use super::value::ValueError;
use crate::wire::BadFrame;

/// A failure to decode or evaluate one row. It does not affect other rows.
///
/// Every node of an expression returns this type in its `Result`, so large payloads are boxed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RowError {
    #[error("{0}")]
    Value(Box<ValueError>),
    #[error("{0}{LIMIT_NOTE}")]
    Limit(#[from] LimitError),
    #[error("{name}: {reason}")]
    InOperation { name: &'static str, reason: Box<RowError> },
    #[error("column {name:?}: {reason}")]
    InColumn { name: Box<str>, reason: Box<ValueError> },
    #[error("{0}")]
    DamagedState(BadFrame),

    // The message does not fit the source.
    #[error("the payload is not a JSON object; read it as _payload")]
    PayloadNotObject,
    #[error("invalid JSON: {0}")]
    InvalidPayload(serde_json::Error),
    #[error("invalid JSON: a number is out of range, or text is invalid")]
    UnreadableField,
    #[error("the key is not text, and has no known schema")]
    BinaryKey,
    #[error("a row of a joined table needs a message key")]
    JoinedRowWithoutKey,
    #[error("a row of a table or a change stream needs a message key")]
    ChangeWithoutKey,
    #[error("a row of this table needs a message key in UTF-8")]
    TableRowWithoutKey,
    #[error("the event time is {0}")]
    EventTimeType(&'static str),
    #[error("the event time is out of range")]
    EventTimeOutOfRange,
    #[error(
        "the event time {time} is more than {days} days in the future; a number must be \
         milliseconds since 1970"
    )]
    EventTimeInFuture { time: i64, days: i64 },

    // The plan is malformed.
    #[error("the row has no column {0}")]
    NoColumn(u32),
    #[error("the plan has an operator with the wrong number of operands")]
    OperandCount,
    #[error("the function has the wrong number of arguments")]
    ArgumentCount,
    #[error("the function needs an argument")]
    NoArgument,

    // An operator or a function has no result for its arguments.
    #[error("a condition must be a boolean, but is {0}")]
    ConditionType(&'static str),
    #[error("ORDER BY cannot compare values of different types; convert them with CAST")]
    MixedOrder,
    #[error("{0} is not a label of the enum")]
    UnknownLabel(String),
    #[error("a time must be epoch milliseconds or RFC 3339 text, but is {0}")]
    InvalidTime(String),
    #[error("the time is out of range")]
    TimeOutOfRange,
    #[error("the ISO year is not a unit")]
    IsoYearAsUnit,
    #[error("% must be followed by one of Y m d H M S L j V u w s %")]
    TimeFormat,
    #[error("the value is not valid JSON: {0}")]
    InvalidJsonValue(serde_json::Error),
    #[error("the member is a number out of range, or not valid Unicode")]
    UnreadableMember,
    #[error("{0}")]
    Json(serde_json::Error),
    #[error("ESCAPE must be one character")]
    EscapeLength,
    #[error("the pattern ends with its escape character")]
    TrailingEscape,
    #[error("parts are numbered from 1, or from -1 at the end")]
    PartZero,
    #[error(transparent)]
    Pattern(#[from] PatternError),
    #[error("{0}")]
    CustomFunction(FunctionError),
}

impl RowError {
    /// Whether the row exceeds one of Sprawl's limits, instead of being wrong itself.
    pub(super) fn exceeds_limit(&self) -> bool {
        match self {
            Self::Limit(_) | Self::CustomFunction(FunctionError::Limit(_)) => true,
            Self::Value(reason) | Self::InColumn { reason, .. } => {
                matches!(**reason, ValueError::IncomparableJson(_))
            }
            Self::InOperation { reason, .. } => reason.exceeds_limit(),
            _ => false,
        }
    }

    /// Adds the name of the operator or function that failed.
    pub(super) fn in_operation(self, name: &'static str) -> Self {
        Self::InOperation { name, reason: Box::new(self) }
    }
}

impl From<ValueError> for RowError {
    fn from(error: ValueError) -> Self {
        Self::Value(Box::new(error))
    }
}
