//! Bounded decoding of request bodies and queries, and the value types that all routes share.

pub(crate) mod body;
pub(crate) mod bounded_list;
pub(crate) mod byte_size;
pub(crate) mod content_encoding;
pub mod decode;
pub(crate) mod format;
pub(crate) mod integer;
pub(crate) mod query;
pub(crate) mod schema;

/// Formats each item of a list.
pub(crate) fn texts(items: impl IntoIterator<Item: ToString>) -> Vec<String> {
    items.into_iter().map(|item| item.to_string()).collect()
}
