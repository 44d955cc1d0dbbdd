//! Selects the archived segments that the leader compacts next (rules O7, K7 and K8).
//!
//! # O7. Compaction keeps the newest message of each key
//!
//! The leader rewrites the evicted segments without their superseded messages, under names that are
//! unique to this attempt. Offsets do not change. The last message always stays, so that a reader
//! finds a next one, and a message that is not yet due supersedes nothing. Without an object store,
//! local compaction (`docs/internals/design/compaction.md`) applies instead.
//!
//! As in K4, a tombstone outlasts the value that it deletes. The state holds a *horizon*: how far a
//! compaction from the oldest segment reached, and when it ended. Once the horizon is as old as the
//! tombstone retention, the next such compaction drops the tombstones and expired messages before
//! it, and becomes the new horizon. A bit in its id tells the replicas so. Checkpoints carry the
//! horizon across restarts and restores; a leader that lacks it drops no tombstone until it has a
//! new one.
//!
//! *Without it:* a tombstone is dropped while an older segment holds the value, which reappears. Or
//! one compaction drops both, and a reader that has just read the value never sees the deletion. Or
//! a retried compaction's first upload arrives last and overwrites the object that the log names.

use std::time::Duration;

use super::access::{AccessHistory, plus};
use super::archive::{ArchiveState, CompactionInputs, minus};
use super::compaction_hold::compaction_holds;
use super::partition_log::PartitionLog;
use crate::broker::context::Context;
use crate::broker::event::ArchiveWork;
use crate::broker::log::{CompactionOptions, Segment};
use crate::broker::options::ArchiveOptions;
use crate::ids::EntryIndex;
use crate::small_limits::Limit;
use crate::time::{Time, WallTime};
use crate::zoo::is_planted;

/// The longest time for which an evicted segment waits for compaction by key.
const DELAY_MAX: Duration = Duration::from_secs(24 * 3_600);
/// The size up to which a table is compacted quickly.
const SMALL_TABLE_BYTES: u64 = 1 << 30;
/// The same in messages.
const SMALL_TABLE_MESSAGES: Limit<u64> = Limit::new(1_000_000, "large-table-messages", &[10, 50]);

impl ArchiveWork {
    /// Whether this is a compaction by key that may take long, and much memory.
    #[must_use]
    pub fn is_large_compaction(&self) -> bool {
        let Self::Compact { segments, options, .. } = self else { return false };
        let bytes: u64 = segments.iter().map(|segment| segment.log_bytes).sum();
        let messages: u64 = segments.iter().map(|segment| segment.messages).sum();
        options.by_key && (bytes > SMALL_TABLE_BYTES || messages > SMALL_TABLE_MESSAGES.get())
    }
}

impl ArchiveState {
    /// The compaction inputs, if they changed since the last check that found nothing to compact.
    pub(super) fn changed_compaction_inputs(
        &self,
        log: &PartitionLog,
        ctx: &Context<'_>,
    ) -> Option<CompactionInputs> {
        let state = &log.replica.state;
        let by_key = log.view.config.compaction;
        // Compaction waits for the transactions in the evicted segments (rule Y6).
        let local_start = state.archive.local_start().filter(|it| {
            it.offset <= state.stable_end() || is_planted("archive-compacts-open-transactions")
        })?;
        let below = first_held(log, ctx)
            .map_or(local_start.first, |(first, _)| first.min(local_start.first));
        let inputs = Some((state.archive.version(), below, by_key));
        if inputs != self.compacted || self.is_compaction_overdue(ctx) { inputs } else { None }
    }

    fn is_compaction_overdue(&self, ctx: &Context<'_>) -> bool {
        self.compact_by.is_some_and(|at| at <= ctx.now.since_start)
    }

    /// Records that a check found nothing to compact. New segments that are too few to be worth a
    /// compaction get a deadline.
    pub(super) fn on_nothing_to_compact(
        &mut self,
        log: &PartitionLog,
        access: &AccessHistory,
        ctx: &Context<'_>,
    ) {
        let Some(inputs) = self.changed_compaction_inputs(log, ctx) else { return };
        let is_first_check = self.compacted.replace(inputs).is_none();
        let (_, below, by_key) = inputs;
        let waiting = if by_key { compactable(below, true, log, ctx) } else { None };
        let Some(waiting) = waiting else {
            self.compact_by = None;
            return;
        };
        let mut delay = archive_age_max(log, ctx).unwrap_or(DELAY_MAX).min(DELAY_MAX);
        if is_first_check {
            // Otherwise each new leader would start the wait again.
            delay = delay.saturating_sub(time_uncompacted(&waiting, log, access, ctx));
        }
        self.compact_by.get_or_insert(ctx.now.since_start + delay);
    }

    /// The next compaction, if any.
    pub(super) fn next_compaction(
        &self,
        options: &ArchiveOptions,
        log: &PartitionLog,
        ctx: &Context<'_>,
    ) -> Option<ArchiveWork> {
        let (_, below, by_key) = self.changed_compaction_inputs(log, ctx)?;
        let archive = &log.replica.state.archive;
        let now = ctx.cluster_time;
        let segments = if by_key {
            let bytes_max = lasting_bytes(below, log, ctx);
            // A maximum lag must not make a large table be rewritten for every new segment.
            let has_short_lag =
                archive_age_max(log, ctx).is_some() && bytes_max <= SMALL_TABLE_BYTES;
            compactable(below, has_short_lag || self.is_compaction_overdue(ctx), log, ctx)
        } else {
            archive.mergeable(log.replica.state.start, below, options.segment_bytes)
        };
        let segments = segments.or_else(|| archive.smallest_pair(below, options.segment_bytes))?;
        let includes_oldest = archive.begins_with(segments.first()?);
        let tombstone_cutoff =
            if includes_oldest { tombstone_cutoff(options, log, ctx) } else { None };
        let rules = CompactionOptions { by_key, end: segments.last()?.end, now, tombstone_cutoff };
        // Do not produce more segments than the input has, even if they were written with a larger
        // segment size.
        let bytes: u64 = segments.iter().map(|one| one.log_bytes).sum();
        let bytes_max = options.segment_bytes.max(bytes / segments.len() as u64);
        Some(archive_compaction(segments, rules, bytes_max, log))
    }
}

