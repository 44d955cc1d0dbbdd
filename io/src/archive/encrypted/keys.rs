//! The archive keys: data keys that are stored in the bucket, wrapped under the root keys.
//!
//! `CLUSTER/keys/ID` holds one key, wrapped once under each root key. The object is only ever
//! overwritten, never deleted, so nodes that disagree about the root keys cannot lose it (rule E4).
//! Nodes add wrappings by themselves. Only a rotation that an operator requests removes any.
//!
//! The keys are in the bucket because a restore has nothing else. They are separate objects so that
//! a rotation does not have to rewrite every segment.
//!
//! # E4. A key object is never deleted, and loses a wrapping only on an operator's rotation
//!
//! *Without it:* during a rollout, two nodes with different active root keys each remove the
//! other's wrapping.
//!
//! # E5. A node uploads to an encrypted archive only if it unwraps all of its keys
//!
//! *Without it:* one misconfigured node uploads plaintext, or objects that the cluster's root key
//! cannot restore.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use sprawl_core::ids::ClusterId;
use sprawl_core::level::OLDEST_LEVEL;
use sprawl_core::small_limits::Limit;
use sprawl_core::time::WallTime;
use tokio::time::Instant;

use crate::archive::objects::{LISTED_MAX, ObjectError, ObjectStore};
use crate::archive::{LOOKUP_CONCURRENCY, REQUEST_TIMEOUT, with_timeout};
use crate::keyring::{DATA_KEYS_MAX, DataKey, KeyId, Keyring, RootKeys, WrappedKey};

/// The interval at which a node checks the key objects, and learns of keys that others created.
const SYNC_INTERVAL: Duration = Duration::from_secs(300);
/// The time for which the error of a failed check is returned without another attempt.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of wrappings of one key.
const WRAPPINGS_MAX: usize = 64;
/// Maximum size of a key object.
const OBJECT_BYTES_MAX: u64 = 64 << 10;
/// Maximum number of cached keys of other clusters.
const FOREIGN_KEYS_MAX: Limit<usize> = Limit::new(4 * DATA_KEYS_MAX, "foreign-keys", &[1, 2]);

/// The reason why an archive key cannot be loaded or stored.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum ArchiveKeyError {
    #[error("encrypted uploads wait until all nodes support feature level {OLDEST_LEVEL}")]
    LevelTooLow,
    #[error("wrong root key: the key object {name} needs root key {needed}, not {given}")]
    WrongRootKey { name: String, needed: KeyId, given: String },
    #[error("the key object {name} is missing or corrupt, so its data cannot be decrypted")]
    Lost { name: String },
    #[error("the limit of {DATA_KEYS_MAX} archive keys is reached")]
    TooManyKeys,
    #[error("failed to list the key objects: {0}")]
    List(ObjectError),
    #[error("failed to read the key object {name}: {error}")]
    Download { name: String, error: ObjectError },
    #[error("incomplete response for the key object {name}")]
    Incomplete { name: String },
    #[error("failed to upload the key object {name}: {error}")]
    Upload { name: String, error: ObjectError },
}

impl ArchiveKeyError {
    /// Whether the store works, but this node cannot get the key.
    pub(crate) fn is_missing_key(&self) -> bool {
        matches!(self, Self::WrongRootKey { .. } | Self::Lost { .. })
    }
}

impl From<ArchiveKeyError> for ObjectError {
    fn from(error: ArchiveKeyError) -> Self {
        match error.is_missing_key() {
            true => Self::MissingKey(error.to_string()),
            false => Self::Failed(error.to_string()),
        }
    }
}

/// The keys of a cluster's archive, as one node last saw them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveKeysStatus {
    /// The key for this node's uploads, once it has one.
    pub data_key: Option<KeyId>,
    /// The number of archive keys.
    pub data_keys: usize,
    /// The root keys that unwrap at least one archive key.
    pub root_keys: BTreeSet<KeyId>,
    /// Whether the node's active root key unwraps all archive keys.
    pub is_current: bool,
    /// The reason why the latest check of the keys failed, if it did.
    pub problem: Option<String>,
}

