//! Production storage: one RocksDB instance, written by one task and synced by another.
//!
//! Column families (keys are big-endian):
//!
//! - `log`: partition ‖ index → entry.
//! - `state`: partition → checkpoint, and partition ‖ 0 → highest accepted epoch.
//! - `metadata`: change index → entry, plus one key per cell.
//!
//! A partition with entries but no checkpoint has an empty value in `state`, so that partitions can
//! be listed without scanning `log`.

mod deleted_ranges;
mod log_starts;
mod opening;
mod read;
mod space;
mod sync_marker;
mod tuning;
mod write;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use rocksdb::{ColumnFamily, DB, DBRawIterator, Range};
use sprawl_core::broker::log::{Record, WriteBatch};
use sprawl_core::error::ReadFailure;
use sprawl_core::ids::{ChangeIndex, EntryIndex, Epoch, Offset, PartitionId};
use sprawl_core::time::WallTime;
use tokio::time::timeout;

use super::{
    Batch, Cell, CommitError, OpenError, Progress, ReadError, ReadRange, Reclaim, Storage, Usage,
};
use deleted_ranges::{DeletedRanges, KeyRange};
use log_starts::LogStarts;
use sync_marker::SyncMarker;
use tuning::{BufferSizes, FAMILIES, LOG, METADATA, STATE};

/// Options of the database.
#[derive(Clone, Debug, Default)]
pub struct RocksOptions {
    /// Limit on the database's size in bytes. `None` allows the whole disk.
    pub disk_max_bytes: Option<u64>,
}

/// Time that a running compaction gets to finish when the database closes.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of deleted ranges whose table files are dropped at a time. Writes are blocked during each
/// such batch.
const DROP_BATCH_RANGES: usize = 64;

/// An open database. Clones are handles to the same database, and closing one closes all.
#[derive(Clone, Debug)]
pub struct RocksStorage {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    path: Box<Path>,
    disk_max_bytes: Option<u64>,
    sizes: BufferSizes,
    /// The open database, or `None` once closed. Every operation holds the read lock.
    open: RwLock<Option<OpenDb>>,
    /// The first write or sync failure. Once set, all writes are rejected.
    failed: Mutex<Option<String>>,
    /// Held during a manual compaction.
    compaction_lock: tokio::sync::Mutex<()>,
    /// Set when closing begins, to stop further compactions.
    is_closing: AtomicBool,
}

#[derive(Debug)]
struct OpenDb {
    db: DB,
    sync_marker: SyncMarker,
    /// The partitions that have a key in `state`.
    partitions: Mutex<BTreeSet<PartitionId>>,
    /// Deleted ranges that still occupy disk space.
    deleted: Mutex<DeletedRanges>,
    /// The index at which the next trim of each log begins.
    starts: Mutex<LogStarts>,
}

