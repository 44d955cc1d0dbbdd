//! Publishes a partitioned table as its single partitions, if a new one would break it (rule F6k).
//!
//! # F6k. A partition enters the publication together with its replica identity
//!
//! A table without a key, or with a filter on other columns, needs `REPLICA IDENTITY FULL`, which a
//! new partition does not inherit. Such a table is *split*: the publication lists its partitions,
//! and the source alters and adds a new one in one transaction. If that partition was written
//! before, the source loads its rows and writes a dead letter, because the log lacks those changes.
//!
//! *Without it:* `CREATE TABLE ... PARTITION OF` makes the application's updates and deletes fail
//! until the source has altered the partition, and so for as long as the source is down.
//!
//! The table's own entry, with its filter, moves to its *anchor*: a publication that publishes
//! nothing. The anchor also lists the partitions that were written before they were added. So the
//! catalog has the whole state, and a paused source adds partitions without its checkpoint.

use super::publication::probe_writes;
use super::selection::PublishedPart;
use super::session::Session;
use super::table::quote;
use crate::error::ConnectorError;

/// The application's statements queue behind the request for the partition's lock.
const BEGIN_BRIEFLY: &str = "BEGIN; SET LOCAL lock_timeout = '100ms'";

/// The partitioned tables of publication `$1` whose primary key is not all the identity that it
/// needs. Each has its name, its entry, and whether the user can split it. Only the filter's stored
/// tree has its columns.
const NEED_SPLIT: &str = "SELECT c.oid, c.oid::regclass::text, r.oid, \
    to_jsonb(r) ->> 'prattrs' IS NULL AND has_database_privilege(current_database(), 'CREATE') \
    AND (WITH RECURSIVE tree (id) AS (SELECT c.oid UNION ALL \
        SELECT inhrelid FROM tree JOIN pg_inherits ON inhparent = id) \
        SELECT bool_and(pg_has_role(relowner, 'USAGE')) FROM pg_class \
        WHERE oid = ANY (ARRAY(TABLE tree))) \
    FROM pg_publication p JOIN pg_publication_rel r ON r.prpubid = p.oid \
    JOIN pg_class c ON c.oid = r.prrelid AND c.relkind = 'p' \
    LEFT JOIN pg_index i ON i.indrelid = c.oid AND i.indisprimary AND i.indimmediate \
    WHERE p.pubname = $1::name AND (p.pubupdate OR p.pubdelete) \
    AND ((i.indkey::int2[])[0:i.indnkeyatts - 1] @> ARRAY(\
        SELECT (regexp_matches(to_jsonb(r) ->> 'prqual', ':varattno ([0-9]+)', 'g'))[1]::int2)) \
        IS NOT TRUE";

/// The anchors whose names start with `$1`, each with its table.
const ANCHORS: &str = "SELECT p.pubname::text, r.prrelid, substr(p.pubname, length($1) + 1)::oid \
    FROM pg_publication p JOIN pg_publication_rel r ON r.prpubid = p.oid \
    JOIN pg_class c ON c.oid = r.prrelid AND c.relkind = 'p' WHERE starts_with(p.pubname, $1)";

/// This also finds the anchors of dropped tables.
const DROP_ANCHORS: &str = "SELECT string_agg(format('DROP PUBLICATION IF EXISTS %I', pubname), \
    '; ') FROM pg_publication WHERE starts_with(pubname, $1)";

/// The fields of each [`Partition`] of table `$1`, for publication `$2` and anchor `$3`.
const PARTITIONS: &str = "WITH RECURSIVE tree (id) AS (SELECT $1::oid UNION ALL \
    SELECT inhrelid FROM tree JOIN pg_inherits ON inhparent = id) \
    SELECT c.oid, c.oid::regclass::text, c.relreplident = 'f', \
    (SELECT r.oid FROM pg_publication_rel r JOIN pg_publication p ON p.oid = r.prpubid \
        WHERE p.pubname = $2::name AND r.prrelid = c.oid), \
    EXISTS (SELECT FROM pg_publication_rel r JOIN pg_publication p ON p.oid = r.prpubid \
        WHERE p.pubname = $3::name AND r.prrelid = c.oid) \
    FROM pg_class c WHERE c.oid = ANY (ARRAY(TABLE tree)) AND c.relkind = 'r' \
    AND c.relpersistence = 'p' ORDER BY c.oid";

