//! The value that passes from a decoder through SQL to an encoder or a sink.
//!
//! A [`Document`] is JSON with *tags*, which say what the JSON cannot: the branch of a union, and
//! whether `null` is a value. Tags lie beside the text, so no user's JSON can be taken for one, and
//! code that needs only the value reads plain JSON. The types that are the same in every row, such
//! as the unit of a time, belong to columns instead.
//!
//! Tags become text only where a document leaves the node (`explicit`), or is stored (`packed`).

mod explicit;
mod packed;
mod part;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

pub(crate) use self::explicit::Headers;
pub use self::explicit::{BRANCH, BRANCH_HEADER, BRANCH_VALUE, JSON_NULLS_HEADER};
pub use self::packed::row_message;
pub use self::part::Part;

/// An upper bound on the bytes that a tag adds to a text, besides the name of its branch.
const TAG_BYTES: usize = 40;

/// The type of a value, where its JSON would stand for another value. This is a stored form: append
/// new variants at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Tag {
    /// The branch of an Avro union, such as `bytes` in a union that also has `string`.
    Branch(String),
    /// The `null` of a `jsonb` column, as opposed to SQL's NULL.
    JsonNull,
}

/// Tags with the positions at which their values start, in ascending order.
pub type Tags = Vec<(usize, Tag)>;

/// One JSON value with its tags. A text with tags has no line breaks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Document<'a> {
    json: Cow<'a, str>,
    tags: Tags,
}

/// A document under construction.
#[derive(Debug, Default)]
pub struct DocumentWriter {
    json: Vec<u8>,
    tags: Tags,
    tag_bytes: usize,
}

impl<'a> Document<'a> {
    /// Creates a document without tags.
    pub fn plain(json: impl Into<Cow<'a, str>>) -> Self {
        Self { json: json.into(), tags: Tags::new() }
    }

    /// The text without the tags.
    #[must_use]
    pub fn json(&self) -> &str {
        &self.json
    }

    /// The whole value.
    #[must_use]
    pub fn root(&self) -> Part<'_> {
        Part::new(&self.json, &self.tags)
    }

    /// Drops the tags.
    #[must_use]
    pub fn into_json(self) -> Cow<'a, str> {
        self.json
    }

    /// Returns the text and the tags, for [`Part::new`].
    #[must_use]
    pub fn into_parts(self) -> (String, Tags) {
        (self.json.into_owned(), self.tags)
    }
}

impl<'a> From<Part<'a>> for Document<'a> {
    fn from(part: Part<'a>) -> Self {
        Self { json: part.json().into(), tags: part.own_tags() }
    }
}

impl DocumentWriter {
    /// Creates a writer with room for this many bytes.
    #[must_use]
    pub fn with_capacity(bytes: usize) -> Self {
        Self { json: Vec::with_capacity(bytes), ..Self::default() }
    }

    /// The text so far. The caller may only append to it.
    pub fn text(&mut self) -> &mut Vec<u8> {
        &mut self.json
    }

    /// The position at which the next value starts.
    #[must_use]
    pub fn position(&self) -> usize {
        self.json.len()
    }

    /// An upper bound on the size of the document with its tags, in any form.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.json.len() + self.tag_bytes
    }

    /// Appends a value, without its line breaks.
    pub fn push(&mut self, value: Part<'_>) {
        let start = self.position();
        write_one_line(value.json(), &mut self.json);
        for (position, tag) in value.tags() {
            self.tag(start + position, tag.clone());
        }
    }

    /// Tags the value that starts at `position`.
    pub fn tag(&mut self, position: usize, tag: Tag) {
        self.tag_bytes += tag.bytes();
        let index = self.tags.partition_point(|(start, _)| *start < position);
        self.tags.insert(index, (position, tag));
    }

    /// The last value, which starts at `position`.
    #[must_use]
    pub fn since(&self, position: usize) -> Part<'_> {
        let json = str::from_utf8(&self.json[position..]).expect("JSON is UTF-8");
        Part::at(json, position, &self.tags)
    }

    /// Ends the document.
    #[must_use]
    pub fn finish(self) -> Document<'static> {
        let json = String::from_utf8(self.json).expect("JSON is UTF-8");
        Document { json: json.into(), tags: self.tags }
    }
}

impl Tag {
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Branch(name) => TAG_BYTES + name.len(),
            Self::JsonNull => TAG_BYTES,
        }
    }
}

/// Appends valid JSON without its line breaks, which can only be white space.
pub(super) fn write_one_line(json: &str, out: &mut Vec<u8>) {
    if json.contains('\n') || json.contains('\r') {
        out.extend(json.bytes().filter(|byte| !matches!(byte, b'\n' | b'\r')));
    } else {
        out.extend_from_slice(json.as_bytes());
    }
}
