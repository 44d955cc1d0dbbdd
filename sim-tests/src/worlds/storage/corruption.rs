//! The end of every run: one file with synced data is corrupted, and the store is opened again.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use sprawl_io::storage::Reclaim;
use sprawl_io::storage::segments::{FileSystem as _, SegmentStore};

use super::model::PARTITIONS;
use super::reads::{EntrySet, find_unreadable};
use super::{StorageEvent, World};
use crate::env::volume::{Damage, StoredEntry};
use crate::invariants::wording;

/// The effects that a corruption may have.
struct Exposure {
    /// The entries that may be unreadable.
    entries: EntrySet,
    /// Whether the store must open, because the corruption is confined to one entry.
    must_open: bool,
}

impl World {
    pub(super) fn corrupt(&self, store: Arc<SegmentStore>) -> Result<(), String> {
        self.heal();
        // Only the sync marker can reveal the loss of frames that the index does not cover yet.
        for _ in 0..self.range(1, 3) {
            self.write(&store, false);
        }
        self.sync(&store);
        let loses_power = self.percent(50);
        if loses_power {
            // After a power loss, rule X3 holds only up to the durable marker.
            store.sync_marker().map_err(|error| error.to_string())?;
        }
        drop(store);
        self.volume.restart(loses_power);
        let exposure = self.damage_a_file()?;

        let mutations = self.volume.mutations();
        let checked = SegmentStore::check(&self.volume, &self.volume);
        let opened = self.open();
        if checked.is_ok() != opened.is_ok() {
            return Err(format!(
                "checking and opening the store disagree: the check reported {}, but opening \
                 reported {}",
                wording::optional(checked.err(), "no error"),
                wording::optional(opened.err(), "no error")
            ));
        }
        match opened {
            Ok(store) => {
                if self.check_exposure(&store, &exposure)? {
                    self.count(StorageEvent::CorruptEntryReported);
                }
                let cleaned = store.clean(Reclaim::All, &mut |_| ControlFlow::Continue(()));
                cleaned.map_err(|error| format!("the cleaner failed: {error}"))?;
                let result = self.check_exposure(&store, &exposure);
                result.map(drop).map_err(|detail| format!("after cleaning: {detail}"))
            }
            Err(error) if exposure.must_open => Err(format!("one entry is corrupt, but: {error}")),
            Err(error) if self.volume.mutations() != mutations => {
                Err(format!("the store was changed before it was refused: {error}"))
            }
            Err(_) => {
                self.count(StorageEvent::CorruptStoreRefused);
                Ok(())
            }
        }
    }

    /// Corrupts or deletes one file, which is often the newest log file.
    fn damage_a_file(&self) -> Result<Exposure, String> {
        let mut files = self.volume.lengths();
        files.retain(|(_, length)| *length > 0);
        let any = files.swap_remove(self.range(0, files.len() as u64 - 1) as usize);
        let last =
            self.volume.last_log_file().filter(|(_, length)| *length > 0 && self.percent(40));
        let (name, length) = last.unwrap_or(any);
        let stored = self.volume.entries_in(&name, &PARTITIONS);
        let position = self.range(0, length as u64 - 1) as usize;
        let damage = match self.range(0, 9) {
            0..=5 => Some(Damage::BitFlip(position)),
            6..=7 => Some(Damage::UnreadableSector(position)),
            8 => Some(Damage::Shortened(position)),
            _ => None,
        };
        let positions = match damage {
            Some(damage) => self.volume.damage(&name, damage),
            None => {
                self.volume.remove(&name).map_err(|error| error.to_string())?;
                0..length
            }
        };
        self.log(|| format!("corrupted {positions:?} of {name}: {damage:?}"));
        let must_open = damage == Some(Damage::BitFlip(position))
            && stored.iter().any(|entry| entry.positions.contains(&position));
        Ok(Exposure { entries: exposed_entries(&stored, &positions), must_open })
    }

    /// Checks that only exposed entries are unreadable. Returns whether any is.
    fn check_exposure(&self, store: &SegmentStore, exposure: &Exposure) -> Result<bool, String> {
        let unreadable = find_unreadable(store, &self.model())?;
        if let Some((partition, index)) = unreadable.difference(&exposure.entries).next() {
            return Err(format!("partition {partition}, entry {index} is intact, but unreadable"));
        }
        Ok(!unreadable.is_empty())
    }
}

/// Returns the entries that may share an extent with the corrupt positions.
fn exposed_entries(stored: &[StoredEntry], corrupt: &Range<usize>) -> EntrySet {
    let is_corrupt =
        |one: &StoredEntry| one.positions.start < corrupt.end && corrupt.start < one.positions.end;
    stored
        .chunk_by(|a, b| a.partition == b.partition && a.positions.end == b.positions.start)
        .filter(|adjacent| adjacent.iter().any(is_corrupt))
        .flatten()
        .map(|entry| (entry.partition, entry.record.header().index.0))
        .collect()
}
