//! The index of create times, for finding the first message that was created at or after a time.
//!
//! Producers choose create times, so they do not rise along the log. The index keeps the highest
//! one of each block of messages. A message without a create time counts with its append time.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::ids::Offset;
use crate::small_limits::Limit;
use crate::time::WallTime;

/// The maximum number of blocks. At the limit, pairs are merged and the block size doubles.
// For the small values: it must be even.
const BLOCKS_MAX: Limit<usize> = Limit::new(4_096, "create-time-blocks", &[2, 8]);

/// The initial size of a block, in bytes of entries.
const BLOCK_BYTES_MIN: Limit<u64> = Limit::new(256 << 10, "create-time-block-bytes", &[1, 500]);

/// The index of a partition. It covers the messages after the control record that started it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct CreateTimes {
    /// The offset of the first indexed message, and the append time of the message before it.
    origin: (Offset, WallTime),
    /// The first offset and the highest create time of each block, in log order.
    blocks: VecDeque<(Offset, WallTime)>,
    block_bytes: u64,
    /// The bytes that the last block can still take.
    room: u64,
}

impl CreateTimes {
    /// Starts an index at offset `end`. The earlier messages were appended by `time`.
    pub(super) fn new(end: Offset, time: WallTime) -> Self {
        Self {
            origin: (end, time),
            blocks: VecDeque::new(),
            block_bytes: BLOCK_BYTES_MIN.get(),
            room: 0,
        }
    }

    /// Whether a message from `from` on that precedes the index was appended at or after `at`.
    pub(crate) fn is_before_origin(&self, from: Offset, at: WallTime) -> bool {
        from < self.origin.0 && at <= self.origin.1
    }

    /// Adds the next message.
    pub(super) fn push(&mut self, offset: Offset, created: WallTime, bytes: u64) {
        if self.room > 0
            && let Some((_, highest)) = self.blocks.back_mut()
        {
            *highest = created.max(*highest);
        } else {
            self.start_block(offset, created);
        }
        self.room = self.room.saturating_sub(bytes);
    }

    fn start_block(&mut self, offset: Offset, created: WallTime) {
        if BLOCKS_MAX.is_reached(self.blocks.len()) {
            let (pairs, _) = self.blocks.make_contiguous().as_chunks::<2>();
            let merged = pairs.iter().map(|[one, next]| (one.0, one.1.max(next.1))).collect();
            self.blocks = merged;
            self.block_bytes = self.block_bytes.saturating_mul(2);
        }
        self.blocks.push_back((offset, created));
        self.room = self.block_bytes;
    }

    /// Drops the blocks that end at or below `start`.
    pub(super) fn trim(&mut self, start: Offset) {
        while self.blocks.get(1).is_some_and(|(first, _)| *first <= start) {
            self.blocks.pop_front();
        }
    }

    /// Drops the blocks that start at or above `end`.
    pub(crate) fn truncate(&mut self, end: Offset) {
        self.blocks.retain(|(first, _)| *first < end);
        self.origin.0 = self.origin.0.min(end);
    }

    /// The lowest offset from `from` on whose block has a message created at or after `at`.
    pub(crate) fn first_candidate(&self, from: Offset, at: WallTime) -> Option<Offset> {
        let holder = self.blocks.partition_point(|(first, _)| *first <= from).saturating_sub(1);
        let found = self.blocks.range(holder..).find(|(_, highest)| *highest >= at);
        found.map(|(first, _)| from.max(*first))
    }

    /// The highest create time in the oldest block, unless the log has messages before the index.
    pub(crate) fn oldest_block(&self, start: Offset) -> Option<WallTime> {
        if start < self.origin.0 {
            return None;
        }
        self.blocks.front().map(|(_, highest)| *highest)
    }

    pub(super) fn check(&self, end: Offset) -> Result<(), String> {
        let firsts = self.blocks.iter().map(|(first, _)| *first);
        if self.blocks.len() > BLOCKS_MAX.normal()
            || !firsts.chain([end]).is_sorted_by(|a, b| a < b)
        {
            return Err("the index of create times is too large or out of order".to_owned());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index_of(times: impl IntoIterator<Item = u64>) -> CreateTimes {
        let mut index = CreateTimes::new(Offset(0), WallTime(0));
        for (offset, time) in (0..).zip(times) {
            index.push(Offset(offset), WallTime(time), BLOCK_BYTES_MIN.normal());
        }
        index
    }

    #[test]
    fn finds_times_that_are_out_of_order() {
        let mut index = index_of([10, 50, 20, 30]);
        assert_eq!(index.first_candidate(Offset(0), WallTime(25)), Some(Offset(1)));
        assert_eq!(index.first_candidate(Offset(2), WallTime(25)), Some(Offset(3)));
        index.trim(Offset(2));
        assert_eq!(index.first_candidate(Offset(2), WallTime(31)), None);
    }

    #[test]
    fn merged_blocks_skip_no_match() {
        let count = 5 * BLOCKS_MAX.normal() as u64;
        let index = index_of(0..count);
        assert_eq!(index.check(Offset(count)), Ok(()));
        for time in [0, 1, 4_097, count - 1] {
            let found = index.first_candidate(Offset(0), WallTime(time)).expect("a candidate");
            assert!((time.saturating_sub(8)..=time).contains(&found.0), "{found} for {time}");
        }
    }
}
