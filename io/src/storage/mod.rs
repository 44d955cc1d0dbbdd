//! The storage interface of a node: partition logs, checkpoints, the metadata log and small files.
//!
//! Segment files with an index in RocksDB implement it in production. Simulated nodes have the same
//! store on simulated files, or a simpler disk.

use std::future::Future;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sprawl_core::broker::log::{Record, WriteBatch};
use sprawl_core::error::ReadFailure;
use sprawl_core::ids::{ChangeIndex, EntryIndex, Epoch, Offset, PartitionId};
use sprawl_core::level::{BASE_LEVEL, OLDEST_LEVEL, Versioned};
use sprawl_core::tasks::PageStore;
use sprawl_core::time::WallTime;

use crate::keyring::Keyring;

#[cfg(not(madsim))]
pub mod rocks;
#[cfg(test)]
#[cfg(not(madsim))]
pub(crate) mod sample;
pub mod segments;
pub(crate) mod stripes;

/// A set of writes that becomes durable atomically.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// Entries and checkpoints of partitions, in the order in which the shards submitted them.
    pub stores: Vec<WriteBatch>,
    /// Partitions to delete. Applied after `stores`.
    pub erased: Vec<PartitionId>,
    /// Writes of the metadata Raft group, in order.
    pub metadata: Vec<MetadataWrite>,
}

/// A write to the metadata log, or to a single value of Raft state (a [`Cell`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetadataWrite {
    /// Writes an entry at this index.
    Entry(ChangeIndex, Bytes),
    /// Deletes the entries from this index on.
    Truncate(ChangeIndex),
    /// Deletes the entries below this index.
    Purge(ChangeIndex),
    /// Overwrites a cell.
    Cell(Cell, Bytes),
}

/// A single value of Raft state, stored next to the metadata log. The order of the variants is
/// part of the stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Cell {
    /// This node's identity in the metadata Raft group.
    Membership,
    /// The latest vote.
    Vote,
    /// The last log position known to be committed.
    Committed,
    /// The last purged log position.
    Purged,
    /// The latest snapshot.
    Snapshot,
}

impl MetadataWrite {
    fn bytes(&self) -> usize {
        match self {
            Self::Entry(_, bytes) | Self::Cell(_, bytes) => bytes.len(),
            Self::Truncate(_) | Self::Purge(_) => 0,
        }
    }
}

impl Batch {
    /// The total size of the batch's values in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let records = self.stores.iter().flat_map(|store| &store.records).map(Record::len);
        let checkpoints = self.stores.iter().filter_map(|store| store.checkpoint.as_ref());
        let metadata = self.metadata.iter().map(MetadataWrite::bytes);
        records.chain(checkpoints.map(|state| state.bytes.len())).chain(metadata).sum()
    }
}

impl Versioned for Batch {
    fn level(&self) -> u32 {
        // A partition may use any form of the oldest level at which a node serves.
        let floor = if self.stores.is_empty() { BASE_LEVEL } else { OLDEST_LEVEL };
        self.stores.level().max(self.metadata.level()).max(floor)
    }
}

/// An error from writing or syncing a batch.
#[derive(Debug, thiserror::Error)]
pub enum CommitError {
    /// The disk is full. Nothing was written, and the batch may be retried.
    #[error("no space left on the disk")]
    NoSpace,
    /// The write or sync failed. The state on disk is unknown until the node restarts and reads it
    /// back, so the storage rejects all further writes.
    #[error("the disk failed: {0}")]
    Failed(String),
}

/// An error from reading storage.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// An entry in the range is corrupt or missing.
    #[error("{0}")]
    Unreadable(ReadFailure, DamagedPart),
    /// The disk could not be read at all.
    #[error("the disk failed: {0}")]
    Failed(String),
}

/// The part of a stored log that cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamagedPart {
    /// The entry that the failure names.
    Entry,
    /// The index, so that an unknown number of entries is affected.
    Index,
}

impl From<ReadFailure> for ReadError {
    fn from(failure: ReadFailure) -> Self {
        Self::Unreadable(failure, DamagedPart::Entry)
    }
}

/// The bounds of a read.
#[derive(Clone, Copy, Debug)]
pub struct ReadRange {
    /// The partition to read.
    pub partition: PartitionId,
    /// The read starts at the first message at or after this offset.
    pub from: Offset,
    /// The local log start. Entries below this index are deleted.
    pub first: EntryIndex,
    /// The exclusive upper bound on entry indexes.
    pub below: EntryIndex,
    /// Maximum number of messages.
    pub count_max: usize,
    /// Maximum number of bytes. The first message is returned even if it is larger.
    pub bytes_max: usize,
}

/// Disk usage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// Bytes in use: by this node if a limit is configured, otherwise on the whole disk.
    pub used: u64,
    /// Total bytes available.
    pub capacity: u64,
}

