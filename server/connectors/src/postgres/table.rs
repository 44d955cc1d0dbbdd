//! Table descriptions from PostgreSQL's catalog, and the quoting of identifiers.
//!
//! The names of columns and types in a statement always come from such a description.

use serde::{Deserialize, Serialize};
use tokio_postgres::types::Type;

use super::selection::Selection;
use super::session::Session;
use crate::error::{ConfigError, ConnectorError};

/// PostgreSQL would silently truncate a longer identifier.
pub(super) const IDENTIFIER_BYTES_MAX: usize = 63;

const DESCRIBE: &str = "SELECT c.oid, c.relkind = 'p', c.relreplident IN ('d', 'f') \
    AND coalesce(i.indimmediate, false), a.attname::text, format_type(a.atttypid, a.atttypmod), \
    a.atttypid, base.id, a.attgenerated <> '', a.attidentity = 'a', \
    array_position((i.indkey::int2[])[0:i.indnkeyatts - 1], a.attnum), a.attnum, \
    a.attnotnull OR t.typnotnull, \
    c.relkind = 'p' AND current_setting('server_version_num')::int < 150000, \
    NOT EXISTS (SELECT FROM pg_collation WHERE oid = a.attcollation AND NOT collisdeterministic), \
    (SELECT format('OPERATOR(%s.=)', oprnamespace::regnamespace) FROM pg_operator \
        WHERE oprname = '=' AND oprleft = base.id AND oprright = base.id \
        AND oprnamespace = base.typnamespace) \
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
    JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped \
    JOIN pg_type t ON t.oid = a.atttypid \
    CROSS JOIN LATERAL (WITH RECURSIVE chain AS (\
        SELECT t.oid, t.typbasetype, t.typnamespace UNION ALL \
        SELECT b.oid, b.typbasetype, b.typnamespace \
        FROM pg_type b JOIN chain ON b.oid = chain.typbasetype) \
        SELECT oid AS id, typnamespace FROM chain WHERE typbasetype = 0 LIMIT 1) base \
    LEFT JOIN pg_index i ON i.indrelid = c.oid AND i.indisprimary \
    WHERE n.nspname = $1::name AND c.relname = $2::name AND c.relkind IN ('r', 'p') \
    ORDER BY a.attnum";

/// The types whose equal values have the same text, unless their collation is nondeterministic.
const TYPES_WITH_ONE_SPELLING: [Type; 11] = [
    Type::BOOL,
    Type::INT2,
    Type::INT4,
    Type::INT8,
    Type::TEXT,
    Type::VARCHAR,
    Type::BYTEA,
    Type::UUID,
    Type::DATE,
    Type::TIMESTAMP,
    Type::TIMESTAMPTZ,
];

/// The name of a schema, table or column, exactly as the catalog has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Identifier(String);

impl TryFrom<String> for Identifier {
    type Error = ConfigError;

    fn try_from(name: String) -> Result<Self, ConfigError> {
        if (1..=IDENTIFIER_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control) {
            return Ok(Self(name));
        }
        Err(ConfigError::invalid(format!(
            "the name of a schema, table or column has 1 to {IDENTIFIER_BYTES_MAX} bytes and no \
             control characters"
        )))
    }
}

impl Identifier {
    pub(super) fn default_schema() -> Self {
        Self("public".to_owned())
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }
}

/// Returns a name as a quoted SQL identifier.
pub(super) fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Joins one SQL fragment per column with commas.
pub(super) fn list<'a>(
    columns: impl IntoIterator<Item = &'a Column>,
    fragment: impl FnMut(&'a Column) -> String,
) -> String {
    columns.into_iter().map(fragment).collect::<Vec<_>>().join(", ")
}

/// The groups of types that have their own JSON form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ValueKind {
    Boolean,
    Integer,
    Decimal,
    Json,
    Timestamp,
    Date,
    Bytes,
    Text,
}

