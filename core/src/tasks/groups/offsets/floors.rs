//! The record of dropped offsets that the stored rows of transactions still hold (rule Y7).
//!
//! A commit may supersede offsets in more rows than its step can rewrite. That step then stores a
//! floor for each of their partitions: pending offsets that rank below it are void.
//!
//! Later steps rewrite the remaining rows, and then delete the floors. Without floors, a failover
//! before those steps would restore a dropped offset, which would then rewind the commit.

use std::collections::BTreeMap;

use super::rows::{self, FLOORS_PREFIX, GroupId};
use crate::ids::PartitionId;
use crate::tasks::runtime::TaskContext;
use crate::wire;

/// The floors that one step has set. This is a stored form.
pub(super) type FloorsRow = BTreeMap<PartitionId, u64>;

/// The floors of all groups. Each entry has a row, so the table bounds them.
#[derive(Debug, Default)]
pub(super) struct Floors {
    /// The rows, by group and serial number.
    rows: BTreeMap<(GroupId, u64), FloorsRow>,
}

impl Floors {
    pub(super) fn load(ctx: &TaskContext<'_>) -> Self {
        let mut loaded = Self::default();
        for (key, value) in ctx.scan(FLOORS_PREFIX) {
            if let Some(key) = rows::parse_key(FLOORS_PREFIX, key)
                && let Ok(row) = wire::decode(value)
            {
                loaded.rows.insert(key, row);
            }
        }
        loaded
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns the lowest rank that a pending offset may have, if there is a floor.
    pub(super) fn get(&self, group: &GroupId, partition: PartitionId) -> Option<u64> {
        let of_group = self.rows.range(rows::keys_of(group));
        of_group.filter_map(|(_, row)| row.get(&partition).copied()).max()
    }

    pub(super) fn add(&mut self, group: &GroupId, row: FloorsRow, ctx: &mut TaskContext<'_>) {
        if row.is_empty() {
            return;
        }
        let last = self.rows.range(rows::keys_of(group)).next_back();
        let serial = last.map_or(0, |((_, serial), _)| serial + 1);
        let stored = ctx.put(&rows::key(FLOORS_PREFIX, group, serial), wire::encode(&row));
        stored.expect("the floors of one commit fit the step and the table");
        self.rows.insert((group.clone(), serial), row);
    }

    /// Deletes as many rows as fit the step. No stored transaction may still hold a void offset.
    pub(super) fn delete(&mut self, ctx: &mut TaskContext<'_>) {
        self.rows.retain(|(group, serial), _| {
            ctx.delete(&rows::key(FLOORS_PREFIX, group, *serial)).is_err()
        });
    }
}
