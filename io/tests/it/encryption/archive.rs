//! The encrypted object store: conformance, range reads, corruption, and keys in the bucket.

use std::sync::{Arc, RwLock};

use bytes::Bytes;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::ClusterId;
use sprawl_core::level::OLDEST_LEVEL;
use sprawl_io::archive::folder::Folder;
use sprawl_io::archive::objects::{ObjectError, ObjectStore as _};
use sprawl_io::encryption::{EncryptedStore, is_encrypted_object};
use sprawl_io::storage::Disk as _;
use sprawl_io::testing::object_store::check;
use tempfile::TempDir;

use super::unlock;
use crate::folder;

const CLUSTER: ClusterId = ClusterId(7);
const CONTENT: Bytes = Bytes::from_static(b"the content of an object");

struct Bucket(TempDir);

impl Bucket {
    fn plain(&self) -> Folder {
        Folder::open(self.0.path()).expect("open folder")
    }

    /// Returns the store as a new node with these root keys sees it.
    async fn node(&self, keys: &[u8]) -> EncryptedStore {
        self.node_at(OLDEST_LEVEL, keys).await
    }

    async fn node_at(&self, level: u32, keys: &[u8]) -> EncryptedStore {
        let dir = folder::empty();
        let keyring = unlock(dir.path(), keys).await.expect("unlock").keyring().cloned();
        let view = View { cluster: Some(CLUSTER), level, ..View::default() };
        let view = Arc::new(RwLock::new(Arc::new(view)));
        EncryptedStore::new(Arc::new(self.plain()), keyring.expect("a keyring"), view)
    }

    async fn read(&self, keys: &[u8], name: &str) -> Result<Bytes, ObjectError> {
        Ok(self.node(keys).await.get(name, 0..1 << 20).await?.0)
    }
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, ObjectError>, reason: &str) {
    assert!(matches!(&result, Err(ObjectError::Failed(why)) if why.contains(reason)), "{result:?}");
}

#[track_caller]
fn assert_lacks_key<T: std::fmt::Debug>(result: Result<T, ObjectError>, reason: &str) {
    let is_expected = matches!(&result, Err(ObjectError::MissingKey(why)) if why.contains(reason));
    assert!(is_expected, "{result:?}");
}

#[tokio::test]
async fn encrypted_folder_passes_object_store_conformance() {
    let bucket = Bucket(folder::empty());
    check(&bucket.node(&[1]).await, "test/").await;
}

#[tokio::test]
async fn ranges_are_exact_at_chunk_bounds_and_after_overwrites() {
    const CHUNK: usize = 64 << 10;
    let bucket = Bucket(folder::empty());
    let writer = bucket.node(&[1]).await;
    let reader = bucket.node(&[1]).await;
    let points = [0, 1, CHUNK - 1, CHUNK, CHUNK + 1, 2 * CHUNK, 2 * CHUNK + 9];
    for size in points {
        for is_plain in [true, false, false] {
            let content = Bytes::from_iter((0..size).map(|at| (at % 251) as u8));
            let put = match is_plain {
                true => bucket.plain().put("a", content.clone()).await,
                false => writer.put("a", content.clone()).await,
            };
            put.expect("put succeeds");
            for (start, end) in points.into_iter().flat_map(|a| points.map(|b| (a, a.max(b)))) {
                let expected = (content.slice(start.min(size)..end.min(size)), size as u64);
                let read = reader.get("a", start as u64..end as u64).await;
                assert!(read == Ok(expected), "{start}..{end} of {size}");
            }
        }
    }
}

#[tokio::test]
async fn altered_truncated_and_renamed_objects_read_as_empty() {
    let bucket = Bucket(folder::empty());
    let node = bucket.node(&[1]).await;
    let plain = bucket.plain();
    node.put("a", CONTENT).await.expect("put succeeds");
    let (stored, _) = plain.get("a", 0..1 << 20).await.expect("get succeeds");
    assert!(is_encrypted_object(&stored));
    let corrupt = Ok((Bytes::new(), 0));
    plain.put("b", stored.clone()).await.expect("put succeeds");
    assert_eq!(node.get("b", 0..99).await, corrupt);
    // Without its first eight bytes, an object counts as plain and fails its reader's checksums.
    for at in 8..stored.len() {
        let mut flipped = stored.to_vec();
        flipped[at] ^= 1;
        for bytes in [&stored[..at], &flipped] {
            std::fs::write(bucket.0.path().join("a"), bytes).expect("write the object");
            assert_eq!(node.get("a", 0..99).await, corrupt, "byte {at}");
        }
    }
}

#[tokio::test]
async fn nothing_is_uploaded_below_the_level_or_under_another_root_key() {
    let bucket = Bucket(folder::empty());
    let early = bucket.node_at(OLDEST_LEVEL - 1, &[1]).await;
    assert_fails(early.put("a", CONTENT).await, "feature level");
    assert!(folder::content(bucket.0.path()).is_empty());
    bucket.node(&[1]).await.put("a", CONTENT).await.expect("put succeeds");
    let before = folder::content(bucket.0.path());
    let stranger = bucket.node(&[2]).await;
    assert_lacks_key(stranger.put("b", CONTENT).await, "wrong root key");
    assert_lacks_key(stranger.get("a", 0..9).await, "wrong root key");
    assert!(stranger.rotate().await.is_err() && !stranger.status().is_current);
    assert_eq!(folder::content(bucket.0.path()), before);
}

#[tokio::test]
async fn root_key_is_rotated_without_rewriting_objects() {
    let bucket = Bucket(folder::empty());
    let old = bucket.node(&[1]).await;
    old.put("a", CONTENT).await.expect("put succeeds");
    let object = || std::fs::read(bucket.0.path().join("a")).expect("read the object");
    let before = object();
    bucket.node(&[2, 1]).await.put("b", CONTENT).await.expect("put succeeds");
    // A node that has only the old key yet must not undo the rotation.
    old.put("c", CONTENT).await.expect("put succeeds");
    for key in [1, 2] {
        assert_eq!(bucket.read(&[key], "c").await, Ok(CONTENT));
    }
    let new = bucket.node(&[2]).await;
    new.rotate().await.expect("rotate");
    new.put("d", CONTENT).await.expect("put succeeds");
    let status = new.status();
    assert_eq!((status.data_keys, status.root_keys.len(), status.is_current), (2, 1, true));
    for name in ["a", "b", "c", "d"] {
        assert_eq!(bucket.read(&[2], name).await, Ok(CONTENT));
        assert_lacks_key(bucket.read(&[1], name).await, "wrong root key");
    }
    assert_eq!(object(), before);
}

#[tokio::test]
async fn deleted_key_makes_objects_unavailable_until_a_node_restores_it() {
    let bucket = Bucket(folder::empty());
    let node = bucket.node(&[1]).await;
    node.put("a", CONTENT).await.expect("put succeeds");
    std::fs::remove_dir_all(bucket.0.path().join(format!("{CLUSTER}/keys"))).expect("delete keys");
    assert_lacks_key(bucket.read(&[1], "a").await, "missing or corrupt");
    node.put("b", CONTENT).await.expect("put succeeds");
    assert_eq!(bucket.read(&[1], "a").await, Ok(CONTENT));
}
