//! Reads of archived segments: fetches and caches their indexes and blocks.
//!
//! A read first fetches the end of the object, which holds the index. It then fetches the blocks
//! that it needs in one request, to which it stops adding blocks at 4 MiB.
//!
//! The cache is in memory. There is no disk cache, because a node that needs tiering has no disk to
//! spare.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::log::Record;
use sprawl_core::ids::Offset;
use sprawl_core::time::WallTime;
use tokio::time::Instant;

use super::encrypted::{NO_ROOT_KEY, encrypted_size};
use super::objects::ObjectError;
use super::segment::{FOOTER_BYTES, SegmentIndex, unpack};
use super::{ArchiveClient, ArchiveReadError, READ_AHEAD_BYTES, SegmentLocation, TAIL_BYTES};

/// The time after which a read returns the messages that it has. On a slow object store, a full
/// page could take longer than its client waits, at every attempt.
const READ_TIME_MAX: Duration = Duration::from_secs(1);

impl ArchiveClient {
    /// Reads messages from offset `from` on. Returns at least one if there is one.
    pub(crate) async fn read_messages(
        &self,
        location: &SegmentLocation,
        from: Offset,
        count_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<Record>, ArchiveReadError> {
        let name = location.name();
        let started = Instant::now();
        let index = self.index(&name, location).await?;
        let mut found = Vec::new();
        let mut count = 0;
        let mut bytes = 0;
        for number in index.block_of(from)..index.rows.len() {
            if !found.is_empty() && started.elapsed() >= READ_TIME_MAX {
                break;
            }
            let block = self.block(&name, location, &index, number, bytes_max).await?;
            for record in block.iter().filter(|one| one.count_from(from) > 0) {
                // A point-in-time restore ends a segment before the end of its object.
                if record.header().offset >= location.segment.end {
                    return Ok(found);
                }
                bytes += record.len();
                if count >= count_max || bytes > bytes_max && !found.is_empty() {
                    return Ok(found);
                }
                count += record.count_from(from);
                found.push(record.clone());
            }
        }
        Ok(found)
    }

    /// Returns the offset at the first entry with a timestamp at or after `at`.
    pub(crate) async fn seek_time(
        &self,
        location: &SegmentLocation,
        at: WallTime,
    ) -> Result<Option<Offset>, ArchiveReadError> {
        let name = location.name();
        let index = self.index(&name, location).await?;
        let number = index.rows.partition_point(|row| row.to < at);
        if number == index.rows.len() {
            // Compaction removed the entries from that time; the next message follows the segment.
            return Ok((location.segment.to >= at).then_some(location.segment.end));
        }
        let block = self.block(&name, location, &index, number, 0).await?;
        let found = block.iter().find(|one| one.header().time >= at);
        Ok(found.map(|one| one.header().offset.min(location.segment.end)))
    }

    async fn index(
        &self,
        name: &Arc<str>,
        location: &SegmentLocation,
    ) -> Result<Arc<SegmentIndex>, ArchiveReadError> {
        if let Some(index) = self.cache.index(name) {
            return Ok(index);
        }
        let index = self.read_index(name, location).await;
        self.read_failures.record(name, &index, Instant::now());
        let index = Arc::new(index?);
        self.cache.insert_index(name, &index);
        Ok(index)
    }

    pub(super) async fn read_index(
        &self,
        name: &Arc<str>,
        location: &SegmentLocation,
    ) -> Result<SegmentIndex, ArchiveReadError> {
        let partition = location.home.partition;
        let end = location.segment.object_bytes;
        let mut at = end.saturating_sub(TAIL_BYTES.get());
        let mut tail = self.read_range(name, location, at..end).await?;
        let corrupt =
            |error| ArchiveReadError::Damaged(format!("failed to read the object {name}: {error}"));
        let start = SegmentIndex::position(partition, &tail).map_err(corrupt)?;
        // The size of the first read was a guess. A larger index takes a second request.
        if start < at {
            at = start;
            tail = self.read_range(name, location, at..end).await?;
        }
        let skipped = usize::try_from(start - at).unwrap_or(usize::MAX);
        let tail = tail.get(skipped..).filter(|tail| tail.len() >= FOOTER_BYTES);
        let tail = tail
            .ok_or_else(|| ArchiveReadError::Damaged(format!("the object {name} is truncated")))?;
        SegmentIndex::open(partition, tail).map_err(corrupt)
    }

    /// Reads a byte range of an object. A short read is an error.
    async fn read_range(
        &self,
        name: &str,
        location: &SegmentLocation,
        part: std::ops::Range<u64>,
    ) -> Result<Bytes, ArchiveReadError> {
        let wanted = part.end - part.start;
        let until = part.end;
        let describe = |error| format!("failed to read the object {name}: {error}");
        let (bytes, end) = match self.timed(self.objects.get(name, part)).await {
            Ok(read) => read,
            Err(error @ ObjectError::Absent) => {
                return Err(ArchiveReadError::Damaged(describe(error)));
            }
            Err(error) => {
                return Err(ArchiveReadError::of_request("read the object", name, &error));
            }
        };
        // A node with the key sees this size only if the object's header is corrupt.
        if self.encrypted.is_none() && end == encrypted_size(location.segment.object_bytes) {
            let reason = format!("failed to read the object {name}: {NO_ROOT_KEY}");
            return Err(ArchiveReadError::MissingKey(reason));
        }
        // A short read proves damage only if the object itself ends before the range does.
        // Otherwise the response was cut off, and another attempt may succeed.
        match bytes.len() as u64 == wanted {
            true => Ok(bytes),
            false if end < until => {
                Err(ArchiveReadError::Damaged(format!("the object {name} is truncated")))
            }
            false => {
                Err(ArchiveReadError::Away(format!("incomplete response for the object {name}")))
            }
        }
    }

    /// Returns a block from the cache, or reads and caches it with read-ahead.
    async fn block(
        &self,
        name: &Arc<str>,
        location: &SegmentLocation,
        index: &SegmentIndex,
        number: usize,
        bytes_max: usize,
    ) -> Result<Arc<[Record]>, ArchiveReadError> {
        if let Some(block) = self.cache.block(name, number) {
            return Ok(block);
        }
        let blocks = self.read_blocks(name, location, index, number, bytes_max).await;
        self.read_failures.record(name, &blocks, Instant::now());
        let blocks = blocks?;
        let blocks: Vec<Arc<[Record]>> = blocks.into_iter().map(Arc::from).collect();
        (number..).zip(&blocks).for_each(|(at, block)| self.cache.insert_block(name, at, block));
        Ok(blocks[0].clone())
    }

    /// Reads a block and the blocks after it, until they hold `bytes_max` bytes of entries.
    pub(super) async fn read_blocks(
        &self,
        name: &Arc<str>,
        location: &SegmentLocation,
        index: &SegmentIndex,
        number: usize,
        bytes_max: usize,
    ) -> Result<Vec<Vec<Record>>, ArchiveReadError> {
        let rows = &index.rows[number..];
        let mut raw = 0;
        let mut bytes = 0;
        let wanted = rows.iter().take_while(|row| {
            let is_first = raw == 0;
            let is_wanted = raw < bytes_max && !READ_AHEAD_BYTES.is_reached(bytes);
            raw += row.raw as usize;
            bytes += u64::from(row.bytes);
            is_first || is_wanted
        });
        let rows = &rows[..wanted.count()];
        let begin = rows[0].at;
        let last = &rows[rows.len() - 1];
        let all = self.read_range(name, location, begin..last.at + u64::from(last.bytes)).await?;
        let is_compacted = location.segment.is_compacted();
        let unpacked = rows.iter().map(|row| {
            let block = &all[(row.at - begin) as usize..][..row.bytes as usize];
            let records = unpack(location.home.partition, row, is_compacted, block);
            records.map_err(|error| {
                ArchiveReadError::Damaged(format!("failed to read the object {name}: {error}"))
            })
        });
        unpacked.collect()
    }
}