impl ValueKind {
    pub(super) fn of_type(oid: u32) -> Self {
        match Type::from_oid(oid) {
            Some(Type::BOOL) => Self::Boolean,
            Some(Type::INT2 | Type::INT4 | Type::INT8 | Type::OID) => Self::Integer,
            Some(Type::FLOAT4 | Type::FLOAT8 | Type::NUMERIC) => Self::Decimal,
            Some(Type::JSON | Type::JSONB) => Self::Json,
            Some(Type::TIMESTAMP | Type::TIMESTAMPTZ) => Self::Timestamp,
            Some(Type::DATE) => Self::Date,
            Some(Type::BYTEA) => Self::Bytes,
            _ => Self::Text,
        }
    }
}

pub(super) struct Column {
    pub(super) name: String,
    pub(super) quoted: String,
    /// The type with its modifiers, as PostgreSQL quotes it.
    pub(super) sql_type: String,
    pub(super) type_oid: u32,
    pub(super) kind: ValueKind,
    pub(super) is_generated: bool,
    /// Whether the messages of a source have the column. Only version 18 logs generated ones.
    pub(super) is_published: bool,
    /// The number in the catalog, which a rename keeps.
    pub(super) number: i16,
    /// Whether the column is `GENERATED ALWAYS AS IDENTITY`, which cannot be updated.
    pub(super) is_identity: bool,
    /// Whether equal values may differ in their text, as `1.0` and `1.00` do.
    pub(super) has_spellings: bool,
    /// The type's own equality. A bare `=` compares an extension's type as another type, if its
    /// schema is not in the search path.
    pub(super) equality: String,
}

pub(super) struct Table {
    pub(super) oid: u32,
    /// `schema.table`, for messages.
    pub(super) name: String,
    pub(super) quoted: String,
    pub(super) is_partitioned: bool,
    /// Whether it is partitioned on a server before version 15. There, a stream decides at a
    /// table's first change whether it is published, despite a later attach or detach (rule F6i).
    pub(super) stream_ignores_attach: bool,
    /// Whether the log identifies updated and deleted rows by at least their primary key.
    pub(super) logs_primary_key: bool,
    pub(super) columns: Vec<Column>,
    /// The indexes in `columns` of the primary key, in the key's order.
    pub(super) key: Vec<usize>,
    /// The indexes in `columns` of those that are `NOT NULL`.
    pub(super) required: Vec<usize>,
    /// The indexes in `columns` of the key columns that a sink also compares as text (rule F7h).
    pub(super) spelled: Vec<usize>,
    /// The options that decide about logged columns which have since been dropped or renamed.
    pub(super) former_columns: Selection,
}

impl Table {
    /// Reads a table's current description.
    pub(super) async fn describe(
        session: &Session,
        schema: &Identifier,
        table: &Identifier,
    ) -> Result<Self, ConnectorError> {
        let rows = session.query(DESCRIBE, &[&schema.0, &table.0]).await?;
        let quoted = format!("{}.{}", quote(&schema.0), quote(&table.0));
        let Some(first) = rows.first() else {
            return Err(ConnectorError::fatal(format!("table {quoted} does not exist")));
        };
        let mut columns = Vec::new();
        let mut key = Vec::new();
        let mut required = Vec::new();
        for (index, row) in rows.iter().enumerate() {
            let name: String = row.try_get(3)?;
            let base_type: u32 = row.try_get(6)?;
            let is_deterministic: bool = row.try_get(13)?;
            let has_one_spelling = TYPES_WITH_ONE_SPELLING.iter().any(|one| one.oid() == base_type);
            columns.push(Column {
                quoted: quote(&name),
                name,
                sql_type: row.try_get(4)?,
                type_oid: row.try_get(5)?,
                kind: ValueKind::of_type(base_type),
                is_generated: row.try_get(7)?,
                is_published: !row.try_get::<_, bool>(7)?,
                number: row.try_get(10)?,
                is_identity: row.try_get(8)?,
                has_spellings: !has_one_spelling || !is_deterministic,
                equality: row.try_get::<_, Option<String>>(14)?.unwrap_or_else(|| "=".to_owned()),
            });
            key.extend(row.try_get::<_, Option<i32>>(9)?.map(|position| (position, index)));
            required.extend(row.try_get::<_, bool>(11)?.then_some(index));
        }
        key.sort_unstable();
        Ok(Self {
            oid: first.try_get(0)?,
            name: format!("{}.{}", schema.0, table.0),
            quoted,
            is_partitioned: first.try_get(1)?,
            stream_ignores_attach: first.try_get(12)?,
            logs_primary_key: first.try_get(2)?,
            columns,
            key: key.into_iter().map(|(_, index)| index).collect(),
            required,
            spelled: Vec::new(),
            former_columns: Selection::default(),
        })
    }

