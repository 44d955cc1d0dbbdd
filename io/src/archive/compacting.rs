//! Rewrites archived segments without the messages that newer ones have superseded. The core's
//! `Compaction` decides which messages stay.

use std::collections::VecDeque;
use std::sync::Arc;

use sprawl_core::broker::log::{Compaction, CompactionTerms, Record, Segment};
use sprawl_core::cluster::origin::Home;
use sprawl_core::ids::Epoch;

use super::segment::{Index, Packer, Point};
use super::{AHEAD_BYTES, Archivist, NOTHING, Place, Unread};

/// Reads segments sequentially, from the first entry to the last.
pub(super) struct Reader<'a> {
    archivist: &'a Archivist,
    home: Home,
    left: VecDeque<Segment>,
    /// The current segment and the number of its next block.
    open: Option<(Arc<str>, Place, Index, usize)>,
}

impl Reader<'_> {
    /// Returns the next batch of entries, or `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<Record>>, Unread> {
        loop {
            if let Some((name, place, index, number)) = &mut self.open
                && *number < index.rows.len()
            {
                let (at, bytes_max) = ((&*index, *number), AHEAD_BYTES as usize);
                let blocks = self.archivist.blocks(name, place, at, bytes_max).await?;
                *number += blocks.len();
                return Ok(Some(blocks.into_iter().flatten().collect()));
            }
            let Some(segment) = self.left.pop_front() else { return Ok(None) };
            let place = Place { home: self.home, segment };
            let name = place.name();
            let index = self.archivist.read_index(&name, &place).await?;
            self.open = Some((name, place, index, 0));
        }
    }
}

impl Archivist {
    pub(super) fn reader(&self, home: Home, segments: &[Segment]) -> Reader<'_> {
        Reader { archivist: self, home, left: segments.iter().copied().collect(), open: None }
    }

    /// Uploads compacted segments that are to replace `segments`.
    pub(super) async fn compact(
        &self,
        home: Home,
        made: (Epoch, u64),
        segments: &[Segment],
        terms: CompactionTerms,
        bytes_max: u64,
    ) -> Result<Vec<Segment>, String> {
        let mut put = Vec::new();
        let done = self.write_anew((home, made), segments, (terms, bytes_max), &mut put).await;
        self.or_none(home, done, put).await
    }

    /// Returns the uploaded segments on success. On failure, deletes them and returns the error.
    pub(super) async fn or_none(
        &self,
        home: Home,
        done: Result<(), String>,
        put: Vec<Segment>,
    ) -> Result<Vec<Segment>, String> {
        if let Err(why) = done {
            // No entry will reference these segments, and the next attempt uses new names.
            let names = put.iter().map(|one| one.name(home.cluster, home.partition));
            if let Err(error) = self.remove(names.collect()).await {
                tracing::warn!(%error, "failed to delete the segments of an aborted compaction");
            }
            return Err(why);
        }
        Ok(put)
    }

    async fn write_anew(
        &self,
        (home, made): (Home, (Epoch, u64)),
        segments: &[Segment],
        (terms, bytes_max): (CompactionTerms, u64),
        compacted: &mut Vec<Segment>,
    ) -> Result<(), String> {
        let mut compaction = Compaction::new(terms);
        // The first pass is needed only when compacting by key.
        let seen = if terms.by_key { segments } else { &[] };
        let mut reader = self.reader(home, seen);
        while let Some(records) = reader.next().await? {
            for record in &records {
                compaction.see(record).map_err(|error| error.to_string())?;
            }
            // Let other tasks run.
            tokio::task::yield_now().await;
        }
        // A segment that was compacted before may lack its first and last entries. The output must
        // still cover the same range.
        let mut packer = Packer::new(home.partition);
        packer.begins = segments.first().map(Point::first);
        let mut reader = self.reader(home, segments);
        while let Some(records) = reader.next().await? {
            for record in &records {
                if !compaction.keeps(record).map_err(|error| error.to_string())? {
                    continue;
                }
                packer.add(record);
                // Entries after the last message stay in that message's segment.
                if packer.log_bytes() >= bytes_max && record.header().offset.next() < terms.end {
                    let full = std::mem::replace(&mut packer, Packer::new(home.partition));
                    let next = |ends: Point| Point { entry: ends.entry.next(), ..ends };
                    packer.begins = full.ends.map(next);
                    self.put_anew((home, made), full, compacted).await?;
                }
            }
            tokio::task::yield_now().await;
        }
        packer.ends = segments.last().map(Point::last);
        self.put_anew((home, made), packer, compacted).await
    }

    /// Uploads a rewritten segment. It is added to `compacted` first, because an upload that
    /// reports failure may still have succeeded.
    pub(super) async fn put_anew(
        &self,
        (home, made): (Home, (Epoch, u64)),
        packer: Packer,
        compacted: &mut Vec<Segment>,
    ) -> Result<(), String> {
        let packed = packer.finish(made).ok_or(NOTHING)?;
        compacted.push(packed.segment);
        self.put(home, packed).await
    }
}
