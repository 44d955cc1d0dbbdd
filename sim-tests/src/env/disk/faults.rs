//! Disk faults (crashes, power failures and corruption), and the reporting of every write to the
//! checkers.

use std::collections::BTreeMap;

use bytes::Bytes;
use sprawl_core::broker::log::{Header, Record};
use sprawl_core::ids::{EntryIndex, PartitionId};
use sprawl_io::storage::{Batch, Cell, MetadataWrite};

use super::{Moment, Platters, STATE, SimDisk, State};

/// The key of a log entry.
type Place = (PartitionId, EntryIndex);

/// A way to corrupt stored data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Harm {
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

impl State {
    /// Reports a written batch, synced or not, to the checkers. From now on, each epoch and index
    /// in it must always denote the same entry.
    pub(super) fn written(&mut self, batch: &Batch) {
        for store in &batch.stores {
            for record in &store.records {
                self.findings.lock().log.written(store.partition, record);
            }
        }
        for step in &batch.metadata {
            self.witness.iter().for_each(|tell| tell(Moment::Written, step));
        }
    }

    /// Removes the entries of a log below `below`.
    fn evict(&mut self, partition: PartitionId, below: EntryIndex) {
        let gone = (partition, EntryIndex(0))..(partition, below);
        let gone: Vec<_> = self.platters.log.extract_if(gone, |_, _| true).collect();
        self.platters.cut.insert(partition);
        let intact = |((_, index), bytes)| {
            let header = *Record::open(partition, bytes).ok()?.header();
            (header.index == index).then_some(header)
        };
        if let Some(Header { offset, is_message, .. }) = gone.into_iter().rev().find_map(intact) {
            let end = if is_message { offset.next() } else { offset };
            self.findings.tiers(|tiers| tiers.evicted(partition, end));
        }
    }

    /// Makes a batch durable.
    pub(super) fn settle(&mut self, batch: &Batch) {
        for store in &batch.stores {
            if store.cut.is_some() || store.cut_after.is_some() {
                self.found.remove(&store.partition);
            }
            if let Some(epoch) = store.accepted {
                self.platters.accepted.insert(store.partition, epoch);
            }
            if let Some(last) = store.cut_after {
                let gone = (store.partition, last.next())..=(store.partition, EntryIndex(u64::MAX));
                self.platters.log.extract_if(gone, |_, _| true).for_each(drop);
            }
            for record in &store.records {
                let place = (store.partition, record.header().index);
                self.platters.bad.remove(&place);
                self.platters.log.insert(place, record.bytes().clone());
                if !self.is_one_of_many {
                    self.findings.lock().log.durable(store.partition, record);
                }
            }
            if let Some(checkpoint) = &store.checkpoint {
                self.platters.bad.remove(&(store.partition, STATE));
                self.platters.states.insert(store.partition, checkpoint.bytes.clone());
            }
            let gives_way = store.cut_after == Some(EntryIndex(0));
            self.platters.installed += u64::from(gives_way && store.checkpoint.is_some());
            if let Some(cut) = store.cut {
                self.evict(store.partition, cut);
            }
        }
        for erased in &batch.erased {
            self.platters.log.retain(|(partition, _), _| partition != erased);
            self.platters.states.remove(erased);
            self.found.remove(erased);
            self.platters.bad.retain(|(partition, _)| partition != erased);
            self.platters.accepted.remove(erased);
            self.platters.cut.remove(erased);
        }
        for step in &batch.metadata {
            self.witness.iter().for_each(|tell| tell(Moment::Synced, step));
            match step.clone() {
                MetadataWrite::Entry(index, bytes) => {
                    self.platters.changes.insert(index, bytes);
                }
                MetadataWrite::Truncate(from) => drop(self.platters.changes.split_off(&from)),
                MetadataWrite::Purge(below) => {
                    self.platters.changes = self.platters.changes.split_off(&below);
                }
                MetadataWrite::Cell(cell, bytes) => {
                    self.platters.cells.insert(cell, bytes);
                }
            }
        }
    }
}

impl SimDisk {
    /// Simulates the death of the process that has the disk open. A prefix of its unsynced batches
    /// survives, each batch atomically. After a process crash most survive, because the operating
    /// system keeps writing; after a power failure few do.
    pub(crate) fn abandon(&self, power: bool) {
        let mut state = self.lock();
        state.opened += 1;
        state.fail_next_sync = false;
        let mut kept = true;
        for batch in std::mem::take(&mut state.platters.unsynced) {
            kept &= state.dice.percent(if power { 30 } else { 80 });
            if kept {
                state.settle(&batch);
            }
        }
    }

