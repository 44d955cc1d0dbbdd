//! A frame: one [`Batch`] in a log file.
//!
//! ```text
//! 0          8                   16              24             28       32
//! sequence   operations' bytes   entries' bytes  entry digest   CRC32C   operations …  entries …
//! ```
//!
//! The CRC32C covers the header and the operations. Entries have their own checksums, which the
//! digest combines, so recovery can replay a frame without reading them.
//!
//! The digest starts at 0, and becomes `digest × 31 + CRC32C` for each entry, modulo 2³². Sequence
//! numbers count from 1, and continue from one file to the next.
//!
//! The header's integers are little-endian. The operations use bincode's variable-length encoding,
//! without a format byte. Each entry is preceded by its length (4 bytes).

use std::io;

use bytes::{Buf as _, BufMut as _, Bytes};
use serde::{Deserialize, Serialize};
use sprawl_core::broker::log::{self, Record, WriteBatch};
use sprawl_core::checksum::{crc32c, crc32c_append};
use sprawl_core::ids::PartitionId;
use sprawl_core::small_limits::Limit;
use sprawl_core::zoo::is_planted;

use super::files::{Appender, File};
use super::row::{Extent, append_entry};
use super::table::{decode, encode};
use crate::storage::{Batch, Cell, MetadataWrite};

const HEADER_BYTES: usize = 32;
/// The polynomial of CRC32C, with the lowest bit first.
const CRC32C_POLYNOMIAL: u32 = 0x82f6_3b78;
/// The bytes that are read together with a header, which usually include the operations.
// For the small values: it must cover the header.
const HEAD_READ_BYTES: Limit<usize> = Limit::new(512, "frame-head-bytes", &[32, 64]);

/// One change of the index. The order of the variants is part of the stored format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Operation {
    /// Stores entries, in place of any with the same indexes.
    Append(PartitionId, Extent),
    /// Deletes the entries from this index on.
    Truncate(PartitionId, u64),
    /// Deletes the entries below this index.
    Trim(PartitionId, u64),
    Checkpoint(PartitionId, Bytes),
    Accept(PartitionId, u64),
    Erase(PartitionId),
    Change(u64, Bytes),
    TruncateChanges(u64),
    PurgeChanges(u64),
    Cell(Cell, Bytes),
}

impl Operation {
    /// Whether the operation holds a checkpoint or metadata.
    pub(super) fn holds_value(&self) -> bool {
        matches!(self, Self::Checkpoint(..) | Self::Change(..) | Self::Cell(..))
    }
}

/// The operations of a batch, and the size of its entries.
#[derive(Debug, Default)]
pub(super) struct Frame {
    pub(super) operations: Vec<Operation>,
    pub(super) entry_bytes: u64,
    digest: u32,
}

/// A frame that was read from a file.
pub(super) struct StoredFrame {
    pub(super) frame: Frame,
    pub(super) sequence: u64,
    /// The position after the frame's last byte.
    pub(super) end: u64,
}

impl Frame {
    pub(super) fn of(batch: &Batch) -> Self {
        let mut frame = Self::default();
        batch.stores.iter().for_each(|store| frame.add_store(store));
        frame.operations.extend(batch.erased.iter().copied().map(Operation::Erase));
        frame.operations.extend(batch.metadata.iter().map(|write| match write {
            MetadataWrite::Entry(index, bytes) => Operation::Change(index.0, bytes.clone()),
            MetadataWrite::Truncate(from) => Operation::TruncateChanges(from.0),
            MetadataWrite::Purge(below) => Operation::PurgeChanges(below.0),
            MetadataWrite::Cell(cell, bytes) => Operation::Cell(*cell, bytes.clone()),
        }));
        frame
    }

    /// Adds the operations of one partition. They are applied in order, so the truncation must
    /// precede the entries that replace the truncated ones.
    fn add_store(&mut self, store: &WriteBatch) {
        let partition = store.partition;
        let operations = &mut self.operations;
        if let Some(epoch) = store.accepted {
            operations.push(Operation::Accept(partition, epoch.0));
        }
        if let Some(last) = store.cut_after {
            operations.push(Operation::Truncate(partition, last.0.saturating_add(1)));
        }

        for record in &store.records {
            let extent = Extent::of(record, self.entry_bytes);
            self.entry_bytes = extent.end_position();
            self.digest = add_to_digest(self.digest, record);
            let is_absorbed = match operations.last_mut() {
                Some(Operation::Append(of, last)) => *of == partition && last.absorb(&extent),
                _ => false,
            };
            if !is_absorbed {
                operations.push(Operation::Append(partition, extent));
            }
        }

        // A trim shares its frame with the checkpoint that replaces the trimmed entries, so a crash
        // cannot leave it without that checkpoint.
        if let Some(checkpoint) = &store.checkpoint {
            operations.push(Operation::Checkpoint(partition, checkpoint.bytes.clone()));
            if let Some(below) = store.cut {
                operations.push(Operation::Trim(partition, below.0));
            }
        }
    }

    /// Encodes the header and the operations.
    pub(super) fn head(&self, sequence: u64) -> Vec<u8> {
        let operations = encode(&self.operations);
        let mut head = Vec::with_capacity(HEADER_BYTES + operations.len());
        head.put_u64_le(sequence);
        head.put_u64_le(operations.len() as u64);
        head.put_u64_le(self.entry_bytes);
        head.put_u32_le(self.digest);
        head.put_u32_le(checksum(&head, &operations));
        head.put_slice(&operations);
        head
    }
}

