//! Copies the partitions of a cut into the repository, and reuses what earlier backups hold
//! (rule BK3).
//!
//! A partition's copy has three parts: its checkpoint at the cut, the archived segments that the
//! checkpoint refers to, and the later entries. Those entries are read from the leader, and stored
//! in *chunks* of about 8 MiB.
//!
//! A segment of the previous backup is reused by its name in the archive, which no other content
//! ever has. Entries can be replaced, for example by an unclean election, so chunks are reused only
//! if the log still has the same checksum at their last entry.
//!
//! # Requests to the store
//!
//! A partition with a few new messages costs nine requests:
//!
//! - Archive the messages (O12): Upload, check the store marker, read back
//! - Replace the archived checkpoint (O5): The same three, and a deletion
//! - Copy the segment: Upload. The leader supplies the newest segment if it is below 256 KiB;
//!   others are downloaded
//! - Write the chunk: Upload
//!
//! With `--no-archive`, it costs only the chunk. The metadata and the cluster's own topics are
//! still archived. Segments that were archived since the previous backup are still copied.
//!
//! A partition that never had a message costs one request, and an unchanged one costs none. Each
//! encrypted object is also read, because only that checks its key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use sprawl_core::broker::command::{Command, CommandResponse, CutCommand, CutResponse};
use sprawl_core::broker::log::{PartitionImage, Record, Segment};
use sprawl_core::cluster::metadata::Partition;
use sprawl_core::cluster::remote::RemotePartition;
use sprawl_core::ids::{EntryIndex, PartitionId};
use sprawl_core::small_limits::Limit;
use sprawl_io::archive::ArchiveReadError;
use sprawl_io::archive::backups::pack_entries;
use sprawl_server_service::ServiceError;
use sprawl_server_service::groups::commands::bad_reply;

use crate::commands::{failure, send};
use crate::manifest::{Chunk, Manifest, ObjectRef, PartitionCopy, SegmentCopy, StateCopy};
use crate::runner::OperationRunner;

/// The size of the entries at which a chunk ends.
const CHUNK_BYTES: Limit<usize> = Limit::new(8 << 20, "backup-chunk-bytes", &[4_000, 16_000]);
/// The size below which the last chunk is written again with the entries after it, and the
/// newest segment is read from the leader.
const SMALL_CHUNK_BYTES: Limit<u64> = Limit::new(256 << 10, "backup-kept-chunk-bytes", &[1, 2_000]);
/// The largest state that is kept in the manifest.
const INLINE_STATE_BYTES_MAX: Limit<usize> = Limit::new(16 << 10, "backup-inline-bytes", &[1, 300]);

/// The end of an attempt at a backup.
pub(crate) enum AttemptError {
    /// The cluster has changed, or is changing. A new cut may succeed.
    Retry(String),
    Fatal(ServiceError),
}

/// Writes the objects of one backup.
pub(crate) struct Copier<'a> {
    runner: &'a OperationRunner,
    /// The id of the next object.
    next: AtomicU64,
    uploaded: AtomicU64,
    known: Mutex<ReusableObjects>,
}

/// The objects of the previous backup, and of this one's earlier attempts.
#[derive(Default)]
struct ReusableObjects {
    /// By the name in the archive, which no other content ever has.
    segments: BTreeMap<String, ObjectRef>,
    /// By partition and first entry.
    chunks: BTreeMap<(PartitionId, EntryIndex), Chunk>,
}

impl From<ArchiveReadError> for AttemptError {
    fn from(error: ArchiveReadError) -> Self {
        Self::Fatal(error.into())
    }
}

impl<'a> Copier<'a> {
    pub(crate) fn new(runner: &'a OperationRunner, previous: Option<Manifest>) -> Self {
        let mut known = ReusableObjects::default();
        for PartitionCopy { id, segments, chunks, .. } in
            previous.into_iter().flat_map(|it| it.partitions)
        {
            let named = |one: SegmentCopy| (name_of(one.home, &one.segment), one.object);
            known.segments.extend(segments.into_iter().map(named));
            known.chunks.extend(chunks.into_iter().map(|one| ((id, one.segment.first), one)));
        }
        // An unsafe recovery can repeat the number of an operation.
        let next = AtomicU64::new(runner.service.random_number());
        Self { runner, next, uploaded: AtomicU64::new(0), known: Mutex::new(known) }
    }

    pub(crate) fn uploaded(&self) -> u64 {
        self.uploaded.load(Ordering::Relaxed)
    }

    /// Stops reusing these objects.
    pub(crate) fn forget(&self, lost: &[ObjectRef]) {
        let names: BTreeSet<&str> = lost.iter().map(|object| object.name.as_str()).collect();
        let mut known = self.known();
        known.segments.retain(|_, object| !names.contains(object.name.as_str()));
        known.chunks.retain(|_, chunk| !names.contains(chunk.object.name.as_str()));
    }

    pub(crate) async fn write(&self, content: Bytes) -> Result<ObjectRef, ArchiveReadError> {
        let operation = &self.runner.operation;
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let object = self
            .runner
            .repository
            .write(operation.backup.cluster, operation.number, id, content)
            .await?;
        self.uploaded.fetch_add(object.bytes, Ordering::Relaxed);
        Ok(object)
    }