/// Whether table `$1` has ever had a row. `VACUUM` may have emptied its file since.
const WAS_WRITTEN: &str =
    "SELECT pg_relation_size($1::oid) > 0 OR pg_stat_get_tuples_inserted($1::oid) > 0";

/// A table that a publication has as its single partitions.
pub(super) struct SplitTable {
    pub(super) oid: u32,
    /// The object id of the entry that the table had in the publication. It ends the anchor's name.
    pub(super) membership: u32,
    pub(super) anchor: String,
    publication: String,
}

/// A partition of a split table that holds rows itself.
pub(super) struct Partition {
    pub(super) oid: u32,
    pub(super) quoted: String,
    has_full_identity: bool,
    /// The object id of its entry in the publication, once it has one.
    pub(super) membership: Option<u32>,
    /// Whether it was written before it had that entry.
    pub(super) is_late: bool,
}

/// A table that a publication still has as a whole, although a new partition would break it.
pub(super) struct UnsplitTable {
    pub(super) quoted: String,
    pub(super) can_split: bool,
    split: SplitTable,
}

impl UnsplitTable {
    pub(super) async fn list(
        session: &Session,
        publication: &str,
    ) -> Result<Vec<Self>, ConnectorError> {
        let mut tables = Vec::new();
        for row in session.query(NEED_SPLIT, &[publication]).await? {
            let membership: u32 = row.try_get(2)?;
            let split = SplitTable {
                oid: row.try_get(0)?,
                membership,
                anchor: format!("{}{membership}", anchor_prefix(publication)),
                publication: publication.to_owned(),
            };
            tables.push(Self { quoted: row.try_get(1)?, can_split: row.try_get(3)?, split });
        }
        Ok(tables)
    }

    /// Replaces the table's entry within the caller's transaction, so the log has each change
    /// either under the table's name or under that of its partition.
    pub(super) async fn split(&self, session: &Session) -> Result<(), ConnectorError> {
        let table = &self.quoted;
        let SplitTable { oid, anchor, publication, .. } = &self.split;
        let condition = where_clause(session, publication, *oid).await?;
        let anchor = quote(anchor);
        let publication = quote(publication);
        let statements = format!(
            "ALTER PUBLICATION {publication} DROP TABLE {table}; \
             CREATE PUBLICATION {anchor} FOR TABLE {table}{condition} \
             WITH (publish = '', publish_via_partition_root = true)"
        );
        session.run_ddl(&statements).await?;
        let mut entries = Vec::new();
        for partition in self.split.partitions(session).await? {
            // Any other partition was created just now, and is added like a later one.
            if partition.has_full_identity {
                entries.push(format!("ONLY {}{condition}", partition.quoted));
            }
        }
        if entries.is_empty() {
            return Ok(());
        }
        let entries = entries.join(", ");
        session.run_ddl(&format!("ALTER PUBLICATION {publication} ADD TABLE {entries}")).await
    }
}

impl SplitTable {
    pub(super) async fn list(
        session: &Session,
        publication: &str,
    ) -> Result<Vec<Self>, ConnectorError> {
        let mut tables = Vec::new();
        for row in session.query(ANCHORS, &[&anchor_prefix(publication)]).await? {
            tables.push(Self {
                anchor: row.try_get(0)?,
                oid: row.try_get(1)?,
                membership: row.try_get(2)?,
                publication: publication.to_owned(),
            });
        }
        Ok(tables)
    }

    pub(super) async fn find(
        session: &Session,
        publication: &str,
        oid: u32,
    ) -> Result<Option<Self>, ConnectorError> {
        Ok(Self::list(session, publication).await?.into_iter().find(|table| table.oid == oid))
    }

