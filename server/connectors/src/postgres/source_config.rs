//! The options of a PostgreSQL source.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::checkpoint::MAIN_TABLE;
use super::table::{IDENTIFIER_BYTES_MAX, Identifier, quote};
use super::url::PostgresUrl;
use crate::error::ConfigError;
use crate::secrets::SecretName;
use crate::tls::CaPem;

const TABLES_MAX: usize = 256;

/// The options of a PostgreSQL source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PostgresSourceConfig {
    pub(crate) url: PostgresUrl,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) password_secret: Option<SecretName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ca_pem: Option<CaPem>,
    #[serde(default = "Identifier::default_schema")]
    schema: Identifier,
    /// The table for the connector's own topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    table: Option<Identifier>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    tables: Vec<TableEntry>,
    /// An existing publication, which the source never changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) publication: Option<Identifier>,
    /// The name of a replication slot that outlives the source.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) slot: Option<String>,
    #[serde(default = "default_snapshot")]
    pub(super) snapshot: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(
    untagged,
    expecting = "expected a name of 1 to 63 bytes, or an object with table, schema and topic"
)]
enum TableEntry {
    Name(Identifier),
    Options(TableOptions),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct TableOptions {
    #[serde(skip_serializing_if = "Option::is_none")]
    schema: Option<Identifier>,
    table: Identifier,
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<String>,
}

/// A table that the options name.
#[derive(Clone)]
pub(super) struct WantedTable {
    /// The key of its progress in a checkpoint. With another topic, a table starts anew.
    pub(super) id: String,
    pub(super) schema: Identifier,
    pub(super) name: Identifier,
    topic: Option<String>,
}

fn default_snapshot() -> bool {
    true
}

fn is_slot_name(name: &str) -> bool {
    (1..=IDENTIFIER_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
}

impl PostgresSourceConfig {
    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        self.url.check_trust(self.ca_pem.as_ref())?;
        if self.slot.as_deref().is_some_and(|name| !is_slot_name(name)) {
            return Err(ConfigError::invalid(format!(
                "slot must have 1 to {IDENTIFIER_BYTES_MAX} lower-case letters, digits and \
                 underscores"
            )));
        }
        let tables = self.wanted_tables();
        let names: BTreeSet<_> =
            tables.iter().map(|one| (one.schema.as_str(), one.name.as_str())).collect();
        if names.len() == tables.len() && (1..=TABLES_MAX).contains(&names.len()) {
            return Ok(());
        }
        let reason = format!("table and tables must name 1 to {TABLES_MAX} different tables");
        Err(ConfigError::Invalid(reason))
    }

    pub(crate) fn needs_level_9(&self) -> bool {
        self.url.needs_level_9()
            || !self.tables.is_empty()
            || self.publication.is_some()
            || self.slot.is_some()
    }

    /// Refuses the changes after which the stored position would mean something else.
    pub(crate) fn check_edit(&self, new: &Self) -> Result<(), ConfigError> {
        if self.publication != new.publication || self.url.database != new.url.database {
            let reason = "the database and the publication cannot change; create another connector";
            return Err(ConfigError::invalid(reason));
        }
        if self.slot != new.slot {
            return Err(ConfigError::invalid("the slot cannot change; create another connector"));
        }
        if self.schema != new.schema || (new.table.is_some() && self.table != new.table) {
            let reason = "schema and table cannot change; list further tables in tables";
            return Err(ConfigError::invalid(reason));
        }
        Ok(())
    }

    /// Returns the name and the topic of each table, for a connector whose topic is `own`.
    pub(crate) fn topics(&self, own: &str) -> Vec<(String, String)> {
        let describe = |WantedTable { id, schema, name, topic }: WantedTable| {
            let topic = match topic {
                Some(topic) => topic,
                None if id == MAIN_TABLE => own.to_owned(),
                None => format!("{own}.{}", name.as_str()),
            };
            (format!("{}.{}", schema.as_str(), name.as_str()), topic)
        };
        self.wanted_tables().into_iter().map(describe).collect()
    }

    pub(super) fn wanted_tables(&self) -> Vec<WantedTable> {
        let mut tables = Vec::new();
        if let Some(name) = self.table.clone() {
            let (id, schema) = (MAIN_TABLE.to_owned(), self.schema.clone());
            tables.push(WantedTable { id, schema, name, topic: None });
        }
        for entry in &self.tables {
            let (schema, name, topic) = match entry.clone() {
                TableEntry::Name(name) => (None, name, None),
                TableEntry::Options(options) => (options.schema, options.table, options.topic),
            };
            let schema = schema.unwrap_or_else(|| self.schema.clone());
            let suffix = topic.as_deref().unwrap_or_default();
            let id = format!("{}.{}{suffix}", quote(schema.as_str()), quote(name.as_str()));
            tables.push(WantedTable { id, schema, name, topic });
        }
        tables
    }
}
