//! Tests corrupt data directories. The node must report a one-line error, change nothing, and never
//! accept a truncated log as complete.

use std::fs::{self, OpenOptions};
use std::path::Path;

use sprawl_core::broker::log::{Body, Draft, Envelope, Header, Record, Store, Timing};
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
const PLACES: usize = 24;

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
async fn written(path: &Path) -> RocksStorage {
    let dir = open_dir(path);
    enter(&dir).await.expect("create identity");
    let storage = dir.open().await.expect("open database");
    for number in 0..COMMITS {
        let store = |partition| {
            let partition = PartitionId(partition);
            let records = vec![message(partition, number)];
            Store { records, ..Store::of(partition) }
        };
        let stores = (1..=PARTITIONS).map(store).collect();
        storage.commit(&Batch { stores, ..Batch::default() }).await.expect("commit");
    }
    storage
}

async fn enter(dir: &DataDir) -> Result<data_dir::Identity, IdentityError> {
    data_dir::enter(dir.files(), &Name::Default("node".to_owned()), 7).await
}

fn everything(partition: u64) -> ReadRange {
    let (partition, from, below) = (PartitionId(partition), Offset(0), EntryIndex(COMMITS + 1));
    let (first, count_max, bytes_max) = (EntryIndex(1), usize::MAX, usize::MAX);
    ReadRange { partition, from, first, below, count_max, bytes_max }
}

/// Asserts that all committed messages are readable.
async fn whole(path: &Path) {
    let storage = open_dir(path).open().await.expect("open database");
    for partition in 1..=PARTITIONS {
        let found = storage.read(everything(partition)).await.expect("read");
        assert_eq!(found.len() as u64, COMMITS, "partition {partition}");
    }
}

/// Asserts that opening fails with a one-line error and leaves the directory unchanged.
async fn refused(path: &Path, what: &str) -> OpenError {
    let dir = open_dir(path);
    let before = folder::content(path);
    let error = dir.open().await.err().unwrap_or_else(|| panic!("{what}: open succeeded"));
    assert!(!error.to_string().contains('\n'), "{what}: multi-line error: {error}");
    let after = folder::content(path);
    let changed = after.iter().find(|(path, bytes)| before.get(*path) != Some(bytes));
    assert!(changed.is_none(), "{what}: {:?} was changed", changed.map(|(path, _)| path));
    assert_eq!(after.len(), before.len(), "{what}: a file was deleted");
    error
}

/// Returns a data directory as a killed process leaves it.
async fn killed() -> TempDir {
    let folder = folder::empty();
    let storage = written(folder.path()).await;
    let image = folder::image(folder.path());
    drop(storage);
    image
}

#[tokio::test]
async fn a_killed_process_leaves_everything_that_was_committed() {
    let image = killed().await;
    whole(image.path()).await;
    whole(image.path()).await;
}

#[tokio::test]
async fn a_flipped_bit_anywhere_in_the_log_is_noticed() {
    let image = killed().await;
    let log = folder::largest(image.path(), "log");
    let length = fs::metadata(&log).expect("file exists").len() as usize;
    for place in 0..PLACES {
        let copy = folder::image(image.path());
        let at = length * place / PLACES;
        folder::flip(&folder::largest(copy.path(), "log"), at);
        match refused(copy.path(), &format!("bit flip at {at} of {length}")).await {
            OpenError::Truncated { found, noted } => assert!(found < noted, "{found} {noted}"),
            OpenError::Failed(why) => assert!(!why.is_empty(), "the error has a message"),
        }
    }
    whole(image.path()).await;
}

#[tokio::test]
async fn a_log_that_was_cut_is_noticed() {
    let image = killed().await;
    let log = folder::largest(image.path(), "log");
    let length = fs::metadata(&log).expect("file exists").len();
    for place in 0..PLACES as u64 {
        let copy = folder::image(image.path());
        let file = OpenOptions::new().write(true).open(folder::largest(copy.path(), "log"));
        let keep = length * place / PLACES as u64;
        file.and_then(|file| file.set_len(keep)).expect("truncate file");
        let error = refused(copy.path(), &format!("truncated to {keep} of {length}")).await;
        assert!(matches!(error, OpenError::Truncated { .. }), "{error}");
    }
}

