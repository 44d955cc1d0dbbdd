//! Conformance tests that every [`Storage`] implementation must pass.
//!
//! Each test is a function that starts with an empty disk, and panics with the expected result on
//! failure.

mod corruption;
mod log;
mod metadata;

use std::fmt::{Debug, Display};
use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use sprawl_core::broker::log::{Checkpoint, Record, WriteBatch};
use sprawl_core::ids::{ChangeIndex, EntryIndex, Epoch, Offset, PartitionId};
use sprawl_core::time::WallTime;

use crate::storage::{Batch, Disk, ReadRange, Storage};
use corruption::{corrupt_control_record_hides_no_message, corrupt_message_is_never_served};
use log::ModelLog;
use metadata::{
    cell_holds_its_latest_value, entry, metadata_log_is_read_in_order,
    metadata_log_is_truncated_and_purged,
};

/// Number of pages after which a scan is considered endless.
const PAGES_MAX: usize = 10_000;
/// Payload size for the large message test.
const LARGE_BYTES: usize = 20 << 20;

/// Provides the disks that the suite runs on.
///
/// The suite drops every storage opened from a disk before it passes the disk back.
pub trait Harness {
    /// The disk type under test.
    type Disk: Disk;

    /// Creates an empty disk.
    fn fresh(&mut self) -> impl Future<Output = Self::Disk>;

    /// Returns the disk as a new process finds it after a process crash.
    fn restart(&mut self, disk: Self::Disk) -> impl Future<Output = Self::Disk>;

    /// Returns the disk after a power loss, or `None` if the harness cannot simulate one.
    fn lose_power(&mut self, disk: Self::Disk) -> impl Future<Output = Option<Self::Disk>>;

    /// Returns the disk with one bit flipped in a stored entry.
    fn damage(
        &mut self,
        disk: Self::Disk,
        partition: PartitionId,
        index: EntryIndex,
    ) -> impl Future<Output = Self::Disk>;
}

/// Runs all conformance tests.
///
/// # Panics
///
/// Panics if a test fails.
pub async fn check<B: Harness>(harness: &mut B) {
    new_disk_is_empty(harness).await;
    committed_batch_survives_restart(harness).await;
    cancelled_commit_is_atomic(harness).await;
    commits_survive_power_loss(harness).await;
    reads_seek_by_offset_and_skip_control_records(harness).await;
    reads_respect_limits(harness).await;
    log_may_start_at_any_index(harness).await;
    large_message_round_trips(harness).await;
    latest_checkpoint_wins(harness).await;
    metadata_log_is_read_in_order(harness).await;
    metadata_log_is_truncated_and_purged(harness).await;
    cell_holds_its_latest_value(harness).await;
    scans_page_through_one_partition(harness).await;
    partitions_are_isolated(harness).await;
    corrupt_message_is_never_served(harness).await;
    corrupt_control_record_hides_no_message(harness).await;
    clones_share_one_disk(harness).await;
    closed_disk_reopens(harness).await;
    trim_deletes_only_the_prefix(harness).await;
    truncate_and_append_in_one_batch(harness).await;
    snapshot_install_replaces_the_log(harness).await;
    latest_accepted_epoch_wins(harness).await;
    erased_partition_leaves_no_data(harness).await;
    seek_finds_offsets_by_time(harness).await;
}

/// Unwraps `result`, or panics with `context`.
fn ok<R, E: Display>(context: &str, result: Result<R, E>) -> R {
    result.unwrap_or_else(|error| panic!("{context}: {error}"))
}

/// Asserts equality without printing megabytes of data.
fn assert_same<R: PartialEq + Debug>(context: &str, found: &[R], expected: &[R]) {
    let at = found.iter().zip(expected).take_while(|(found, expected)| found == expected).count();
    assert!(
        found == expected,
        "{context}: found {}, expected {}, first difference at position {at}",
        found.len(),
        expected.len(),
    );
}

async fn open<D: Disk>(disk: &D) -> D::Storage {
    ok("open", disk.open().await)
}

