//! Tests corrupt data directories. The node must report a one-line error, change nothing, and never
//! accept a truncated log as complete.

use std::fs;
use std::ops::Range;
use std::path::Path;

use bytes::Buf as _;
use sprawl_core::broker::log::{Body, Header, Message, Record, Timing, WriteBatch};
use sprawl_core::ids::{EntryIndex, Epoch, Offset, PartitionId};
use sprawl_core::time::WallTime;
use sprawl_io::data_dir;
use sprawl_io::data_dir::{DataDir, IDENTITY_FILE, IdentityError, Name};
use sprawl_io::storage::rocks::{RocksOptions, RocksStorage};
use sprawl_io::storage::segments::encode_marker;
use sprawl_io::storage::{Disk, OpenError, ReadError, ReadRange, Reclaim, Storage};
use tempfile::TempDir;

use crate::entries::{TestLog, commit, erase, open_with_small_files, reclaim};
use crate::folder::{self, DATABASE, SEGMENTS};

const PARTITIONS: u64 = 3;
const COMMITS: u64 = 100;
/// The number of commits that the last flush of the index covers. Recovery replays the others.
const FLUSHED: usize = 50;
/// The log file that holds all commits.
const LOG_FILE: &str = "db/segments/000000000001.log";
/// Number of positions in a file that are corrupted, one at a time.
const POSITIONS: usize = 24;