/// Statistics of the segment files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StorageStats {
    /// The number of files.
    pub files: u64,
    /// Their total size.
    pub file_bytes: u64,
    /// The size of the entries in them that have not been deleted.
    pub live_bytes: u64,
    /// The bytes appended to the log files since the start.
    pub written_bytes: u64,
    /// The bytes that the cleaner has copied since the start.
    pub cleaned_bytes: u64,
}

/// The scope of space reclamation, from the smallest to the largest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reclaim {
    /// Only files that are mostly unused.
    Much,
    /// Files with a considerable share of deleted data, as fast as possible.
    Deleted,
    /// All deleted data.
    All,
}

/// A progress callback. Receives the number of completed parts and the total.
pub type Progress = Arc<dyn Fn(usize, usize) + Send + Sync>;

/// A node's durable storage: partition logs and checkpoints, and the metadata log.
///
/// A batch is atomic. It survives power loss once a [`sync`](Storage::sync) that began after the
/// write has returned `Ok`. After a crash the disk holds every synced batch and a prefix of the
/// later ones. Clones are handles to the same disk.
pub trait Storage: Clone + Send + Sync + 'static {
    /// Whether writes and syncs block the calling thread, and reads run on other threads.
    fn is_blocking(&self) -> bool {
        false
    }

    /// Does a part of the work of [`write`](Self::write) in advance. All shards call it at once, so
    /// that the writer has less to do.
    fn prepare(&self, _store: &mut WriteBatch) {}

    /// Writes a batch, which may be lost until it is synced. Called by one task at a time, possibly
    /// during a sync.
    ///
    /// # Errors
    ///
    /// The [`CommitError`] variant tells the resulting state on disk.
    fn write(&self, batch: &Batch) -> impl Future<Output = Result<(), CommitError>> + Send;

    /// Makes all earlier writes durable. Called by one task at a time.
    ///
    /// # Errors
    ///
    /// [`CommitError::Failed`] if the sync fails.
    fn sync(&self) -> impl Future<Output = Result<(), CommitError>> + Send;

    /// Writes a batch and syncs it.
    ///
    /// # Errors
    ///
    /// Fails if the write or the sync fails.
    fn commit(&self, batch: &Batch) -> impl Future<Output = Result<(), CommitError>> + Send {
        async {
            self.write(batch).await?;
            self.sync().await
        }
    }

    /// Frees the disk space that deleted data still occupies. Called by one task at a time.
    fn reclaim(&self, what: Reclaim, progress: Progress) -> impl Future<Output = ()> + Send;

    /// Whether [`Reclaim::Much`] may free space. Always false if deletion frees space immediately.
    fn holds_deleted(&self) -> bool {
        false
    }

    /// Returns the statistics of the segment files, if the storage is open and has any.
    fn stats(&self) -> Option<StorageStats> {
        None
    }

    /// Whether small writes still fit, although the disk counts as full with this usage.
    fn has_reserve(&self, usage: Usage) -> bool {
        usage.used < usage.capacity
    }

    /// Verifies the copy of the index, and writes it again if it is damaged.
    fn verify_index(&self) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Returns entries that are probably unreadable, because their file is missing or too short.
    fn cut_off_entries(
        &self,
    ) -> impl Future<Output = Vec<(PartitionId, Range<EntryIndex>)>> + Send {
        async { Vec::new() }
    }

    /// Reads and verifies messages, skipping control records.
    ///
    /// The read stops before a corrupt entry, and fails if that is the first one. It never returns
    /// corrupt data, and otherwise stops only at a bound of `range`.
    ///
    /// # Errors
    ///
    /// [`ReadError`]. An entry that is missing below `range.below`, even at the end of the log,
    /// counts as corrupt.
    fn read(&self, range: ReadRange)
    -> impl Future<Output = Result<Vec<Record>, ReadError>> + Send;

    /// Returns the offset at the first entry in `first..below` with a timestamp at or after `at`,
    /// or `None` if all are older. For a control record, that is the offset of the next message.
    /// Timestamps never decrease along a log.
    ///
    /// # Errors
    ///
    /// [`ReadError`] if an entry is corrupt or the disk fails.
    fn seek(
        &self,
        partition: PartitionId,
        at: WallTime,
        first: EntryIndex,
        below: EntryIndex,
    ) -> impl Future<Output = Result<Option<Offset>, ReadError>> + Send;

    /// Lists the partitions that have data on disk, in ascending order.
    ///
    /// # Errors
    ///
    /// [`ReadError::Failed`] if the disk fails.
    fn partitions(&self) -> impl Future<Output = Result<Vec<PartitionId>, ReadError>> + Send;

    /// Returns the latest checkpoint of a partition, as it was written.
    ///
    /// # Errors
    ///
    /// [`ReadError`]. An unreadable checkpoint fails only its partition, not the node.
    fn checkpoint(
        &self,
        partition: PartitionId,
    ) -> impl Future<Output = Result<Option<Bytes>, ReadError>> + Send;

    /// Returns the highest leader epoch that a partition has accepted.
    ///
    /// # Errors
    ///
    /// [`ReadError::Failed`] if the disk fails.
    fn accepted(
        &self,
        partition: PartitionId,
    ) -> impl Future<Output = Result<Option<Epoch>, ReadError>> + Send;

    /// Returns raw entries and their indexes from `from` on: about `bytes_max` bytes, but at least
    /// one entry if there is one. The caller, such as recovery, must verify them.
    ///
    /// # Errors
    ///
    /// [`ReadError::Unreadable`] if the first entry cannot be read, and [`ReadError::Failed`] if
    /// the disk fails.
    fn scan(
        &self,
        partition: PartitionId,
        from: EntryIndex,
        bytes_max: usize,
    ) -> impl Future<Output = Result<Vec<(EntryIndex, Bytes)>, ReadError>> + Send;

    /// Reads the metadata log from `from` on: about `bytes_max` bytes, but at least one entry if
    /// there is one.
    ///
    /// # Errors
    ///
    /// [`ReadError::Failed`] if the disk fails.
    fn changes(
        &self,
        from: ChangeIndex,
        bytes_max: usize,
    ) -> impl Future<Output = Result<Vec<(ChangeIndex, Bytes)>, ReadError>> + Send;

    /// Reads a cell.
    ///
    /// # Errors
    ///
    /// [`ReadError::Failed`] if the disk fails.
    fn cell(&self, cell: Cell) -> impl Future<Output = Result<Option<Bytes>, ReadError>> + Send;

    /// Returns the disk usage.
    ///
    /// # Errors
    ///
    /// [`ReadError::Failed`] if the disk fails.
    fn usage(&self) -> impl Future<Output = Result<Usage, ReadError>> + Send;

    /// Flushes and closes, so that the next start has nothing to replay. Not needed for durability.
    fn close(&self) -> impl Future<Output = ()> + Send;
}

