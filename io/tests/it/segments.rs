//! Tests the segment files on a real file system: retention, cleaning and torn writes.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use sprawl_core::broker::log::WriteBatch;
use sprawl_core::ids::EntryIndex;
use sprawl_io::storage::rocks::RocksStorage;
use sprawl_io::storage::{ReadError, Reclaim, Storage};

use crate::entries::{
    FILE_BYTES, TestLog, batch, commit, erase, eventually, open_with_small_files, reclaim,
};
use crate::folder::{self, SEGMENTS};

/// A partition whose entries are never deleted.
const SLOW: TestLog = TestLog::new(1, 256);
/// A partition of which the concurrent test keeps only the last `FAST_KEPT` entries.
const FAST: TestLog = TestLog::new(2, 8 << 10);
const FAST_KEPT: u64 = 50;
/// The number of batches that the concurrent test writes.
const BATCHES: u64 = 1_200;

/// The total size of the log files and the packed files.
fn segment_bytes(data: &Path) -> u64 {
    folder::bytes(&data.join(SEGMENTS), "log") + folder::bytes(&data.join(SEGMENTS), "packed")
}

fn cleaned_bytes(storage: &RocksStorage) -> u64 {
    storage.stats().expect("the database is open").cleaned_bytes
}

#[tokio::test]
async fn retention_deletes_whole_files_without_copying() {
    // A file is full after 32 of these entries.
    let data = folder::empty();
    let log = TestLog::new(1, 32 << 10);
    let storage = open_with_small_files(data.path()).await;
    for index in 1..=250 {
        commit(&storage, [log.append([index])]).await;
    }
    let files = || folder::files(&data.path().join(SEGMENTS), "log");
    let before = files();
    assert_eq!(before.len(), 8, "{before:?}");

    commit(&storage, [log.trim(140)]).await;
    eventually("the first four files are deleted", async || files() == before[4..]).await;
    assert_eq!(cleaned_bytes(&storage), 0);
    log.assert_holds(&storage, 140..=250).await;
    drop(storage);
    log.assert_holds(&open_with_small_files(data.path()).await, 140..=250).await;
    assert_eq!(files(), before[4..]);
}

#[tokio::test]
async fn slow_partition_among_thousands_does_not_pin_the_disk() {
    let data = folder::empty();
    let storage = open_with_small_files(data.path()).await;
    let others: Vec<TestLog> = (2..2_002).map(|number| TestLog::new(number, 1 << 10)).collect();
    let mut last = 0;
    for index in 1..=4 {
        for some in others.chunks(100) {
            last += 1;
            let appends = some.iter().map(|log| log.append([index]));
            commit(&storage, appends.chain([SLOW.append([last])])).await;
        }
    }
    commit(&storage, others.iter().map(|log| log.trim(5))).await;
    assert!(segment_bytes(data.path()) > 8 * FILE_BYTES, "every file holds a live entry");
    assert!(storage.holds_deleted());

    // A background pass cleans only the files that the previous one found mostly unused.
    reclaim(&storage, Reclaim::Much).await;
    reclaim(&storage, Reclaim::Much).await;
    let left = segment_bytes(data.path());
    let copied = cleaned_bytes(&storage);
    assert!(left < FILE_BYTES / 2, "{left} bytes are left");
    assert!((1..FILE_BYTES / 16).contains(&copied), "{copied} bytes were copied");
    assert!(!storage.holds_deleted());
    SLOW.assert_holds(&storage, 1..=last).await;
    drop(storage);

    let storage = open_with_small_files(data.path()).await;
    SLOW.assert_holds(&storage, 1..=last).await;
    for log in others.iter().step_by(100) {
        log.assert_holds(&storage, []).await;
    }
    assert_eq!(storage.partitions().await.expect("list partitions").len(), others.len() + 1);
    assert!(segment_bytes(data.path()) <= left);
}

