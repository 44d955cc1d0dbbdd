//! The format of an archived segment: compressed blocks of entries, followed by an index. A reader
//! fetches the index, then only the blocks that it needs.
//!
//! A segment holds consecutive entries as they were stored, including control records. Sizes are in
//! bytes, and integers are little-endian:
//!
//! ```text
//! header   sprawls1 | partition id (8)
//! blocks   each compressed by itself with Zstandard
//! index    one row of 44 bytes for each block:
//!          position (8) | compressed size (4) | original size (4) |
//!          CRC32C of the compressed bytes (4) | index of the first entry (8) |
//!          offset of the first entry (8) | time of the last entry (8)
//! footer   position of the index (8) | block count (4) | CRC32C of the index (4) |
//!          partition id (8) | sprawls1
//! ```
//!
//! Within a block, each entry is preceded by its length (4 bytes). A block ends once it reaches 256
//! KiB before compression. A reader verifies the checksum of each entry as well as the block's.

use bytes::Bytes;
use sprawl_core::broker::log::{CompactionId, Record, Segment};
use sprawl_core::checksum::crc32c;
use sprawl_core::ids::{EntryIndex, Epoch, Offset, PartitionId};
use sprawl_core::small_limits::Limit;
use sprawl_core::time::WallTime;

/// Marks the start and the end of a segment. The last byte is the format version.
const MAGIC: [u8; 8] = *b"sprawls1";
/// Uncompressed size at which a block is closed.
const BLOCK_BYTES: Limit<usize> = Limit::new(256 << 10, "archive-block-bytes", &[1, 500]);
/// Size of one index row, which describes one block.
const ROW_BYTES: usize = 44;
/// Size of the footer that follows the index.
pub(super) const FOOTER_BYTES: usize = 32;
/// The compression level: Zstandard's default (ADR 0011).
const LEVEL: i32 = 3;

/// An error from decoding a segment.
#[derive(Debug, thiserror::Error)]
pub(super) enum SegmentError {
    #[error("not a segment of partition {0}, or written in a newer format")]
    Unrecognized(PartitionId),
    #[error("corrupt segment: {0}")]
    Corrupt(String),
}

fn corrupt(reason: impl Into<String>) -> SegmentError {
    SegmentError::Corrupt(reason.into())
}

/// The start or end of a segment: entry index, offset and timestamp.
#[derive(Clone, Copy, Debug)]
pub(super) struct SegmentBound {
    pub(super) entry: EntryIndex,
    pub(super) offset: Offset,
    pub(super) time: WallTime,
}

impl SegmentBound {
    /// The start of `segment`.
    pub(super) fn first(segment: &Segment) -> Self {
        Self { entry: segment.first, offset: segment.start, time: segment.from }
    }

    /// The last entry of `segment`, and the offset after it.
    pub(super) fn last(segment: &Segment) -> Self {
        Self { entry: segment.last, offset: segment.end, time: segment.to }
    }
}

/// Tells apart the objects that are uploaded for the same entries.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Generation {
    /// The epoch of the leader that uploads the segment.
    pub(super) epoch: Epoch,
    /// The archive operation that rewrote the segment; the default for its first upload.
    pub(super) compaction: CompactionId,
}

/// Builds a segment from entries.
pub(super) struct SegmentBuilder {
    partition: PartitionId,
    object: Vec<u8>,
    /// The entries of the open block, and its index row.
    block: Vec<u8>,
    row: Option<IndexRow>,
    rows: Vec<IndexRow>,
    log_bytes: u64,
    messages: u64,
    /// The segment's bounds: its first entry, and its last entry with the next offset. Derived from
    /// the added entries unless the caller sets them.
    pub(super) start: Option<SegmentBound>,
    pub(super) end: Option<SegmentBound>,
}

/// The index row of one block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IndexRow {
    /// The block's position in the object, and its compressed size.
    pub(super) at: u64,
    pub(super) bytes: u32,
    /// The uncompressed size.
    pub(super) raw: u32,
    /// The checksum of the compressed bytes.
    checksum: u32,
    pub(super) first: EntryIndex,
    /// The offset of the block's first message, or of the next message if it has none.
    pub(super) offset: Offset,
    /// The timestamp of the block's last entry.
    pub(super) to: WallTime,
}

