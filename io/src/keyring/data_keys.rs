//! The data keys of one data directory.

use super::error::EncryptionError;
use super::root_keys::{DataKey, RootKeys, WrappedKey};
use super::secret::{KeyId, SecretKey};

/// The name of the file that holds a directory's wrapped data keys.
pub const KEYS_FILE: &str = "keys";
/// Maximum number of data keys of a directory, and of a cluster's archive.
pub const DATA_KEYS_MAX: usize = 1_024;

/// The data keys of a directory, oldest first. The last encrypts new writes.
#[derive(Clone, Debug)]
pub struct DataKeys(pub(super) Vec<DataKey>);

impl DataKeys {
    /// Unwraps the keys in the content of a [`KEYS_FILE`].
    ///
    /// # Errors
    ///
    /// Fails if the file is corrupt, or if none of `roots` has wrapped its keys.
    pub fn from_file(content: &[u8], roots: &RootKeys) -> Result<Self, EncryptionError> {
        let wrapped = WrappedKey::decode_all(content).ok_or(EncryptionError::KeysCorrupt)?;
        let unwrap = |key: &WrappedKey| match roots.unwrap_key(key) {
            Some(key) => Ok(key),
            None if roots.ids().contains(&key.root) => Err(EncryptionError::KeysCorrupt),
            None => {
                Err(EncryptionError::WrongRootKey { needed: key.root, given: roots.describe() })
            }
        };
        wrapped.iter().map(unwrap).collect::<Result<_, _>>().map(Self)
    }

    /// Whether these keys include each of the `earlier` ones. For the simulator's checks.
    #[must_use]
    pub fn includes(&self, earlier: &Self) -> bool {
        earlier.0.iter().all(|key| self.get(key.id()).is_some())
    }

    /// The key for new writes.
    pub(crate) fn active(&self) -> &DataKey {
        self.0.last().expect("a directory has at least one data key")
    }

    /// Finds a key. Most reads are of recent data, so the search starts with the newest.
    pub(crate) fn get(&self, id: KeyId) -> Option<&SecretKey> {
        self.0.iter().rfind(|key| key.id() == id).map(|key| &key.secret)
    }
}
