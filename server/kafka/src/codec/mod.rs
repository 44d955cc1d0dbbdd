//! The Kafka wire format: request and response frames, and record batches.
//!
//! The `kafka-protocol` crate allocates from declared lengths, so it decodes a request only after
//! a bounds check. Record batches are coded here, because the crate merges repeated headers.

mod apis;
mod batch;
mod compression;
mod error;
mod reader;
mod request;
mod response;
mod schema;
#[cfg(all(test, not(madsim)))]
mod tests;
mod writer;

pub use crate::service::compression::Compression;
pub use apis::Api;
pub(crate) use batch::decode_batch_within;
pub use batch::{DecodedBatch, decode_batch, peek_producer};
pub use error::{BatchError, CodecError};
pub use request::{RequestHead, decode_body, decode_head, decode_request};
pub use response::{encode_api_versions, encode_response, encode_unsupported};
pub use writer::{BatchWriter, TimestampType};
