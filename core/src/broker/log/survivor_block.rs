//! The payload of a block of survivors: original entries, each preceded by its length, and
//! possibly compressed together.
//!
//! A length takes 4 bytes. From feature level 8, a payload that starts with four bytes of 255
//! continues as one zstd frame.

use super::entry::{BadEntry, HEADER_BYTES, RECORD_BYTES_MAX, Record, peek_offset};
use crate::ids::{Offset, PartitionId};
use crate::records::{Compression, compress, decompress};

/// The bytes that precede each message in a block's payload.
pub(super) const LENGTH_BYTES: usize = 4;

/// The start of a compressed payload. No entry has this length.
const COMPRESSED: [u8; LENGTH_BYTES] = [0xff; LENGTH_BYTES];

/// Compresses a block's payload, if that makes it smaller.
pub(super) fn compress_block(payload: Vec<u8>) -> Vec<u8> {
    compress(Compression::Zstd, &payload).map_or(payload, |it| [&COMPRESSED[..], &it].concat())
}

pub(super) fn is_compressed_block(record: &Record) -> bool {
    control_payload(record).is_some_and(|payload| payload.starts_with(&COMPRESSED))
}

/// Adds a message to a block's payload.
pub(super) fn pack_survivor(payload: &mut Vec<u8>, message: &Record) {
    let length = u32::try_from(message.len()).expect("an entry is shorter than 4 GiB");
    payload.extend_from_slice(&length.to_le_bytes());
    payload.extend_from_slice(message.bytes());
}

/// Verifies and returns the messages of a block from offset `from` on, up to `count_max` messages
/// and `bytes_max` bytes. One message is returned even if it is larger.
///
/// # Errors
///
/// Returns [`BadEntry`] if `block` is not a valid block of `partition`, or has no such message.
pub fn read_survivors(
    partition: PartitionId,
    block: &Record,
    from: Offset,
    (count_max, bytes_max): (usize, usize),
) -> Result<Vec<Record>, BadEntry> {
    let malformed = |reason: &str| BadEntry::Malformed(format!("survivor block: {reason}"));
    let stored = control_payload(block).ok_or_else(|| malformed("no payload"))?;
    let mut payload = block.bytes().slice_ref(stored);
    if is_compressed_block(block) {
        let plain = decompress(Compression::Zstd, payload.slice(LENGTH_BYTES..), RECORD_BYTES_MAX);
        payload = plain.map_err(|error| malformed(&error.to_string()))?;
    }
    let mut rest = &payload[..];
    let mut messages = Vec::new();
    let mut bytes = 0;
    while let Some((length, entries)) = rest.split_first_chunk::<LENGTH_BYTES>() {
        let length = u32::from_le_bytes(*length) as usize;
        let entry;
        (entry, rest) = entries.split_at_checked(length).ok_or_else(|| malformed("truncated"))?;
        if peek_offset(entry).is_some_and(|offset| offset < from) {
            continue;
        }
        bytes += length;
        if !messages.is_empty() && (messages.len() >= count_max || bytes > bytes_max) {
            break;
        }
        let message = Record::open(partition, payload.slice_ref(entry))?;
        if !message.header().is_message {
            return Err(malformed("holds a control record"));
        }
        messages.push(message);
    }
    if messages.is_empty() { Err(malformed("the last message is missing")) } else { Ok(messages) }
}

/// Copies an entry of partition `from` for partition `to`, with any survivors in it.
///
/// # Errors
///
/// Returns [`BadEntry`] if the entry is a block of survivors that is not valid.
pub fn move_entry(record: &Record, from: PartitionId, to: PartitionId) -> Result<Record, BadEntry> {
    let Some(stored) = control_payload(record).filter(|payload| !payload.is_empty()) else {
        return Ok(record.moved_to(to));
    };
    let mut payload = Vec::new();
    for message in read_survivors(from, record, Offset(0), (usize::MAX, usize::MAX))? {
        pack_survivor(&mut payload, &message.moved_to(to));
    }
    let payload = if is_compressed_block(record) { compress_block(payload) } else { payload };
    let frame = &record.bytes()[HEADER_BYTES..record.len() - stored.len()];
    Ok(record.with_encoded_body(to, &[frame, &payload]))
}

/// The bytes that follow the frame of a control record.
fn control_payload(record: &Record) -> Option<&[u8]> {
    if record.header().is_message {
        return None;
    }
    let body = record.bytes().get(HEADER_BYTES..)?;
    let (frame_bytes, rest) = body.split_first_chunk::<4>()?;
    rest.get(u32::from_le_bytes(*frame_bytes) as usize..)
}
