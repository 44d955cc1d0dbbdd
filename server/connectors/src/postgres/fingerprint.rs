//! Detects the statements that change a table's rows without logging them, such as `ALTER TABLE`.

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::selection::PublishedPart;
use super::session::Session;
use super::table::Table;
use crate::error::ConnectorError;

/// Reads the fingerprint of table `$1`, and what is new since one with the highest object id `$2`
/// and `$3` columns. A partition was attached if another transaction created its row type.
/// Within one transaction, `ATTACH` shows by writing all columns together with the link to the
/// parent. Attaching counts unless all is empty. A partition was truncated or rewritten if its
/// file has another number than itself. A new column that is already dropped may have had the name
/// of a later one. `$4` is the column list of the publication, as JSON.
///
/// An older table may be attached too. Value 9 says whether the partitions with the oldest
/// links have the known hashes of files `$5` and links `$6`, and all others are empty. Value 10
/// says whether a new partition was attached, even an empty one.
const FINGERPRINT: &str = "WITH RECURSIVE tree AS (\
    SELECT oid, relfilenode, 0 AS link, 4294967296 AS link_age, false AS attached \
    FROM pg_class WHERE oid = $1::oid UNION ALL \
    SELECT c.oid, c.relfilenode, hashtext(h.xmin::text), \
    least(tree.link_age, age(h.xmin) & 4294967295), tree.attached \
    OR c.oid > nullif($2::oid, 0::oid) AND (NOT h.xmin = t.xmin \
        OR NOT EXISTS (SELECT FROM pg_attribute a \
        WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped \
        AND a.xmin = h.xmin AND a.cmin::text::int8 < h.cmin::text::int8)) \
    FROM tree JOIN pg_inherits h ON h.inhparent = tree.oid \
    JOIN pg_class c ON c.oid = h.inhrelid AND c.relispartition \
    JOIN pg_type t ON t.oid = c.reltype), \
    fields AS (SELECT attnum, attname, attisdropped, xmin::text AS writer, \
    NOT attisdropped AND attgenerated = '' \
    AND ($4 = 'null' OR $4::jsonb @> to_jsonb(attnum)) AS published \
    FROM pg_attribute WHERE attrelid = $1::oid AND attnum > 0) \
    SELECT ARRAY(SELECT CASE WHEN published THEN (hashname(attname) & 8388607) + 1 ELSE 0 END \
        FROM fields ORDER BY attnum), \
    (SELECT coalesce(sum(hashtext(writer)), 0) FROM fields WHERE published), \
    coalesce(sum(hashoid(relfilenode)), 0), coalesce(max(oid), $1::oid), \
    coalesce(sum(hashoid(relfilenode)) FILTER (WHERE oid <= $2::oid), 0), \
    bool_or(relfilenode NOT IN (0, oid) AND oid > $2::oid \
        OR CASE WHEN attached THEN pg_relation_size(oid) > 0 END) IS TRUE \
    OR EXISTS (SELECT FROM fields WHERE attisdropped AND attnum > $3::int \
        AND attnum < (SELECT max(attnum) FROM fields WHERE published)) \
    OR EXISTS (SELECT FROM fields f \
        JOIN pg_attribute a USING (attname) JOIN tree part ON part.oid = a.attrelid \
        WHERE f.attnum > $3::int AND f.published AND a.atthasmissing), \
    coalesce(sum(link), 0), coalesce(sum(link) FILTER (WHERE oid <= $2::oid), 0), \
    pg_snapshot_xmin(pg_current_snapshot())::text::int8, \
    (SELECT NOT EXISTS (SELECT FROM tree \
        WHERE CASE WHEN link_age < known.link_age THEN pg_relation_size(oid) > 0 END) \
    FROM (SELECT link_age, sum(hashoid(relfilenode)) OVER older AS files, \
        sum(link) OVER older AS links FROM tree WHERE oid <= $2::oid \
        WINDOW older AS (ORDER BY link_age DESC)) known \
    WHERE files = $5::int8 AND links = $6::int8 \
    AND link_age > (SELECT min(link_age) FROM tree WHERE oid <= $2::oid) LIMIT 1) IS TRUE, \
    bool_or(attached) IS TRUE FROM tree";

