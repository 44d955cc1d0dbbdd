//! Reads and seeks in the blocks of survivors that local compaction leaves in the log.

use super::Partition;
use super::partition_log::PartitionLog;
use crate::broker::context::{BlockRead, Context, ReadPurpose};
use crate::broker::event::{RemoteRead, ShardEffect};
use crate::broker::log::{Record, SurvivorBlock, read_survivors};
use crate::error::ReadFailure;
use crate::ids::{Offset, ReadId};

impl Partition {
    /// Handles the result of a read of a block. Repeats the read if the block was replaced.
    pub(in crate::broker) fn on_block_read(
        &mut self,
        BlockRead { index, wanted }: BlockRead,
        purpose: ReadPurpose,
        result: Result<Vec<Record>, ReadFailure>,
        ctx: &mut Context<'_>,
    ) {
        let block = self.log.survivor_block(wanted).filter(|block| block.index == index);
        let partition = self.log.view.id;
        let start = self.log.replica.state.start;
        let failure = |reason: String| ReadFailure { partition, index, reason };
        let unpack = |from: Offset, limits| {
            let entries = result?;
            let entry = entries.first().filter(|entry| entry.header().index == index);
            let entry = entry.ok_or_else(|| failure("the entry is missing".to_owned()))?;
            let messages = read_survivors(partition, entry, from.max(start), limits);
            messages.map_err(|error| failure(error.to_string()))
        };
        match (wanted, block.map(SurvivorBlock::end)) {
            (RemoteRead::Messages { from, count_max, bytes_max }, Some(_)) => {
                self.on_read_done(purpose, true, unpack(from, (count_max, bytes_max)), ctx);
            }
            (RemoteRead::Messages { .. }, None) => self.restart_read(purpose, ctx),
            (RemoteRead::Since(at), Some(end)) => {
                let found = unpack(start, (usize::MAX, usize::MAX)).map(|messages| {
                    let first = messages.iter().map(Record::header).find(|one| one.time >= at);
                    Some(first.map_or(end, |header| header.offset))
                });
                self.on_seek_done(purpose, true, found, ctx);
            }
            (RemoteRead::Since(at), None) => self.restart_seek(at, purpose, ctx),
        }
    }
}

impl PartitionLog {
    /// The block of survivors that holds the wanted messages, if any.
    fn survivor_block(&self, wanted: RemoteRead) -> Option<&SurvivorBlock> {
        match wanted {
            RemoteRead::Messages { from, .. } => self.replica.state.survivor_block_at(from),
            RemoteRead::Since(at) => self.replica.state.survivor_block_since(at),
        }
    }

    /// Builds the effect that reads a block of survivors, if one holds the messages.
    pub(super) fn block_read(
        &self,
        read: ReadId,
        wanted: RemoteRead,
        ctx: &mut Context<'_>,
    ) -> Option<ShardEffect> {
        let index = self.survivor_block(wanted)?.index;
        ctx.resources.reads.get_mut(&read)?.block = Some(BlockRead { index, wanted });
        // A block is one entry, so the smallest size limit reads just that block.
        Some(ShardEffect::Scan { read, partition: self.view.id, from: index, bytes_max: 1 })
    }
}
