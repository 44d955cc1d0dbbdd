//! What partitions have in the object store whose topics were deleted: it goes with them, or later,
//! where the store was away, or did then what it had been asked for before.

use std::collections::BTreeSet;

use sprawl_core::broker::log::Segment;
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::origin::{Home, Origin};
use sprawl_core::ids::{ClusterId, PartitionId};

use sprawl_core::zoo::{Bug, planted};
use tokio::time::Instant;

use super::Archivist;

/// Who clears up behind deleted topics, one partition after the other.
pub(super) struct Cleaner {
    found: BTreeSet<PartitionId>,
    /// When it was last looked what there is, or the node began to run.
    listed: Instant,
}

impl Default for Cleaner {
    fn default() -> Self {
        Self { found: BTreeSet::new(), listed: Instant::now() }
    }
}

impl Cleaner {
    /// Removes what one partition has left; looks for more now and then. What fails is found again.
    pub(super) async fn clear_up(&mut self, at: &Archivist, cluster: ClusterId, view: &View) {
        if planted(Bug::LeftoversStay) {
            return;
        }
        if self.found.is_empty() && self.listed.elapsed() >= at.options.linger {
            self.listed = Instant::now();
            match at.leftovers(cluster, view).await {
                Ok(found) => self.found = found,
                Err(error) => tracing::warn!(%error, "what deleted topics left is not known"),
            }
        }
        if let Some(partition) = self.found.pop_first() {
            tracing::info!(%partition, "removing what a deleted topic has left");
            if let Err(error) = at.abandon(Home { cluster, partition }).await {
                tracing::warn!(%error, "what a deleted topic has left is still there");
            }
        }
    }
}

impl Archivist {
    /// Removes all that a partition has there.
    pub(super) async fn abandon(&self, home: Home) -> Result<(), String> {
        // First what would be restored by: what names objects goes before these.
        for prefix in [Origin::prefix(home), Segment::prefix(home.cluster, home.partition)] {
            let all = self.all(&prefix).await;
            self.remove(all.map_err(|error| format!("the object store: {error}"))?).await?;
        }
        Ok(())
    }

    /// The partitions of a cluster that have something there and are no more. An older view is as
    /// good: what it does not know yet is none of them, and none comes back.
    async fn leftovers(
        &self,
        cluster: ClusterId,
        view: &View,
    ) -> Result<BTreeSet<PartitionId>, String> {
        let mut left = BTreeSet::new();
        for folder in [Segment::folder(cluster), Origin::folder(cluster)] {
            let found = self.folders(&folder).await;
            let found = found.map_err(|error| format!("the object store: {error}"))?;
            let numbers = found.iter().filter_map(|name| u64::from_str_radix(name, 16).ok());
            let is_left = |id: &PartitionId| view.has_deleted(*id) && !view.spares(*id);
            left.extend(numbers.map(PartitionId).filter(is_left));
        }
        Ok(left)
    }
}
