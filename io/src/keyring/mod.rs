//! The keys for encryption at rest, and their rotation.
//!
//! Root keys come from the operator and are never stored. They wrap data keys, which encrypt the
//! data. A data key is used only once its wrapped form is durable (rule E1).
//!
//! Each node has its own data keys. Encrypting once at the leader would make every replica and
//! every restore depend on cluster-wide keys. Old data keys are kept, because nothing tracks which
//! data still needs them.
//!
//! # E3. A running node accepts new root keys only if they include the active one
//!
//! *Without it:* a key file that is overwritten by mistake and then put back leaves the data keys
//! wrapped under a key that was not kept.

mod data_keys;
mod error;
mod key_source;
mod root_keys;
mod secret;
#[cfg(not(madsim))]
mod source;

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rand_chacha::ChaCha20Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};
use sprawl_core::time::WallTime;
use sprawl_core::zoo::is_planted;

pub use data_keys::{DATA_KEYS_MAX, DataKeys, KEYS_FILE};
pub use error::EncryptionError;
pub use key_source::KeySource;
pub(crate) use root_keys::{DataKey, WrappedKey};
pub use root_keys::{ROOT_KEYS_MAX, RootKeys};
pub use secret::KeyId;
pub(crate) use secret::{OVERHEAD_BYTES, SecretKey};
#[cfg(not(madsim))]
pub use source::generate_root_key;

/// The future of a durable replacement of the keys file.
pub(crate) type SaveFuture = Pin<Box<dyn Future<Output = std::io::Result<()>> + Send>>;

/// The environment of a keyring.
pub(crate) struct KeyringIo {
    /// Replaces the keys file atomically and durably.
    pub(crate) save: Box<dyn Fn(Vec<u8>) -> SaveFuture + Send + Sync>,
    /// Reads the wall clock.
    pub(crate) now: Box<dyn Fn() -> WallTime + Send + Sync>,
}

/// A node's root keys and data keys. Clones share them.
#[derive(Clone)]
pub struct Keyring(Arc<Shared>);

struct Shared {
    io: KeyringIo,
    /// The source of keys and nonces.
    rng: Mutex<ChaCha20Rng>,
    state: Mutex<State>,
    /// Held while the keys file is replaced.
    saving: tokio::sync::Mutex<()>,
    /// Locked during a reload, so that an earlier reading never replaces a later one.
    #[cfg(not(madsim))]
    source: std::sync::OnceLock<tokio::sync::Mutex<KeySource>>,
}

struct State {
    roots: Arc<RootKeys>,
    keys: Arc<DataKeys>,
    reload_failures: u64,
    reload_problem: Option<String>,
}

/// The state of a node's keys, without key material.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyringStatus {
    /// The root keys, starting with the one that wraps the data keys.
    pub root_keys: Vec<KeyId>,
    /// The key that encrypts new writes.
    pub data_key: KeyId,
    /// The creation time of that key.
    pub data_key_created: WallTime,
    /// The number of data keys.
    pub data_keys: usize,
    /// The number of failed attempts to reload the root keys since the node started.
    pub reload_failures: u64,
    /// The reason why the latest reload failed, if it did.
    pub reload_problem: Option<String>,
}

impl Keyring {
    /// Unwraps the keys in `file`, or creates the first data key. The keys file is durable and
    /// wrapped under the active root key when this returns.
    pub(crate) async fn open(
        file: Option<&[u8]>,
        roots: RootKeys,
        entropy: [u8; 32],
        io: KeyringIo,
    ) -> Result<Self, EncryptionError> {
        let mut rng = ChaCha20Rng::from_seed(entropy);
        let keys = match file {
            Some(content) => DataKeys::from_file(content, &roots)?,
            None => DataKeys(vec![new_data_key(&mut rng, (io.now)())]),
        };
        let wrapped = file.and_then(WrappedKey::decode_all);
        let is_current =
            wrapped.is_some_and(|all| all.iter().all(|key| key.root == roots.active_id()));
        let state = State {
            roots: Arc::new(roots),
            keys: Arc::new(keys),
            reload_failures: 0,
            reload_problem: None,
        };
        let keyring = Self(Arc::new(Shared {
            io,
            rng: Mutex::new(rng),
            state: Mutex::new(state),
            saving: tokio::sync::Mutex::default(),
            #[cfg(not(madsim))]
            source: std::sync::OnceLock::new(),
        }));
        if !is_current {
            keyring.save(&keyring.root_keys(), &keyring.data_keys()).await?;
        }
        Ok(keyring)
    }