#[tokio::test]
async fn a_lost_file_is_never_an_empty_database() {
    let image = killed().await;
    let lost = |name: &str| {
        let copy = folder::image(image.path());
        let path = copy.path().join(name);
        let gone = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        gone.expect("delete");
        copy
    };
    for name in ["db", "db/CURRENT", "db.synced"] {
        refused(lost(name).path(), name).await;
    }
    let log = folder::largest(image.path(), "log");
    let log = log.strip_prefix(image.path()).expect("path is in the directory").to_owned();
    refused(lost(&log.to_string_lossy()).path(), "the WAL").await;
    let manifests = folder::content(&image.path().join("db")).into_keys();
    let manifest = manifests.map(|path| path.file_name().expect("file name").to_owned());
    let manifest = manifest.map(|name| name.to_string_lossy().into_owned());
    for name in manifest.filter(|name| name.starts_with("MANIFEST")) {
        refused(lost(&format!("db/{name}")).path(), &name).await;
    }

    let copy = lost(IDENTITY_FILE);
    let before = folder::content(copy.path());
    let entered = enter(&open_dir(copy.path())).await;
    assert!(matches!(entered, Err(IdentityError::Missing)), "{entered:?}");
    let mut after = folder::content(copy.path());
    after.retain(|path, _| before.contains_key(path));
    assert_eq!(after, before, "the directory is unchanged");
}

#[tokio::test]
async fn a_damaged_note_of_the_last_sync_is_noticed() {
    let image = killed().await;
    let length = fs::metadata(image.path().join("db.synced")).expect("file exists").len();
    for at in 0..length as usize {
        let copy = folder::image(image.path());
        folder::flip(&copy.path().join("db.synced"), at);
        refused(copy.path(), &format!("bit flip at {at} of the sync marker")).await;
    }
}

/// Tables are not fully read at startup. Their blocks are verified on each read.
#[tokio::test]
async fn a_flipped_bit_in_a_table_is_an_error_and_no_byte_of_it_is_served() {
    let folder = folder::empty();
    let storage = written(folder.path()).await;
    storage.close().await;
    drop(storage);
    let (mut refusals, mut served) = (0, 0);
    for place in 0..PLACES {
        let copy = folder::image(folder.path());
        let table = folder::largest(copy.path(), "sst");
        let length = fs::metadata(&table).expect("file exists").len() as usize;
        folder::flip(&table, length * place / PLACES);
        let storage = match open_dir(copy.path()).open().await {
            Ok(storage) => storage,
            Err(error) => {
                assert!(!error.to_string().contains('\n'), "multi-line error: {error}");
                refusals += 1;
                continue;
            }
        };
        for partition in 1..=PARTITIONS {
            served += read_beside_damage(&storage, partition, &mut refusals).await;
        }
    }
    assert!(refusals >= PLACES, "only {refusals} of {PLACES} bit flips were detected");
    assert!(served > 0, "intact messages are still served");
}

/// Reads a partition message by message, and checks each one that is served. Returns their number.
async fn read_beside_damage(storage: &RocksStorage, partition: u64, refusals: &mut usize) -> u64 {
    let mut served = 0;
    for number in 0..COMMITS {
        let range = ReadRange { from: Offset(number), count_max: 1, ..everything(partition) };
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
                *refusals += 1;
            }
            Err(ReadError::Failed(why)) => panic!("the error does not name an entry: {why}"),
        }
    }
    served
}

/// The files of a new database are created one by one, and the process may crash between any two.
#[tokio::test]
async fn a_first_start_that_was_cut_short_starts_again() {
    let begun = folder::empty();
    enter(&open_dir(begun.path())).await.expect("create identity");

    let bare = folder::image(begun.path());
    fs::create_dir(bare.path().join("db")).expect("create directory");

    let without_current = folder::image(begun.path());
    drop(open_dir(begun.path()).open().await.expect("open database"));
    fs::create_dir(without_current.path().join("db")).expect("create directory");
    for name in ["db.synced", "db/IDENTITY"] {
        fs::copy(begun.path().join(name), without_current.path().join(name)).expect("copy file");
    }

    let without_families = folder::image(without_current.path());
    let mut opts = rocksdb::Options::default();
    opts.create_if_missing(true);
    drop(rocksdb::DB::open(&opts, without_families.path().join("db")).expect("create database"));

    for folder in [begun, bare, without_current, without_families] {
        enter(&open_dir(folder.path())).await.expect("load identity");
        drop(written(folder.path()).await);
        whole(folder.path()).await;
    }
}
