//! Uploads the survivors of local compaction to an object store that was added later (rule K6).
//!
//! # K6. An object store that is added later takes over the survivors
//!
//! Before it archives anything else, the leader uploads the blocks as compacted segments, and reads
//! them back. One record adds each segment and drops its blocks. O7 applies from then on.
//!
//! *Without it:* the first upload asks for entries that compaction has deleted. Or eviction deletes
//! the blocks, which hold the only copy of the oldest keys.

use sprawl_core::broker::event::ArchiveDone;
use sprawl_core::broker::log::{CompactionId, Record, Segment, read_survivors};
use sprawl_core::cluster::remote::RemotePartition;
use sprawl_core::error::ReadFailure;
use sprawl_core::ids::{Boot, DiskId, EntryIndex, Offset, PartitionId};

use super::segment::{Generation, SegmentBound, SegmentBuilder};
use super::{ArchiveClient, ArchiveError};
use crate::storage::{ReadError, Storage};

impl ArchiveClient {
    /// Uploads the messages in `blocks` as one segment with the bounds of `bounds`. The replicas
    /// then drop the blocks, so this also makes the checks that precede an eviction.
    pub(super) async fn put_survivors<S: Storage>(
        &self,
        storage: &S,
        home: RemotePartition,
        number: u64,
        blocks: &[EntryIndex],
        bounds: &Segment,
        replicas: &[(DiskId, Boot)],
    ) -> Result<ArchiveDone, ArchiveError> {
        if let Some(disk) = self.find_unmarked_node(home.cluster, replicas).await? {
            return Ok(ArchiveDone::Unseen(disk));
        }
        let mut packer = SegmentBuilder::new(home.partition);
        let mut from = bounds.start;
        packer.start = Some(SegmentBound::first(bounds));
        for &index in blocks {
            let messages = match read_block(storage, home.partition, index, from).await {
                Ok(messages) => messages,
                Err(ReadError::Unreadable(failure, _)) => return Ok(ArchiveDone::Unread(failure)),
                Err(ReadError::Failed(reason)) => return Err(ArchiveError::Disk(reason)),
            };
            for message in &messages {
                packer.add(message);
                from = message.header().offset.next();
            }
            // Compressing a block is slow: let other tasks run.
            tokio::task::yield_now().await;
        }
        packer.end = Some(SegmentBound::last(bounds));
        let generation = Generation { epoch: bounds.epoch, compaction: CompactionId::new(number) };
        let mut uploaded = Vec::new();
        let mut result = self.upload_rewritten(home, generation, packer, &mut uploaded).await;
        if let (Ok(()), Some(&segment)) = (&result, uploaded.first()) {
            result = self.check(home, segment).await.map(drop).map_err(ArchiveError::Read);
        }
        let segment = self.clean_up_on_error(home, result, uploaded).await?.pop();
        Ok(ArchiveDone::Put(Box::new(segment.ok_or(ArchiveError::NothingToArchive)?)))
    }
}

/// Reads and verifies the messages of one block from offset `from` on.
async fn read_block<S: Storage>(
    storage: &S,
    partition: PartitionId,
    index: EntryIndex,
    from: Offset,
) -> Result<Vec<Record>, ReadError> {
    let failure = |reason: String| ReadFailure { partition, index, reason };
    let entries = storage.scan(partition, index, 1).await?;
    let entry = entries.into_iter().next().filter(|(found, _)| *found == index);
    let (_, bytes) = entry.ok_or_else(|| failure("the entry is missing".to_owned()))?;
    let block = Record::open(partition, bytes).map_err(|error| failure(error.to_string()))?;
    if block.header().index != index {
        return Err(failure(format!("found entry {} in its place", block.header().index)).into());
    }
    let messages = read_survivors(partition, &block, from, (usize::MAX, usize::MAX));
    Ok(messages.map_err(|error| failure(error.to_string()))?)
}
