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
use super::handover::HandoverState;
use super::partition_log::PartitionLog;
use super::retention::Retention;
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
    /// Looks for the first entry that is still needed, if that is due.
    pub(super) fn remove_purged_entries(&mut self, ctx: &mut Context<'_>) {
        let now = ctx.now.since_start;
        if self.retention.purged.remove_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        let start = self.log.replica.state.start;
        if start == self.log.replica.state.end {
            return append_trim_of_entries(
                start,
                self.log.replica.commit().next(),
                &mut self.log,
                &self.handover,
                ctx,
            );
        }
        match self.log.replica.read(start, 1, 1) {
            CacheRead::Hit(records) => {
                on_first_message_read(start, &records, &mut self.log, &self.handover, ctx)
            }
            CacheRead::Miss => self.read(start, 1, ReadPurpose::FirstMessage(start), ctx),
        }
    }
}

impl Retention {
    /// Returns the time for the next call of `remove_purged_entries`.
    pub(super) fn plan_purged_entries(
        &mut self,
        log: &PartitionLog,
        handover: &HandoverState,
        ctx: &Context<'_>,
    ) -> Option<Time> {
        if !self.purged.may_exist {
            return None;
        }
        if !has_purged_entries(log) {
            self.purged = PurgedEntries::default();
            return None;
        }
        if !may_remove_purged_entries(log, handover, ctx) {
            return None;
        }
        Some(*self.purged.remove_at.get_or_insert(ctx.now.since_start + DELAY))
    }
}

/// Handles the end of the read of the message at `start`. `records` is empty if it failed.
pub(super) fn on_first_message_read(
    start: Offset,
    records: &[Record],
    log: &mut PartitionLog,
    handover: &HandoverState,
    ctx: &mut Context<'_>,
) {
    let Some(record) = records.first() else { return };
    if (record.header().offset..record.end()).contains(&start) {
        append_trim_of_entries(start, record.header().index, log, handover, ctx);
    }
}

fn append_trim_of_entries(
    start: Offset,
    first: EntryIndex,
    log: &mut PartitionLog,
    handover: &HandoverState,
    ctx: &mut Context<'_>,
) {
    let is_current = log.replica.serving() && log.replica.state.start == start;
    if is_current && has_purged_entries(log) && may_remove_purged_entries(log, handover, ctx) {
        log.write_control_records(vec![ControlRecord::TrimEntries { start, first }], ctx);
    }
}

/// Whether the entries on disk begin with removed messages. Entries that were evicted or
/// compacted are deleted anyway.
fn has_purged_entries(log: &PartitionLog) -> bool {
    let state = &log.replica.state;
    state.time_index.first_offset().is_some_and(|first| first < state.start)
        && state.first_local_offset() == state.start
        && state.survivors.end_offset() <= state.start
}

fn may_remove_purged_entries(
    log: &PartitionLog,
    handover: &HandoverState,
    ctx: &Context<'_>,
) -> bool {
    ctx.resources.view.level >= SAFE_DEFAULTS_LEVEL
        && !log.view.frozen
        && !handover.is_active()
        && !is_planted("purged-entries-stay")
}
