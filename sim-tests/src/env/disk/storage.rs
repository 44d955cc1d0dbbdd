//! The disk as one process sees it. The model serves it, unless it has opened the segment store.

use std::sync::Arc;

use bytes::Bytes;
use sprawl_core::broker::log::Record;
use sprawl_core::ids::{ChangeIndex, EntryIndex, Epoch, Offset, PartitionId};
use sprawl_core::tasks::PageStore;
use sprawl_core::time::WallTime;
use sprawl_io::storage::{
    Batch, Cell, CommitError, Disk, OpenError, Progress, ReadError, ReadRange, Reclaim, Storage,
    StorageStats, Usage,
};

use super::segments::OpenStore;
use super::{CHECKPOINT_INDEX, SimDisk};
use crate::env::memory::MeteredPages;

/// The disk as opened by one process.
#[derive(Clone)]
pub(crate) struct SimStorage {
    disk: SimDisk,
    generation: u64,
    stripe: usize,
    store: Option<Arc<OpenStore>>,
}

impl Disk for SimDisk {
    type Storage = SimStorage;
    type Files = SimDisk;

    fn files(&self) -> &SimDisk {
        self
    }

    async fn open(&self) -> Result<SimStorage, OpenError> {
        let generation = {
            let mut state = self.lock();
            state.durable.checkpoints.keys().for_each(|id| state.check_id_lists(*id));
            state.generation += 1;
            state.generation
        };
        let store = OpenStore::open(self).await?;
        // Each process numbers its writes anew.
        self.lock().durable.synced.values_mut().for_each(|log| log.newest_write = None);
        Ok(SimStorage { disk: self.clone(), generation, stripe: 0, store })
    }

    async fn open_stripes(
        &self,
        recorded: usize,
        wanted: usize,
    ) -> Result<Vec<SimStorage>, OpenError> {
        let first = self.open().await?;
        // The simulated volume holds one segment store.
        let count = if first.store.is_some() { 1 } else { recorded.max(wanted) };
        Ok((0..count).map(|stripe| SimStorage { stripe, ..first.clone() }).collect())
    }

    fn page_store(&self) -> Result<Option<Arc<dyn PageStore>>, OpenError> {
        Ok(Some(Arc::new(MeteredPages::new())))
    }
}

impl SimStorage {
    /// Returns immediately if the calling process is alive, and hangs forever if it has been
    /// killed.
    async fn hang_if_dead(&self) {
        if self.disk.lock().generation != self.generation {
            std::future::pending::<()>().await;
        }
    }

    async fn read_delay(&self) {
        let us_max = self.disk.lock().latency.read_us_max;
        self.disk.delay((20, us_max)).await;
    }
}

impl Storage for SimStorage {
    fn is_blocking(&self) -> bool {
        self.store.is_some()
    }

    async fn write(&self, batch: &Batch) -> Result<(), CommitError> {
        self.hang_if_dead().await;
        if let Some(store) = &self.store {
            return store.write(batch).await;
        }
        let mut state = self.disk.lock();
        if !state.has_room_for(batch) {
            return Err(CommitError::NoSpace);
        }
        state.accept(self.stripe, batch);
        Ok(())
    }

    async fn sync(&self) -> Result<(), CommitError> {
        self.hang_if_dead().await;
        if let Some(store) = &self.store {
            return store.sync().await;
        }
        let (written, latency) = {
            let mut state = self.disk.lock();
            let written = state.durable.unsynced_in(self.stripe).len();
            (written, (state.latency.sync_us_min, state.latency.sync_us_max))
        };
        self.disk.delay(latency).await;
        self.hang_if_dead().await;
        let mut state = self.disk.lock();
        if std::mem::take(&mut state.fail_next_sync) {
            state.has_failed = true;
            return Err(CommitError::Failed("input/output error".to_owned()));
        }
        state.on_synced(self.stripe, written);
        Ok(())
    }

    /// Deleted data takes no space in the model.
    async fn reclaim(&self, scope: Reclaim, progress: Progress) {
        if let Some(store) = &self.store {
            store.reclaim(scope, progress).await;
        }
    }

    fn holds_deleted(&self) -> bool {
        self.store.as_ref().is_some_and(|store| store.measured().needs_cleaning)
    }

    fn stats(&self) -> Option<StorageStats> {
        self.store.as_ref().map(|store| store.measured().stats)
    }

    async fn read(&self, range: ReadRange) -> Result<Vec<Record>, ReadError> {
        self.read_delay().await;
        self.hang_if_dead().await;
        if let Some(store) = &self.store {
            return store.read(range).await;
        }
        let state = self.disk.lock();
        Ok(state.durable.messages(range)?)
    }