/// Hashes the enum labels and composite fields that the columns of the tables `$1` use, at any
/// depth. Also returns what the hash was before each label came into use,
/// where the columns after number `$2` are new. The log is checked for those labels.
/// Built-in types have object ids below 16384. `to_jsonb` reads a column that version 13 lacks.
const TYPES: &str = "WITH RECURSIVE used (id, place) AS (\
    SELECT atttypid, greatest(attnum, $2::int) FROM pg_attribute \
        WHERE attrelid = ANY ($1::oid[]) AND atttypid >= 16384 AND attgenerated = '' \
    UNION SELECT part.id, place FROM used JOIN pg_type t ON t.oid = used.id, LATERAL (\
        SELECT t.typbasetype UNION ALL SELECT t.typelem \
        UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = t.typrelid \
        UNION ALL SELECT rngsubtype FROM pg_range r WHERE t.typtype IN ('r', 'm') \
        AND t.oid IN (rngtypid, (to_jsonb(r) ->> 'rngmultitypid')::oid)) part (id) \
    WHERE part.id >= 16384), \
    entries (hash, is_label, place, id) AS (\
    SELECT hashtext(concat_ws(' ', e.oid, e.xmin)), true, place, e.oid FROM pg_enum e \
    JOIN (SELECT id, min(place) FROM used GROUP BY id) \
        types (id, place) ON e.enumtypid = types.id \
    UNION ALL SELECT hashtext(concat_ws(' ', attrelid, attnum, attisdropped)), false, 0, attrelid \
    FROM pg_attribute WHERE attnum > 0 AND attrelid = ANY (ARRAY(\
        SELECT typrelid FROM pg_type WHERE oid = ANY (ARRAY(SELECT id FROM used))))) \
    SELECT total, ARRAY(SELECT total - sum(hash) OVER (ORDER BY place DESC, id DESC) \
        FROM entries WHERE is_label) \
    FROM (SELECT coalesce(sum(hash), 0) FROM entries) sums (total)";

/// Hashes a JSON array of column names as [`FINGERPRINT`] does.
const NAME_HASHES: &str = "SELECT ARRAY(SELECT (hashname(one::name) & 8388607) + 1 \
    FROM json_array_elements_text($1::json) WITH ORDINALITY names (one, place) ORDER BY place)";

/// The column of table `$1` that is known to have had only one name, if any. `ADD COLUMN` writes
/// the entries of the column and the table in one command, and `RENAME` only that of the column.
const NEVER_RENAMED: &str = "SELECT a.attname FROM pg_class c JOIN pg_attribute a \
    ON a.attrelid = c.oid AND a.attnum = c.relnatts AND a.xmin = c.xmin AND a.cmin = c.cmin \
    WHERE c.oid = $1::oid";

/// The columns of table `$1` that transaction `$2` or a later one wrote. Only `$2` has an epoch.
const ALTERED: &str = "pg_attribute WHERE attrelid = $1::oid AND attnum > 0 \
    AND ((xmin::text::int8 - $2::int8) & 4294967295) \
    < pg_snapshot_xmax(pg_current_snapshot())::text::int8 - $2::int8";

/// Stands for the name of a column that messages do not have.
const UNPUBLISHED: i32 = 0;

/// A summary of a table's catalog entries, small enough for every checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Fingerprint {
    /// A hash of each column's name, by column number. A dropped column keeps it until a reload.
    names: Vec<i32>,
    /// The length and a hash of `names`, in its place. A dropped column then looks renamed.
    #[serde(skip_serializing_if = "Option::is_none")]
    condensed: Option<(usize, u64)>,
    /// The hash of [`TYPES`]. Older checkpoints lack it.
    types: Option<i64>,
    /// A hash of the transactions that last altered the columns.
    definitions: i64,
    /// The oldest transaction that `definitions` may not reflect.
    #[serde(default)]
    horizon: i64,
    /// A hash of the file numbers of the table and its partitions. A rewrite changes them.
    files: i64,
    /// A hash of the transactions that attached the partitions. Older checkpoints lack it.
    #[serde(skip_serializing_if = "Option::is_none")]
    links: Option<i64>,
    /// The highest object id of the table and its partitions.
    last_oid: u32,
}

/// The effect on a topic of the statements between two fingerprints.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Impact {
    Harmless,
    /// The published rows may be outdated.
    OutdatedRows,
    /// In addition, the stream may omit the changes of an attached partition (rule F6i).
    OmittedChanges,
}

impl Fingerprint {
    /// Updates `stored`, and returns the effect of the statements since then.
    pub(super) async fn refresh(
        stored: &mut Option<Self>,
        session: &Session,
        table: &Table,
        part: &PublishedPart,
    ) -> Result<Impact, ConnectorError> {
        let listed = serde_json::json!(part.columns).to_string();
        let mut old = stored.clone().unwrap_or_default();
        let oid = table.oid.to_string();
        let last_oid = old.last_oid.to_string();
        let count = old.columns().to_string();
        let files = old.files.to_string();
        let links = old.links.unwrap_or_default().to_string();
        let row = session
            .query_one(FINGERPRINT, &[&oid, &last_oid, &count, &listed, &files, &links])
            .await?;
        let has_new_types = old.refresh_types(session, table).await?;
        let mut new = Self {
            names: row.try_get(0)?,
            condensed: None,
            types: old.types,
            definitions: row.try_get(1)?,
            horizon: old.horizon,
            files: row.try_get(2)?,
            links: table.is_partitioned.then_some(row.try_get(6)?),
            last_oid: row.try_get(3)?,
        };
        let is_altered = new.definitions != old.definitions;
        if is_altered {
            new.horizon = row.try_get(8)?;
        }
        let known_files: i64 = row.try_get(4)?;
        let has_new_values: bool = row.try_get(5)?;
        // In a plain table, a new file alone means `VACUUM FULL`, or a `TRUNCATE` that the log has.
        let is_rewritten = known_files != old.files && (table.is_partitioned || is_altered);
        let known_links: i64 = row.try_get(7)?;
        let is_reattached = old.links.is_some_and(|links| links != known_links);
        let has_only_gained_empty: bool = row.try_get(9)?;
        let has_attached_new: bool = row.try_get(10)?;
        // Even an empty table may have been written, and the stream then omits it (rule F6i).
        let is_stream_outdated =
            table.stream_ignores_attach && (has_attached_new || is_rewritten || is_reattached);
        // Dropping a partition changes the links too, which omits nothing if none was attached.
        let may_omit_changes = table.stream_ignores_attach
            && (has_attached_new || (is_reattached && has_any_attached(session, &oid).await?));
        let is_outdated = has_new_values
            || is_stream_outdated
            || has_new_types
            || ((is_rewritten || is_reattached) && !has_only_gained_empty)
            || new.reassigns_names_of(&old)
            || (is_altered && old.drop_may_hide_rename(session, &oid).await?);
        if !is_outdated {
            for (name, known) in new.names.iter_mut().zip(old.names) {
                *name = known;
            }
        }
        if stored.replace(new).is_none() || !is_outdated {
            return Ok(Impact::Harmless);
        }
        Ok(if may_omit_changes { Impact::OmittedChanges } else { Impact::OutdatedRows })
    }

