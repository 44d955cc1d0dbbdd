//! Authenticated encryption (XChaCha20-Poly1305) and key derivation (HKDF-SHA-256).
//!
//! The caller supplies each nonce, because core has no entropy. A nonce has 192 bits, so random
//! ones do not repeat.
//!
//! A ciphertext is the 24-byte nonce, the encrypted bytes, and a 16-byte tag.

use std::fmt;

use chacha20poly1305::{AeadInOut as _, KeyInit as _, XChaCha20Poly1305};
use hkdf::Hkdf;
use sha2::Sha256;
use zeroize::Zeroizing;

/// The length of a key in bytes.
pub const KEY_BYTES: usize = 32;
/// The length of a nonce in bytes.
pub const NONCE_BYTES: usize = 24;
/// The length of an authentication tag in bytes.
pub const TAG_BYTES: usize = 16;
/// The number of bytes by which a ciphertext exceeds its plaintext.
pub const OVERHEAD_BYTES: usize = NONCE_BYTES + TAG_BYTES;

/// A secret key. It is never printed, and is erased from memory when dropped.
#[derive(Clone)]
pub struct CipherKey(Zeroizing<[u8; KEY_BYTES]>);

/// Error for a ciphertext that was altered, or made with another key or other associated data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("decryption failed: the data is corrupt, or was encrypted with another key")]
pub struct DecryptError;

impl CipherKey {
    /// Creates a key from random bytes.
    #[must_use]
    pub fn new(bytes: [u8; KEY_BYTES]) -> Self {
        Self(Zeroizing::new(bytes))
    }

    /// Derives a key from a secret of any length. Each `purpose` gives an independent key.
    #[must_use]
    pub fn derive(secret: &[u8], purpose: &[u8]) -> Self {
        let mut key = Self::new([0; KEY_BYTES]);
        let expanded = Hkdf::<Sha256>::new(None, secret).expand(purpose, &mut *key.0);
        expanded.expect("HKDF can produce 32 bytes");
        key
    }

    /// Returns the secret bytes, for wrapping the key or deriving others from it.
    #[must_use]
    pub fn secret(&self) -> &[u8; KEY_BYTES] {
        &self.0
    }

    /// Returns a public identifier, which reveals nothing about the key.
    #[must_use]
    pub fn id(&self) -> u64 {
        let derived = Self::derive(self.secret(), b"sprawl key id");
        u64::from_be_bytes(*derived.0.first_chunk().expect("a key has more than 8 bytes"))
    }

    /// Appends the nonce, the encrypted `plaintext` and the tag to `output`. The tag also covers
    /// `associated`, which is not stored.
    pub fn encrypt_into(
        &self,
        nonce: [u8; NONCE_BYTES],
        associated: &[u8],
        plaintext: &[u8],
        output: &mut Vec<u8>,
    ) {
        output.reserve(plaintext.len() + OVERHEAD_BYTES);
        output.extend_from_slice(&nonce);
        let start = output.len();
        output.extend_from_slice(plaintext);
        let body = (&mut output[start..]).into();
        let tag = self.aead().encrypt_inout_detached(&nonce.into(), associated, body);
        output.extend_from_slice(&tag.expect("the plaintext is shorter than 256 GiB"));
    }

    /// Decrypts the output of [`encrypt_into`](Self::encrypt_into).
    ///
    /// # Errors
    ///
    /// Fails unless the key, the associated data and the ciphertext are all the original ones.
    pub fn decrypt(&self, associated: &[u8], ciphertext: &[u8]) -> Result<Vec<u8>, DecryptError> {
        let (nonce, rest) = ciphertext.split_first_chunk::<NONCE_BYTES>().ok_or(DecryptError)?;
        let (body, tag) = rest.split_last_chunk::<TAG_BYTES>().ok_or(DecryptError)?;
        let mut plaintext = body.to_vec();
        let body = plaintext.as_mut_slice().into();
        let verified =
            self.aead().decrypt_inout_detached(nonce.into(), associated, body, tag.into());
        verified.map(|()| plaintext).map_err(|_| DecryptError)
    }

    fn aead(&self) -> XChaCha20Poly1305 {
        XChaCha20Poly1305::new(self.secret().into())
    }
}

impl fmt::Debug for CipherKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CipherKey({:016x})", self.id())
    }
}
