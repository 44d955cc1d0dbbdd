//! Keeps a tombstone from triggering the `ON DELETE` actions of foreign keys.
//!
//! A tombstone does not show that the referring rows should go: its row may continue under another
//! key, or their move to another parent may still be on its way in another topic.

use tokio_postgres::error::DbError;

use super::session::Session;
use super::table::Table;
use crate::error::ConnectorError;

/// Marks the tombstone of a row that continues under another key.
pub(super) const KEY_CHANGED_HEADER: &str = "postgres-key-changed";

/// Fails as a plain foreign key would, if deleting the row that [`lock_sql`] found would delete or
/// change another row. As a separate statement, it sees the writers that the lock waited for.
pub(super) const CHECK_REFERENCES: &str = "DO $$ DECLARE \
    target text[] := current_setting('sprawl.old_row'); link record; is_used bool; \
    BEGIN FOR link IN SELECT k.conname, k.conrelid::regclass AS child, \
        CASE WHEN r.relkind <> 'p' THEN 'ONLY' END AS scope, \
        (SELECT string_agg(format('t.%I = c.%I', p.attname, c.attname), ' AND ') \
            FROM unnest(k.confkey, k.conkey) pair (parent, child) \
            JOIN pg_attribute p ON p.attrelid = k.confrelid AND p.attnum = pair.parent \
            JOIN pg_attribute c ON c.attrelid = k.conrelid AND c.attnum = pair.child) AS refers \
        FROM pg_constraint k JOIN pg_class r ON r.oid = k.conrelid \
        WHERE k.confrelid = target[2]::oid AND k.confdeltype IN ('c', 'n', 'd') \
        AND NOT EXISTS (SELECT FROM pg_constraint origin \
            WHERE origin.oid = k.conparentid AND origin.confrelid = k.confrelid) LOOP \
        IF row_security_active(link.child) THEN RAISE insufficient_privilege USING MESSAGE = \
            format('row-level security on %s may hide references to a deleted row', link.child); \
        END IF; \
        EXECUTE format('SELECT EXISTS (SELECT FROM %s t JOIN %s %s c ON %s \
            WHERE t.tableoid = $1 AND t.ctid = $2 AND (c.tableoid <> $1 OR c.ctid <> $2))', \
            target[1]::oid::regclass, link.scope, link.child, link.refers) \
            INTO is_used USING target[2]::oid, target[3]::tid; \
        IF is_used THEN RAISE foreign_key_violation USING CONSTRAINT = link.conname, \
            DATATYPE = 'sprawl.cascade', MESSAGE = \
            format('foreign key %I would cascade the deletion', link.conname); \
        END IF; \
    END LOOP; END $$";

const HAS_ACTIONS: &str = "WITH RECURSIVE family (member) AS (SELECT $1::oid \
    UNION SELECT inhrelid FROM pg_inherits JOIN family ON inhparent = member) \
    SELECT EXISTS (SELECT FROM pg_constraint JOIN family ON confrelid = member \
    WHERE confdeltype IN ('c', 'n', 'd'))";

/// Returns whether a deletion from the table can cascade. The lock keeps new foreign keys out until
/// the transaction ends.
pub(super) async fn can_cascade(session: &Session, table: &Table) -> Result<bool, ConnectorError> {
    session.run(&format!("LOCK TABLE {} IN ROW EXCLUSIVE MODE", table.quoted)).await?;
    session.query_value(HAS_ACTIONS, &[&table.oid.to_string()]).await
}

/// Returns whether [`CHECK_REFERENCES`] found a referring row. Its error has the code of any
/// foreign key, and a tag in a field that PostgreSQL leaves empty for those.
pub(super) fn would_cascade(report: &DbError) -> bool {
    report.datatype() == Some("sprawl.cascade")
}

/// Returns SQL that locks the row `t` of `rows` against new references. It leaves the row's address
/// in a setting, because a `DO` block takes no parameters.
pub(super) fn lock_sql(table: &Table, rows: &str) -> String {
    format!(
        "SELECT set_config('sprawl.old_row', coalesce((\
         SELECT ARRAY['{}', t.tableoid::text, t.ctid::text]::text \
         FROM {rows} FOR UPDATE OF t), '{{}}'), true)",
        table.oid,
    )
}
