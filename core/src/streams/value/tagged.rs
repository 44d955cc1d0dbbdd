//! Values with the tags of the document that they come from.
//!
//! A result that passes a value on keeps its tags. Every computation sees the plain value.

use serde::{Deserialize, Serialize};

use super::Value;
use super::error::ValueError;
use crate::streams::document::{Document, DocumentWriter, Part, Tag, Tags};
use crate::streams::row_type::DataType;

/// A value that has a tag, or holds one that has. This is a stored form, which needs feature
/// level 11.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Tagged {
    value: Value,
    /// The positions are those in the JSON of `value`.
    tags: Tags,
}

impl Value {
    /// The value without its tags.
    #[inline]
    #[must_use]
    pub fn plain(&self) -> &Self {
        if let Self::Tagged(tagged) = self { &tagged.value } else { self }
    }

    pub(crate) fn into_plain(self) -> Self {
        if let Self::Tagged(tagged) = self { tagged.value } else { self }
    }

    /// Reads a part of a document as a value of no particular type.
    pub(crate) fn of_part(part: Part<'_>) -> Result<Self, ValueError> {
        Ok(Self::read_as(part.json(), DataType::Any)?.with_tags_of(part))
    }

    /// Converts a document that is an object or an array.
    pub(crate) fn of_container(document: Document<'_>) -> Self {
        let (json, tags) = document.into_parts();
        Self::Json(json).with_tags(tags)
    }

    /// Gives a value the tags of the part that it was read from.
    #[inline]
    pub(crate) fn with_tags_of(self, part: Part<'_>) -> Self {
        if part.has_tags() { self.with_tags(part.own_tags()) } else { self }
    }

    /// The text of an object or an array, with its tags.
    pub(crate) fn container(&self) -> Option<Part<'_>> {
        let Self::Json(json) = self.plain() else { return None };
        Some(Part::new(json, self.tags()))
    }

    /// Appends the value to a document.
    #[inline]
    pub(crate) fn write_to(&self, out: &mut DocumentWriter) {
        let start = out.position();
        self.write_json(out.text());
        for (position, tag) in self.tags() {
            out.tag(start + position, tag.clone());
        }
    }

    pub(crate) fn to_document(&self) -> Document<'static> {
        let mut out = DocumentWriter::default();
        self.write_to(&mut out);
        out.finish()
    }

    pub(crate) fn is_json_null(&self) -> bool {
        matches!(self.tags(), [(0, Tag::JsonNull)])
    }

    /// Turns JSON `null` into NULL, for the operations that take it as that.
    pub(crate) fn without_json_null(self) -> Self {
        if *self.plain() == Self::Null { Self::Null } else { self }
    }

    fn with_tags(self, tags: Tags) -> Self {
        if tags.is_empty() { self } else { Self::Tagged(Box::new(Tagged { value: self, tags })) }
    }

    fn tags(&self) -> &[(usize, Tag)] {
        if let Self::Tagged(tagged) = self { &tagged.tags } else { &[] }
    }
}

impl Tagged {
    /// Returns another spelling of the value with the same tags.
    pub(super) fn with_value(&self, value: Value) -> Value {
        value.with_tags(self.tags.clone())
    }

    pub(super) fn bytes(&self) -> usize {
        self.value.bytes() + self.tags.iter().map(|(_, tag)| tag.bytes()).sum::<usize>()
    }
}
