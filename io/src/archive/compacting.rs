//! Writing segments anew without what gave way to newer messages. What that is, is core's to say
//! (`broker/replica/compaction.rs`).

use std::collections::VecDeque;
use std::sync::Arc;

use sprawl_core::broker::log::{Compaction, CompactionTerms, Record, Segment};
use sprawl_core::cluster::origin::Home;
use sprawl_core::ids::Epoch;

use super::segment::{Index, Packer, Point};
use super::{AHEAD_BYTES, Archivist, NOTHING, Place, Unread};

/// Reads segments from their first entry to the last.
pub(super) struct Reader<'a> {
    archivist: &'a Archivist,
    home: Home,
    left: VecDeque<Segment>,
    /// The segment that is being read, and its next block.
    open: Option<(Arc<str>, Place, Index, usize)>,
}

impl Reader<'_> {
    /// The next entries, as many as are read at once; `None` when these were all.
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

    /// Puts segments there that are to take the place of these.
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

    /// What was put there, all of it or, where that failed, nothing.
    pub(super) async fn or_none(
        &self,
        home: Home,
        done: Result<(), String>,
        put: Vec<Segment>,
    ) -> Result<Vec<Segment>, String> {
        if let Err(why) = done {
            // No entry ever names them, and the next try makes others.
            let names = put.iter().map(|one| one.name(home.cluster, home.partition));
            if let Err(error) = self.remove(names.collect()).await {
                tracing::warn!(%error, "what was made in vain is left there");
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
        // Where all stay there is nothing to find out before.
        let seen = if terms.by_key { segments } else { &[] };
        let mut reader = self.reader(home, seen);
        while let Some(records) = reader.next().await? {
            for record in &records {
                compaction.see(record).map_err(|error| error.to_string())?;
            }
            // Others have their turn on the thread.
            tokio::task::yield_now().await;
        }
        // What was compacted before may lack its first entries and its last: they cover the same.
        let mut packer = Packer::new(home.partition);
        packer.begins = segments.first().map(Point::first);
        let mut reader = self.reader(home, segments);
        while let Some(records) = reader.next().await? {
            for record in &records {
                if !compaction.keeps(record).map_err(|error| error.to_string())? {
                    continue;
                }
                packer.add(record);
                // What follows the last message belongs to its segment.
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

    /// Puts a segment there that is remembered before: whatever is said of it, it may be there.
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
