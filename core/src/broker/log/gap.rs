//! A run of entries of which no copy is left, and the substitutes that replace it (rule P8c).
//!
//! A lost message becomes one that has expired, and a lost control record one without an effect.
//! Every reader skips both, and indexes and offsets stay dense.

use std::ops::Range;

use super::survivor_block::pack_survivor;
use super::{
    Body, ControlRecord, Header, Message, PACK_MESSAGES_MAX, Pack, Record, SurvivorBlock, Timing,
};
use crate::ids::{EntryIndex, Epoch, Offset, PartitionId};
use crate::time::WallTime;

/// Consecutive unreadable entries, as far as their intact neighbours describe them.
#[derive(Clone, Debug)]
pub(crate) struct Gap {
    pub(crate) indexes: Range<EntryIndex>,
    /// The messages among the entries.
    pub(crate) offsets: Range<Offset>,
    /// An epoch and a time that lie between those of the neighbours.
    pub(super) epoch: Epoch,
    pub(super) time: WallTime,
    /// The entries that are known to have held survivors of compaction.
    pub(crate) blocks: Vec<SurvivorBlock>,
}

impl Gap {
    /// Whether no entry was a control record. Among several entries, a pack could make up for one
    /// in the count of offsets.
    pub(super) fn holds_only_messages(&self) -> bool {
        self.entries() == 1 && !self.offsets.is_empty()
    }

    fn entries(&self) -> u64 {
        self.indexes.end.0 - self.indexes.start.0
    }

    /// Builds the entry at `index`. The messages come first, and blocks keep their places.
    pub(super) fn substitute(&self, of: PartitionId, index: EntryIndex, epoch: Epoch) -> Record {
        let earlier_blocks = self.blocks.iter().filter(|block| block.index < index).count() as u64;
        let position = index.0 - self.indexes.start.0 - earlier_blocks;
        let places = (self.entries() - self.blocks.len() as u64).max(1);
        let each = (self.offsets.end.0 - self.offsets.start.0).div_ceil(places);
        let offset = Offset(self.offsets.start.0 + position * each).min(self.offsets.end);
        let time = self.time;
        let header =
            Header { epoch, index, offset, time, is_message: false, timing: Timing::default() };
        let control = || Record::seal(of, header, &Body::Note(ControlRecord::NO_OP));
        match self.blocks.iter().find(|block| block.index == index) {
            // Readers expect the last message of a block.
            Some(block) => {
                let end = block.summary.end;
                let index = EntryIndex(end.first.0.saturating_sub(1));
                let offset = Offset(end.offset.0.saturating_sub(1));
                let time = end.time;
                let mut payload = Vec::new();
                pack_survivor(&mut payload, &expired(of, Header { index, offset, time, ..header }));
                control().with_payload(of, &payload)
            }
            None => match each.min(self.offsets.end.0 - offset.0).min(PACK_MESSAGES_MAX) {
                0 => control(),
                1 => expired(of, header),
                count => Pack::of_lost(count as u32).seal(of, expired_header(header)),
            },
        }
    }
}

/// An empty message that every reader skips.
pub(super) fn expired(partition: PartitionId, header: Header) -> Record {
    let body = Body::Message(Message::default());
    Record::seal(partition, expired_header(header), &body)
}

fn expired_header(header: Header) -> Header {
    Header { is_message: true, timing: Timing::of_removed(), ..header }
}
