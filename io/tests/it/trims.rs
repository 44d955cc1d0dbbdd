//! Many small trims leave a database that opens in time and memory proportional to their number.

use std::path::Path;

use bytes::Bytes;
use sprawl_core::broker::log::{Checkpoint, WriteBatch};
use sprawl_core::ids::{EntryIndex, PartitionId};
use sprawl_io::storage::rocks::{RocksOptions, RocksStorage};
use sprawl_io::storage::{Batch, Storage};

use crate::corruption::message;
use crate::migration::OldDirectory;

const PARTITION: PartitionId = PartitionId(1);
/// Nested in one memtable, this many range deletions need 10 GB to replay.
const TRIMS: u64 = 10_000;

fn open(path: &Path) -> RocksStorage {
    RocksStorage::open(path, &RocksOptions::default()).expect("the database opens")
}

/// Stores the entry at `index`, and trims the log below `cut`.
async fn store(storage: &RocksStorage, index: u64, cut: u64) {
    let applied = EntryIndex(index);
    let from = EntryIndex(cut);
    let bytes = Bytes::from_static(b"state");
    let store = WriteBatch {
        records: vec![message(PARTITION, index - 1)],
        checkpoint: Some(Checkpoint { applied, from, bytes }),
        cut: Some(from),
        ..WriteBatch::of(PARTITION)
    };
    storage.write(&Batch { stores: vec![store], ..Batch::default() }).await.expect("write");
}

async fn indexes(storage: &RocksStorage) -> Vec<u64> {
    let entries = storage.scan(PARTITION, EntryIndex(0), usize::MAX).await.expect("scan");
    entries.iter().map(|(index, _)| index.0).collect()
}

#[tokio::test]
async fn trims_delete_exactly_the_entries_below_them_across_restarts() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let path = folder.path().join("db");
    let storage = open(&path);
    for index in 1..=TRIMS {
        store(&storage, index, index).await;
    }
    storage.sync().await.expect("sync");
    // Dropping it without closing leaves the frames to be replayed.
    drop(storage);

    let storage = open(&path);
    assert_eq!(indexes(&storage).await, [TRIMS]);
    store(&storage, TRIMS + 1, TRIMS).await;
    store(&storage, 5, 5).await;
    assert_eq!(indexes(&storage).await, [5, TRIMS, TRIMS + 1], "backfill below an earlier trim");
    store(&storage, TRIMS + 2, TRIMS + 1).await;
    assert_eq!(indexes(&storage).await, [TRIMS + 1, TRIMS + 2]);
}

#[tokio::test]
async fn old_wal_full_of_nested_deletions_is_replayed_in_bounded_memtables() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let path = folder.path().join("db");
    let old = OldDirectory::create(folder.path()).await;
    old.put_entry(PARTITION, TRIMS + 1, message(PARTITION, TRIMS).bytes());
    // Release 0.1.0 deleted from index 0 at every trim.
    for index in 1..=TRIMS {
        old.put_entry(PARTITION, index, b"trimmed");
        old.delete(PARTITION, 0, index + 1);
    }
    old.finish();

    let storage = open(&path);
    assert_eq!(indexes(&storage).await, [TRIMS + 1]);
    storage.close().await;
    let info_log = std::fs::read_to_string(path.join("LOG")).expect("read RocksDB's info log");
    let flushes = info_log.matches("table_file_creation").count();
    assert!(flushes >= 10, "the replay wrote only {flushes} tables");
}
