//! Decodes the record batches (magic 2) of Produce requests.

use bytes::Bytes;
use sprawl_core::broker::log::ExtendedMessage;
use sprawl_core::broker::request::PRODUCER_BATCH_MESSAGES_MAX;
use sprawl_core::checksum::crc32c;
use sprawl_core::ids::KafkaProducer;
use sprawl_core::time::WallTime;

use super::compression::{DECOMPRESSED_BYTES_MAX, decompress, parse_type};
use super::error::BatchError;
use super::reader::Reader;
use crate::service::compression::Compression;

/// The maximum number of headers in all records of a batch.
pub(super) const BATCH_HEADERS_MAX: usize = 200_000;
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
/// The size of a record without a key, a value or headers.
const RECORD_BYTES_MIN: usize = 7;

const COMPRESSION_MASK: i16 = 0x07;
const TRANSACTIONAL_FLAG: i16 = 0x10;
pub(super) const CONTROL_FLAG: i16 = 0x20;

const TRUNCATED: BatchError = BatchError::Corrupt("it is truncated");
const MALFORMED: BatchError = BatchError::Invalid("a record is malformed");
const MISCOUNTED: BatchError = BatchError::Invalid("its record count is wrong");

/// The contents of a producer's batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecodedBatch {
    /// The records; at least one. Their keys, values and header values share the batch's buffer.
    pub messages: Vec<ExtendedMessage>,
    /// The idempotent producer, and the sequence number of the first record.
    pub producer: Option<(KafkaProducer, u32)>,
    /// Whether the batch belongs to a transaction. It then has a producer.
    pub is_transactional: bool,
    /// The compression type that the producer used.
    pub compression: Compression,
}

/// Decodes the records of one partition in a Produce request, which must be exactly one batch.
///
/// # Errors
///
/// Fails if the batch is corrupt, is not one that a producer may send, or exceeds a limit on
/// records, headers or decompressed bytes.
pub fn decode_batch(batch: Bytes) -> Result<DecodedBatch, BatchError> {
    decode_batch_within(batch, 0)
}

/// Like [`decode_batch`], but decompresses up to `limit` bytes if that is more.
pub(crate) fn decode_batch_within(batch: Bytes, limit: usize) -> Result<DecodedBatch, BatchError> {
    let limit = DECOMPRESSED_BYTES_MAX.max(limit);
    let header = BatchHeader::parse(&batch)?;
    let count = header.check(&batch)?;
    let (producer, is_transactional) =
        (header.producer()?, header.attributes & TRANSACTIONAL_FLAG != 0);
    if is_transactional && producer.is_none() {
        return Err(BatchError::Invalid("it is transactional, but has no producer id"));
    }
    let compression = parse_type(header.attributes & COMPRESSION_MASK)?;
    let records = decompress(compression, batch.slice(BATCH_HEADER_BYTES..), limit)?;
    if count > records.len() / RECORD_BYTES_MIN {
        return Err(MISCOUNTED);
    }
    let mut decoder = RecordDecoder {
        records: &records,
        base_timestamp: header.base_timestamp,
        headers_left: BATCH_HEADERS_MAX,
    };
    let (mut reader, mut messages) = (Reader(&records[..]), Vec::new());
    while messages.len() < count && !reader.0.is_empty() {
        let record = read_sized(&mut reader)?.ok_or(MALFORMED)?;
        messages.push(decoder.decode(Reader(record), messages.len())?);
    }
    if messages.len() < count || !reader.0.is_empty() {
        return Err(MISCOUNTED);
    }
    Ok(DecodedBatch { messages, producer, is_transactional, compression })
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
        let (_base_offset, length) = (reader.int64()?, reader.int32()?);
        let (_leader_epoch, _magic) = (reader.int32()?, reader.take(1)?);
        let checksum = u32::from_be_bytes(reader.array()?);
        let (attributes, last_offset_delta) = (reader.int16()?, reader.int32()?);
        let (base_timestamp, _max_timestamp) = (reader.int64()?, reader.int64()?);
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

/// Decodes the records of one batch. Every reader that it is given must point into `records`.
struct RecordDecoder<'a> {
    records: &'a Bytes,
    base_timestamp: i64,
    headers_left: usize,
}

impl RecordDecoder<'_> {
    fn decode(
        &mut self,
        mut record: Reader<'_>,
        index: usize,
    ) -> Result<ExtendedMessage, BatchError> {
        let _attributes = record.take(1).ok_or(MALFORMED)?;
        let timestamp = self.base_timestamp.wrapping_add(record.varlong().ok_or(MALFORMED)?);
        if timestamp < -1 {
            return Err(BatchError::NegativeTimestamp);
        }
        if usize::try_from(record.varint().ok_or(MALFORMED)?) != Ok(index) {
            return Err(BatchError::Invalid("its offsets are not consecutive"));
        }
        let (key, payload) = (self.read_bytes(&mut record)?, self.read_bytes(&mut record)?);
        let headers = self.read_headers(&mut record)?;
        if !record.0.is_empty() {
            return Err(MALFORMED);
        }
        let created = u64::try_from(timestamp).ok().map(WallTime);
        Ok(ExtendedMessage { id: None, key, content_type: None, headers, created, payload })
    }

    fn read_headers(
        &mut self,
        record: &mut Reader<'_>,
    ) -> Result<Vec<(String, Option<Bytes>)>, BatchError> {
        let count = usize::try_from(record.varint().ok_or(MALFORMED)?).map_err(|_| MALFORMED)?;
        let left = self.headers_left.checked_sub(count);
        self.headers_left = left.ok_or(BatchError::TooManyHeaders(BATCH_HEADERS_MAX))?;
        let mut headers = Vec::new();
        for _ in 0..count {
            let name = std::str::from_utf8(read_sized(record)?.ok_or(MALFORMED)?)
                .map_err(|_| BatchError::Invalid("a header name is not UTF-8"))?;
            headers.push((name.to_owned(), self.read_bytes(record)?));
        }
        Ok(headers)
    }

    fn read_bytes(&self, record: &mut Reader<'_>) -> Result<Option<Bytes>, BatchError> {
        Ok(read_sized(record)?.map(|bytes| self.records.slice_ref(bytes)))
    }
}

/// Reads bytes with a varint length. As in Kafka, every negative length means null.
fn read_sized<'a>(reader: &mut Reader<'a>) -> Result<Option<&'a [u8]>, BatchError> {
    match usize::try_from(reader.varint().ok_or(MALFORMED)?) {
        Ok(length) => reader.take(length).map(Some).ok_or(MALFORMED),
        Err(_) => Ok(None),
    }
}
