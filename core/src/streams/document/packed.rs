//! Documents in the state of a job, and between the steps of a query. This is a stored form.
//!
//! A document without tags is its JSON. Otherwise the tags follow as JSON, between two separators.
//! That needs feature level 11.

use bytes::Bytes;

use super::{Document, DocumentWriter, Headers};

/// A control character, which no JSON text has.
const SEPARATOR: u8 = 0x1F;

impl DocumentWriter {
    /// Ends the document, and returns its packed form, which is UTF-8.
    pub(in crate::streams) fn pack(mut self) -> Vec<u8> {
        if !self.tags.is_empty() {
            self.json.push(SEPARATOR);
            serde_json::to_writer(&mut self.json, &self.tags)
                .expect("writing to memory does not fail");
            self.json.push(SEPARATOR);
        }
        self.json
    }
}

impl<'a> Document<'a> {
    /// Reverses [`DocumentWriter::pack`].
    pub(in crate::streams) fn unpack(packed: &'a str) -> Self {
        let separator = char::from(SEPARATOR);
        let parts = packed.strip_suffix(separator).and_then(|rest| rest.split_once(separator));
        let Some((json, tags)) = parts else { return Self::plain(packed) };
        Self { json: json.into(), tags: serde_json::from_str(tags).unwrap_or_default() }
    }
}

/// Converts a packed row, such as that of a table, to the payload and the headers of its message.
#[must_use]
pub fn row_message(packed: Bytes) -> (Bytes, Headers) {
    if packed.last() == Some(&SEPARATOR)
        && let Ok(text) = str::from_utf8(&packed)
    {
        return Document::unpack(text).root().to_message();
    }
    (packed, Headers::new())
}
