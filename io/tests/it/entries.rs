//! Log entries with predictable content, and functions that store and check them.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sprawl_core::broker::log::{Body, Checkpoint, Header, Message, Record, Timing, WriteBatch};
use sprawl_core::ids::{EntryIndex, Epoch, Offset, PartitionId};
use sprawl_core::time::WallTime;
use sprawl_io::data_dir::DataDir;
use sprawl_io::storage::rocks::{RocksOptions, RocksStorage};
use sprawl_io::storage::{Batch, Disk, ReadRange, Reclaim, Storage};

/// The size of a segment file in a database from [`open_with_small_files`].
pub(crate) const FILE_BYTES: u64 = 1 << 20;
/// The timeout of `eventually`.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The entries of one partition. They have incompressible payloads of one size.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TestLog {
    pub(crate) partition: PartitionId,
    pub(crate) payload_bytes: usize,
}

impl TestLog {
    pub(crate) const fn new(partition: u64, payload_bytes: usize) -> Self {
        Self { partition: PartitionId(partition), payload_bytes }
    }

    pub(crate) fn payload(self, index: u64) -> Bytes {
        let mut state = ((self.partition.0 << 32) + index).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut payload = Vec::with_capacity(self.payload_bytes);
        while payload.len() < self.payload_bytes {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            payload.extend_from_slice(&state.to_le_bytes());
        }
        payload.into()
    }

    pub(crate) fn entry(self, index: u64) -> Record {
        self.entry_with(index, self.payload(index))
    }

    pub(crate) fn entry_with(self, index: u64, payload: Bytes) -> Record {
        let id = index.to_string().parse().expect("valid ID");
        let header = Header {
            epoch: Epoch(1),
            index: EntryIndex(index),
            offset: Offset(index - 1),
            time: WallTime(1),
            is_message: true,
            timing: Timing::default(),
        };
        Record::seal(self.partition, header, &Body::Message(Message::published(id, payload)))
    }

    /// A write of consecutive entries.
    pub(crate) fn append(self, indexes: impl IntoIterator<Item = u64>) -> WriteBatch {
        let records = indexes.into_iter().map(|index| self.entry(index)).collect();
        WriteBatch { records, ..WriteBatch::of(self.partition) }
    }

    /// A write that deletes the entries below an index.
    pub(crate) fn trim(self, below: u64) -> WriteBatch {
        let applied = EntryIndex(below - 1);
        let from = EntryIndex(below);
        let checkpoint = Some(Checkpoint { applied, from, bytes: Bytes::from_static(b"a state") });
        WriteBatch { checkpoint, cut: Some(from), ..WriteBatch::of(self.partition) }
    }

    /// A read of the entries from `first` to `last`.
    pub(crate) fn range(self, first: u64, last: u64) -> ReadRange {
        let from = Offset(first - 1);
        let first = EntryIndex(first);
        let below = EntryIndex(last + 1);
        ReadRange {
            partition: self.partition,
            from,
            first,
            below,
            count_max: usize::MAX,
            bytes_max: usize::MAX,
        }
    }

    /// Asserts that a scan finds exactly these entries, and that reads return them.
    pub(crate) async fn assert_holds(
        self,
        storage: &RocksStorage,
        indexes: impl IntoIterator<Item = u64>,
    ) {
        let partition = self.partition;
        let indexes = Vec::from_iter(indexes);
        let scanned = storage.scan(partition, EntryIndex(0), usize::MAX).await.expect("scan");
        let found: Vec<u64> = scanned.into_iter().map(|(index, _)| index.0).collect();
        assert_eq!(found, indexes, "the entries of partition {partition}");
        for range in indexes.chunk_by(|index, next| index + 1 == *next) {
            let first = range[0];
            let last = range[range.len() - 1];
            let read = storage.read(self.range(first, last)).await.expect("read");
            let is_same = read.into_iter().eq((first..=last).map(|index| self.entry(index)));
            assert!(is_same, "entries {first} to {last} of partition {partition} differ");
        }
    }
}

/// Opens a data directory with a size limit that gives segment files of [`FILE_BYTES`].
pub(crate) async fn open_with_small_files(path: &Path) -> RocksStorage {
    let options = RocksOptions { disk_max_bytes: Some(64 << 20) };
    let dir = DataDir::open(path, options).expect("directory is not locked");
    dir.open().await.expect("open database")
}

pub(crate) fn batch(stores: impl IntoIterator<Item = WriteBatch>) -> Batch {
    Batch { stores: stores.into_iter().collect(), ..Batch::default() }
}

pub(crate) async fn commit(storage: &RocksStorage, stores: impl IntoIterator<Item = WriteBatch>) {
    storage.commit(&batch(stores)).await.expect("commit");
}

pub(crate) async fn erase(storage: &RocksStorage, log: TestLog) {
    let batch = Batch { erased: vec![log.partition], ..Batch::default() };
    storage.commit(&batch).await.expect("erase a partition");
}

pub(crate) async fn reclaim(storage: &RocksStorage, scope: Reclaim) {
    storage.reclaim(scope, Arc::new(|_, _| {})).await;
}

/// Polls until another thread has made a condition true. Panics after a minute.
pub(crate) async fn eventually(what: &str, mut is_true: impl AsyncFnMut() -> bool) {
    let began = Instant::now();
    while !is_true().await {
        assert!(began.elapsed() < TIMEOUT, "timed out after {TIMEOUT:?} waiting for: {what}");
        std::thread::park_timeout(Duration::from_millis(5));
    }
}
