//! The expected content of the store, and the contents that a crash may leave.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use sprawl_core::broker::log::{Record, WriteBatch};
use sprawl_core::ids::{Epoch, PartitionId};
use sprawl_io::storage::{Batch, Cell, MetadataWrite};

use crate::invariants::wording;

/// The partitions of a run.
pub(super) const PARTITIONS: [PartitionId; 5] =
    [PartitionId(1), PartitionId(2), PartitionId(3), PartitionId(4), PartitionId(1 << 40)];
pub(super) const CELLS: [Cell; 5] =
    [Cell::Membership, Cell::Vote, Cell::Committed, Cell::Purged, Cell::Snapshot];

/// Everything that a store holds.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Model {
    pub(super) partitions: BTreeMap<PartitionId, PartitionModel>,
    pub(super) changes: BTreeMap<u64, Bytes>,
    pub(super) cells: BTreeMap<Cell, Bytes>,
}

#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct PartitionModel {
    pub(super) entries: BTreeMap<u64, Record>,
    pub(super) checkpoint: Option<Bytes>,
    pub(super) accepted: Option<Epoch>,
}

impl Model {
    pub(super) fn apply(&mut self, batch: &Batch) {
        for store in &batch.stores {
            self.partitions.entry(store.partition).or_default().apply(store);
        }
        self.partitions.retain(|partition, _| !batch.erased.contains(partition));
        for write in &batch.metadata {
            match write {
                MetadataWrite::Entry(index, bytes) => {
                    self.changes.insert(index.0, bytes.clone());
                }
                MetadataWrite::Truncate(from) => self.changes.retain(|index, _| *index < from.0),
                MetadataWrite::Purge(below) => self.changes.retain(|index, _| *index >= below.0),
                MetadataWrite::Cell(cell, bytes) => {
                    self.cells.insert(*cell, bytes.clone());
                }
            }
        }
    }

    /// Whether this is a live entry of the partition.
    pub(super) fn holds(&self, partition: PartitionId, record: &Record) -> bool {
        let log = self.partitions.get(&partition);
        log.and_then(|log| log.entries.get(&record.header().index.0)) == Some(record)
    }

    /// Fails with the first difference between this model and what a store was found to hold.
    pub(super) fn compare(&self, found: &Self) -> Result<(), String> {
        if !self.partitions.keys().eq(found.partitions.keys()) {
            let expected = self.partitions.keys();
            let found = found.partitions.keys();
            return Err(format!(
                "the partitions are {} instead of {}",
                wording::list(found),
                wording::list(expected)
            ));
        }
        for ((partition, expected), found) in self.partitions.iter().zip(found.partitions.values())
        {
            expected.compare(found).map_err(|detail| format!("partition {partition}: {detail}"))?;
        }
        if self.changes != found.changes {
            let expected = self.changes.keys();
            let found = found.changes.keys();
            return Err(format!(
                "the metadata entries ({}) differ from those of the model ({})",
                wording::list(found),
                wording::list(expected)
            ));
        }
        if self.cells == found.cells { Ok(()) } else { Err("a cell differs".to_owned()) }
    }
}

impl PartitionModel {
    pub(super) fn apply(&mut self, store: &WriteBatch) {
        self.accepted = store.accepted.or(self.accepted);
        if let Some(last) = store.cut_after {
            self.entries.retain(|index, _| *index <= last.0);
        }
        for record in &store.records {
            self.entries.insert(record.header().index.0, record.clone());
        }
        if let Some(checkpoint) = &store.checkpoint {
            self.checkpoint = Some(checkpoint.bytes.clone());
        }
        if let Some(below) = store.cut {
            self.entries.retain(|index, _| *index >= below.0);
        }
    }

    /// The index of the first entry. An empty log starts after all indexes.
    pub(super) fn start(&self) -> u64 {
        self.entries.keys().next().copied().unwrap_or(u64::MAX)
    }

