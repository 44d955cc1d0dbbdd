//! The bytes that each principal's sessions have in the table, and its share of the reserve.

use std::collections::{BTreeMap, BTreeSet};

use super::rows::{self, RESERVE_TABLE_BYTES_MAX};
use super::session::Session;
use crate::fair_share::FairShare;
use crate::tasks::runtime::{Holder, TaskContext};

/// The approximate size of a session's own row, without its client id and owner.
const SESSION_ROW_BYTES: usize = 128;

/// The total of each principal that has a session.
#[derive(Debug, Default)]
pub(super) struct Shares {
    by_owner: BTreeMap<String, usize>,
    by_size: BTreeSet<(usize, String)>,
}

impl Shares {
    /// Returns whether a principal may add `wanted` bytes of a kind that stops at the table size
    /// `limit`.
    pub(super) fn admits(
        &self,
        owner: &str,
        limit: usize,
        wanted: usize,
        ctx: &TaskContext<'_>,
    ) -> bool {
        let used = rows::used_bytes(ctx);
        let share = FairShare::between(limit, RESERVE_TABLE_BYTES_MAX);
        // The reserve only makes up for the largest holder. Otherwise absent devices with a
        // principal each would take the space of the connected ones (rule H9).
        let largest = self.by_size.last().map_or(0, |(bytes, _)| *bytes);
        let held = || self.by_owner.get(owner).copied().unwrap_or_default();
        used < limit || (used < limit + largest && share.admits(used, wanted, held))
    }

    /// Counts a session at its present size.
    pub(super) fn count(&mut self, session: &mut Session, ctx: &TaskContext<'_>) {
        let own = SESSION_ROW_BYTES + session.client.len() + session.row.owner.len();
        self.set(session, own + ctx.held_bytes(Holder::numbered(session.row.id)));
    }

    /// Stops counting a session that has ended.
    pub(super) fn remove(&mut self, session: &mut Session) {
        self.set(session, 0);
    }

    fn set(&mut self, session: &mut Session, bytes: usize) {
        let counted = std::mem::replace(&mut session.counted_bytes, bytes);
        let known = self.by_owner.remove_entry(&session.row.owner);
        let (owner, before) = known.unwrap_or_else(|| (session.row.owner.clone(), 0));
        let entry = (before, owner);
        let total = before + bytes - counted;
        let (_, owner) = self.by_size.take(&entry).unwrap_or_else(|| entry.clone());
        if total > 0 {
            self.by_owner.insert(entry.1, total);
            self.by_size.insert((total, owner));
        }
    }
}
