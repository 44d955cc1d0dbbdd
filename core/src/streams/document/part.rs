//! A value inside a document.

use std::fmt;

use serde::Deserializer as _;
use serde::de::{MapAccess, Visitor};
use serde_json::value::RawValue;

use super::{Tag, Tags};

/// One JSON value of a document, with the tags that lie in it.
#[derive(Clone, Copy, Debug)]
pub struct Part<'a> {
    json: &'a str,
    /// The position of `json` in the document, which the positions of `tags` refer to.
    start: usize,
    tags: &'a [(usize, Tag)],
}

impl<'a> Part<'a> {
    /// Wraps the text and the tags of a whole document.
    #[must_use]
    pub fn new(json: &'a str, tags: &'a [(usize, Tag)]) -> Self {
        Self { json, start: 0, tags }
    }

    /// Wraps JSON without tags.
    #[must_use]
    pub fn plain(json: &'a str) -> Self {
        Self::new(json, &[])
    }

    /// The text without the tags.
    #[must_use]
    pub fn json(self) -> &'a str {
        self.json
    }

    /// The tag of the value itself.
    #[must_use]
    pub fn tag(self) -> Option<&'a Tag> {
        let (position, tag) = self.tags.first()?;
        (*position == self.start).then_some(tag)
    }

    /// Whether the value, or one inside it, has a tag.
    #[must_use]
    pub fn has_tags(self) -> bool {
        !self.tags.is_empty()
    }

    /// Returns the value whose text is `inner`, which must be a slice of [`Self::json`].
    #[must_use]
    pub fn within(self, inner: &'a str) -> Self {
        if self.tags.is_empty() {
            return Self::plain(inner);
        }
        let offset = inner.as_ptr().addr() - self.json.as_ptr().addr();
        Self::at(inner, self.start + offset, self.tags)
    }

    /// Collects the members of an object, in the order of the text.
    ///
    /// # Errors
    ///
    /// The text is not one JSON object.
    pub fn members<C: Default + Extend<(String, Self)>>(self) -> serde_json::Result<C> {
        let mut members = C::default();
        let mut parser = serde_json::Deserializer::from_str(self.json);
        parser.deserialize_map(Members { object: self, members: &mut members })?;
        parser.end().map(|()| members)
    }

    /// Returns the items of an array.
    ///
    /// # Errors
    ///
    /// The text is not one JSON array.
    pub fn items(self) -> serde_json::Result<Vec<Self>> {
        let items: Vec<&RawValue> = serde_json::from_str(self.json)?;
        Ok(items.into_iter().map(|item| self.within(item.get())).collect())
    }

    /// The tags, with their positions in [`Self::json`].
    pub(in crate::streams) fn tags(self) -> impl Iterator<Item = (usize, &'a Tag)> {
        self.tags.iter().map(move |(position, tag)| (position - self.start, tag))
    }

    pub(in crate::streams) fn own_tags(self) -> Tags {
        self.tags().map(|(position, tag)| (position, tag.clone())).collect()
    }

    /// The value at position `start` of a document that has these tags.
    pub(super) fn at(json: &'a str, start: usize, tags: &'a [(usize, Tag)]) -> Self {
        let first = tags.partition_point(|(position, _)| *position < start);
        let end = tags.partition_point(|(position, _)| *position < start + json.len());
        Self { json, start, tags: &tags[first..end] }
    }
}

struct Members<'a, 'c, C> {
    object: Part<'a>,
    members: &'c mut C,
}

impl<'a, C: Extend<(String, Part<'a>)>> Visitor<'a> for Members<'a, '_, C> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some((name, value)) = map.next_entry::<String, &RawValue>()? {
            self.members.extend([(name, self.object.within(value.get()))]);
        }
        Ok(())
    }
}
