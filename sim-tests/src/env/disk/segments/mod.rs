//! The production segment store under a simulated node.
//!
//! The store holds the bytes on a simulated volume, and serves all reads and recoveries. The disk's
//! model follows its syncs, and every recovery is compared with it (RecoveryKeepsPrefix).

mod open_store;
mod scheduler;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use sprawl_core::broker::log::WriteBatch;
use sprawl_core::ids::{ChangeIndex, EntryIndex, PartitionId};
use sprawl_io::storage::segments::{SegmentOptions, SegmentStore};
use sprawl_io::storage::{Batch, Cell, MetadataWrite, OpenError, ReadError};
use tokio::sync::oneshot;

pub(super) use open_store::OpenStore;

use super::{DiskState, DurableState, SimDisk};
use crate::env::threads::StorePoint;
use crate::env::volume::{Damage, SimVolume};
use crate::plan::{SegmentsPlan, SimRng};

/// The part of a disk on which the segment store runs.
pub(super) struct SegmentDisk {
    plan: SegmentsPlan,
    /// The volume of the current process, or of the next one.
    pub(super) volume: SimVolume,
    trigger: Option<Trigger>,
    /// The permit for a pass of the current process's cleaner.
    pub(super) cleaner: std::sync::Weak<tokio::sync::Semaphore>,
}

/// Waits for a thread of the store to reach a point.
struct Trigger {
    point: StorePoint,
    /// The number of occurrences still to skip.
    skips: u64,
    fired: oneshot::Sender<()>,
}

impl SimDisk {
    /// Makes the segment store serve the node, if there is a plan for it.
    pub(crate) fn with_segments(self, plan: Option<SegmentsPlan>) -> Self {
        if let Some(plan) = plan {
            let mut state = self.lock();
            let volume = SimVolume::new(plan.sector_bytes, state.new_rng());
            state.segments =
                Some(SegmentDisk { plan, volume, trigger: None, cleaner: std::sync::Weak::new() });
        }
        self
    }

    /// Returns a receiver that resolves when a thread of the store has paused at `point`, after
    /// `skips` earlier occurrences. Replaces any earlier trigger. `None` without a segment store.
    pub(crate) fn arm(&self, point: StorePoint, skips: u64) -> Option<oneshot::Receiver<()>> {
        let (fired, receiver) = oneshot::channel();
        self.lock().segments.as_mut()?.trigger = Some(Trigger { point, skips, fired });
        Some(receiver)
    }

    /// Cuts synced frames off the newest log file, as if the disk had only pretended to sync them.
    /// Returns a description, or `None` without a segment store. The process must be dead.
    pub(crate) fn lose_syncs(&self, pick: u64) -> Option<String> {
        let mut state = self.lock();
        let Ok(Some(store)) = state.recover_offline() else { return None };
        // The newest file may be one that recovery skips, unless a frame follows the last flush.
        let vote = state.durable.cells.get(&Cell::Vote)?.clone();
        state.write_offline(&store, MetadataWrite::Cell(Cell::Vote, vote));
        let volume = &state.segments.as_ref()?.volume;
        let (name, length) = volume.last_log_file()?;
        let kept = pick as usize % length;
        volume.damage(&name, Damage::Shortened(kept));
        Some(format!("{name} from byte {kept} on"))
    }
}

impl SegmentDisk {
    /// Ends all effects of the process's threads, wherever they have paused.
    pub(super) fn end_process(&mut self, loses_power: bool) {
        self.volume = self.volume.detach();
        self.volume.restart(loses_power);
    }

    pub(super) fn heal(&mut self) {
        self.volume.disarm();
        self.trigger = None;
    }

    /// Counts a pause of a thread, and returns whether the trigger has fired.
    fn on_pause(&mut self, point: StorePoint) -> bool {
        let is_due = |armed: &mut Trigger| {
            armed.point == point
                && armed.skips.checked_sub(1).map(|left| armed.skips = left).is_none()
        };
        self.trigger.take_if(is_due).is_some_and(|armed| armed.fired.send(()).is_ok())
    }
}

/// Checks the volume and then recovers the store, as production does.
fn recover(volume: &SimVolume, plan: SegmentsPlan) -> Result<SegmentStore, OpenError> {
    SegmentStore::check(volume, volume)?;
    // The model decides which batches fit.
    let options = SegmentOptions { file_bytes: plan.file_bytes, reserve_bytes: 0 };
    SegmentStore::open(Arc::new(volume.clone()), Arc::new(volume.clone()), options)
}

/// Whether the store writes a frame for a batch.
pub(super) fn is_frame(batch: &Batch) -> bool {
    let has_effect = |store: &WriteBatch| {
        let WriteBatch { accepted, cut_after, records, checkpoint, .. } = store;
        accepted.is_some() || cut_after.is_some() || !records.is_empty() || checkpoint.is_some()
    };
    batch.stores.iter().any(has_effect) || !batch.erased.is_empty() || !batch.metadata.is_empty()
}

