//! The segment store: append-only files that all partitions share, and a sparse index (ADR 0019).
//!
//! Each batch is one frame in a log file, so one sync commits all partitions and an entry is
//! written once. The index is derived from the frames. It is kept in memory and flushed to a
//! [`Table`] from time to time; recovery replays the frames after the last flush.
//!
//! The store starts no threads and reads no clock. RocksDB and real files are behind its traits in
//! production, and the simulator provides faulty ones.
//!
//! # The life of an entry
//!
//! 1. [`SegmentStore::write`] appends its frame (`frame.rs`, `log.rs`), and records its place in
//!    the index (`index.rs`, `row.rs`). It is now readable (`read.rs`).
//! 2. [`SegmentStore::sync`] makes the frame durable, and then notes that in the sync marker.
//! 3. [`SegmentStore::flush`] commits the index. A start no longer replays the frame
//!    (`recovery.rs`).
//! 4. If most of its file is unused, the entry is copied to a packed file (`cleaner.rs`).
//! 5. A trim removes it from the index. A flush deletes the files in which nothing is left.
//!
//! # Guarantees
//!
//! - After a crash, the store holds a prefix of the batches, each of them whole. The prefix
//!   includes every batch that was synced.
//! - The table names only durable data, and a file is deleted only once the table does not name it.
//! - After a write or sync has failed, except for lack of space, no later one succeeds.
//!
//! # Why the files are shared
//!
//! A file for each partition would need a sync for each, and a separate journal would write each
//! payload twice. The price of sharing is the cleaner: without it, all topics would have the same
//! retention.

mod cleaner;
mod damaged_extent;
mod files;
mod frame;
mod import;
mod index;
mod locks;
mod log;
mod marker;
mod packer;
mod read;
mod reader;
mod recovery;
mod row;
mod salvage;
mod scattered;
mod table;
mod usage;

use std::io;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, RwLock, RwLockReadGuard, RwLockWriteGuard};

use lru::LruCache;
use sprawl_core::broker::log::WriteBatch;
use sprawl_core::zoo::is_planted;

use super::{Batch, CommitError, OpenError, StorageStats};
use cleaner::CleanerState;
pub use cleaner::{CleanerObserver, CleanerProgress};
use files::failure;
pub use files::{File, FileId, FileSystem};
use frame::Frame;
pub(crate) use import::Import;
use index::Index;
pub(crate) use index::MigrationCursor;
#[cfg(madsim)]
pub use locks::{LockScheduler, set_lock_scheduler};
use locks::{lock, lock_exclusive, lock_shared};
pub use log::MARKER_FILE;
use log::{LogSyncer, LogWriter};
pub use marker::{MARKER_BYTES, decode_marker, encode_marker};
use recovery::Recovered;
pub use salvage::SalvagedFiles;
use scattered::Survey;
pub use table::{Changes, Entries, Key, Table, TableError};
#[cfg(not(madsim))]
pub(super) use table::{decode, encode};

/// The most files that are kept open for reading.
const OPEN_FILES_MAX: NonZeroUsize = NonZeroUsize::new(32).expect("the limit is not zero");

/// The sizes that depend on the disk.
#[derive(Clone, Copy, Debug)]
pub struct SegmentOptions {
    /// The size at which a segment file is full.
    pub file_bytes: u64,
    /// The space that writes leave free for the index and the cleaner. Entries leave twice as much.
    pub reserve_bytes: u64,
}

/// An open store. Its methods block, and may be called from several threads.
///
/// Locks are taken in the order of the fields.
pub struct SegmentStore {
    options: SegmentOptions,
    files: Arc<dyn FileSystem>,
    table: Arc<dyn Table>,
    /// The files to delete after the next commit of the table. Locked during a flush.
    obsolete: Mutex<Vec<FileId>>,
    writer: Mutex<LogWriter>,
    syncer: Arc<LogSyncer>,
    index: RwLock<Index>,
    open_files: Mutex<LruCache<FileId, Arc<dyn File>>>,
    next_packed: Mutex<FileId>,
    cleaner: Mutex<CleanerState>,
    survey: Mutex<Survey>,
    /// The first failure of a write or sync. All later ones are rejected (rule X1).
    failed: OnceLock<String>,
    written_bytes: AtomicU64,
    cleaned_bytes: AtomicU64,
}