async fn commit(storage: &impl Storage, batch: &Batch) {
    ok("commit", storage.commit(batch).await);
}

async fn read(storage: &impl Storage, range: ReadRange) -> Vec<Record> {
    ok("read", storage.read(range).await)
}

/// Scans the log to its end, in pages of about `bytes_max` bytes.
async fn scan(
    storage: &impl Storage,
    partition: PartitionId,
    mut from: EntryIndex,
    bytes_max: usize,
) -> Vec<(EntryIndex, Bytes)> {
    let mut all = Vec::new();
    for _ in 0..PAGES_MAX {
        let page = ok("scan", storage.scan(partition, from, bytes_max).await);
        let Some((last, _)) = page.last() else {
            return all;
        };
        from = last.next();
        all.extend(page);
    }
    panic!("scan of partition {partition} does not terminate");
}

/// Asserts that both reads and scans return all of `log`.
async fn assert_holds(storage: &impl Storage, log: &ModelLog) {
    let range = log.from(0);
    assert_same("messages", &read(storage, range).await, &log.expected(&range));
    let raw = log.raw(EntryIndex(0));
    let found = scan(storage, log.partition, EntryIndex(0), usize::MAX).await;
    assert_same("entries", &found, &raw);
}

fn checkpoint_write(partition: PartitionId, applied: u64, bytes: &str) -> WriteBatch {
    let bytes = Bytes::from(bytes.to_owned());
    let from = EntryIndex(applied + 1);
    let applied = EntryIndex(applied);
    let checkpoint = Some(Checkpoint { applied, from, bytes });
    WriteBatch { checkpoint, ..WriteBatch::of(partition) }
}

async fn new_disk_is_empty<B: Harness>(harness: &mut B) {
    let disk = harness.fresh().await;
    let storage = open(&disk).await;
    let log = ModelLog::new(7);
    commit(&storage, &Batch::default()).await;
    assert!(read(&storage, log.from(0)).await.is_empty(), "empty disk has a message");
    assert!(
        scan(&storage, log.partition, EntryIndex(0), 1).await.is_empty(),
        "empty disk has an entry"
    );
    let partitions = ok("partitions", storage.partitions().await);
    assert!(partitions.is_empty(), "partitions on an empty disk: {partitions:?}");
    let state = ok("checkpoint", storage.checkpoint(log.partition).await);
    assert!(state.is_none(), "empty disk has a checkpoint");
    let changes = ok("changes", storage.changes(ChangeIndex(1), 1).await);
    assert!(changes.is_empty(), "empty disk has metadata entries");
    let usage = ok("usage", storage.usage().await);
    assert!(usage.used <= usage.capacity && usage.capacity > 0, "{usage:?}");
}

async fn committed_batch_survives_restart<B: Harness>(harness: &mut B) {
    let disk = harness.fresh().await;
    let logs: Vec<_> = (1..=3).map(|partition| ModelLog::mixed(partition, 10, 4)).collect();
    let change = (ChangeIndex(1), Bytes::from_static(b"change"));
    let mut batch = Batch { metadata: vec![entry(&change)], ..Batch::default() };
    for log in &logs {
        batch.stores.extend([
            log.part(0, 5),
            checkpoint_write(log.partition, 5, "five"),
            log.part(5, 10),
        ]);
    }
    let storage = open(&disk).await;
    commit(&storage, &batch).await;
    drop(storage);
    let disk = harness.restart(disk).await;
    let storage = open(&disk).await;
    for log in &logs {
        assert_holds(&storage, log).await;
        let state = ok("checkpoint", storage.checkpoint(log.partition).await);
        assert_eq!(state.as_deref(), Some(&b"five"[..]), "partition {}", log.partition);
    }
    assert_same("changes", &ok("changes", storage.changes(ChangeIndex(1), 1).await), &[change]);
}

