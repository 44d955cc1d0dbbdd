//! Stripes: a large node has several complete stores, so that several threads can write.
//!
//! File systems serialize the writes to one file, so each writer needs a log of its own. Stripe 0
//! holds the metadata, and is all that a small node has. Nothing is atomic across stripes.
//!
//! # X9. A partition has one stripe, and no stripe is ahead of the metadata
//!
//! - A partition stays in the stripe in which a start finds it. A new one gets the stripe of its
//!   shard, or stripe 0 while an older release may still open the directory (rule U2).
//! - The identity file counts the stripes before they are used. A start opens all of them, whatever
//!   its number of shards, and fails if one is missing.
//! - A write waits until the metadata writes that were submitted before it are durable
//!   (`writer/metadata_order.rs`).
//!
//! *Without it:* an erase overtakes the writes of the partition's next life. Or a lost folder looks
//! like empty logs. Or a crash leaves a partition that the metadata log does not know, and the node
//! does not start.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use bytes::Bytes;
use sprawl_core::broker::log::{Record, WriteBatch};
use sprawl_core::ids::{ChangeIndex, EntryIndex, Epoch, Offset, PartitionId, shard_of};
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;
use sprawl_core::time::WallTime;

use super::{
    Batch, Cell, CommitError, OpenError, Progress, ReadError, ReadRange, Reclaim, Storage,
    StorageStats, Usage,
};

/// The feature level from which partitions are stored in other stripes than the first.
pub(crate) const STRIPES_LEVEL: u32 = SAFE_DEFAULTS_LEVEL;
/// The most shards that one writer keeps up with. For them, shared syncs are worth more.
const SMALL_NODE_SHARDS_MAX: u16 = 4;
/// A writer takes up to a third of the time that the publishes of its shards cost.
const SHARDS_PER_STRIPE: usize = 2;
/// Each stripe adds threads, and syncs of its own.
const STRIPES_MAX: usize = 8;

/// The number of stripes that suits a node with this many shards.
pub(crate) fn stripes_for(shards: u16) -> usize {
    if shards <= SMALL_NODE_SHARDS_MAX {
        return 1;
    }
    usize::from(shards).div_ceil(SHARDS_PER_STRIPE).min(STRIPES_MAX)
}

/// The stores of all stripes as one storage.
///
/// Reads go to the stripe that has the data, and maintenance covers all stripes. A handle writes,
/// syncs and closes only its own stripe.
#[derive(Clone)]
pub(crate) struct Stripes<S> {
    stores: Arc<[S]>,
    placement: Arc<Placement>,
    own: usize,
}

/// The stripe of each partition. It does not change while the node runs, even after an erase.
pub(crate) struct Placement {
    stripes: usize,
    shards: u16,
    /// The partitions that the start has found, and those written below [`STRIPES_LEVEL`].
    pinned: RwLock<BTreeMap<PartitionId, usize>>,
}

impl<S: Storage> Stripes<S> {
    /// Finds the stripe of each stored partition, and returns the handle of stripe 0.
    pub(crate) async fn new(stores: Vec<S>, shards: u16) -> Result<Self, OpenError> {
        let mut pinned = BTreeMap::new();
        if stores.len() > 1 {
            for (stripe, store) in stores.iter().enumerate() {
                let found = store.partitions().await;
                for partition in found.map_err(|error| OpenError::Failed(error.to_string()))? {
                    if let Some(other) = pinned.insert(partition, stripe) {
                        return Err(OpenError::Failed(format!(
                            "partition {partition} is in both stripes {other} and {stripe}"
                        )));
                    }
                }
            }
        }
        let placement = Placement { stripes: stores.len(), shards, pinned: RwLock::new(pinned) };
        Ok(Self { stores: stores.into(), placement: Arc::new(placement), own: 0 })
    }

    pub(crate) fn count(&self) -> usize {
        self.stores.len()
    }

