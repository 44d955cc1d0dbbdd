//! Tests a full disk: no partial writes, reads still work, and writes resume once space is free.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;
use sprawl_core::broker::log::WriteBatch;
use sprawl_core::ids::{ChangeIndex, EntryIndex};
use sprawl_io::data_dir::DataDir;
use sprawl_io::storage::rocks::{RocksOptions, RocksStorage};
use sprawl_io::storage::{Batch, CommitError, Disk, MetadataWrite, Reclaim, Storage};
use tempfile::TempDir;

use crate::corruption::open_dir;
use crate::entries::{TestLog, batch, commit, erase, eventually, reclaim};
use crate::folder;

const DISK_BYTES: usize = 64 << 20;
const BALLAST_BYTES: usize = 16 << 20;
/// Each batch that fills the disk holds one entry of each of these partitions.
const LARGE: TestLog = TestLog::new(7, 56 << 10);
const SMALL: TestLog = TestLog::new(8, 8 << 10);
const BATCH_BYTES: usize = LARGE.payload_bytes + SMALL.payload_bytes;

/// A small tmpfs, unmounted on drop.
pub(crate) struct SmallDisk {
    folder: TempDir,
}

impl SmallDisk {
    /// Panics if this process may not mount file systems.
    pub(crate) fn mount() -> Self {
        let folder = folder::empty();
        let options = format!("size={DISK_BYTES}");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &options, "tmpfs"]).arg(folder.path());
        let output = mount.output().expect("mount is installed");
        assert!(output.status.success(), "cannot mount a tmpfs: {output:?}");
        Self { folder }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let unmounted = Command::new("umount").arg("-l").arg(self.folder.path()).status();
        assert!(unmounted.is_ok_and(|status| status.success()), "failed to unmount the tmpfs");
    }
}

fn entries(index: u64) -> Batch {
    batch([LARGE.append([index]), SMALL.append([index])])
}

async fn open(path: &Path) -> RocksStorage {
    open_dir(path).open().await.expect("open database")
}

async fn used_bytes(storage: &RocksStorage) -> u64 {
    storage.usage().await.expect("disk usage").used
}

/// Commits batches from `next` on until the disk is full. Returns the number of the rejected batch.
async fn fill(storage: &RocksStorage, mut next: u64) -> u64 {
    for _ in 0..2 * DISK_BYTES / BATCH_BYTES {
        match storage.commit(&entries(next)).await {
            Ok(()) => next += 1,
            Err(CommitError::NoSpace) => return next,
            Err(CommitError::Failed(reason)) => {
                panic!("a full disk was reported as failed: {reason}")
            }
        }
    }
    panic!("the disk accepted more than its size");
}

/// Asserts that both partitions hold exactly the entries below `end`.
async fn assert_holds(storage: &RocksStorage, end: u64) {
    LARGE.assert_holds(storage, 1..end).await;
    SMALL.assert_holds(storage, 1..end).await;
}

#[tokio::test]
async fn usage_is_measured_against_the_configured_limit() {
    let folder = folder::empty();
    let limit = 4 << 20;
    let options = RocksOptions { disk_max_bytes: Some(limit) };
    let dir = DataDir::open(folder.path(), options).expect("directory is not locked");
    let storage = dir.open().await.expect("open database");
    for number in 1..=128 {
        storage.commit(&entries(number)).await.expect("the file system has space");
    }
    let usage = storage.usage().await.expect("disk usage");
    assert_eq!(usage.capacity, limit);
    assert!(usage.used >= 128 * BATCH_BYTES as u64, "{usage:?}");
}

/// Needs the right to mount a tmpfs.
mod interop {
    use super::*;

    #[tokio::test]
    async fn full_disk_rejects_whole_batches_until_space_is_freed() {
        let disk = SmallDisk::mount();
        let data = disk.path("data");
        let ballast = disk.path("ballast");
        fs::write(&ballast, vec![7; BALLAST_BYTES]).expect("write ballast");
        let storage = open(&data).await;
        let first = fill(&storage, 1).await;
        let bytes = first as usize * BATCH_BYTES;
        assert!(bytes > (DISK_BYTES - BALLAST_BYTES) / 3, "only {bytes} bytes fit");
        assert_holds(&storage, first).await;
        let again = storage.commit(&entries(first)).await;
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
        let closed = storage.commit(&entries(second)).await;
        assert!(matches!(closed, Err(CommitError::Failed(_))), "{closed:?}");
        drop(storage);
        assert_holds(&open(&data).await, second).await;
    }

