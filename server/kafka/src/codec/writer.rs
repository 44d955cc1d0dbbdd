//! Encodes the record batches of Fetch responses.

use bytes::{BufMut, Bytes};
use sprawl_core::broker::log::{KafkaBatch, Message, Record};
use sprawl_core::checksum::crc32c;
use sprawl_core::ids::{Offset, PartitionId};
use sprawl_core::records::{Compression, compress, put_unsigned_varint};
use sprawl_core::small_limits::Limit;
use sprawl_core::time::WallTime;

use super::batch::{BATCH_HEADER_BYTES, CHECKSUM_END, CONTROL_FLAG, LENGTH_END, MAGIC};
use super::response::splice;

/// The largest distance between two offsets of one batch.
const OFFSET_DELTA_MAX: u64 = i32::MAX as u64;
/// The size from which stored records are sent from where they are, and not copied.
const SHARED_BYTES_MIN: Limit<usize> = Limit::new(2 << 10, "kafka-shared-bytes", &[1, 200]);
const LOG_APPEND_TIME_FLAG: i16 = 0x08;
/// Version 0 of a commit marker. For an abort marker, clients would look for its transaction.
const MARKER_KEY: [u8; 4] = [0, 0, 0, 1];
/// Version 0, and coordinator epoch 0.
const MARKER_VALUE: [u8; 6] = [0; 6];

/// The meaning of the timestamps in a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimestampType {
    /// The time at which the producer created each record.
    CreateTime,
    /// The time at which the broker stored the batch. All its records share it.
    LogAppendTime,
}

impl TimestampType {
    fn flag(self) -> i16 {
        match self {
            Self::CreateTime => 0,
            Self::LogAppendTime => LOG_APPEND_TIME_FLAG,
        }
    }
}

/// Writes the messages of one partition as batches without a producer.
#[derive(Debug)]
pub struct BatchWriter {
    buffer: Vec<u8>,
    /// Stored records, each with the position in `buffer` at which they belong.
    shared: Vec<(usize, Bytes)>,
    timestamps: TimestampType,
    compression: Compression,
    /// The offset after the last record, or the start of the read before the first record.
    next: u64,
    open: Option<OpenBatch>,
}

/// A batch whose header is reserved, but not yet written.
#[derive(Debug)]
struct OpenBatch {
    position: usize,
    base_offset: u64,
    base_timestamp: i64,
    max_timestamp: i64,
    count: i32,
}

impl BatchWriter {
    /// Creates a writer for a read that starts at `from`. `capacity` estimates the records' size.
    #[must_use]
    pub fn new(from: Offset, timestamps: TimestampType, capacity: usize) -> Self {
        let buffer = Vec::with_capacity(BATCH_HEADER_BYTES + capacity);
        Self {
            buffer,
            shared: Vec::new(),
            timestamps,
            compression: Compression::None,
            next: from.0,
            open: None,
        }
    }

    /// Compresses each batch that becomes smaller that way.
    #[must_use]
    pub fn with_compression(self, compression: Compression) -> Self {
        Self { compression, ..self }
    }

    /// Appends a record. Offsets must increase, and may have gaps.
    pub fn push(&mut self, offset: Offset, timestamp: WallTime, message: &Message) {
        assert!(offset.0 >= self.next, "the offsets of a read must increase");
        let timestamp = i64::try_from(timestamp.0).unwrap_or(i64::MAX);
        let shares_time = self.timestamps == TimestampType::LogAppendTime;
        if let Some(full) = self.open.take_if(|batch| {
            offset.0 - batch.base_offset > OFFSET_DELTA_MAX
                || (shares_time && timestamp != batch.base_timestamp)
        }) {
            self.close(&full, self.timestamps.flag());
        }
        let buffer = &mut self.buffer;
        let batch = self.open.get_or_insert_with(|| OpenBatch::new(buffer, offset.0, timestamp));
        batch.count += 1;
        batch.max_timestamp = batch.max_timestamp.max(timestamp);
        let offset_delta = (offset.0 - batch.base_offset) as i64;
        put_record(buffer, timestamp - batch.base_timestamp, offset_delta, message);
        self.next = offset.0 + 1;
    }

    /// Appends a producer's records as they are stored, under a new header.
    pub(crate) fn push_stored(&mut self, of: PartitionId, entry: &Record, stored: KafkaBatch) {
        let offsets = entry.header().offset..entry.end();
        assert!(offsets.start.0 >= self.next, "the offsets of a read must increase");
        if let Some(batch) = self.open.take() {
            self.close(&batch, self.timestamps.flag());
        }
        let KafkaBatch { compression, times, .. } = stored;
        let batch = OpenBatch {
            max_timestamp: times.max.0 as i64,
            count: (offsets.end.0 - offsets.start.0) as i32,
            ..OpenBatch::new(&mut self.buffer, offsets.start.0, times.base)
        };
        let flag = if times.is_append_time { LOG_APPEND_TIME_FLAG } else { 0 };
        self.next = offsets.end.0;
        let checksum = |head: &[u8]| entry.batch_checksum(of, head, &stored);
        self.write_header(&batch, flag | compression as i16, stored.records.len(), checksum);
        let records = stored.records;
        if SHARED_BYTES_MIN.is_reached(records.len()) {
            self.shared.push((self.buffer.len(), records));
        } else {
            self.buffer.extend_from_slice(&records);
        }
    }

