//! Production storage: a [`SegmentStore`] on real files, with its index in RocksDB.
//!
//! This module adds what the store leaves to its caller: threads, timers and the rate limit of the
//! cleaner.

mod ballast;
mod directory;
mod index_copy;
mod opening;
mod salvage;
mod space;
mod stripes;
mod sync_marker;
pub(crate) mod table;
mod tuning;
mod worker;

use std::fmt;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use sprawl_core::broker::log::Record;
use sprawl_core::ids::{ChangeIndex, EntryIndex, Epoch, Offset, PartitionId};
use sprawl_core::time::WallTime;

use super::segments::{CleanerProgress, SegmentStore};
use super::{
    Batch, Cell, CommitError, OpenError, Progress, ReadError, ReadRange, Reclaim, Storage,
    StorageStats, Usage,
};
use directory::SegmentDirectory;
pub(crate) use opening::CheckedDatabase;
use opening::open_error;
pub use salvage::Salvage;
use stripes::in_stripe;
use table::RocksTable;
use worker::Worker;

/// Options of the database.
#[derive(Clone, Debug, Default)]
pub struct RocksOptions {
    /// Limit on the database's size in bytes. `None` allows the whole disk.
    pub disk_max_bytes: Option<u64>,
}

/// Maximum delay before the sync marker is synced.
const MARKER_DELAY: Duration = Duration::from_millis(100);
/// The delay before a flush of the index, during which more files may become unused.
const FLUSH_DELAY: Duration = Duration::from_millis(10);
/// The rate at which the cleaner copies entries, unless the disk is full.
const CLEANER_BYTES_PER_SECOND: u64 = 64 << 20;

const CLOSED: &str = "the database is closed";

/// An open database. Clones are handles to the same database, and closing one closes all.
#[derive(Clone)]
pub struct RocksStorage {
    shared: Arc<Shared>,
}

struct Shared {
    path: PathBuf,
    /// The paths of all stripes, to which `disk_max_bytes` applies together.
    stripe_paths: Vec<PathBuf>,
    disk_max_bytes: Option<u64>,
    reserve_bytes: u64,
    ballast: Arc<ballast::Ballast>,
    /// The open database, or `None` once closed. Every operation holds the read lock.
    open: RwLock<Option<OpenDb>>,
    /// Set when closing begins, to stop the cleaner.
    is_closing: AtomicBool,
}

struct OpenDb {
    marker_syncer: Worker,
    flusher: Worker,
    store: Arc<SegmentStore>,
    table: Arc<RocksTable>,
}

impl RocksStorage {
    /// Opens the database in `path`, or creates an empty one. A database of an earlier format is
    /// migrated first, which reads and writes all of its entries.
    ///
    /// # Errors
    ///
    /// A one-line [`OpenError`]. A corrupt database is left unchanged.
    pub fn open(path: &Path, options: &RocksOptions) -> Result<Self, OpenError> {
        Self::open_checked(CheckedDatabase::check(path, options)?)
    }

    pub(crate) fn open_checked(database: CheckedDatabase) -> Result<Self, OpenError> {
        let (store, table) =
            database.open_store().map_err(|error| in_stripe(database.stripe, error))?;
        let shared = Shared {
            path: database.path,
            stripe_paths: database.stripe_paths,
            ballast: database.ballast,
            disk_max_bytes: database.options.disk_max_bytes,
            reserve_bytes: database.sizes.segments().reserve_bytes,
            open: RwLock::new(Some(OpenDb::start(store, table).map_err(open_error)?)),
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
            shared.if_open(read).unwrap_or_else(|| Err(ReadError::Failed(CLOSED.to_owned())))
        });
        done.await.unwrap_or_else(|error| Err(ReadError::Failed(error.to_string())))
    }
}

impl fmt::Debug for RocksStorage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("RocksStorage").field("path", &self.shared.path).finish()
    }
}

