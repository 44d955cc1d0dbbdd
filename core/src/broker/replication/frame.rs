//! Batches replication messages for another node into one frame. The entries follow the messages,
//! so the receiver can slice them out without copying.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::message::{APPEND_BYTES_MAX, ReplicaMessage};
use crate::broker::log::{EPOCHS_MAX, RECORD_BYTES_MAX};
use crate::ids::PartitionId;
use crate::wire;
use crate::wire::BadFrame;

/// Target size of a frame, in bytes.
pub const FRAME_BYTES: usize = APPEND_BYTES_MAX.normal();
/// Maximum size of a frame: the target size plus one more message.
pub const FRAME_BYTES_MAX: usize = 2 * FRAME_BYTES + RECORD_BYTES_MAX + 64 * EPOCHS_MAX;

/// A message without its entries, and the length of each entry.
#[derive(Serialize, Deserialize)]
struct MessageHeader {
    partition: PartitionId,
    message: ReplicaMessage,
    lengths: Vec<u32>,
}

/// Estimates a message's encoded size.
#[must_use]
pub fn bytes_about(message: &ReplicaMessage) -> usize {
    match message {
        ReplicaMessage::Append { records, .. } | ReplicaMessage::Older { records, .. } => {
            32 + records.iter().map(|record| record.len() + 4).sum::<usize>()
        }
        ReplicaMessage::Match { starts, .. } => 16 + 18 * starts.len(),
        ReplicaMessage::Install { piece, .. } => 32 + piece.len(),
        ReplicaMessage::MatchAnswer { .. }
        | ReplicaMessage::AppendAnswer { .. }
        | ReplicaMessage::Lacks { .. }
        | ReplicaMessage::InstallAnswer { .. }
        | ReplicaMessage::Unmatched { .. }
        | ReplicaMessage::Stale { .. } => 32,
    }
}

/// Encodes messages as one frame.
#[must_use]
pub fn encode(messages: Vec<(PartitionId, ReplicaMessage)>) -> Bytes {
    let mut headers = Vec::with_capacity(messages.len());
    let mut bodies = Vec::new();
    for (partition, mut message) in messages {
        let mut lengths = Vec::new();
        if let ReplicaMessage::Append { records, .. } | ReplicaMessage::Older { records, .. } =
            &mut message
        {
            lengths.extend(records.iter().map(|record| record.len() as u32));
            bodies.append(records);
        }
        headers.push(MessageHeader { partition, message, lengths });
    }
    let headers = wire::encode(&headers);
    let body: usize = bodies.iter().map(Bytes::len).sum();
    let mut frame = BytesMut::with_capacity(4 + headers.len() + body);
    frame.put_u32_le(headers.len() as u32);
    frame.put_slice(&headers);
    bodies.iter().for_each(|record| frame.put_slice(record));
    frame.freeze()
}

/// Decodes a frame.
///
/// # Errors
///
/// Returns [`BadFrame`] if any part of the frame is invalid.
pub fn decode(mut frame: Bytes) -> Result<Vec<(PartitionId, ReplicaMessage)>, BadFrame> {
    let malformed = |what: &str| BadFrame::Malformed(what.to_owned());
    if frame.len() < 4 {
        return Err(BadFrame::Empty);
    }
    let length = frame.get_u32_le() as usize;
    if length > frame.len() {
        return Err(malformed("message headers are truncated"));
    }
    let headers: Vec<MessageHeader> = wire::decode(&frame.split_to(length))?;
    let mut messages = Vec::with_capacity(headers.len());
    for MessageHeader { partition, mut message, lengths } in headers {
        match &mut message {
            ReplicaMessage::Append { records, .. } | ReplicaMessage::Older { records, .. }
                if records.is_empty() =>
            {
                for length in lengths {
                    if length as usize > frame.len() {
                        return Err(malformed("an entry is truncated"));
                    }
                    records.push(frame.split_to(length as usize));
                }
            }
            ReplicaMessage::Append { .. } | ReplicaMessage::Older { .. } => {
                return Err(malformed("a message header contains entries"));
            }
            ReplicaMessage::Match { .. }
            | ReplicaMessage::MatchAnswer { .. }
            | ReplicaMessage::AppendAnswer { .. }
            | ReplicaMessage::Lacks { .. }
            | ReplicaMessage::Install { .. }
            | ReplicaMessage::InstallAnswer { .. }
            | ReplicaMessage::Unmatched { .. }
            | ReplicaMessage::Stale { .. } => {
                if !lengths.is_empty() {
                    return Err(malformed("entry lengths given for a message without entries"));
                }
            }
        }
        messages.push((partition, message));
    }
    if frame.is_empty() {
        Ok(messages)
    } else {
        Err(malformed("trailing bytes after the last entry"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::replication::message::EntryId;
    use crate::ids::{EntryIndex, Epoch};

    fn append(records: &[&'static [u8]]) -> ReplicaMessage {
        ReplicaMessage::Append {
            epoch: Epoch(3),
            round: 1,
            previous: EntryId { epoch: Epoch(2), index: EntryIndex(7) },
            records: records.iter().map(|record| Bytes::from_static(record)).collect(),
            commit: EntryIndex(5),
        }
    }

    fn older(records: &[&'static [u8]]) -> ReplicaMessage {
        let records = records.iter().map(|record| Bytes::from_static(record)).collect();
        ReplicaMessage::Older { from: EntryIndex(4), records }
    }

    #[test]
    fn frame_round_trips_without_copying_entries() {
        let messages = vec![
            (PartitionId(1), append(&[b"one", b"", b"three"])),
            (PartitionId(2), ReplicaMessage::Unmatched { epoch: Epoch(1), round: 1 }),
            (PartitionId(3), append(&[])),
            (PartitionId(1), older(&[b"four", b"five"])),
        ];
        let frame = encode(messages.clone());
        assert!(frame.len() <= messages.iter().map(|(_, one)| 8 + bytes_about(one)).sum());
        let found = decode(frame.clone()).expect("a frame");
        assert_eq!(found, messages);
        let ReplicaMessage::Append { records, .. } = &found[0].1 else { panic!("{found:?}") };
        assert!(frame.as_ptr_range().contains(&records[0].as_ptr()));
    }

    #[test]
    fn malformed_frames_are_rejected() {
        let frame = encode(vec![(PartitionId(1), append(&[b"one", b"two"]))]);
        for length in 0..frame.len() {
            assert!(decode(frame.slice(..length)).is_err(), "{length} bytes");
        }
        let longer: Vec<u8> = frame.iter().copied().chain([0]).collect();
        assert!(decode(longer.into()).is_err());
        assert!(decode(Bytes::from_static(&[255; 64])).is_err());
    }
}