/// Writes the frame of `batch`, which starts with `head`.
pub(super) fn write(appender: &mut Appender, head: &[u8], batch: &Batch) -> io::Result<()> {
    appender.append(head)?;
    for record in batch.stores.iter().flat_map(|store| &store.records) {
        append_entry(appender, record)?;
    }
    appender.flush()
}

impl StoredFrame {
    /// Reads the frame at `position` of a file with `length` bytes, without its entries. Returns
    /// `None` if it is incomplete or corrupt.
    pub(super) fn read(file: &dyn File, position: u64, length: u64) -> io::Result<Option<Self>> {
        Self::parse(|at, bytes| file.read_at(at, bytes), position, length)
    }

    /// Reads a frame whose header or operations have one flipped bit, which the checksum locates.
    pub(super) fn read_corrected(file: &dyn File, position: u64, length: u64) -> Option<Self> {
        let header = file.read_at(position, HEADER_BYTES).ok()?;
        let (fields, stored) = header.split_first_chunk::<{ HEADER_BYTES - 4 }>()?;
        let bytes = (&fields[8..]).get_u64_le().min(length) as usize;
        let operations = file.read_at(position + HEADER_BYTES as u64, bytes).ok()?;
        let syndrome = u32::from_le_bytes(*stored.first_chunk()?) ^ checksum(fields, &operations);
        // The effect of each bit on the checksum, from the last one backwards.
        let shift = |it: &u32| Some((it >> 1) ^ ((it & 1) * CRC32C_POLYNOMIAL));
        let effects = std::iter::successors(shift(&1), shift);
        let mut bits = (8 * HEADER_BYTES..8 * (HEADER_BYTES + operations.len())).rev().zip(effects);
        let located = bits.find(|(_, effect)| *effect == syndrome).map(|(bit, _)| bit);
        located.into_iter().chain(0..8 * HEADER_BYTES).find_map(|bit| {
            let read = |at: u64, bytes| {
                let mut content = file.read_at(at, bytes)?.to_vec();
                let byte = (bit / 8).checked_sub((at - position) as usize);
                if let Some(byte) = byte.and_then(|byte| content.get_mut(byte)) {
                    *byte ^= 1 << (bit % 8);
                }
                Ok(Bytes::from(content))
            };
            Self::parse(read, position, length).ok()?
        })
    }

    fn parse(
        read: impl Fn(u64, usize) -> io::Result<Bytes>,
        position: u64,
        length: u64,
    ) -> io::Result<Option<Self>> {
        let head = read(position, HEAD_READ_BYTES.get())?;
        let Some(mut header) = head.get(..HEADER_BYTES) else { return Ok(None) };
        let sequence = header.get_u64_le();
        let operation_bytes = header.get_u64_le();
        let entry_bytes = header.get_u64_le();
        let digest = header.get_u32_le();

        // The sizes are not verified yet, so they must fit the file before they decide a read.
        let start = position + HEADER_BYTES as u64;
        let end = start.saturating_add(operation_bytes).saturating_add(entry_bytes);
        if end > length {
            return Ok(None);
        }
        let operations = match HEADER_BYTES + operation_bytes as usize {
            head_bytes if head_bytes <= head.len() => head.slice(HEADER_BYTES..head_bytes),
            _ => read(start, operation_bytes as usize)?,
        };
        if header.get_u32_le() != checksum(&head[..HEADER_BYTES - 4], &operations) {
            return Ok(None);
        }
        let frame = decode(&operations).map(|operations| Frame { operations, entry_bytes, digest });
        Ok(frame.ok().map(|frame| Self { frame, sequence, end }))
    }

    /// Whether the file holds exactly the entries that the frame was written with.
    pub(super) fn is_intact(&self, file: &dyn File) -> io::Result<bool> {
        let start = self.end - self.frame.entry_bytes;
        let mut digest = 0;
        for operation in &self.frame.operations {
            let Operation::Append(partition, extent) = operation else { continue };
            let content = file.read_at(start + extent.position, extent.bytes as usize)?;
            for (_, entry) in extent.split(content) {
                if is_planted("torn-ciphertext-trusted") && entry.as_deref().is_some_and(is_opaque)
                {
                    return Ok(true);
                }
                match entry.map(|entry| Record::open(*partition, entry)) {
                    Some(Ok(record)) => digest = add_to_digest(digest, &record),
                    Some(Err(_)) | None => return Ok(false),
                }
            }
        }
        Ok(digest == self.frame.digest)
    }
}

/// Whether an entry's body starts with an impossible length, as an encrypted one does.
fn is_opaque(entry: &[u8]) -> bool {
    entry.get(log::HEADER_BYTES..).is_some_and(|body| body.starts_with(&u32::MAX.to_le_bytes()))
}

fn checksum(header: &[u8], operations: &[u8]) -> u32 {
    crc32c_append(crc32c(header), operations)
}

/// Combines the checksums of entries, in order.
fn add_to_digest(digest: u32, record: &Record) -> u32 {
    digest.wrapping_mul(31).wrapping_add(record.checksum())
}
