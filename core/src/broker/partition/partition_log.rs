//! The part of a partition that every job needs: its metadata and its replicated log.
//!
//! A job reads the log and appends to it through `PartitionLog`, which never calls back into a job.
//! Appending cannot end the leadership, so a job's state stays valid across its own writes.

use std::collections::VecDeque;
use std::sync::Arc;

use super::health::HealthTimers;
use super::pending_appends::PendingAppends;
use super::publish_counts::UncountedAppends;
use crate::broker::log::{EvictOutcome, Replica};
use crate::broker::replication::Replication;
use crate::cluster::metadata;
use crate::cluster::subscription::Subscription;
use crate::cluster::topic::Tier;
use crate::ids::EntryIndex;
use crate::time::WallTime;

/// A partition's replica, its replication, and the appends that wait for a commit.
#[derive(Debug)]
pub(in crate::broker) struct PartitionLog {
    pub(super) view: Arc<metadata::Partition>,
    pub(in crate::broker) replica: Replica,
    pub(super) replication: Replication,
    /// Entries that are not yet durable, with their sizes.
    pub(super) unsynced: VecDeque<(EntryIndex, usize)>,
    /// Entries that are not known to be committed, with their sizes.
    pub(super) uncommitted: VecDeque<(EntryIndex, usize)>,
    pub(super) uncommitted_bytes: usize,
    pub(super) publishes: PendingAppends,
    pub(super) uncounted: UncountedAppends,
    pub(super) health_timers: HealthTimers,
    /// While this replica serves, the time of the topic's restore, or 0. No message counts as older
    /// (rule O16).
    pub(super) restored_at: WallTime,
}

impl PartitionLog {
    pub(super) fn new(
        view: Arc<metadata::Partition>,
        replica: Replica,
        replication: Replication,
    ) -> Self {
        Self {
            view,
            replica,
            replication,
            unsynced: VecDeque::new(),
            uncommitted: VecDeque::new(),
            uncommitted_bytes: 0,
            publishes: PendingAppends::default(),
            uncounted: UncountedAppends::default(),
            health_timers: HealthTimers::default(),
            restored_at: WallTime(0),
        }
    }

    /// Whether the cursor exists, or will once the log is committed.
    pub(super) fn has_cursor(&self, subscription: &Subscription) -> bool {
        let cursor = self.replica.state.cursors.get(&subscription.id);
        cursor.is_some_and(|cursor| cursor.created() == subscription.created)
            || self.replica.has_pending_cursor(&subscription.id, subscription.created)
    }

    /// The time of the oldest cached entry.
    pub(crate) fn oldest_cached_time(&self) -> Option<WallTime> {
        self.replica.cache.oldest_time()
    }

    pub(crate) fn cached_entries(&self) -> usize {
        self.replica.cache.len()
    }

    /// Evicts the oldest cached entry if it is committed. With `keep_pinned`, evicts nothing from a
    /// topic that is pinned to memory.
    pub(crate) fn evict(&mut self, keep_pinned: bool) -> EvictOutcome {
        if keep_pinned && self.view.config.pinned == Some(Tier::Memory) {
            return EvictOutcome::Pinned;
        }
        self.replica.cache.evict(self.replica.commit())
    }
}