impl SegmentStore {
    /// Checks that the store holds every write that is known to have been synced. Changes nothing.
    ///
    /// # Errors
    ///
    /// The [`OpenError`] with which [`open`](Self::open) would reject the store.
    pub fn check(files: &dyn FileSystem, table: &dyn Table) -> Result<(), OpenError> {
        recovery::check(files, table)
    }

    /// Recovers the store, or creates an empty one.
    ///
    /// # Errors
    ///
    /// A one-line [`OpenError`]. A corrupt store is left unchanged.
    pub fn open(
        files: Arc<dyn FileSystem>,
        table: Arc<dyn Table>,
        options: SegmentOptions,
    ) -> Result<Self, OpenError> {
        let Recovered { index, position, active, marker, next_packed } =
            recovery::recover(&*files, table.clone())?;
        let syncer = Arc::new(LogSyncer::new(marker, position.sequence));
        let writer =
            LogWriter::new(files.clone(), syncer.clone(), options.file_bytes, position, active);
        Ok(Self {
            options,
            files,
            table,
            obsolete: Mutex::default(),
            writer: Mutex::new(writer),
            syncer,
            index: RwLock::new(index),
            open_files: Mutex::new(LruCache::new(OPEN_FILES_MAX)),
            next_packed: Mutex::new(next_packed),
            cleaner: Mutex::default(),
            survey: Mutex::default(),
            failed: OnceLock::new(),
            written_bytes: AtomicU64::new(0),
            cleaned_bytes: AtomicU64::new(0),
        })
    }

    /// Limits the buffered changes of the index to the share of one of `stores` stores.
    pub fn share_memory(&self, stores: usize) {
        self.index_mut().share_memory(stores);
    }

    /// Writes a batch, which is readable at once and durable after the next [`sync`](Self::sync).
    ///
    /// # Errors
    ///
    /// The [`CommitError`] variant tells the resulting state on disk.
    pub fn write(&self, batch: &Batch) -> Result<(), CommitError> {
        // On a full disk, the batch may be the deletion that makes room for the flush.
        let is_overdue = self.index().is_flush_overdue();
        if is_overdue && let Err(error @ CommitError::Failed(_)) = self.flush() {
            return Err(error);
        }

        // The writer stays locked until the index has the frame, so the index applies frames in
        // the same order as a replay would.
        let frame = Frame::of(batch);
        let mut writer = lock(&self.writer);
        self.unless_failed(|| {
            if frame.operations.is_empty() {
                return Ok(());
            }
            self.check_space(batch)?;
            if writer.is_full() {
                let position = writer.seal()?;
                self.index_mut().on_sealed(position);
            }

            let (position, bytes) = writer.append(&frame, batch)?;
            self.written_bytes.fetch_add(bytes, Ordering::Relaxed);

            // A failure is recorded while the index is locked, so no flush sees half a frame.
            let mut index = self.index_mut();
            self.unless_failed(|| index.apply(frame, position).map_err(failure))
        })
    }

    /// Checks that a batch leaves the reserve free (rule X2).
    fn check_space(&self, batch: &Batch) -> Result<(), CommitError> {
        let bytes = batch.bytes() as u64;
        // A batch that only deletes frees space, so it must be accepted on a full disk.
        if bytes == 0 {
            return Ok(());
        }
        let disk = self.files.space().map_err(failure)?;
        // Entries leave a second reserve free, for metadata and for checkpoints that trim logs.
        let reserves = if batch.stores.iter().all(WriteBatch::makes_room) { 1 } else { 2 };
        let needed = reserves * self.options.reserve_bytes + bytes;
        let free = disk.capacity.saturating_sub(disk.used);
        let fits = free >= needed || self.files.borrow_reserve(bytes, reserves == 1);
        if fits { Ok(()) } else { Err(CommitError::NoSpace) }
    }