/// Checks that a commit cancelled midway is atomic, and that earlier batches survive.
async fn cancelled_commit_is_atomic<B: Harness>(harness: &mut B) {
    let disk = harness.fresh().await;
    let log = ModelLog::mixed(1, 40, 7);
    let other = ModelLog::mixed(2, 40, 7);
    let first = Batch { stores: vec![log.part(0, 20)], ..Batch::default() };
    let second = Batch { stores: vec![log.part(20, 40), other.store()], ..Batch::default() };
    let storage = open(&disk).await;
    commit(&storage, &first).await;
    {
        let mut cancelled = pin!(storage.commit(&second));
        if let Poll::Ready(result) =
            cancelled.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        {
            ok("commit", result);
        }
    }
    drop(storage);
    let disk = harness.restart(disk).await;
    let storage = open(&disk).await;
    let found = scan(&storage, log.partition, EntryIndex(1), usize::MAX).await;
    let of_other = scan(&storage, other.partition, EntryIndex(1), usize::MAX).await;
    if of_other.is_empty() {
        assert_same("first batch only", &found, &log.raw(EntryIndex(1))[..20]);
    } else {
        assert_same("second batch, first partition", &found, &log.raw(EntryIndex(1)));
        assert_same("second batch, second partition", &of_other, &other.raw(EntryIndex(1)));
    }
}

async fn commits_survive_power_loss<B: Harness>(harness: &mut B) {
    let mut disk = harness.fresh().await;
    let log = ModelLog::mixed(3, 60, 9);
    for part in 0..3 {
        let storage = open(&disk).await;
        for position in part * 20..(part + 1) * 20 {
            let append = log.part(position, position + 1);
            commit(&storage, &Batch { stores: vec![append], ..Batch::default() }).await;
        }
        drop(storage);
        let Some(powered) = harness.lose_power(disk).await else {
            return;
        };
        disk = powered;
        let storage = open(&disk).await;
        let found = scan(&storage, log.partition, EntryIndex(1), usize::MAX).await;
        assert_same(
            "entries after a power failure",
            &found,
            &log.raw(EntryIndex(1))[..(part + 1) * 20],
        );
    }
}

async fn reads_seek_by_offset_and_skip_control_records<B: Harness>(harness: &mut B) {
    let disk = harness.fresh().await;
    let storage = open(&disk).await;
    for (partition, control_every) in [(1, 1_000), (2, 5), (3, 2), (4, 1)] {
        let log = ModelLog::mixed(partition, 60, control_every);
        commit(&storage, &log.batch()).await;
        for from in 0..=60 {
            for below in [EntryIndex(1), EntryIndex(2), EntryIndex(31), log.end()] {
                let range = ReadRange { below, ..log.from(from) };
                let context = format!("partition {partition} from {from} below {below}");
                assert_same(&context, &read(&storage, range).await, &log.expected(&range));
            }
        }
    }
}

async fn reads_respect_limits<B: Harness>(harness: &mut B) {
    let disk = harness.fresh().await;
    let storage = open(&disk).await;
    let mut log = ModelLog::new(1);
    for size in [100, 1, 0, 3_000, 50, 50, 0, 200] {
        log.message(vec![7; size]);
        log.control_record();
    }
    commit(&storage, &log.batch()).await;
    for from in 0..8 {
        for count_max in [1, 2, 3, usize::MAX] {
            for bytes_max in [0, 1, 100, 250, 500, 4_000, usize::MAX] {
                let range = ReadRange { count_max, bytes_max, ..log.from(from) };
                let context = format!("from {from}, {count_max} messages, {bytes_max} bytes");
                assert_same(&context, &read(&storage, range).await, &log.expected(&range));
            }
        }
    }
}

/// A trimmed prefix is not reported as missing, and indexes of all magnitudes sort correctly.
async fn log_may_start_at_any_index<B: Harness>(harness: &mut B) {
    let disk = harness.fresh().await;
    let storage = open(&disk).await;
    for (partition, index, offset) in [(1, 250, 200), (2, 65_530, 65_000), (3, u64::MAX >> 8, 9)] {
        let mut log = ModelLog::starting(partition, EntryIndex(index), Offset(offset));
        for entry in 0..12 {
            log.message(format!("message {entry}"));
            if entry % 3 == 1 {
                log.control_record();
            }
        }
        commit(&storage, &log.batch()).await;
        assert_holds(&storage, &log).await;
        for from in [0, offset, offset + 5, offset + 11, offset + 12] {
            let range = log.from(from);
            assert_same("trimmed log", &read(&storage, range).await, &log.expected(&range));
        }
    }
}