    pub(super) fn position(&self, column: &str) -> Option<usize> {
        self.columns.iter().position(|one| one.name == column)
    }

    pub(super) fn published_columns(&self) -> impl Iterator<Item = &Column> {
        self.columns.iter().filter(|column| column.is_published)
    }

    /// Returns whether messages must leave out the column that the log has under this name.
    pub(super) fn withholds(&self, column: &str) -> bool {
        match self.position(column) {
            Some(index) => !self.columns[index].is_published,
            None => !self.former_columns.has_column(column),
        }
    }

    pub(super) fn key_columns(&self) -> impl Iterator<Item = &Column> {
        self.key.iter().map(|index| &self.columns[*index])
    }

    /// Describes each key column by what decides the text of a message key. Widening an integer or
    /// a string does not change that text, but changing the scale of a decimal does.
    pub(super) fn key_signature(&self) -> Vec<String> {
        let describe = |column: &Column| {
            let form = match column.kind {
                ValueKind::Integer => "integer",
                ValueKind::Timestamp => "timestamp",
                ValueKind::Text => "text",
                ValueKind::Boolean
                | ValueKind::Decimal
                | ValueKind::Json
                | ValueKind::Date
                | ValueKind::Bytes => column.sql_type.trim_start_matches("public."),
            };
            format!("{} {form}", column.quoted)
        };
        self.key_columns().map(describe).collect()
    }

    /// Returns whether a stored [`Self::key_signature`] describes the current key. Earlier releases
    /// named the schema of a domain only if it was not in the user's search path.
    pub(super) fn has_key_signature(&self, stored: &[String]) -> bool {
        let current = self.key_signature();
        if stored.len() != current.len() {
            return false;
        }
        self.key_columns().enumerate().all(|(index, column)| {
            let form = stored[index].strip_prefix(&format!("{} ", column.quoted));
            let is_same_type = form.is_some_and(|form| {
                column.sql_type == form || column.sql_type.ends_with(&format!(".{form}"))
            });
            is_same_type || stored[index] == current[index]
        })
    }

    /// Returns the SQL for the table with its partitions, but without tables that inherit from it.
    pub(super) fn own_rows(&self) -> String {
        format!("{}{}", if self.is_partitioned { "" } else { "ONLY " }, self.quoted)
    }

    /// Returns the key columns of the row `t` as an SQL list.
    pub(super) fn key_list(&self) -> String {
        list(self.key_columns(), |column| format!("t.{}", column.quoted))
    }
}

/// Returns SQL for a `text[]` of columns of the row `t`, in the form that the log has them. A cast
/// to `text` would differ for some types, such as `boolean`.
pub(super) fn text_array<'a>(columns: impl IntoIterator<Item = &'a Column>) -> String {
    let values = list(columns, |Column { quoted, .. }| {
        format!("CASE WHEN num_nulls(t.{quoted}) = 0 THEN concat(t.{quoted}) COLLATE \"C\" END")
    });
    format!("ARRAY[{values}]::text[]")
}
