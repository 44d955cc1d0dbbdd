//! Tests what the stripes of one data directory share. A second stripe needs 4 GiB of free space.

use std::path::Path;

use sprawl_io::data_dir::DataDir;
use sprawl_io::storage::rocks::{RocksOptions, RocksStorage};
use sprawl_io::storage::{Disk as _, Storage as _};

use crate::entries::{TestLog, commit};
use crate::folder;

async fn open(path: &Path, disk_max_bytes: Option<u64>, wanted: usize) -> Vec<RocksStorage> {
    let dir = DataDir::open(path, RocksOptions { disk_max_bytes });
    dir.expect("directory is not locked").open_stripes(1, wanted).await.expect("the stripes open")
}

#[tokio::test]
async fn small_disk_gets_no_further_stripe() {
    let dir = folder::empty();
    assert_eq!(open(dir.path(), Some(1 << 30), 4).await.len(), 1);
    assert!(!dir.path().join("db/stripes").exists());
}

#[tokio::test]
async fn existing_stripes_are_opened_and_count_towards_the_disk_limit() {
    let dir = folder::empty();
    let log = TestLog::new(1, 1 << 20);
    let stripes = open(dir.path(), None, 2).await;
    commit(&stripes[1], [log.append(1..=40)]).await;
    for stripe in stripes {
        stripe.close().await;
    }

    let limit = 32 << 20;
    let stripes = open(dir.path(), Some(limit), 1).await;
    log.assert_holds(&stripes[1], 1..=40).await;
    let usage = stripes[0].usage().await.expect("the usage is known");
    assert!(usage.capacity == limit && usage.used >= 40 << 20, "{usage:?}");
}