async fn large_message_round_trips<B: Harness>(harness: &mut B) {
    let disk = harness.fresh().await;
    let storage = open(&disk).await;
    let mut log = ModelLog::new(1);
    log.message("before");
    let pattern: Vec<u8> = (0..251).collect();
    let mut payload = pattern.repeat(LARGE_BYTES.div_ceil(pattern.len()));
    payload.truncate(LARGE_BYTES);
    log.message(payload);
    log.message("after");
    commit(&storage, &log.batch()).await;
    assert_holds(&storage, &log).await;
    for from in 0..3 {
        let range = ReadRange { bytes_max: 1_000, ..log.from(from) };
        assert_same(
            "reads around a large message",
            &read(&storage, range).await,
            &log.expected(&range),
        );
    }
    drop(storage);
    let disk = harness.restart(disk).await;
    assert_holds(&open(&disk).await, &log).await;
}

async fn latest_checkpoint_wins<B: Harness>(harness: &mut B) {
    let disk = harness.fresh().await;
    let storage = open(&disk).await;
    let partition = PartitionId(5);
    let newest = async |storage: &<B::Disk as Disk>::Storage| {
        ok("checkpoint", storage.checkpoint(partition).await)
    };
    let batch = |stores| Batch { stores, ..Batch::default() };
    commit(&storage, &batch(vec![checkpoint_write(partition, 1, "one")])).await;
    assert_eq!(newest(&storage).await.as_deref(), Some(&b"one"[..]));
    let both = vec![
        checkpoint_write(partition, 2, "two, which is longer"),
        checkpoint_write(partition, 3, "3"),
    ];
    commit(&storage, &batch(both)).await;
    assert_eq!(
        newest(&storage).await.as_deref(),
        Some(&b"3"[..]),
        "the last checkpoint in a batch wins"
    );
    let log = ModelLog::mixed(6, 3, 9);
    commit(&storage, &log.batch()).await;
    drop(storage);
    let disk = harness.restart(disk).await;
    let storage = open(&disk).await;
    assert_eq!(newest(&storage).await.as_deref(), Some(&b"3"[..]), "after a restart");
    let none = ok("checkpoint", storage.checkpoint(log.partition).await);
    assert!(none.is_none(), "a partition with only entries has a checkpoint");
    let partitions = ok("partitions", storage.partitions().await);
    assert_eq!(
        partitions,
        [partition, log.partition],
        "one has only a checkpoint, the other only entries"
    );
}

async fn scans_page_through_one_partition<B: Harness>(harness: &mut B) {
    let disk = harness.fresh().await;
    let storage = open(&disk).await;
    let logs: Vec<_> = (1..=3).map(|partition| ModelLog::mixed(partition, 300, 11)).collect();
    for log in &logs {
        commit(&storage, &log.batch()).await;
    }
    let log = &logs[1];
    for bytes_max in [0, 1, 1_000, usize::MAX] {
        for from in [0, 1, 150, 300, 301] {
            let from = EntryIndex(from);
            let found = scan(&storage, log.partition, from, bytes_max).await;
            assert_same("scan", &found, &log.raw(from));
        }
    }
    let page = ok("scan", storage.scan(log.partition, EntryIndex(1), 1_000).await);
    assert!(
        (1..100).contains(&page.len()),
        "a page of about 1000 bytes has {} entries",
        page.len()
    );
}