impl RocksStorage {
    /// Opens the database in `path`, or creates an empty one.
    ///
    /// # Errors
    ///
    /// A one-line [`OpenError`]. A corrupt database is left unchanged.
    pub fn open(path: &Path, options: &RocksOptions) -> Result<Self, OpenError> {
        let disk = space::of_disk(path.parent().unwrap_or(path));
        let disk = disk.map_err(|error| OpenError::Failed(error.to_string()))?;
        let disk_max_bytes = options.disk_max_bytes;
        let capacity = disk_max_bytes.map_or(disk.capacity, |max| max.min(disk.capacity));
        let sizes = BufferSizes::within_memory_limit(capacity);
        let (db, sync_marker) = opening::open(path, sizes)?;
        let (partitions, deleted, starts) = Default::default();
        let mut open = OpenDb { db, sync_marker, partitions, deleted, starts };
        let known = open.load_partitions().map_err(|error| OpenError::Failed(error.to_string()))?;
        open.partitions = Mutex::new(known);
        let shared = Shared {
            path: path.into(),
            disk_max_bytes,
            sizes,
            open: RwLock::new(Some(open)),
            failed: Mutex::default(),
            compaction_lock: tokio::sync::Mutex::default(),
            is_closing: false.into(),
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Runs a read on the blocking thread pool.
    async fn run_blocking<R: Send + 'static>(
        &self,
        read: impl FnOnce(&OpenDb) -> Result<R, ReadError> + Send + 'static,
    ) -> Result<R, ReadError> {
        let shared = self.shared.clone();
        let done = tokio::task::spawn_blocking(move || {
            let open = shared.open.read().unwrap_or_else(PoisonError::into_inner);
            read(open.as_ref().ok_or_else(|| ReadError::Failed(CLOSED.to_owned()))?)
        });
        done.await.unwrap_or_else(|error| Err(ReadError::Failed(error.to_string())))
    }
}

impl Shared {
    /// Checks that a batch fits on the disk, leaving enough space to flush the memtables.
    fn check_space(&self, batch: &Batch) -> Result<(), CommitError> {
        let disk = space::of_disk(&self.path);
        let disk = disk.map_err(|error| CommitError::Failed(error.to_string()))?;
        // Message writes leave a second reserve free, for metadata changes that are allowed on a
        // full disk and for checkpoints that trim logs.
        let is_small = batch.stores.iter().all(WriteBatch::makes_room);
        let reserve = if is_small { 1 } else { 2 } * self.sizes.reserve();
        // The data is written twice: to the WAL, and again when its memtable is flushed.
        let needed = reserve.saturating_add(2 * batch.bytes() as u64);
        if disk.capacity - disk.used < needed { Err(CommitError::NoSpace) } else { Ok(()) }
    }

    fn write(&self, batch: &Batch) -> Result<(), CommitError> {
        self.unless_failed(|open| {
            // A batch that only deletes frees space, so it must be accepted on a full disk.
            if batch.bytes() > 0 {
                self.check_space(batch)?;
            }
            open.write(batch)
        })
    }

    /// Runs `work` unless an earlier write or sync has failed, and records a new failure.
    fn unless_failed(
        &self,
        work: impl FnOnce(&OpenDb) -> Result<(), CommitError>,
    ) -> Result<(), CommitError> {
        let reason = || self.failed.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(reason) = &*reason() {
            return Err(CommitError::Failed(reason.clone()));
        }
        let open = self.open.read().unwrap_or_else(PoisonError::into_inner);
        let result = work(open.as_ref().ok_or_else(|| CommitError::Failed(CLOSED.to_owned()))?);
        if let Err(CommitError::Failed(failed)) = &result {
            reason().get_or_insert_with(|| failed.clone());
        }
        result
    }
}

impl OpenDb {
    fn family(&self, name: &str) -> &ColumnFamily {
        self.db.cf_handle(name).expect("all column families are opened with the database")
    }

    fn load_partitions(&self) -> Result<BTreeSet<PartitionId>, ReadError> {
        let mut found = BTreeSet::new();
        let mut iterator = self.db.raw_iterator_cf(self.family(STATE));
        iterator.seek_to_first();
        while let Some(number) = key_number(&iterator) {
            found.insert(PartitionId(number));
            iterator.next();
        }
        iterator.status().map_err(|error| ReadError::Failed(one_line(error)))?;
        Ok(found)
    }

    fn sync(&self) -> Result<(), CommitError> {
        // Later writes may be synced too, but the sync marker does not claim them.
        let written = self.db.latest_sequence_number();
        // Never report a failed sync as `NoSpace`: the state on disk is unknown.
        self.db.flush_wal(true).map_err(|error| CommitError::Failed(one_line(error)))?;
        let pending = self.sync_marker.write(written);
        pending.map_err(|error| {
            CommitError::Failed(format!("failed to write the sync marker: {error}"))
        })
    }