impl Shared {
    fn if_open<R>(&self, work: impl FnOnce(&OpenDb) -> R) -> Option<R> {
        self.open.read().unwrap_or_else(PoisonError::into_inner).as_ref().map(work)
    }

    fn change(
        &self,
        work: impl FnOnce(&OpenDb) -> Result<(), CommitError>,
    ) -> Result<(), CommitError> {
        self.if_open(work).unwrap_or_else(|| Err(CommitError::Failed(CLOSED.to_owned())))
    }

    fn disk_usage(&self) -> std::io::Result<Usage> {
        let mut disk = space::of_disk(&self.path)?;
        // The reserves are not available to messages.
        disk.capacity = disk.capacity.saturating_sub(2 * self.reserve_bytes);
        Ok(disk)
    }

    fn usage(&self) -> std::io::Result<Usage> {
        let disk = self.disk_usage()?;
        self.ballast.refill(disk.capacity.saturating_sub(disk.used));
        let Some(capacity) = self.disk_max_bytes else {
            return Ok(disk);
        };
        let mut used = 0;
        for path in &self.stripe_paths {
            let segments = SegmentDirectory::of_database(path);
            let copy = index_copy::copy_path(path).metadata().map_or(0, |file| file.len());
            used += copy + space::of_folder(path)? + space::of_folder(segments.path())?;
        }
        Ok(space::fuller(disk, Usage { used, capacity }))
    }
}

impl OpenDb {
    fn start(store: SegmentStore, table: Arc<RocksTable>) -> std::io::Result<Self> {
        let store = Arc::new(store);
        let synced = store.clone();
        let flushed = store.clone();
        let marker_syncer = Worker::spawn("sprawl-marker", MARKER_DELAY, move || {
            sync_marker(&synced);
        })?;
        let flusher = Worker::spawn("sprawl-index", FLUSH_DELAY, move || {
            if flushed.is_flush_due() {
                flush(&flushed);
            }
        })?;
        if store.is_flush_due() {
            flusher.request();
        }
        Ok(Self { marker_syncer, flusher, store, table })
    }

    /// Runs a pass of the cleaner, until it is done or `is_closing`.
    fn reclaim(&self, scope: Reclaim, progress: &Progress, is_closing: &AtomicBool) {
        let started = Instant::now();
        let mut reported = None;
        let mut observer = |CleanerProgress { done, of, copied_bytes }| {
            if reported.replace(done) != Some(done) {
                progress(done, of);
            }
            if scope != Reclaim::Deleted {
                let due = Duration::from_millis(1_000 * copied_bytes / CLEANER_BYTES_PER_SECOND);
                #[expect(
                    clippy::disallowed_methods,
                    reason = "the rate limit of a blocking thread"
                )]
                std::thread::sleep(due.saturating_sub(started.elapsed()));
            }
            if is_closing.load(Ordering::Relaxed) {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        };
        if let Err(error) = self.store.clean(scope, &mut observer) {
            tracing::warn!(%error, "cleaning failed; deleted entries keep their disk space until \
                 the next pass");
        }
        if scope == Reclaim::All && !is_closing.load(Ordering::Relaxed) {
            self.table.compact();
        }
    }

    /// Flushes and closes. The sync marker is exact afterwards.
    fn close(self) {
        drop((self.marker_syncer, self.flusher));
        flush(&self.store);
        sync_marker(&self.store);
        self.table.close();
    }
}

/// Flushes the index. If that is a disk failure, the next write reports it.
fn flush(store: &SegmentStore) {
    if let Err(error) = store.flush() {
        tracing::warn!(%error, "failed to flush the index");
    }
}

fn sync_marker(store: &SegmentStore) {
    if let Err(error) = store.sync_marker() {
        tracing::warn!(%error, "failed to fsync the sync marker");
    }
}

impl Storage for RocksStorage {
    fn is_blocking(&self) -> bool {
        true
    }

    /// Writes a batch. Blocking is acceptable here, because the writer has a dedicated thread.
    async fn write(&self, batch: &Batch) -> Result<(), CommitError> {
        self.shared.change(|open| {
            open.table.check_intact()?;
            open.store.write(batch)?;
            if open.store.is_flush_due() {
                open.flusher.request();
            }
            Ok(())
        })
    }

