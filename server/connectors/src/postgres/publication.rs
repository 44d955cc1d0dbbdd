//! The publication of a source, which must never make the application's writes fail.
//!
//! PostgreSQL accepts any table into a publication, and only then rejects `UPDATE` and `DELETE` of
//! rows that the log cannot identify. It decides that for each partition, at each statement.

use std::collections::BTreeSet;

use tokio_postgres::error::SqlState;

use super::published_table::PublishedTable;
use super::session::{Session, timed};
use super::split_table::{SplitTable, UnsplitTable, add_new_partitions};
use super::table::quote;
use crate::error::ConnectorError;

/// Statements that queue behind a waiting one are delayed for at most this time. It exceeds the
/// default `deadlock_timeout`, after which autovacuum gives way.
const BEGIN: &str = "BEGIN; SET LOCAL lock_timeout = '2s'";

/// Since version 15, a publication can have column lists and row filters.
const IS_VERSION_15: &str = "SELECT current_setting('server_version_num')::int >= 150000";
/// Since version 18, a publication must include the generated columns of a replica identity.
const IS_VERSION_18: &str = "SELECT current_setting('server_version_num')::int >= 180000";
const WITH_GENERATED: &str = "publish_generated_columns = stored";

/// `to_jsonb` reads a column that older versions lack.
const STATE: &str = "SELECT p.pubinsert OR p.pubupdate OR p.pubdelete, \
    obj_description(p.oid, 'pg_publication'), \
    EXISTS (SELECT FROM pg_publication_rel r WHERE r.prpubid = p.oid), \
    coalesce(to_jsonb(p) ->> 'pubgencols' = 'n', false) \
    FROM pg_publication p WHERE p.pubname = $1::name";

/// Finds the published table or partition with the worst replica identity. It reads only the
/// catalog, whereas `pg_partition_tree` would lock every partition. Inserts need no identity.
/// A column list must cover the identity, and the identity must cover the columns of a row filter.
/// Only the filter's stored tree tells its columns from those of the list.
const WORST_IDENTITY: &str = "WITH RECURSIVE tree AS (\
    SELECT r.prrelid AS oid, r.prrelid AS root, to_jsonb(r) AS entry \
    FROM pg_publication_rel r JOIN pg_publication p ON p.oid = r.prpubid \
    WHERE p.pubname = $1::name AND (p.pubupdate OR p.pubdelete) UNION ALL \
    SELECT c.oid, tree.root, tree.entry FROM tree JOIN pg_inherits h ON h.inhparent = tree.oid \
    JOIN pg_class c ON c.oid = h.inhrelid AND c.relispartition) \
    SELECT c.oid::regclass::text, c.relreplident <> 'f' AND i.indexrelid IS NULL, \
    c.relreplident = 'f' AND EXISTS (SELECT FROM pg_attribute a \
        WHERE a.attrelid = c.oid AND a.attgenerated = 'v' AND NOT a.attisdropped), \
    coalesce(NOT i.indisprimary, false), tree.root, \
    entry ->> 'prattrs' IS NOT NULL AND (c.relreplident = 'f' OR NOT keys.numbers \
        <@ ARRAY(SELECT jsonb_array_elements_text(nullif(entry -> 'prattrs', 'null')))), \
    c.relreplident <> 'f' AND NOT keys.numbers @> ARRAY(\
        SELECT (regexp_matches(entry ->> 'prqual', ':varattno ([0-9]+)', 'g'))[1]) \
    FROM tree JOIN pg_class c ON c.oid = tree.oid AND c.relkind = 'r' AND c.relpersistence = 'p' \
    LEFT JOIN pg_index i ON i.indrelid = c.oid AND i.indisvalid AND i.indimmediate \
    AND CASE c.relreplident WHEN 'd' THEN i.indisprimary WHEN 'i' THEN i.indisreplident END, \
    LATERAL (SELECT ARRAY(SELECT above.attnum::text FROM pg_attribute own \
        JOIN pg_attribute above ON above.attrelid = tree.root AND above.attname = own.attname \
        WHERE own.attrelid = c.oid AND own.attnum = ANY ((i.indkey::int2[])[0:i.indnkeyatts - 1])) \
        ) keys (numbers) \
    ORDER BY 2 DESC, 3 DESC, 6 DESC, 7 DESC, 4 DESC LIMIT 1";