    /// Drops tables that hold only deleted entries from the start of these ranges. Unlike
    /// compaction, this needs no free space.
    fn drop_tables(&self, key_ranges: &[KeyRange]) -> Result<(), rocksdb::Error> {
        let log = self.family(LOG);
        for chunk in key_ranges.chunks(DROP_BATCH_RANGES) {
            // Block writes, and sync so that the deletions seen below survive a crash.
            let _writing = self.partitions.lock().unwrap_or_else(PoisonError::into_inner);
            self.db.flush_wal(true)?;
            for (from, to) in chunk {
                let mut entries = self.db.raw_iterator_cf(log);
                entries.seek(from);
                entries.status()?;
                let first = entries.key().and_then(|key| key.try_into().ok());
                let first: [u8; 16] = first.map_or(*to, |first| *to.min(&first));
                if first > *from {
                    let last = u128::from_be_bytes(first) - 1;
                    self.db.delete_file_in_range_cf(log, *from, last.to_be_bytes())?;
                    // Delete again: the table with the tombstone may be gone while one with the
                    // data remains.
                    self.db.delete_range_cf(log, *from, first)?;
                }
            }
        }
        Ok(())
    }

    /// Compacts deleted ranges of the log, until done or until the database closes.
    fn reclaim(&self, scope: Reclaim, progress: &Progress, shared: &Shared) {
        let pending = || self.deleted.lock().unwrap_or_else(PoisonError::into_inner);
        let known = || self.partitions.lock().unwrap_or_else(PoisonError::into_inner);
        let mut deleted = std::mem::take(&mut *pending());
        if scope == Reclaim::Much {
            let small;
            (deleted, small) = self.split(deleted, shared.sizes.table() / 2);
            pending().append(small);
        }
        let key_ranges = match scope {
            Reclaim::Much | Reclaim::Deleted => deleted.ranges().collect(),
            Reclaim::All => deleted_ranges::whole_log(&known()),
        };
        if key_ranges.is_empty() {
            return;
        }
        progress(0, key_ranges.len());
        let log = self.family(LOG);
        // Drop tables first, which needs no space: a flush may wait for a compaction that lacks it.
        if let Err(error) = self.drop_tables(&key_ranges) {
            // A dropped table may have held range deletions, so the next trims start at index 0.
            *self.starts.lock().unwrap_or_else(PoisonError::into_inner) = LogStarts::default();
            tracing::warn!(%error, "failed to drop tables of deleted entries; compacting them \
                 instead");
        }
        // The tombstones are still in a memtable.
        if let Err(error) = self.db.flush_cf(log) {
            tracing::warn!(%error, "flush failed; deleted entries keep their disk space until \
                 the next pass");
            return pending().append(deleted);
        }
        for (done, (from, to)) in (1..).zip(&key_ranges) {
            if shared.is_closing.load(Ordering::Relaxed) {
                return;
            }
            self.db.compact_range_cf(log, Some(from), Some(to));
            progress(done, key_ranges.len());
        }
        // Retry the ranges that could not be compacted for lack of space.
        let (remaining, _) = self.split(deleted, deleted_ranges::RESIDUE_BYTES_MAX);
        pending().append(remaining);
    }

    /// Splits deleted ranges into those that occupy more than `bytes` of tables, and the rest.
    fn split(&self, deleted: DeletedRanges, bytes: u64) -> (DeletedRanges, DeletedRanges) {
        let ranges: Vec<_> = deleted.ranges().collect();
        let ranges: Vec<_> = ranges.iter().map(|(from, to)| Range::new(from, to)).collect();
        deleted.split(&self.db.get_approximate_sizes_cf(self.family(LOG), &ranges), bytes)
    }

    fn changes(
        &self,
        from: ChangeIndex,
        bytes_max: usize,
    ) -> Result<Vec<(ChangeIndex, Bytes)>, ReadError> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        let mut iterator = self.db.raw_iterator_cf(self.family(METADATA));
        iterator.seek(from.0.to_be_bytes());
        while let Some(number) = key_number(&iterator) {
            let value = iterator.value().unwrap_or_default();
            if bytes + value.len() > bytes_max && !found.is_empty() {
                break;
            }
            bytes += value.len();
            found.push((ChangeIndex(number), Bytes::copy_from_slice(value)));
            iterator.next();
        }
        iterator.status().map_err(|error| ReadError::Failed(one_line(error)))?;
        Ok(found)
    }

