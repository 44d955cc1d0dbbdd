//! Tests the migration of directory formats 1 to 4, which kept entries in RocksDB.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rocksdb::{ColumnFamily, ColumnFamilyDescriptor, DB, DBCompressionType, Options};
use sprawl_core::ids::{ChangeIndex, EntryIndex, Epoch, PartitionId};
use sprawl_io::data_dir::{IDENTITY_FILE, format_of};
use sprawl_io::storage::rocks::RocksStorage;
use sprawl_io::storage::segments::encode_marker;
use sprawl_io::storage::{Cell, ReadError, ReadRange, Reclaim, Storage};

use crate::corruption::{assert_rejected, load_identity, open_dir};
use crate::entries::{FILE_BYTES, TestLog, commit, open_with_small_files, reclaim};
use crate::folder::{self, DATABASE, SEGMENTS};
use crate::full_disk::SmallDisk;

const OLD_FAMILIES: [&str; 3] = ["log", "state", "metadata"];
const LONG: TestLog = TestLog::new(1, 8 << 10);
const SHORT: TestLog = TestLog::new(2, 256);

/// A data directory of format 1, open for writing.
pub(crate) struct OldDirectory {
    db: DB,
    path: PathBuf,
}

impl OldDirectory {
    pub(crate) async fn create(path: &Path) -> Self {
        load_identity(&open_dir(path)).await.expect("create identity");
        let mut options = Options::default();
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.set_compression_type(DBCompressionType::Lz4);
        options.set_disable_auto_compactions(true);
        options.set_target_file_size_base(FILE_BYTES);
        let families = OLD_FAMILIES.map(|name| ColumnFamilyDescriptor::new(name, options.clone()));
        let db = DB::open_cf_descriptors(&options, path.join(DATABASE), families);
        Self { db: db.expect("create database"), path: path.to_owned() }
    }

    fn family(&self, name: &str) -> &ColumnFamily {
        self.db.cf_handle(name).expect("the column family exists")
    }

    fn put(&self, family: &str, key: &[u8], value: &[u8]) {
        self.db.put_cf(self.family(family), key, value).expect("write");
    }

    /// Stores any bytes as an entry, and lists the partition by an empty checkpoint.
    pub(crate) fn put_entry(&self, partition: PartitionId, index: u64, bytes: &[u8]) {
        self.put("log", &entry_key(partition, index), bytes);
        self.put("state", &partition.0.to_be_bytes(), b"");
    }

    fn append(&self, log: TestLog, indexes: impl IntoIterator<Item = u64>) {
        for index in indexes {
            self.put_entry(log.partition, index, log.entry(index).bytes());
        }
    }

    /// Writes a range deletion of the entries in `from..below`.
    pub(crate) fn delete(&self, partition: PartitionId, from: u64, below: u64) {
        let from = entry_key(partition, from);
        let below = entry_key(partition, below);
        self.db.delete_range_cf(self.family("log"), from, below).expect("delete range");
    }

    /// Moves all writes so far from the write-ahead log into tables.
    fn flush(&self) {
        for name in OLD_FAMILIES {
            self.db.flush_cf(self.family(name)).expect("flush");
        }
    }

    /// Moves the tables of entries out of level 0.
    fn compact(&self) {
        self.db.compact_range_cf(self.family("log"), None::<&[u8]>, None::<&[u8]>);
    }

    /// Syncs, writes the sync marker, and closes without a flush.
    pub(crate) fn finish(self) {
        self.db.flush_wal(true).expect("sync");
        let marker = encode_marker(self.db.latest_sequence_number());
        fs::write(self.path.join("db.synced"), marker).expect("write the sync marker");
    }
}

fn entry_key(partition: PartitionId, index: u64) -> Vec<u8> {
    [partition.0.to_be_bytes(), index.to_be_bytes()].concat()
}

fn directory_format(data: &Path) -> Option<u32> {
    format_of(&fs::read(data.join(IDENTITY_FILE)).expect("read the identity file"))
}

/// Asserts that a closed directory has format 5, and that RocksDB holds no entries.
fn assert_migrated(data: &Path) {
    assert_eq!(directory_format(data), Some(5));
    let database = data.join(DATABASE);
    let mut families = DB::list_cf(&Options::default(), &database).expect("list column families");
    families.sort_unstable();
    assert_eq!(families, ["default", "index", "metadata", "state"]);
    let bytes = folder::bytes(&database, "sst") + folder::bytes(&database, "log");
    assert!(bytes < FILE_BYTES / 8, "RocksDB still holds {bytes} bytes");
}

