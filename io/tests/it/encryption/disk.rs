//! The encrypted database: conformance, rotation, and the difference between corruption and a
//! missing key.

use bytes::Bytes;
use sprawl_core::broker::log::{
    Body, Checkpoint, HEADER_BYTES, Header, Message, Record, Recovery, WriteBatch,
};
use sprawl_core::ids::{EntryIndex, Epoch, Offset, PartitionId};
use sprawl_core::time::WallTime;
use sprawl_io::data_dir::DataDir;
use sprawl_io::encryption::{
    DecryptError, EncryptedDisk, EncryptionError, KEYS_FILE, ValueKey, is_encrypted_entry,
};
use sprawl_io::storage::{Batch, Disk, ReadError, ReadRange, Storage as _};
use sprawl_io::testing::storage::{Harness, check};

use super::{open_dir, roots, unlock};
use crate::contract::RocksHarness;
use crate::folder;

const PARTITION: PartitionId = PartitionId(1);

/// Rotates the data key whenever the disk is opened.
struct EncryptedHarness(RocksHarness);

impl EncryptedHarness {
    async fn unlock(&self) -> EncryptedDisk<DataDir> {
        let disk = unlock(self.0.current.path(), &[1]).await.expect("the key is right");
        disk.keyring().expect("a keyring").rotate_data_key().await.expect("rotate");
        disk
    }
}

impl Harness for EncryptedHarness {
    type Disk = EncryptedDisk<DataDir>;

    async fn fresh(&mut self) -> Self::Disk {
        drop(self.0.fresh().await);
        self.unlock().await
    }

    async fn restart(&mut self, disk: Self::Disk) -> Self::Disk {
        drop(disk);
        self.unlock().await
    }

    async fn lose_power(&mut self, _: Self::Disk) -> Option<Self::Disk> {
        None
    }

    async fn damage(&mut self, disk: Self::Disk, of: PartitionId, at: EntryIndex) -> Self::Disk {
        drop(disk);
        let plain = open_dir(self.0.current.path());
        drop(self.0.damage(plain, of, at).await);
        self.unlock().await
    }
}

fn message(index: u64) -> Record {
    let offset = Offset(index - 1);
    let header = Header {
        epoch: Epoch(1),
        index: EntryIndex(index),
        offset,
        time: WallTime(1),
        is_message: true,
        timing: Default::default(),
    };
    let message = Message { payload: Some("payload".into()), ..Default::default() };
    Record::seal(PARTITION, header, &Body::Message(message))
}

async fn commit(disk: &impl Disk, store: WriteBatch) {
    let storage = disk.open().await.expect("open");
    storage.commit(&Batch { stores: vec![store], ..Batch::default() }).await.expect("commit");
    storage.close().await;
}

async fn append(disk: &impl Disk, record: Record) {
    commit(disk, WriteBatch { records: vec![record], ..WriteBatch::of(PARTITION) }).await;
}

/// Reads the messages from offset `from` to entry `last`.
async fn read(disk: &impl Disk, from: u64, last: u64) -> Result<Vec<Record>, ReadError> {
    let range = ReadRange {
        partition: PARTITION,
        from: Offset(from),
        first: EntryIndex(1),
        below: EntryIndex(last + 1),
        count_max: 9,
        bytes_max: 9_999,
    };
    let storage = disk.open().await.expect("open");
    let read = storage.read(range).await;
    storage.close().await;
    read
}

#[tokio::test]
async fn encrypted_rocksdb_passes_storage_conformance() {
    check(&mut EncryptedHarness(RocksHarness { current: folder::empty() })).await;
}

#[tokio::test]
async fn plain_entries_and_those_of_old_keys_stay_readable() {
    let dir = folder::empty();
    append(&open_dir(dir.path()), message(1)).await;
    let disk = unlock(dir.path(), &[1]).await.expect("turn encryption on");
    let keyring = disk.keyring().expect("a keyring").clone();
    append(&disk, message(2)).await;
    keyring.rotate_data_key().await.expect("rotate the data key");
    let unrelated = keyring.set_root_keys(roots(&[2])).await;
    assert_eq!(unrelated, Err(EncryptionError::ActiveRootKeyMissing(roots(&[1]).active_id())));
    keyring.set_root_keys(roots(&[2, 1])).await.expect("rotate the root key");
    append(&disk, message(3)).await;
    drop(disk);
    assert!(keyring.rotate_data_key().await.is_err(), "the directory is no longer locked");

    let before = folder::content(dir.path());
    let old = unlock(dir.path(), &[1]).await;
    assert!(matches!(old, Err(EncryptionError::WrongRootKey { .. })), "{old:?}");
    assert!(before == folder::content(dir.path()), "a wrong key changed the directory");
    // A start rewraps the keys too.
    drop(unlock(dir.path(), &[3, 2]).await.expect("the second key fits"));
    let disk = unlock(dir.path(), &[3]).await.expect("the new key suffices");
    assert_eq!(read(&disk, 0, 3).await.expect("read"), [1, 2, 3].map(message));
    drop(disk);
    let stored = read(&open_dir(dir.path()), 0, 3).await.expect("read");
    assert_eq!(stored.iter().map(is_encrypted_entry).collect::<Vec<_>>(), [false, true, true]);
}