    /// Flushes all memtables and closes. The sync marker is exact afterwards.
    fn close(self) {
        for name in FAMILIES {
            if let Err(error) = self.db.flush_cf(self.family(name)) {
                tracing::warn!(%error, "flush on close failed; the next start will replay the \
                     write-ahead log");
            }
        }
        self.db.cancel_all_background_work(true);
        if let Err(error) = self.sync_marker.sync() {
            tracing::warn!(%error, "failed to fsync the sync marker");
        }
    }
}

impl Storage for RocksStorage {
    /// Writes a batch. Blocking is acceptable here, because the writer has a dedicated thread.
    async fn write(&self, batch: &Batch) -> Result<(), CommitError> {
        self.shared.write(batch)
    }

    /// Syncs earlier writes. Blocking is acceptable here, because the syncer has a dedicated
    /// thread.
    async fn sync(&self) -> Result<(), CommitError> {
        self.shared.unless_failed(OpenDb::sync)
    }

    fn holds_deleted(&self) -> bool {
        let open = self.shared.open.read().unwrap_or_else(PoisonError::into_inner);
        let holds =
            |open: &OpenDb| !open.deleted.lock().unwrap_or_else(PoisonError::into_inner).is_empty();
        open.as_ref().is_some_and(holds)
    }

    async fn reclaim(&self, scope: Reclaim, progress: Progress) {
        let shared = self.shared.clone();
        let done = self.run_blocking(move |open| {
            let _compacting = shared.compaction_lock.blocking_lock();
            open.reclaim(scope, &progress, &shared);
            Ok(())
        });
        // This fails only if the database is closed.
        let _ = done.await;
    }

    async fn read(&self, range: ReadRange) -> Result<Vec<Record>, ReadError> {
        self.run_blocking(move |open| read::messages(&open.db, open.family(LOG), range)).await
    }

    async fn seek(
        &self,
        partition: PartitionId,
        at: WallTime,
        first: EntryIndex,
        below: EntryIndex,
    ) -> Result<Option<Offset>, ReadError> {
        let bounds = (first, below);
        self.run_blocking(move |open| read::seek(&open.db, open.family(LOG), partition, at, bounds))
            .await
    }

    async fn partitions(&self) -> Result<Vec<PartitionId>, ReadError> {
        self.run_blocking(|open| {
            let known = open.partitions.lock().unwrap_or_else(PoisonError::into_inner);
            Ok(known.iter().copied().collect())
        })
        .await
    }

    async fn checkpoint(&self, partition: PartitionId) -> Result<Option<Bytes>, ReadError> {
        self.run_blocking(move |open| {
            let value = open.db.get_cf(open.family(STATE), partition.0.to_be_bytes());
            let value = value.map_err(|error| {
                let reason = format!("failed to read the checkpoint: {}", one_line(error));
                ReadFailure { partition, index: EntryIndex(1), reason }
            })?;
            Ok(value.filter(|value| !value.is_empty()).map(Bytes::from))
        })
        .await
    }

    async fn accepted(&self, partition: PartitionId) -> Result<Option<Epoch>, ReadError> {
        self.run_blocking(move |open| {
            let value = open.db.get_cf(open.family(STATE), accepted_key(partition));
            let value = value.map_err(|error| ReadError::Failed(one_line(error)))?;
            let Some(value) = value else { return Ok(None) };
            let corrupt = || {
                ReadError::Failed(format!("the stored epoch of partition {partition} is corrupt"))
            };
            let number = value.try_into().map_err(|_| corrupt())?;
            Ok(Some(Epoch(u64::from_be_bytes(number))))
        })
        .await
    }