/// Reads the entries up to `last` one by one, and returns the indexes of the unreadable ones.
async fn unreadable(storage: &RocksStorage, log: TestLog, last: u64) -> Vec<u64> {
    let mut indexes = Vec::new();
    for index in 1..=last {
        let range = ReadRange { first: EntryIndex(1), count_max: 1, ..log.range(index, last) };
        match storage.read(range).await {
            Ok(found) => assert!(found == [log.entry(index)], "entry {index} differs"),
            Err(ReadError::Unreadable(failure, _)) => {
                assert_eq!((failure.partition, failure.index), (log.partition, EntryIndex(index)));
                indexes.push(index);
            }
            Err(ReadError::Failed(reason)) => panic!("the error does not name an entry: {reason}"),
        }
    }
    indexes
}

#[tokio::test]
async fn tables_wal_deletions_and_gaps_read_back_the_same() {
    let data = folder::empty();
    let erased = TestLog::new(3, 256);
    let idle = PartitionId(4);
    let old = OldDirectory::create(data.path()).await;
    old.append(LONG, 1..=550);
    old.append(TestLog { payload_bytes: 64, ..LONG }, 551..=600);
    old.append(SHORT, 50..=70);
    old.append(erased, 1..=10);
    old.put("metadata", &1_u64.to_be_bytes(), b"a change");
    old.flush();
    old.compact();
    old.delete(LONG.partition, 0, 101);
    old.flush();
    // The rest is only in the write-ahead log: a truncation, a partial backfill and a deletion.
    old.delete(LONG.partition, 551, u64::MAX);
    old.append(LONG, 551..=560);
    old.append(SHORT, 1..=20);
    old.delete(erased.partition, 0, u64::MAX);
    old.db.delete_cf(old.family("state"), erased.partition.0.to_be_bytes()).expect("delete");
    old.put("state", &idle.0.to_be_bytes(), b"a state");
    old.put("state", &[&idle.0.to_be_bytes()[..], &[0]].concat(), &9_u64.to_be_bytes());
    old.put("metadata", &[0xff, 1], b"a vote");
    old.finish();
    assert_eq!(directory_format(data.path()), Some(1));

    let value = |text: &'static str| Bytes::from(text);
    for last in 560..=562 {
        let storage = open_with_small_files(data.path()).await;
        LONG.assert_holds(&storage, 101..=last).await;
        SHORT.assert_holds(&storage, (1..=20).chain(50..=70)).await;
        erased.assert_holds(&storage, []).await;
        let partitions = storage.partitions().await.expect("list partitions");
        assert_eq!(partitions, [LONG.partition, SHORT.partition, idle]);
        assert_eq!(storage.checkpoint(LONG.partition).await.expect("read"), None);
        assert_eq!(storage.checkpoint(idle).await.expect("read"), Some(value("a state")));
        assert_eq!(storage.accepted(idle).await.expect("read"), Some(Epoch(9)));
        assert_eq!(storage.cell(Cell::Vote).await.expect("read"), Some(value("a vote")));
        let changes = storage.changes(ChangeIndex(0), usize::MAX).await.expect("read");
        assert_eq!(changes, [(ChangeIndex(1), value("a change"))]);
        commit(&storage, [LONG.append([last + 1])]).await;
        drop(storage);
        assert_migrated(data.path());
    }

    // Migrated entries can be backfilled and trimmed like any others.
    let storage = open_with_small_files(data.path()).await;
    commit(&storage, [SHORT.append(21..=49), LONG.trim(564)]).await;
    reclaim(&storage, Reclaim::Deleted).await;
    SHORT.assert_holds(&storage, 1..=70).await;
    let packed = folder::bytes(&data.path().join(SEGMENTS), "packed");
    assert!(packed < FILE_BYTES / 8, "{packed} bytes are left");
}

#[tokio::test]
async fn corrupt_entries_stay_corrupt_until_they_are_replaced() {
    let data = folder::empty();
    let old = OldDirectory::create(data.path()).await;
    old.append(SHORT, 1..=40);
    for index in [1, 20, 40] {
        let mut bytes = SHORT.entry(index).bytes().to_vec();
        bytes[100] ^= 1;
        old.put_entry(SHORT.partition, index, &bytes);
    }
    old.put_entry(SHORT.partition, 30, SHORT.entry(31).bytes());
    old.finish();

    for _ in 0..2 {
        let storage = open_with_small_files(data.path()).await;
        assert_eq!(unreadable(&storage, SHORT, 40).await, [1, 20, 30, 40]);
        // Recovery must not take the log for a complete one that ends before its last entry.
        let end = storage.scan(SHORT.partition, EntryIndex(40), usize::MAX).await;
        assert!(matches!(end, Err(ReadError::Unreadable(..))), "{end:?}");
        drop(storage);
        assert_migrated(data.path());
    }
    let storage = open_with_small_files(data.path()).await;
    commit(&storage, [1, 20, 30, 40].map(|index| SHORT.append([index]))).await;
    SHORT.assert_holds(&storage, 1..=40).await;
}

