//! The stripes of the model disk (rule X9). Each is synced, and loses writes, by itself.

use std::collections::{BTreeMap, VecDeque};

use sprawl_core::broker::log::WriteBatch;
use sprawl_core::ids::PartitionId;
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;
use sprawl_io::storage::Batch;

use super::{DiskState, DurableState};

/// The state of the stripes of one disk.
#[derive(Clone, Default)]
pub(super) struct StripeState {
    /// The unsynced batches of the stripes after the first.
    pub(super) unsynced: BTreeMap<usize, VecDeque<Batch>>,
    /// The stripe of each partition that has synced data.
    homes: BTreeMap<PartitionId, usize>,
    /// The number of batches with metadata that have been written.
    metadata_written: usize,
    /// That number at the latest write of each stripe.
    metadata_before: BTreeMap<usize, usize>,
}

impl DurableState {
    pub(super) fn unsynced_in(&mut self, stripe: usize) -> &mut VecDeque<Batch> {
        match stripe {
            0 => &mut self.unsynced,
            _ => self.stripes.unsynced.entry(stripe).or_default(),
        }
    }

    pub(super) fn stripe_of(&self, partition: PartitionId) -> usize {
        self.stripes.homes.get(&partition).copied().unwrap_or(0)
    }
}

impl DiskState {
    /// Checks a write against the rules for stripes.
    pub(super) fn check_stripe_write(&mut self, stripe: usize, batch: &Batch) {
        let DurableState { stripes, unsynced, .. } = &mut self.durable;
        if stripe == 0 {
            stripes.metadata_written += usize::from(!batch.metadata.is_empty());
            return;
        }

        // The disk cannot see when a job was submitted. But the metadata that it had at the
        // stripe's previous write were submitted before the writer took this batch.
        let awaited = stripes.metadata_before.insert(stripe, stripes.metadata_written).unwrap_or(0);
        let pending = unsynced.iter().filter(|batch| !batch.metadata.is_empty()).count();
        let synced = stripes.metadata_written - pending;
        if synced < awaited && !batch.stores.iter().all(WriteBatch::makes_room) {
            let detail = format!("a crash could keep a write of stripe {stripe} without metadata");
            self.findings.violated("RecoveryKeepsPrefix", detail);
        }
        if !batch.stores.is_empty() {
            self.check_level(SAFE_DEFAULTS_LEVEL);
        }
    }

    /// Makes a batch of a stripe durable.
    pub(super) fn apply_in(&mut self, stripe: usize, batch: &Batch) {
        let homes = &mut self.durable.stripes.homes;
        for store in &batch.stores {
            let partition = store.partition;
            if let Some(other) = homes.insert(partition, stripe).filter(|other| *other != stripe) {
                let detail = format!("partition {partition} is in stripes {other} and {stripe}");
                self.findings.violated("RecoveryKeepsPrefix", detail);
            }
        }
        for erased in &batch.erased {
            homes.remove(erased);
        }
        self.apply(batch);
    }
}
