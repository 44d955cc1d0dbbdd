//! Removes the entries of purged messages that a trim leaves on the disks.
//!
//! # S8a. Purged messages leave the disks
//!
//! A trim releases whole blocks of the time index. A purge usually ends within a block, so the
//! leader then reads the first retained message, and appends `TrimEntries` with the index of its
//! entry. The state shows whether that is still to be done, so a new leader takes it over.
//!
//! *Without it:* the last ten seconds of a purged topic stay on every disk until retention removes
//! later messages, which may be never.

use std::time::Duration;

use super::Partition;
use crate::broker::context::{Context, ReadPurpose};
use crate::broker::log::{CacheRead, ControlRecord, Record};
use crate::ids::{EntryIndex, Offset};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::time::Time;
use crate::zoo::is_planted;

/// The wait after a purge, in which further purges share the record and its checkpoint. It is also
/// the backoff after a failed read.
const DELAY: Duration = Duration::from_secs(60);

/// The leader's schedule for the removal of purged entries.
#[derive(Debug, Default)]
pub(super) struct PurgedEntries {
    /// Whether a purge has committed, or this leader has begun, since it last found nothing to
    /// remove. Retention also ends some trims within a block, but soon passes the rest of it.
    may_exist: bool,
    remove_at: Option<Time>,
}

impl PurgedEntries {
    pub(super) fn suspect(&mut self) {
        self.may_exist = true;
    }
}

impl Partition {
    /// Returns the time for the next call of `remove_purged_entries`.
    pub(super) fn plan_purged_entries(&mut self, ctx: &Context<'_>) -> Option<Time> {
        if !self.retention.purged.may_exist {
            return None;
        }
        if !self.has_purged_entries() {
            self.retention.purged = PurgedEntries::default();
            return None;
        }
        if !self.may_remove_purged_entries(ctx) {
            return None;
        }
        Some(*self.retention.purged.remove_at.get_or_insert(ctx.now.since_start + DELAY))
    }

    /// Looks for the first entry that is still needed, if that is due.
    pub(super) fn remove_purged_entries(&mut self, ctx: &mut Context<'_>) {
        let now = ctx.now.since_start;
        if self.retention.purged.remove_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        let start = self.replica.state.start;
        if start == self.replica.state.end {
            return self.append_trim_of_entries(start, self.replica.commit().next(), ctx);
        }
        match self.replica.read(start, 1, 1) {
            CacheRead::Hit(records) => self.on_first_message_read(start, &records, ctx),
            CacheRead::Miss => self.read(start, 1, ReadPurpose::FirstMessage(start), ctx),
        }
    }

    /// Handles the end of the read of the message at `start`. `records` is empty if it failed.
    pub(super) fn on_first_message_read(
        &mut self,
        start: Offset,
        records: &[Record],
        ctx: &mut Context<'_>,
    ) {
        let Some(record) = records.first() else { return };
        if (record.header().offset..record.end()).contains(&start) {
            self.append_trim_of_entries(start, record.header().index, ctx);
        }
    }

    fn append_trim_of_entries(&mut self, start: Offset, first: EntryIndex, ctx: &mut Context<'_>) {
        let is_current = self.replica.serving() && self.replica.state.start == start;
        if is_current && self.has_purged_entries() && self.may_remove_purged_entries(ctx) {
            self.write_control_records(vec![ControlRecord::TrimEntries { start, first }], ctx);
        }
    }

    /// Whether the entries on disk begin with removed messages. Entries that were evicted or
    /// compacted are deleted anyway.
    fn has_purged_entries(&self) -> bool {
        let state = &self.replica.state;
        state.time_index.first_offset().is_some_and(|first| first < state.start)
            && state.first_local_offset() == state.start
            && state.survivors.end_offset() <= state.start
    }

    fn may_remove_purged_entries(&self, ctx: &Context<'_>) -> bool {
        ctx.resources.view.level >= SAFE_DEFAULTS_LEVEL
            && !self.view.frozen
            && self.handover.is_none()
            && !is_planted("purged-entries-stay")
    }
}