    /// Returns the ids and counts of the keys.
    #[must_use]
    pub fn status(&self) -> KeyringStatus {
        let state = self.state();
        KeyringStatus {
            root_keys: state.roots.ids(),
            data_key: state.keys.active().id(),
            data_key_created: state.keys.active().created,
            data_keys: state.keys.0.len(),
            reload_failures: state.reload_failures,
            reload_problem: state.reload_problem.clone(),
        }
    }

    /// Replaces the root keys, and rewraps the data keys if the first one has changed.
    ///
    /// # Errors
    ///
    /// Fails if the keys file cannot be replaced, or if `roots` lacks the active root key: a key
    /// file that was overwritten by mistake must not become the only way to the data (rule E3). The
    /// previous keys then stay in use.
    pub async fn set_root_keys(&self, roots: RootKeys) -> Result<(), EncryptionError> {
        let _saving = self.0.saving.lock().await;
        let previous = self.root_keys().active_id();
        if !roots.ids().contains(&previous) {
            return Err(EncryptionError::ActiveRootKeyMissing(previous));
        }
        if roots.active_id() != previous {
            self.save(&roots, &self.data_keys()).await?;
            tracing::info!(root_key = %roots.active_id(), "wrapped the data keys under a new key");
        }
        self.state().roots = Arc::new(roots);
        Ok(())
    }

    /// Creates the data key for later writes. Existing data keeps its keys.
    ///
    /// # Errors
    ///
    /// Fails if the keys file cannot be replaced or is full. The previous key then stays in use.
    pub async fn rotate_data_key(&self) -> Result<(), EncryptionError> {
        let _saving = self.0.saving.lock().await;
        let mut keys = DataKeys::clone(&self.data_keys());
        if keys.0.len() >= DATA_KEYS_MAX {
            return Err(EncryptionError::TooManyKeys(DATA_KEYS_MAX));
        }
        keys.0.push(self.generate_key());
        let keys = Arc::new(keys);
        if is_planted("data-key-used-before-durable") {
            self.state().keys = keys.clone();
        }
        self.save(&self.root_keys(), &keys).await?;
        tracing::info!(data_key = %keys.active().id(), "rotated the data key");
        self.state().keys = keys;
        Ok(())
    }

    pub(crate) fn root_keys(&self) -> Arc<RootKeys> {
        self.state().roots.clone()
    }

    pub(crate) fn data_keys(&self) -> Arc<DataKeys> {
        self.state().keys.clone()
    }

    /// Creates a random key, without storing it.
    pub(crate) fn generate_key(&self) -> DataKey {
        new_data_key(&mut lock(&self.0.rng), (self.0.io.now)())
    }

    /// Returns unpredictable bytes for a nonce or a salt.
    pub(crate) fn random<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        lock(&self.0.rng).fill_bytes(&mut bytes);
        bytes
    }

    async fn save(&self, roots: &RootKeys, keys: &DataKeys) -> Result<(), EncryptionError> {
        let wrapped: Vec<_> = keys.0.iter().map(|key| roots.wrap(key, self.random())).collect();
        let saved = (self.0.io.save)(WrappedKey::encode_all(&wrapped)).await;
        saved.map_err(|error| EncryptionError::Io(error.to_string()))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0.state)
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Keyring").field(&self.status()).finish()
    }
}

fn new_data_key(rng: &mut ChaCha20Rng, created: WallTime) -> DataKey {
    let mut bytes = [0; secret::KEY_BYTES];
    rng.fill_bytes(&mut bytes);
    DataKey { secret: SecretKey::new(bytes), created }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
