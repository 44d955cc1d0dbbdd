//! Decodes the record batches (magic 2) of Produce requests.

use bytes::Bytes;
use sprawl_core::broker::command::APPEND_BATCH_BYTES_MAX;
use sprawl_core::broker::log::Message;
use sprawl_core::broker::request::PRODUCER_BATCH_MESSAGES_MAX;
use sprawl_core::checksum::crc32c;
use sprawl_core::ids::KafkaProducer;
use sprawl_core::records::{Compression, Reader, Records};

use super::error::BatchError;

/// The least limit on a batch's decompressed records: a full batch, and room for their framing.
pub(super) const DECOMPRESSED_BYTES_MAX: usize = APPEND_BATCH_BYTES_MAX + (1 << 20);
/// The size of a batch without records.
pub(super) const BATCH_HEADER_BYTES: usize = 61;
/// The position of the first byte that a batch's length counts.
pub(super) const LENGTH_END: usize = 12;
/// The position of the first byte that a batch's checksum covers.
pub(super) const CHECKSUM_END: usize = 21;
/// The version of the batch format.
pub(super) const MAGIC: u8 = 2;
/// The position of the version, which is the same in every format.
const MAGIC_POSITION: usize = 16;

const COMPRESSION_MASK: i16 = 0x07;
const TRANSACTIONAL_FLAG: i16 = 0x10;
pub(super) const CONTROL_FLAG: i16 = 0x20;

const TRUNCATED: BatchError = BatchError::Corrupt("it is truncated");
const MISCOUNTED: BatchError = BatchError::Invalid("its record count is wrong");

/// The contents of a producer's batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecodedBatch {
    /// The records; at least one. Their keys, values and header values share the batch's buffer.
    pub messages: Vec<Message>,
    /// The idempotent producer, and the sequence number of the first record.
    pub producer: Option<(KafkaProducer, u32)>,
    /// Whether the batch belongs to a transaction. It then has a producer.
    pub is_transactional: bool,
    /// The compression type that the producer used.
    pub compression: Compression,
}

/// A producer's batch whose records are validated, but not decoded.
pub(crate) struct OpenedBatch {
    pub(crate) records: Records,
    pub(crate) producer: Option<(KafkaProducer, u32)>,
    pub(crate) is_transactional: bool,
}

/// Decodes the records of one partition in a Produce request, which must be exactly one batch.
///
/// # Errors
///
/// Fails if the batch is corrupt, is not one that a producer may send, or exceeds a limit on
/// records, headers or decompressed bytes.
pub fn decode_batch(batch: Bytes) -> Result<DecodedBatch, BatchError> {
    let OpenedBatch { records, producer, is_transactional } = open_batch(batch, 0)?;
    Ok(DecodedBatch {
        messages: records.messages().collect(),
        producer,
        is_transactional,
        compression: records.compression(),
    })
}

/// Makes the checks of [`decode_batch`], but decompresses up to `limit` bytes if that is more.
pub(crate) fn open_batch(batch: Bytes, limit: usize) -> Result<OpenedBatch, BatchError> {
    let limit = DECOMPRESSED_BYTES_MAX.max(limit);
    let header = BatchHeader::parse(&batch)?;
    let count = header.check(&batch)?;
    let producer = header.producer()?;
    let is_transactional = header.attributes & TRANSACTIONAL_FLAG != 0;
    if is_transactional && producer.is_none() {
        return Err(BatchError::Invalid("it is transactional, but has no producer id"));
    }
    let number = header.attributes & COMPRESSION_MASK;
    let compression = Compression::ALL.get(number as usize);
    let compression = *compression.ok_or(BatchError::UnsupportedCompression(number))?;
    let sent = (compression, batch.slice(BATCH_HEADER_BYTES..));
    let records = Records::open(sent, count, header.base_timestamp, limit)?;
    Ok(OpenedBatch { records, producer, is_transactional })
}

/// Returns a batch's producer and first sequence number, without validating the batch.
#[must_use]
pub fn peek_producer(batch: &[u8]) -> Option<(KafkaProducer, u32)> {
    BatchHeader::parse(batch).ok()?.producer().ok()?
}

/// The fields of a batch's header that matter in a Produce request.
struct BatchHeader {
    length: i32,
    checksum: u32,
    attributes: i16,
    last_offset_delta: i32,
    base_timestamp: i64,
    producer_id: i64,
    producer_epoch: i16,
    base_sequence: i32,
    count: i32,
}

impl BatchHeader {
    fn parse(batch: &[u8]) -> Result<Self, BatchError> {
        if batch.is_empty() {
            return Err(BatchError::Invalid("it is empty"));
        }
        if batch.get(MAGIC_POSITION).is_some_and(|magic| *magic != MAGIC) {
            return Err(BatchError::Invalid("only message format version 2 is supported"));
        }
        Self::read(Reader(batch)).ok_or(TRUNCATED)
    }

    fn read(mut reader: Reader<'_>) -> Option<Self> {
        let _base_offset = reader.int64()?;
        let length = reader.int32()?;
        let _leader_epoch = reader.int32()?;
        let _magic = reader.take(1)?;
        let checksum = u32::from_be_bytes(reader.array()?);
        let attributes = reader.int16()?;
        let last_offset_delta = reader.int32()?;
        let base_timestamp = reader.int64()?;
        let _max_timestamp = reader.int64()?;
        Some(Self {
            length,
            checksum,
            attributes,
            last_offset_delta,
            base_timestamp,
            producer_id: reader.int64()?,
            producer_epoch: reader.int16()?,
            base_sequence: reader.int32()?,
            count: reader.int32()?,
        })
    }

    /// Checks the header against the batch that it was parsed from. Returns the record count.
    fn check(&self, batch: &[u8]) -> Result<usize, BatchError> {
        let end = LENGTH_END + usize::try_from(self.length).map_err(|_| TRUNCATED)?;
        if !(BATCH_HEADER_BYTES..=batch.len()).contains(&end) {
            return Err(TRUNCATED);
        }
        if end < batch.len() {
            return Err(BatchError::Invalid("a request may have only one batch per partition"));
        }
        if crc32c(&batch[CHECKSUM_END..]) != self.checksum {
            return Err(BatchError::Corrupt("its checksum does not match"));
        }
        if self.attributes & CONTROL_FLAG != 0 {
            return Err(BatchError::Invalid("clients may not write control batches"));
        }
        if self.count < 1 || self.last_offset_delta != self.count - 1 {
            return Err(MISCOUNTED);
        }
        let count = self.count as usize;
        if count > PRODUCER_BATCH_MESSAGES_MAX {
            return Err(BatchError::TooManyRecords(PRODUCER_BATCH_MESSAGES_MAX));
        }
        Ok(count)
    }

    fn producer(&self) -> Result<Option<(KafkaProducer, u32)>, BatchError> {
        let Ok(id) = u64::try_from(self.producer_id) else { return Ok(None) };
        match (u16::try_from(self.producer_epoch), u32::try_from(self.base_sequence)) {
            (Ok(epoch), Ok(sequence)) => Ok(Some((KafkaProducer { id, epoch }, sequence))),
            _ => Err(BatchError::Invalid("its producer epoch or sequence number is negative")),
        }
    }
}