#[tokio::test]
async fn corrupt_table_block_loses_only_its_own_entries() {
    let data = folder::empty();
    let log = TestLog::new(1, 256);
    let next = SHORT;
    let old = OldDirectory::create(data.path()).await;
    old.append(log, 1..=500);
    old.append(next, 1..=500);
    old.flush();
    old.finish();
    let database = data.path().join(DATABASE);
    let table = folder::largest(&database, "sst");
    folder::flip(&table, fs::metadata(&table).expect("file exists").len() as usize / 4);

    let db = DB::open_cf_for_read_only(&Options::default(), &database, OLD_FAMILIES, false);
    let db = db.expect("open database");
    let family = db.cf_handle("log").expect("the column family exists");
    let is_corrupt = |index: &u64| db.get_cf(family, entry_key(log.partition, *index)).is_err();
    let corrupt: Vec<u64> = (1..=500).filter(is_corrupt).collect();
    assert!((2..100).contains(&corrupt.len()), "{corrupt:?}");
    drop(db);

    for _ in 0..2 {
        let storage = open_with_small_files(data.path()).await;
        assert_eq!(unreadable(&storage, log, 500).await, corrupt);
        next.assert_holds(&storage, 1..=500).await;
        drop(storage);
        assert_migrated(data.path());
    }
}

#[tokio::test]
async fn corrupt_old_directory_is_rejected_and_keeps_its_format() {
    let image = folder::empty();
    let old = OldDirectory::create(image.path()).await;
    old.append(SHORT, 1..=50);
    old.flush();
    old.append(SHORT, 51..=100);
    old.finish();
    let corruptions: [fn(&Path); 5] = [
        |database| folder::flip(&folder::largest(database, "log"), 5_000),
        |database| folder::truncate(&folder::largest(database, "log"), 5_000),
        |database| fs::remove_file(database.join("CURRENT")).expect("delete"),
        |database| folder::flip(&database.with_extension("synced"), 0),
        |database| fs::remove_file(database.with_extension("synced")).expect("delete"),
    ];
    for (number, corrupt) in corruptions.into_iter().enumerate() {
        let data = folder::snapshot(image.path());
        corrupt(&data.path().join(DATABASE));
        assert_rejected(data.path(), &format!("corruption {number}")).await;
        assert_eq!(directory_format(data.path()), Some(1));
        assert!(!data.path().join(SEGMENTS).exists());
    }
    SHORT.assert_holds(&open_with_small_files(image.path()).await, 1..=100).await;
}

/// Needs the right to mount a tmpfs.
mod interop {
    use super::*;

    #[tokio::test]
    async fn entries_that_fit_only_compressed_are_rejected_and_nothing_changes() {
        let disk = SmallDisk::mount();
        let image = folder::empty();
        let data = disk.path("data");
        let old = OldDirectory::create(image.path()).await;
        let payload = Bytes::from(vec![b'x'; 1 << 20]);
        for index in 1..=80 {
            old.put_entry(LONG.partition, index, LONG.entry_with(index, payload.clone()).bytes());
            if index.is_multiple_of(8) {
                old.flush();
            }
        }
        old.finish();
        folder::copy(image.path(), &data);

        let error = assert_rejected(&data, "80 MiB on a smaller disk").await.to_string();
        assert!(error.contains("MiB more disk space"), "{error}");
        assert_eq!(directory_format(&data), Some(1));
        assert!(!data.join(SEGMENTS).exists());
    }

    #[tokio::test]
    async fn migration_needs_no_space_for_a_second_copy() {
        let disk = SmallDisk::mount();
        // The entries take 36 MiB of the disk's 64.
        let image = folder::empty();
        let data = disk.path("data");
        let log = TestLog::new(1, 64 << 10);
        let old = OldDirectory::create(image.path()).await;
        for table in 0..36 {
            old.append(log, 16 * table + 1..=16 * (table + 1));
            old.flush();
        }
        old.compact();
        old.finish();
        folder::copy(image.path(), &data);

        log.assert_holds(&open_with_small_files(&data).await, 1..=16 * 36).await;
        assert_migrated(&data);
    }
}
