//! The two ways to read a pack: as a Kafka batch, or as one record per message.

use bytes::BytesMut;

use super::{Encoding, KafkaBatch, KafkaTimes, PackFrame};
use crate::broker::log::entry::{KIND_EXTENDED, KIND_MESSAGE, checksum};
use crate::broker::log::{
    BadEntry, BatchPosition, Body, ExtendedMessage, HEADER_BYTES, Header, Record,
};
use crate::checksum::{crc32c, crc32c_with_prefix};
use crate::ids::{Offset, PartitionId};
use crate::records::{Reader, Records, RecordsError, decompress};

/// The size of a buffer that expanded records share. It stays allocated while any of them is held.
const SHARED_BUFFER_BYTES: usize = 16 << 10;

/// Builds the records of one pack.
struct Expansion {
    partition: PartitionId,
    first: Header,
    count: usize,
    buffer: BytesMut,
    records: Vec<Record>,
}

impl Record {
    /// The producer's records, if the entry is the pack of a Kafka batch.
    #[must_use]
    pub fn kafka_batch(&self) -> Option<KafkaBatch> {
        if !self.is_pack() {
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

    /// Returns a record for each message of a pack, all with the pack's index. Any other entry is
    /// returned as it is.
    ///
    /// # Errors
    ///
    /// Returns [`BadEntry::Malformed`] if the pack does not hold the messages that it declares.
    pub fn expand(&self, partition: PartitionId) -> Result<Vec<Self>, BadEntry> {
        if !self.is_pack() {
            return Ok(vec![self.clone()]);
        }
        let (frame, payload) = PackFrame::open(self)?;
        let count = self.count() as usize;
        let first = *self.header();
        let limit = frame.plain_bytes as usize;
        let buffer = BytesMut::new();
        let records = Vec::with_capacity(count);
        let mut expansion = Expansion { partition, first, count, buffer, records };
        match frame.encoding {
            Encoding::Kafka { base_timestamp, is_append_time } => {
                let sent = (frame.compression, payload);
                for message in Records::open(sent, count, base_timestamp, limit)?.messages() {
                    let created = is_append_time.then_some(frame.created_max).or(message.created);
                    expansion.push(ExtendedMessage { created, ..message });
                }
            }
            Encoding::Native => {
                let plain = decompress(frame.compression, payload, limit)?;
                let mut reader = Reader(&plain[..plain.len().min(limit)]);
                let copied = (0..count).try_for_each(|_| expansion.copy(&mut reader));
                let whole = copied.filter(|()| reader.0.is_empty());
                whole.ok_or(RecordsError::Invalid("a message is malformed"))?;
            }
            Encoding::Lost => (0..count).for_each(|_| expansion.push(ExtendedMessage::default())),
        }
        Ok(expansion.records)
    }
}

impl Expansion {
    /// Makes room for the next record, and returns its header.
    fn reserve(&mut self, bytes: usize) -> Header {
        if self.buffer.capacity() < bytes {
            let rest = bytes * (self.count - self.records.len());
            self.buffer = BytesMut::with_capacity(rest.min(SHARED_BUFFER_BYTES).max(bytes));
        }
        Header { offset: Offset(self.first.offset.0 + self.records.len() as u64), ..self.first }
    }

    fn push(&mut self, message: ExtendedMessage) {
        let body = Body::Extended(message, BatchPosition::Last(None));
        let header = self.reserve(body.estimated_size());
        self.records.push(Record::seal_in(&mut self.buffer, self.partition, header, &body));
    }

    /// Adds the next message of a native pack, without decoding it.
    fn copy(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        let [kind @ (KIND_MESSAGE | KIND_EXTENDED)] = reader.array()? else { return None };
        let mut part = || reader.unsigned_varint().and_then(|bytes| reader.take(bytes as usize));
        let frame = part()?;
        let payload = part()?;
        let header = self.reserve(HEADER_BYTES + 4 + frame.len() + payload.len());
        let put_frame = |to: &mut BytesMut| to.extend_from_slice(frame);
        let record =
            Record::write(&mut self.buffer, self.partition, header, kind, 0, put_frame, payload);
        self.records.push(record);
        Some(())
    }
}

impl From<RecordsError> for BadEntry {
    fn from(error: RecordsError) -> Self {
        Self::Malformed(format!("invalid pack: {error}"))
    }
}
