//! The `log` column family of directory formats 1 to 4, as the source of a migration.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use bytes::Bytes;
use rocksdb::{BoundColumnFamily, Range, ReadOptions};
use sprawl_core::ids::{EntryIndex, PartitionId};

use super::LegacyLog;
use crate::storage::rocks::table::{Database, one_line, table_error};
use crate::storage::segments::{SegmentStore, TableError};
use crate::storage::{CommitError, OpenError};

/// The column family in which directory formats 1 to 4 kept entries.
pub(crate) const LEGACY_LOG: &str = "log";
/// The minimum interval between two reports of progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// The folder, within the database's, for the tables of corrupt logs.
const PRESERVED: &str = "corrupt";
/// A key after all entries.
const END_KEY: [u8; 16] = [0xff; 16];

/// Checks that the entries fit on the disk once they are no longer compressed.
pub(crate) fn check_space(db: &Database, free: u64, reserve: u64) -> Result<(), OpenError> {
    let Some(log) = OldLog::of(db) else { return Ok(()) };
    // Tables of level 0 are freed only at the end.
    let tables = db.live_files().map_err(|error| OpenError::Failed(one_line(error)))?;
    let freed = tables.iter().filter(|one| one.column_family_name == LEGACY_LOG && one.level > 0);
    let during = (free + freed.map(|one| one.size as u64).sum::<u64>()).saturating_sub(reserve);
    // New entries need a second reserve (rule X2).
    let available = during.min((free + log.table_bytes()).saturating_sub(2 * reserve));
    // The estimate includes deleted entries, and counting reads everything.
    if log.estimate_entry_bytes().is_some_and(|bytes| bytes <= available) {
        return Ok(());
    }
    match log.count_entry_bytes().checked_sub(available) {
        Some(0) | None => Ok(()),
        Some(lacking) => Err(OpenError::Failed(format!(
            "migrating it to segment files needs {} MiB more disk space; free that much, or delete \
             messages with the previous version (nothing was changed)",
            lacking.div_ceil(1 << 20)
        ))),
    }
}

/// Moves the entries into `store`, and drops the column family, if the database has it.
pub(crate) fn migrate(db: &Database, store: &SegmentStore) -> Result<(), OpenError> {
    let Some(log) = OldLog::of(db) else { return Ok(()) };
    let started = Instant::now();
    tracing::info!(
        stored_bytes = log.total_bytes,
        "migrating entries to segment files; if interrupted, this resumes at the next start"
    );
    store.migrate(&log).map_err(|error| {
        let advice = if matches!(error, CommitError::NoSpace) { "free some, and " } else { "" };
        OpenError::Failed(format!("migration stopped: {error}; {advice}start again to resume it"))
    })?;
    drop(log);
    db.drop_cf(LEGACY_LOG).map_err(|error| OpenError::Failed(one_line(error)))?;
    let bytes = store.stats().file_bytes;
    let elapsed_ms = started.elapsed().as_millis() as u64;
    tracing::info!(bytes, elapsed_ms, "migrated entries to segment files");
    Ok(())
}

struct OldLog<'a> {
    db: &'a Database,
    family: Arc<BoundColumnFamily<'a>>,
    /// The size of the tables when this start began.
    total_bytes: u64,
    reported: Cell<Option<Instant>>,
    /// The last partition whose tables were preserved.
    preserved: Cell<Option<PartitionId>>,
}

impl<'a> OldLog<'a> {
    fn of(db: &'a Database) -> Option<Self> {
        let family = db.cf_handle(LEGACY_LOG)?;
        let log = Self {
            db,
            family,
            total_bytes: 0,
            reported: Cell::new(None),
            preserved: Cell::new(None),
        };
        Some(Self { total_bytes: log.table_bytes(), ..log })
    }

    fn property(&self, name: &str) -> Option<u64> {
        self.db.property_int_value_cf(&self.family, name).ok().flatten()
    }

    fn table_bytes(&self) -> u64 {
        self.property("rocksdb.live-sst-files-size").unwrap_or(0)
    }

    fn estimate_entry_bytes(&self) -> Option<u64> {
        let name = "rocksdb.aggregated-table-properties";
        let Ok(Some(properties)) = self.db.property_value_cf(&self.family, name) else {
            return None;
        };
        let size = |name| properties.split_once(name)?.1.split(';').next()?.parse::<u64>().ok();
        let in_tables = size("raw key size=")? + size("raw value size=")?;
        Some(in_tables + self.property("rocksdb.size-all-mem-tables")?)
    }