#[tokio::test]
async fn scattered_entries_are_packed_and_large_ones_stay() {
    let data = folder::empty();
    let storage = open_with_small_files(data.path()).await;
    let large = TestLog::new(1, 64 << 10);
    let small: Vec<TestLog> = (2..102).map(|number| TestLog::new(number, 256)).collect();
    for index in 1..=16 {
        commit(&storage, small.iter().chain([&large]).map(|log| log.append([index]))).await;
    }
    assert!(storage.holds_deleted(), "the first file is complete");
    reclaim(&storage, Reclaim::Much).await;
    assert!(!storage.holds_deleted());
    drop(storage);

    let packed = folder::files(&data.path().join(SEGMENTS), "packed");
    let packed = fs::read(&packed[0]).expect("read file");
    let position = |log: TestLog, index| {
        let entry = log.entry(index);
        packed.windows(entry.len()).position(|bytes| *bytes == entry.bytes()[..])
    };
    let first = position(small[50], 1).expect("the first entry is packed");
    let tenth = position(small[50], 10).expect("the tenth entry is packed");
    assert!(tenth - first < 4_096, "ten entries span {} bytes", tenth - first);
    assert_eq!(position(large, 1), None);

    let storage = open_with_small_files(data.path()).await;
    for log in small.iter().chain([&large]) {
        log.assert_holds(&storage, 1..=16).await;
    }
}

#[tokio::test]
async fn torn_end_after_the_sync_marker_is_dropped() {
    let image = folder::empty();
    let storage = open_with_small_files(image.path()).await;
    commit(&storage, [SLOW.append(1..=10)]).await;
    for index in 11..=13 {
        let unsynced = batch([SLOW.append([index]), FAST.append([index])]);
        storage.write(&unsynced).await.expect("write");
    }
    drop(storage);

    // Each function gets the position of entry 12, which follows its length and its frame's head.
    let tears: [fn(&mut Vec<u8>, usize); 5] = [
        |file, at| file.truncate(at - 10),
        |file, at| file.truncate(at + 4_096),
        |file, at| file[at - 10] ^= 1,
        |file, at| file[at + 4_096] ^= 1,
        |file, at| file[at + 100..].fill(0),
    ];
    for tear in tears {
        let data = folder::snapshot(image.path());
        let found = folder::find(&data.path().join(SEGMENTS), SLOW.entry(12).bytes());
        let (path, at) = found.expect("the entry is stored");
        let mut file = fs::read(&path).expect("read file");
        tear(&mut file, at);
        fs::write(&path, file).expect("write file");

        let storage = open_with_small_files(data.path()).await;
        SLOW.assert_holds(&storage, 1..=11).await;
        FAST.assert_holds(&storage, [11]).await;
        // This frame ends where the dropped one of entry 13 began, which must not return.
        commit(&storage, [SLOW.append([12]), FAST.append([12])]).await;
        drop(storage);
        let storage = open_with_small_files(data.path()).await;
        SLOW.assert_holds(&storage, 1..=12).await;
        FAST.assert_holds(&storage, 11..=12).await;
    }
}

#[tokio::test]
async fn full_reclaim_leaves_no_deleted_payload_in_any_file() {
    let data = folder::empty();
    let [trimmed, truncated, erased] = [2, 3, 4].map(|number| TestLog::new(number, 64));
    let is_stored = |log: TestLog, index| folder::find(data.path(), &log.payload(index)).is_some();
    // Each deletion is too small a share of its file for any other scope. The first round deletes
    // from a log file, and the second from a packed file.
    for round in 1..=2 {
        let storage = open_with_small_files(data.path()).await;
        if round == 1 {
            commit(&storage, [SLOW, trimmed, truncated].map(|log| log.append(1..=100))).await;
        }
        commit(&storage, [erased.append([round])]).await;
        let first = round + 1;
        let last = 100 - round;
        let canaries = [(trimmed, round), (truncated, last + 1), (erased, round)];
        drop(storage);
        assert!(canaries.iter().all(|(log, index)| is_stored(*log, *index)));

        let storage = open_with_small_files(data.path()).await;
        let cut_after = Some(EntryIndex(last));
        let truncate = WriteBatch { cut_after, ..WriteBatch::of(truncated.partition) };
        commit(&storage, [trimmed.trim(first), truncate]).await;
        erase(&storage, erased).await;
        reclaim(&storage, Reclaim::All).await;
        SLOW.assert_holds(&storage, 1..=100).await;
        trimmed.assert_holds(&storage, first..=100).await;
        truncated.assert_holds(&storage, 1..=last).await;
        drop(storage);
        for (log, index) in canaries {
            assert!(!is_stored(log, index), "entry {index} of {log:?} is still on the disk");
        }
    }
}

