//! Keyring files and the envelope of end-to-end encryption.

use std::fmt;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom as _, SystemRandom};
use zeroize::Zeroizing;

use crate::error::{Error, require};

const MAGIC: &[u8] = b"\x89SPE";
const VERSION: u8 = 1;
/// The length of the magic, the version and the key id's length.
const FIXED_BYTES: usize = MAGIC.len() + 2;
const TAG_BYTES: usize = 16;
const ID_BYTES_MAX: usize = 64;

/// A list of named AES-256 keys. The first encrypts, and all decrypt. Clones share the keys.
#[derive(Clone)]
pub struct Keyring {
    /// Never empty.
    keys: Arc<[Key]>,
}

struct Key {
    id: String,
    cipher: LessSafeKey,
}

/// The reason that a keyring rejects a payload.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecryptionError {
    /// The payload is null, or does not start with the magic bytes.
    #[error("the payload is not encrypted")]
    NotEncrypted,
    /// The envelope has this version, which the client does not know.
    #[error("the envelope has the unknown version {0}")]
    UnknownVersion(u8),
    /// The keyring has no key with this id.
    #[error("key {0:?} is not in the keyring")]
    UnknownKey(String),
    /// The envelope is malformed, or fails authentication.
    #[error("the message was altered, or encrypted with another key")]
    Tampered,
}

impl Keyring {
    /// The length of a key.
    pub const KEY_BYTES: usize = 32;
    /// The largest keyring file.
    pub const FILE_BYTES_MAX: usize = 1 << 20;

    /// Creates a keyring from ids and keys, for example those of a secret manager.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] for an invalid or repeated id, a key of another length, or no keys.
    pub fn new(
        keys: impl IntoIterator<Item = (impl Into<String>, impl AsRef<[u8]>)>,
    ) -> Result<Self, Error> {
        let mut list: Vec<Key> = Vec::new();
        // The errors give a position, because a misplaced secret could be in the id.
        for (number, (id, secret)) in (1..).zip(keys) {
            let id: String = id.into();
            require(
                Self::is_valid_id(&id),
                format_args!("the id of key {number} is not 1 to 64 characters of A-Za-z0-9._-"),
            )?;
            let is_new = list.iter().all(|key| key.id != id);
            require(is_new, format_args!("key {number} repeats the id of an earlier key"))?;
            let key = UnboundKey::new(&AES_256_GCM, secret.as_ref())
                .map_err(|_| Error::Invalid(format!("key {number} does not have 32 bytes")))?;
            list.push(Key { id, cipher: LessSafeKey::new(key) });
        }
        require(!list.is_empty(), format_args!("the keyring has no keys"))?;
        Ok(Self { keys: list.into() })
    }