/// The treatment of wrappings under root keys that this node does not have.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OtherRoots {
    Keep,
    Remove,
}

/// A node's access to the archive keys.
#[derive(Debug)]
pub(super) struct ArchiveKeys {
    objects: Arc<dyn ObjectStore>,
    pub(super) keyring: Keyring,
    /// Held while the key objects are checked.
    syncing: tokio::sync::Mutex<()>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The keys of this cluster that are, or were, in the bucket.
    own: BTreeMap<KeyId, DataKey>,
    foreign: BTreeMap<KeyId, DataKey>,
    /// The root keys of the latest check, and the time of the next.
    checked: Option<(Vec<KeyId>, Instant)>,
    /// The root keys under which the latest successful check left the keys wrapped.
    wrapped_under: BTreeSet<KeyId>,
    problem: Option<ArchiveKeyError>,
}

impl State {
    /// The newest key.
    fn active(&self) -> Option<&DataKey> {
        self.own.values().max_by_key(|key| (key.created, key.id()))
    }
}

fn prefix(cluster: ClusterId) -> String {
    format!("{cluster}/keys/")
}

fn name(cluster: ClusterId, id: KeyId) -> String {
    format!("{}{id}", prefix(cluster))
}

impl ArchiveKeys {
    pub(super) fn new(objects: Arc<dyn ObjectStore>, keyring: Keyring) -> Self {
        Self { objects, keyring, syncing: Default::default(), state: Mutex::default() }
    }

    pub(super) fn status(&self) -> ArchiveKeysStatus {
        let root = self.keyring.root_keys().active_id();
        let state = self.state();
        let is_checked = state.checked.as_ref().is_some_and(|(roots, _)| roots.contains(&root));
        ArchiveKeysStatus {
            data_key: state.active().map(DataKey::id),
            data_keys: state.own.len(),
            root_keys: state.wrapped_under.clone(),
            is_current: is_checked && state.problem.is_none(),
            problem: state.problem.as_ref().map(ArchiveKeyError::to_string),
        }
    }

    /// Returns the key for uploads. First checks the key objects if that is due, or if the root
    /// keys have changed. `sources` lists the clusters from which topics were restored.
    pub(super) async fn active(
        &self,
        cluster: ClusterId,
        sources: impl FnOnce() -> BTreeSet<ClusterId>,
    ) -> Result<DataKey, ArchiveKeyError> {
        let _syncing = self.syncing.lock().await;
        let roots = self.keyring.root_keys();
        let is_fresh =
            |(ids, due): &(Vec<KeyId>, Instant)| *ids == roots.ids() && Instant::now() < *due;
        let is_due = !self.state().checked.as_ref().is_some_and(is_fresh);
        if is_due {
            self.sync(cluster, sources(), &roots, OtherRoots::Keep).await?;
        }
        let state = self.state();
        match &state.problem {
            Some(problem) => Err(problem.clone()),
            None => Ok(state.active().expect("a successful check leaves a key").clone()),
        }
    }

    /// Wraps all keys under exactly this node's root keys, and creates a key for later uploads.
    pub(super) async fn rotate(
        &self,
        cluster: ClusterId,
        sources: BTreeSet<ClusterId>,
    ) -> Result<(), ArchiveKeyError> {
        let _syncing = self.syncing.lock().await;
        let roots = self.keyring.root_keys();
        self.sync(cluster, sources, &roots, OtherRoots::Remove).await?;
        self.create(cluster, &roots).await
    }

    /// Returns the key of an object. A missing key makes the object unavailable, never corrupt.
    pub(super) async fn get(
        &self,
        cluster: ClusterId,
        id: KeyId,
    ) -> Result<DataKey, ArchiveKeyError> {
        if let Some(key) = self.cached(id) {
            return Ok(key);
        }
        let name = name(cluster, id);
        let roots = self.keyring.root_keys();
        let wrapped = self.download(&name).await?;
        let key = unwrap_any(&name, &wrapped, &roots)?;
        let key = key.ok_or(ArchiveKeyError::Lost { name })?;
        let mut state = self.state();
        if FOREIGN_KEYS_MAX.is_reached(state.foreign.len()) {
            state.foreign.pop_first();
        }
        state.foreign.insert(key.id(), key.clone());
        Ok(key)
    }

