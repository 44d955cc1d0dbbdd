//! Root keys, which the operator provides, and the data keys that they wrap.
//!
//! The `keys` file and the archive's key objects both hold a list of wrapped keys. The list is
//! stored as `sprawlk1`, a frame, and the CRC32C of both. For each key, the frame holds its id, its
//! creation time, the id of the root key, and the ciphertext.

use serde::{Deserialize, Serialize};
use sprawl_core::checksum::crc32c;
use sprawl_core::time::WallTime;
use sprawl_core::wire;

use super::secret::{KEY_BYTES, KeyId, Nonce, SecretKey};

/// Maximum number of root keys that a node is given at once.
pub const ROOT_KEYS_MAX: usize = 8;
/// Marks a list of wrapped keys. The last byte is the format version.
const MAGIC: [u8; 8] = *b"sprawlk1";

/// The root keys of a node. The first wraps keys, and all of them unwrap.
#[derive(Clone, Debug)]
pub struct RootKeys(Vec<SecretKey>);

/// A key that encrypts data.
#[derive(Clone, Debug)]
pub(crate) struct DataKey {
    pub(crate) secret: SecretKey,
    pub(crate) created: WallTime,
}

/// A data key, encrypted under a root key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct WrappedKey {
    pub(crate) id: KeyId,
    created: WallTime,
    pub(crate) root: KeyId,
    ciphertext: Vec<u8>,
}

impl RootKeys {
    /// Creates the list. Returns `None` unless there are 1 to [`ROOT_KEYS_MAX`] keys.
    #[must_use]
    pub fn new(keys: &[[u8; KEY_BYTES]]) -> Option<Self> {
        let mut distinct: Vec<SecretKey> = Vec::new();
        for key in keys.iter().take(ROOT_KEYS_MAX).copied().map(SecretKey::new) {
            if distinct.iter().all(|other| other.id() != key.id()) {
                distinct.push(key);
            }
        }
        (1..=ROOT_KEYS_MAX).contains(&keys.len()).then_some(Self(distinct))
    }

    /// The id of the key that wraps.
    #[must_use]
    pub fn active_id(&self) -> KeyId {
        self.0[0].id()
    }

    /// The ids of all keys, starting with the active one.
    #[must_use]
    pub fn ids(&self) -> Vec<KeyId> {
        self.0.iter().map(SecretKey::id).collect()
    }

    /// Lists the ids for an error message.
    pub(crate) fn describe(&self) -> String {
        self.ids().iter().map(KeyId::to_string).collect::<Vec<_>>().join(", ")
    }

    /// Wraps `key` under the active root key.
    pub(crate) fn wrap(&self, key: &DataKey, nonce: Nonce) -> WrappedKey {
        WrappedKey::new(&self.0[0], key, nonce)
    }

    /// Wraps `key` once under each root key.
    pub(crate) fn wrap_each(&self, key: &DataKey, nonce: impl Fn() -> Nonce) -> Vec<WrappedKey> {
        self.0.iter().map(|root| WrappedKey::new(root, key, nonce())).collect()
    }

    /// Returns `None` if another root key wrapped the key, or if it was altered.
    pub(crate) fn unwrap_key(&self, wrapped: &WrappedKey) -> Option<DataKey> {
        let root = self.0.iter().find(|root| root.id() == wrapped.root)?;
        let context = context(wrapped.id, wrapped.created);
        let secret = root.unwrap_key(&context, &wrapped.ciphertext)?;
        Some(DataKey { secret, created: wrapped.created })
    }
}

impl DataKey {
    pub(crate) fn id(&self) -> KeyId {
        self.secret.id()
    }
}

impl WrappedKey {
    fn new(root: &SecretKey, key: &DataKey, nonce: Nonce) -> Self {
        let id = key.id();
        let created = key.created;
        let ciphertext = root.wrap_key(nonce, &context(id, created), &key.secret);
        Self { id, created, root: root.id(), ciphertext }
    }

    /// Encodes a list as the content of a file or an object.
    pub(crate) fn encode_all(keys: &[Self]) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        wire::encode_into(&keys, &mut bytes);
        let checksum = crc32c(&bytes);
        bytes.extend_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// Decodes a list, which is never empty. Returns `None` if it is corrupt.
    pub(crate) fn decode_all(bytes: &[u8]) -> Option<Vec<Self>> {
        let (content, checksum) = bytes.split_last_chunk::<4>()?;
        let frame = content.strip_prefix(&MAGIC)?;
        if crc32c(content) != u32::from_le_bytes(*checksum) {
            return None;
        }
        wire::decode::<Vec<Self>>(frame).ok().filter(|keys| !keys.is_empty())
    }
}

/// The associated data of a wrapped key.
fn context(id: KeyId, created: WallTime) -> Vec<u8> {
    [MAGIC, id.to_bytes(), created.0.to_le_bytes()].concat()
}