async fn partitions_are_isolated<B: Harness>(harness: &mut B) {
    let disk = harness.fresh().await;
    let storage = open(&disk).await;
    let ids = (1..=300).chain([511, 512, 65_536, 1 << 40, u64::MAX >> 1]);
    let logs: Vec<_> =
        ids.map(|partition| ModelLog::mixed(partition, partition % 5 + 1, 3)).collect();
    // Interleave the entries of all partitions, as shards do.
    for position in 0..5 {
        let stores = logs.iter().filter(|log| log.records.len() > position);
        let stores = stores.rev().map(|log| log.part(position, position + 1)).collect();
        commit(&storage, &Batch { stores, ..Batch::default() }).await;
    }
    let partitions: Vec<_> = logs.iter().map(|log| log.partition).collect();
    assert_same("partitions", &ok("partitions", storage.partitions().await), &partitions);
    for log in &logs {
        assert_holds(&storage, log).await;
    }
}

async fn clones_share_one_disk<B: Harness>(harness: &mut B) {
    let disk = harness.fresh().await;
    let storage = open(&disk).await;
    let other = storage.clone();
    let log = ModelLog::mixed(1, 20, 6);
    commit(&storage, &log.batch()).await;
    assert_holds(&other, &log).await;
}

async fn closed_disk_reopens<B: Harness>(harness: &mut B) {
    let mut disk = harness.fresh().await;
    let log = ModelLog::mixed(1, 60, 6);
    for part in 0..3 {
        let storage = open(&disk).await;
        let append = log.part(part * 20, (part + 1) * 20);
        commit(&storage, &Batch { stores: vec![append], ..Batch::default() }).await;
        storage.close().await;
        drop(storage);
        disk = harness.restart(disk).await;
    }
    assert_holds(&open(&disk).await, &log).await;
}

async fn trim_deletes_only_the_prefix<B: Harness>(harness: &mut B) {
    let disk = harness.fresh().await;
    let storage = open(&disk).await;
    let log = ModelLog::mixed(7, 40, 3);
    let other = ModelLog::mixed(6, 5, 9);
    commit(&storage, &log.batch()).await;
    commit(&storage, &other.batch()).await;
    let cut = EntryIndex(20);
    let append = WriteBatch { cut: Some(cut), ..checkpoint_write(log.partition, 40, "all") };
    commit(&storage, &Batch { stores: vec![append], ..Batch::default() }).await;
    drop(storage);
    let disk = harness.restart(disk).await;
    let storage = open(&disk).await;
    let found = scan(&storage, log.partition, EntryIndex(0), usize::MAX).await;
    assert_same("entries after the trim", &found, &log.raw(cut));
    let offset = log.records[19].header().offset;
    let range = ReadRange { first: cut, ..log.from(offset.0) };
    assert_same("messages after the trim", &read(&storage, range).await, &log.expected(&range));
    assert_holds(&storage, &other).await;
}

async fn truncate_and_append_in_one_batch<B: Harness>(harness: &mut B) {
    let disk = harness.fresh().await;
    let storage = open(&disk).await;
    let mut log = ModelLog::mixed(7, 40, 3);
    let other = ModelLog::mixed(8, 5, 9);
    commit(&storage, &other.batch()).await;
    commit(&storage, &log.batch()).await;
    log.truncate_after(EntryIndex(20));
    let kept = log.records.len();
    for _ in 0..5 {
        log.message("later epoch");
    }
    let cut = WriteBatch { cut_after: Some(EntryIndex(20)), ..log.part(kept, kept + 2) };
    let stores = vec![cut, log.part(kept + 2, kept + 5)];
    commit(&storage, &Batch { stores, ..Batch::default() }).await;
    drop(storage);
    let disk = harness.restart(disk).await;
    let storage = open(&disk).await;
    assert_holds(&storage, &log).await;
    assert_holds(&storage, &other).await;
}

