//! A table of a source: its description, and the checks that the log has all of its changes.

use sprawl_core::tasks::connectors::{Gap, SourceTable};

use super::change::ROW_ID_FIELD;
use super::checkpoint::{PublicationVersion, TableIdentity, TableProgress};
use super::enum_types::EnumTypes;
use super::fingerprint::types_version;
use super::key_order::KeyOrder;
use super::row_id::RowId;
use super::selection::{PublishedPart, Selection};
use super::session::Session;
use super::source_config::WantedTable;
use super::split_table::{Partition, SplitTable};
use super::table::Table;
use crate::error::ConnectorError;

/// The size of the enum labels in a table's description. SQL cannot order further enums.
const LABEL_BYTES_MAX: usize = 8 << 10;

/// The names and base types of the columns that messages have, and the labels of enums.
const COLUMN_TYPES: &str = "WITH RECURSIVE chain AS (\
    SELECT attnum, attname, atttypid AS id, atttypmod AS modifier FROM pg_attribute \
    WHERE attrelid = $1::oid AND attnum > 0 AND NOT attisdropped AND attgenerated = '' UNION ALL \
    SELECT attnum, attname, t.typbasetype, t.typtypmod \
    FROM chain JOIN pg_type t ON t.oid = chain.id AND t.typbasetype <> 0) \
    SELECT attname::text, format_type(id, modifier), \
    (SELECT json_agg(enumlabel ORDER BY enumsortorder)::text FROM pg_enum WHERE enumtypid = id) \
    FROM chain JOIN pg_type t ON t.oid = chain.id AND t.typbasetype = 0 ORDER BY attnum";

/// For each table in `$2`, if publication `$1` has inserts: whether it has the other changes too,
/// the catalog entry that includes the table or its schema, and whether the changes have the
/// table's own name. Another column list or row filter is another entry.
const MEMBERSHIPS: &str = "SELECT c.oid, \
    p.pubupdate AND p.pubdelete AND p.pubtruncate, \
    coalesce(r.oid, (SELECT min(d.objid) FROM pg_depend d JOIN pg_depend e USING (classid, objid) \
        WHERE d.refclassid = p.tableoid AND d.refobjid = p.oid \
        AND e.refclassid = 'pg_namespace'::regclass AND e.refobjid = c.relnamespace), p.oid), \
    c.oid IN (SELECT relid FROM pg_get_publication_tables($1)) \
    FROM pg_publication p JOIN pg_class c ON c.oid = ANY ($2::oid[]) \
    LEFT JOIN pg_publication_rel r ON r.prpubid = p.oid AND r.prrelid = c.oid \
    WHERE p.pubname = $1::name AND p.pubinsert";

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

/// A table that does not log whole old rows, among table `$1` and, if `$2`, its partitions.
const NOT_FULL: &str = "WITH RECURSIVE tree (id) AS (SELECT $1::oid UNION ALL \
    SELECT inhrelid FROM tree JOIN pg_inherits ON inhparent = id AND $2::bool) \
    SELECT oid::regclass::text FROM pg_class WHERE oid = ANY (ARRAY(TABLE tree)) \
    AND (relispartition AND relkind = 'r' OR oid = $1::oid) AND relreplident <> 'f' LIMIT 1";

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
    pub(super) enum_types: EnumTypes,
    pub(super) description: SourceTable,
    /// The columns and rows that the options ask for.
    pub(super) selection: Selection,
    /// The columns and rows that the publication has now.
    pub(super) part: PublishedPart,
    /// The partitions, if the table is split (rule F6k).
    pub(super) partitions: Vec<Partition>,
    /// The origin of the message keys, unless that is the primary key.
    pub(super) row_id: Option<RowId>,
    pub(super) is_insert_only: bool,
}

