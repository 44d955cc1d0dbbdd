//! Disk faults (crashes, power failures and corruption), and the reporting of every write to the
//! checkers.

use std::collections::BTreeMap;

use bytes::Bytes;
use sprawl_core::broker::log::Record;
use sprawl_core::ids::{EntryIndex, PartitionId};
use sprawl_io::storage::segments::Key;
use sprawl_io::storage::{Batch, Cell, MetadataWrite};

use super::segments::{SegmentDisk, is_frame};
use super::{CHECKPOINT_INDEX, DiskState, DurableState, SimDisk, SyncedLog, WriteStage};
use crate::env::volume::EntryDamage;

/// The key of a log entry.
type EntryKey = (PartitionId, EntryIndex);

/// A way to corrupt stored data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Corruption {
    /// One bit is flipped.
    Bit,
    /// The sector becomes unreadable.
    Sector,
    /// A synced entry is missing. Only entries between two others are affected: the loss of the
    /// last one is undetectable here, and production detects it with its sync marker.
    Lost,
    /// The entry is overwritten by the entry with the same index in another partition or, if there
    /// is none, by another entry of its own log.
    Misdirected,
}

impl DiskState {
    /// Reports a written batch, synced or not, to the checkers, which verify that an epoch and
    /// index always denote the same entry.
    pub(super) fn on_write(&mut self, batch: &Batch) {
        for store in &batch.stores {
            for record in &store.records {
                self.findings.lock().log.on_write(store.partition, record);
            }
        }
        for step in &batch.metadata {
            self.observer.iter().for_each(|observer| observer(WriteStage::Written, step));
        }
    }

    /// Removes the entries of a log below `below`.
    fn evict(&mut self, partition: PartitionId, below: EntryIndex) {
        let removed = (partition, EntryIndex(0))..(partition, below);
        let removed: Vec<_> = self.durable.log.extract_if(removed, |_, _| true).collect();
        self.durable.trimmed.insert(partition);
        let intact = |((_, index), bytes)| {
            Record::open(partition, bytes).ok().filter(|record| record.header().index == index)
        };
        if let Some(end) = removed.into_iter().rev().find_map(intact).map(|record| record.end()) {
            self.findings.tiers(|tiers| tiers.on_evict(partition, end));
        }
    }

    /// Makes a batch durable.
    pub(super) fn apply(&mut self, batch: &Batch) {
        self.durable.frames += u64::from(is_frame(batch));
        for store in &batch.stores {
            self.durable.synced.entry(store.partition).or_default().apply(store);
            if store.cut.is_some() || store.cut_after.is_some() {
                self.recovered.remove(&store.partition);
            }
            if let Some(epoch) = store.accepted {
                self.durable.accepted.insert(store.partition, epoch);
            }
            if let Some(last) = store.cut_after {
                let removed =
                    (store.partition, last.next())..=(store.partition, EntryIndex(u64::MAX));
                self.durable.lost_writes.retain(|key| !removed.contains(key));
                self.durable.log.extract_if(removed, |_, _| true).for_each(drop);
            }
            for record in &store.records {
                let key = (store.partition, record.header().index);
                self.durable.bad_sectors.remove(&key);
                let was_lost = self.durable.lost_writes.remove(&key);
                let replaced = self.durable.log.insert(key, record.bytes().clone());
                // `on_write` has checked that a repair stores the original entry.
                let is_repair =
                    (was_lost || replaced.is_some()) && self.damage_log.is_corrupt(store.partition);
                if is_repair {
                    self.findings.lock().log.set_destroyed(store.partition, record, false);
                } else if !self.is_replicated {
                    self.findings.lock().log.on_durable(store.partition, record);
                }
            }
            if let Some(checkpoint) = &store.checkpoint {
                self.durable.bad_sectors.remove(&(store.partition, CHECKPOINT_INDEX));
                self.durable.checkpoints.insert(store.partition, checkpoint.bytes.clone());
            }
            let replaces_log = store.cut_after == Some(EntryIndex(0));
            if replaces_log && store.checkpoint.is_some() {
                self.durable.snapshots_installed += 1;
                self.durable.corrupt.remove(&store.partition);
            }
            if let Some(cut) = store.cut {
                self.evict(store.partition, cut);
            }
        }
        for erased in &batch.erased {
            self.durable.log.retain(|(partition, _), _| partition != erased);
            self.durable.checkpoints.remove(erased);
            self.durable.synced.insert(*erased, SyncedLog::erased());
            self.recovered.remove(erased);
            self.durable.bad_sectors.retain(|(partition, _)| partition != erased);
            self.durable.lost_writes.retain(|(partition, _)| partition != erased);
            self.durable.accepted.remove(erased);
            self.durable.trimmed.remove(erased);
            self.durable.corrupt.remove(erased);
        }
        for step in &batch.metadata {
            let plain = self.plain_step(step);
            self.observer.iter().for_each(|observer| observer(WriteStage::Synced, &plain));
            match step.clone() {
                MetadataWrite::Entry(index, bytes) => {
                    self.durable.changes.insert(index, bytes);
                }
                MetadataWrite::Truncate(from) => drop(self.durable.changes.split_off(&from)),
                MetadataWrite::Purge(below) => {
                    self.durable.changes = self.durable.changes.split_off(&below);
                }
                MetadataWrite::Cell(cell, bytes) => {
                    self.durable.cells.insert(cell, bytes);
                }
            }
        }
    }
}