async fn snapshot_install_replaces_the_log<B: Harness>(harness: &mut B) {
    let mut disk = harness.fresh().await;
    let old = ModelLog::mixed(7, 40, 3);
    let other = ModelLog::mixed(8, 5, 9);
    let mut new = ModelLog::starting(7, EntryIndex(50), Offset(30));
    (0..6).for_each(|_| new.message("retained"));
    let stores = vec![old.store(), other.store()];
    commit(&open(&disk).await, &Batch { stores, ..Batch::default() }).await;
    let snapshot = checkpoint_write(old.partition, 52, "snapshot");
    let cut_after = Some(EntryIndex(0));
    let cut = Some(EntryIndex(50));
    let snapshot = WriteBatch { accepted: Some(Epoch(4)), cut_after, cut, ..snapshot };
    // The snapshot is written alone, and the entries follow in later batches.
    for (stores, holds_entries) in [(vec![snapshot], 0), (vec![new.part(0, 2)], 2), (vec![], 2)] {
        let storage = open(&disk).await;
        commit(&storage, &Batch { stores, ..Batch::default() }).await;
        drop(storage);
        disk = harness.restart(disk).await;
        let storage = open(&disk).await;
        let found = scan(&storage, old.partition, EntryIndex(0), usize::MAX).await;
        assert_same("entries of the new log", &found, &new.raw(EntryIndex(0))[..holds_entries]);
        let stored = ok("checkpoint", storage.checkpoint(old.partition).await);
        assert_eq!(stored.as_deref(), Some(&b"snapshot"[..]));
        assert_eq!(ok("epoch", storage.accepted(old.partition).await), Some(Epoch(4)));
        assert_holds(&storage, &other).await;
    }
}

async fn latest_accepted_epoch_wins<B: Harness>(harness: &mut B) {
    let disk = harness.fresh().await;
    let storage = open(&disk).await;
    let partition = PartitionId(7);
    assert_eq!(ok("epoch", storage.accepted(partition).await), None);
    for epoch in [Some(Epoch(3)), Some(Epoch(5)), None] {
        let store = WriteBatch { accepted: epoch, ..WriteBatch::of(partition) };
        commit(&storage, &Batch { stores: vec![store], ..Batch::default() }).await;
    }
    drop(storage);
    let disk = harness.restart(disk).await;
    let storage = open(&disk).await;
    assert_eq!(ok("epoch", storage.accepted(partition).await), Some(Epoch(5)));
    assert_same("partitions", &ok("partitions", storage.partitions().await), &[partition]);
}

async fn erased_partition_leaves_no_data<B: Harness>(harness: &mut B) {
    let disk = harness.fresh().await;
    let storage = open(&disk).await;
    let log = ModelLog::mixed(7, 40, 3);
    let other = ModelLog::mixed(8, 5, 9);
    commit(&storage, &other.batch()).await;
    let state =
        WriteBatch { accepted: Some(Epoch(2)), ..checkpoint_write(log.partition, 40, "all") };
    let stores = vec![log.store(), state];
    let erased = vec![log.partition];
    commit(&storage, &Batch { stores, erased, ..Batch::default() }).await;
    drop(storage);
    let disk = harness.restart(disk).await;
    let storage = open(&disk).await;
    assert_same("partitions", &ok("partitions", storage.partitions().await), &[other.partition]);
    assert!(
        scan(&storage, log.partition, EntryIndex(0), usize::MAX).await.is_empty(),
        "an erased partition has entries"
    );
    let state = ok("checkpoint", storage.checkpoint(log.partition).await);
    assert_eq!(state, None, "an erased partition has a checkpoint");
    let accepted = ok("epoch", storage.accepted(log.partition).await);
    assert_eq!(accepted, None, "an erased partition has an epoch");
    assert_holds(&storage, &other).await;
}

async fn seek_finds_offsets_by_time<B: Harness>(harness: &mut B) {
    let disk = harness.fresh().await;
    let storage = open(&disk).await;
    let log = ModelLog::mixed(7, 41, 3);
    commit(&storage, &log.batch()).await;
    for (first, below) in [(1, 42), (5, 42), (1, 20)] {
        let bounds = (EntryIndex(first), EntryIndex(below));
        for time in 0..25 {
            let at = WallTime(time);
            let found = storage.seek(log.partition, at, bounds.0, bounds.1).await;
            let mut expected = log.records.iter().map(Record::header).filter(|header| {
                header.index >= bounds.0 && header.index < bounds.1 && header.time >= at
            });
            let expected = expected.next().map(|header| header.offset);
            assert_eq!(ok("seek", found), expected, "time {time} in {bounds:?}");
        }
    }
}
