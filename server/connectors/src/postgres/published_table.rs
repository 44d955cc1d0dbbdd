//! A table of a source: its description, and the checks that the log has all of its changes.

use sprawl_core::tasks::connectors::SourceTable;

use super::checkpoint::{PublicationVersion, TableIdentity, TableProgress};
use super::fingerprint::types_version;
use super::key_order::KeyOrder;
use super::session::Session;
use super::source_config::WantedTable;
use super::table::Table;
use crate::error::ConnectorError;

/// The names and base types of the columns that messages have.
const COLUMN_TYPES: &str = "WITH RECURSIVE chain AS (\
    SELECT attnum, attname, atttypid AS id, atttypmod AS modifier FROM pg_attribute \
    WHERE attrelid = $1::oid AND attnum > 0 AND NOT attisdropped AND attgenerated = '' UNION ALL \
    SELECT attnum, attname, t.typbasetype, t.typtypmod \
    FROM chain JOIN pg_type t ON t.oid = chain.id AND t.typbasetype <> 0) \
    SELECT attname::text, format_type(id, modifier) \
    FROM chain JOIN pg_type t ON t.oid = chain.id AND t.typbasetype = 0 ORDER BY attnum";

const ENUM_TYPES: &str = "SELECT ARRAY(SELECT DISTINCT t.oid FROM pg_attribute a \
    JOIN pg_type t ON t.oid = a.atttypid AND t.typtype = 'e' WHERE a.attrelid = $1::oid)";

/// For each table in `$2` whose changes the publication has under the table's own name: whether
/// they are complete, and the catalog entry that includes the table or its schema.
const MEMBERSHIPS: &str = "SELECT c.oid, \
    p.pubinsert AND p.pubupdate AND p.pubdelete AND p.pubtruncate \
    AND to_jsonb(r) ->> 'prqual' IS NULL AND to_jsonb(r) ->> 'prattrs' IS NULL, \
    coalesce(r.oid, (SELECT min(d.objid) FROM pg_depend d JOIN pg_depend e USING (classid, objid) \
        WHERE d.refclassid = p.tableoid AND d.refobjid = p.oid \
        AND e.refclassid = 'pg_namespace'::regclass AND e.refobjid = c.relnamespace), p.oid) \
    FROM pg_publication p JOIN pg_class c ON c.oid = ANY ($2::oid[]) \
    LEFT JOIN pg_publication_rel r ON r.prpubid = p.oid AND r.prrelid = c.oid \
    WHERE p.pubname = $1::name AND c.oid IN (SELECT relid FROM pg_get_publication_tables($1))";

/// A value that changes with the publication `$1` and with the definitions of the tables `$2`.
const CATALOG_VERSION: &str = "SELECT coalesce(sum(hashtextextended(entry, 0)), 0)::text FROM (\
    SELECT concat_ws(' ', p.xmin, d.objid) FROM pg_publication p LEFT JOIN pg_depend d \
        ON d.refclassid = p.tableoid AND d.refobjid = p.oid WHERE p.pubname = $1::name \
    UNION ALL SELECT concat_ws(' ', oid, xmin) FROM pg_class WHERE oid = ANY (ARRAY(\
        WITH RECURSIVE tree (id) AS (SELECT unnest($2::oid[]) UNION ALL \
        SELECT inhrelid FROM tree JOIN pg_inherits ON inhparent = id) SELECT id FROM tree)) \
    UNION ALL SELECT concat_ws(' ', attrelid, attnum, xmin) FROM pg_attribute \
        WHERE attrelid = ANY ($2::oid[]) AND attnum > 0 \
    UNION ALL SELECT concat_ws(' ', indrelid, indexrelid) FROM pg_index WHERE indisreplident \
        AND ARRAY(SELECT relid::oid FROM pg_partition_ancestors(indrelid)) && $2::oid[] \
    UNION ALL SELECT indexrelid::text FROM pg_index \
        WHERE indrelid = ANY ($2::oid[]) AND indisprimary) entries (entry)";

