//! The codec of binary batches, a compact alternative to JSON for publishing and reading.
//!
//! `docs/reference/binary-batches.md` specifies the bytes.
//!
//! | Body | Encode | Decode |
//! |---|---|---|
//! | Publish request | [`encode_publish`] | [`decode_publish`] |
//! | Publish results | [`ResultsEncoder`] | [`decode_results`] |
//! | Fetch response | [`MessagesEncoder::fetch`] | [`decode_fetch`] |
//! | Pull response | [`MessagesEncoder::pull`] | [`decode_pull`] |
//!
//! Decoded values borrow from the body, so no payload is copied or scanned. Decoders check the
//! structure only; the broker validates the values. Encoders panic on a field of 4 GiB or more.
//!
//! ```
//! # use sprawl_server_formats as sprawl_server;
//! use sprawl_server::binary_batch::{PublishItem, decode_publish, encode_publish};
//!
//! let items = [PublishItem { topic: "orders", payload: b"hi", ..PublishItem::default() }];
//! let body = encode_publish(&items);
//! assert_eq!(decode_publish(&body), Ok(items.to_vec()));
//! ```

mod error;
mod layout;
mod messages;
mod publish;
mod reader;
mod results;
#[cfg(all(test, not(madsim)))]
mod tests;
mod writer;

pub use error::{DecodeError, DecodeFault};
pub use layout::{HEADER_COUNT_MAX, MEDIA_TYPE};
pub use messages::{
    FetchPosition, FetchResponse, MessagesEncoder, PullResponse, StoredMessage, decode_fetch,
    decode_pull,
};
pub use publish::{PublishItem, decode_publish, encode_publish};
pub use results::{PublishFailure, PublishReceipt, PublishResult, ResultsEncoder, decode_results};
