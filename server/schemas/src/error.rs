//! Errors about schemas and messages, and the field paths in them.

use std::fmt;

use crate::limits::MESSAGE_DEPTH_MAX;

/// The size of an error's text or field path. Both quote untrusted input.
const TEXT_BYTES_MAX: usize = 500;

/// A schema that is invalid or exceeds a limit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct SchemaError {
    /// The reason.
    pub message: String,
}

/// A message that does not conform to its schema.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Violation {
    /// The path of the value, such as `items[2].price`. Empty for the message as a whole.
    pub field: String,
    /// The reason. It never quotes a value of the message.
    pub message: String,
}

impl SchemaError {
    pub(crate) fn new(message: impl fmt::Display) -> Self {
        let message = shorten(message.to_string());
        Self { message }
    }

    /// Names the part of the schema that has the error.
    pub(crate) fn within(self, kind: &str, name: &str) -> Self {
        Self::new(format_args!("{self}, in {kind} {name:?}"))
    }
}

impl Violation {
    pub(crate) fn new(message: impl fmt::Display) -> Self {
        Self { field: String::new(), message: shorten(message.to_string()) }
    }

    pub(crate) fn too_deep() -> Self {
        Self::new(format_args!("the message is nested deeper than {MESSAGE_DEPTH_MAX} levels"))
    }

    /// The outcome of a compatibility check that reached a limit.
    pub(crate) fn too_complex() -> Self {
        Self::new("the schemas are too complex to compare")
    }

    /// Prepends the field or map key that holds the value.
    pub(crate) fn in_field(mut self, name: &str) -> Self {
        self.field = join(name, &self.field);
        self
    }

    /// Prepends the position of the value in its array.
    pub(crate) fn in_item(self, index: usize) -> Self {
        self.in_field(&format!("[{index}]"))
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.field.is_empty() {
            write!(f, "field {:?}: ", self.field)?;
        }
        f.write_str(&self.message)
    }
}

/// Joins two parts of a field path.
pub(crate) fn join(outer: &str, inner: &str) -> String {
    let adjacent = outer.is_empty() || inner.is_empty() || inner.starts_with('[');
    let separator = if adjacent { "" } else { "." };
    shorten(format!("{outer}{separator}{inner}"))
}

fn shorten(mut text: String) -> String {
    if text.len() > TEXT_BYTES_MAX {
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        text.push('…');
        text.shrink_to_fit();
    }
    text
}
