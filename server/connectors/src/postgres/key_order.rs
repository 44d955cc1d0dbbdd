//! Compares primary keys as their index does.
//!
//! A bare `>` is looked up in the search path. For an extension's type, such as `citext`, it may
//! then be the operator of another type, which disagrees with `ORDER BY`.

use super::session::Session;
use super::table::{Table, quote};
use crate::error::ConnectorError;

/// For each key column of table `$1`: its name, its base type, the type that its operators take,
/// and the operators with the B-tree strategies 3 (equal) and 5 (greater). The first `LIMIT`
/// keeps the planner from resolving the base types of all other columns too.
const OPERATORS: &str = "SELECT a.attname::text, format_type(base.id, -1), \
    format_type(CASE operand.typtype WHEN 'p' THEN base.id ELSE operand.oid END, -1), \
    operators.equal, operators.greater \
    FROM pg_index i CROSS JOIN generate_series(0, i.indnkeyatts - 1) place \
    CROSS JOIN LATERAL (SELECT attname, atttypid FROM pg_attribute \
        WHERE attrelid = i.indrelid AND attnum = i.indkey[place] LIMIT 1) a \
    JOIN pg_opclass c ON c.oid = i.indclass[place] \
    JOIN pg_type operand ON operand.oid = c.opcintype, \
    LATERAL (WITH RECURSIVE chain (id, depth) AS (SELECT a.atttypid, 0 UNION ALL \
        SELECT typbasetype, depth + 1 FROM chain JOIN pg_type ON oid = id AND typbasetype <> 0) \
        SELECT id FROM chain ORDER BY depth DESC LIMIT 1) base, \
    LATERAL (SELECT min(sql) FILTER (WHERE amopstrategy = 3) AS equal, \
        min(sql) FILTER (WHERE amopstrategy = 5) AS greater \
        FROM pg_amop JOIN pg_operator o ON o.oid = amopopr, \
        format('OPERATOR(%s.%s)', o.oprnamespace::regnamespace, o.oprname) sql \
        WHERE amopfamily = c.opcfamily AND amoplefttype = c.opcintype \
        AND amoprighttype = c.opcintype \
        AND amopmethod = (SELECT oid FROM pg_am WHERE amname = 'btree')) operators \
    WHERE i.indrelid = $1::oid AND i.indisprimary ORDER BY place";

/// Builds conditions on the key of the row `t`, with one text parameter per key column.
pub(super) struct KeyOrder {
    parts: Vec<KeyPart>,
}

/// The SQL for one key column. Both operands have exactly the operators' type, so that no other
/// operator in the same schema is a better match.
struct KeyPart {
    column: String,
    parameter: String,
    equal: String,
    greater: String,
}

impl KeyOrder {
    pub(super) async fn describe(session: &Session, table: &Table) -> Result<Self, ConnectorError> {
        let mut parts = Vec::new();
        if table.key.is_empty() {
            return Ok(Self { parts });
        }
        for row in session.query(OPERATORS, &[&table.oid.to_string()]).await? {
            let name: String = row.try_get(0)?;
            let base_type: String = row.try_get(1)?;
            let operand_type: String = row.try_get(2)?;
            let equal: Option<String> = row.try_get(3)?;
            let greater: Option<String> = row.try_get(4)?;
            let number = parts.len() + 1;
            parts.push(KeyPart {
                column: format!("t.{}::{operand_type}", quote(&name)),
                parameter: format!("${number}::{base_type}::{operand_type}"),
                // A key `WITHOUT OVERLAPS` has a GiST index, over built-in types and ranges.
                equal: equal.unwrap_or_else(|| "=".to_owned()),
                greater: greater.unwrap_or_else(|| ">".to_owned()),
            });
        }
        if parts.len() != table.key.len() {
            let reason = format!("the primary key of table {} is being changed", table.quoted);
            return Err(ConnectorError::retryable(reason));
        }
        Ok(Self { parts })
    }

    /// Returns the condition that the key equals the parameters.
    pub(super) fn equality(&self) -> String {
        self.parts.iter().map(KeyPart::equality).collect::<Vec<_>>().join(" AND ")
    }

    /// Returns disjoint ranges of the index that together have the keys after the parameters. A
    /// comparison of rows takes one operator, so each run of columns that share it gets a range.
    pub(super) fn later_ranges(&self) -> Vec<String> {
        let mut ranges = Vec::new();
        let mut equal_prefix: Vec<String> = Vec::new();
        for run in self.parts.chunk_by(|left, right| left.greater == right.greater) {
            let columns: Vec<&str> = run.iter().map(|part| part.column.as_str()).collect();
            let values: Vec<&str> = run.iter().map(|part| part.parameter.as_str()).collect();
            let greater = &run[0].greater;
            let mut conditions = equal_prefix.clone();
            conditions.push(format!("({}) {greater} ({})", columns.join(", "), values.join(", ")));
            ranges.push(conditions.join(" AND "));
            equal_prefix.extend(run.iter().map(KeyPart::equality));
        }
        ranges
    }
}

impl KeyPart {
    fn equality(&self) -> String {
        format!("{} {} {}", self.column, self.equal, self.parameter)
    }
}
