//! Converts the rows in the log to messages.

use sprawl_core::tasks::connectors::Gap;

use super::cascade::KEY_CHANGED_HEADER;
use super::change::{ChangeContext, Field, ROW_BYTES_MAX};
use super::fingerprint::{Fingerprint, was_never_renamed};
use super::key_order::KeyOrder;
use super::pgoutput::Value;
use super::row_id::{content_id, has_equal_row};
use super::session::Session;
use super::table::{Table, ValueKind, text_array};
use crate::batch::SourceMessage;
use crate::error::ConnectorError;

/// Whether the tables `$1` and `$2` both exist, and have their columns in the same order.
const HAVE_SAME_ORDER: &str = "SELECT count(*) = 2 AND count(DISTINCT names) = 1 FROM (\
    SELECT array_agg(attname ORDER BY attnum) FROM pg_attribute \
    WHERE attrelid IN ($1::oid, $2::oid) AND attnum > 0 AND NOT attisdropped \
    GROUP BY attrelid) tables (names)";

/// A table as it was at the current position of the log.
pub(super) struct Relation {
    /// Each column's name and the object id of its type.
    pub(super) columns: Vec<(String, u32)>,
    /// The index of each column in the logged rows, after [`Self::align`].
    order: Option<Vec<usize>>,
}

impl Relation {
    pub(super) fn new(columns: Vec<(String, u32)>) -> Self {
        Self { columns, order: None }
    }

    /// Gives the columns of a partition the order of its table, on which the hash of a row depends.
    pub(super) async fn align(
        &mut self,
        lookups: &Session,
        table: &Table,
        partition: u32,
    ) -> Result<(), ConnectorError> {
        if self.order.is_some() {
            return Ok(());
        }
        let mut order: Vec<usize> = (0..self.columns.len()).collect();
        let place = |index: &usize| table.position(&self.columns[*index].0).unwrap_or(usize::MAX);
        let table_oid = table.oid.to_string();
        let partition = partition.to_string();
        // If the catalog has one order, the log differs by a migration, which must stay visible.
        if !order.is_sorted_by_key(place)
            && !lookups.query_value::<bool>(HAVE_SAME_ORDER, &[&table_oid, &partition]).await?
        {
            order.sort_by_key(place);
        }
        self.columns = order.iter().map(|index| self.columns[*index].clone()).collect();
        self.order = Some(order);
        Ok(())
    }

    /// Puts the values of a logged row into the order of the columns.
    pub(super) fn arrange(&self, row: &mut Vec<Value<'_>>) {
        if let Some(order) = self.order.as_ref().filter(|order| !order.is_sorted()) {
            *row = order.iter().filter_map(|index| row.get(*index).copied()).collect();
        }
    }

    /// Returns whether a column may have another name in `table`. The log has no column numbers,
    /// so only the fingerprint can tell that one was dropped, and another added.
    pub(super) async fn may_be_renamed_in(
        &self,
        lookups: &Session,
        table: &Table,
        fingerprint: &Fingerprint,
    ) -> Result<bool, ConnectorError> {
        let current: Vec<&str> = table.published_columns().map(|one| one.name.as_str()).collect();
        let mut logged: Vec<&str> = self.columns.iter().map(|(name, _)| name.as_str()).collect();
        logged.retain(|name| !self.withholds(table, name));
        // Without a key, even a dropped column changes the hashes that identify the rows.
        if table.key.is_empty() {
            return Ok(!current.starts_with(&logged));
        }
        if current.starts_with(&logged) || logged.starts_with(&current) {
            return Ok(false);
        }
        if !fingerprint.lists(lookups, &logged).await? {
            return Ok(true);
        }
        logged.retain(|name| current.contains(name));
        // A column that the log seems to lack may be there under the name of a dropped one.
        Ok(match current.strip_prefix(logged.as_slice()) {
            Some([]) => false,
            Some([added]) => !was_never_renamed(lookups, table, added).await?,
            Some(_) | None => true,
        })
    }

