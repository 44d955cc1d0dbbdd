//! Keeps the tombstone of a changed primary key from cascading to rows that the source still has.

use super::table::Table;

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
            format('row-level security on %s may hide references to a changed key', link.child); \
        END IF; \
        EXECUTE format('SELECT EXISTS (SELECT FROM %s t JOIN %s %s c ON %s \
            WHERE t.tableoid = $1 AND t.ctid = $2 AND (c.tableoid <> $1 OR c.ctid <> $2))', \
            target[1]::oid::regclass, link.scope, link.child, link.refers) \
            INTO is_used USING target[2]::oid, target[3]::tid; \
        IF is_used THEN RAISE foreign_key_violation USING CONSTRAINT = link.conname, MESSAGE = \
            format('foreign key %I still refers to the old key of a row', link.conname); \
        END IF; \
    END LOOP; END $$";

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
