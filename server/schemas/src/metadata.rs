//! The tags and properties that a client can attach to a schema.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Encloses the metadata in a stored text. No schema starts with it, and JSON escapes it.
const DELIMITER: char = '\0';

/// The metadata of a schema, which is part of its identity. Its JSON is a stored form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metadata {
    /// The tags of each field path.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tags: Option<BTreeMap<String, BTreeSet<String>>>,
    /// Values by name, such as an owner.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub properties: Option<BTreeMap<String, String>>,
    /// The properties that clients should not log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sensitive: Option<BTreeSet<String>>,
}

impl Metadata {
    /// Returns what is stored before a schema's text, where mirrors and backups copy it too.
    pub fn to_prefix(&self) -> String {
        let given = Self {
            tags: self.tags.clone().filter(|one| !one.is_empty()),
            properties: self.properties.clone().filter(|one| !one.is_empty()),
            sensitive: self.sensitive.clone().filter(|one| !one.is_empty()),
        };
        if given == Self::default() {
            return String::new();
        }
        let json = serde_json::to_string(&given).expect("all keys are text");
        format!("{DELIMITER}{json}{DELIMITER}")
    }

    /// Splits a stored text into its metadata and its schema.
    ///
    /// # Errors
    ///
    /// The metadata is corrupt.
    pub fn split(stored: &str) -> serde_json::Result<(Option<Self>, &str)> {
        match stored.strip_prefix(DELIMITER).and_then(|rest| rest.split_once(DELIMITER)) {
            Some((json, text)) => Ok((Some(serde_json::from_str(json)?), text)),
            None => Ok((None, stored)),
        }
    }
}
