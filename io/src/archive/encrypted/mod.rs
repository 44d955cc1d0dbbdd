//! An [`ObjectStore`] that encrypts what it uploads to another one, and decrypts what it reads.
//!
//! Callers see the positions and sizes of the plain content, and plain objects stay readable. An
//! object that is not authentic reads as empty, which every reader treats as corruption. An object
//! whose key is missing is only unavailable (rule E2).

mod format;
mod keys;

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use bytes::Bytes;
use lru::LruCache;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::ClusterId;
use sprawl_core::level::OLDEST_LEVEL;

use super::objects::{ObjectError, ObjectFuture, ObjectStore};
use crate::keyring::{DataKey, Keyring};
pub(super) use format::encrypted_size;
pub use format::is_encrypted_object;
use format::{CHUNK_BYTES, HEADER_BYTES, ObjectCipher, ObjectHeader};
pub(super) use keys::ArchiveKeyError;
use keys::ArchiveKeys;
pub use keys::ArchiveKeysStatus;

/// The error of a node without a root key for an encrypted archive.
pub(super) const NO_ROOT_KEY: &str = "the archive is encrypted, but this node has no root key; \
     start it with --encryption-key-file or --encryption-key-command";
/// Maximum number of objects whose layout is cached.
const LAYOUTS_MAX: NonZeroUsize = NonZeroUsize::new(4_096).expect("the limit is not zero");
/// Maximum number of attempts to read an object that is being overwritten.
const READ_ATTEMPTS_MAX: usize = 3;

/// An object store that encrypts all objects except markers.
#[derive(Debug)]
pub struct EncryptedStore {
    objects: Arc<dyn ObjectStore>,
    keys: ArchiveKeys,
    /// This node's current metadata.
    view: Arc<RwLock<Arc<View>>>,
    layouts: Mutex<LruCache<String, Layout>>,
}

/// The form of one version of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Layout {
    /// A plain object of this size.
    Plain(u64),
    Encrypted(ObjectHeader),
    Corrupt,
}

impl EncryptedStore {
    /// Wraps a store. `view` gives the cluster that owns new keys, and its feature level.
    #[must_use]
    pub fn new(
        objects: Arc<dyn ObjectStore>,
        keyring: Keyring,
        view: Arc<RwLock<Arc<View>>>,
    ) -> Self {
        let keys = ArchiveKeys::new(objects.clone(), keyring);
        Self { objects, keys, view, layouts: Mutex::new(LruCache::new(LAYOUTS_MAX)) }
    }

    /// Returns the state of the archive keys, without a request to the store.
    #[must_use]
    pub fn status(&self) -> ArchiveKeysStatus {
        let status = self.keys.status();
        match self.cluster() {
            Ok(_) => status,
            Err(error) => ArchiveKeysStatus { problem: Some(error.to_string()), ..status },
        }
    }

    /// Creates the key for later uploads, and removes the wrappings under root keys that this node
    /// does not have.
    ///
    /// # Errors
    ///
    /// Fails if the store is unavailable, or has a key that this node cannot unwrap.
    pub async fn rotate(&self) -> Result<(), String> {
        self.rotate_key().await.map_err(|error| error.to_string())
    }

    /// Does the work of [`rotate`](Self::rotate), with a typed error.
    pub(super) async fn rotate_key(&self) -> Result<(), ArchiveKeyError> {
        self.keys.rotate(self.cluster()?, self.restore_sources()).await
    }

    /// Returns the key for uploads, after checking the key objects if that is due.
    pub(super) async fn upload_key(&self) -> Result<(ClusterId, DataKey), ArchiveKeyError> {
        let cluster = self.cluster()?;
        Ok((cluster, self.keys.active(cluster, || self.restore_sources()).await?))
    }

    /// Returns the cluster, once it has a feature level at which nodes write (rule U3).
    fn cluster(&self) -> Result<ClusterId, ArchiveKeyError> {
        let view = self.view();
        match view.cluster {
            Some(cluster) if view.level >= OLDEST_LEVEL => Ok(cluster),
            Some(_) | None => Err(ArchiveKeyError::LevelTooLow),
        }
    }

    fn restore_sources(&self) -> BTreeSet<ClusterId> {
        let view = self.view();
        let origins = view.partitions.values().filter_map(|one| one.origin);
        origins.filter(|origin| !origin.is_in_backup()).map(|origin| origin.home.cluster).collect()
    }

