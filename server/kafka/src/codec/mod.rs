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
mod share;
#[cfg(all(test, not(madsim)))]
mod tests;
mod writer;

pub use apis::Api;
pub use batch::{DecodedBatch, decode_batch, peek_producer};
pub(crate) use batch::{OpenedBatch, open_batch};
pub use error::{BatchError, CodecError};
pub(crate) use oversized::read_without_records;
pub use request::{RequestHead, decode_body, decode_head, decode_request};
pub(crate) use response::{api_versions, encode_fetch};
pub use response::{encode_response, encode_unsupported};
pub use sample::sample_requests;
pub(crate) use share::{add_lock_timeout, encode_share_offsets};
pub use sprawl_core::records::Compression;
pub use writer::{BatchWriter, TimestampType};