    pub(crate) async fn copy(
        &self,
        partition: &Partition,
        image: &PartitionImage,
    ) -> Result<PartitionCopy, AttemptError> {
        let state = match image.encode() {
            state if state.len() <= INLINE_STATE_BYTES_MAX.get() => StateCopy::Inline(state),
            state => StateCopy::Object(self.write(state).await?),
        };
        let mut copy =
            PartitionCopy { id: partition.id, state, segments: Vec::new(), chunks: Vec::new() };
        let segments = image.segments(self.runner.operation.backup.cluster);
        let newest = segments.last().map(|(_, segment)| *segment);
        for (home, segment) in segments {
            let is_newest = newest == Some(segment);
            let object = self.copy_segment(partition, home, &segment, is_newest).await?;
            self.runner.advance(segment.object_bytes);
            copy.segments.push(SegmentCopy { home, segment, object });
        }
        let (mut next, last) = image.local_entries().into_inner();
        while let Some((segment, _)) = copy.holder_of(next) {
            next = segment.last.next();
        }
        copy.chunks = self.reusable_chunks(partition, next, last).await?;
        copy.chunks.iter().for_each(|chunk| self.runner.advance(chunk.segment.log_bytes));
        next = copy.chunks.last().map_or(next, |chunk| chunk.segment.last.next());
        let chunk_bytes = image.local_bytes().min(CHUNK_BYTES.normal() as u64);
        while next <= last {
            let _room = self.runner.budget.reserve(chunk_bytes).await;
            let chunk = self.copy_chunk(partition, next, last).await?;
            self.runner.advance(chunk.segment.log_bytes);
            next = chunk.segment.last.next();
            self.known().chunks.insert((partition.id, chunk.segment.first), chunk.clone());
            copy.chunks.push(chunk);
        }
        Ok(copy)
    }

    async fn copy_segment(
        &self,
        partition: &Partition,
        home: RemotePartition,
        segment: &Segment,
        is_newest: bool,
    ) -> Result<ObjectRef, AttemptError> {
        let name = name_of(home, segment);
        if let Some(object) = self.known().segments.get(&name) {
            return Ok(object.clone());
        }
        // A segment that is rebuilt is also in memory uncompressed.
        let _room = self.runner.budget.reserve(segment.object_bytes.max(segment.log_bytes)).await;
        let content = self.read_segment(partition, home, segment, is_newest).await?;
        let object = self.write(content).await?;
        self.known().segments.insert(name, object.clone());
        Ok(object)
    }

    /// Returns the object of a segment, from the archive or from the leader.
    async fn read_segment(
        &self,
        partition: &Partition,
        home: RemotePartition,
        segment: &Segment,
        is_newest: bool,
    ) -> Result<Bytes, AttemptError> {
        let is_own = home.partition == partition.id && !segment.is_compacted();
        let is_small = segment.log_bytes < SMALL_CHUNK_BYTES.get();
        // The leader has usually just archived this one, so a short read saves a request.
        if is_own
            && is_newest
            && is_small
            && let Some((rebuilt, content)) = self.rebuild(partition, segment).await
            && is_same_segment(&rebuilt, segment)
        {
            return Ok(content);
        }
        let archive = self.runner.service.archives().client().map_err(AttemptError::Fatal)?;
        match archive.download_segment(home, segment).await {
            // Retention or compaction may have deleted it since the cut, or the store has lost it.
            Err(ArchiveReadError::Damaged(reason)) => {
                let rebuilt = if is_own { self.rebuild(partition, segment).await } else { None };
                rebuilt.map(|(_, content)| content).ok_or(AttemptError::Retry(reason))
            }
            other => other.map_err(AttemptError::from),
        }
    }

    /// Builds the object of a segment from the leader's disk, if that still has all of its entries.
    async fn rebuild(&self, partition: &Partition, segment: &Segment) -> Option<(Segment, Bytes)> {
        let mut entries = Vec::<Record>::new();
        let mut next = segment.first;
        while next <= segment.last {
            entries.extend(self.read(partition, next, segment.last).await.ok()?);
            next = entries.last()?.header().index.next();
        }
        let (rebuilt, object) = pack_entries(partition.id, &entries).await?;
        ((rebuilt.last, rebuilt.end) == (segment.last, segment.end)).then_some((rebuilt, object))
    }

    /// Returns the known chunks that hold the entries from `first` on.
    async fn reusable_chunks(
        &self,
        partition: &Partition,
        first: EntryIndex,
        last: EntryIndex,
    ) -> Result<Vec<Chunk>, AttemptError> {
        let mut chunks = self.known().run(partition.id, first, last);
        // A small last chunk is written again together with the new entries. Otherwise every backup
        // of a quiet partition would add another small object.
        chunks
            .pop_if(|it| it.segment.log_bytes < SMALL_CHUNK_BYTES.get() && it.segment.last < last);
        let Some(newest) = chunks.last() else { return Ok(chunks) };
        // An unclean election or an unsafe recovery may have replaced the entries. If the last one
        // is the same, so are all before it (rule P2).
        let entry = self.read(partition, newest.segment.last, newest.segment.last).await?;
        if entry[0].checksum() != newest.last_checksum {
            self.known().forget_chunks(partition.id);
            chunks.clear();
        }
        Ok(chunks)
    }

