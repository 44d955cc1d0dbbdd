//! Checks the enum labels in the log against the catalog (rule F6e).
//!
//! A new label outdates no row. But in the catalog it looks the same as one that was added, used
//! and then renamed, and only the log has that earlier name.
//!
//! # F6e. A new enum label is checked where the log first uses it
//!
//! The source reloads unless the label still exists, and is no newer than the change.
//!
//! *Without it:* a label is added, used and renamed between two checks, and the topic keeps its
//! first name.

use std::collections::{BTreeMap, BTreeSet};

use super::fingerprint::Fingerprint;
use super::pgoutput::Value;
use super::published_table::PublishedTable;
use super::relation::Relation;
use super::session::Session;
use super::table::Table;
use crate::error::ConnectorError;

/// Whether type `$1` has the label `$2`, and did not get it after transaction `$3`.
const IS_CURRENT: &str = "SELECT EXISTS (SELECT FROM pg_enum \
    WHERE enumtypid = $1::oid AND enumlabel = $2::name \
    AND age(xmin) NOT BETWEEN 0 AND age($3::xid) - 1)";

/// The labels that one stream has had. The enum types of its tables bound their number.
#[derive(Default)]
pub(super) struct LoggedLabels {
    /// The labels by the object ids of their table and their type.
    seen: BTreeMap<(u32, u32), BTreeSet<String>>,
    /// The labels that first appeared in the last row, with their types.
    unchecked: Vec<(u32, String)>,
}

impl LoggedLabels {
    pub(super) fn on_row(&mut self, table: &PublishedTable, logged: &Relation, row: &[Value<'_>]) {
        for ((_, type_oid), value) in logged.columns.iter().zip(row) {
            let Value::Text(text) = *value else { continue };
            for (enum_oid, label) in table.enum_types.labels(*type_oid, text) {
                let seen = self.seen.entry((table.table.oid, enum_oid)).or_default();
                if !seen.contains(&label) {
                    seen.insert(label.clone());
                    self.unchecked.push((enum_oid, label));
                }
            }
        }
    }

    pub(super) fn has_unchecked(&self) -> bool {
        !self.unchecked.is_empty()
    }

    /// Returns whether a label of the last row, which transaction `xid` wrote, may be renamed.
    pub(super) async fn may_be_renamed(
        &mut self,
        session: &Session,
        table: &Table,
        fingerprint: &mut Fingerprint,
        xid: u32,
    ) -> Result<bool, ConnectorError> {
        let labels = std::mem::take(&mut self.unchecked);
        // The fingerprint gets the labels first, so that it shows any rename after their check.
        if fingerprint.refresh_types(session, table).await? {
            return Ok(true);
        }
        let xid = xid.to_string();
        for (type_oid, label) in labels {
            let type_oid = type_oid.to_string();
            if !session.query_value::<bool>(IS_CURRENT, &[&type_oid, &label, &xid]).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