    /// The start and exclusive end of each range of consecutive indexes. A log has two while it is
    /// being backfilled.
    pub(super) fn ranges(&self) -> Vec<(u64, u64)> {
        let mut ranges: Vec<(u64, u64)> = Vec::new();
        for &index in self.entries.keys() {
            match ranges.last_mut() {
                Some((_, end)) if *end == index => *end += 1,
                _ => ranges.push((index, index + 1)),
            }
        }
        ranges
    }

    fn compare(&self, found: &Self) -> Result<(), String> {
        if self.entries != found.entries {
            let all = self.entries.keys().chain(found.entries.keys());
            let differing: BTreeSet<&u64> =
                all.filter(|&index| self.entries.get(index) != found.entries.get(index)).collect();
            let expected = self.ranges();
            let found = found.ranges();
            let describe = |(start, end): (u64, u64)| format!("{start}..{end}");
            return Err(format!(
                "the store has the entries {}, and the model has {}; they differ at {}",
                wording::list(found.into_iter().map(describe)),
                wording::list(expected.into_iter().map(describe)),
                wording::list(differing)
            ));
        }
        if self == found { Ok(()) } else { Err("the checkpoint or the epoch differs".to_owned()) }
    }
}

/// The content after each batch since the last recovery. A version is a position in that list.
pub(super) struct History {
    /// The last may be that of a batch which is being written.
    versions: Vec<Arc<Model>>,
    /// The version after the last write that has returned.
    current: usize,
    /// The latest version that is known to be durable.
    synced: usize,
}

impl History {
    /// Starts from content that is durable.
    pub(super) fn new(model: Model) -> Self {
        Self { versions: vec![Arc::new(model)], current: 0, synced: 0 }
    }

    pub(super) fn current(&self) -> &Arc<Model> {
        &self.versions[self.current]
    }

    pub(super) fn version(&self) -> usize {
        self.current
    }

    /// Returns the contents that a read may see which began at version `first`.
    pub(super) fn versions_from(&self, first: usize) -> Vec<Arc<Model>> {
        self.versions[first..].to_vec()
    }

    pub(super) fn begin_write(&mut self, batch: &Batch) {
        let mut next = Model::clone(self.current());
        next.apply(batch);
        self.versions.push(Arc::new(next));
    }

    pub(super) fn on_written(&mut self) {
        self.current += 1;
    }

    pub(super) fn on_rejected(&mut self) {
        self.versions.pop();
    }

    pub(super) fn on_synced(&mut self, version: usize) {
        self.synced = version;
    }

    /// Continues from what a recovery has found, which must be the result of a prefix of the
    /// unsynced batches. Returns whether any were lost.
    pub(super) fn on_recovered(&mut self, found: Model) -> Result<bool, String> {
        if !self.versions[self.synced..].iter().any(|version| **version == found) {
            let detail = self.versions[self.synced].compare(&found).err().unwrap_or_default();
            return Err(format!(
                "no prefix of the {} unsynced batches gives the recovered content; compared with \
                 the last sync: {detail}",
                self.current - self.synced
            ));
        }
        let has_lost = **self.current() != found;
        *self = Self::new(found);
        Ok(has_lost)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_prefix_with_all_synced_batches_is_accepted() {
        let batch = |number: usize| {
            let write = MetadataWrite::Cell(CELLS[number], Bytes::from_static(b"value"));
            Batch { metadata: vec![write], ..Batch::default() }
        };
        let recover = |kept: &[usize]| {
            let mut history = History::new(Model::default());
            let mut found = Model::default();
            for number in 0..3 {
                history.begin_write(&batch(number));
                history.on_written();
            }
            history.on_synced(1);
            kept.iter().for_each(|number| found.apply(&batch(*number)));
            history.on_recovered(found).ok()
        };
        assert_eq!(recover(&[0, 1, 2]), Some(false));
        assert_eq!(recover(&[0]), Some(true));
        assert_eq!(recover(&[]), None);
        assert_eq!(recover(&[0, 2]), None);
    }
}