    /// Updates the hash of the types, and returns whether published values may be outdated.
    pub(super) async fn refresh_types(
        &mut self,
        session: &Session,
        table: &Table,
    ) -> Result<bool, ConnectorError> {
        let oids = format!("{{{}}}", table.oid);
        let row = session.query_one(TYPES, &[&oids, &self.columns().to_string()]).await?;
        let current: i64 = row.try_get(0)?;
        let before_additions: Vec<i64> = row.try_get(1)?;
        let known = self.types.replace(current);
        Ok(known.is_some_and(|known| known != current && !before_additions.contains(&known)))
    }

    /// Returns whether columns have these names, or were dropped under them, in this order.
    pub(super) async fn lists(
        &self,
        session: &Session,
        names: &[&str],
    ) -> Result<bool, ConnectorError> {
        let names = serde_json::json!(names).to_string();
        let hashes: Vec<i32> = session.query_value(NAME_HASHES, &[&names]).await?;
        let mut remaining = self.names.iter();
        Ok(hashes.iter().all(|hash| remaining.any(|known| known == hash)))
    }

    /// Returns the number of columns, including dropped ones.
    pub(super) fn columns(&self) -> usize {
        self.condensed.map_or(self.names.len(), |(count, _)| count)
    }

    /// Makes the size independent of the number of columns.
    pub(super) fn condense(&mut self) {
        let names = std::mem::take(&mut self.names);
        self.condensed.get_or_insert_with(|| (names.len(), hash_names(&names)));
    }

    /// Returns whether, since this fingerprint, a column was dropped and another may have been
    /// renamed. Neither a name nor a position in the log then identifies a column.
    async fn drop_may_hide_rename(
        &self,
        session: &Session,
        oid: &str,
    ) -> Result<bool, ConnectorError> {
        let sql = format!(
            "SELECT (bool_or(attisdropped) AND bool_or(NOT attisdropped AND attgenerated = '' \
             AND attname NOT IN ({NEVER_RENAMED}))) IS TRUE FROM {ALTERED}"
        );
        session.query_value(&sql, &[oid, &self.horizon.to_string()]).await
    }

    /// Returns whether a column was renamed, or a new one has the name of a dropped one.
    fn reassigns_names_of(&self, old: &Self) -> bool {
        if let Some((count, hash)) = old.condensed {
            return self.names.get(..count).map(hash_names) != Some(hash);
        }
        let mut published = self.names.iter().enumerate().filter(|(_, name)| **name != UNPUBLISHED);
        published.any(|(index, name)| match old.names.get(index) {
            Some(known) => known != name,
            None => old.names.contains(name),
        })
    }
}

/// Returns a value that changes with the user-defined types of an array of tables.
pub(super) async fn types_version(session: &Session, oids: &str) -> Result<i64, ConnectorError> {
    session.query_value(TYPES, &[oids, "0"]).await
}

/// Returns whether the catalog proves that a column has always had its name.
pub(super) async fn was_never_renamed(
    session: &Session,
    table: &Table,
    column: &str,
) -> Result<bool, ConnectorError> {
    let sql = format!("SELECT $2::name IN ({NEVER_RENAMED})");
    session.query_value(&sql, &[&table.oid.to_string(), column]).await
}

/// Returns whether a table has a partition that `ATTACH PARTITION` may have added, at any time.
async fn has_any_attached(session: &Session, oid: &str) -> Result<bool, ConnectorError> {
    // After the object id 1, every partition counts as new.
    let row = session.query_one(FINGERPRINT, &[oid, "1", "0", "null", "0", "0"]).await?;
    Ok(row.try_get(10)?)
}

fn hash_names(names: &[i32]) -> u64 {
    let bytes: Vec<u8> = names.iter().flat_map(|name| name.to_be_bytes()).collect();
    Sha256::digest(bytes).iter().take(8).fold(0_u64, |hash, byte| (hash << 8) | u64::from(*byte))
}