/// The statements that pass `REPLICA IDENTITY FULL` from table `$1` on to its partitions, if any.
const INHERIT_FULL: &str = "WITH RECURSIVE tree (id) AS (\
    SELECT oid FROM pg_class WHERE oid = $1::oid AND relkind = 'p' AND relreplident = 'f' \
    UNION ALL SELECT inhrelid FROM tree JOIN pg_inherits ON inhparent = id) \
    SELECT string_agg(format('ALTER TABLE %s REPLICA IDENTITY FULL', oid::regclass), '; ') \
    FROM pg_class WHERE oid = ANY (ARRAY(TABLE tree)) AND relkind = 'r' AND relreplident = 'd'";

const ENTRIES: &str = "SELECT ARRAY(SELECT r.prrelid FROM pg_publication_rel r \
    JOIN pg_publication p ON p.oid = r.prpubid WHERE p.pubname = $1::name)";

/// The log names only the topmost published table of a row.
const HAS_NESTED_MEMBERS: &str = "SELECT EXISTS (SELECT FROM pg_publication p \
    JOIN pg_publication_rel r ON r.prpubid = p.oid CROSS JOIN pg_partition_ancestors(r.prrelid) a \
    JOIN pg_publication_rel above ON above.prpubid = p.oid AND above.prrelid = a.relid \
    WHERE p.pubname = $1::name AND above.oid <> r.oid)";

const NESTED: &str = "a source cannot have both a table and one of its partitions";

const REMOVE: &str =
    "SELECT format('ALTER PUBLICATION %I DROP TABLE ONLY %s', $1, $2::oid::regclass)";

const WITHDRAW: &str = "SELECT format($$ALTER PUBLICATION %1$I SET (publish = ''); \
    COMMENT ON PUBLICATION %1$I IS %2$L$$, $1, $2)";

/// A publication, by its name.
pub(super) struct Publication<'a>(pub(super) &'a str);

/// The reason why a table or a partition cannot be published.
#[derive(Debug, thiserror::Error)]
enum BadIdentity {
    #[error(
        "table {0} has no replica identity, so publishing it makes UPDATE and DELETE fail; it \
         needs a primary key, and REPLICA IDENTITY DEFAULT or FULL"
    )]
    Missing(String),
    #[error(
        "table {0} has a virtual generated column and REPLICA IDENTITY FULL, so publishing it \
         makes UPDATE and DELETE fail; it needs REPLICA IDENTITY DEFAULT"
    )]
    VirtualColumn(String),
    #[error(
        "the replica identity of table {0} is not its primary key; it needs REPLICA IDENTITY \
         DEFAULT or FULL"
    )]
    OtherIndex(String),
    #[error(
        "the replica identity of table {0} is FULL or has a column that is left out, so choosing \
         columns makes UPDATE and DELETE fail; it needs REPLICA IDENTITY DEFAULT"
    )]
    UnlistedColumn(String),
    #[error(
        "the condition on table {0} uses a column outside its replica identity, which makes UPDATE \
         and DELETE fail; use only key columns, or set REPLICA IDENTITY FULL"
    )]
    FilteredColumn(String),
}

