//! The compacted prefix of a log that has no object store (`docs/internals/design/compaction.md`).
//!
//! A log is only deleted from its start. Local compaction therefore copies the messages that it
//! keeps, the survivors, to the end of the same log, in blocks. A block is a control record whose
//! payload holds the original entries. The state lists the blocks.
//!
//! In this example, letters are keys and numbers are offsets. A round compacts the entries before
//! its `Begin` record, and they are then deleted as after a trim.
//!
//! ```text
//! before   a0 b1 a2 c3 a4
//! round    a0 b1 a2 c3 a4 Begin d5 Block[b1 c3 a4]
//! after                   Begin d5 Block[b1 c3 a4]
//! ```
//!
//! Survivors keep their offsets, and reads of the compacted prefix go to the blocks. A block is
//! replicated, backfilled and verified like any entry, so replicas agree on what was removed (rule
//! K1).

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::remote::LocalLogStart;
use super::segment::Segment;
use crate::ids::{EntryIndex, Offset};
use crate::time::WallTime;

/// A step of local compaction, as the log records it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum CompactionRecord {
    /// Marks the end of the entries that the next round compacts.
    Begin,
    /// Replaces the messages of a range of offsets with those in the entry's payload.
    Block {
        /// The first offset of the range.
        from: Offset,
        /// The end of the range, and its contents.
        summary: BlockSummary,
        /// Whether the round ends here. The entries that it compacted can then be deleted.
        is_last: bool,
        /// If set, the block moves the tombstone horizon to its end, with this cutoff.
        horizon: Option<WallTime>,
    },
    /// Replaces the oldest blocks with a segment in an object store that was added later.
    Archived {
        /// The segment, which was uploaded and verified.
        segment: Segment,
    },
}

/// The contents of a block of survivors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BlockSummary {
    /// The position in the original log after the block. The block holds the preceding offset.
    pub end: LocalLogStart,
    /// The number of messages.
    pub messages: u32,
    /// The size of the payload in bytes.
    pub bytes: u32,
    /// The time of the compaction, if some message was not due then.
    pub delayed_after: Option<WallTime>,
}

/// A block of survivors, and the entry that holds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct SurvivorBlock {
    pub(crate) index: EntryIndex,
    pub(crate) summary: BlockSummary,
}

impl SurvivorBlock {
    /// The offset after the block's last message.
    pub(crate) fn end(&self) -> Offset {
        self.summary.end.offset
    }
}

/// The messages whose tombstones have taken effect: a completed round has removed the values that
/// they delete (rule K4).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct TombstoneHorizon {
    /// The round compacted the messages below this offset.
    pub(crate) below: Offset,
    /// The round passed over the messages that were not due at this time.
    pub(crate) cutoff: WallTime,
    /// The time at which the round ended.
    pub(crate) since: WallTime,
}

/// The compacted prefix of a log.
///
/// Invariants, checked by [`Survivors::check`]: (1) blocks end at ascending offsets, the last one
/// at `end`; (2) no block lies in the compacted prefix; (3) `bytes` is the sum over the blocks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Survivors {
    /// Each block serves the offsets from its predecessor's end. It may also hold lower ones, whose
    /// replacement is committed.
    blocks: VecDeque<SurvivorBlock>,
    bytes: u64,
    /// The end of the compacted prefix.
    end: Option<LocalLogStart>,
    /// The end of the last completed round. Earlier entries are deleted.
    released: Option<EntryIndex>,
    horizon: Option<TombstoneHorizon>,
}

impl Survivors {
    /// The end of the compacted prefix, if the log was ever compacted.
    pub(crate) fn end(&self) -> Option<LocalLogStart> {
        self.end
    }

    /// The first offset that has not been compacted.
    pub(crate) fn end_offset(&self) -> Offset {
        self.end.map_or(Offset(0), |end| end.offset)
    }

    /// The first entry that compaction has not released for deletion.
    pub(crate) fn released(&self) -> Option<EntryIndex> {
        self.released
    }

    pub(crate) fn horizon(&self) -> Option<TombstoneHorizon> {
        self.horizon
    }