/// The small files stored next to the database.
pub trait Files: Send + Sync + 'static {
    /// Reads a file, or returns `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// Any I/O error.
    fn read(&self, name: &str) -> impl Future<Output = io::Result<Option<Vec<u8>>>> + Send;

    /// Replaces a file's content atomically and durably.
    ///
    /// # Errors
    ///
    /// Any I/O error. The file then holds either the old or the new content in full.
    fn replace(&self, name: &str, content: &[u8]) -> impl Future<Output = io::Result<()>> + Send;

    /// Whether a database exists next to the files. If so, a missing file means corruption.
    ///
    /// # Errors
    ///
    /// Any I/O error.
    fn holds_data(&self) -> impl Future<Output = io::Result<bool>> + Send;
}

/// A node's data directory: small files, and a database that is opened after they are checked.
pub trait Disk: Send + Sync + 'static {
    /// The database.
    type Storage: Storage;
    /// The small files.
    type Files: Files;

    /// The directory format that [`open`](Disk::open) raises the identity file to.
    const FORMAT_MIN: u32 = 1;

    /// Returns the small files.
    fn files(&self) -> &Self::Files;

    /// Opens the database, or creates an empty one. Of several stripes, this is the first, which
    /// has the metadata but only some of the partitions.
    ///
    /// # Errors
    ///
    /// A one-line [`OpenError`]. A failed open destroys no data.
    fn open(&self) -> impl Future<Output = Result<Self::Storage, OpenError>> + Send;

    /// Opens the stores of all stripes that exist, and adds empty ones up to `wanted` if the disk
    /// can afford them (rule X9). Each store reports the [`Usage`] of all.
    ///
    /// # Errors
    ///
    /// As [`open`](Disk::open). Also fails if one of the first `recorded` stripes is missing.
    fn open_stripes(
        &self,
        _recorded: usize,
        _wanted: usize,
    ) -> impl Future<Output = Result<Vec<Self::Storage>, OpenError>> + Send {
        async { self.open().await.map(|storage| vec![storage]) }
    }

    /// Returns the keys under which the database is encrypted, if it is.
    fn keyring(&self) -> Option<&Keyring> {
        None
    }

    /// Returns empty scratch space for task tables, once the database is open. Without any, the
    /// tables stay in memory.
    ///
    /// # Errors
    ///
    /// Fails if the scratch space of an earlier start cannot be removed.
    fn page_store(&self) -> Result<Option<Arc<dyn PageStore>>, OpenError> {
        Ok(None)
    }
}

/// An error from opening the database.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The database lacks writes that are known to have been synced.
    #[error(
        "the database is corrupt: it holds writes up to {found}, but {noted} were synced, so {} \
         are missing (nothing was changed)", noted - found
    )]
    Truncated {
        /// The sequence number of the last write in the database.
        found: u64,
        /// The sequence number in the sync marker.
        noted: u64,
    },
    /// Any other failure.
    #[error("failed to open the database: {0}")]
    Failed(String),
}