    /// Returns the partitions in the order of their object ids.
    pub(super) async fn partitions(
        &self,
        session: &Session,
    ) -> Result<Vec<Partition>, ConnectorError> {
        let oid = self.oid.to_string();
        let mut partitions = Vec::new();
        for row in session.query(PARTITIONS, &[&oid, &self.publication, &self.anchor]).await? {
            partitions.push(Partition {
                oid: row.try_get(0)?,
                quoted: row.try_get(1)?,
                has_full_identity: row.try_get(2)?,
                membership: row.try_get(3)?,
                is_late: row.try_get(4)?,
            });
        }
        Ok(partitions)
    }

    /// Returns the statements that take the table out of the publication.
    pub(super) async fn removal(&self, session: &Session) -> Result<String, ConnectorError> {
        let publication = quote(&self.publication);
        let mut statements = vec![format!("DROP PUBLICATION {}", quote(&self.anchor))];
        for Partition { quoted, membership, .. } in self.partitions(session).await? {
            if membership.is_some() {
                statements
                    .push(format!("ALTER PUBLICATION {publication} DROP TABLE ONLY {quoted}"));
            }
        }
        Ok(statements.join("; "))
    }

    /// Adds a partition in a transaction that locks no other table, and so causes no deadlock.
    async fn add(&self, session: &Session, partition: &Partition) -> Result<(), ConnectorError> {
        let rows = format!("ONLY {}", partition.quoted);
        let publication = quote(&self.publication);
        let condition = where_clause(session, &self.anchor, self.oid).await?;
        session.run(BEGIN_BRIEFLY).await?;
        // Even if the identity is right, the lock is needed to wait for the partition's writers.
        let statements = format!(
            "ALTER TABLE {rows} REPLICA IDENTITY FULL; \
             ALTER PUBLICATION {publication} ADD TABLE {rows}{condition}"
        );
        session.run_ddl(&statements).await?;
        probe_writes(session, &rows).await?;
        if !partition.is_late
            && session.query_value::<bool>(WAS_WRITTEN, &[&partition.oid.to_string()]).await?
        {
            let anchor = quote(&self.anchor);
            session.run_ddl(&format!("ALTER PUBLICATION {anchor} ADD TABLE {rows}")).await?;
        }
        session.run("COMMIT").await
    }
}

/// Adds the new partitions of all split tables. One that cannot be added holds back no other.
pub(super) async fn add_new_partitions(
    session: &Session,
    publication: &str,
) -> Result<(), ConnectorError> {
    let mut outcome = Ok(());
    for table in SplitTable::list(session, publication).await? {
        for partition in table.partitions(session).await? {
            if partition.membership.is_none()
                && let Err(error) = table.add(session, &partition).await
            {
                session.run("ROLLBACK").await?;
                let name = partition.quoted;
                let reason = format!("the new partition {name} cannot be published yet: {error}");
                outcome = Err(ConnectorError::retryable(reason));
            }
        }
    }
    outcome
}

pub(super) async fn drop_anchors(
    session: &Session,
    publication: &str,
) -> Result<(), ConnectorError> {
    let prefix = anchor_prefix(publication);
    match session.query_value::<Option<String>>(DROP_ANCHORS, &[&prefix]).await? {
        Some(statements) => session.run_ddl(&statements).await,
        None => Ok(()),
    }
}

/// The name of a source's own publication ends with its id, and may have no room for more.
fn anchor_prefix(publication: &str) -> String {
    let id = publication.rsplit('_').next().unwrap_or_default();
    format!("sprawl_root_{id}_")
}

/// Returns the filter that a publication has for a table, as it follows a name in `ADD TABLE`.
async fn where_clause(
    session: &Session,
    publication: &str,
    oid: u32,
) -> Result<String, ConnectorError> {
    let Some(part) = PublishedPart::read_entry(session, publication, oid).await? else {
        return Err(ConnectorError::retryable("the table has just left the publication"));
    };
    Ok(part.filter.map(|filter| format!(" WHERE ({filter})")).unwrap_or_default())
}