    async fn scan(
        &self,
        partition: PartitionId,
        from: EntryIndex,
        bytes_max: usize,
    ) -> Result<Vec<(EntryIndex, Bytes)>, ReadError> {
        let start = (partition, from);
        self.run_blocking(move |open| read::scan(&open.db, open.family(LOG), start, bytes_max))
            .await
    }

    async fn changes(
        &self,
        from: ChangeIndex,
        bytes_max: usize,
    ) -> Result<Vec<(ChangeIndex, Bytes)>, ReadError> {
        self.run_blocking(move |open| open.changes(from, bytes_max)).await
    }

    async fn cell(&self, cell: Cell) -> Result<Option<Bytes>, ReadError> {
        self.run_blocking(move |open| {
            let value = open.db.get_cf(open.family(METADATA), cell_key(cell));
            let value = value.map_err(|error| ReadError::Failed(one_line(error)))?;
            Ok(value.map(Bytes::from))
        })
        .await
    }

    async fn usage(&self) -> Result<Usage, ReadError> {
        let (path, max) = (self.shared.path.clone(), self.shared.disk_max_bytes);
        let reserve = 2 * self.shared.sizes.reserve();
        self.run_blocking(move |_| {
            let failed = |error: std::io::Error| ReadError::Failed(error.to_string());
            let mut disk = space::of_disk(&path).map_err(failed)?;
            // The reserve is not available to messages.
            disk.capacity = disk.capacity.saturating_sub(reserve);
            let Some(capacity) = max else {
                return Ok(disk);
            };
            let used = space::of_folder(&path).map_err(failed)?;
            Ok(space::fuller(disk, Usage { used, capacity }))
        })
        .await
    }

    async fn close(&self) {
        let shared = &self.shared;
        shared.is_closing.store(true, Ordering::Relaxed);
        // Let a running compaction finish, and abort it after the timeout.
        if timeout(CLOSE_TIMEOUT, shared.compaction_lock.lock()).await.is_err()
            && let Some(open) = &*shared.open.read().unwrap_or_else(PoisonError::into_inner)
        {
            open.db.cancel_all_background_work(false);
        }
        let mut open = shared.open.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(open) = open.take() {
            open.close();
        }
    }
}

const CLOSED: &str = "the database is closed";

/// Decodes the first eight bytes of the iterator's current key as a big-endian number.
fn key_number(iterator: &DBRawIterator<'_>) -> Option<u64> {
    Some(u64::from_be_bytes(*iterator.key()?.first_chunk()?))
}

/// The key of a cell. It sorts after all log indexes, and is shorter than one.
fn cell_key(cell: Cell) -> [u8; 2] {
    let number = match cell {
        Cell::Membership => 0,
        Cell::Vote => 1,
        Cell::Committed => 2,
        Cell::Purged => 3,
        Cell::Snapshot => 4,
    };
    [0xff, number]
}

/// The key of a partition's accepted epoch. It sorts directly after the checkpoint's key.
fn accepted_key(partition: PartitionId) -> [u8; 9] {
    let mut key = [0; 9];
    key[..8].copy_from_slice(&partition.0.to_be_bytes());
    key
}

fn log_key(partition: PartitionId, index: EntryIndex) -> [u8; 16] {
    let mut key = [0; 16];
    key[..8].copy_from_slice(&partition.0.to_be_bytes());
    key[8..].copy_from_slice(&index.0.to_be_bytes());
    key
}

/// Classifies a write error. RocksDB exposes the OS error only as text. After `ENOSPC` it has kept
/// nothing of the batch, and accepts writes again once space is free.
fn commit_error(error: rocksdb::Error) -> CommitError {
    let reason = one_line(error);
    if reason.contains("No space left on device") {
        CommitError::NoSpace
    } else {
        CommitError::Failed(reason)
    }
}

/// Formats a RocksDB error as one line.
fn one_line(error: rocksdb::Error) -> String {
    error.into_string().replace('\n', " ")
}