#[tokio::test]
async fn altered_entry_is_corrupt_but_a_missing_key_is_a_disk_failure() {
    let dir = folder::empty();
    let disk = unlock(dir.path(), &[1]).await.expect("unlock");
    append(&disk, message(1)).await;
    append(&disk, message(2)).await;
    let old_keys = std::fs::read(dir.path().join(KEYS_FILE)).expect("read the keys");
    disk.keyring().expect("a keyring").rotate_data_key().await.expect("rotate");
    append(&disk, message(3)).await;
    drop(disk);
    // Give the second entry the body of the first, and a valid checksum.
    let plain = open_dir(dir.path());
    let stored = read(&plain, 0, 2).await.expect("read");
    let body = &stored[0].bytes()[HEADER_BYTES..];
    append(&plain, stored[1].with_encoded_body(PARTITION, &[body])).await;
    drop(plain);

    let disk = unlock(dir.path(), &[1]).await.expect("unlock");
    assert_eq!(read(&disk, 0, 3).await.expect("read"), [message(1)]);
    let altered = read(&disk, 1, 3).await;
    assert!(
        matches!(&altered, Err(ReadError::Unreadable(at, _)) if at.index.0 == 2),
        "{altered:?}"
    );
    let storage = disk.open().await.expect("open");
    let scanned = storage.scan(PARTITION, EntryIndex(1), usize::MAX).await.expect("scan");
    let valid = scanned.into_iter().map(|(_, bytes)| Record::open(PARTITION, bytes).is_ok());
    assert_eq!(valid.collect::<Vec<_>>(), [true, false, true]);
    drop((storage, disk));

    std::fs::write(dir.path().join(KEYS_FILE), old_keys).expect("roll the keys back");
    let disk = unlock(dir.path(), &[1]).await.expect("unlock");
    let unknown = read(&disk, 2, 3).await;
    assert!(matches!(unknown, Err(ReadError::Failed(_))), "{unknown:?}");
}

#[tokio::test]
async fn every_flipped_bit_in_a_value_or_the_keys_file_is_corruption() {
    let dir = folder::empty();
    let keyring = unlock(dir.path(), &[1]).await.expect("unlock").keyring().cloned();
    let keyring = keyring.expect("a keyring");
    let place = ValueKey::Checkpoint(PARTITION);
    let flipped = |bytes: &[u8], at: usize| {
        let mut bytes = bytes.to_vec();
        bytes[at] ^= 1 << (at % 8);
        Bytes::from(bytes)
    };
    let value = keyring.encrypt_value(place, b"the state of a partition");
    let misplaced = keyring.decrypt_value(ValueKey::Checkpoint(PartitionId(2)), &value);
    assert_eq!(misplaced, Err(DecryptError::Corrupt));
    // Without its first eight bytes, a value counts as plain and fails its reader's checksum.
    for at in 8..value.len() {
        let read = keyring.decrypt_value(place, &flipped(&value, at));
        assert_eq!(read, Err(DecryptError::Corrupt), "byte {at}");
        assert_eq!(keyring.decrypt_value(place, &value.slice(..at)), Err(DecryptError::Corrupt));
    }
    let path = dir.path().join(KEYS_FILE);
    let keys = std::fs::read(&path).expect("read the keys");
    for at in 0..keys.len() {
        std::fs::write(&path, flipped(&keys, at)).expect("write the keys");
        assert_eq!(unlock(dir.path(), &[1]).await.err(), Some(EncryptionError::KeysCorrupt));
    }
}

/// A complete replica rebuilds its state from the log. A backfilling one must not.
#[tokio::test]
async fn corrupt_checkpoint_keeps_its_backfill_marker() {
    let dir = folder::empty();
    let keyring = unlock(dir.path(), &[1]).await.expect("unlock").keyring().cloned();
    let keyring = keyring.expect("a keyring");
    for (marker, is_backfilling) in [(0, false), (0xff, true)] {
        let state = [&b"state"[..], &[marker; 8], b"csum"].concat();
        let mut stored = keyring.encrypt_value(ValueKey::Checkpoint(PARTITION), &state).to_vec();
        stored[42] ^= 1;
        let checkpoint =
            Some(Checkpoint { applied: EntryIndex(1), from: EntryIndex(2), bytes: stored.into() });
        commit(&open_dir(dir.path()), WriteBatch { checkpoint, ..WriteBatch::of(PARTITION) }).await;
        let disk = unlock(dir.path(), &[1]).await.expect("unlock");
        let storage = disk.open().await.expect("open");
        let read = storage.checkpoint(PARTITION).await.expect("the disk works");
        let replica = Recovery::begin(PARTITION, read.as_deref()).finish();
        assert_eq!(replica.damaged().is_some(), is_backfilling);
    }
}
