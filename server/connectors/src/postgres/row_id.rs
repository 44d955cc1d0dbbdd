//! The keys of rows that have no primary key (rule F6g).
//!
//! # F6g. A row without a key is deleted with its last copy
//!
//! With `full_row`, the key is a hash of the row. Once a deletion is visible, the source searches
//! the table for an equal row. If there is one, it publishes no tombstone: the log will have that
//! row's deletion.
//!
//! *Without it:* one of two equal rows is deleted, and the topic has neither.

use sha2::{Digest as _, Sha256};
use tokio_postgres::types::Type;

use super::change::{Field, row_json};
use super::session::Session;
use super::table::{Table, text_array};
use crate::error::ConnectorError;

/// The types that a search compares by value too, so that it can use an index.
const SEARCHED_TYPES: [Type; 9] = [
    Type::INT2,
    Type::INT4,
    Type::INT8,
    Type::TEXT,
    Type::VARCHAR,
    Type::UUID,
    Type::DATE,
    Type::TIMESTAMP,
    Type::TIMESTAMPTZ,
];

/// The origin of a row's key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RowId {
    /// A hash of its values. Equal rows share it.
    Content,
    /// Its position in the snapshot or in the log. No later change can name it.
    Position,
}

/// Hashes a row. Leaving out `NULL` keeps the hashes valid when the table gains a column.
pub(super) fn content_id(fields: &[Field<'_>]) -> String {
    let json = row_json(fields.iter().filter(|field| field.text.is_some()));
    let hash = Sha256::digest(json);
    let start = hash.first_chunk().expect("the hash has 32 bytes");
    format!("{:032x}", u128::from_be_bytes(*start))
}

/// Returns whether the table now has a row with the [`content_id`] of `fields`.
pub(super) async fn has_equal_row(
    session: &Session,
    table: &Table,
    fields: &[Field<'_>],
) -> Result<bool, ConnectorError> {
    let mut conditions = Vec::new();
    let mut values = Vec::new();
    for column in table.published_columns() {
        let name = &column.quoted;
        let field = fields.iter().find(|field| field.name == column.name);
        let Some(text) = field.and_then(|field| field.text) else {
            conditions.push(format!("num_nulls(t.{name}) = 1"));
            continue;
        };
        values.push(text);
        let number = values.len();
        if let Some(known) = SEARCHED_TYPES.iter().find(|one| one.oid() == column.type_oid) {
            conditions.push(format!("t.{name} = ${number}::{}", known.name()));
        }
        // Some types have no equality, and that of others ignores differences in the text.
        conditions.push(format!("({})[1] = ${number}", text_array([column])));
    }
    let condition = conditions.join(" AND ");
    let sql = format!("SELECT 1 FROM {} AS t WHERE {condition} LIMIT 1", table.own_rows());
    Ok(session.find_row(&sql, &values).await?.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postgres::table::ValueKind;

    #[test]
    fn id_depends_on_names_and_values_but_not_on_added_columns() {
        let field = |name, text| Field { name, kind: ValueKind::Text, text };
        let id = content_id(&[field("a", Some("x"))]);
        assert_eq!(id, content_id(&[field("a", Some("x")), field("b", None)]));
        assert_ne!(id, content_id(&[field("a", None), field("b", Some("x"))]));
        assert_ne!(id, content_id(&[field("a", Some("x")), field("b", Some(""))]));
    }
}