impl DiskState {
    fn new_rng(&mut self) -> SimRng {
        SimRng::new(self.rng.range(0, u64::MAX - 1), 0)
    }

    /// Recovers the segment store, if there is one, while no process runs.
    pub(super) fn recover_offline(&mut self) -> Result<Option<SegmentStore>, OpenError> {
        let Some(SegmentDisk { volume, plan, .. }) = &self.segments else { return Ok(None) };
        let store = recover(volume, *plan)?;
        let frames = volume.synced_frames();
        self.on_recovered(&store, frames);
        Ok(Some(store))
    }

    /// Stores a value that the model already holds.
    pub(super) fn write_offline(&mut self, store: &SegmentStore, step: MetadataWrite) {
        let batch = Batch { metadata: vec![step], ..Batch::default() };
        store.write(&batch).and_then(|()| store.sync()).expect("the volume has no fault");
        self.durable.frames += 1;
    }

    /// Whether recovery would take damage to a synced entry for corruption. In a frame after the
    /// sync marker it is a torn write, and all later frames are dropped (rule X4).
    pub(super) fn is_settled(&self, partition: PartitionId, index: EntryIndex) -> bool {
        let Some(segments) = &self.segments else { return true };
        let mut rewritten = self.durable.unsynced_stores(partition).flat_map(|one| &one.records);
        segments.volume.synced_frames() >= self.durable.frames
            && !rewritten.any(|record| record.header().index == index)
    }

    /// Applies the unsynced batches that a recovered store with this many frames has kept, and
    /// checks its content.
    fn on_recovered(&mut self, store: &SegmentStore, frames: u64) {
        for batch in std::mem::take(&mut self.durable.unsynced) {
            if self.durable.frames < frames {
                self.apply(&batch);
            }
        }
        let expected = std::mem::replace(&mut self.durable.frames, frames);
        let difference = if expected == frames {
            self.durable.difference(store).unwrap_or_else(|error| Some(error.to_string()))
        } else {
            Some(format!("it holds {frames} batches instead of {expected}"))
        };
        if let Some(difference) = difference {
            let detail = format!("a node's segment store has recovered, but {difference}");
            self.findings.violated("RecoveryKeepsPrefix", detail);
        }
    }
}

impl DurableState {
    fn unsynced_stores(&self, partition: PartitionId) -> impl Iterator<Item = &WriteBatch> {
        let stores = self.unsynced.iter().flat_map(|batch| &batch.stores);
        stores.filter(move |store| store.partition == partition)
    }

    /// Describes the first difference from a store, apart from those in corrupt partitions.
    fn difference(&self, store: &SegmentStore) -> Result<Option<String>, ReadError> {
        let logs = self.log.keys().map(|(partition, _)| partition);
        let known = logs.chain(self.checkpoints.keys()).chain(self.accepted.keys()).copied();
        let partitions: BTreeSet<PartitionId> = known.chain(store.partitions()).collect();
        for &partition in partitions.difference(&self.corrupt) {
            let log =
                self.log.range((partition, EntryIndex(0))..=(partition, EntryIndex(u64::MAX)));
            let log = log.map(|(&(_, index), entry)| (index, entry.clone()));
            if !log.eq(entries(store, partition)?) {
                return Ok(Some(format!("the log of partition {partition} differs")));
            }
            if store.checkpoint(partition)?.as_ref() != self.checkpoints.get(&partition)
                || store.accepted(partition)?.as_ref() != self.accepted.get(&partition)
            {
                return Ok(Some(format!("the checkpoint or epoch of {partition} differs")));
            }
        }
        if !store.changes(ChangeIndex(0), usize::MAX)?.into_iter().eq(self.changes.clone()) {
            return Ok(Some("the metadata log differs".to_owned()));
        }
        for cell in [Cell::Membership, Cell::Vote, Cell::Committed, Cell::Purged, Cell::Snapshot] {
            if store.cell(cell)?.as_ref() != self.cells.get(&cell) {
                return Ok(Some(format!("the cell {cell:?} differs")));
            }
        }
        Ok(None)
    }
}

fn entries(
    store: &SegmentStore,
    partition: PartitionId,
) -> Result<Vec<(EntryIndex, Bytes)>, ReadError> {
    let mut found: Vec<(EntryIndex, Bytes)> = Vec::new();
    loop {
        let from = found.last().map_or(EntryIndex(0), |(last, _)| last.next());
        let page = store.scan(partition, from, usize::MAX)?;
        if page.is_empty() {
            return Ok(found);
        }
        found.extend(page);
    }
}
