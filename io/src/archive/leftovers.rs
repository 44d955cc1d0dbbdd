//! Garbage collection of the objects of deleted topics.
//!
//! Objects are normally deleted with their topic. Some remain if the store was unavailable then, or
//! completed an earlier upload late.

use std::collections::BTreeSet;

use sprawl_core::broker::log::Segment;
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::origin::{Home, Origin};
use sprawl_core::ids::{ClusterId, PartitionId};

use sprawl_core::zoo::{Bug, planted};
use tokio::time::Instant;

use super::Archivist;

/// Deletes the objects of deleted topics, one partition at a time.
pub(super) struct Cleaner {
    found: BTreeSet<PartitionId>,
    /// Time of the last scan, or of the node's start.
    listed: Instant,
}

impl Default for Cleaner {
    fn default() -> Self {
        Self { found: BTreeSet::new(), listed: Instant::now() }
    }
}

impl Cleaner {
    /// Deletes the objects of one partition, and periodically scans for more. The next scan finds
    /// any that failed.
    pub(super) async fn clear_up(&mut self, at: &Archivist, cluster: ClusterId, view: &View) {
        if planted(Bug::LeftoversStay) {
            return;
        }
        if self.found.is_empty() && self.listed.elapsed() >= at.options.linger {
            self.listed = Instant::now();
            match at.leftovers(cluster, view).await {
                Ok(found) => self.found = found,
                Err(error) => tracing::warn!(%error, "failed to list the objects of deleted topics"),
            }
        }
        if let Some(partition) = self.found.pop_first() {
            tracing::info!(%partition, "deleting the objects of a deleted topic");
            if let Err(error) = at.abandon(Home { cluster, partition }).await {
                tracing::warn!(%error, "failed to delete the objects of a deleted topic");
            }
        }
    }
}

impl Archivist {
    /// Deletes all objects of a partition.
    pub(super) async fn abandon(&self, home: Home) -> Result<(), String> {
        // Delete states before the segments that they reference, so that no restore sees a gap.
        for prefix in [Origin::prefix(home), Segment::prefix(home.cluster, home.partition)] {
            let all = self.all(&prefix).await;
            self.remove(all.map_err(|error| format!("object store request failed: {error}"))?).await?;
        }
        Ok(())
    }

    /// Lists deleted partitions that still have objects. A stale view is safe: partitions that it
    /// does not know yet are not reported, and a deleted partition never comes back.
    async fn leftovers(
        &self,
        cluster: ClusterId,
        view: &View,
    ) -> Result<BTreeSet<PartitionId>, String> {
        let mut left = BTreeSet::new();
        for folder in [Segment::folder(cluster), Origin::folder(cluster)] {
            let found = self.folders(&folder).await;
            let found = found.map_err(|error| format!("object store request failed: {error}"))?;
            let numbers = found.iter().filter_map(|name| u64::from_str_radix(name, 16).ok());
            let is_left = |id: &PartitionId| view.has_deleted(*id) && !view.spares(*id);
            left.extend(numbers.map(PartitionId).filter(is_left));
        }
        Ok(left)
    }
}