    /// Returns the handle that writes to this stripe.
    pub(crate) fn writing_to(&self, stripe: usize) -> Self {
        Self { own: stripe, ..self.clone() }
    }

    /// The stripe to which this handle writes.
    pub(crate) fn own_stripe(&self) -> usize {
        self.own
    }

    pub(crate) fn placement(&self) -> Arc<Placement> {
        self.placement.clone()
    }

    fn store_of(&self, partition: PartitionId) -> &S {
        &self.stores[self.placement.stripe_of(partition)]
    }
}

impl Placement {
    /// Takes those of a shard's `writes` that go to the same stripe as the first, and returns them
    /// with that stripe. They keep their order. `level` is the cluster's feature level.
    pub(crate) fn take_group<T>(
        &self,
        writes: &mut Vec<T>,
        level: u32,
        partition_of: impl Fn(&T) -> PartitionId,
    ) -> Option<(usize, Vec<T>)> {
        let place = |write: &T| self.place(partition_of(write), level);
        let stripe = place(writes.first()?);
        let others: Vec<T> = writes.extract_if(.., |write| place(write) != stripe).collect();
        Some((stripe, std::mem::replace(writes, others)))
    }

    /// Returns the stripe for a write.
    fn place(&self, partition: PartitionId, level: u32) -> usize {
        if self.stripes > 1 && level < STRIPES_LEVEL {
            let mut pinned = self.pinned.write().unwrap_or_else(PoisonError::into_inner);
            return *pinned.entry(partition).or_insert(0);
        }
        self.stripe_of(partition)
    }

    fn stripe_of(&self, partition: PartitionId) -> usize {
        if self.stripes == 1 {
            return 0;
        }
        let pinned = self.pinned.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(stripe) = pinned.get(&partition) {
            return *stripe;
        }
        // The partitions of a shard share a stripe, so that the writes of its turn are one job.
        let used = stripes_for(self.shards).min(self.stripes);
        usize::from(shard_of(partition, self.shards).0) % used
    }
}

impl<S: Storage> Storage for Stripes<S> {
    fn is_blocking(&self) -> bool {
        self.stores[0].is_blocking()
    }

    fn prepare(&self, store: &mut WriteBatch) {
        self.stores[0].prepare(store);
    }

    fn write(&self, batch: &Batch) -> impl Future<Output = Result<(), CommitError>> + Send {
        let is_own = |partition| self.placement.stripe_of(partition) == self.own;
        let stored = batch.stores.iter().map(|store| store.partition);
        let mut partitions = stored.chain(batch.erased.iter().copied());
        assert!(partitions.all(is_own), "a partition is written only to its stripe");
        assert!(self.own == 0 || batch.metadata.is_empty(), "the metadata are in stripe 0");
        self.stores[self.own].write(batch)
    }

    fn sync(&self) -> impl Future<Output = Result<(), CommitError>> + Send {
        self.stores[self.own].sync()
    }

    /// Cleans one stripe at a time, because the disk's reserve has room for one cleaner.
    async fn reclaim(&self, what: Reclaim, progress: Progress) {
        let parts = Arc::new(AtomicUsize::new(0));
        for store in self.stores.iter() {
            let earlier = parts.load(Ordering::Relaxed);
            let parts = parts.clone();
            let progress = progress.clone();
            let overall: Progress = Arc::new(move |done: usize, of: usize| {
                parts.store(earlier + of, Ordering::Relaxed);
                progress(earlier + done, earlier + of);
            });
            store.reclaim(what, overall).await;
        }
    }

    fn holds_deleted(&self) -> bool {
        self.stores.iter().any(S::holds_deleted)
    }

    fn stats(&self) -> Option<StorageStats> {
        let mut total = StorageStats::default();
        for store in self.stores.iter() {
            let stats = store.stats()?;
            total.files += stats.files;
            total.file_bytes += stats.file_bytes;
            total.live_bytes += stats.live_bytes;
            total.written_bytes += stats.written_bytes;
            total.cleaned_bytes += stats.cleaned_bytes;
        }
        Some(total)
    }

