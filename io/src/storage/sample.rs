//! A stored log of atomic batches, for the tests of its readers.

use sprawl_core::broker::log::{BatchPosition, Header, Message, Record, WriteBatch};
use sprawl_core::ids::{EntryIndex, Epoch, Offset, PartitionId};
use sprawl_core::time::WallTime;

use super::rocks::{RocksOptions, RocksStorage};
use super::{Batch, Storage as _};

pub(crate) const PARTITION: PartitionId = PartitionId(1);

/// Stores the given entries of a log in which every fifth entry ends a batch of 1 MB.
pub(crate) async fn batches(
    indexes: impl Iterator<Item = u64>,
) -> (RocksStorage, tempfile::TempDir) {
    let entry = |index: u64| {
        let position = match index % 5 {
            0 => BatchPosition::Last(None),
            _ => BatchPosition::Continued,
        };
        let message = Message { payload: Some(vec![0; 200_000].into()), ..Default::default() };
        let offset = Offset(index - 1);
        let header = Header {
            epoch: Epoch(1),
            index: EntryIndex(index),
            offset,
            time: WallTime(1),
            is_message: true,
            timing: Default::default(),
        };
        Record::seal_message(PARTITION, header, &message, &position)
    };
    let folder = tempfile::tempdir().expect("create temp dir");
    let storage = RocksStorage::open(&folder.path().join("db"), &RocksOptions::default());
    let storage = storage.expect("the database opens");
    let store = WriteBatch { records: indexes.map(entry).collect(), ..WriteBatch::of(PARTITION) };
    storage.commit(&Batch { stores: vec![store], ..Batch::default() }).await.expect("commit");
    (storage, folder)
}
