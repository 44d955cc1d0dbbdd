//! The relation of a reader's schema to the schema that a message was written with.

use std::collections::BTreeMap;

use crate::notation::{Notation, Notations};

/// The reader's top-level fields that a message has under another name, or lacks, by the reader's
/// name. The message may use that name for another field.
pub type WrittenNames = BTreeMap<String, Option<String>>;

/// The top-level fields of a message that is read by a later schema.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResolvedFields {
    /// The notations of the values, which are the reader's unless a value stays as it was written.
    pub notations: Notations,
    /// The fields that the message has under another name, or lacks.
    pub written_names: WrittenNames,
}

impl ResolvedFields {
    /// Adds a field of the reader. It replaces a written field of its name.
    pub(crate) fn add(&mut self, name: &str, written: Option<&str>, notation: Option<Notation>) {
        if written != Some(name) {
            self.written_names.insert(name.to_owned(), written.map(str::to_owned));
        }
        match notation {
            Some(notation) => self.notations.insert(name.to_owned(), notation),
            None => self.notations.remove(name),
        };
    }
}

/// Decides what becomes of the fields and symbols that only the writer's schema has.
///
/// A later version has dropped them on purpose. A reader that is older than the message keeps them,
/// so that a job which was created before they existed loses nothing.
#[derive(Clone, Copy)]
pub struct Evolution<'a> {
    /// Whether the reader's schema is a later version of the writer's.
    pub is_reader_newer: bool,
    /// Whether a top-level field is wanted, even if the reader has dropped it.
    pub names_field: &'a dyn Fn(&str) -> bool,
}

impl Evolution<'_> {
    /// Returns whether a field that the reader lacks stays.
    pub(crate) fn keeps(&self, name: &str, is_top_level: bool) -> bool {
        !self.is_reader_newer || (is_top_level && (self.names_field)(name))
    }
}

impl std::fmt::Debug for Evolution<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut fields = f.debug_struct("Evolution");
        fields.field("is_reader_newer", &self.is_reader_newer).finish_non_exhaustive()
    }
}
