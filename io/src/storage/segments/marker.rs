//! The encoding of a sync marker: a sequence number that is known to be durable (rule X3).
//!
//! A marker is the number (8 bytes), followed by its CRC32C (4 bytes), both little-endian. In
//! `db/segments/synced` the number is that of a frame, and in `db.synced` it is RocksDB's own.

use sprawl_core::checksum::crc32c;

/// A sequence number and its checksum. They fit in one sector, so the write is atomic.
pub const MARKER_BYTES: usize = 12;

/// Encodes a sync marker.
#[must_use]
pub fn encode_marker(sequence: u64) -> [u8; MARKER_BYTES] {
    let mut bytes = [0; MARKER_BYTES];
    let number = sequence.to_le_bytes();
    bytes[..8].copy_from_slice(&number);
    bytes[8..].copy_from_slice(&crc32c(&number).to_le_bytes());
    bytes
}

/// Decodes a sync marker, or returns `None` if it is corrupt.
#[must_use]
pub fn decode_marker(bytes: &[u8]) -> Option<u64> {
    let sequence = u64::from_le_bytes(*bytes.first_chunk()?);
    (bytes == encode_marker(sequence)).then_some(sequence)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_round_trips_and_rejects_corrupt_content() {
        for sequence in [0, 1, 300, u64::MAX] {
            assert_eq!(decode_marker(&encode_marker(sequence)), Some(sequence));
        }
        for bad in [&b""[..], b"short", b"not twelve bytes", b"twelve bytes", &[0; 12]] {
            assert_eq!(decode_marker(bad), None, "{bad:?}");
        }
    }
}
