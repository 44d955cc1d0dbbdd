//! The cluster keys that a node accepts, and the format of the file that lists them.
//!
//! A node signs with its first key and accepts all of them. A key is therefore replaced in three
//! steps, each completed on all nodes before the next: add it, move it to the front, remove the old
//! one. "No key" can be listed like a key, so the same steps give a cluster its first key.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::key::{ClusterKey, MAC_BYTES, Role};

/// Maximum number of keys in a ring. An invalid message is checked against each of them.
pub const CLUSTER_KEYS_MAX: usize = 8;
/// The line of a key file that stands for nodes without a key.
pub const NO_KEY: &str = "no-key";

/// The reason why a list of cluster keys is invalid. It never contains a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyRingError {
    /// The list has no key.
    #[error("it has no key; write one key per line")]
    Empty,
    /// The list has more than [`CLUSTER_KEYS_MAX`] entries.
    #[error("it has {0} keys; the limit is {CLUSTER_KEYS_MAX}")]
    TooMany(usize),
    /// The file is not text.
    #[error("it is not plain UTF-8 text; write one key per line")]
    NotText,
    /// The list admits nodes without a key, which peer TLS does not allow.
    #[error("it lists {NO_KEY}, which --peer-tls-mode prefer and required do not allow")]
    NoKeyWithTls,
}

/// Identifies a key without revealing it. All zeros stand for no key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint([u8; MAC_BYTES]);

impl Fingerprint {
    const NO_KEY: Self = Self([0; MAC_BYTES]);

    fn of(key: Option<&ClusterKey>) -> Self {
        // No transcript is empty, so this is never the MAC of a handshake message.
        key.map_or(Self::NO_KEY, |key| Self(key.sign(Role::Dialer, &[], b"fingerprint")))
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::NO_KEY {
            return f.write_str(NO_KEY);
        }
        self.0[..4].iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// The cluster keys that a node accepts. It signs with the first. Never empty.
#[derive(Clone, Debug)]
pub struct KeyRing(Arc<[(Fingerprint, Option<ClusterKey>)]>);

impl PartialEq for KeyRing {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprints().eq(other.fingerprints())
    }
}

impl KeyRing {
    /// Creates a ring. `None` stands for nodes without a key. Repeated keys count once.
    ///
    /// # Errors
    ///
    /// Fails if there is no key, or more than [`CLUSTER_KEYS_MAX`].
    pub fn new(keys: Vec<Option<ClusterKey>>) -> Result<Self, KeyRingError> {
        if keys.iter().all(Option::is_none) {
            return Err(KeyRingError::Empty);
        }
        if keys.len() > CLUSTER_KEYS_MAX {
            return Err(KeyRingError::TooMany(keys.len()));
        }
        let mut entries: Vec<(Fingerprint, Option<ClusterKey>)> = Vec::new();
        for key in keys {
            let fingerprint = Fingerprint::of(key.as_ref());
            if entries.iter().all(|(other, _)| *other != fingerprint) {
                entries.push((fingerprint, key));
            }
        }
        Ok(Self(entries.into()))
    }

    /// Parses a key file: one key or [`NO_KEY`] per line. Blank lines, lines that start with `#`
    /// and white space around a key are ignored.
    ///
    /// # Errors
    ///
    /// Fails if the file is not text, or as [`new`](Self::new) does.
    pub fn parse(file: &[u8]) -> Result<Self, KeyRingError> {
        let key = |line: &str| {
            if line.eq_ignore_ascii_case(NO_KEY) { None } else { ClusterKey::new(line.as_bytes()) }
        };
        let lines = key_file_lines(file)?;
        let keys = lines.iter().map(String::as_str).filter(|line| !line.starts_with('#'));
        Self::new(keys.map(key).collect())
    }

    /// Returns the fingerprints of the keys, starting with the one that signs.
    pub fn fingerprints(&self) -> impl Iterator<Item = Fingerprint> {
        self.0.iter().map(|(fingerprint, _)| *fingerprint)
    }

    /// Whether nodes without a key are accepted.
    #[must_use]
    pub fn accepts_no_key(&self) -> bool {
        self.contains(Fingerprint::NO_KEY)
    }

    /// Creates the ring of a node with one fixed key, or none.
    pub(super) fn fixed(key: Option<ClusterKey>) -> Self {
        Self([(Fingerprint::of(key.as_ref()), key)].into())
    }

    /// Returns the raw secrets, for gossip.
    pub(crate) fn secrets(&self) -> Vec<Option<Bytes>> {
        self.0.iter().map(|(_, key)| key.as_ref().map(ClusterKey::secret)).collect()
    }

    pub(super) fn active(&self) -> Fingerprint {
        self.0[0].0
    }

    pub(super) fn contains(&self, fingerprint: Fingerprint) -> bool {
        self.fingerprints().any(|other| other == fingerprint)
    }

    /// Whether this node signs with a key.
    pub(super) fn signs(&self) -> bool {
        self.active() != Fingerprint::NO_KEY
    }

    pub(super) fn has_key(&self) -> bool {
        self.0.iter().any(|(_, key)| key.is_some())
    }

    /// Returns the MAC of a handshake message under the first key, or zeros without one.
    pub(super) fn sign(&self, role: Role, transcript: &[u8], message: &[u8]) -> [u8; MAC_BYTES] {
        self.0[0].1.as_ref().map_or([0; MAC_BYTES], |key| key.sign(role, transcript, message))
    }

    /// Returns the accepted key that produced `mac`. A node with no key at all checks nothing.
    pub(super) fn verify(
        &self,
        role: Role,
        transcript: &[u8],
        message: &[u8],
        mac: &[u8],
    ) -> Option<Fingerprint> {
        let matches = |key: &Option<ClusterKey>| match key {
            Some(key) => key.verify(role, transcript, message, mac),
            None => !self.has_key() || mac == [0; MAC_BYTES],
        };
        self.0.iter().find(|(_, key)| matches(key)).map(|(fingerprint, _)| *fingerprint)
    }
}

/// Returns the keys and comments of a key file, trimmed and without blank lines.
///
/// # Errors
///
/// Fails if the file is not text, or has control characters.
pub fn key_file_lines(file: &[u8]) -> Result<Vec<String>, KeyRingError> {
    let text = crate::text::decode(file).map_err(|_| KeyRingError::NotText)?;
    if text.chars().any(|one| one.is_control() && !one.is_whitespace()) {
        return Err(KeyRingError::NotText);
    }
    // Concatenated files have a byte order mark on later lines too.
    let is_padding = |one: char| one.is_whitespace() || one == '\u{feff}';
    let lines = text.split(['\n', '\r']).map(|line| line.trim_matches(is_padding));
    Ok(lines.filter(|line| !line.is_empty()).map(str::to_owned).collect())
}
