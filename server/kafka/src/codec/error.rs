//! The errors of frames and of record batches.

use kafka_protocol::ResponseError;
use sprawl_core::records::{BATCH_HEADERS_MAX, RecordsError};

/// A request that cannot be decoded, or a response that cannot be encoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// A field or a declared length does not fit in the frame.
    #[error("the request is truncated, or declares an invalid length")]
    Length,
    /// The request has more array elements and tagged fields than this limit.
    #[error("the request has more than {0} array elements and tagged fields")]
    TooManyElements(usize),
    /// The API key or its version is not supported.
    #[error("version {1} of API {0} is not supported")]
    Unsupported(i16, i16),
    /// A field has an invalid value, such as a string that is not UTF-8.
    #[error("the request is invalid: {0}")]
    Invalid(String),
    /// The response cannot be represented in the request's version.
    #[error("cannot encode the response: {0}")]
    Encode(String),
}

/// The reason for rejecting a record batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// The batch is truncated, fails its checksum, or does not decompress.
    #[error("the record batch is corrupt: {0}")]
    Corrupt(&'static str),
    /// The batch is intact, but breaks a rule of the format.
    #[error("the record batch is invalid: {0}")]
    Invalid(&'static str),
    /// A timestamp is below -1.
    #[error("a record has a negative timestamp")]
    NegativeTimestamp,
    /// The batch names a compression type that Kafka does not define.
    #[error("compression type {0} is not supported")]
    UnsupportedCompression(i16),
    /// The batch has more records than this limit.
    #[error("the record batch has more than {0} records")]
    TooManyRecords(usize),
    /// The records together have more headers than this limit.
    #[error("the record batch has more than {0} headers")]
    TooManyHeaders(usize),
    /// The records exceed the limit on decompressed bytes.
    #[error("the record batch is too large after decompression")]
    DecompressedTooLarge,
}

impl BatchError {
    /// Returns the error code for the batch's partition in a Produce response.
    #[must_use]
    pub(crate) fn response_error(&self) -> ResponseError {
        match self {
            Self::Corrupt(_) => ResponseError::CorruptMessage,
            Self::Invalid(_) => ResponseError::InvalidRecord,
            Self::NegativeTimestamp => ResponseError::InvalidTimestamp,
            Self::UnsupportedCompression(_) => ResponseError::UnsupportedCompressionType,
            Self::TooManyRecords(_) | Self::TooManyHeaders(_) | Self::DecompressedTooLarge => {
                ResponseError::MessageTooLarge
            }
        }
    }
}

impl From<RecordsError> for BatchError {
    fn from(error: RecordsError) -> Self {
        match error {
            RecordsError::Invalid(reason) => Self::Invalid(reason),
            RecordsError::NegativeTimestamp => Self::NegativeTimestamp,
            RecordsError::TooManyHeaders => Self::TooManyHeaders(BATCH_HEADERS_MAX),
            RecordsError::TooLarge => Self::DecompressedTooLarge,
            RecordsError::Corrupt => Self::Corrupt("its records do not decompress"),
        }
    }
}
