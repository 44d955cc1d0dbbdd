//! The options of a PostgreSQL source.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::checkpoint::MAIN_TABLE;
use super::selection::Selection;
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
    /// Whether the source ignores updates, deletes and truncations of all its tables.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    insert_only: bool,
    // The remaining options apply to `table`.
    #[serde(skip_serializing_if = "Option::is_none")]
    columns: Option<Vec<Identifier>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    exclude_columns: Option<Vec<Identifier>>,
    #[serde(rename = "where", skip_serializing_if = "Option::is_none")]
    filter: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    full_row: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(
    untagged,
    expecting = "expected a name of 1 to 63 bytes, or an object with table, schema and topic, \
                 and optionally columns, exclude_columns, where and full_row"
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
    #[serde(skip_serializing_if = "Option::is_none")]
    columns: Option<Vec<Identifier>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    exclude_columns: Option<Vec<Identifier>>,
    #[serde(rename = "where", skip_serializing_if = "Option::is_none")]
    filter: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    full_row: bool,
}

/// A table that the options name.
#[derive(Clone)]
pub(super) struct WantedTable {
    /// The key of its progress in a checkpoint. With another topic, a table starts anew.
    pub(super) id: String,
    pub(super) schema: Identifier,
    pub(super) name: Identifier,
    topic: Option<String>,
    pub(super) selection: Selection,
    /// Whether all of a row's values identify it, in place of a primary key.
    pub(super) is_full_row: bool,
    pub(super) is_insert_only: bool,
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
        // An exclusion beside `tables` would seem to protect those too.
        let has_bare_name = self.tables.iter().any(|entry| matches!(entry, TableEntry::Name(_)));
        let has_main_options = self.full_row || !self.main_selection().is_everything();
        if has_main_options && (self.table.is_none() || has_bare_name) {
            return Err(ConfigError::invalid(
                "columns, exclude_columns, where and full_row apply only to table; write tables as \
                 objects, and put its own options into each entry",
            ));
        }
        tables.iter().try_for_each(|table| self.validate_table(table))?;
        let names: BTreeSet<_> =
            tables.iter().map(|one| (one.schema.as_str(), one.name.as_str())).collect();
        if names.len() == tables.len() && (1..=TABLES_MAX).contains(&names.len()) {
            return Ok(());
        }
        let reason = format!("table and tables must name 1 to {TABLES_MAX} different tables");
        Err(ConfigError::Invalid(reason))
    }

    fn validate_table(&self, table: &WantedTable) -> Result<(), ConfigError> {
        let reason = if self.publication.is_some() && !table.selection.is_everything() {
            "the source never changes a given publication; put the column list and the row \
             filter there, in place of columns, exclude_columns and where"
        } else if table.is_full_row && self.insert_only {
            "full_row does not apply with insert_only, which needs no key"
        } else if table.is_full_row && table.selection.named_columns().is_some() {
            "full_row needs all columns; to leave some out, add a primary key or set insert_only"
        } else {
            return table.selection.validate();
        };
        Err(ConfigError::invalid(reason))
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
        let known = self.wanted_tables();
        let has_other_key = |table: &WantedTable| {
            known.iter().any(|old| old.id == table.id && old.is_full_row != table.is_full_row)
        };
        if self.insert_only != new.insert_only || new.wanted_tables().iter().any(has_other_key) {
            let reason = "insert_only and full_row cannot change; create another connector";
            return Err(ConfigError::invalid(reason));
        }
        if self.schema != new.schema || (new.table.is_some() && self.table != new.table) {
            let reason = "schema and table cannot change; list further tables in tables";
            return Err(ConfigError::invalid(reason));
        }
        Ok(())
    }

    /// Returns the name and the topic of each table, for a connector whose topic is `own`.
    pub(crate) fn topics(&self, own: &str) -> Vec<(String, String)> {
        let describe = |WantedTable { id, schema, name, topic, .. }: WantedTable| {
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
            tables.push(WantedTable {
                id: MAIN_TABLE.to_owned(),
                schema: self.schema.clone(),
                name,
                topic: None,
                selection: self.main_selection(),
                is_full_row: self.full_row,
                is_insert_only: self.insert_only,
            });
        }
        for entry in &self.tables {
            let options = entry.options();
            let schema = options.schema.unwrap_or_else(|| self.schema.clone());
            let suffix = options.topic.as_deref().unwrap_or_default();
            let id =
                format!("{}.{}{suffix}", quote(schema.as_str()), quote(options.table.as_str()));
            tables.push(WantedTable {
                id,
                schema,
                name: options.table,
                topic: options.topic,
                selection: Selection {
                    included: options.columns,
                    excluded: options.exclude_columns,
                    filter: options.filter,
                },
                is_full_row: options.full_row,
                is_insert_only: self.insert_only,
            });
        }
        tables
    }

    fn main_selection(&self) -> Selection {
        Selection {
            included: self.columns.clone(),
            excluded: self.exclude_columns.clone(),
            filter: self.filter.clone(),
        }
    }
}

impl TableEntry {
    fn options(&self) -> TableOptions {
        match self {
            Self::Options(options) => options.clone(),
            Self::Name(name) => TableOptions {
                schema: None,
                table: name.clone(),
                topic: None,
                columns: None,
                exclude_columns: None,
                filter: None,
                full_row: false,
            },
        }
    }
}
