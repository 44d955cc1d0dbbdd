//! The errors of key management.

use super::secret::KeyId;

/// An error from loading, storing or rotating keys. Displayed as one line, without key material.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncryptionError {
    /// The key file or key command gave no valid root keys.
    #[error("{0}")]
    Source(String),
    /// None of the given root keys has wrapped the directory's data keys.
    #[error(
        "wrong root key: the data directory needs root key {needed}, but was given {given}; \
         nothing was changed"
    )]
    WrongRootKey {
        /// The root key that wrapped the data keys.
        needed: KeyId,
        /// The ids of the given root keys.
        given: String,
    },
    /// The directory is encrypted, but its keys file is gone.
    #[error(
        "the data directory is encrypted, but its file 'keys' is missing; restore the file from a \
         backup (nothing was changed)"
    )]
    KeysMissing,
    /// The keys file is corrupt.
    #[error("the file 'keys' is corrupt; restore it from a backup (nothing was changed)")]
    KeysCorrupt,
    /// The keys file could not be read or replaced.
    #[error("cannot access the file 'keys': {0}")]
    Io(String),
    /// New root keys lack the one that is in use.
    #[error(
        "the new root keys lack the active key {0}; list the new key first and keep the old one \
         until the rotation is complete"
    )]
    ActiveRootKeyMissing(KeyId),
    /// The limit on data keys is reached.
    #[error("the limit of {0} data keys is reached")]
    TooManyKeys(usize),
    /// The node has no root key.
    #[error(
        "encryption at rest is off; start the node with --encryption-key-file or \
         --encryption-key-command"
    )]
    Disabled,
    /// The keys in the object store could not be updated.
    #[error("cannot rotate the key of the archive: {0}")]
    Archive(String),
}
