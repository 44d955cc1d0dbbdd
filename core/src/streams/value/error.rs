//! The reasons why a value cannot be computed.

use super::Value;
use crate::streams::row_type::DataType;

/// The maximum size of a text that an error quotes, in bytes.
const QUOTED_BYTES_MAX: usize = 40;

/// An operation on values that has no result. It fails only its row.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ValueError {
    #[error("division by zero")]
    DivisionByZero,
    #[error("the value is out of range for {0}")]
    OutOfRange(DataType),
    #[error("the result is not a finite number")]
    NotFinite,
    #[error("cannot convert {0} to {1}")]
    Conversion(String, DataType),
    /// A failed cast in a plan from before feature level 9.
    #[error("cannot convert {0} to {1}")]
    UntypedConversion(String, &'static str),
    #[error("a number is out of range, or text is invalid")]
    UnreadableJson,
    #[error("SUM and AVG need a number, not {0}")]
    NotSummable(&'static str),
    #[error("cannot compare {0} with {1}")]
    Comparison(String, String),
    #[error("{0} and {1} compare differently as times and as written; cast one to TIMESTAMPTZ")]
    AmbiguousTimes(String, String),
    #[error(
        "cannot compare JSON with more than {0} levels, a number out of range or invalid \
         text{note}",
        note = crate::streams::limit_error::LIMIT_NOTE
    )]
    IncomparableJson(usize),
    #[error("expected {0}, found {1}")]
    Expected(&'static str, &'static str),
    #[error("{0} is not a time zone; use a name such as 'Europe/Berlin', or an INTERVAL")]
    UnknownZone(String),
    #[error("{0}")]
    Undefined(&'static str),
}

impl From<ValueError> for String {
    fn from(error: ValueError) -> Self {
        error.to_string()
    }
}

impl Value {
    /// Names a value in an error. Only short text is quoted.
    pub(crate) fn describe(&self) -> String {
        match self.plain() {
            Self::Text(text) if text.len() <= QUOTED_BYTES_MAX => format!("the text {text:?}"),
            Self::Text(text) => format!("a text of {} bytes", text.len()),
            Self::Float(number) => format!("the number {number:?}"),
            other => other.type_name().to_owned(),
        }
    }

    /// The error for a value that is not of the `wanted` kind.
    pub(crate) fn is_not(&self, wanted: &'static str) -> ValueError {
        ValueError::Expected(wanted, self.type_name())
    }
}