    async fn upload(&self, name: &str, content: Bytes) -> Result<(), ObjectError> {
        let (cluster, key) = self.upload_key().await?;
        let salt = self.keys.keyring.random();
        let content_bytes = content.len() as u64;
        let header = ObjectHeader { cluster, key: key.id(), salt, content_bytes };
        let cipher = ObjectCipher::new(&key.secret, &header, name);
        let mut object = header.encode();
        object.reserve_exact((encrypted_size(content_bytes) - HEADER_BYTES) as usize);
        for (number, chunk) in (0..).zip(content.chunks(CHUNK_BYTES as usize)) {
            object.extend_from_slice(&cipher.encrypt(number, chunk));
            // Let other tasks run.
            tokio::task::yield_now().await;
        }
        self.objects.put(name, object.into()).await?;
        self.layouts().put(name.to_owned(), Layout::Encrypted(header));
        // The key may have been deleted, or stored while another store was mounted (rule E1).
        self.keys.confirm(cluster, &key).await.map_err(ObjectError::from)
    }

    async fn read(&self, name: &str, part: Range<u64>) -> Result<(Bytes, u64), ObjectError> {
        let cached = self.layouts().get(name).copied();
        let mut layout = match cached {
            Some(layout) => layout,
            None => self.read_layout(name).await?,
        };
        for _ in 0..READ_ATTEMPTS_MAX {
            if let Some(read) = self.read_as(name, layout, part.clone()).await? {
                return Ok(read);
            }
            // The object may have been overwritten since its layout was read.
            let current = self.read_layout(name).await?;
            if current == layout {
                tracing::warn!(name, "the encrypted object is corrupt: authentication failed");
                return Ok((Bytes::new(), 0));
            }
            layout = current;
        }
        Err(ObjectError::Failed("the object changed while it was read".to_owned()))
    }

    async fn read_layout(&self, name: &str) -> Result<Layout, ObjectError> {
        let (start, size) = self.read_stored(name, 0..HEADER_BYTES).await?;
        let layout = match is_encrypted_object(&start) {
            true => ObjectHeader::decode(&start).map_or(Layout::Corrupt, Layout::Encrypted),
            false => Layout::Plain(size),
        };
        self.layouts().put(name.to_owned(), layout);
        Ok(layout)
    }

    /// Reads a range of the content. Returns `None` if the object does not match `layout`.
    async fn read_as(
        &self,
        name: &str,
        layout: Layout,
        part: Range<u64>,
    ) -> Result<Option<(Bytes, u64)>, ObjectError> {
        let header = match layout {
            Layout::Encrypted(header) => header,
            Layout::Corrupt => return Ok(None),
            Layout::Plain(size) => {
                let read = self.objects.get(name, part).await?;
                return Ok((read.1 == size).then_some(read));
            }
        };
        let size = header.content_bytes;
        let part = part.start..part.end.min(size);
        if part.is_empty() {
            let is_same = self.read_layout(name).await? == layout;
            return Ok(is_same.then_some((Bytes::new(), size)));
        }
        // A read of the first chunk includes the header. Otherwise a segment with a corrupt header
        // would pass verification on a node that has cached it, and be evicted.
        let chunks = header.stored_range(&part);
        let is_first = part.start < CHUNK_BYTES;
        let (start, prefix) = if is_first { (0, header.encode()) } else { (chunks.start, vec![]) };
        let (stored, stored_size) = self.read_stored(name, start..chunks.end).await?;
        if stored_size != encrypted_size(size) || !stored.starts_with(&prefix) {
            return Ok(None);
        }
        let stored = stored.slice(prefix.len()..);
        let key = self.keys.get(header.cluster, header.key).await?;
        let content = ObjectCipher::new(&key.secret, &header, name).decrypt(&part, &stored);
        Ok(content.map(|content| (content, size)))
    }

    /// Reads stored bytes. An incomplete response is an error, so that it is not taken for damage.
    async fn read_stored(&self, name: &str, part: Range<u64>) -> Result<(Bytes, u64), ObjectError> {
        let (bytes, size) = self.objects.get(name, part.clone()).await?;
        if (bytes.len() as u64) < part.end.min(size).saturating_sub(part.start) {
            return Err(ObjectError::Failed("incomplete response".to_owned()));
        }
        Ok((bytes, size))
    }

