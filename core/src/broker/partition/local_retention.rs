//! The time for which archived entries stay on local disks: by free space, the topic's pinned tier,
//! and reads (rule O10).
//!
//! # O9. A full disk evicts archived entries on all replicas
//!
//! When a node reports a full disk, the leaders of its partitions evict everything that is
//! archived. A follower that cannot store even that record leaves the ISR, and gets a snapshot.
//!
//! *Without it:* one small disk among large ones stays full although all its data is archived, and
//! its partitions lose a replica unnoticed.
//!
//! # O10. Reads decide how long archived entries stay local
//!
//! With `--adaptive-placement`, the leader doubles the local retention of a partition whose old
//! messages are read, and quarters that of an unread one. Reads are not logged, so a new leader
//! starts with the configured value.
//!
//! *Without it:* unread topics fill the disks, while a replay of yesterday's messages loses them to
//! the object store halfway through.

use std::time::Duration;

use super::access::{AccessHistory, plus};
use super::archive_compaction::archive_age_max;
use super::partition_log::PartitionLog;
use crate::broker::context::Context;
use crate::broker::options::ArchiveOptions;
use crate::cluster::topic::Tier;
use crate::ids::DiskId;
use crate::state_machine::DiskSpace;
use crate::time::WallTime;
use crate::zoo::is_planted;

/// The local retention of archived entries of a topic that is pinned to memory or disk.
const FOREVER: Duration = Duration::from_secs(1_000 * 365 * 86_400);
/// A tiny segment stays longer by this fraction of the local retention.
const EVICTION_DELAY_DIVISOR: u32 = 4;

impl AccessHistory {
    /// The current local retention.
    pub(super) fn local_retention(
        &self,
        options: ArchiveOptions,
        log: &PartitionLog,
        ctx: &Context<'_>,
    ) -> Duration {
        if is_tiered_by_access(log, ctx) {
            return self.retention(options.keep, ctx.cluster_time);
        }
        let kept = match log.view.config.pinned {
            _ if log.needs_space(ctx) => Duration::ZERO,
            Some(Tier::Cloud) => Duration::ZERO,
            Some(Tier::Memory | Tier::Disk) => FOREVER,
            None => options.keep,
        };
        archive_age_max(log, ctx).map_or(kept, |max| max.min(kept))
    }

    /// The time at which a segment that ends at `to` is due for eviction.
    pub(super) fn eviction_due_at(
        &self,
        to: WallTime,
        options: ArchiveOptions,
        log: &PartitionLog,
        ctx: &Context<'_>,
    ) -> WallTime {
        let due = match is_tiered_by_access(log, ctx) {
            _ if log.damaged_until() >= Some(to) => return to,
            true => self.eviction_time(options.keep, to),
            false => plus(to, self.local_retention(options, log, ctx)),
        };
        plus(due, self.eviction_delay(options, log, ctx))
    }

    /// Whether the oldest local segment waits to be evicted together with later ones.
    pub(super) fn is_eviction_delayed(
        &self,
        options: ArchiveOptions,
        log: &PartitionLog,
        ctx: &Context<'_>,
    ) -> bool {
        let Some(to) = log.replica.state.archive.oldest_local() else { return false };
        !self.eviction_delay(options, log, ctx).is_zero()
            && ctx.cluster_time < self.eviction_due_at(to, options, log, ctx)
    }

    /// The extra time on disk for a segment that is smaller than the checkpoint which its eviction
    /// writes (rule P6).
    fn eviction_delay(
        &self,
        options: ArchiveOptions,
        log: &PartitionLog,
        ctx: &Context<'_>,
    ) -> Duration {
        let state = &log.replica.state;
        let oldest = state.archive.local_segments().next();
        let is_tiny = oldest.is_some_and(|segment| segment.log_bytes < state.trim_cost());
        // Only evicted segments are compacted, so a delay would keep deleted values readable.
        if !is_tiny || log.view.config.compaction || log.damaged_until().is_some() {
            return Duration::ZERO;
        }
        self.local_retention(options, log, ctx).min(options.keep) / EVICTION_DELAY_DIVISOR
    }

    /// Counts the eviction of the oldest local segments, if reads changed its time.
    pub(super) fn count_eviction(&self, log: &PartitionLog, ctx: &mut Context<'_>) {
        let Some(options) = ctx.resources.options.archive else { return };
        if !is_tiered_by_access(log, ctx) {
            return;
        }
        let Some(to) = log.replica.state.archive.oldest_local() else { return };
        let counters = &mut ctx.resources.adaptive_counters;
        if ctx.cluster_time < plus(to, options.keep) {
            counters.early_evictions += 1;
        } else if self.has_kept(options.keep, to) {
            counters.late_evictions += 1;
        }
    }
}

impl PartitionLog {
    /// Whether the disk of any replica is full. The leader learns of full followers from the
    /// metadata, and must act for them: they free space only when all replicas evict.
    pub(super) fn needs_space(&self, ctx: &Context<'_>) -> bool {
        let is_full = |disk: &DiskId| ctx.resources.view.nodes.is_full(*disk);
        ctx.resources.disk == DiskSpace::Full
            || !is_planted("full-followers-forgotten") && self.view.replicas.iter().any(is_full)
    }
}

/// Whether reads determine the local retention.
fn is_tiered_by_access(log: &PartitionLog, ctx: &Context<'_>) -> bool {
    ctx.resources.options.adaptive.tiers_by_access
        && log.view.config.pinned.is_none()
        && !log.needs_space(ctx)
        && archive_age_max(log, ctx).is_none()
}