/// The state that the threads of the concurrent test share.
struct Workload {
    storage: RocksStorage,
    /// The index of the last written entry of both partitions.
    written: AtomicU64,
    /// The number of completed passes of the cleaner.
    passes: AtomicU64,
}

impl Workload {
    /// Writes all batches, and waits regularly so that the cleaner overlaps with them.
    async fn write(&self) {
        for index in 1..=BATCHES {
            let trim = (index > FAST_KEPT).then(|| FAST.trim(index + 1 - FAST_KEPT));
            let stores = [SLOW.append([index]), FAST.append([index])].into_iter().chain(trim);
            self.storage.write(&batch(stores)).await.expect("write");
            self.written.store(index, Ordering::SeqCst);
            let has_kept_up = async || self.passes.load(Ordering::SeqCst) >= index / 50;
            eventually("a pass of the cleaner", has_kept_up).await;
        }
    }

    async fn clean(&self) {
        let pass = self.passes.load(Ordering::SeqCst) as usize;
        // Waiting for the writer spreads the passes over its batches.
        if self.written.load(Ordering::SeqCst) + 25 >= 50 * (pass as u64 + 1) {
            let scopes = [Reclaim::Much, Reclaim::Deleted, Reclaim::All];
            reclaim(&self.storage, scopes[pass % scopes.len()]).await;
            self.passes.fetch_add(1, Ordering::SeqCst);
        }
    }

    async fn read(&self) {
        let last = self.written.load(Ordering::SeqCst);
        if last == 0 {
            return;
        }
        let slow = self.storage.read(SLOW.range(1, last)).await.expect("read");
        assert!(slow.into_iter().eq((1..=last).map(|index| SLOW.entry(index))), "up to {last}");
        let fast = self.storage.read(FAST.range(last, last)).await;
        // The batch after the last written one may already have taken effect.
        let may_be_trimmed = self.written.load(Ordering::SeqCst) + 1 >= last + FAST_KEPT;
        match fast {
            Ok(found) if found.is_empty() => assert!(may_be_trimmed, "entry {last} is missing"),
            Ok(found) => assert!(found == [FAST.entry(last)], "entry {last} differs"),
            Err(ReadError::Unreadable(failure, _)) => assert!(may_be_trimmed, "{failure}"),
            Err(ReadError::Failed(reason)) => panic!("{reason}"),
        }
    }
}

#[test]
fn concurrent_writes_trims_reads_and_cleaning_lose_nothing() {
    let data = folder::empty();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let storage = runtime.block_on(open_with_small_files(data.path()));
    let workload = Workload { storage, written: AtomicU64::new(0), passes: AtomicU64::new(0) };
    let is_done = AtomicBool::new(false);
    let repeat = |step: &dyn Fn()| {
        while !is_done.load(Ordering::SeqCst) {
            step();
            std::thread::park_timeout(Duration::from_millis(1));
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| repeat(&|| runtime.block_on(workload.storage.sync()).expect("sync")));
        scope.spawn(|| repeat(&|| runtime.block_on(workload.clean())));
        scope.spawn(|| repeat(&|| runtime.block_on(workload.read())));
        let written = scope.spawn(|| runtime.block_on(workload.write())).join();
        is_done.store(true, Ordering::SeqCst);
        written.expect("the writer succeeds");
    });
    runtime.block_on(async {
        let mut storage = workload.storage;
        assert!(cleaned_bytes(&storage) > 0, "the cleaner copied nothing");
        storage.sync().await.expect("sync");
        for _ in 0..2 {
            SLOW.assert_holds(&storage, 1..=BATCHES).await;
            FAST.assert_holds(&storage, BATCHES + 1 - FAST_KEPT..=BATCHES).await;
            drop(storage);
            storage = open_with_small_files(data.path()).await;
        }
    });
}