    fn view(&self) -> Arc<View> {
        self.view.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn layouts(&self) -> MutexGuard<'_, LruCache<String, Layout>> {
        self.layouts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether an object is a store marker or a node marker. Those hold no data, and nodes of any
/// version read them.
fn is_marker(name: &str) -> bool {
    matches!(name.split('/').nth(1), Some("store" | "nodes"))
}

impl ObjectStore for EncryptedStore {
    fn kind(&self) -> &'static str {
        self.objects.kind()
    }

    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> ObjectFuture<'a, ()> {
        match is_marker(name) {
            true => self.objects.put(name, content),
            false => Box::pin(self.upload(name, content)),
        }
    }

    fn get<'a>(&'a self, name: &'a str, part: Range<u64>) -> ObjectFuture<'a, (Bytes, u64)> {
        match is_marker(name) {
            true => self.objects.get(name, part),
            false => Box::pin(self.read(name, part)),
        }
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str) -> ObjectFuture<'a, Vec<String>> {
        self.objects.list(prefix, after)
    }

    fn remove<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        self.layouts().pop(name);
        self.objects.remove(name)
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use sprawl_core::broker::ArchiveOptions;
    use sprawl_core::broker::log::Segment;
    use sprawl_core::cluster::remote::RemotePartition;
    use sprawl_core::ids::{EntryIndex, Epoch, Offset, PartitionId};
    use sprawl_core::time::WallTime;

    use super::*;
    use crate::archive::folder::Folder;
    use crate::archive::{Archive, ArchiveClient, ArchiveReadError};
    use crate::keyring::{KeyringIo, RootKeys, SaveFuture};

    const HOME: RemotePartition =
        RemotePartition { cluster: ClusterId(7), partition: PartitionId(1) };
    const CONTENT: Bytes = Bytes::from_static(&[1; 200]);

    async fn client(bucket: &std::path::Path, has_key: bool) -> ArchiveClient {
        let save = |_: Vec<u8>| -> SaveFuture { Box::pin(std::future::ready(Ok(()))) };
        let io = KeyringIo { save: Box::new(save), now: Box::new(|| WallTime(1)) };
        let roots = RootKeys::new(&[[1; 32]]).expect("one key");
        let keyring = Keyring::open(None, roots, rand::random(), io).await.expect("a keyring");
        let view = View { cluster: Some(HOME.cluster), level: OLDEST_LEVEL, ..View::default() };
        let objects = Arc::new(Folder::open(bucket).expect("open folder"));
        let archive = Archive { objects, options: ArchiveOptions::default() };
        let view = Arc::new(RwLock::new(Arc::new(view)));
        ArchiveClient::new(archive, has_key.then_some(keyring), view)
    }

    fn flip_bit(object: &std::path::Path, at: usize) {
        let mut bytes = std::fs::read(object).expect("read the object");
        bytes[at] ^= 1;
        std::fs::write(object, bytes).expect("write the object");
    }

    #[tokio::test]
    async fn uploader_detects_a_corrupt_header() {
        let bucket = tempfile::tempdir().expect("create temp dir");
        let objects = client(bucket.path(), true).await.objects;
        for at in 0..HEADER_BYTES as usize {
            objects.put("a", CONTENT).await.expect("put succeeds");
            assert_eq!(objects.get("a", 0..200).await, Ok((CONTENT, 200)));
            flip_bit(&bucket.path().join("a"), at);
            let (_, size) = objects.get("a", 0..200).await.expect("get succeeds");
            assert_ne!(size, 200, "byte {at}");
        }
    }

    #[tokio::test]
    async fn segment_without_its_magic_is_damaged_for_a_node_with_the_key() {
        let segment = Segment {
            epoch: Epoch(1),
            first: EntryIndex(1),
            last: EntryIndex(1),
            start: Offset(0),
            end: Offset(1),
            from: WallTime(1),
            to: WallTime(1),
            log_bytes: 200,
            object_bytes: 200,
            messages: 1,
            compaction: Default::default(),
        };
        let bucket = tempfile::tempdir().expect("create temp dir");
        let name = segment.name(HOME.cluster, HOME.partition);
        client(bucket.path(), true).await.objects.put(&name, CONTENT).await.expect("put succeeds");
        let found = client(bucket.path(), false).await.find(HOME, segment).await;
        assert!(matches!(found, Err(ArchiveReadError::MissingKey(_))), "{found:?}");
        flip_bit(&bucket.path().join(&name), 0);
        let found = client(bucket.path(), true).await.find(HOME, segment).await;
        assert!(matches!(found, Err(ArchiveReadError::Damaged(_))), "{found:?}");
    }
}