pub(crate) fn message(partition: PartitionId, number: u64) -> Record {
    let id = format!("{partition}-{number}").parse().expect("valid ID");
    // Incompressible, so that file sizes match the data written.
    let noise = (0..32).map(|word| (number * 31 + word).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let payload: Vec<u8> = noise.flat_map(u64::to_le_bytes).collect();
    let body = Body::Message(Message::published(id, payload));
    let index = EntryIndex(number + 1);
    let offset = Offset(number);
    let timing = Timing::default();
    Record::seal(
        partition,
        Header { epoch: Epoch(1), index, offset, time: WallTime(1), is_message: true, timing },
        &body,
    )
}

pub(crate) fn open_dir(path: &Path) -> DataDir {
    DataDir::open(path, RocksOptions::default()).expect("directory is not locked")
}

/// Creates an identity and a database with data, and leaves the database open.
async fn populate(path: &Path) -> RocksStorage {
    let dir = open_dir(path);
    load_identity(&dir).await.expect("create identity");
    let storage = dir.open().await.expect("open database");
    for number in 0..COMMITS {
        commit(&storage, (1..=PARTITIONS).map(|partition| append(partition, number))).await;
        // With nothing to clean, this only flushes the index to RocksDB's write-ahead log.
        if number < FLUSHED as u64 && number % 10 == 9 {
            reclaim(&storage, Reclaim::Deleted).await;
        }
    }
    storage
}

fn append(partition: u64, number: u64) -> WriteBatch {
    let partition = PartitionId(partition);
    WriteBatch { records: vec![message(partition, number)], ..WriteBatch::of(partition) }
}

/// The positions of a frame's parts in its log file.
struct Frame {
    /// The header and the operations.
    head: Range<usize>,
    entries: Range<usize>,
}

fn frames(data: &Path) -> Vec<Frame> {
    let file = fs::read(data.join(LOG_FILE)).expect("read file");
    let mut frames = Vec::new();
    let mut start = 0;
    while start < file.len() {
        let mut lengths = &file[start + 8..];
        let middle = start + 32 + lengths.get_u64_le() as usize;
        let end = middle + lengths.get_u64_le() as usize;
        frames.push(Frame { head: start..middle, entries: middle..end });
        start = end;
    }
    assert_eq!(frames.len() as u64, COMMITS, "each commit is one frame");
    frames
}

pub(crate) async fn load_identity(dir: &DataDir) -> Result<data_dir::Identity, IdentityError> {
    data_dir::enter(dir.files(), &Name::Default("node".to_owned()), 7).await
}

fn full_range(partition: u64) -> ReadRange {
    let partition = PartitionId(partition);
    let below = EntryIndex(COMMITS + 1);
    ReadRange {
        partition,
        from: Offset(0),
        first: EntryIndex(1),
        below,
        count_max: usize::MAX,
        bytes_max: usize::MAX,
    }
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
pub(crate) async fn assert_rejected(path: &Path, context: &str) -> OpenError {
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
async fn flipped_bit_in_the_head_of_a_replayed_frame_is_detected() {
    let image = crashed_dir().await;
    let frames = frames(image.path());
    // Each frame has a different byte flipped, and the last frame is among them.
    let replayed = &frames[FLUSHED..];
    for (number, Frame { head, .. }) in replayed.iter().enumerate() {
        let copy = folder::snapshot(image.path());
        let at = head.start + head.len() * number / replayed.len();
        folder::flip(&copy.path().join(LOG_FILE), at);
        let error = assert_rejected(copy.path(), &format!("bit flip at {at} in {head:?}")).await;
        let expected = ((FLUSHED + number) as u64, COMMITS);
        let is_exact =
            matches!(error, OpenError::Truncated { found, noted } if (found, noted) == expected);
        assert!(is_exact, "{error}");
    }
}

#[tokio::test]
async fn heads_of_frames_are_not_needed_once_the_index_is_flushed() {
    let image = crashed_dir().await;
    for frame in &frames(image.path())[..FLUSHED] {
        folder::flip(&image.path().join(LOG_FILE), frame.head.start + 8);
    }
    assert_complete(image.path()).await;
}

#[tokio::test]
async fn flipped_bit_in_a_synced_entry_makes_only_that_entry_unreadable() {
    let image = crashed_dir().await;
    let frames = frames(image.path());
    for position in 0..POSITIONS {
        let copy = folder::snapshot(image.path());
        // The first position is the length of an entry in the last frame.
        let entries = &frames[frames.len() - 1 - frames.len() * position / POSITIONS].entries;
        let at = entries.start + entries.len() * position / POSITIONS;
        folder::flip(&copy.path().join(LOG_FILE), at);
        let storage = open_dir(copy.path()).open().await.expect("open database");
        let mut failures = 0;
        let mut served = 0;
        for partition in 1..=PARTITIONS {
            served += read_each_message(&storage, partition, COMMITS, &mut failures).await;
        }
        assert_eq!((failures, served), (1, PARTITIONS * COMMITS - 1), "bit flip at {at}");
    }
}

#[tokio::test]
async fn truncated_log_file_is_detected() {
    let crashed = crashed_dir().await;
    let closed = folder::empty();
    populate(closed.path()).await.close().await;
    for image in [crashed, closed] {
        let frames = frames(image.path());
        let Frame { head, entries } = frames.last().expect("a frame");
        let lengths = (0..POSITIONS).map(|position| entries.end * position / POSITIONS);
        for keep in lengths.chain([head.start, entries.end - 1]) {
            let copy = folder::snapshot(image.path());
            folder::truncate(&copy.path().join(LOG_FILE), keep as u64);
            let error = assert_rejected(copy.path(), &format!("truncated to {keep}")).await;
            assert!(error.to_string().contains("is corrupt"), "{error}");
        }
    }
}

/// Recovery does not read the files that the index covers completely.
#[tokio::test]
async fn lost_part_of_a_complete_file_never_shortens_a_log() {
    let image = folder::empty();
    let packed = TestLog::new(1, 1 << 10);
    let log = TestLog::new(2, 1 << 15);
    let storage = open_with_small_files(image.path()).await;
    commit(&storage, [packed.append(1..=40), log.append([1])]).await;
    erase(&storage, log).await;
    reclaim(&storage, Reclaim::All).await;
    for index in 1..=40 {
        commit(&storage, [log.append([index])]).await;
    }
    storage.close().await;
    for (extension, log) in [("packed", packed), ("log", log)] {
        let copy = folder::snapshot(image.path());
        let file = folder::largest(&copy.path().join(SEGMENTS), extension);
        folder::truncate(&file, 100);
        if let Ok(storage) = open_dir(copy.path()).open().await {
            let read = storage.read(log.range(1, 40)).await.map(|found| found.len());
            assert!(matches!(read, Err(ReadError::Unreadable(..))), "{file:?}: {read:?}");
            let scanned = storage.scan(log.partition, EntryIndex(1), usize::MAX).await;
            assert!(matches!(scanned, Err(ReadError::Unreadable(..))), "a scan of {file:?}");
        }
        fs::remove_file(&file).expect("delete");
        let error = assert_rejected(copy.path(), &format!("without {file:?}")).await;
        assert!(error.to_string().contains("is missing"), "{error}");
    }
}

#[tokio::test]
async fn flipped_bit_in_the_wal_of_the_index_is_detected() {
    let image = crashed_dir().await;
    let log = folder::largest(&image.path().join(DATABASE), "log");
    let length = fs::metadata(&log).expect("file exists").len() as usize;
    for position in 0..POSITIONS {
        let copy = folder::snapshot(image.path());
        let at = length * position / POSITIONS;
        folder::flip(&folder::largest(&copy.path().join(DATABASE), "log"), at);
        match assert_rejected(copy.path(), &format!("bit flip at {at} of {length}")).await {
            OpenError::Truncated { found, noted } => assert!(found < noted, "{found} {noted}"),
            OpenError::Failed(reason) => assert!(!reason.is_empty(), "the error has a message"),
        }
    }
    assert_complete(image.path()).await;
}

#[tokio::test]
async fn truncated_wal_of_the_index_is_detected() {
    let image = crashed_dir().await;
    let log = folder::largest(&image.path().join(DATABASE), "log");
    let length = fs::metadata(&log).expect("file exists").len();
    for position in 0..POSITIONS as u64 {
        let copy = folder::snapshot(image.path());
        let keep = length * position / POSITIONS as u64;
        folder::truncate(&folder::largest(&copy.path().join(DATABASE), "log"), keep);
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
    for name in [DATABASE, "db/CURRENT", "db.synced", SEGMENTS, "db/segments/synced", LOG_FILE] {
        assert_rejected(without(name).path(), name).await;
    }
    let log = folder::largest(&image.path().join(DATABASE), "log");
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
    for name in ["db.synced", "db/segments/synced"] {
        let length = fs::metadata(image.path().join(name)).expect("file exists").len();
        for at in 0..length {
            let copy = folder::snapshot(image.path());
            folder::flip(&copy.path().join(name), at as usize);
            assert_rejected(copy.path(), &format!("bit flip at {at} of {name}")).await;
            folder::truncate(&copy.path().join(name), at);
            assert_rejected(copy.path(), &format!("{name} truncated to {at}")).await;
        }
    }
}

/// Tables are not fully read at startup. Their blocks are verified on each read.
#[tokio::test]
async fn flipped_bit_in_a_table_of_the_index_is_an_error_and_never_served() {
    // The rows of this many partitions fill several blocks.
    let folder = folder::empty();
    let partitions = 1..=3_000;
    let storage = open_dir(folder.path()).open().await.expect("open database");
    commit(&storage, partitions.clone().map(|partition| append(partition, 0))).await;
    storage.close().await;
    drop(storage);
    let mut failures = 0;
    let mut served = 0;
    for position in 0..POSITIONS {
        let copy = folder::snapshot(folder.path());
        let table = folder::largest(&copy.path().join(DATABASE), "sst");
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
        for partition in partitions.clone().step_by(20) {
            served += read_each_message(&storage, partition, 1, &mut failures).await;
        }
    }
    assert!(failures >= POSITIONS, "only {failures} of {POSITIONS} bit flips were detected");
    assert!(served > 0, "intact messages are still served");
}

/// Reads a partition message by message, and checks each one that is served. Returns their number.
async fn read_each_message(
    storage: &RocksStorage,
    partition: u64,
    count: u64,
    failures: &mut usize,
) -> u64 {
    let mut served = 0;
    for number in 0..count {
        let from = Offset(number);
        let below = EntryIndex(count + 1);
        let range = ReadRange { from, below, count_max: 1, ..full_range(partition) };
        match storage.read(range).await {
            Ok(found) => {
                let expected = message(PartitionId(partition), number);
                assert_eq!(found, [expected], "partition {partition}, message {number}");
                served += 1;
            }
            Err(ReadError::Unreadable(unreadable, _)) => {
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
    let name = "db/IDENTITY";
    fs::copy(initialized.path().join(name), without_current.path().join(name)).expect("copy file");
    fs::write(without_current.path().join("db.synced"), encode_marker(0)).expect("write file");

    let without_families = folder::snapshot(without_current.path());
    let mut opts = rocksdb::Options::default();
    opts.create_if_missing(true);
    drop(rocksdb::DB::open(&opts, without_families.path().join("db")).expect("create database"));

    let without_segments = folder::snapshot(without_families.path());
    opts.create_missing_column_families(true);
    let path = without_segments.path().join("db");
    let families = ["index", "state", "metadata"];
    drop(rocksdb::DB::open_cf(&opts, path, families).expect("create column families"));

    let empty_marker = folder::snapshot(without_segments.path());
    fs::create_dir(empty_marker.path().join(SEGMENTS)).expect("create directory");
    fs::write(empty_marker.path().join("db/segments/synced"), b"").expect("write file");

    let unmarked_index = folder::snapshot(initialized.path());
    fs::write(unmarked_index.path().join("db.synced"), encode_marker(0)).expect("write file");

    let database = [bare, without_current, without_families];
    let segments = [without_segments, empty_marker, unmarked_index, initialized];
    for folder in database.into_iter().chain(segments) {
        load_identity(&open_dir(folder.path())).await.expect("load identity");
        drop(populate(folder.path()).await);
        assert_complete(folder.path()).await;
    }
}
