//! The reasons for which a body does not decode.

use super::layout::VERSION;

/// Error for a body that is not a valid binary batch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid binary batch: {}byte {position}: {field} {fault}", item_label(.item))]
pub struct DecodeError {
    /// The number of the item, from 1. `None` before the first item and after the last.
    pub item: Option<usize>,
    /// The position in the body, in bytes from 0.
    pub position: usize,
    /// The name of the field, as in the specification.
    pub field: &'static str,
    /// The problem with the field.
    pub fault: DecodeFault,
}

/// The problem with one field of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeFault {
    /// The body ends within the field.
    #[error("is truncated: expected {expected} bytes, found {found}")]
    Truncated {
        /// The size of the field.
        expected: usize,
        /// The number of bytes left in the body.
        found: usize,
    },
    /// The version is not supported.
    #[error("is {0}, but only version {VERSION} is supported")]
    Version(u8),
    /// The body is of another kind.
    #[error("is {found}, but must be {expected}")]
    Kind {
        /// The kind that the decoder reads.
        expected: u8,
        /// The kind of the body.
        found: u8,
    },
    /// These flags are not defined.
    #[error("has the unknown bits {0:#06x}")]
    UnknownFlags(u16),
    /// A string is not UTF-8.
    #[error("is not valid UTF-8")]
    NotUtf8,
    /// The first item has no topic.
    #[error("is required in the first item")]
    NoTopic,
    /// A count exceeds its limit.
    #[error("is {count}, but the maximum is {max}")]
    TooMany {
        /// The count in the body.
        count: usize,
        /// The limit.
        max: usize,
    },
    /// This many bytes follow the last item.
    #[error("has {0} more bytes after the last item")]
    TrailingBytes(usize),
}

fn item_label(item: &Option<usize>) -> String {
    item.map(|number| format!("item {number}, ")).unwrap_or_default()
}