    #[tokio::test]
    async fn metadata_is_accepted_after_entries_have_filled_the_disk() {
        let disk = SmallDisk::mount();
        let storage = open(&disk.path("data")).await;
        fill(&storage, 1).await;
        let change = |number, bytes: Bytes| {
            let metadata = vec![MetadataWrite::Entry(ChangeIndex(number), bytes)];
            Batch { metadata, ..Batch::default() }
        };
        storage.commit(&change(1, LARGE.payload(1))).await.expect("the reserve has space");
        let too_large = storage.commit(&change(2, vec![7; 12 << 20].into())).await;
        assert!(matches!(too_large, Err(CommitError::NoSpace)), "{too_large:?}");
        drop(storage);
        let found = open(&disk.path("data")).await.changes(ChangeIndex(1), usize::MAX).await;
        assert!(found.expect("read") == [(ChangeIndex(1), LARGE.payload(1))]);
    }

    #[tokio::test]
    async fn snapshot_install_on_a_full_disk_frees_the_old_log() {
        let disk = SmallDisk::mount();
        let storage = open(&disk.path("data")).await;
        let mut next = 1;
        while storage.commit(&batch([LARGE.append([next])])).await.is_ok() {
            next += 1;
        }
        let before = used_bytes(&storage).await;
        let install = WriteBatch { cut_after: Some(EntryIndex(0)), ..LARGE.trim(next + 1) };
        storage.commit(&batch([install])).await.expect("the reserve has space for a snapshot");
        reclaim(&storage, Reclaim::Deleted).await;
        let after = used_bytes(&storage).await;
        assert!(after < before / 2, "{after} of {before} bytes are still in use");
        commit(&storage, [LARGE.append([next + 1])]).await;
        drop(storage);
        LARGE.assert_holds(&open(&disk.path("data")).await, [next + 1]).await;
    }

    #[tokio::test]
    async fn cleaner_frees_a_full_disk_on_which_every_file_is_in_use() {
        let disk = SmallDisk::mount();
        let storage = open(&disk.path("data")).await;
        let end = fill(&storage, 1).await;
        let before = used_bytes(&storage).await;
        erase(&storage, LARGE).await;
        let pinned = storage.commit(&entries(end)).await;
        assert!(matches!(pinned, Err(CommitError::NoSpace)), "{pinned:?}");
        reclaim(&storage, Reclaim::Deleted).await;
        let after = used_bytes(&storage).await;
        assert!(after < before / 2, "{after} of {before} bytes are still in use");
        commit(&storage, [SMALL.append([end])]).await;
        SMALL.assert_holds(&storage, 1..=end).await;
        drop(storage);
        let storage = open(&disk.path("data")).await;
        SMALL.assert_holds(&storage, 1..=end).await;
        LARGE.assert_holds(&storage, []).await;
    }

    #[tokio::test]
    async fn cleaner_loses_nothing_when_another_program_takes_the_reserve() {
        let disk = SmallDisk::mount();
        let data = disk.path("data");
        let ballast = disk.path("ballast");
        let storage = open(&data).await;
        let end = fill(&storage, 1).await;
        let before = used_bytes(&storage).await;
        erase(&storage, LARGE).await;
        let filled = fs::write(&ballast, vec![7; DISK_BYTES]).map_err(|error| error.kind());
        assert_eq!(filled, Err(ErrorKind::StorageFull));
        reclaim(&storage, Reclaim::Deleted).await;
        SMALL.assert_holds(&storage, 1..end).await;

        fs::remove_file(&ballast).expect("delete ballast");
        // If RocksDB has met the full disk, it resumes in the background.
        let frees_space = async || {
            reclaim(&storage, Reclaim::Deleted).await;
            used_bytes(&storage).await < before / 2
        };
        eventually("a pass that frees the space", frees_space).await;
        commit(&storage, [SMALL.append([end])]).await;
        drop(storage);
        SMALL.assert_holds(&open(&data).await, 1..=end).await;
    }
}
