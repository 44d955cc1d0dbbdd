//! Tests a full disk: no partial writes, reads still work, and writes resume once space is free.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use bytes::Bytes;
use sprawl_core::broker::log::{
    Body, Checkpoint, Draft, Envelope, Header, Record, Timing, WriteBatch,
};
use sprawl_core::ids::{ChangeIndex, EntryIndex, Epoch, Offset, PartitionId};
use sprawl_core::time::WallTime;
use sprawl_io::data_dir::DataDir;
use sprawl_io::storage::rocks::{RocksOptions, RocksStorage};
use sprawl_io::storage::{Batch, CommitError, Disk, MetadataWrite, Reclaim, Storage};
use tempfile::TempDir;

use crate::folder;

const DISK_BYTES: usize = 64 << 20;
const BALLAST_BYTES: usize = 16 << 20;
const CHANGE_BYTES: usize = 64 << 10;

/// A small tmpfs, unmounted on drop.
struct SmallDisk {
    folder: TempDir,
}

impl SmallDisk {
    /// Returns `None` if this process may not mount file systems.
    fn mount() -> Option<Self> {
        let folder = folder::empty();
        let options = format!("size={DISK_BYTES}");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &options, "tmpfs"]).arg(folder.path());
        mount.output().is_ok_and(|done| done.status.success()).then_some(Self { folder })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let unmounted = Command::new("umount").arg("-l").arg(self.folder.path()).status();
        assert!(unmounted.is_ok_and(|status| status.success()), "failed to unmount the tmpfs");
    }
}

/// Returns a metadata entry with incompressible content that differs for each number.
fn change(number: u64) -> (ChangeIndex, Bytes) {
    let mut state = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let words = (0..CHANGE_BYTES / 8).flat_map(|_| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    });
    (ChangeIndex(number), words.collect())
}

fn batch(number: u64) -> Batch {
    let (index, bytes) = change(number);
    Batch { metadata: vec![MetadataWrite::Entry(index, bytes)], ..Batch::default() }
}

async fn open(path: &Path) -> RocksStorage {
    let dir = DataDir::open(path, RocksOptions::default()).expect("directory is not locked");
    dir.open().await.expect("open database")
}

/// Commits batches from `next` on until the disk is full. Returns the number of the rejected batch.
async fn fill(storage: &RocksStorage, mut next: u64) -> u64 {
    for _ in 0..2 * DISK_BYTES / CHANGE_BYTES {
        match storage.commit(&batch(next)).await {
            Ok(()) => next += 1,
            Err(CommitError::NoSpace) => return next,
            Err(CommitError::Failed(reason)) => {
                panic!("a full disk was reported as failed: {reason}")
            }
        }
    }
    panic!("the disk accepted more than its size");
}

/// Asserts that the metadata log holds exactly the entries below `end`.
async fn assert_holds(storage: &RocksStorage, end: u64) {
    let found = storage.changes(ChangeIndex(1), usize::MAX).await.expect("read");
    assert_eq!(found.len() as u64, end - 1);
    assert!(found.into_iter().zip(1..).all(|(found, number)| found == change(number)));
}

#[tokio::test]
async fn full_disk_rejects_whole_batches_until_space_is_freed() {
    let Some(disk) = SmallDisk::mount() else {
        println!("SKIPPED: this process may not mount a file system");
        return;
    };
    let (data, ballast) = (disk.path("data"), disk.path("ballast"));
    fs::write(&ballast, vec![7; BALLAST_BYTES]).expect("write ballast");
    let storage = open(&data).await;
    let first = fill(&storage, 1).await;
    let bytes = first as usize * CHANGE_BYTES;
    assert!(bytes > (DISK_BYTES - BALLAST_BYTES) / 3, "only {bytes} bytes fit");
    assert_holds(&storage, first).await;
    let again = storage.commit(&batch(first)).await;
    assert!(matches!(again, Err(CommitError::NoSpace)), "{again:?}");
    assert_holds(&storage, first).await;

    fs::remove_file(&ballast).expect("delete ballast");
    let second = fill(&storage, first).await;
    assert!(second > first, "no batch fit in the freed space");
    assert_holds(&storage, second).await;
    drop(storage);

    let storage = open(&data).await;
    assert_holds(&storage, second).await;
    storage.close().await;
    let closed = storage.commit(&batch(second)).await;
    assert!(matches!(closed, Err(CommitError::Failed(_))), "{closed:?}");
    drop(storage);
    assert_holds(&open(&data).await, second).await;
}

#[tokio::test]
async fn usage_is_measured_against_the_configured_limit() {
    let folder = folder::empty();
    let limit = 4 << 20;
    let options = RocksOptions { disk_max_bytes: Some(limit) };
    let dir = DataDir::open(folder.path(), options).expect("directory is not locked");
    let storage = dir.open().await.expect("open database");
    for number in 1..=128 {
        storage.commit(&batch(number)).await.expect("the file system has space");
    }
    let usage = storage.usage().await.expect("disk usage");
    assert_eq!(usage.capacity, limit);
    assert!(usage.used >= 128 * CHANGE_BYTES as u64, "{usage:?}");
}

/// A write of one 64 KiB log entry.
fn entry(number: u64) -> WriteBatch {
    let partition = PartitionId(7);
    let id = number.to_string().parse().expect("valid ID");
    let envelope =
        Envelope { id, key: None, sequence: None, content_type: None, headers: Vec::new() };
    let body = Body::Message(Draft { envelope, payload: change(number).1 });
    let (epoch, time, timing) = (Epoch(1), WallTime(1), Timing::default());
    let (index, offset, is_message) = (EntryIndex(number), Offset(number - 1), true);
    let header = Header { epoch, index, offset, time, is_message, timing };
    WriteBatch {
        records: vec![Record::seal(partition, header, &body)],
        ..WriteBatch::of(partition)
    }
}

async fn store(storage: &RocksStorage, store: WriteBatch) -> Result<(), CommitError> {
    storage.commit(&Batch { stores: vec![store], ..Batch::default() }).await
}

#[tokio::test]
async fn snapshot_install_on_a_full_disk_frees_the_old_log() {
    let Some(disk) = SmallDisk::mount() else {
        println!("SKIPPED: this process may not mount a file system");
        return;
    };
    let storage = open(&disk.path("data")).await;
    let mut next = 1;
    while store(&storage, entry(next)).await.is_ok() {
        next += 1;
    }
    let before = storage.usage().await.expect("disk usage").used;
    let (applied, from) = (EntryIndex(next), EntryIndex(next + 1));
    let state = Checkpoint { applied, from, bytes: Bytes::from_static(b"a state") };
    let install = WriteBatch {
        cut_after: Some(EntryIndex(0)),
        checkpoint: Some(state),
        cut: Some(from),
        ..WriteBatch::of(PartitionId(7))
    };
    store(&storage, install).await.expect("the reserve has space for a snapshot");
    storage.reclaim(Reclaim::Deleted, Arc::new(|_, _| {})).await;
    let after = storage.usage().await.expect("disk usage").used;
    assert!(after < before / 2, "{after} of {before} bytes are still in use");
    store(&storage, entry(next + 1)).await.expect("space was freed");
    drop(storage);
    let storage = open(&disk.path("data")).await;
    let found = storage.scan(PartitionId(7), EntryIndex(0), usize::MAX).await.expect("scan");
    assert_eq!(found.iter().map(|(index, _)| index.0).collect::<Vec<_>>(), [next + 1]);
}