    /// Checks that a key is in the bucket, and uploads it again if not.
    pub(super) async fn confirm(
        &self,
        cluster: ClusterId,
        key: &DataKey,
    ) -> Result<(), ArchiveKeyError> {
        let name = name(cluster, key.id());
        let wrapped = self.download(&name).await?;
        self.rewrap(&name, key, wrapped, &self.keyring.root_keys(), OtherRoots::Keep).await?;
        Ok(())
    }

    async fn sync(
        &self,
        cluster: ClusterId,
        sources: BTreeSet<ClusterId>,
        roots: &RootKeys,
        others: OtherRoots,
    ) -> Result<(), ArchiveKeyError> {
        let result = async {
            let mut wrapped_under = self.sync_own(cluster, roots, others).await?;
            if wrapped_under.is_empty() {
                self.create(cluster, roots).await?;
                // A node with another root key may have created a key at the same time.
                wrapped_under = self.sync_own(cluster, roots, others).await?;
            }
            for source in sources.into_iter().filter(|source| *source != cluster) {
                self.sync_source(source, roots).await?;
            }
            Ok::<_, ArchiveKeyError>(wrapped_under)
        };
        let result = result.await;
        let mut state = self.state();
        let interval = if result.is_ok() { SYNC_INTERVAL } else { RETRY_INTERVAL };
        state.checked = Some((roots.ids(), Instant::now() + interval));
        state.problem = result.as_ref().err().cloned();
        state.wrapped_under = result?;
        Ok(())
    }

    /// Loads and rewraps this cluster's keys, and restores those that are missing from the bucket.
    /// Returns the root keys that wrap any of them.
    ///
    /// Fails on a key that no root key of this node unwraps: with a second root key in the bucket,
    /// neither would suffice for a restore.
    async fn sync_own(
        &self,
        cluster: ClusterId,
        roots: &RootKeys,
        others: OtherRoots,
    ) -> Result<BTreeSet<KeyId>, ArchiveKeyError> {
        let mut stored = self.download_all(cluster).await?;
        for (name, wrapped) in &stored {
            let cached = wrapped.first().and_then(|wrapped| self.cached(wrapped.id));
            match cached.map_or_else(|| unwrap_any(name, wrapped, roots), |key| Ok(Some(key)))? {
                Some(key) => drop(self.state().own.insert(key.id(), key)),
                None => tracing::warn!(name, "the key object is corrupt"),
            }
        }
        let keys: Vec<DataKey> = self.state().own.values().cloned().collect();
        let mut wrapped_under = BTreeSet::new();
        for key in &keys {
            let name = name(cluster, key.id());
            let wrapped = stored.remove(&name).unwrap_or_default();
            wrapped_under.extend(self.rewrap(&name, key, wrapped, roots, others).await?);
        }
        Ok(wrapped_under)
    }

    /// Adds this node's root keys to the keys of a cluster whose objects it still reads.
    async fn sync_source(
        &self,
        source: ClusterId,
        roots: &RootKeys,
    ) -> Result<(), ArchiveKeyError> {
        for (name, wrapped) in self.download_all(source).await? {
            if let Ok(Some(key)) = unwrap_any(&name, &wrapped, roots) {
                self.rewrap(&name, &key, wrapped, roots, OtherRoots::Keep).await?;
            }
        }
        Ok(())
    }

    /// Creates a key, which is used only once it is in the bucket (rule E1).
    async fn create(&self, cluster: ClusterId, roots: &RootKeys) -> Result<(), ArchiveKeyError> {
        let mut key = self.keyring.generate_key();
        let (count, newest) = {
            let state = self.state();
            (state.own.len(), state.active().map(|key| key.created))
        };
        if count >= DATA_KEYS_MAX {
            return Err(ArchiveKeyError::TooManyKeys);
        }
        // The new key must be the newest, whatever the clocks of other nodes say.
        key.created = key.created.max(WallTime(newest.map_or(0, |newest| newest.0 + 1)));
        self.rewrap(&name(cluster, key.id()), &key, Vec::new(), roots, OtherRoots::Keep).await?;
        tracing::info!(key = %key.id(), "created an archive key");
        self.state().own.insert(key.id(), key);
        Ok(())
    }