/// An unlogged table among table `$1` and its partitions.
const UNLOGGED: &str = "WITH RECURSIVE tree (id) AS (SELECT $1::oid UNION ALL \
    SELECT inhrelid FROM tree JOIN pg_inherits ON inhparent = id) \
    SELECT oid::regclass::text FROM pg_class WHERE oid = ANY (ARRAY(TABLE tree)) \
    AND (relispartition OR oid = $1::oid) AND relkind = 'r' AND relpersistence = 'u' LIMIT 1";

/// A partition of table `$1` whose replica identity is an index that lacks a key column.
const UNKEYED: &str = "SELECT c.oid::regclass::text FROM pg_index i \
    JOIN pg_class c ON c.oid = i.indrelid AND c.relkind = 'r' AND c.relreplident = 'i' \
    JOIN pg_index k ON k.indrelid = c.oid AND k.indisprimary \
    WHERE i.indisreplident AND $1::oid IN (SELECT relid FROM pg_partition_ancestors(c.oid)) \
    AND NOT (i.indkey::int2[])[0:i.indnkeyatts - 1] @> (k.indkey::int2[])[0:k.indnkeyatts - 1] \
    LIMIT 1";

/// A table that inherits from one of the tables `$1` and is not among them, and its parent.
const OMITTED_CHILD: &str = "SELECT inhrelid::regclass::text, inhparent::regclass::text \
    FROM pg_inherits JOIN pg_class c ON c.oid = inhrelid \
    WHERE inhparent = ANY ($1::oid[]) AND inhrelid <> ALL ($1::oid[]) \
    AND NOT c.relispartition AND c.relpersistence <> 't' LIMIT 1";

const PUBLICATION_VERSION: &str =
    "SELECT xmin::text::oid, pubowner FROM pg_publication WHERE pubname = $1::name";

const REMEDY: &str = "remove the table from the connector and add it again, or delete the \
    connector and create it again";

pub(super) struct PublishedTable {
    /// The key of its progress in a checkpoint.
    pub(super) id: String,
    pub(super) table: Table,
    pub(super) key_order: KeyOrder,
    /// The object ids of the columns' types that are enums.
    pub(super) enum_types: Vec<u32>,
    pub(super) description: SourceTable,
}

impl PublishedTable {
    /// Describes a table, and checks that its changes can be published. Publishing a table
    /// without a replica identity would make PostgreSQL refuse the application's updates.
    pub(super) async fn describe(
        session: &Session,
        wanted: &WantedTable,
    ) -> Result<Self, ConnectorError> {
        let table = Table::describe(session, &wanted.schema, &wanted.name).await?;
        if !table.logs_primary_key || table.key_columns().any(|column| column.is_generated) {
            return Err(ConnectorError::fatal(format!(
                "table {} needs a primary key that is neither deferrable nor generated, and \
                 REPLICA IDENTITY DEFAULT or FULL",
                table.quoted
            )));
        }
        let oid = table.oid.to_string();
        if let Some(row) = session.query(UNLOGGED, &[&oid]).await?.pop() {
            let name: String = row.try_get(0)?;
            return Err(ConnectorError::fatal(format!(
                "{name} is UNLOGGED, so the log lacks changes of table {}; run ALTER TABLE {name} \
                 SET LOGGED, and resume the connector",
                table.quoted
            )));
        }
        if let Some(row) = session.query(UNKEYED, &[&oid]).await?.pop() {
            let name: String = row.try_get(0)?;
            return Err(ConnectorError::fatal(format!(
                "the replica identity of table {name} is not its primary key; it needs REPLICA \
                 IDENTITY DEFAULT or FULL"
            )));
        }
        let mut columns: Vec<(String, String)> = Vec::new();
        for row in session.query(COLUMN_TYPES, &[&oid]).await? {
            columns.push((row.try_get(0)?, row.try_get(1)?));
        }
        let key = table.key_columns().map(|column| column.name.clone()).collect();
        let description = SourceTable::new(columns, key);
        let key_order = KeyOrder::describe(session, &table).await?;
        let enum_types: Vec<u32> = session.query_value(ENUM_TYPES, &[&oid]).await?;
        Ok(Self { id: wanted.id.clone(), table, key_order, enum_types, description })
    }

