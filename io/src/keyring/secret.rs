//! A secret key together with its id.

use std::fmt;

use serde::{Deserialize, Serialize};
use sprawl_core::cipher::{CipherKey, NONCE_BYTES};
pub(crate) use sprawl_core::cipher::{KEY_BYTES, OVERHEAD_BYTES};

/// A value that is never used twice with one key.
pub(crate) type Nonce = [u8; NONCE_BYTES];

/// The public fingerprint of a key. It is displayed as 16 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyId([u8; 8]);

/// A key, with its id computed once.
#[derive(Clone, Debug)]
pub(crate) struct SecretKey {
    key: CipherKey,
    id: KeyId,
}

impl KeyId {
    pub(crate) fn from_bytes(bytes: [u8; 8]) -> Self {
        Self(bytes)
    }

    pub(crate) fn to_bytes(self) -> [u8; 8] {
        self.0
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl SecretKey {
    pub(super) fn new(bytes: [u8; KEY_BYTES]) -> Self {
        Self::of(CipherKey::new(bytes))
    }

    fn of(key: CipherKey) -> Self {
        Self { id: KeyId(key.id().to_be_bytes()), key }
    }

    pub(crate) fn id(&self) -> KeyId {
        self.id
    }

    /// Derives the key of one object.
    pub(crate) fn derive(&self, salt: &[u8]) -> Self {
        Self::of(CipherKey::derive(self.key.secret(), &[&b"sprawl object key "[..], salt].concat()))
    }

    /// Returns the nonce, the ciphertext and a tag that also covers `context`.
    pub(crate) fn encrypt(&self, nonce: Nonce, context: &[u8], plaintext: &[u8]) -> Vec<u8> {
        let mut ciphertext = Vec::new();
        self.key.encrypt_into(nonce, context, plaintext, &mut ciphertext);
        ciphertext
    }

    /// Returns `None` unless the ciphertext is authentic.
    pub(crate) fn decrypt(&self, context: &[u8], ciphertext: &[u8]) -> Option<Vec<u8>> {
        self.key.decrypt(context, ciphertext).ok()
    }

    pub(super) fn wrap_key(&self, nonce: Nonce, context: &[u8], other: &Self) -> Vec<u8> {
        self.encrypt(nonce, context, other.key.secret())
    }

    pub(super) fn unwrap_key(&self, context: &[u8], ciphertext: &[u8]) -> Option<Self> {
        self.decrypt(context, ciphertext)?.try_into().ok().map(Self::new)
    }
}
