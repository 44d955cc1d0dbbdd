//! Matches rows by their key, which a table may consider equal to one with another text (rule F7h).
//!
//! # F7h. Each spelling of a key is a row of its own
//!
//! `Ann` and `ann` are one `citext` key, but two message keys, whose partitions have no common
//! order. So a change of a source or a job applies only to the row with its own spelling. A row
//! that finds another spelling is a conflict, and waits for the tombstone of that one. If a foreign
//! key holds that tombstone back, the two become an update of the key.
//!
//! *Without it:* the tombstone of the old spelling arrives last, and deletes the new row.

use super::table::{Column, Table, ValueKind, list};

/// Returns SQL for the value of a column in a record of [`record_columns`].
pub(super) fn record_field(record: &str, column: &Column) -> String {
    if column.kind == ValueKind::Json {
        format!("{record}.{}::{}", column.quoted, column.sql_type)
    } else {
        format!("{record}.{}", column.quoted)
    }
}

/// Returns the column definitions of a record. `json_to_record` turns every `null` into SQL `NULL`,
/// so JSON passes through it as text.
pub(super) fn record_columns(table: &Table, indexes: &[usize]) -> String {
    let columns = indexes.iter().map(|index| &table.columns[*index]);
    list(columns, |Column { quoted, kind, sql_type, .. }| {
        let record_type = if *kind == ValueKind::Json { "text" } else { sql_type.as_str() };
        format!("{quoted} {record_type}")
    })
}

/// Returns the condition that a record names the row `t`.
pub(super) fn names_row(table: &Table, record: &str) -> String {
    let mut conditions = vec![has_equal_key(table, record)];
    for column in table.spelled.iter().map(|index| &table.columns[*index]) {
        let field = record_field(record, column);
        let name = &column.quoted;
        conditions.push(format!("concat(t.{name}) COLLATE \"C\" = concat({field})"));
    }
    conditions.join(" AND ")
}

/// Returns SQL that gives the rows of the tombstones `$2` the spelling of the rows `$1` with equal
/// keys. Both parameters are JSON arrays.
pub(super) fn respell_sql(table: &Table) -> String {
    let spelled = table.spelled.iter().map(|index| &table.columns[*index]);
    let values = list(spelled, |one| format!("{} = {}", one.quoted, record_field("r", one)));
    let columns = record_columns(table, &table.key);
    format!(
        "UPDATE {} AS t SET {values} FROM json_to_recordset($1::json) AS r({columns}), \
         json_to_recordset($2::json) AS d({columns}) WHERE {} AND {}",
        table.quoted,
        has_equal_key(table, "r"),
        names_row(table, "d"),
    )
}

fn has_equal_key(table: &Table, record: &str) -> String {
    let conditions = table.key_columns().map(|column| {
        format!("t.{} {} {}", column.quoted, column.equality, record_field(record, column))
    });
    conditions.collect::<Vec<_>>().join(" AND ")
}