    /// Returns the batches. If the consumer skips the offsets before `next`, a transaction marker
    /// takes the last of them: librdkafka advances its position only for a record, and takes an
    /// empty batch for an error.
    #[must_use]
    pub fn finish(self, next: Offset) -> Bytes {
        self.finish_parts(next).concat().into()
    }

    /// Like `finish`, but returns the bytes in parts, none of which is empty.
    pub(crate) fn finish_parts(mut self, next: Offset) -> Vec<Bytes> {
        if let Some(batch) = self.open.take() {
            self.close(&batch, self.timestamps.flag());
        }
        if self.next < next.0 {
            let marker = Message {
                key: Some(Bytes::from_static(&MARKER_KEY)),
                payload: Some(Bytes::from_static(&MARKER_VALUE)),
                ..Message::default()
            };
            let batch = OpenBatch { count: 1, ..OpenBatch::new(&mut self.buffer, next.0 - 1, -1) };
            put_record(&mut self.buffer, 0, 0, &marker);
            self.next = next.0;
            self.compression = Compression::None;
            self.close(&batch, CONTROL_FLAG);
        }
        splice(self.buffer.into(), self.shared)
    }

    /// Compresses the last batch in the buffer, and writes its header.
    fn close(&mut self, batch: &OpenBatch, mut attributes: i16) {
        let start = batch.position + BATCH_HEADER_BYTES;
        if let Some(compressed) = compress(self.compression, &self.buffer[start..]) {
            self.buffer.truncate(start);
            self.buffer.extend(compressed);
            attributes |= self.compression as i16;
        }
        self.write_header(batch, attributes, 0, crc32c);
    }

    /// Writes the header of the last batch in the buffer, which `rest` more bytes continue.
    fn write_header(
        &mut self,
        batch: &OpenBatch,
        attributes: i16,
        rest: usize,
        checksum: impl FnOnce(&[u8]) -> u32,
    ) {
        let bytes = &mut self.buffer[batch.position..];
        let length = (bytes.len() + rest - LENGTH_END) as i32;
        let mut header = &mut bytes[..BATCH_HEADER_BYTES];
        header.put_u64(batch.base_offset);
        header.put_i32(length);
        header.put_i32(-1); // Partition leader epoch.
        header.put_u8(MAGIC);
        header.put_u32(0); // Checksum, set below.
        header.put_i16(attributes);
        header.put_i32((self.next - 1 - batch.base_offset) as i32);
        header.put_i64(batch.base_timestamp);
        header.put_i64(batch.max_timestamp);
        header.put_i64(-1); // Producer id.
        header.put_i16(-1); // Producer epoch.
        header.put_i32(-1); // Base sequence.
        header.put_i32(batch.count);
        let checksum = checksum(&bytes[CHECKSUM_END..]);
        bytes[CHECKSUM_END - 4..CHECKSUM_END].copy_from_slice(&checksum.to_be_bytes());
    }
}

impl OpenBatch {
    fn new(buffer: &mut Vec<u8>, base_offset: u64, timestamp: i64) -> Self {
        let position = buffer.len();
        buffer.resize(position + BATCH_HEADER_BYTES, 0);
        Self {
            position,
            base_offset,
            base_timestamp: timestamp,
            max_timestamp: timestamp,
            count: 0,
        }
    }
}

fn put_record(buffer: &mut Vec<u8>, time_delta: i64, offset_delta: i64, message: &Message) {
    let key = message.key.as_deref();
    let payload = message.payload.as_deref();
    let header_count = message.headers.len() as i64;
    let mut length = 1 + varint_size(time_delta) + varint_size(offset_delta);
    length += bytes_size(key) + bytes_size(payload) + varint_size(header_count);
    for (name, value) in &message.headers {
        length += bytes_size(Some(name.as_bytes())) + bytes_size(value.as_deref());
    }
    put_varint(buffer, length as i64);
    buffer.push(0); // Attributes.
    put_varint(buffer, time_delta);
    put_varint(buffer, offset_delta);
    put_bytes(buffer, key);
    put_bytes(buffer, payload);
    put_varint(buffer, header_count);
    for (name, value) in &message.headers {
        put_bytes(buffer, Some(name.as_bytes()));
        put_bytes(buffer, value.as_deref());
    }
}

fn put_bytes(buffer: &mut Vec<u8>, bytes: Option<&[u8]>) {
    put_varint(buffer, bytes.map_or(-1, |bytes| bytes.len() as i64));
    buffer.extend_from_slice(bytes.unwrap_or_default());
}

fn bytes_size(bytes: Option<&[u8]>) -> usize {
    bytes.map_or(1, |bytes| varint_size(bytes.len() as i64) + bytes.len())
}

fn put_varint(buffer: &mut Vec<u8>, value: i64) {
    put_unsigned_varint(buffer, zigzag(value));
}

fn varint_size(value: i64) -> usize {
    (zigzag(value) | 1).ilog2() as usize / 7 + 1
}

fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}