/// The time since the oldest new one of these segments was due for eviction.
fn time_uncompacted(
    segments: &[Segment],
    log: &PartitionLog,
    access: &AccessHistory,
    ctx: &Context<'_>,
) -> Duration {
    let Some(options) = ctx.resources.options.archive else { return Duration::ZERO };
    let oldest_new = segments.iter().find(|one| !one.is_compacted_with(&segments[0]));
    let age = oldest_new.map_or(0, |segment| ctx.cluster_time.0.saturating_sub(segment.to.0));
    Duration::from_millis(age).saturating_sub(access.local_retention(options, log, ctx))
}

/// The segments below entry `below` to compact by key, if that is due.
fn compactable(
    below: EntryIndex,
    is_eager: bool,
    log: &PartitionLog,
    ctx: &Context<'_>,
) -> Option<Vec<Segment>> {
    let bytes_max = lasting_bytes(below, log, ctx);
    log.replica.state.archive.compactable(below, bytes_max, is_eager)
}

/// The most bytes to compact by key, counted back from entry `below`.
///
/// A compaction is discarded if retention removes one of its segments meanwhile. That of a
/// large table takes long, so it leaves out what is in the last tenth of its retention.
fn lasting_bytes(below: EntryIndex, log: &PartitionLog, ctx: &Context<'_>) -> u64 {
    let config = &log.view.config;
    let oldest = config.retention.map(|age| minus(ctx.cluster_time, age - age / 10));
    let segments = log.replica.state.archive.segments();
    let lasting = segments.filter(|segment| segment.last < below && Some(segment.to) > oldest);
    let mut bytes: u64 = lasting.map(|segment| segment.log_bytes).sum();
    if let Some(max) = config.retention_bytes {
        bytes = bytes.min((max - max / 10).saturating_sub(log.replica.local_bytes()));
    }
    bytes.max(SMALL_TABLE_BYTES)
}

/// The time at which another segment becomes old enough for compaction.
pub(super) fn lag_end(log: &PartitionLog, ctx: &Context<'_>) -> Option<Time> {
    first_held(log, ctx).map(|(_, until)| ctx.resources.clock.when(until))
}

/// The horizon's cutoff, once readers have had the tombstone retention to see the tombstones
/// before it. The default retention is `options.keep`.
fn tombstone_cutoff(
    options: &ArchiveOptions,
    log: &PartitionLog,
    ctx: &Context<'_>,
) -> Option<WallTime> {
    let retention = ctx.resources.view.settings.tombstone_retention(&log.view.topic, options.keep);
    // The horizon has the log's time, which in a mirror is that of the last copied message.
    let until = minus(log.replica.state.time.min(ctx.cluster_time), retention);
    if is_planted("tombstone-removed-with-value") {
        return Some(until);
    }
    let horizon = log.replica.state.archive_horizon?;
    (horizon.since <= until).then_some(horizon.cutoff)
}

/// Whether the end of a compaction becomes the tombstone horizon.
fn moves_horizon(segments: &[Segment], options: &CompactionOptions, log: &PartitionLog) -> bool {
    let Some(last) = segments.last() else { return false };
    let state = &log.replica.state;
    // A horizon stays until its tombstones are removed. Otherwise that of a table that is
    // compacted often would never get old enough.
    let may_move = state.archive_horizon.is_none()
        || options.tombstone_cutoff.is_some_and(|cutoff| cutoff < last.to);
    options.by_key && state.archive.begins_with(&segments[0]) && may_move
}

/// The longest wait for an upload, and for the eviction after it, under the topic's maximum
/// compaction lag. Only evicted segments are compacted.
pub(super) fn archive_age_max(log: &PartitionLog, ctx: &Context<'_>) -> Option<Duration> {
    if !log.view.config.compaction {
        return None;
    }
    let max_lag = ctx.resources.view.settings.compaction_lag_max(&log.view.topic)?;
    Some(max_lag / 2)
}

/// The first entry of the first segment that compaction must leave out, and until when.
fn first_held(log: &PartitionLog, ctx: &Context<'_>) -> Option<(EntryIndex, WallTime)> {
    if !log.view.config.compaction {
        return None;
    }
    let held = compaction_holds(log, ctx).filter_map(|hold| {
        let segment = log.replica.state.archive.first_after(hold.after)?;
        Some((segment.first, plus(segment.to, hold.age_max)))
    });
    held.min()
}

/// Builds the compaction of archived segments, which must know their aborted messages.
fn archive_compaction(
    segments: Vec<Segment>,
    options: CompactionOptions,
    bytes_max: u64,
    log: &PartitionLog,
) -> ArchiveWork {
    let epoch = log.replica.epoch();
    let first = segments.first().map(|first| first.start);
    let aborted = log.replica.state.transactions.aborted();
    let aborted = aborted.overlapping(first.unwrap_or_default(), options.end);
    let archive = &log.replica.state.archive;
    let sources: Vec<_> = segments.iter().map_while(|one| archive.home(one)).collect();
    let moves_horizon = moves_horizon(&segments, &options, log);
    ArchiveWork::Compact { epoch, segments, sources, aborted, options, moves_horizon, bytes_max }
}
