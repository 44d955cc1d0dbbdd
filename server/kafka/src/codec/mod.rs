//! The Kafka wire format: request and response frames, and record batches.
//!
//! The `kafka-protocol` crate allocates from declared lengths, so it decodes a request only after
//! a bounds check. Record batches are coded here, because the crate merges repeated headers.

mod apis;
mod batch;
mod error;
mod oversized;
mod request;
mod response;
mod sample;
mod schema;
#[cfg(all(test, not(madsim)))]
mod tests;
mod writer;

pub use apis::Api;
pub use batch::{DecodedBatch, decode_batch, peek_producer};
pub(crate) use batch::{OpenedBatch, open_batch};
pub use error::{BatchError, CodecError};
pub(crate) use oversized::read_without_records;
pub(crate) use request::decode_body;
pub use request::{RequestHead, decode_head, decode_request};
pub use response::encode_unsupported;
pub(crate) use response::{api_versions, encode_fetch, encode_response};
pub use sample::sample_requests;
pub use sprawl_core::records::Compression;
pub use writer::{BatchWriter, TimestampType};
