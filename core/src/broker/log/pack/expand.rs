//! The two ways to read a pack: as a Kafka batch, or message by message.

use std::iter::repeat_n;
use std::sync::OnceLock;

use bytes::Bytes;

use super::{Encoding, KafkaBatch, KafkaTimes, PackFrame};
use crate::broker::log::entry::{KIND_PACK, PackSlice, checksum};
use crate::broker::log::frame::{KIND_BINARY, KIND_PUBLISHED};
use crate::broker::log::{BadEntry, BatchPosition, Header, Message, Record};
use crate::checksum::{crc32c, crc32c_with_prefix};
use crate::ids::{Offset, PartitionId};
use crate::records::{Reader, Records, RecordsError, decompress};

/// The largest payload of which readers get slices. A reader may hold one message for long, and a
/// slice keeps its whole pack allocated, so the messages of a larger pack are copied.
const SLICED_BYTES_MAX: usize = 128 << 10;
const MALFORMED: RecordsError = RecordsError::Invalid("a message is malformed");

impl Record {
    /// The producer's records, if the entry is the pack of a Kafka batch.
    #[must_use]
    pub fn kafka_batch(&self) -> Option<KafkaBatch> {
        if self.kind() != KIND_PACK {
            return None;
        }
        let (frame, records) = PackFrame::open(self).ok()?;
        let Encoding::Kafka { base_timestamp: base, is_append_time } = frame.encoding else {
            return None;
        };
        let times = KafkaTimes { base, max: frame.created_max, is_append_time };
        Some(KafkaBatch { records, compression: frame.compression, times })
    }

    /// The CRC32C of `head` followed by the records of this entry's [`Record::kafka_batch`]. It is
    /// derived from the entry's checksum, so a consumer also detects damage in this node's memory.
    #[must_use]
    pub fn batch_checksum(&self, partition: PartitionId, head: &[u8], batch: &KafkaBatch) -> u32 {
        let rest = batch.records.len();
        let own = checksum(partition, &self.bytes()[..self.len() - rest]);
        crc32c_with_prefix(self.checksum(), own, crc32c(head), rest as u32)
    }

    /// Returns the messages of a pack, all with the pack's index. Those of a native pack are
    /// usually slices of its payload. Any other entry is returned as it is.
    ///
    /// # Errors
    ///
    /// Returns [`BadEntry::Malformed`] if the pack does not hold the messages that it declares.
    pub fn expand(&self, partition: PartitionId) -> Result<Vec<Self>, BadEntry> {
        if !self.is_pack() {
            return Ok(vec![self.clone()]);
        }
        let (mut frame, payload) = PackFrame::open(self)?;
        let count = self.count() as usize;
        let first = *self.header();
        let limit = frame.plain_bytes as usize;
        let (_, timings) = frame.take_runs();
        let mut timings = timings.iter().flat_map(|run| repeat_n(run.timing(), run.count as usize));
        let headers = (first.offset.0..self.end().0).map(|offset| {
            let timing = timings.next().unwrap_or(first.timing);
            Header { offset: Offset(offset), timing, ..first }
        });
        let seal = |header: Header, message: Message| {
            Self::seal_message(partition, header, &message, &BatchPosition::ALONE)
        };

        let mut records = Vec::with_capacity(count);
        match frame.encoding {
            Encoding::Kafka { base_timestamp, is_append_time } => {
                let sent = (frame.compression, payload);
                let batch = Records::open(sent, count, base_timestamp, limit)?;
                for (header, message) in headers.zip(batch.messages()) {
                    let created = is_append_time.then_some(frame.created_max).or(message.created);
                    records.push(seal(header, Message { created, ..message }));
                }
            }
            Encoding::Native | Encoding::Annotated { .. } => {
                let plain = decompress(frame.compression, payload, limit)?;
                let mut reader = Reader(&plain[..plain.len().min(limit)]);
                for header in headers {
                    let slice = next_slice(partition, &plain, &mut reader).ok_or(MALFORMED)?;
                    let record = Self::of_slice(header, slice);
                    let is_copied = count > 1 && plain.len() > SLICED_BYTES_MAX;
                    records.push(if is_copied { record.detached() } else { record });
                }
                if !reader.0.is_empty() {
                    return Err(MALFORMED.into());
                }
            }
            Encoding::Lost => records.extend(headers.map(|it| seal(it, Message::default()))),
        }
        Ok(records)
    }
}

/// Takes the next message from `reader`, which is within `plain`, without decoding it.
fn next_slice(partition: PartitionId, plain: &Bytes, reader: &mut Reader<'_>) -> Option<PackSlice> {
    let [kind @ (KIND_PUBLISHED | KIND_BINARY)] = reader.array()? else { return None };
    let frame_bytes = reader.unsigned_varint()?;
    let from_frame = reader.0;
    reader.take(frame_bytes as usize)?;
    let payload_bytes = reader.unsigned_varint()?;
    reader.take(payload_bytes as usize)?;
    let bytes = plain.slice_ref(&from_frame[..from_frame.len() - reader.0.len()]);
    Some(PackSlice { partition, kind, bytes, frame_bytes, payload_bytes, entry: OnceLock::new() })
}

impl From<RecordsError> for BadEntry {
    fn from(error: RecordsError) -> Self {
        Self::Malformed(format!("invalid pack: {error}"))
    }
}
