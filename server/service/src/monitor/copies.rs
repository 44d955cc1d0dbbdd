//! The copies of other nodes' histories, which keep a failed node's past in the charts.
//!
//! The keepers of a node are the next ones in the order of disk ids.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::DiskId;
use sprawl_core::insight::history::History;
use sprawl_core::time::WallTime;

use super::Monitoring;
use super::state::{Monitor, blocking, lock};

/// The number of nodes that keep a copy of a history.
const KEEPERS: usize = 2;
/// The time between updates of a copy, and thus the most that it lacks.
const COPY_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum size of a copy, in bytes. A whole copy must fit in a peer frame.
const COPY_BYTES_MAX: usize = 4 << 20;

impl Monitoring<'_> {
    /// Keeps this node's copies current. Once, it also takes back the samples that its own keepers
    /// have and that it had not saved before its start.
    pub(super) async fn copy_histories(self) {
        let me = self.service.identity().disk;
        let mut has_recovered = false;
        loop {
            tokio::time::sleep(COPY_INTERVAL).await;
            let Some(monitor) = self.sampled_monitor().await else { continue };
            let view = self.service.view();
            let kept: Vec<DiskId> =
                others_after(&view, me).into_iter().rev().take(KEEPERS).collect();
            lock(&monitor.copies).retain(|disk, _| kept.contains(disk));
            let mut updates = Vec::new();
            for disk in kept {
                updates.push(self.update_copy(monitor, disk));
            }
            join_all(updates).await;
            if !has_recovered {
                for keeper in keepers_of(&view, me) {
                    has_recovered |= self.recover_history(monitor, keeper).await.is_some();
                }
            }
        }
    }

    /// Encodes the latest steps of this node's history, or of its copy of another's.
    pub(super) async fn encode_excerpt(self, of: DiskId, since: WallTime) -> Option<Bytes> {
        let encode = move |history: &History| history.excerpt(since, COPY_BYTES_MAX).encode();
        self.read_history_of(of, encode).await.map(Bytes::from)
    }

    /// Runs `read` on this node's history, or on its copy of another's.
    pub(super) async fn read_history_of<T: Send + 'static>(
        self,
        of: DiskId,
        read: impl FnOnce(&History) -> T + Send + 'static,
    ) -> Option<T> {
        let monitor = self.sampled_monitor().await?;
        if of == self.service.identity().disk {
            return monitor.read_history(read).await;
        }
        monitor.query(move |monitor| lock(&monitor.copies).get(&of).map(read)).await?
    }

    async fn update_copy(self, monitor: &Arc<Monitor>, of: DiskId) -> Option<()> {
        let since = lock(&monitor.copies).get(&of).map(History::latest).unwrap_or_default();
        let content = self.fetch_excerpt(of, of, since).await?;
        let monitor = monitor.clone();
        let update = move || {
            let excerpt = History::decode(&content, usize::MAX).ok()?;
            let bytes_max = COPY_BYTES_MAX.min(monitor.settings.history_bytes_max);
            let mut copies = lock(&monitor.copies);
            copies.entry(of).or_insert_with(|| History::new(bytes_max)).follow(&excerpt);
            Some(())
        };
        blocking(update).await?
    }

    async fn recover_history(self, monitor: &Arc<Monitor>, keeper: DiskId) -> Option<()> {
        let content = self.fetch_excerpt(keeper, self.service.identity().disk, WallTime(0)).await?;
        let monitor = monitor.clone();
        let recover = move || {
            let copy = History::decode(&content, usize::MAX).ok()?;
            lock(&monitor.history).merge(&copy);
            Some(())
        };
        blocking(recover).await?
    }
}

/// Returns the nodes that keep a copy of a node's history.
pub(super) fn keepers_of(view: &View, disk: DiskId) -> Vec<DiskId> {
    others_after(view, disk).into_iter().take(KEEPERS).collect()
}

/// Returns the other nodes as a ring that starts after `disk`.
fn others_after(view: &View, disk: DiskId) -> Vec<DiskId> {
    let later = view.nodes.keys().filter(|other| **other > disk);
    later.chain(view.nodes.keys().filter(|other| **other < disk)).copied().collect()
}