impl PublishedTable {
    /// Describes a table, and checks that its changes can be published. Publishing a table
    /// without a replica identity would make PostgreSQL refuse the application's updates.
    pub(super) async fn describe(
        session: &Session,
        publication: &str,
        wanted: &WantedTable,
    ) -> Result<Self, ConnectorError> {
        let mut table = Table::describe(session, &wanted.schema, &wanted.name).await?;
        if wanted.is_insert_only && table.stream_ignores_attach {
            return Err(ConnectorError::fatal(format!(
                "insert_only needs PostgreSQL 15 or newer for the partitioned table {}, because \
                 older versions can omit inserts after ATTACH PARTITION; list its partitions \
                 instead, or create the connector without insert_only",
                table.quoted
            )));
        }
        let mut partitions = Vec::new();
        let mut is_split = false;
        if table.is_partitioned
            && let Some(split) = SplitTable::find(session, publication, table.oid).await?
        {
            partitions = split.partitions(session).await?;
            is_split = true;
        }
        let row_id = choose_key(session, &mut table, wanted, is_split).await?;
        table.former_columns = wanted.selection.clone();
        let part = PublishedPart::read(session, publication, &table).await?;
        for column in &mut table.columns {
            column.is_published &= match &part {
                Some(part) => part.columns.as_ref().is_none_or(|all| all.contains(&column.number)),
                None => wanted.selection.has_column(&column.name),
            };
        }
        if let Some(column) = table.key_columns().find(|column| !column.is_published) {
            return Err(ConnectorError::fatal(format!(
                "column {} of table {} is in the primary key, and must be published",
                column.quoted, table.quoted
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
        if !wanted.is_insert_only
            && let Some(row) = session.query(UNKEYED, &[&oid]).await?.pop()
        {
            let name: String = row.try_get(0)?;
            return Err(ConnectorError::fatal(format!(
                "the replica identity of table {name} is not its primary key; it needs REPLICA \
                 IDENTITY DEFAULT or FULL"
            )));
        }
        let mut columns: Vec<(String, String)> = Vec::new();
        let mut label_bytes = 0;
        for row in session.query(COLUMN_TYPES, &[&oid]).await? {
            let sql_type = match row.try_get::<_, Option<String>>(2)? {
                Some(labels) if label_bytes + labels.len() <= LABEL_BYTES_MAX => {
                    label_bytes += labels.len();
                    format!("enum {labels}")
                }
                Some(_) | None => row.try_get(1)?,
            };
            columns.push((row.try_get(0)?, sql_type));
        }
        columns.retain(|(name, _)| !table.withholds(name));
        let mut key: Vec<String> = table.key_columns().map(|column| column.name.clone()).collect();
        if row_id.is_some() {
            columns.insert(0, (ROW_ID_FIELD.to_owned(), "text".to_owned()));
            key.push(ROW_ID_FIELD.to_owned());
        }
        let description = SourceTable::new(columns, key);
        let key_order = KeyOrder::describe(session, &table).await?;
        let enum_types = EnumTypes::describe(session, &table).await?;
        Ok(Self {
            id: wanted.id.clone(),
            table,
            key_order,
            enum_types,
            description,
            selection: wanted.selection.clone(),
            part: part.unwrap_or_default(),
            partitions,
            row_id,
            is_insert_only: wanted.is_insert_only,
        })
    }

    /// Returns whether the options or the publication leave out columns or rows.
    pub(super) fn is_partial(&self) -> bool {
        !self.selection.is_everything() || !self.part.is_everything()
    }

    /// Returns whether the log may name the table's partitions, also after a split that another
    /// instance of the source has made since this description.
    pub(super) fn may_be_split(&self) -> bool {
        let may_need_full = self.row_id.is_some() || self.part.filter.is_some();
        self.table.is_partitioned && (may_need_full || !self.partitions.is_empty())
    }

    /// Describes all tables of a source. A primary key does not span the tables that inherit from
    /// its own, so their rows cannot share its topic, and the source must list them too.
    pub(super) async fn describe_all(
        session: &Session,
        publication: &str,
        wanted: &[WantedTable],
    ) -> Result<Vec<Self>, ConnectorError> {
        let mut tables = Vec::new();
        for one in wanted {
            tables.push(Self::describe(session, publication, one).await?);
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
        let name = &self.table.quoted;
        let key = self.table.key_signature();
        if !self.table.has_key_signature(&progress.key) {
            let old = progress.key.join(", ");
            let new = key.join(", ");
            return Err(ConnectorError::fatal(format!(
                "the primary key of table {name} has changed from ({old}) to ({new}); {REMEDY}"
            )));
        }
        progress.identity = progress.identity.or(identity);
        if identity.is_none() || identity != progress.identity {
            let cause = format!(
                "table {name} was created again, or the publication stopped including all of its \
                 changes, so some may be missing"
            );
            return Err(ConnectorError::gap(Gap::SomeTables, &cause));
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
    let rows = session.query(MEMBERSHIPS, &[publication, &oid_array(tables)]).await?;
    // In this order, a table that is split meanwhile is in at least one of the results.
    let split_tables = SplitTable::list(session, publication).await?;
    for row in rows {
        let oid: u32 = row.try_get(0)?;
        if !row.try_get::<_, bool>(1)? && !tables.iter().all(|one| one.is_insert_only) {
            continue;
        }
        if let Some(split) = split_tables.iter().find(|split| split.oid == oid) {
            found.push(TableIdentity { oid, membership: split.membership });
        } else if row.try_get::<_, bool>(3)? {
            found.push(TableIdentity { oid, membership: row.try_get(2)? });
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

/// Checks that the log identifies the table's rows. Clears its key if messages get another one.
async fn choose_key(
    session: &Session,
    table: &mut Table,
    wanted: &WantedTable,
    is_split: bool,
) -> Result<Option<RowId>, ConnectorError> {
    let has_key = !table.key.is_empty() && table.key_columns().all(|column| !column.is_generated);
    let row_id = if wanted.is_full_row {
        // The partitions of a split table get their identity when they are published.
        let with_partitions = (!is_split).to_string();
        let oid = table.oid.to_string();
        if let Some(row) = session.query(NOT_FULL, &[&oid, &with_partitions]).await?.pop() {
            let name: String = row.try_get(0)?;
            return Err(ConnectorError::fatal(format!(
                "full_row needs whole old rows in the log; run ALTER TABLE {name} REPLICA IDENTITY \
                 FULL, and resume the connector"
            )));
        }
        RowId::Content
    } else if has_key && (table.logs_primary_key || wanted.is_insert_only) {
        return Ok(None);
    } else if wanted.is_insert_only {
        RowId::Position
    } else {
        return Err(ConnectorError::fatal(format!(
            "table {} needs a primary key that is neither deferrable nor generated, and REPLICA \
             IDENTITY DEFAULT or FULL; or create the connector with insert_only or full_row",
            table.quoted
        )));
    };
    if table.position(ROW_ID_FIELD).is_some() {
        return Err(ConnectorError::fatal(format!(
            "table {} has a column {ROW_ID_FIELD}, which is the field for the key of its messages; \
             rename it, or use it as the primary key",
            table.quoted
        )));
    }
    table.key.clear();
    Ok(Some(row_id))
}

fn oid_array(tables: &[PublishedTable]) -> String {
    let oids: Vec<String> = tables.iter().map(|one| one.table.oid.to_string()).collect();
    format!("{{{}}}", oids.join(","))
}