    fn has_reserve(&self, usage: Usage) -> bool {
        self.stores[self.own].has_reserve(usage)
    }

    async fn verify_index(&self) {
        for store in self.stores.iter() {
            store.verify_index().await;
        }
    }

    async fn cut_off_entries(&self) -> Vec<(PartitionId, Range<EntryIndex>)> {
        let mut all = Vec::new();
        for store in self.stores.iter() {
            all.extend(store.cut_off_entries().await);
        }
        all
    }

    fn read(
        &self,
        range: ReadRange,
    ) -> impl Future<Output = Result<Vec<Record>, ReadError>> + Send {
        self.store_of(range.partition).read(range)
    }

    fn seek(
        &self,
        partition: PartitionId,
        at: WallTime,
        first: EntryIndex,
        below: EntryIndex,
    ) -> impl Future<Output = Result<Option<Offset>, ReadError>> + Send {
        self.store_of(partition).seek(partition, at, first, below)
    }

    async fn partitions(&self) -> Result<Vec<PartitionId>, ReadError> {
        let mut all = Vec::new();
        for store in self.stores.iter() {
            all.extend(store.partitions().await?);
        }
        all.sort_unstable();
        Ok(all)
    }

    fn checkpoint(
        &self,
        partition: PartitionId,
    ) -> impl Future<Output = Result<Option<Bytes>, ReadError>> + Send {
        self.store_of(partition).checkpoint(partition)
    }

    fn accepted(
        &self,
        partition: PartitionId,
    ) -> impl Future<Output = Result<Option<Epoch>, ReadError>> + Send {
        self.store_of(partition).accepted(partition)
    }

    fn scan(
        &self,
        partition: PartitionId,
        from: EntryIndex,
        bytes_max: usize,
    ) -> impl Future<Output = Result<Vec<(EntryIndex, Bytes)>, ReadError>> + Send {
        self.store_of(partition).scan(partition, from, bytes_max)
    }

    fn changes(
        &self,
        from: ChangeIndex,
        bytes_max: usize,
    ) -> impl Future<Output = Result<Vec<(ChangeIndex, Bytes)>, ReadError>> + Send {
        self.stores[0].changes(from, bytes_max)
    }

    fn cell(&self, cell: Cell) -> impl Future<Output = Result<Option<Bytes>, ReadError>> + Send {
        self.stores[0].cell(cell)
    }

    /// Each store reports the usage of all stripes.
    fn usage(&self) -> impl Future<Output = Result<Usage, ReadError>> + Send {
        self.stores[self.own].usage()
    }

    fn close(&self) -> impl Future<Output = ()> + Send {
        self.stores[self.own].close()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_nodes_have_several_stripes() {
        assert_eq!([1, 4, 5, 8, 16, 256].map(stripes_for), [1, 1, 3, 4, 8, 8]);
    }

    #[test]
    fn partitions_keep_their_stripe_when_the_level_is_raised() {
        let placement = Placement { stripes: 4, shards: 8, pinned: RwLock::default() };
        let ids = |range: Range<u64>| range.map(PartitionId).collect::<Vec<_>>();
        for level in [STRIPES_LEVEL - 1, STRIPES_LEVEL] {
            let group = placement.take_group(&mut ids(0..32), level, |id| *id);
            assert_eq!(group, Some((0, ids(0..32))));
        }

        let mut later = ids(32..200);
        let mut stripes = Vec::new();
        while let Some((stripe, group)) = placement.take_group(&mut later, STRIPES_LEVEL, |id| *id)
        {
            assert!(group.is_sorted() && group.iter().all(|id| placement.stripe_of(*id) == stripe));
            stripes.push(stripe);
        }
        stripes.sort_unstable();
        assert_eq!(stripes, [0, 1, 2, 3]);
    }
}