impl Publication<'_> {
    /// Creates the publication or adds tables to it, unless their writes would then fail. After an
    /// error, the caller drops the session, which rolls the transaction back.
    ///
    /// `may_split` says whether every node can read a split table (rule F6k).
    pub(super) async fn include(
        &self,
        session: &Session,
        tables: &[PublishedTable],
        may_split: bool,
    ) -> Result<(), ConnectorError> {
        let name = quote(self.0);
        add_new_partitions(session, self.0).await?;
        let members = self.members(session).await?;
        session.run(BEGIN).await?;
        if session.query(STATE, &[self.0]).await?.is_empty() {
            let mut options = vec!["publish_via_partition_root = true"];
            if session.query_value::<bool>(IS_VERSION_18, &[]).await? {
                options.push(WITH_GENERATED);
            }
            if tables.iter().all(|one| one.is_insert_only) {
                options.push("publish = 'insert'");
            }
            let create = format!("CREATE PUBLICATION {name} WITH ({})", options.join(", "));
            session.run_ddl(&create).await?;
        }
        for published in tables {
            let oid = published.table.oid;
            if !members.contains(&oid) {
                if self.member_of(session, oid).await? != oid {
                    return Err(ConnectorError::fatal(NESTED));
                }
                self.add(session, published).await?;
            } else if published.is_partial() {
                // Both statements commit together, so the log has no gap.
                if let Some(removal) = self.removal(session, oid).await? {
                    session.run_ddl(&removal).await?;
                }
                self.add(session, published).await?;
            }
        }
        if let Some((_, problem)) = self.bad_identity(session).await? {
            return Err(ConnectorError::fatal(problem.to_string()));
        }
        if session.query_value::<bool>(HAS_NESTED_MEMBERS, &[self.0]).await? {
            return Err(ConnectorError::fatal(NESTED));
        }
        for table in UnsplitTable::list(session, self.0).await? {
            if !table.can_split {
                return Err(ConnectorError::fatal(format!(
                    "table {} needs REPLICA IDENTITY FULL, so its partitions are published one by \
                     one; the user must own them all, and cannot choose columns",
                    table.quoted
                )));
            }
            if may_split {
                table.split(session).await?;
            }
        }
        for PublishedTable { table, .. } in tables {
            probe_writes(session, &table.own_rows()).await?;
        }
        session.run("COMMIT").await
    }

    /// Returns the object ids of the tables that were added. A split one stands for its partitions.
    pub(super) async fn members(&self, session: &Session) -> Result<Vec<u32>, ConnectorError> {
        let entries: Vec<u32> = session.query_value(ENTRIES, &[self.0]).await?;
        let mut members = BTreeSet::from_iter(entries);
        for table in SplitTable::list(session, self.0).await? {
            for partition in table.partitions(session).await? {
                members.remove(&partition.oid);
            }
            members.insert(table.oid);
        }
        Ok(members.into_iter().collect())
    }

    /// Removes a table, if the publication has it.
    pub(super) async fn remove(&self, session: &Session, oid: u32) -> Result<(), ConnectorError> {
        let Some(removal) = self.removal(session, oid).await? else { return Ok(()) };
        session.run_ddl(&format!("{BEGIN}; {removal}; COMMIT")).await
    }

    /// Adapts the publication to the tables as they are now. If a table's writes would fail anyway,
    /// removes it and fails, or turns the publication off if it has no other table. Returns the
    /// reason why it is off.
    pub(super) async fn repair(
        &self,
        session: &Session,
        may_split: bool,
    ) -> Result<Option<String>, ConnectorError> {
        let Some(state) = session.query(STATE, &[self.0]).await?.pop() else { return Ok(None) };
        let is_on: bool = state.try_get(0)?;
        let comment: Option<String> = state.try_get(1)?;
        let has_table: bool = state.try_get(2)?;
        let lacks_generated: bool = state.try_get(3)?;
        if !is_on {
            return Ok(comment);
        }
        // An earlier release created the publication, or the server was upgraded since.
        if lacks_generated {
            let alter = format!("ALTER PUBLICATION {} SET ({WITH_GENERATED})", quote(self.0));
            session.run_ddl(&format!("{BEGIN}; {alter}; COMMIT")).await?;
        }
        let mut worst = self.bad_identity(session).await?;
        while let Some((root, BadIdentity::Missing(_) | BadIdentity::FilteredColumn(_))) = worst
            && inherit_full_identity(session, root).await?
        {
            worst = self.bad_identity(session).await?;
        }
        let reason = match worst {
            None if !has_table && self.members(session).await?.is_empty() => {
                "the table was dropped, or left the publication".to_owned()
            }
            None if may_split => return self.split_tables(session).await.map(|()| None),
            None | Some((_, BadIdentity::OtherIndex(_))) => return Ok(None),
            Some((entry, problem)) => {
                if self.members(session).await?.len() > 1 {
                    self.remove(session, self.member_of(session, entry).await?).await?;
                    return Err(ConnectorError::fatal(format!(
                        "stopped publishing a table: {problem}; remove it from the connector, and \
                         add it again once it is corrected"
                    )));
                }
                problem.to_string()
            }
        };
        // The comment keeps the reason for whichever node runs the connector next.
        let withdraw: String = session.query_value(WITHDRAW, &[self.0, &reason]).await?;
        session.run_ddl(&format!("{BEGIN}; {withdraw}; COMMIT")).await?;
        Ok(Some(reason))
    }

    async fn add(
        &self,
        session: &Session,
        published: &PublishedTable,
    ) -> Result<(), ConnectorError> {
        let PublishedTable { table, selection, .. } = published;
        let add = format!("ALTER PUBLICATION {} ADD TABLE {}", quote(self.0), table.own_rows());
        if selection.is_everything() {
            return session.run_ddl(&add).await;
        }
        if !session.query_value::<bool>(IS_VERSION_15, &[]).await? {
            return Err(ConnectorError::fatal(
                "columns, exclude_columns and where need PostgreSQL 15 or newer, because older \
                 versions send every column and row",
            ));
        }
        let clauses = selection.clauses(table)?;
        session.run_configured_ddl(&format!("{add}{clauses}")).await
    }

    /// Splits the tables that an earlier release has published, or that have lost their key.
    async fn split_tables(&self, session: &Session) -> Result<(), ConnectorError> {
        for table in UnsplitTable::list(session, self.0).await?.iter().filter(|one| one.can_split) {
            session.run(BEGIN).await?;
            // A table that is in use stays published as a whole until the next check.
            let end = if table.split(session).await.is_ok() { "COMMIT" } else { "ROLLBACK" };
            session.run(end).await?;
        }
        Ok(())
    }

    /// Returns the split table that has `oid` as a partition, or else `oid`.
    async fn member_of(&self, session: &Session, oid: u32) -> Result<u32, ConnectorError> {
        for table in SplitTable::list(session, self.0).await? {
            if table.partitions(session).await?.iter().any(|partition| partition.oid == oid) {
                return Ok(table.oid);
            }
        }
        Ok(oid)
    }

    /// Returns the statements that remove a table, if the publication has it.
    async fn removal(&self, session: &Session, oid: u32) -> Result<Option<String>, ConnectorError> {
        if let Some(table) = SplitTable::find(session, self.0, oid).await? {
            return table.removal(session).await.map(Some);
        }
        if !session.query_value::<Vec<u32>>(ENTRIES, &[self.0]).await?.contains(&oid) {
            return Ok(None);
        }
        session.query_value(REMOVE, &[self.0, &oid.to_string()]).await
    }

    /// Returns the worst problem, with the object id of the listed table that has it.
    async fn bad_identity(
        &self,
        session: &Session,
    ) -> Result<Option<(u32, BadIdentity)>, ConnectorError> {
        let Some(row) = session.query(WORST_IDENTITY, &[self.0]).await?.pop() else {
            return Ok(None);
        };
        let table: String = row.try_get(0)?;
        let root: u32 = row.try_get(4)?;
        let problem = if row.try_get(1)? {
            BadIdentity::Missing(table)
        } else if row.try_get(2)? {
            BadIdentity::VirtualColumn(table)
        } else if row.try_get(5)? {
            BadIdentity::UnlistedColumn(table)
        } else if row.try_get(6)? {
            BadIdentity::FilteredColumn(table)
        } else if row.try_get(3)? {
            BadIdentity::OtherIndex(table)
        } else {
            return Ok(None);
        };
        Ok(Some((root, problem)))
    }
}

