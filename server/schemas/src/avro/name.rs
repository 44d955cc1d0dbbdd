//! The full names of Avro's named types.

use std::fmt;

/// A name, after its namespace and a dot if it has one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Name(String);

impl Name {
    /// Qualifies a name with the enclosing namespace, unless it has a dot. Returns `None` if the
    /// result is invalid.
    ///
    /// The specification allows only identifiers in a namespace. Java's Avro long accepted any
    /// text, so stored messages have schemas with namespaces such as `shop-db.public`.
    pub(super) fn new(name: &str, enclosing: &str) -> Option<Self> {
        let (namespace, name) = name.rsplit_once('.').unwrap_or((enclosing, name));
        if !is_identifier(name) || namespace.contains(char::is_control) {
            return None;
        }
        Some(Self(if namespace.is_empty() { name.into() } else { format!("{namespace}.{name}") }))
    }

    pub(super) fn name(&self) -> &str {
        self.0.rsplit_once('.').map_or(&self.0, |(_, name)| name)
    }

    pub(super) fn namespace(&self) -> Option<&str> {
        self.0.rsplit_once('.').map(|(namespace, _)| namespace)
    }
}

impl AsRef<str> for Name {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Returns whether a text can name a type, a field or a symbol.
pub(super) fn is_identifier(name: &str) -> bool {
    name.starts_with(|c: char| !c.is_numeric())
        && name.chars().all(|c| c.is_alphanumeric() || c == '_')
}
