//! Decides which messages are too new for compaction, on the disks and in the object store.
//!
//! # K8. Compaction waits for subscriptions and groups
//!
//! Compaction leaves out the messages from the slowest cursor on, until they are `WAIT_MAX` old.
//! That holds for a requested round too. A topic's `max.compaction.lag.ms` shortens the wait. The
//! wait ends early when a disk is nearly full, or when the unread messages take a quarter of
//! `retention_bytes`, because superseded values must not push out live keys.
//!
//! *Without it:* a worker that is down for a minute gets only the last change of each row, and no
//! event at all from an outbox whose rows are deleted at once.

use std::time::Duration;

use super::archive::minus;
use super::committed_offset::has_no_position;
use super::partition_log::PartitionLog;
use crate::broker::context::Context;
use crate::ids::Offset;
use crate::small_limits::Limit;
use crate::time::WallTime;
use crate::zoo::is_planted;

/// The age up to which compaction keeps a message that a consumer has not acknowledged.
const WAIT_MAX: Limit<Duration> =
    Limit::new(Duration::from_secs(7 * 24 * 3_600), "compaction-wait-ms", &[500, 5_000]);

/// A reason for which compaction leaves out the newest entries.
#[derive(Clone, Copy, Debug)]
pub(super) struct CompactionHold {
    /// The entries after this time are left out.
    pub(super) after: WallTime,
    /// The age at which an entry is no longer left out, at the latest.
    pub(super) age_max: Duration,
}

/// The holds of the topic's lag (rule K7) and of its consumers (rule K8).
pub(super) fn compaction_holds(
    log: &PartitionLog,
    ctx: &Context<'_>,
) -> impl Iterator<Item = CompactionHold> + use<> {
    let lag = ctx.resources.view.settings.compaction_lag(&log.view.topic);
    let by_lag =
        lag.map(|lag| CompactionHold { after: minus(ctx.cluster_time, lag), age_max: lag });
    by_lag.into_iter().chain(hold_for_consumers(log, ctx))
}

fn hold_for_consumers(log: &PartitionLog, ctx: &Context<'_>) -> Option<CompactionHold> {
    let unread = first_unacknowledged(log, ctx)?;
    // A round needs free space, so it cannot wait until the disk is full.
    let lacks_room = ctx.resources.is_nearly_full || log.needs_space(ctx);
    if lacks_room || is_planted("compaction-overtakes-cursors") {
        return None;
    }

    let mut age_max = WAIT_MAX.get();
    if let Some(lag_max) = ctx.resources.view.settings.compaction_lag_max(&log.view.topic) {
        age_max = age_max.min(lag_max);
    }
    let index = &log.replica.state.time_index;
    let before_unread = minus(index.time_of(unread)?, Duration::from_millis(1));
    // The wait counts from a restore, like retention (rule O16).
    let restored_at = log.restored_at;
    if minus(ctx.cluster_time, age_max) < restored_at {
        age_max += Duration::from_millis(restored_at.0.saturating_sub(before_unread.0));
    }
    let after = before_unread.max(minus(ctx.cluster_time, age_max));
    if let Some(retained) = log.view.config.retention_bytes
        && index.bytes_after(after) > retained / 4
    {
        return None;
    }
    Some(CompactionHold { after, age_max })
}

/// The first message that some consumer has yet to acknowledge. It may be uncommitted.
fn first_unacknowledged(log: &PartitionLog, ctx: &Context<'_>) -> Option<Offset> {
    let mut first = log.replica.log_end();
    for (id, cursor) in &log.replica.state.cursors {
        if cursor.floor() < first && !has_no_position(id, &ctx.resources.view, log) {
            first = cursor.floor();
        }
    }
    (first < log.replica.log_end()).then_some(first)
}