    async fn seek(
        &self,
        partition: PartitionId,
        at: WallTime,
        first: EntryIndex,
        below: EntryIndex,
    ) -> Result<Option<Offset>, ReadError> {
        self.read_delay().await;
        self.hang_if_dead().await;
        if let Some(store) = &self.store {
            return store.query(move |store| store.seek(partition, at, first, below)).await;
        }
        let state = self.disk.lock();
        let mut low = first.0;
        let mut high = below.0;
        let mut found = None;
        while low < high {
            let middle = low + (high - low) / 2;
            let record = state.durable.entry(partition, EntryIndex(middle))?;
            if record.header().time < at {
                low = middle + 1;
            } else {
                high = middle;
                found = Some(record.header().offset);
            }
        }
        Ok(found)
    }

    async fn partitions(&self) -> Result<Vec<PartitionId>, ReadError> {
        self.hang_if_dead().await;
        if let Some(store) = &self.store {
            return store.query(|store| Ok(store.partitions())).await;
        }
        let state = self.disk.lock();
        let logs = state.durable.log.keys().map(|&(partition, _)| partition);
        let others = state.durable.checkpoints.keys().chain(state.durable.accepted.keys()).copied();
        let mut all: Vec<_> = logs.chain(others).collect();
        all.retain(|partition| state.durable.stripe_of(*partition) == self.stripe);
        all.sort();
        all.dedup();
        Ok(all)
    }

    async fn checkpoint(&self, partition: PartitionId) -> Result<Option<Bytes>, ReadError> {
        self.read_delay().await;
        self.hang_if_dead().await;
        if let Some(store) = &self.store {
            return store.query(move |store| store.checkpoint(partition)).await;
        }
        let durable = &self.disk.lock().durable;
        durable.check_sector(partition, CHECKPOINT_INDEX)?;
        Ok(durable.checkpoints.get(&partition).cloned())
    }

    async fn accepted(&self, partition: PartitionId) -> Result<Option<Epoch>, ReadError> {
        self.read_delay().await;
        self.hang_if_dead().await;
        if let Some(store) = &self.store {
            return store.query(move |store| store.accepted(partition)).await;
        }
        Ok(self.disk.lock().durable.accepted.get(&partition).copied())
    }

    async fn scan(
        &self,
        partition: PartitionId,
        from: EntryIndex,
        bytes_max: usize,
    ) -> Result<Vec<(EntryIndex, Bytes)>, ReadError> {
        self.read_delay().await;
        self.hang_if_dead().await;
        if let Some(store) = &self.store {
            return store.query(move |store| store.scan(partition, from, bytes_max)).await;
        }
        let state = self.disk.lock();
        let mut found = Vec::new();
        let mut bytes = 0;
        let all = (partition, from)..=(partition, EntryIndex(u64::MAX));
        for (&(_, index), record) in state.durable.log.range(all) {
            let readable = state.durable.check_sector(partition, index);
            if (bytes >= bytes_max || readable.is_err()) && !found.is_empty() {
                break;
            }
            readable?;
            bytes += record.len();
            found.push((index, record.clone()));
        }
        Ok(found)
    }

    async fn changes(
        &self,
        from: ChangeIndex,
        bytes_max: usize,
    ) -> Result<Vec<(ChangeIndex, Bytes)>, ReadError> {
        self.read_delay().await;
        self.hang_if_dead().await;
        if let Some(store) = &self.store {
            return store.query(move |store| store.changes(from, bytes_max)).await;
        }
        let state = self.disk.lock();
        let mut found = Vec::new();
        let mut bytes = 0;
        for (&index, change) in state.durable.changes.range(from..) {
            if bytes >= bytes_max && !found.is_empty() {
                break;
            }
            bytes += change.len();
            found.push((index, change.clone()));
        }
        Ok(found)
    }

    async fn cell(&self, cell: Cell) -> Result<Option<Bytes>, ReadError> {
        self.read_delay().await;
        self.hang_if_dead().await;
        if let Some(store) = &self.store {
            return store.query(move |store| store.cell(cell)).await;
        }
        Ok(self.disk.lock().durable.cells.get(&cell).cloned())
    }

    async fn usage(&self) -> Result<Usage, ReadError> {
        self.hang_if_dead().await;
        if let Some(store) = &self.store {
            store.measure().await?;
        }
        let state = self.disk.lock();
        let (used, capacity) = match state.usage() {
            _ if state.full => (100, 100),
            Some((used, capacity_bytes)) => {
                (used.min(capacity_bytes) as u64, capacity_bytes as u64)
            }
            None => (10, 100),
        };
        Ok(Usage { used, capacity })
    }

    async fn close(&self) {
        if let Some(store) = &self.store {
            store.close().await;
        }
    }
}