impl IndexRow {
    /// Whether this row's block in `object` has its checksum.
    pub(super) fn is_intact_in(&self, object: &[u8]) -> bool {
        let block = object.get(self.at as usize..).and_then(|rest| rest.get(..self.bytes as usize));
        block.is_some_and(|block| crc32c(block) == self.checksum)
    }
}

impl SegmentBuilder {
    pub(super) fn new(partition: PartitionId) -> Self {
        let mut object = MAGIC.to_vec();
        object.extend_from_slice(&partition.0.to_le_bytes());
        let ends = None;
        Self {
            partition,
            object,
            block: Vec::new(),
            row: None,
            rows: Vec::new(),
            log_bytes: 0,
            messages: 0,
            start: None,
            end: ends,
        }
    }

    /// Total size of the added entries.
    pub(super) fn log_bytes(&self) -> u64 {
        self.log_bytes
    }

    /// Appends an entry. Returns whether that closed and compressed a block, which is slow.
    pub(super) fn add(&mut self, record: &Record) -> bool {
        let header = record.header();
        let first = header.index;
        let offset = header.offset;
        let to = header.time;
        let fresh = IndexRow { at: 0, bytes: 0, raw: 0, checksum: 0, first, offset, to };
        self.row.get_or_insert(fresh).to = to;
        let here = SegmentBound { entry: first, offset, time: to };
        self.start.get_or_insert(here);
        self.end = Some(SegmentBound { offset: record.end(), ..here });
        self.messages += record.count();
        let bytes = u32::try_from(record.len()).expect("an entry is shorter than 4 GiB");
        self.block.extend_from_slice(&bytes.to_le_bytes());
        self.block.extend_from_slice(record.bytes());
        self.log_bytes += record.len() as u64;
        let is_full = BLOCK_BYTES.is_reached(self.block.len());
        if is_full {
            self.seal();
        }
        is_full
    }

    fn seal(&mut self) {
        let Some(row) = self.row.take() else { return };
        let at = self.object.len();
        self.object.resize(at + zstd_safe::compress_bound(self.block.len()), 0);
        let bytes = zstd_safe::compress(&mut self.object[at..], &self.block, LEVEL);
        let bytes = bytes.expect("the buffer has the size of compress_bound");
        self.object.truncate(at + bytes);
        let checksum = crc32c(&self.object[at..]);
        let raw = self.block.len() as u32;
        self.rows.push(IndexRow { at: at as u64, bytes: bytes as u32, raw, checksum, ..row });
        self.block.clear();
    }

    /// Finishes the segment, or returns `None` if it is empty.
    pub(super) fn finish(mut self, generation: Generation) -> Option<EncodedSegment> {
        let Generation { epoch, compaction } = generation;
        self.seal();
        if self.rows.is_empty() {
            return None;
        }
        let start = self.start?;
        let ends = self.end?;
        let tail = self.object.len();
        for row in &self.rows {
            self.object.extend_from_slice(&row.at.to_le_bytes());
            for number in [row.bytes, row.raw, row.checksum] {
                self.object.extend_from_slice(&number.to_le_bytes());
            }
            for number in [row.first.0, row.offset.0, row.to.0] {
                self.object.extend_from_slice(&number.to_le_bytes());
            }
        }
        let checksum = crc32c(&self.object[tail..]);
        let rows = self.rows.len() as u32;
        self.object.extend_from_slice(&(tail as u64).to_le_bytes());
        self.object.extend_from_slice(&rows.to_le_bytes());
        self.object.extend_from_slice(&checksum.to_le_bytes());
        self.object.extend_from_slice(&self.partition.0.to_le_bytes());
        self.object.extend_from_slice(&MAGIC);
        let segment = Segment {
            epoch,
            first: start.entry,
            last: ends.entry,
            start: start.offset,
            end: ends.offset,
            from: start.time,
            to: ends.time,
            log_bytes: self.log_bytes,
            object_bytes: self.object.len() as u64,
            messages: self.messages,
            compaction,
        };
        Some(EncodedSegment { object: self.object.into(), segment, tail: tail as u64 })
    }
}