    /// The size of the entries, up to the first corrupt block. Their keys stand in for the lengths
    /// and the index of the new format.
    fn count_entry_bytes(&self) -> u64 {
        let mut iterator = self.db.raw_iterator_cf(&self.family);
        let mut bytes = 0;
        iterator.seek_to_first();
        while let Some((key, value)) = iterator.item() {
            bytes += (key.len() + value.len()) as u64;
            iterator.next();
        }
        bytes
    }

    /// Keeps the tables of a partition for a manual repair. A corrupt block also hides the intact
    /// entries that other tables hold near it.
    fn preserve(&self, partition: PartitionId) -> io::Result<()> {
        if self.preserved.replace(Some(partition)) == Some(partition) {
            return Ok(());
        }
        let folder = self.db.path().join(PRESERVED);
        crate::directory::create(&folder)?;
        let [first, last] = [0, u64::MAX].map(|index| entry_key(partition, EntryIndex(index)));
        for table in self.db.live_files().map_err(io::Error::other)? {
            let is_apart = table.start_key.is_some_and(|key| key[..] > last[..])
                || table.end_key.is_some_and(|key| key[..] < first[..]);
            let name = table.name.trim_start_matches('/');
            if table.column_family_name == LEGACY_LOG && !is_apart && !folder.join(name).exists() {
                fs::hard_link(self.db.path().join(name), folder.join(name))?;
            }
        }
        tracing::error!(%partition, folder = %folder.display(), "kept the tables of a corrupt log");
        fs::File::open(&folder)?.sync_all()
    }

    fn report_progress(&self, next: &[u8]) {
        if self.reported.get().is_some_and(|at| at.elapsed() < REPORT_INTERVAL) {
            return;
        }
        self.reported.set(Some(Instant::now()));
        let remaining =
            self.db.get_approximate_sizes_cf(&self.family, &[Range::new(next, &END_KEY)]);
        let remaining_bytes = remaining.iter().sum::<u64>().min(self.total_bytes);
        let percent = 100 - (100 * remaining_bytes).div_ceil(self.total_bytes.max(1));
        tracing::info!(percent, remaining_bytes, "migrating entries to segment files");
    }
}

impl LegacyLog for OldLog<'_> {
    fn scan(
        &self,
        partition: PartitionId,
        from: EntryIndex,
        bytes_max: usize,
    ) -> Result<Vec<(EntryIndex, Bytes)>, TableError> {
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(entry_key(partition, EntryIndex(u64::MAX)));
        options.fill_cache(false);
        let mut iterator = self.db.raw_iterator_cf_opt(&self.family, options);
        iterator.seek(entry_key(partition, from));
        let mut found = Vec::new();
        let mut bytes = 0;
        while let Some((key, value)) = iterator.item() {
            bytes += value.len();
            if bytes > bytes_max && !found.is_empty() {
                break;
            }
            let index = key.last_chunk().map_or(0, |index| u64::from_be_bytes(*index));
            found.push((EntryIndex(index), Bytes::copy_from_slice(value)));
            iterator.next();
        }
        match iterator.status() {
            Err(error) if found.is_empty() => {
                let error = table_error(error);
                if matches!(error, TableError::Corrupt(_)) {
                    self.preserve(partition)
                        .map_err(|error| TableError::Failed(error.to_string()))?;
                }
                Err(error)
            }
            Err(_) | Ok(()) => Ok(found),
        }
    }

    /// Drops the tables that hold only migrated entries, which needs no free space.
    fn release(&self, partition: PartitionId, below: EntryIndex) {
        let next = entry_key(partition, below);
        // The range includes its end.
        let last = u128::from_be_bytes(next).saturating_sub(1).to_be_bytes();
        if let Err(error) = self.db.delete_file_in_range_cf(&self.family, [0; 16], last) {
            tracing::warn!(%error, "failed to delete migrated entries; trying again later");
        }
        self.report_progress(&next);
    }
}

fn entry_key(partition: PartitionId, index: EntryIndex) -> [u8; 16] {
    (u128::from(partition.0) << 64 | u128::from(index.0)).to_be_bytes()
}
