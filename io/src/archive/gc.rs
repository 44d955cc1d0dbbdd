//! Garbage collection of the objects of deleted topics.
//!
//! Objects are normally deleted with their topic. Some remain if the store was unavailable then, or
//! completed an earlier upload late.

use std::collections::BTreeSet;

use sprawl_core::broker::log::Segment;
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::remote::{Origin, RemotePartition};
use sprawl_core::ids::{ClusterId, PartitionId};

use sprawl_core::zoo::is_planted;
use tokio::time::Instant;

use super::{ArchiveClient, ArchiveError};

/// Deletes the objects of deleted topics, one partition at a time.
pub(super) struct GarbageCollector {
    pending: BTreeSet<PartitionId>,
    /// Time of the last scan, or of the node's start.
    last_scan: Instant,
}

impl Default for GarbageCollector {
    fn default() -> Self {
        Self { pending: BTreeSet::new(), last_scan: Instant::now() }
    }
}

impl GarbageCollector {
    /// Deletes the objects of one deleted partition, and periodically scans the store for more such
    /// partitions. A failed deletion is retried after the next scan.
    pub(super) async fn collect(
        &mut self,
        client: &ArchiveClient,
        cluster: ClusterId,
        view: &View,
    ) {
        if is_planted("leftovers-stay") {
            return;
        }
        if self.pending.is_empty() && self.last_scan.elapsed() >= client.options.linger {
            self.last_scan = Instant::now();
            match client.orphaned_partitions(cluster, view).await {
                Ok(found) => self.pending = found,
                Err(error) => {
                    tracing::warn!(%error, "failed to list the objects of deleted topics")
                }
            }
        }
        if let Some(partition) = self.pending.pop_first() {
            tracing::info!(%partition, "deleting the objects of a deleted topic");
            if let Err(error) =
                client.delete_partition(RemotePartition { cluster, partition }).await
            {
                tracing::warn!(%error, "failed to delete the objects of a deleted topic");
            }
        }
    }
}

impl ArchiveClient {
    /// Deletes all objects of a partition.
    pub(super) async fn delete_partition(&self, home: RemotePartition) -> Result<(), ArchiveError> {
        // Delete states before the segments that they reference, so that no restore sees a gap.
        for prefix in [Origin::prefix(home), Segment::prefix(home.cluster, home.partition)] {
            let all = self.list_all(&prefix).await;
            self.remove(all.map_err(ArchiveError::Request)?).await?;
        }
        Ok(())
    }

    /// Lists deleted partitions that still have objects. A stale view is safe: partitions that it
    /// does not know yet are not reported, and a deleted partition never comes back.
    async fn orphaned_partitions(
        &self,
        cluster: ClusterId,
        view: &View,
    ) -> Result<BTreeSet<PartitionId>, ArchiveError> {
        let mut orphaned = BTreeSet::new();
        for folder in [Segment::folder(cluster), Origin::folder(cluster)] {
            let found = self.list_folders(&folder).await;
            let found = found.map_err(ArchiveError::Request)?;
            let numbers = found.iter().filter_map(|name| u64::from_str_radix(name, 16).ok());
            let is_orphaned = |id: &PartitionId| {
                view.partitions.has_deleted(*id)
                    && (!view.partitions.spares(*id)
                        || is_planted("collector-deletes-spared-objects"))
            };
            orphaned.extend(numbers.map(PartitionId).filter(is_orphaned));
        }
        Ok(orphaned)
    }
}