/// A finished segment, ready for upload.
pub(super) struct EncodedSegment {
    pub(super) object: Bytes,
    /// The descriptor that is recorded in the log.
    pub(super) segment: Segment,
    /// The position of the index in the object.
    pub(super) tail: u64,
}

/// The block index of a segment.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SegmentIndex {
    pub(super) rows: Vec<IndexRow>,
}

impl SegmentIndex {
    /// Reads the position of the index from the footer at the end of `tail`.
    pub(super) fn position(partition: PartitionId, tail: &[u8]) -> Result<u64, SegmentError> {
        let footer =
            tail.last_chunk::<FOOTER_BYTES>().ok_or(SegmentError::Unrecognized(partition))?;
        let is_match = read_u64(footer, 16) == partition.0 && footer[24..] == MAGIC;
        if is_match { Ok(read_u64(footer, 0)) } else { Err(SegmentError::Unrecognized(partition)) }
    }

    /// Decodes an index, followed by the footer.
    pub(super) fn open(partition: PartitionId, tail: &[u8]) -> Result<Self, SegmentError> {
        let at = Self::position(partition, tail)?;
        let (index, footer) = tail.split_at(tail.len() - FOOTER_BYTES);
        if crc32c(index) != read_u32(footer, 12)
            || index.len() != read_u32(footer, 8) as usize * ROW_BYTES
            || index.is_empty()
        {
            return Err(corrupt("index checksum mismatch"));
        }
        let row = |bytes: &[u8; ROW_BYTES]| IndexRow {
            at: read_u64(bytes, 0),
            bytes: read_u32(bytes, 8),
            raw: read_u32(bytes, 12),
            checksum: read_u32(bytes, 16),
            first: EntryIndex(read_u64(bytes, 20)),
            offset: Offset(read_u64(bytes, 28)),
            to: WallTime(read_u64(bytes, 36)),
        };
        let rows: Vec<IndexRow> = index.as_chunks().0.iter().map(row).collect();
        let mut next = MAGIC.len() as u64 + 8;
        for row in &rows {
            if row.at != next {
                return Err(corrupt("blocks are not contiguous"));
            }
            next += u64::from(row.bytes);
        }
        if next == at {
            Ok(Self { rows })
        } else {
            Err(corrupt("the last block does not end where the index starts"))
        }
    }

    /// The number of the block that holds `offset`, if the segment has that message.
    pub(super) fn block_of(&self, offset: Offset) -> usize {
        // After a block of only control records, the next block starts at the same offset.
        let after = self.rows.partition_point(|row| row.offset <= offset);
        after.saturating_sub(1)
    }
}

/// Decodes the entries of a block. Gaps between indexes are allowed only in a compacted segment.
pub(super) fn unpack(
    partition: PartitionId,
    row: &IndexRow,
    is_compacted: bool,
    block: &[u8],
) -> Result<Vec<Record>, SegmentError> {
    if crc32c(block) != row.checksum {
        return Err(corrupt(format!("checksum mismatch in the block at byte {}", row.at)));
    }
    let mut raw = vec![0; row.raw as usize];
    let bytes = zstd_safe::decompress(&mut raw[..], block);
    if bytes != Ok(raw.len()) {
        return Err(corrupt(format!("failed to decompress the block at byte {}", row.at)));
    }
    let mut raw = Bytes::from(raw);
    let mut records = Vec::new();
    let mut next = row.first;
    while !raw.is_empty() {
        let bytes = raw.first_chunk::<4>().map(|bytes| u32::from_le_bytes(*bytes) as usize);
        let bytes = bytes.filter(|bytes| *bytes <= raw.len() - 4);
        let bytes = bytes.ok_or_else(|| corrupt("an entry extends past the end of its block"))?;
        let record = Record::open(partition, raw.slice(4..4 + bytes));
        let record = record.map_err(|error| corrupt(format!("entry {next}: {error}")))?;
        let index = record.header().index;
        // The survivors of a pack share its index.
        let is_same_pack = |last: &Record| {
            is_compacted && last.header().index == index && last.end() <= record.header().offset
        };
        if index < next && !records.last().is_some_and(is_same_pack)
            || index > next && !is_compacted
        {
            return Err(corrupt(format!("found entry {index}, expected {next}")));
        }
        records.push(record);
        raw = raw.slice(4 + bytes..);
        next = index.next();
    }
    Ok(records)
}

