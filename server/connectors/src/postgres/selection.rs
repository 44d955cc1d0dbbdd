//! The columns and rows that a source takes of a table (rule F6f).
//!
//! They become a column list and a row filter of the publication, so PostgreSQL sends nothing else.
//! Snapshots follow the publication too, and not the options, so the two always agree.
//!
//! # F6f. The publication decides the columns and rows
//!
//! The options only write the table's entry in the publication. Snapshots and lookups follow that
//! entry, which names columns by number. An edit replaces it in one transaction, and starts a
//! reload.
//!
//! *Without it:* an excluded column is renamed, and the next snapshot publishes it.

use serde::Serialize;
use sha2::{Digest as _, Sha256};

use super::session::Session;
use super::split_table::SplitTable;
use super::table::{Identifier, Table, list, quote};
use crate::error::{ConfigError, ConnectorError};

/// The entry of table `$2` in publication `$1`: its column numbers, and whether it has a filter.
/// `to_jsonb` reads the columns that older versions lack.
const ENTRY: &str = "SELECT CASE WHEN to_jsonb(r) ->> 'prattrs' IS NOT NULL \
    THEN ARRAY(SELECT jsonb_array_elements_text(to_jsonb(r) -> 'prattrs')::int2) END, \
    to_jsonb(r) ->> 'prqual' IS NOT NULL \
    FROM pg_publication_rel r JOIN pg_publication p ON p.oid = r.prpubid \
    WHERE p.pubname = $1::name AND r.prrelid = $2::oid";

/// The filter in effect. There is none if the publication also has the table's whole schema.
const FILTER: &str = "SELECT (SELECT pg_get_expr(qual, relid) \
    FROM pg_get_publication_tables($1) WHERE relid = $2::oid LIMIT 1)";

/// The options that choose the columns and rows of one table.
#[derive(Clone, Default, PartialEq, Eq, Serialize)]
pub(super) struct Selection {
    pub(super) included: Option<Vec<Identifier>>,
    pub(super) excluded: Option<Vec<Identifier>>,
    pub(super) filter: Option<String>,
}

/// The part of a table that a publication sends.
#[derive(Default)]
pub(super) struct PublishedPart {
    /// The numbers of the listed columns.
    pub(super) columns: Option<Vec<i16>>,
    /// The condition on rows, as PostgreSQL prints it.
    pub(super) filter: Option<String>,
}

impl Selection {
    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        let is_unusable = |filter: &String| filter.trim().is_empty() || filter.contains('\0');
        let reason = if self.included.is_some() && self.excluded.is_some() {
            "a table takes either columns or exclude_columns"
        } else if self.named_columns().is_some_and(<[Identifier]>::is_empty) {
            "columns and exclude_columns must name at least one column"
        } else if self.filter.as_ref().is_some_and(is_unusable) {
            "where must be an SQL condition"
        } else {
            return Ok(());
        };
        Err(ConfigError::invalid(reason))
    }

    pub(super) fn is_everything(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn named_columns(&self) -> Option<&[Identifier]> {
        self.included.as_deref().or(self.excluded.as_deref())
    }

    pub(super) fn has_column(&self, column: &str) -> bool {
        let Some(names) = self.named_columns() else { return true };
        let is_named = names.iter().any(|name| name.as_str() == column);
        is_named == self.included.is_some()
    }

    /// Returns a hash by which a checkpoint notices an edit, or `None` for the whole table.
    pub(super) fn digest(&self) -> Option<u64> {
        if self.is_everything() {
            return None;
        }
        let json = serde_json::to_vec(self).expect("it can be serialized");
        Sha256::digest(json).first_chunk().copied().map(u64::from_be_bytes)
    }

    /// Returns what follows the table's name in `ALTER PUBLICATION ... ADD TABLE`.
    pub(super) fn clauses(&self, table: &Table) -> Result<String, ConnectorError> {
        let mut clauses = String::new();
        if let Some(names) = self.named_columns() {
            self.check_columns(table, names)?;
            let chosen =
                table.columns.iter().filter(|one| !one.is_generated && self.has_column(&one.name));
            clauses = format!(" ({})", list(chosen, |column| column.quoted.clone()));
        }
        if let Some(filter) = &self.filter {
            // The line break ends a comment.
            clauses.push_str(&format!(" WHERE ({filter}\n)"));
        }
        Ok(clauses)
    }

    fn check_columns(&self, table: &Table, names: &[Identifier]) -> Result<(), ConnectorError> {
        let refuse = |column: &str, problem: &str| {
            Err(ConnectorError::fatal(format!(
                "column {} of table {} {problem}; correct columns or exclude_columns",
                quote(column),
                table.quoted
            )))
        };
        for name in names.iter().map(Identifier::as_str) {
            // A misspelled exclusion would publish the column.
            let Some(index) = table.position(name) else { return refuse(name, "does not exist") };
            if table.columns[index].is_generated && self.has_column(name) {
                return refuse(name, "is generated, and cannot be published");
            }
        }
        match table.key_columns().find(|column| !self.has_column(&column.name)) {
            Some(column) => refuse(&column.name, "is in the primary key, and must be published"),
            None => Ok(()),
        }
    }
}

impl PublishedPart {
    /// Returns `None` unless the publication lists the table, or its partitions in its place.
    pub(super) async fn read(
        session: &Session,
        publication: &str,
        table: &Table,
    ) -> Result<Option<Self>, ConnectorError> {
        let part = Self::read_entry(session, publication, table.oid).await?;
        if part.is_none()
            && table.is_partitioned
            && let Some(split) = SplitTable::find(session, publication, table.oid).await?
        {
            return Self::read_entry(session, &split.anchor, table.oid).await;
        }
        Ok(part)
    }

    pub(super) async fn read_entry(
        session: &Session,
        publication: &str,
        oid: u32,
    ) -> Result<Option<Self>, ConnectorError> {
        let oid = oid.to_string();
        let Some(row) = session.query(ENTRY, &[publication, &oid]).await?.pop() else {
            return Ok(None);
        };
        let mut part = Self { columns: row.try_get(0)?, filter: None };
        if row.try_get::<_, bool>(1)? {
            part.filter = session.query_value(FILTER, &[publication, &oid]).await?;
        }
        Ok(Some(part))
    }

    pub(super) fn is_everything(&self) -> bool {
        self.columns.is_none() && self.filter.is_none()
    }
}