    /// The size of all blocks in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn has_blocks(&self) -> bool {
        !self.blocks.is_empty()
    }

    /// The blocks, in the order of their offsets.
    pub(crate) fn blocks(&self) -> impl Iterator<Item = &SurvivorBlock> {
        self.blocks.iter()
    }

    /// The first block that ends after `offset`.
    pub(super) fn block_at(&self, offset: Offset) -> Option<&SurvivorBlock> {
        self.blocks.get(self.blocks.partition_point(|block| block.end() <= offset))
    }

    /// The first block that ends at or after this time.
    pub(super) fn block_since(&self, at: WallTime) -> Option<&SurvivorBlock> {
        self.blocks.get(self.blocks.partition_point(|block| block.summary.end.time < at))
    }

    /// Inserts a block in place of those that end in its range, which starts at `from`.
    pub(super) fn insert(&mut self, from: Offset, block: SurvivorBlock) {
        let until = self.blocks.partition_point(|old| old.end() <= block.end());
        let at = self.blocks.partition_point(|old| old.end() <= from && old.end() < block.end());
        let replaced = self.blocks.drain(at..until).map(|old| u64::from(old.summary.bytes));
        self.bytes -= replaced.sum::<u64>();
        self.bytes += u64::from(block.summary.bytes);
        self.blocks.insert(at, block);
        if self.end.is_none_or(|end| end.first < block.summary.end.first) {
            self.end = Some(block.summary.end);
        }
    }

    /// Ends a round: releases the compacted prefix, and moves the horizon if one is given.
    pub(super) fn end_round(&mut self, horizon: Option<TombstoneHorizon>) {
        self.released = self.end.map(|end| end.first);
        self.horizon = horizon.or(self.horizon);
    }

    /// Drops the blocks whose messages are all below `below`.
    pub(super) fn trim(&mut self, below: Offset) {
        while let Some(block) = self.blocks.pop_front_if(|block| block.end() <= below) {
            self.bytes -= u64::from(block.summary.bytes);
        }
    }

    /// The first offset to retain so that the blocks fit in `bytes_max`, if they do not. Never
    /// removes the block with the newest message, which precedes `log_end`.
    pub(crate) fn keep_from(&self, bytes_max: u64, log_end: Offset) -> Option<Offset> {
        let mut bytes = self.bytes;
        let removed = self.blocks.iter().take_while(|block| {
            let is_too_large = bytes > bytes_max;
            bytes -= u64::from(block.summary.bytes);
            is_too_large && block.end() < log_end
        });
        removed.last().map(SurvivorBlock::end)
    }

    /// The number of messages from `start` on that compaction removed. It is a lower bound while a
    /// block is partly trimmed or partly replaced.
    pub(super) fn removed(&self, mut start: Offset) -> u64 {
        let removed = |block: &SurvivorBlock| {
            let offsets = block.end().0.saturating_sub(start.0);
            start = start.max(block.end());
            offsets.saturating_sub(block.summary.messages.into())
        };
        self.blocks.iter().map(removed).sum()
    }

    /// Checks the invariants. `applied` is the last applied entry, and `end` the next offset.
    pub(super) fn check(&self, applied: EntryIndex, end: Offset) -> Result<(), String> {
        let Some(prefix) = self.end else {
            let is_unused = *self == Self::default();
            return if is_unused { Ok(()) } else { Err("survivors without a prefix".to_owned()) };
        };
        if prefix.first > applied || prefix.offset > end || self.released > Some(prefix.first) {
            return Err(format!("compacted prefix {prefix:?} is beyond entry {applied}"));
        }
        let mut pairs = self.blocks.iter().zip(self.blocks.iter().skip(1));
        if !pairs.all(|(block, next)| block.end() < next.end())
            || self.blocks.back().is_some_and(|last| last.end() != prefix.offset)
        {
            return Err(format!("(1) survivor blocks do not lead up to {prefix:?}"));
        }
        let is_misplaced = |one: &&SurvivorBlock| !(prefix.first..=applied).contains(&one.index);
        if let Some(block) = self.blocks.iter().find(is_misplaced) {
            return Err(format!("(2) {block:?} is outside entries {}..={applied}", prefix.first));
        }
        let sum: u64 = self.blocks.iter().map(|block| u64::from(block.summary.bytes)).sum();
        if sum != self.bytes {
            return Err(format!("(3) {} bytes of survivors recorded, {sum} in blocks", self.bytes));
        }
        Ok(())
    }
}
