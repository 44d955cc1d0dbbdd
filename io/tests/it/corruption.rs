//! Tests corrupt data directories. The node must report a one-line error, change nothing, and never
//! accept a truncated log as complete.

use std::fs::{self, OpenOptions};
use std::path::Path;

use sprawl_core::broker::log::{Body, Draft, Envelope, Header, Record, Timing, WriteBatch};
use sprawl_core::ids::{EntryIndex, Epoch, Offset, PartitionId};
use sprawl_core::time::WallTime;
use sprawl_io::data_dir;
use sprawl_io::data_dir::{DataDir, IDENTITY_FILE, IdentityError, Name};
use sprawl_io::storage::rocks::{RocksOptions, RocksStorage};
use sprawl_io::storage::{Batch, Disk, OpenError, ReadError, ReadRange, Storage};
use tempfile::TempDir;

use crate::folder;

const PARTITIONS: u64 = 3;
const COMMITS: u64 = 100;
/// Number of positions in a file that are corrupted, one at a time.
const POSITIONS: usize = 24;

pub(crate) fn message(partition: PartitionId, number: u64) -> Record {
    let id = format!("{partition}-{number}").parse().expect("valid ID");
    let envelope =
        Envelope { id, key: None, sequence: None, content_type: None, headers: Vec::new() };
    // Incompressible, so that file sizes match the data written.
    let noise = (0..32).map(|word| (number * 31 + word).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let payload: Vec<u8> = noise.flat_map(u64::to_le_bytes).collect();
    let body = Body::Message(Draft { envelope, payload: payload.into() });
    let (epoch, time) = (Epoch(1), WallTime(1));
    let (index, offset, is_message) = (EntryIndex(number + 1), Offset(number), true);
    let timing = Timing::default();
    Record::seal(partition, Header { epoch, index, offset, time, is_message, timing }, &body)
}

fn open_dir(path: &Path) -> DataDir {
    DataDir::open(path, RocksOptions::default()).expect("directory is not locked")
}

/// Creates an identity and a database with data, and leaves the database open.
async fn populate(path: &Path) -> RocksStorage {
    let dir = open_dir(path);
    load_identity(&dir).await.expect("create identity");
    let storage = dir.open().await.expect("open database");
    for number in 0..COMMITS {
        let store = |partition| {
            let partition = PartitionId(partition);
            let records = vec![message(partition, number)];
            WriteBatch { records, ..WriteBatch::of(partition) }
        };
        let stores = (1..=PARTITIONS).map(store).collect();
        storage.commit(&Batch { stores, ..Batch::default() }).await.expect("commit");
    }
    storage
}

async fn load_identity(dir: &DataDir) -> Result<data_dir::Identity, IdentityError> {
    data_dir::enter(dir.files(), &Name::Default("node".to_owned()), 7).await
}

fn full_range(partition: u64) -> ReadRange {
    let (partition, from, below) = (PartitionId(partition), Offset(0), EntryIndex(COMMITS + 1));
    let (first, count_max, bytes_max) = (EntryIndex(1), usize::MAX, usize::MAX);
    ReadRange { partition, from, first, below, count_max, bytes_max }
}

/// Asserts that all committed messages are readable.
async fn assert_complete(path: &Path) {
    let storage = open_dir(path).open().await.expect("open database");
    for partition in 1..=PARTITIONS {
        let found = storage.read(full_range(partition)).await.expect("read");
        assert_eq!(found.len() as u64, COMMITS, "partition {partition}");
    }
}

/// Asserts that opening fails with a one-line error and leaves the directory unchanged.
async fn assert_rejected(path: &Path, context: &str) -> OpenError {
    let dir = open_dir(path);
    let before = folder::content(path);
    let error = dir.open().await.err().unwrap_or_else(|| panic!("{context}: open succeeded"));
    assert!(!error.to_string().contains('\n'), "{context}: multi-line error: {error}");
    let after = folder::content(path);
    let changed = after.iter().find(|(path, bytes)| before.get(*path) != Some(bytes));
    assert!(changed.is_none(), "{context}: {:?} was changed", changed.map(|(path, _)| path));
    assert_eq!(after.len(), before.len(), "{context}: a file was deleted");
    error
}

/// Returns a data directory as a killed process leaves it.
async fn crashed_dir() -> TempDir {
    let folder = folder::empty();
    let storage = populate(folder.path()).await;
    let image = folder::snapshot(folder.path());
    drop(storage);
    image
}

#[tokio::test]
async fn commits_survive_a_process_kill() {
    let image = crashed_dir().await;
    assert_complete(image.path()).await;
    assert_complete(image.path()).await;
}

#[tokio::test]
async fn flipped_bit_in_the_wal_is_detected() {
    let image = crashed_dir().await;
    let log = folder::largest(image.path(), "log");
    let length = fs::metadata(&log).expect("file exists").len() as usize;
    for position in 0..POSITIONS {
        let copy = folder::snapshot(image.path());
        let at = length * position / POSITIONS;
        folder::flip(&folder::largest(copy.path(), "log"), at);
        match assert_rejected(copy.path(), &format!("bit flip at {at} of {length}")).await {
            OpenError::Truncated { found, noted } => assert!(found < noted, "{found} {noted}"),
            OpenError::Failed(reason) => assert!(!reason.is_empty(), "the error has a message"),
        }
    }
    assert_complete(image.path()).await;
}

#[tokio::test]
async fn truncated_wal_is_detected() {
    let image = crashed_dir().await;
    let log = folder::largest(image.path(), "log");
    let length = fs::metadata(&log).expect("file exists").len();
    for position in 0..POSITIONS as u64 {
        let copy = folder::snapshot(image.path());
        let file = OpenOptions::new().write(true).open(folder::largest(copy.path(), "log"));
        let keep = length * position / POSITIONS as u64;
        file.and_then(|file| file.set_len(keep)).expect("truncate file");
        let error = assert_rejected(copy.path(), &format!("truncated to {keep} of {length}")).await;
        assert!(matches!(error, OpenError::Truncated { .. }), "{error}");
    }
}

#[tokio::test]
async fn missing_file_is_not_treated_as_an_empty_database() {
    let image = crashed_dir().await;
    let without = |name: &str| {
        let copy = folder::snapshot(image.path());
        let path = copy.path().join(name);
        let removed =
            if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        removed.expect("delete");
        copy
    };
    for name in ["db", "db/CURRENT", "db.synced"] {
        assert_rejected(without(name).path(), name).await;
    }
    let log = folder::largest(image.path(), "log");
    let log = log.strip_prefix(image.path()).expect("path is in the directory").to_owned();
    assert_rejected(without(&log.to_string_lossy()).path(), "the WAL").await;
    let manifests = folder::content(&image.path().join("db")).into_keys();
    let manifest = manifests.map(|path| path.file_name().expect("file name").to_owned());
    let manifest = manifest.map(|name| name.to_string_lossy().into_owned());
    for name in manifest.filter(|name| name.starts_with("MANIFEST")) {
        assert_rejected(without(&format!("db/{name}")).path(), &name).await;
    }

    let copy = without(IDENTITY_FILE);
    let before = folder::content(copy.path());
    let identity = load_identity(&open_dir(copy.path())).await;
    assert!(matches!(identity, Err(IdentityError::Missing)), "{identity:?}");
    let mut after = folder::content(copy.path());
    after.retain(|path, _| before.contains_key(path));
    assert_eq!(after, before, "the directory is unchanged");
}

#[tokio::test]
async fn corrupt_sync_marker_is_detected() {
    let image = crashed_dir().await;
    let length = fs::metadata(image.path().join("db.synced")).expect("file exists").len();
    for at in 0..length as usize {
        let copy = folder::snapshot(image.path());
        folder::flip(&copy.path().join("db.synced"), at);
        assert_rejected(copy.path(), &format!("bit flip at {at} of the sync marker")).await;
    }
}

/// Tables are not fully read at startup. Their blocks are verified on each read.
#[tokio::test]
async fn flipped_bit_in_a_table_is_an_error_and_never_served() {
    let folder = folder::empty();
    let storage = populate(folder.path()).await;
    storage.close().await;
    drop(storage);
    let (mut failures, mut served) = (0, 0);
    for position in 0..POSITIONS {
        let copy = folder::snapshot(folder.path());
        let table = folder::largest(copy.path(), "sst");
        let length = fs::metadata(&table).expect("file exists").len() as usize;
        folder::flip(&table, length * position / POSITIONS);
        let storage = match open_dir(copy.path()).open().await {
            Ok(storage) => storage,
            Err(error) => {
                assert!(!error.to_string().contains('\n'), "multi-line error: {error}");
                failures += 1;
                continue;
            }
        };
        for partition in 1..=PARTITIONS {
            served += read_each_message(&storage, partition, &mut failures).await;
        }
    }
    assert!(failures >= POSITIONS, "only {failures} of {POSITIONS} bit flips were detected");
    assert!(served > 0, "intact messages are still served");
}

/// Reads a partition message by message, and checks each one that is served. Returns their number.
async fn read_each_message(storage: &RocksStorage, partition: u64, failures: &mut usize) -> u64 {
    let mut served = 0;
    for number in 0..COMMITS {
        let range = ReadRange { from: Offset(number), count_max: 1, ..full_range(partition) };
        match storage.read(range).await {
            Ok(found) => {
                let expected = message(PartitionId(partition), number);
                assert_eq!(found, [expected], "partition {partition}, message {number}");
                served += 1;
            }
            Err(ReadError::Unreadable(unreadable)) => {
                // For a corrupt block, the error names the first entry that may be in it.
                assert_eq!(unreadable.partition, PartitionId(partition));
                let index = unreadable.index;
                assert!((1..=number + 1).contains(&index.0), "{unreadable} for {number}");
                assert!(!unreadable.to_string().contains('\n'), "multi-line error");
                *failures += 1;
            }
            Err(ReadError::Failed(reason)) => panic!("the error does not name an entry: {reason}"),
        }
    }
    served
}

/// The files of a new database are created one by one, and the process may crash between any two.
#[tokio::test]
async fn interrupted_first_start_can_be_repeated() {
    let initialized = folder::empty();
    load_identity(&open_dir(initialized.path())).await.expect("create identity");

    let bare = folder::snapshot(initialized.path());
    fs::create_dir(bare.path().join("db")).expect("create directory");

    let without_current = folder::snapshot(initialized.path());
    drop(open_dir(initialized.path()).open().await.expect("open database"));
    fs::create_dir(without_current.path().join("db")).expect("create directory");
    for name in ["db.synced", "db/IDENTITY"] {
        fs::copy(initialized.path().join(name), without_current.path().join(name))
            .expect("copy file");
    }

    let without_families = folder::snapshot(without_current.path());
    let mut opts = rocksdb::Options::default();
    opts.create_if_missing(true);
    drop(rocksdb::DB::open(&opts, without_families.path().join("db")).expect("create database"));

    for folder in [initialized, bare, without_current, without_families] {
        load_identity(&open_dir(folder.path())).await.expect("load identity");
        drop(populate(folder.path()).await);
        assert_complete(folder.path()).await;
    }
}