impl SimDisk {
    /// Simulates the death of the process that has the disk open. A prefix of each stripe's
    /// unsynced batches survives, each batch atomically. After a process crash most survive,
    /// because the operating system keeps writing; after a power failure few do. Under the segment
    /// store, the volume decides what survives.
    pub(crate) fn crash(&self, power_lost: bool) {
        let mut state = self.lock();
        state.generation += 1;
        state.fail_next_sync = false;
        state.has_failed = false;
        if let Some(segments) = &mut state.segments {
            return segments.end_process(power_lost);
        }
        let mut stripes = std::mem::take(&mut state.durable.stripes.unsynced);
        stripes.insert(0, std::mem::take(&mut state.durable.unsynced));
        for (stripe, batches) in stripes {
            let mut kept = true;
            for batch in batches {
                kept &= state.rng.percent(if power_lost { 30 } else { 80 });
                if kept {
                    state.apply_in(stripe, &batch);
                }
            }
        }
    }

    /// Clears the disk's active faults: lack of space, a pending sync error and a stall.
    pub(crate) fn heal(&self) {
        let mut state = self.lock();
        state.full = false;
        state.fail_next_sync = false;
        state.stalled_until = None;
        state.segments.iter_mut().for_each(SegmentDisk::heal);
    }

    /// Corrupts the entry or checkpoint selected by `pick`, if `is_allowed` accepts its partition.
    /// Returns that partition if something was corrupted.
    pub(crate) fn corrupt(
        &self,
        kind: Corruption,
        pick: u64,
        is_allowed: impl FnOnce(PartitionId) -> bool,
    ) -> Option<PartitionId> {
        let mut state = self.lock();
        let entries = state.durable.log.len();
        let states = state.durable.checkpoints.len();
        let at = (pick as usize).checked_rem(entries + states)?;
        let of = match at.checked_sub(entries) {
            None => state.durable.log.keys().nth(at).map(|(partition, _)| *partition),
            Some(at) => state.durable.checkpoints.keys().nth(at).copied(),
        };
        let of = of.filter(|of| is_allowed(*of))?;
        let bit = pick.rotate_left(17);
        state.recovered.remove(&of);
        match state.durable.log.keys().nth(at).copied() {
            Some(key) => state.corrupt_entry(key, kind, bit)?,
            None => state.corrupt_checkpoint(of, kind, bit)?,
        }
        state.durable.corrupt.insert(of);
        Some(of)
    }

    /// Corrupts one entry, and returns whether that was possible.
    pub(crate) fn corrupt_at(&self, key: EntryKey, kind: Corruption, bit: u64) -> bool {
        let mut state = self.lock();
        // A running cleaner may have read the entry already, and would write an intact copy.
        let cleaner = state.segments.as_ref().and_then(|it| it.cleaner.upgrade());
        if cleaner.is_some_and(|it| it.available_permits() == 0) {
            return false;
        }
        state.recovered.remove(&key.0);
        state.durable.corrupt.insert(key.0);
        let kind = match (kind, &state.segments) {
            // In a file, a bad sector would take neighbouring entries with it.
            (Corruption::Sector, Some(_)) => Corruption::Lost,
            // The volume finds entries by content, so later damage would hit misplaced copies too.
            (Corruption::Misdirected, Some(_)) => Corruption::Bit,
            (_, _) => kind,
        };
        state.corrupt_entry(key, kind, bit).is_some()
    }

    /// Returns a synced entry, decrypted, unless its sector is unreadable.
    pub(crate) fn readable_entry(&self, key: EntryKey) -> Option<Bytes> {
        let entry = self.entry(key.0, key.1)?;
        if self.lock().durable.bad_sectors.contains(&key) {
            return None;
        }
        Some(entry)
    }

    /// Deletes a file.
    pub(crate) fn remove_file(&self, name: &str) {
        self.lock().durable.files.remove(name);
    }

    /// Flips a bit in a metadata cell or a metadata log entry, preferring the snapshot if there is
    /// one. Returns a description of the target, or `None` if there is no metadata.
    pub(crate) fn corrupt_metadata(&self, pick: u64) -> Option<String> {
        let mut state = self.lock();
        let store = state.recover_offline().ok()?;
        let DurableState { cells, changes, .. } = &mut state.durable;
        let bit = pick.rotate_left(17);
        let at = (pick >> 2) as usize % (cells.len() + changes.len()).max(1);
        let snapshot = if pick & 3 < 2 { cells.get_key_value(&Cell::Snapshot) } else { None };
        let (what, step) = match snapshot.or(cells.iter().nth(at)) {
            Some((&cell, bytes)) => {
                let flipped = flip_bit(bytes, bit);
                cells.insert(cell, flipped.clone());
                (format!("{cell:?}"), MetadataWrite::Cell(cell, flipped))
            }
            None => {
                let (&index, bytes) = changes.iter_mut().nth(at - cells.len())?;
                *bytes = flip_bit(bytes, bit);
                (format!("entry {index}"), MetadataWrite::Entry(index, bytes.clone()))
            }
        };
        // The store's checksums then cover the flipped bit, so only the node can detect it.
        store.iter().for_each(|store| state.write_offline(store, step.clone()));
        Some(what)
    }
}

