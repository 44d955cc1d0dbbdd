//! The format of an encrypted object: a header, and the content in chunks that are encrypted
//! separately, so that a range can be read without the rest.
//!
//! ```text
//! sprawlo1 | cluster (16) | key id (8) | salt (32) | content size (8) | CRC32C (4) | chunks …
//! ```
//!
//! The object's own key is derived from the archive key and the salt. The associated data of a
//! chunk is the header, the chunk's number and the object's name.
//!
//! Each chunk but the last holds 64 KiB of the content.

use std::ops::Range;

use bytes::Bytes;
use sprawl_core::checksum::crc32c;
use sprawl_core::ids::ClusterId;

use crate::keyring::{KeyId, OVERHEAD_BYTES, SecretKey};

/// Starts an encrypted object. The last byte is the format version.
const MAGIC: [u8; 8] = *b"sprawlo1";
/// The size of the header.
pub(super) const HEADER_BYTES: u64 = 76;
/// The content of each chunk but the last, and the stored size of such a chunk.
pub(super) const CHUNK_BYTES: u64 = 64 << 10;
const STORED_CHUNK_BYTES: u64 = CHUNK_BYTES + OVERHEAD_BYTES as u64;
/// A bound on the content size, which keeps positions from overflowing.
const CONTENT_BYTES_MAX: u64 = 1 << 48;

/// Whether these bytes, from the start of an object, belong to an encrypted object.
#[must_use]
pub fn is_encrypted_object(bytes: &[u8]) -> bool {
    bytes.starts_with(&MAGIC)
}

/// The size of an encrypted object with this much content.
pub(crate) fn encrypted_size(content_bytes: u64) -> u64 {
    let overhead = HEADER_BYTES + content_bytes.div_ceil(CHUNK_BYTES) * OVERHEAD_BYTES as u64;
    content_bytes.saturating_add(overhead)
}

/// The header of an encrypted object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ObjectHeader {
    /// The cluster that owns the archive key.
    pub(super) cluster: ClusterId,
    pub(super) key: KeyId,
    pub(super) salt: [u8; 32],
    pub(super) content_bytes: u64,
}

impl ObjectHeader {
    pub(super) fn encode(&self) -> Vec<u8> {
        let cluster = self.cluster.0.to_le_bytes();
        let size = self.content_bytes.to_le_bytes();
        let mut bytes = [&MAGIC[..], &cluster, &self.key.to_bytes(), &self.salt, &size].concat();
        let checksum = crc32c(&bytes);
        bytes.extend_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// Returns `None` if the header is corrupt.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (cluster, rest) = bytes.strip_prefix(&MAGIC)?.split_first_chunk()?;
        let (key, rest) = rest.split_first_chunk()?;
        let (salt, rest) = rest.split_first_chunk()?;
        let header = Self {
            cluster: ClusterId(u128::from_le_bytes(*cluster)),
            key: KeyId::from_bytes(*key),
            salt: *salt,
            content_bytes: u64::from_le_bytes(*rest.first_chunk()?),
        };
        (header.encode() == bytes && header.content_bytes <= CONTENT_BYTES_MAX).then_some(header)
    }

    /// The position in the object of the chunks that hold `part`, which is within the content.
    pub(super) fn stored_range(&self, part: &Range<u64>) -> Range<u64> {
        let position = |chunk: u64| HEADER_BYTES + chunk * STORED_CHUNK_BYTES;
        let end = position(part.end.div_ceil(CHUNK_BYTES));
        position(part.start / CHUNK_BYTES)..end.min(encrypted_size(self.content_bytes))
    }
}

/// Encrypts and decrypts the chunks of one object.
pub(super) struct ObjectCipher<'a> {
    key: SecretKey,
    header: Vec<u8>,
    name: &'a str,
}

impl<'a> ObjectCipher<'a> {
    pub(super) fn new(archive_key: &SecretKey, header: &ObjectHeader, name: &'a str) -> Self {
        Self { key: archive_key.derive(&header.salt), header: header.encode(), name }
    }

    /// Encrypts a chunk. The key serves one object only, so the chunk's number is a unique nonce.
    pub(super) fn encrypt(&self, number: u64, chunk: &[u8]) -> Vec<u8> {
        let mut nonce = [0; 24];
        nonce[..8].copy_from_slice(&number.to_le_bytes());
        self.key.encrypt(nonce, &self.context(number), chunk)
    }

    /// Decrypts `part` from the bytes in its [`ObjectHeader::stored_range`]. Returns `None` if they
    /// are not authentic.
    pub(super) fn decrypt(&self, part: &Range<u64>, stored: &[u8]) -> Option<Bytes> {
        let mut content = Vec::with_capacity(stored.len());
        let chunks = stored.chunks(STORED_CHUNK_BYTES as usize);
        for (number, chunk) in (part.start / CHUNK_BYTES..).zip(chunks) {
            content.extend_from_slice(&self.key.decrypt(&self.context(number), chunk)?);
        }
        let start = (part.start % CHUNK_BYTES) as usize;
        let end = start + (part.end - part.start) as usize;
        (end <= content.len()).then(|| Bytes::from(content).slice(start..end))
    }

    fn context(&self, number: u64) -> Vec<u8> {
        [&self.header[..], &number.to_le_bytes(), self.name.as_bytes()].concat()
    }
}