fn read_u64(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("slice has 8 bytes"))
}

fn read_u32(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("slice has 4 bytes"))
}

#[cfg(test)]
mod tests {
    use sprawl_core::broker::log::{Body, Header, Message, Timing};

    use super::*;

    const PARTITION: PartitionId = PartitionId(7);

    fn message(number: u64) -> Record {
        let header = Header {
            epoch: Epoch(1),
            index: EntryIndex(number + 3),
            offset: Offset(number),
            time: WallTime(10 * number),
            is_message: true,
            timing: Timing::default(),
        };
        let id = format!("id-{number}").parse().expect("valid ID");
        let payload = Bytes::from(vec![number as u8; 9_000]);
        Record::seal(PARTITION, header, &Body::Message(Message::published(id, payload)))
    }

    fn packed() -> (Vec<Record>, Bytes, Segment, u64) {
        let records: Vec<Record> = (0..100).map(message).collect();
        let mut packer = SegmentBuilder::new(PARTITION);
        let full = records.iter().filter(|record| packer.add(record)).count();
        assert_eq!(full, 3);
        let packed = packer
            .finish(Generation { epoch: Epoch(4), compaction: Default::default() })
            .expect("segment is not empty");
        (records, packed.object, packed.segment, packed.tail)
    }

    #[test]
    fn segment_round_trips_block_by_block() {
        let (records, object, segment, tail) = packed();
        assert_eq!((segment.first, segment.last), (EntryIndex(3), EntryIndex(102)));
        assert_eq!((segment.start, segment.end), (Offset(0), Offset(100)));
        assert_eq!((segment.from, segment.to), (WallTime(0), WallTime(990)));
        assert!(segment.object_bytes == object.len() as u64 && segment.log_bytes > 900_000);
        assert_eq!(SegmentIndex::position(PARTITION, &object).ok(), Some(tail));
        let index = SegmentIndex::open(PARTITION, &object[tail as usize..]).expect("index decodes");
        let mut read = Vec::new();
        for row in &index.rows {
            let block = &object[row.at as usize..][..row.bytes as usize];
            read.extend(unpack(PARTITION, row, false, block).expect("block decodes"));
        }
        assert_eq!(read, records);
        let block_number = index.block_of(Offset(60));
        assert!(
            index.rows[block_number].offset <= Offset(60)
                && Offset(60) < index.rows[block_number + 1].offset
        );
    }

    #[test]
    fn flipped_bits_are_detected() {
        let (_, object, _, tail) = packed();
        let index = SegmentIndex::open(PARTITION, &object[tail as usize..]).expect("index decodes");
        for at in (16..object.len()).step_by(7) {
            let mut bad = object.to_vec();
            bad[at] ^= 4;
            let is_detected = if at >= tail as usize {
                let opened = SegmentIndex::open(PARTITION, &bad[tail as usize..]);
                opened.map_or(true, |opened| opened != index)
            } else {
                let row = index
                    .rows
                    .iter()
                    .rfind(|row| row.at as usize <= at)
                    .expect("byte is in a block");
                let block = &bad[row.at as usize..][..row.bytes as usize];
                unpack(PARTITION, row, false, block).is_err()
            };
            assert!(is_detected, "byte {at} of {}", object.len());
        }
        assert!(SegmentIndex::open(PartitionId(8), &object[tail as usize..]).is_err());
    }
}