    /// Parses lines of the form `ID=BASE64`, and ignores blank lines and `#` comments.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`], which never quotes the text.
    pub fn parse(text: &[u8]) -> Result<Self, Error> {
        let fits = text.len() <= Self::FILE_BYTES_MAX;
        require(fits, format_args!("the keyring is larger than 1 MiB"))?;
        let text = str::from_utf8(text)
            .map_err(|_| Error::Invalid("the keyring is not UTF-8".to_owned()))?;
        let lines = text.strip_prefix('\u{feff}').unwrap_or(text).lines().map(str::trim);
        let mut keys = Vec::new();
        for (number, line) in (1..).zip(lines) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let (id, encoded) = line.split_once('=').unwrap_or_default();
            let secret = Zeroizing::new(STANDARD.decode(encoded.trim()).unwrap_or_default());
            require(
                secret.len() == Self::KEY_BYTES,
                format_args!("line {number} of the keyring is not ID=BASE64 with a 32-byte key"),
            )?;
            keys.push((id.trim(), secret));
        }
        Self::new(keys)
    }

    /// Reads a file in the format of [`Keyring::parse`]. The call blocks.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if the file cannot be read or parsed.
    pub fn load(path: impl AsRef<Path>) -> Result<Self, Error> {
        let path = path.as_ref();
        let mut text = Zeroizing::new(Vec::new());
        let limit = Self::FILE_BYTES_MAX as u64 + 1;
        let invalid = |why: &dyn fmt::Display| {
            Error::Invalid(format!("cannot load the keyring {}: {why}", path.display()))
        };
        File::open(path)
            .and_then(|file| file.take(limit).read_to_end(&mut text))
            .map_err(|error| invalid(&error))?;
        Self::parse(&text).map_err(|error| invalid(&error))
    }

    /// Returns whether `id` has 1 to 64 characters from `A-Z a-z 0-9 . _ -`.
    pub fn is_valid_id(id: &str) -> bool {
        (1..=ID_BYTES_MAX).contains(&id.len())
            && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    }

    /// Returns the ids of the keys, starting with the one that encrypts.
    pub fn ids(&self) -> impl Iterator<Item = &str> {
        self.keys.iter().map(|key| key.id.as_str())
    }

    /// Returns the envelope of a payload, bound to `message_key`, which is empty if there is none.
    ///
    /// # Errors
    ///
    /// [`Error::Random`] without a nonce, and [`Error::Invalid`] for a payload of 64 GiB or more.
    pub fn encrypt(&self, payload: &[u8], message_key: &[u8]) -> Result<Vec<u8>, Error> {
        let Key { id, cipher } = &self.keys[0];
        let mut nonce = [0; NONCE_LEN];
        SystemRandom::new().fill(&mut nonce).map_err(|_| Error::Random)?;
        let header = [MAGIC, &[VERSION, id.len() as u8], id.as_bytes()].concat();
        let start = header.len() + NONCE_LEN;
        let mut envelope = Vec::with_capacity(start + payload.len() + TAG_BYTES);
        for part in [&header[..], &nonce[..], payload] {
            envelope.extend_from_slice(part);
        }
        let bound = Aad::from([&header[..], message_key].concat());
        let nonce = Nonce::assume_unique_for_key(nonce);
        let tag = cipher
            .seal_in_place_separate_tag(nonce, bound, &mut envelope[start..])
            .map_err(|_| Error::Invalid("the payload is too large to encrypt".to_owned()))?;
        envelope.extend_from_slice(tag.as_ref());
        Ok(envelope)
    }

    /// Returns the payload of an envelope. `message_key` is empty if the message has none.
    ///
    /// # Errors
    ///
    /// The reason that the envelope is rejected.
    pub fn decrypt(&self, envelope: &[u8], message_key: &[u8]) -> Result<Vec<u8>, DecryptionError> {
        use DecryptionError::{NotEncrypted, Tampered, UnknownKey, UnknownVersion};
        let id_bytes = match *envelope.strip_prefix(MAGIC).ok_or(NotEncrypted)? {
            [VERSION, length, ..] => usize::from(length),
            [] | [VERSION] => return Err(Tampered),
            [version, ..] => return Err(UnknownVersion(version)),
        };
        let (header, rest) = envelope.split_at_checked(FIXED_BYTES + id_bytes).ok_or(Tampered)?;
        let (nonce, sealed) = rest.split_first_chunk::<NONCE_LEN>().ok_or(Tampered)?;
        let id = str::from_utf8(&header[FIXED_BYTES..]).ok().filter(|id| Self::is_valid_id(id));
        let id = id.ok_or(Tampered)?;
        let key = self.keys.iter().find(|key| key.id == id);
        let cipher = &key.ok_or_else(|| UnknownKey(id.to_owned()))?.cipher;
        let bound = Aad::from([header, message_key].concat());
        let mut payload = sealed.to_vec();
        let opened =
            cipher.open_in_place(Nonce::assume_unique_for_key(*nonce), bound, &mut payload);
        let length = opened.map_err(|_| Tampered)?.len();
        payload.truncate(length);
        Ok(payload)
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Keyring").field(&self.ids().collect::<Vec<_>>()).finish()
    }
}