    async fn copy_chunk(
        &self,
        partition: &Partition,
        mut next: EntryIndex,
        last: EntryIndex,
    ) -> Result<Chunk, AttemptError> {
        let mut entries = Vec::<Record>::new();
        let mut bytes = 0;
        // A chunk never ends inside an atomic batch (rule A1).
        while next <= last
            && (bytes < CHUNK_BYTES.get() || entries.last().is_some_and(Record::is_continued))
        {
            for entry in self.read(partition, next, last).await? {
                next = entry.header().index.next();
                bytes += entry.len();
                let is_end = bytes >= CHUNK_BYTES.get() && !entry.is_continued();
                entries.push(entry);
                if is_end {
                    break;
                }
            }
        }
        let last_checksum = entries.last().map_or(0, Record::checksum);
        let packed = pack_entries(partition.id, &entries).await;
        let (segment, content) = packed.ok_or_else(|| AttemptError::Fatal(bad_reply()))?;
        Ok(Chunk { segment, last_checksum, object: self.write(content).await? })
    }

    /// Reads and verifies at least one entry, from `from` on.
    async fn read(
        &self,
        partition: &Partition,
        from: EntryIndex,
        until: EntryIndex,
    ) -> Result<Vec<Record>, AttemptError> {
        let retry =
            |reason: &dyn std::fmt::Display| AttemptError::Retry(failure(partition, reason));
        let read = Command::Cut(CutCommand::ReadEntries { partition: partition.id, from, until });
        let response =
            send(&self.runner.service, partition, read).await.map_err(|it| retry(&it))?;
        let CommandResponse::Cut(CutResponse::Entries(entries)) = response else {
            return Err(AttemptError::Fatal(bad_reply()));
        };
        let records = entries.into_iter().map(|bytes| Record::open(partition.id, bytes));
        let records: Vec<Record> = records.collect::<Result<_, _>>().map_err(|it| retry(&it))?;
        let consecutive = records.into_iter().zip(from.0..);
        let consecutive =
            consecutive.take_while(|(record, index)| record.header().index.0 == *index);
        let records: Vec<Record> = consecutive.map(|(record, _)| record).collect();
        if records.is_empty() {
            return Err(retry(&format_args!("entry {from} was removed during the backup")));
        }
        Ok(records)
    }

    fn known(&self) -> MutexGuard<'_, ReusableObjects> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ReusableObjects {
    fn forget_chunks(&mut self, id: PartitionId) {
        let own = self.chunks.range((id, EntryIndex(0))..=(id, EntryIndex(u64::MAX)));
        let keys: Vec<_> = own.map(|(key, _)| *key).collect();
        for key in &keys {
            self.chunks.remove(key);
        }
    }

    /// Returns the consecutive chunks from the one that has `first`, as far as they end by `last`.
    fn run(&self, id: PartitionId, first: EntryIndex, last: EntryIndex) -> Vec<Chunk> {
        let mut run = Vec::new();
        let mut next = first;
        while let Some((_, chunk)) = self.chunks.range((id, EntryIndex(0))..=(id, next)).next_back()
            && (next..=last).contains(&chunk.segment.last)
        {
            next = chunk.segment.last.next();
            run.push(chunk.clone());
        }
        run
    }
}

fn name_of(home: RemotePartition, segment: &Segment) -> String {
    segment.name(home.cluster, home.partition)
}

/// Whether a rebuilt segment has the bounds, times and sizes of the archived one. An unclean
/// election may have replaced the entries since the cut.
fn is_same_segment(rebuilt: &Segment, archived: &Segment) -> bool {
    // The object does not contain the epoch of its upload.
    let in_same_epoch = Segment { epoch: archived.epoch, ..*rebuilt };
    in_same_epoch == *archived
}

#[cfg(test)]
mod tests {
    use sprawl_core::ids::{Epoch, Offset};
    use sprawl_core::time::WallTime;

    use super::*;

    #[test]
    fn rebuilt_segment_may_differ_only_in_its_epoch() {
        let archived = Segment {
            epoch: Epoch(3),
            first: EntryIndex(1),
            last: EntryIndex(2),
            start: Offset(0),
            end: Offset(1),
            from: WallTime(10),
            to: WallTime(20),
            log_bytes: 100,
            object_bytes: 150,
            messages: 1,
            compaction: Default::default(),
        };
        let rebuilt = Segment { epoch: Epoch::default(), ..archived };
        assert!(is_same_segment(&rebuilt, &archived));
        assert!(!is_same_segment(&Segment { to: WallTime(21), ..rebuilt }, &archived));
        assert!(!is_same_segment(&Segment { object_bytes: 151, ..rebuilt }, &archived));
    }
}