impl DiskState {
    fn corrupt_entry(&mut self, key: EntryKey, kind: Corruption, bit: u64) -> Option<()> {
        if !self.is_settled(key.0, key.1) {
            return None;
        }
        // The volume finds entries by content, so it would damage the other partition's original.
        if self.segments.is_some() && holds_foreign_entry(&self.durable.log, key) {
            return None;
        }
        let DurableState { log, bad_sectors, lost_writes, unsynced, .. } = &mut self.durable;
        let intact = log[&key].clone();
        let damage = match kind {
            Corruption::Bit => {
                log.insert(key, flip_bit(&intact, bit));
                EntryDamage::Replaced(&log[&key])
            }
            Corruption::Sector => {
                bad_sectors.insert(key);
                EntryDamage::Unreadable
            }
            Corruption::Lost => {
                let neighbours = [EntryIndex(key.1.0.checked_sub(1)?), key.1.next()];
                let is_inside = neighbours.iter().all(|at| log.contains_key(&(key.0, *at)));
                if !is_inside {
                    return None;
                }
                log.remove(&key);
                lost_writes.insert(key);
                EntryDamage::Zeroed
            }
            Corruption::Misdirected => {
                log.insert(key, misdirected_entry(log, key, bit)?);
                EntryDamage::Replaced(&log[&key])
            }
        };
        let later = log.range((key.0, key.1.next())..).take_while(|(other, _)| other.0 == key.0);
        let mut later: Vec<&Bytes> = later.map(|(_, entry)| entry).collect();
        // The volume also holds the unsynced entries, which the model's log does not have yet.
        let stores = unsynced.iter().flat_map(|batch| &batch.stores);
        for store in stores.filter(|store| store.partition == key.0) {
            later.extend(store.records.iter().map(Record::bytes));
        }
        self.segments.iter().for_each(|it| it.volume.damage_entry(&intact, &later, damage));
        self.damage_log.mark_corrupt(key.0);
        if let Some(record) =
            Record::open(key.0, intact).ok().filter(|it| it.header().index == key.1)
        {
            self.findings.lock().log.set_destroyed(key.0, &record, true);
        }
        Some(())
    }

    fn corrupt_checkpoint(&mut self, of: PartitionId, kind: Corruption, bit: u64) -> Option<()> {
        let checkpoint = self.durable.checkpoints.get_mut(&of)?;
        match (kind, &self.segments) {
            (Corruption::Bit, segments) => {
                let flipped = flip_bit(checkpoint, bit);
                if let Some(SegmentDisk { volume, .. }) = segments {
                    volume.damage_value(Key::Checkpoint(of), checkpoint, flipped.clone())?;
                }
                *checkpoint = flipped;
            }
            (Corruption::Sector, None) => {
                self.durable.bad_sectors.insert((of, CHECKPOINT_INDEX));
            }
            // The segment store does not open with an unreadable table.
            (Corruption::Sector, Some(_)) | (Corruption::Lost | Corruption::Misdirected, _) => {
                return None;
            }
        }
        // A checkpoint can be rebuilt from an untrimmed log, so no data is lost. An unreadable one
        // does count, because the node cannot tell whether the log was behind it.
        if kind == Corruption::Sector || self.durable.trimmed.contains(&of) {
            self.damage_log.mark_corrupt(of);
        }
        Some(())
    }
}

/// Whether a misdirected write has stored a copy of another partition's entry at `key`.
fn holds_foreign_entry(log: &BTreeMap<EntryKey, Bytes>, key: EntryKey) -> bool {
    let stored = &log[&key];
    log.iter().any(|(other, entry)| {
        other.0 != key.0 && entry == stored && Record::open(other.0, entry.clone()).is_ok()
    })
}

/// Picks the wrong entry that a simulated misdirected write stores at `key`.
fn misdirected_entry(log: &BTreeMap<EntryKey, Bytes>, key: EntryKey, pick: u64) -> Option<Bytes> {
    let (others, own): (Vec<_>, Vec<_>) = log
        .iter()
        .filter(|(other, _)| (other.0 == key.0) != (other.1 == key.1))
        .partition(|(other, _)| other.1 == key.1);
    let all = if others.is_empty() { own } else { others };
    Some(all[(pick as usize).checked_rem(all.len())?].1.clone())
}

/// Returns the bytes with one bit flipped, usually near the end, where an entry has its payload.
fn flip_bit(bytes: &Bytes, pick: u64) -> Bytes {
    let mut bytes = bytes.to_vec();
    let len = bytes.len();
    let from_end = if pick & 7 == 0 { len } else { len.div_ceil(4) };
    let at = len - 1 - (pick >> 8) as usize % from_end;
    bytes[at] ^= 1 << ((pick >> 3) & 7);
    bytes.into()
}
