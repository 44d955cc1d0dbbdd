//! Rewrites archived segments without the messages that newer ones have superseded. The core's
//! `Compaction` decides which messages stay.

use std::collections::VecDeque;
use std::sync::Arc;

use sprawl_core::broker::event::ArchiveDone;
use sprawl_core::broker::log::{Compaction, CompactionScans, Record, Segment};
use sprawl_core::cluster::remote::RemotePartition;

use super::segment::{Generation, SegmentBound, SegmentBuilder, SegmentIndex};
use super::{ArchiveClient, ArchiveError, ArchiveReadError, READ_AHEAD_BYTES, SegmentLocation};

/// The segments that one compaction replaces, and the place of its output.
pub(super) struct CompactionJob {
    pub(super) home: RemotePartition,
    pub(super) generation: Generation,
    pub(super) segments: Vec<Segment>,
    /// The locations of the first segments, if a restore has inherited them. The others are at
    /// `home`.
    pub(super) sources: Vec<RemotePartition>,
    /// The size of the entries at which an output segment is full.
    pub(super) bytes_max: u64,
}

/// Reads segments sequentially, from the first entry to the last.
pub(super) struct SegmentReader<'a> {
    client: &'a ArchiveClient,
    home: RemotePartition,
    remaining: VecDeque<Segment>,
    /// The locations of the first remaining segments, if a restore has inherited them.
    sources: VecDeque<RemotePartition>,
    /// The current segment and the number of its next block.
    open: Option<(Arc<str>, SegmentLocation, SegmentIndex, usize)>,
}

impl SegmentReader<'_> {
    /// Returns the next batch of entries, or `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<Record>>, ArchiveReadError> {
        loop {
            if let Some((name, location, index, number)) = &mut self.open
                && *number < index.rows.len()
            {
                let bytes_max = READ_AHEAD_BYTES.normal() as usize;
                let blocks =
                    self.client.read_blocks(name, location, index, *number, bytes_max).await?;
                *number += blocks.len();
                // A point-in-time restore ends a segment before the end of its object.
                let Segment { end, to, .. } = location.segment;
                let kept = blocks.into_iter().flatten().filter(|one| {
                    let header = one.header();
                    let is_trailing = !header.is_message && header.offset == end;
                    header.offset < end || is_trailing && header.time <= to
                });
                if location.home == self.home {
                    return Ok(Some(kept.collect()));
                }
                let partition = self.home.partition;
                return Ok(Some(kept.map(|record| record.moved_to(partition)).collect()));
            }
            let Some(segment) = self.remaining.pop_front() else { return Ok(None) };
            let home = self.sources.pop_front().unwrap_or(self.home);
            let location = SegmentLocation { home, segment };
            let name = location.name();
            let index = self.client.read_index(&name, &location).await?;
            self.open = Some((name, location, index, 0));
        }
    }
}

impl ArchiveClient {
    pub(super) fn reader(&self, home: RemotePartition, segments: &[Segment]) -> SegmentReader<'_> {
        SegmentReader {
            client: self,
            home,
            remaining: segments.iter().copied().collect(),
            sources: VecDeque::new(),
            open: None,
        }
    }

    /// Uploads compacted segments that are to replace those of `job`.
    pub(super) async fn compact(
        &self,
        job: CompactionJob,
        rules: Compaction,
    ) -> Result<ArchiveDone, ArchiveError> {
        let mut uploaded = Vec::new();
        let result = self.rewrite(&job, rules, &mut uploaded).await;
        self.clean_up_on_error(job.home, result, uploaded).await.map(ArchiveDone::Compacted)
    }

    /// Finishes a compaction: returns the uploaded segments if `result` is `Ok`, and otherwise
    /// deletes them and returns the error.
    pub(super) async fn clean_up_on_error(
        &self,
        home: RemotePartition,
        result: Result<(), ArchiveError>,
        uploaded: Vec<Segment>,
    ) -> Result<Vec<Segment>, ArchiveError> {
        if let Err(reason) = result {
            // No entry will reference these segments, and the next attempt uses new names.
            let names = uploaded.iter().map(|one| one.name(home.cluster, home.partition));
            if let Err(error) = self.remove(names.collect()).await {
                tracing::warn!(%error, "failed to delete the segments of an aborted compaction");
            }
            return Err(reason);
        }
        Ok(uploaded)
    }

    async fn rewrite(
        &self,
        job: &CompactionJob,
        rules: Compaction,
        compacted: &mut Vec<Segment>,
    ) -> Result<(), ArchiveError> {
        let CompactionJob { home, generation, bytes_max, .. } = *job;
        let segments = job.segments.as_slice();
        let read_all = || SegmentReader {
            sources: job.sources.iter().copied().collect(),
            ..self.reader(home, segments)
        };
        let mut compaction = CompactionScans::new(rules, home.partition);
        compaction.scale_keys(crate::memory::scaled);
        while compaction.start_scan() {
            let mut reader = read_all();
            while let Some(records) = reader.next().await? {
                for record in &records {
                    compaction.scan(record)?;
                    if record.is_pack() {
                        tokio::task::yield_now().await;
                    }
                }
                // Let other tasks run.
                tokio::task::yield_now().await;
            }
        }
        // A segment that was compacted before may lack its first and last entries. The output must
        // still cover the same range.
        let mut packer = SegmentBuilder::new(home.partition);
        packer.start = segments.first().map(SegmentBound::first);
        let mut reader = read_all();
        while let Some(records) = reader.next().await? {
            for record in &records {
                let kept = compaction.survivors(record)?;
                // A segment ends only between entries (rule A9), and only before another message.
                let is_new_entry = packer.end.is_some_and(|end| end.entry < record.header().index);
                let has_message = !kept.is_empty() && record.header().is_message;
                if has_message && is_new_entry && packer.log_bytes() >= bytes_max {
                    let full = std::mem::replace(&mut packer, SegmentBuilder::new(home.partition));
                    let next =
                        |ends: SegmentBound| SegmentBound { entry: ends.entry.next(), ..ends };
                    packer.start = full.end.map(next);
                    self.upload_rewritten(home, generation, full, compacted).await?;
                }
                for survivor in &kept {
                    if packer.add(survivor) {
                        tokio::task::yield_now().await;
                    }
                }
            }
            tokio::task::yield_now().await;
        }
        packer.end = segments.last().map(SegmentBound::last);
        self.upload_rewritten(home, generation, packer, compacted).await
    }

    /// Uploads a rewritten segment. It is added to `compacted` first, because an upload that
    /// reports failure may still have succeeded.
    pub(super) async fn upload_rewritten(
        &self,
        home: RemotePartition,
        generation: Generation,
        packer: SegmentBuilder,
        compacted: &mut Vec<Segment>,
    ) -> Result<(), ArchiveError> {
        let packed = packer.finish(generation).ok_or(ArchiveError::NothingToArchive)?;
        compacted.push(packed.segment);
        self.upload_segment(home, packed).await
    }
}