    /// Overwrites a key object, which holds `stored`, unless it has the right wrappings. Returns
    /// the root keys that then wrap the key.
    async fn rewrap(
        &self,
        name: &str,
        key: &DataKey,
        stored: Vec<WrappedKey>,
        roots: &RootKeys,
        others: OtherRoots,
    ) -> Result<BTreeSet<KeyId>, ArchiveKeyError> {
        let roots_of = |all: &[WrappedKey]| all.iter().map(|one| one.root).collect::<BTreeSet<_>>();
        let before = roots_of(&stored);
        let ids = roots.ids();
        let mut wrapped = roots.wrap_each(key, || self.keyring.random());
        if others == OtherRoots::Keep {
            wrapped.extend(stored.into_iter().filter(|one| !ids.contains(&one.root)));
            wrapped.truncate(WRAPPINGS_MAX);
        }
        let after = roots_of(&wrapped);
        if after != before {
            let put = self.objects.put(name, WrappedKey::encode_all(&wrapped).into());
            let uploaded = with_timeout(REQUEST_TIMEOUT, put).await;
            uploaded.map_err(|error| ArchiveKeyError::Upload { name: name.to_owned(), error })?;
        }
        Ok(after)
    }

    /// Downloads the key objects of a cluster, by name.
    async fn download_all(
        &self,
        cluster: ClusterId,
    ) -> Result<BTreeMap<String, Vec<WrappedKey>>, ArchiveKeyError> {
        let prefix = prefix(cluster);
        let mut names = Vec::<String>::new();
        // Nodes that rotate at the same time may exceed the limit slightly.
        while names.len() < 2 * DATA_KEYS_MAX {
            let after = names.last().cloned().unwrap_or_default();
            let page = with_timeout(REQUEST_TIMEOUT, self.objects.list(&prefix, &after)).await;
            let page = page.map_err(ArchiveKeyError::List)?;
            let is_last = !LISTED_MAX.is_reached(page.len());
            names.extend(page);
            if is_last {
                break;
            }
        }
        let downloads = stream::iter(names).map(|name| self.download_named(name));
        downloads.buffered(LOOKUP_CONCURRENCY).try_collect().await
    }

    async fn download_named(
        &self,
        name: String,
    ) -> Result<(String, Vec<WrappedKey>), ArchiveKeyError> {
        let wrapped = self.download(&name).await?;
        Ok((name, wrapped))
    }

    /// Returns the wrappings in a key object, or none if it is missing or corrupt.
    async fn download(&self, name: &str) -> Result<Vec<WrappedKey>, ArchiveKeyError> {
        match with_timeout(REQUEST_TIMEOUT, self.objects.get(name, 0..OBJECT_BYTES_MAX)).await {
            Ok((bytes, size)) if (bytes.len() as u64) < size.min(OBJECT_BYTES_MAX) => {
                Err(ArchiveKeyError::Incomplete { name: name.to_owned() })
            }
            Ok((bytes, _)) => Ok(WrappedKey::decode_all(&bytes).unwrap_or_default()),
            Err(ObjectError::Absent) => Ok(Vec::new()),
            Err(error) => Err(ArchiveKeyError::Download { name: name.to_owned(), error }),
        }
    }

    fn cached(&self, id: KeyId) -> Option<DataKey> {
        let state = self.state();
        state.own.get(&id).or_else(|| state.foreign.get(&id)).cloned()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Unwraps the key in a key object. Returns `None` if the object has no wrappings.
fn unwrap_any(
    name: &str,
    wrapped: &[WrappedKey],
    roots: &RootKeys,
) -> Result<Option<DataKey>, ArchiveKeyError> {
    let Some(first) = wrapped.first() else { return Ok(None) };
    match wrapped.iter().find_map(|one| roots.unwrap_key(one)) {
        Some(key) => Ok(Some(key)),
        None => Err(ArchiveKeyError::WrongRootKey {
            name: name.to_owned(),
            needed: first.root,
            given: roots.describe(),
        }),
    }
}
