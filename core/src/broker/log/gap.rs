//! A run of entries of which no copy is left, and the substitutes that replace it (rule P8c).
//!
//! A lost message becomes one that has expired, and a lost control record one without an effect.
//! Every reader skips both, and indexes and offsets stay dense.

use std::ops::Range;

use super::survivor_block::pack_survivor;
use super::{
    BatchPosition, Body, ControlRecord, ExtendedMessage, Header, Record, SurvivorBlock, Timing,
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
    pub(super) fn holds_only_messages(&self) -> bool {
        self.offsets.end.0 - self.offsets.start.0 == self.indexes.end.0 - self.indexes.start.0
    }

    /// Builds the entry at `index`. The messages come first, and blocks keep their places.
    pub(super) fn substitute(&self, of: PartitionId, index: EntryIndex, epoch: Epoch) -> Record {
        let earlier_blocks = self.blocks.iter().filter(|block| block.index < index).count() as u64;
        let position = index.0 - self.indexes.start.0 - earlier_blocks;
        let offset = Offset(self.offsets.start.0 + position).min(self.offsets.end);
        let (time, timing) = (self.time, Timing::default());
        let header = Header { epoch, index, offset, time, is_message: false, timing };
        let control = || Record::seal(of, header, &Body::Note(ControlRecord::NO_OP));
        match self.blocks.iter().find(|block| block.index == index) {
            // Readers expect the last message of a block.
            Some(block) => {
                let end = block.summary.end;
                let index = EntryIndex(end.first.0.saturating_sub(1));
                let (offset, time) = (Offset(end.offset.0.saturating_sub(1)), end.time);
                let mut payload = Vec::new();
                pack_survivor(&mut payload, &expired(of, Header { index, offset, time, ..header }));
                control().with_payload(of, &payload)
            }
            None if offset < self.offsets.end => expired(of, header),
            None => control(),
        }
    }
}

fn expired(partition: PartitionId, header: Header) -> Record {
    let timing = Timing { expires: Some(WallTime(1)), ..Timing::default() };
    let body = Body::Extended(ExtendedMessage::default(), BatchPosition::Last(None));
    Record::seal(partition, Header { is_message: true, timing, ..header }, &body)
}