/// Gives new partitions the `REPLICA IDENTITY FULL` of a table that is not split yet, and returns
/// whether it did. PostgreSQL has rejected their updates and deletes, so the log lacks nothing.
async fn inherit_full_identity(session: &Session, root: u32) -> Result<bool, ConnectorError> {
    let alter: Option<String> = session.query_value(INHERIT_FULL, &[&root.to_string()]).await?;
    let Some(alter) = alter else { return Ok(false) };
    if session.run_ddl(&format!("{BEGIN}; {alter}; COMMIT")).await.is_ok() {
        return Ok(true);
    }
    // A partition has another owner, or is in use. The application's writes cannot wait for that.
    session.run("ROLLBACK").await?;
    Ok(false)
}

/// Lets the server apply its own rules, which a later version may extend. `UPDATE` has the same
/// ones. `EXPLAIN` checks every partition and runs nothing, whereas `WHERE false` would skip the
/// partitions and fire statement triggers.
pub(super) async fn probe_writes(session: &Session, rows: &str) -> Result<(), ConnectorError> {
    let probe = format!("SAVEPOINT probe; EXPLAIN DELETE FROM {rows}");
    match timed(session.client.batch_execute(&probe)).await? {
        Err(error) if error.code() != Some(&SqlState::INSUFFICIENT_PRIVILEGE) => Err(error.into()),
        // An owner may have revoked its own DELETE.
        Ok(()) | Err(_) => session.run("ROLLBACK TO probe; RELEASE probe").await,
    }
}