    /// Describes all tables of a source. A primary key does not span the tables that inherit from
    /// its own, so their rows cannot share its topic, and the source must list them too.
    pub(super) async fn describe_all(
        session: &Session,
        wanted: &[WantedTable],
    ) -> Result<Vec<Self>, ConnectorError> {
        let mut tables = Vec::new();
        for one in wanted {
            tables.push(Self::describe(session, one).await?);
        }
        if let Some(row) = session.query(OMITTED_CHILD, &[&oid_array(&tables)]).await?.pop() {
            let child: String = row.try_get(0)?;
            let parent: String = row.try_get(1)?;
            return Err(ConnectorError::fatal(format!(
                "table {child} inherits from {parent}, and its rows would be left out; add it to \
                 the option tables, which gives it its own topic, or use declarative partitioning"
            )));
        }
        Ok(tables)
    }

    /// Checks that this is still the table of `progress`, published without a pause and with the
    /// same key. Messages with another key would not replace or delete the earlier ones.
    pub(super) fn check(
        &self,
        identity: Option<TableIdentity>,
        progress: &mut TableProgress,
    ) -> Result<(), ConnectorError> {
        let (name, key) = (&self.table.quoted, self.table.key_signature());
        if !self.table.has_key_signature(&progress.key) {
            let (old, new) = (progress.key.join(", "), key.join(", "));
            return Err(ConnectorError::fatal(format!(
                "the primary key of table {name} has changed from ({old}) to ({new}); {REMEDY}"
            )));
        }
        progress.identity = progress.identity.or(identity);
        if identity.is_none() || identity != progress.identity {
            return Err(ConnectorError::fatal(format!(
                "table {name} was created again, or the publication stopped including all of its \
                 changes, so some may be missing; {REMEDY}"
            )));
        }
        Ok(())
    }
}

/// Returns the identity of each table, if the publication includes all of its changes.
pub(super) async fn identify(
    session: &Session,
    publication: &str,
    tables: &[PublishedTable],
) -> Result<Vec<Option<TableIdentity>>, ConnectorError> {
    let mut found = Vec::new();
    for row in session.query(MEMBERSHIPS, &[publication, &oid_array(tables)]).await? {
        if row.try_get::<_, bool>(1)? {
            found.push(TableIdentity { oid: row.try_get(0)?, membership: row.try_get(2)? });
        }
    }
    let find = |one: &PublishedTable| found.iter().find(|it| it.oid == one.table.oid).copied();
    Ok(tables.iter().map(find).collect())
}

/// Returns a text that changes whenever the tables have to be described and checked again.
pub(super) async fn catalog_version(
    session: &Session,
    publication: &str,
    tables: &[PublishedTable],
) -> Result<String, ConnectorError> {
    let oids = oid_array(tables);
    let version: String = session.query_value(CATALOG_VERSION, &[publication, &oids]).await?;
    let types = types_version(session, &oids).await?;
    Ok(format!("{version} {types}"))
}

pub(super) async fn publication_version(
    session: &Session,
    publication: &str,
) -> Result<PublicationVersion, ConnectorError> {
    let row = session.query_one(PUBLICATION_VERSION, &[publication]).await?;
    Ok(PublicationVersion { xmin: row.try_get(0)?, owner: row.try_get(1)? })
}

fn oid_array(tables: &[PublishedTable]) -> String {
    let oids: Vec<String> = tables.iter().map(|one| one.table.oid.to_string()).collect();
    format!("{{{}}}", oids.join(","))
}
