//! Detects the statements that change a table's rows without logging them, such as `ALTER TABLE`.

use serde::{Deserialize, Serialize};

use super::session::Session;
use super::table::Table;
use crate::error::ConnectorError;

/// Reads the fingerprint of table `$1`, and what is new since one with the highest object id `$2`
/// and `$3` columns. A partition was attached if another transaction created its row type.
const FINGERPRINT: &str = "WITH RECURSIVE tree AS (\
    SELECT oid, relfilenode, false AS attached FROM pg_class WHERE oid = $1::oid UNION ALL \
    SELECT c.oid, c.relfilenode, NOT h.xmin = t.xmin \
    FROM tree JOIN pg_inherits h ON h.inhparent = tree.oid \
    JOIN pg_class c ON c.oid = h.inhrelid AND c.relispartition \
    JOIN pg_type t ON t.oid = c.reltype), \
    fields AS (SELECT attnum, attname, xmin::text AS writer, \
    NOT attisdropped AND attgenerated = '' AS published \
    FROM pg_attribute WHERE attrelid = $1::oid AND attnum > 0) \
    SELECT ARRAY(SELECT CASE WHEN published THEN (hashname(attname) & 8388607) + 1 ELSE 0 END \
        FROM fields ORDER BY attnum), \
    (SELECT coalesce(sum(hashtext(writer)), 0) FROM fields WHERE published AND NOT EXISTS (\
        SELECT FROM pg_constraint WHERE conrelid = $1::oid AND contype = 'p' \
        AND attnum = ANY (conkey))), \
    coalesce(sum(hashoid(relfilenode)), 0), coalesce(max(oid), $1::oid), \
    coalesce(sum(hashoid(relfilenode)) FILTER (WHERE oid <= $2::oid), 0), \
    bool_or(attached AND oid > $2::oid) IS TRUE OR EXISTS (SELECT FROM fields f \
        JOIN pg_attribute a USING (attname) JOIN tree part ON part.oid = a.attrelid \
        WHERE f.attnum > $3::int AND a.atthasmissing) FROM tree";

/// Stands for the name of a column that messages do not have.
const UNPUBLISHED: i32 = 0;

/// A summary of a table's catalog entries, small enough for every checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Fingerprint {
    /// A hash of each column's name, by column number. A dropped column keeps it until a reload.
    names: Vec<i32>,
    /// A hash of the transactions that last altered the columns outside the key.
    definitions: i64,
    /// A hash of the file numbers of the table and its partitions. A rewrite changes them.
    files: i64,
    /// The highest object id of the table and its partitions.
    last_oid: u32,
}

impl Fingerprint {
    /// Updates `stored`, and returns whether the rows published until now may be outdated.
    pub(super) async fn refresh(
        stored: &mut Option<Self>,
        session: &Session,
        table: &Table,
    ) -> Result<bool, ConnectorError> {
        let old = stored.clone().unwrap_or_default();
        let (oid, last_oid) = (table.oid.to_string(), old.last_oid.to_string());
        let count = old.names.len().to_string();
        let row = session.query_one(FINGERPRINT, &[&oid, &last_oid, &count]).await?;
        let mut new = Self {
            names: row.try_get(0)?,
            definitions: row.try_get(1)?,
            files: row.try_get(2)?,
            last_oid: row.try_get(3)?,
        };
        let (known_files, has_new_values): (i64, bool) = (row.try_get(4)?, row.try_get(5)?);
        // In a plain table, a new file alone means `VACUUM FULL`, or a `TRUNCATE` that the log has.
        let is_rewritten = known_files != old.files
            && (table.is_partitioned || new.definitions != old.definitions);
        let is_outdated = has_new_values || is_rewritten || new.reassigns_names_of(&old);
        if !is_outdated {
            for (name, known) in new.names.iter_mut().zip(old.names) {
                *name = known;
            }
        }
        Ok(stored.replace(new).is_some() && is_outdated)
    }

    /// Returns whether a column was renamed, or a new one has the name of a dropped one.
    fn reassigns_names_of(&self, old: &Self) -> bool {
        let mut published = self.names.iter().enumerate().filter(|(_, name)| **name != UNPUBLISHED);
        published.any(|(index, name)| match old.names.get(index) {
            Some(known) => known != name,
            None => old.names.contains(name),
        })
    }
}
