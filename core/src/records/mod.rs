//! The records of a Kafka batch (magic 2), which the log stores as their producer encoded them.

mod compression;
mod reader;

use bytes::Bytes;
pub use compression::{Compression, compress, decompress};
pub use reader::{Reader, nullable_length, put_unsigned_varint};

use crate::time::WallTime;

/// The maximum number of headers in all records of a batch.
pub const BATCH_HEADERS_MAX: usize = 200_000;
/// The bytes charged per header besides its name and value, so that empty headers count too.
pub(crate) const HEADER_OVERHEAD_BYTES: usize = 4;
/// The size of a record without a key, a value or headers.
const RECORD_BYTES_MIN: usize = 7;

const MALFORMED: RecordsError = RecordsError::Invalid("a record is malformed");
const MISCOUNTED: RecordsError = RecordsError::Invalid("its record count is wrong");

/// The reason why the records of a batch cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordsError {
    /// The compressed bytes are invalid.
    #[error("its records do not decompress")]
    Corrupt,
    /// The records break a rule of the format.
    #[error("{0}")]
    Invalid(&'static str),
    /// A timestamp is below -1.
    #[error("a record has a negative timestamp")]
    NegativeTimestamp,
    /// There are more than [`BATCH_HEADERS_MAX`] headers.
    #[error("its records have too many headers")]
    TooManyHeaders,
    /// The decompressed records exceed their limit.
    #[error("it is too large after decompression")]
    TooLarge,
}

/// The validated records of a batch.
#[derive(Clone, Debug)]
pub struct Records {
    /// The records as they arrived, and decompressed.
    pub(crate) sent: (Compression, Bytes),
    pub(crate) plain: Bytes,
    pub(crate) base_timestamp: i64,
    summary: RecordsSummary,
}

/// The totals of a batch's records.
#[derive(Clone, Copy, Debug, Default)]
pub struct RecordsSummary {
    /// The number of records.
    pub count: usize,
    /// The number of headers.
    pub headers: usize,
    /// The size of the keys, values and headers.
    pub message_bytes: usize,
    /// The size of the values.
    pub payload_bytes: usize,
    /// The highest timestamp. The one in the batch's header is only the producer's claim.
    pub created_max: WallTime,
    /// Whether a record has no timestamp.
    pub lacks_time: bool,
    /// Whether a record has no key.
    pub lacks_key: bool,
}

/// A record, up to its headers.
pub(crate) struct RecordView<'a> {
    pub(crate) created: Option<WallTime>,
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) value: Option<&'a [u8]>,
    pub(crate) headers: usize,
    rest: Reader<'a>,
}

impl Records {
    /// Decompresses up to `limit` bytes, and checks that they are exactly `count` records.
    ///
    /// # Errors
    ///
    /// Returns the first rule that the records break.
    pub fn open(
        sent: (Compression, Bytes),
        count: usize,
        base_timestamp: i64,
        limit: usize,
    ) -> Result<Self, RecordsError> {
        let plain = decompress(sent.0, sent.1.clone(), limit)?;
        if count > plain.len() / RECORD_BYTES_MIN {
            return Err(MISCOUNTED);
        }
        let mut reader = Reader(&plain);
        let mut summary = RecordsSummary::default();
        while summary.count < count && !reader.0.is_empty() {
            summary.add(RecordView::read(&mut reader, base_timestamp, summary.count)?)?;
        }
        if summary.count < count || !reader.0.is_empty() {
            return Err(MISCOUNTED);
        }
        Ok(Self { sent, plain, base_timestamp, summary })
    }

    /// The totals.
    #[must_use]
    pub fn summary(&self) -> &RecordsSummary {
        &self.summary
    }

    /// The compression type in which the records arrived.
    #[must_use]
    pub fn compression(&self) -> Compression {
        self.sent.0
    }
}

impl RecordsSummary {
    fn add(&mut self, mut record: RecordView<'_>) -> Result<(), RecordsError> {
        let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
        self.headers += record.headers;
        if self.headers > BATCH_HEADERS_MAX {
            return Err(RecordsError::TooManyHeaders);
        }
        for _ in 0..record.headers {
            let (name, value) = record.next_header()?;
            self.message_bytes += name.len() + length(value) + HEADER_OVERHEAD_BYTES;
        }
        self.count += 1;
        self.message_bytes += length(record.key) + length(record.value);
        self.payload_bytes += length(record.value);
        self.created_max = self.created_max.max(record.created.unwrap_or_default());
        self.lacks_time |= record.created.is_none();
        self.lacks_key |= record.key.is_none();
        if record.rest.0.is_empty() { Ok(()) } else { Err(MALFORMED) }
    }
}

impl<'a> RecordView<'a> {
    #[inline]
    pub(crate) fn read(
        from: &mut Reader<'a>,
        base_time: i64,
        index: usize,
    ) -> Result<Self, RecordsError> {
        let mut rest = Reader(read_sized(from)?.ok_or(MALFORMED)?);
        let _attributes = rest.take(1).ok_or(MALFORMED)?;
        let timestamp = base_time.wrapping_add(rest.varlong().ok_or(MALFORMED)?);
        if timestamp < -1 {
            return Err(RecordsError::NegativeTimestamp);
        }
        if usize::try_from(rest.varint().ok_or(MALFORMED)?) != Ok(index) {
            return Err(RecordsError::Invalid("its offsets are not consecutive"));
        }
        let key = read_sized(&mut rest)?;
        let value = read_sized(&mut rest)?;
        let headers = usize::try_from(rest.varint().ok_or(MALFORMED)?).map_err(|_| MALFORMED)?;
        Ok(Self { created: u64::try_from(timestamp).ok().map(WallTime), key, value, headers, rest })
    }

    pub(crate) fn next_header(&mut self) -> Result<(&'a str, Option<&'a [u8]>), RecordsError> {
        let name = std::str::from_utf8(read_sized(&mut self.rest)?.ok_or(MALFORMED)?)
            .map_err(|_| RecordsError::Invalid("a header name is not UTF-8"))?;
        Ok((name, read_sized(&mut self.rest)?))
    }
}

/// Reads bytes with a varint length. As in Kafka, every negative length means null.
#[inline]
fn read_sized<'a>(reader: &mut Reader<'a>) -> Result<Option<&'a [u8]>, RecordsError> {
    match usize::try_from(reader.varint().ok_or(MALFORMED)?) {
        Ok(length) => reader.take(length).map(Some).ok_or(MALFORMED),
        Err(_) => Ok(None),
    }
}