    /// Syncs earlier writes. Blocking is acceptable here, because the syncer has a dedicated
    /// thread.
    async fn sync(&self) -> Result<(), CommitError> {
        self.shared.change(|open| open.store.sync().map(|()| open.marker_syncer.request()))
    }

    fn holds_deleted(&self) -> bool {
        self.shared.if_open(|open| open.store.needs_cleaning()).unwrap_or(false)
    }

    fn stats(&self) -> Option<StorageStats> {
        self.shared.if_open(|open| open.store.stats())
    }

    /// The publishes in flight may exceed a configured limit, so only the file system's is strict.
    fn has_reserve(&self, usage: Usage) -> bool {
        let has_room = self.shared.disk_usage().is_ok_and(|disk| disk.used < disk.capacity);
        (has_room || self.shared.ballast.has_room()) && usage.used / 2 < usage.capacity
    }

    async fn verify_index(&self) {
        let verify = |open: &OpenDb| {
            open.table.verify_copy();
            Ok(())
        };
        // This fails only if the database is closed.
        let _ = self.run_blocking(verify).await;
    }

    async fn cut_off_entries(&self) -> Vec<(PartitionId, std::ops::Range<EntryIndex>)> {
        self.run_blocking(|open| Ok(open.store.cut_off_entries())).await.unwrap_or_default()
    }

    async fn reclaim(&self, scope: Reclaim, progress: Progress) {
        let shared = self.shared.clone();
        let done = self.run_blocking(move |open| {
            open.reclaim(scope, &progress, &shared.is_closing);
            Ok(())
        });
        // This fails only if the database is closed.
        let _ = done.await;
    }

    async fn read(&self, range: ReadRange) -> Result<Vec<Record>, ReadError> {
        self.run_blocking(move |open| open.store.read(range)).await
    }

    async fn seek(
        &self,
        partition: PartitionId,
        at: WallTime,
        first: EntryIndex,
        below: EntryIndex,
    ) -> Result<Option<Offset>, ReadError> {
        self.run_blocking(move |open| open.store.seek(partition, at, first, below)).await
    }

    async fn partitions(&self) -> Result<Vec<PartitionId>, ReadError> {
        self.run_blocking(|open| Ok(open.store.partitions())).await
    }

    async fn checkpoint(&self, partition: PartitionId) -> Result<Option<Bytes>, ReadError> {
        self.run_blocking(move |open| open.store.checkpoint(partition)).await
    }

    async fn accepted(&self, partition: PartitionId) -> Result<Option<Epoch>, ReadError> {
        self.run_blocking(move |open| open.store.accepted(partition)).await
    }

    async fn scan(
        &self,
        partition: PartitionId,
        from: EntryIndex,
        bytes_max: usize,
    ) -> Result<Vec<(EntryIndex, Bytes)>, ReadError> {
        self.run_blocking(move |open| open.store.scan(partition, from, bytes_max)).await
    }

    async fn changes(
        &self,
        from: ChangeIndex,
        bytes_max: usize,
    ) -> Result<Vec<(ChangeIndex, Bytes)>, ReadError> {
        self.run_blocking(move |open| open.store.changes(from, bytes_max)).await
    }

    async fn cell(&self, cell: Cell) -> Result<Option<Bytes>, ReadError> {
        self.run_blocking(move |open| open.store.cell(cell)).await
    }

    async fn usage(&self) -> Result<Usage, ReadError> {
        let shared = self.shared.clone();
        let failed = |error: std::io::Error| ReadError::Failed(error.to_string());
        self.run_blocking(move |_| shared.usage().map_err(failed)).await
    }

    async fn close(&self) {
        self.shared.is_closing.store(true, Ordering::Relaxed);
        let mut open = self.shared.open.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(open) = open.take() {
            open.close();
        }
    }
}
