//! The encrypted forms of log entries and of other stored values.
//!
//! ```text
//! entry:  header | ff ff ff ff | key id | nonce, ciphertext of the body, tag
//! value:  sprawle1             | key id | nonce, ciphertext, tag | backfill marker | CRC32C
//! ```
//!
//! An encrypted entry is a valid entry with an impossible frame length, so any storage can verify
//! and search it. Both forms have a checksum, which tells corruption from a missing key (rule E2).
//! The associated data is the value's place, so a misplaced value does not decrypt.
//!
//! A key id has 8 bytes. The place of an entry is its partition id and its header. Checkpoints,
//! metadata and the metrics history have the form of a value.
//!
//! Entry headers stay in clear, so that storage needs no key to search a log. Nonces are random,
//! and not derived from the entry's index, because indexes are reused after a truncation.

use bytes::Bytes;
use sprawl_core::broker::log::{HEADER_BYTES, Record};
use sprawl_core::checksum::crc32c;
use sprawl_core::ids::{ChangeIndex, PartitionId};

use crate::keyring::{DataKeys, KeyId, Keyring, OVERHEAD_BYTES};
use crate::storage::Cell;

/// Takes the place of the frame length in an encrypted entry.
const ENTRY_MARK: [u8; 4] = [0xff; 4];
/// The bytes that encryption adds to an entry.
pub(super) const ENTRY_OVERHEAD_BYTES: usize = ENTRY_MARK.len() + 8 + OVERHEAD_BYTES;
const _: () = assert!(ENTRY_OVERHEAD_BYTES <= HEADER_BYTES);
/// Starts an encrypted value. The last byte is the format version.
const VALUE_MAGIC: [u8; 8] = *b"sprawle1";

/// The place of a stored value other than a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueKey<'a> {
    /// The checkpoint of a partition.
    Checkpoint(PartitionId),
    /// An entry of the metadata log.
    Change(ChangeIndex),
    /// A value of Raft state.
    Cell(Cell),
    /// A file in the data directory.
    File(&'a str),
}

/// The reason why stored bytes do not decrypt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecryptError {
    /// The bytes are intact, but their key is not in the keys file.
    #[error(
        "stored data needs data key {0}, which the file 'keys' lacks; restore the file that \
         belongs to this data directory"
    )]
    UnknownKey(KeyId),
    /// The bytes were altered or misplaced.
    #[error("authentication failed: the encrypted data is corrupt or misplaced")]
    Corrupt,
}

/// Whether an entry has an encrypted body.
#[must_use]
pub fn is_encrypted_entry(record: &Record) -> bool {
    has_entry_mark(record.bytes())
}

/// Whether a checkpoint, a metadata value or a file is encrypted.
#[must_use]
pub fn is_encrypted_value(bytes: &[u8]) -> bool {
    bytes.starts_with(&VALUE_MAGIC)
}

/// Whether unverified bytes look like an encrypted entry.
pub(super) fn has_entry_mark(bytes: &[u8]) -> bool {
    bytes.get(HEADER_BYTES..).is_some_and(|body| body.starts_with(&ENTRY_MARK))
}

impl Keyring {
    /// Encrypts the body of an entry under the active data key.
    pub(super) fn encrypt_entry(&self, partition: PartitionId, record: &Record) -> Record {
        let keys = self.data_keys();
        let body = &record.bytes()[HEADER_BYTES..];
        let key = &keys.active().secret;
        let ciphertext = key.encrypt(self.random(), &entry_context(partition, record), body);
        record.with_encoded_body(partition, &[&ENTRY_MARK, &key.id().to_bytes(), &ciphertext])
    }

    /// Encrypts a value under the active data key.
    #[must_use]
    pub fn encrypt_value(&self, place: ValueKey<'_>, value: &[u8]) -> Bytes {
        let keys = self.data_keys();
        let key = &keys.active().secret;
        let ciphertext = key.encrypt(self.random(), &place.context(), value);
        let id = key.id().to_bytes();
        let marker = place.backfill_marker(value);
        let mut bytes = [&VALUE_MAGIC[..], &id, &ciphertext, &marker, &[0; 4]].concat();
        let end = bytes.len() - 4;
        let checksum = crc32c(&bytes[..end]);
        bytes[end..].copy_from_slice(&checksum.to_le_bytes());
        bytes.into()
    }