    /// Makes all earlier writes durable, and records that in the sync marker.
    ///
    /// # Errors
    ///
    /// [`CommitError::Failed`] if the sync fails.
    pub fn sync(&self) -> Result<(), CommitError> {
        self.unless_failed(|| self.syncer.sync())
    }

    /// Makes the sync marker durable, so that it also detects corruption after a power loss.
    ///
    /// # Errors
    ///
    /// Any I/O error. No write depends on it.
    pub fn sync_marker(&self) -> io::Result<()> {
        self.syncer.sync_marker()
    }

    /// Whether [`flush`](Self::flush) should be called soon.
    #[must_use]
    pub fn is_flush_due(&self) -> bool {
        self.index().is_flush_due()
    }

    /// Commits the index to the table, and then deletes the files that it no longer names (rule
    /// X5). Reads and writes continue meanwhile.
    ///
    /// # Errors
    ///
    /// After [`CommitError::NoSpace`], a later flush includes these changes.
    pub fn flush(&self) -> Result<(), CommitError> {
        let mut obsolete = lock(&self.obsolete);
        let (changes, unused) = {
            let mut index = self.index_mut();
            self.unless_failed(|| Ok(index.freeze()))?
        };
        obsolete.extend(unused);
        if is_planted("file-deleted-before-index") {
            obsolete.drain(..).for_each(|id| self.remove_file(id));
        }
        if changes.is_empty() {
            return Ok(());
        }

        // The changes may name frames that are not durable yet. If the table were committed first,
        // a power loss could leave it pointing past the end of the log.
        if !is_planted("index-flushed-before-log") {
            self.sync()?;
        }
        self.unless_failed(|| self.table.commit(&changes))?;
        self.index_mut().on_committed();

        // Until the commit, a crash would have brought back a table that needs these files.
        obsolete.drain(..).for_each(|id| self.remove_file(id));
        Ok(())
    }

    /// Returns the size of the files, and counters of the bytes written since the store was opened.
    #[must_use]
    pub fn stats(&self) -> StorageStats {
        let mut stats = StorageStats {
            written_bytes: self.written_bytes.load(Ordering::Relaxed),
            cleaned_bytes: self.cleaned_bytes.load(Ordering::Relaxed),
            ..StorageStats::default()
        };
        for (_, usage) in self.index().usage().iter() {
            stats.files += 1;
            stats.file_bytes += usage.bytes;
            stats.live_bytes += usage.live_bytes.min(usage.bytes);
        }
        stats
    }

    /// Ends the active log file, so that it can be cleaned or deleted.
    fn seal(&self) -> Result<(), CommitError> {
        let mut writer = lock(&self.writer);
        let position = self.unless_failed(|| writer.seal())?;
        self.index_mut().on_sealed(position);
        Ok(())
    }

    /// Runs `work` unless an earlier write or sync has failed, and records a new failure.
    fn unless_failed<R>(
        &self,
        work: impl FnOnce() -> Result<R, CommitError>,
    ) -> Result<R, CommitError> {
        if let Some(reason) = self.failed.get() {
            return Err(CommitError::Failed(reason.clone()));
        }
        let result = work();
        if let Err(CommitError::Failed(reason)) = &result {
            self.failed.get_or_init(|| reason.clone());
        }
        result
    }

    fn index(&self) -> RwLockReadGuard<'_, Index> {
        lock_shared(&self.index)
    }

    fn index_mut(&self) -> RwLockWriteGuard<'_, Index> {
        lock_exclusive(&self.index)
    }

    fn open_file(&self, id: FileId) -> io::Result<Arc<dyn File>> {
        // The bytes that follow an extent usually belong to other partitions.
        let open = || self.files.open(&id.to_string()).inspect(|file| file.disable_read_ahead());
        lock(&self.open_files).try_get_or_insert(id, open).cloned()
    }

    /// Deletes a file that the index does not name. After a failure, the next start deletes it.
    fn remove_file(&self, id: FileId) {
        let handle = lock(&self.open_files).pop(&id);
        drop(handle);
        if let Err(error) = self.files.remove(&id.to_string()) {
            tracing::warn!(%error, file = %id, "failed to delete a segment file");
        }
    }
}
