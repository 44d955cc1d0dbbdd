//! Runs the storage conformance tests on RocksDB.

use sprawl_core::ids::{EntryIndex, PartitionId};
use sprawl_io::data_dir::DataDir;
use sprawl_io::storage::rocks::RocksOptions;
use sprawl_io::testing::storage;
use sprawl_io::testing::storage::Harness;
use tempfile::TempDir;

use crate::folder;

/// Gives each new disk its own temporary directory.
pub(crate) struct RocksHarness {
    pub(crate) current: TempDir,
}

impl RocksHarness {
    fn open(&self) -> DataDir {
        DataDir::open(self.current.path(), RocksOptions::default())
            .expect("directory is not locked")
    }
}

impl Harness for RocksHarness {
    type Disk = DataDir;

    async fn fresh(&mut self) -> DataDir {
        self.current = folder::empty();
        self.open()
    }

    async fn restart(&mut self, disk: DataDir) -> DataDir {
        drop(disk);
        self.open()
    }

    /// Power loss cannot be simulated here, because the OS keeps all written data. The sync calls
    /// are verified separately under strace.
    async fn lose_power(&mut self, _: DataDir) -> Option<DataDir> {
        None
    }

    async fn damage(
        &mut self,
        disk: DataDir,
        partition: PartitionId,
        index: EntryIndex,
    ) -> DataDir {
        drop(disk);
        let families = ["default", "log", "state", "metadata"];
        let path = self.current.path().join("db");
        let db = rocksdb::DB::open_cf(&rocksdb::Options::default(), path, families);
        let db = db.expect("open database");
        let log = db.cf_handle("log").expect("log column family");
        let key = [partition.0.to_be_bytes(), index.0.to_be_bytes()].concat();
        let mut entry = db.get_cf(log, &key).expect("read entry").expect("entry exists");
        let middle = entry.len() / 2;
        entry[middle] ^= 1 << 3;
        db.put_cf(log, key, entry).expect("write entry");
        drop(db);
        self.open()
    }
}

#[tokio::test]
async fn rocksdb_passes_storage_conformance() {
    storage::check(&mut RocksHarness { current: folder::empty() }).await;
}