    /// Calls [`DataKeys::decrypt_value`] with the current keys.
    ///
    /// # Errors
    ///
    /// As [`DataKeys::decrypt_value`].
    pub fn decrypt_value(&self, place: ValueKey<'_>, bytes: &Bytes) -> Result<Bytes, DecryptError> {
        self.data_keys().decrypt_value(place, bytes)
    }
}

impl DataKeys {
    /// Decrypts an entry. Returns a plain entry unchanged.
    ///
    /// # Errors
    ///
    /// Fails if the key is unknown, or the entry is not authentic.
    pub fn decrypt_entry(
        &self,
        partition: PartitionId,
        record: &Record,
    ) -> Result<Record, DecryptError> {
        let Some(rest) = record.bytes()[HEADER_BYTES..].strip_prefix(&ENTRY_MARK) else {
            return Ok(record.clone());
        };
        let body = self.decrypt(&entry_context(partition, record), rest)?;
        Ok(record.with_encoded_body(partition, &[&body]))
    }

    /// Decrypts a value. Returns a plain value unchanged.
    ///
    /// # Errors
    ///
    /// Fails if the key is unknown, or the value is not authentic.
    pub fn decrypt_value(&self, place: ValueKey<'_>, bytes: &Bytes) -> Result<Bytes, DecryptError> {
        if !is_encrypted_value(bytes) {
            return Ok(bytes.clone());
        }
        let ciphertext = || {
            let (content, checksum) = bytes.split_last_chunk::<4>()?;
            let (rest, _marker) = content.strip_prefix(&VALUE_MAGIC)?.split_last_chunk::<8>()?;
            (crc32c(content) == u32::from_le_bytes(*checksum)).then_some(rest)
        };
        self.decrypt(&place.context(), ciphertext().ok_or(DecryptError::Corrupt)?).map(Bytes::from)
    }

    /// Decrypts a key id that is followed by a ciphertext.
    fn decrypt(&self, context: &[u8], bytes: &[u8]) -> Result<Vec<u8>, DecryptError> {
        let (id, ciphertext) = bytes.split_first_chunk().ok_or(DecryptError::Corrupt)?;
        let id = KeyId::from_bytes(*id);
        let key = self.get(id).ok_or(DecryptError::UnknownKey(id))?;
        key.decrypt(context, ciphertext).ok_or(DecryptError::Corrupt)
    }
}

impl ValueKey<'_> {
    fn context(self) -> Vec<u8> {
        let of = |kind: u8, place: &[u8]| [&[kind][..], place].concat();
        match self {
            Self::Checkpoint(partition) => of(b'c', &partition.0.to_le_bytes()),
            Self::Change(index) => of(b'm', &index.0.to_le_bytes()),
            Self::Cell(Cell::Membership) => of(b'r', b"membership"),
            Self::Cell(Cell::Vote) => of(b'r', b"vote"),
            Self::Cell(Cell::Committed) => of(b'r', b"committed"),
            Self::Cell(Cell::Purged) => of(b'r', b"purged"),
            Self::Cell(Cell::Snapshot) => of(b'r', b"snapshot"),
            Self::File(name) => of(b'f', name.as_bytes()),
        }
    }

    /// Copies a checkpoint's backfill marker. Recovery reads it from the end of a corrupt
    /// checkpoint to decide whether the log is complete (rule P4d), so it stays in clear, at the
    /// same distance from the end.
    fn backfill_marker(self, value: &[u8]) -> [u8; 8] {
        let end = if matches!(self, Self::Checkpoint(_)) { value.last_chunk::<12>() } else { None };
        end.and_then(|end| end.first_chunk().copied()).unwrap_or([0xff; 8])
    }
}

/// The associated data of an entry: its partition and its header, without the checksum.
fn entry_context(partition: PartitionId, record: &Record) -> [u8; 9 + HEADER_BYTES] {
    let mut context = [b'e'; 9 + HEADER_BYTES];
    context[1..9].copy_from_slice(&partition.0.to_le_bytes());
    context[9..].copy_from_slice(&record.bytes()[..HEADER_BYTES]);
    context[11..15].fill(0);
    context
}