    /// Ends a full disk, a pending sync error and a stall.
    pub(crate) fn heal(&self) {
        let mut state = self.lock();
        (state.full, state.fail_next_sync, state.stalled_until) = (false, false, None);
    }

    /// Corrupts the entry or checkpoint selected by `pick`, if `is_allowed` accepts its partition.
    /// Returns that partition if something was corrupted.
    pub(crate) fn harm(
        &self,
        how: Harm,
        pick: u64,
        may: impl FnOnce(PartitionId) -> bool,
    ) -> Option<PartitionId> {
        let mut state = self.lock();
        let (entries, states) = (state.platters.log.len(), state.platters.states.len());
        let at = (pick as usize).checked_rem(entries + states)?;
        let of = match at.checked_sub(entries) {
            None => state.platters.log.keys().nth(at).map(|(partition, _)| *partition),
            Some(at) => state.platters.states.keys().nth(at).copied(),
        };
        let of = of.filter(|of| may(*of))?;
        let (state, bit) = (&mut *state, pick.rotate_left(17));
        state.found.remove(&of);
        let Platters { log, states, cut, bad, .. } = &mut state.platters;
        if at < entries {
            let (&place, bytes) = log.iter().nth(at).expect("the index is in range");
            let bytes = bytes.clone();
            match how {
                Harm::Bit => drop(log.insert(place, turn(&bytes, bit))),
                Harm::Sector => drop(bad.insert(place)),
                Harm::Lost => {
                    let (index, before) = (place.1, place.1.0.checked_sub(1)?);
                    let beside = [EntryIndex(before), index.next()];
                    let is_inside = beside.iter().all(|at| log.contains_key(&(of, *at)));
                    is_inside.then(|| log.remove(&place))?;
                }
                Harm::Misdirected => drop(log.insert(place, stray(log, place, bit)?)),
            }
            state.atlas.damage(of);
            return Some(of);
        }
        let state_bytes = states.get_mut(&of).expect("the index is in range");
        match how {
            Harm::Bit => *state_bytes = turn(state_bytes, bit),
            Harm::Sector => drop(bad.insert((of, STATE))),
            Harm::Lost | Harm::Misdirected => return None,
        }
        // A checkpoint can be rebuilt from an untrimmed log, so no data is lost. An unreadable one
        // does count, because the node cannot tell whether the log was behind it.
        if how == Harm::Sector || cut.contains(&of) {
            state.atlas.damage(of);
        }
        Some(of)
    }
}

impl SimDisk {
    /// Deletes a file.
    pub(crate) fn remove_file(&self, name: &str) {
        self.lock().platters.files.remove(name);
    }

    /// Flips a bit in a metadata cell or a metadata log entry, preferring the snapshot if there is
    /// one. Returns a description of the target, or `None` if there is no metadata.
    pub(crate) fn spoil(&self, pick: u64) -> Option<String> {
        let mut state = self.lock();
        let Platters { cells, changes, .. } = &mut state.platters;
        let bit = pick.rotate_left(17);
        if let Some(snapshot) = cells.get_mut(&Cell::Snapshot).filter(|_| pick & 3 < 2) {
            *snapshot = turn(snapshot, bit);
            return Some(format!("{:?}", Cell::Snapshot));
        }
        let at = (pick >> 2) as usize % (cells.len() + changes.len()).max(1);
        if let Some((cell, bytes)) = cells.iter_mut().nth(at) {
            *bytes = turn(bytes, bit);
            return Some(format!("{cell:?}"));
        }
        let (index, bytes) = changes.iter_mut().nth(at - cells.len())?;
        *bytes = turn(bytes, bit);
        Some(format!("entry {index}"))
    }
}

/// Picks the entry that a misdirected write puts at `key`.
fn stray(log: &BTreeMap<Place, Bytes>, place: Place, pick: u64) -> Option<Bytes> {
    let (others, own): (Vec<_>, Vec<_>) = log
        .iter()
        .filter(|(other, _)| (other.0 == place.0) != (other.1 == place.1))
        .partition(|(other, _)| other.1 == place.1);
    let all = if others.is_empty() { own } else { others };
    Some(all[(pick as usize).checked_rem(all.len())?].1.clone())
}

/// Returns the bytes with one bit flipped, usually near the end, where an entry has its payload.
fn turn(bytes: &Bytes, pick: u64) -> Bytes {
    let mut bytes = bytes.to_vec();
    let len = bytes.len();
    let from_end = if pick & 7 == 0 { len } else { len.div_ceil(4) };
    let at = len - 1 - (pick >> 8) as usize % from_end;
    bytes[at] ^= 1 << ((pick >> 3) & 7);
    bytes.into()
}