    /// Returns the messages of a change: a tombstone if a key ceased to exist, and the new row.
    pub(super) async fn convert<'a>(
        &self,
        lookups: &Session,
        key_order: &KeyOrder,
        context: ChangeContext<'_>,
        old: Option<Vec<Value<'a>>>,
        new: Option<Vec<Value<'a>>>,
    ) -> Result<Vec<SourceMessage>, ConnectorError> {
        let table = context.table;
        let old_key = old.as_deref().map(|row| self.key(table, row)).transpose()?;
        let key = new.as_deref().map(|row| self.key(table, row)).transpose()?;
        let mut messages = Vec::new();
        if old_key != key
            && let Some(old_key) = &old_key
        {
            let mut tombstone =
                ChangeContext { operation: "delete", ..context }.message(old_key, None);
            if key.is_some() {
                tombstone.headers.push((KEY_CHANGED_HEADER.to_owned(), "true".to_owned()));
            }
            messages.push(tombstone);
        }
        if let (Some(key), Some(new)) = (&key, &new) {
            messages.push(self.row_message(lookups, key_order, context, key, new).await?);
        }
        Ok(messages)
    }

    /// Like [`Self::convert`], for rows that their content identifies (rule F6g).
    pub(super) async fn convert_full_row(
        &self,
        lookups: &Session,
        context: ChangeContext<'_>,
        old: Option<&[Value<'_>]>,
        new: Option<&[Value<'_>]>,
    ) -> Result<Vec<SourceMessage>, ConnectorError> {
        let table = context.table;
        let mut messages = Vec::new();
        if let Some(row) = old
            && old != new
        {
            let fields = self.fields(table, row);
            // The deletion of a row that is still there comes later in the log.
            if !has_equal_row(lookups, table, &fields).await? {
                let deletion = ChangeContext { operation: "delete", ..context };
                messages.push(deletion.message_with_id(&content_id(&fields), None));
            }
        }
        if let Some(row) = new {
            let fields = self.fields(table, row);
            messages.push(context.message_with_id(&content_id(&fields), Some(&fields)));
        }
        Ok(messages)
    }

    /// Returns the published values of a row that the log has in full.
    pub(super) fn fields<'a>(&'a self, table: &Table, row: &[Value<'a>]) -> Vec<Field<'a>> {
        let mut fields = Vec::new();
        for ((name, type_oid), value) in self.columns.iter().zip(row) {
            let text = match value {
                Value::Text(text) => Some(*text),
                Value::Null | Value::Unchanged => None,
            };
            if !self.withholds(table, name) {
                fields.push(Field { name, kind: value_kind(table, *type_oid), text });
            }
        }
        fields
    }

    /// Returns whether a replica identity has all the columns that identify a row.
    pub(super) fn is_identified_by(&self, table: &Table, identity: &[String]) -> bool {
        if table.key.is_empty() {
            return self.columns.iter().all(|(name, _)| identity.contains(name));
        }
        table.key_columns().all(|column| identity.contains(&column.name))
    }

    /// Returns whether messages must leave out a logged column. In a change that was logged before
    /// an exclusion, a name that the table no longer has may be that of the excluded column.
    fn withholds(&self, table: &Table, name: &str) -> bool {
        if table.former_columns.excluded.is_some() && table.position(name).is_none() {
            let logged = self.columns.iter().map(|(_, type_oid)| *type_oid);
            if logged.ne(table.published_columns().map(|column| column.type_oid)) {
                return true;
            }
        }
        table.withholds(name)
    }

    /// Returns the message of a new row. Large values that the log omits are read from the table,
    /// and are left out if the row no longer exists.
    async fn row_message(
        &self,
        lookups: &Session,
        key_order: &KeyOrder,
        context: ChangeContext<'_>,
        key: &[&str],
        row: &[Value<'_>],
    ) -> Result<SourceMessage, ConnectorError> {
        let table = context.table;
        let mut published: Vec<_> = self.columns.iter().zip(row).collect();
        published.retain(|((name, _), _)| !self.withholds(table, name));
        let omitted = published.iter().filter(|(_, value)| **value == Value::Unchanged);
        let omitted: Vec<_> = omitted.filter_map(|((name, _), _)| table.position(name)).collect();
        let mut current: Vec<Option<String>> = Vec::new();
        if !omitted.is_empty()
            && let Some(found) =
                lookups.find_row(&lookup_query(table, key_order, &omitted), key).await?
        {
            match found.try_get(0)? {
                Some(values) => current = values,
                None => return Ok(context.oversized_row(Some(key))),
            }
        }
        let mut fields = Vec::new();
        for ((name, type_oid), value) in published {
            let text = match value {
                Value::Null => None,
                Value::Text(text) => Some(*text),
                Value::Unchanged => {
                    let index =
                        omitted.iter().position(|index| table.columns[*index].name == *name);
                    let Some(text) = index.and_then(|index| current.get(index)) else { continue };
                    text.as_deref()
                }
            };
            fields.push(Field { name, kind: value_kind(table, *type_oid), text });
        }
        Ok(context.message(key, Some(&fields)))
    }

    /// Returns the values of the table's current primary key in a row of the log.
    fn key<'a>(&self, table: &Table, row: &[Value<'a>]) -> Result<Vec<&'a str>, ConnectorError> {
        let values = table.key_columns().map(|column| {
            let index = self.columns.iter().position(|(name, _)| *name == column.name);
            match index.and_then(|index| row.get(index)) {
                Some(Value::Text(text)) => Ok(*text),
                Some(Value::Null | Value::Unchanged) | None => Err(ConnectorError::gap(
                    Gap::AllTables,
                    &format!(
                        "a change of table {} lacks key column {}",
                        table.quoted, column.quoted
                    ),
                )),
            }
        });
        values.collect()
    }
}

/// Completes a new row with the large values that the log has only in the old one.
pub(super) fn copy_unchanged<'a>(old: &[Value<'a>], new: &mut [Value<'a>]) {
    for (value, old_value) in new.iter_mut().zip(old) {
        if *value == Value::Unchanged && matches!(old_value, Value::Text(_)) {
            *value = *old_value;
        }
    }
}

/// Returns the kind of a type. The table's description knows the base types of its domains.
fn value_kind(table: &Table, type_oid: u32) -> ValueKind {
    let column = table.columns.iter().find(|column| column.type_oid == type_oid);
    column.map_or_else(|| ValueKind::of_type(type_oid), |column| column.kind)
}

/// Selects some columns of the row with a given key, unless they are far too large.
fn lookup_query(table: &Table, key_order: &KeyOrder, columns: &[usize]) -> String {
    format!(
        "SELECT CASE WHEN pg_column_size(fields) <= {} THEN fields END \
         FROM (SELECT {} AS fields FROM {} AS t WHERE {} LIMIT 1) found",
        2 * ROW_BYTES_MAX,
        text_array(columns.iter().map(|index| &table.columns[*index])),
        table.own_rows(),
        key_order.equality(),
    )
}
