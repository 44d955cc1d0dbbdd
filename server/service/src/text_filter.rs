//! The text by which a client narrows a long list.

/// A text that the listed items must contain, ignoring case. An empty one matches every item.
#[derive(Clone, Debug)]
pub struct TextFilter {
    lower_case: String,
}

impl TextFilter {
    /// Creates a filter.
    pub fn new(text: Option<&str>) -> Self {
        Self { lower_case: text.unwrap_or_default().to_lowercase() }
    }

    /// Returns whether this matches every item.
    pub(crate) fn is_empty(&self) -> bool {
        self.lower_case.is_empty()
    }

    /// Returns whether one of an item's fields contains the text.
    pub(crate) fn matches<'a>(&self, fields: impl IntoIterator<Item = &'a str>) -> bool {
        self.is_empty()
            || fields.into_iter().any(|field| field.to_lowercase().contains(&self.lower_case))
    }
}
