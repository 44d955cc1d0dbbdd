//! A sparse index of the log by time and size, used for retention.
//!
//! A new block starts every ten seconds or every mebibyte. Old entries need less precision, so the
//! leader has the index thinned as it grows. Its size then follows the logarithm of the log's age
//! and size: a week takes about 250 blocks.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::ids::{EntryIndex, NUMBER_MAX, Offset};
use crate::small_limits::Limit;
use crate::time::WallTime;

/// Maximum number of blocks per partition. Beyond it, small neighbours are merged.
pub const BLOCKS_MAX: Limit<usize> = Limit::new(4_096, "time-blocks", &[8, 32]);
/// Size at which a block is closed.
const BLOCK_BYTES: Limit<u64> = Limit::new(1 << 20, "time-block-bytes", &[1, 1_000]);
/// Time span at which a block is closed, in milliseconds.
const BLOCK_MILLIS: u64 = 10_000;

/// A thinned block covers at most this fraction of its age, and of the bytes that follow it.
/// Replicas must agree on this value, so a change needs a feature level.
const THINNED_DIVISOR: u64 = 20;

/// The approximate size of a block in a checkpoint.
const STORED_BLOCK_BYTES: u64 = 24;
/// The number of blocks up to which their size in a checkpoint does not matter.
const FEW_BLOCKS: Limit<usize> = Limit::new(32, "free-trim-items", &[1, 4]);

/// The exempt bytes from which a checkpoint records them.
const EXEMPT_BYTES_MIN: Limit<u64> = Limit::new(4 << 10, "exempt-bytes", &[1, 200]);

/// A range of consecutive entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Block {
    first: EntryIndex,
    /// The offset of the block's first message.
    offset: Offset,
    /// The time of the block's first entry.
    from: WallTime,
    /// The time of the block's last entry.
    to: WallTime,
    bytes: u64,
    /// The part of `bytes` that does not count towards the size limit.
    #[serde(skip)]
    exempt: u64,
}

impl Block {
    /// This block, extended by the one that follows it.
    fn joined(&self, next: &Self) -> Self {
        Self {
            to: next.to,
            bytes: self.bytes + next.bytes,
            exempt: self.exempt + next.exempt,
            ..*self
        }
    }
}

/// The retained log of a partition, divided into blocks.
///
/// Invariants, checked by [`TimeIndex::check`]: (1) indexes, offsets and times never decrease from
/// one block to the next; (2) `bytes` is the sum over the blocks; (3) there are at most
/// [`BLOCKS_MAX`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct TimeIndex {
    blocks: VecDeque<Block>,
    bytes: u64,
    /// The sum of the blocks' exempt bytes.
    #[serde(skip)]
    exempt: u64,
    /// The time of the latest message, even if it was trimmed.
    newest: Option<WallTime>,
}

impl TimeIndex {
    /// Adds a committed entry. For a control record, `offset` is that of the next message.
    pub(crate) fn add(&mut self, index: EntryIndex, offset: Offset, time: WallTime, bytes: u64) {
        if let Some(last) = self.blocks.back_mut()
            && !BLOCK_BYTES.is_reached(last.bytes)
            && time.0 < last.from.0 + BLOCK_MILLIS
        {
            self.bytes += bytes;
            last.bytes += bytes;
            last.to = time;
            return;
        }
        self.start_block(index, offset, time, bytes);
    }

    /// Adds a committed entry as the first of a new block.
    pub(super) fn start_block(
        &mut self,
        index: EntryIndex,
        offset: Offset,
        time: WallTime,
        bytes: u64,
    ) {
        self.bytes += bytes;
        if self.blocks.len() == self.blocks.capacity() {
            // Every partition has an index, and doubling would waste up to half of its memory.
            self.blocks.reserve_exact(1 + self.blocks.len() / 8);
        }
        self.blocks.push_back(Block {
            first: index,
            offset,
            from: time,
            to: time,
            bytes,
            exempt: 0,
        });
        if self.blocks.len() > BLOCKS_MAX.get() {
            self.merge_blocks();
        }
    }

    /// Merges small neighbours until a quarter of the capacity is free. The size limit doubles only
    /// when necessary, to keep blocks even: retention removes whole blocks only.
    fn merge_blocks(&mut self) {
        for grain in (1..u64::BITS).map(|doubled| 1 << doubled) {
            let bytes_max = BLOCK_BYTES.get().saturating_mul(grain);
            let millis_max = BLOCK_MILLIS.saturating_mul(grain);
            let mut joined: VecDeque<Block> = VecDeque::with_capacity(BLOCKS_MAX.get() + 1);
            for block in self.blocks.drain(..) {
                match joined.back_mut() {
                    Some(last)
                        if last.bytes + block.bytes <= bytes_max
                            && block.to.0 - last.from.0 <= millis_max =>
                    {
                        *last = last.joined(&block);
                    }
                    Some(_) | None => joined.push_back(block),
                }
            }
            self.blocks = joined;
            if self.blocks.len() <= BLOCKS_MAX.get() / 4 * 3 {
                return;
            }
        }
    }

    /// Returns this index with its older blocks merged. No merged block has more than
    /// `block_bytes_max` bytes, or covers more than `block_millis_max`. Exempt bytes count too:
    /// replicas disagree on them, because a checkpoint may omit them.
    pub(crate) fn thinned(&self, block_bytes_max: u64, block_millis_max: u64) -> Self {
        let now = self.blocks.back().map_or(0, |block| block.to.0);
        let mut later_bytes = self.bytes;
        let mut blocks: VecDeque<Block> = VecDeque::new();
        for block in &self.blocks {
            later_bytes -= block.bytes;
            let age = now.saturating_sub(block.to.0);
            let millis_max = block_millis_max.min(age / THINNED_DIVISOR);
            let fits = |joined: Block| {
                joined.to.0.saturating_sub(joined.from.0) <= millis_max
                    && joined.bytes <= later_bytes / THINNED_DIVISOR
                    && joined.bytes <= block_bytes_max
            };
            // Compacted entries count as empty, and the time at which they end must stay known.
            let is_compacted = block.bytes == 0;
            match blocks.back_mut() {
                Some(last) if (last.bytes == 0) == is_compacted && fits(last.joined(block)) => {
                    *last = last.joined(block);
                }
                Some(_) | None => blocks.push_back(*block),
            }
        }
        blocks.shrink_to_fit();
        Self { blocks, ..*self }
    }

    /// The number of blocks.
    pub(crate) fn block_count(&self) -> usize {
        self.blocks.len()
    }

    /// Sets the size of the blocks that end before entry `first` to 0. Their times still apply.
    pub(super) fn clear_bytes_below(&mut self, first: EntryIndex) {
        let before = self.blocks.partition_point(|block| block.first <= first).saturating_sub(1);
        for block in self.blocks.range_mut(..before) {
            self.bytes -= std::mem::take(&mut block.bytes);
            self.exempt -= std::mem::take(&mut block.exempt);
        }
    }

    /// Adds to the size of the block that contains this entry, if it is retained.
    pub(super) fn add_bytes_at(&mut self, index: EntryIndex, bytes: u64) {
        let at = self.blocks.partition_point(|block| block.first <= index).checked_sub(1);
        if let Some(block) = at.and_then(|at| self.blocks.get_mut(at)) {
            block.bytes += bytes;
            self.bytes += bytes;
        }
    }

    /// Exempts the entry that was just added from the size limit.
    pub(super) fn exempt_last(&mut self, bytes: u64) {
        if let Some(last) = self.blocks.back_mut() {
            last.exempt += bytes;
            self.exempt += bytes;
        }
    }

    /// The retained bytes that count towards the size limit.
    pub(crate) fn charged_bytes(&self) -> u64 {
        self.bytes - self.exempt
    }

    /// The exempt bytes of each block, unless they are too few to matter.
    pub(super) fn stored_exempt_bytes(&self) -> Option<Vec<u64>> {
        let sizes = || self.blocks.iter().map(|block| block.exempt).collect();
        EXEMPT_BYTES_MIN.is_reached(self.exempt).then(sizes)
    }

    /// Adds the result of `stored_exempt_bytes` to a decoded index.
    pub(super) fn with_exempt_bytes(mut self, sizes: Option<Vec<u64>>) -> Self {
        for (block, size) in self.blocks.iter_mut().zip(sizes.unwrap_or_default()) {
            block.exempt = size.min(block.bytes);
            self.exempt += block.exempt;
        }
        self
    }

    /// The retained size in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The bytes that a trim should free to be worth its checkpoint, which rewrites this index.
    pub(crate) fn trim_cost(&self) -> u64 {
        self.blocks.len().saturating_sub(FEW_BLOCKS.get()) as u64 * STORED_BLOCK_BYTES
    }

    /// Approximate bytes from entry `first` on, counting the whole block that contains it.
    pub(crate) fn bytes_from(&self, first: EntryIndex) -> u64 {
        let before = self.blocks.partition_point(|block| block.first <= first).saturating_sub(1);
        let removed: u64 = self.blocks.iter().take(before).map(|block| block.bytes).sum();
        self.bytes - removed
    }

    /// The start time of the block that contains this entry.
    pub(crate) fn time_at(&self, index: EntryIndex) -> Option<WallTime> {
        let behind = self.blocks.partition_point(|block| block.first <= index);
        self.blocks.get(behind.saturating_sub(1)).map(|block| block.from)
    }

    /// The start time of the block that contains this message.
    pub(crate) fn time_of(&self, offset: Offset) -> Option<WallTime> {
        let behind = self.blocks.partition_point(|block| block.offset <= offset);
        self.blocks.get(behind.saturating_sub(1)).map(|block| block.from)
    }

    /// The first entry and offset of the first block that ends after `at`, with the time of the
    /// entry before it.
    pub(super) fn first_after(&self, at: WallTime) -> Option<(EntryIndex, Offset, WallTime)> {
        let older = self.blocks.partition_point(|block| block.to <= at);
        let block = self.blocks.get(older)?;
        Some((block.first, block.offset, self.blocks[older.saturating_sub(1)].to.min(block.from)))
    }

    /// The size of the blocks that end after `at`.
    pub(crate) fn bytes_after(&self, at: WallTime) -> u64 {
        self.first_after(at).map_or(0, |(first, ..)| self.bytes_from(first))
    }

    /// The offset of the first message in the retained entries, even if it was trimmed.
    pub(crate) fn first_offset(&self) -> Option<Offset> {
        self.blocks.front().map(|block| block.offset)
    }

    /// The first retained entry, if any.
    pub(crate) fn first(&self) -> Option<EntryIndex> {
        self.blocks.front().map(|block| block.first)
    }

    /// The time of the first retained entry, if any.
    pub(crate) fn first_time(&self) -> Option<WallTime> {
        self.blocks.front().map(|block| block.from)
    }

    /// Records the time of a committed message.
    pub(crate) fn on_message(&mut self, time: WallTime) {
        self.newest = Some(time);
    }

    /// The time of the latest message, even if it was trimmed.
    pub(crate) fn newest(&self) -> Option<WallTime> {
        self.newest
    }

    /// Returns the first offset to retain, if blocks can be removed because they end before
    /// `oldest` or the log exceeds `bytes_max`. The size limit never removes the newest block with
    /// a message. `end` is the offset of the next message.
    pub(crate) fn keep_from(
        &self,
        oldest: Option<WallTime>,
        bytes_max: Option<u64>,
        end: Offset,
    ) -> Option<Offset> {
        let mut bytes = self.charged_bytes();
        let mut removed = 0;
        for (at, block) in self.blocks.iter().enumerate() {
            let old = oldest.is_some_and(|oldest| block.to < oldest);
            let has_later_messages = self.blocks.get(at + 1).is_some_and(|next| next.offset < end);
            let is_too_large = bytes_max.is_some_and(|max| bytes > max) && has_later_messages;
            if !old && !is_too_large {
                break;
            }
            bytes -= block.bytes - block.exempt;
            removed = at + 1;
        }
        if removed == 0 {
            return None;
        }
        Some(self.blocks.get(removed).map_or(end, |block| block.offset))
    }

    /// The earliest time at which the oldest block is older than `age_millis`.
    pub(crate) fn next_expiry(&self, age_millis: u64) -> Option<WallTime> {
        let to = self.blocks.front()?.to;
        Some(WallTime(to.0.saturating_add(age_millis).saturating_add(1)))
    }

    /// Removes the blocks whose messages are all below `below`.
    pub(crate) fn trim(&mut self, below: Offset) {
        while let Some(next) = self.blocks.get(1)
            && next.offset <= below
        {
            let removed = self.blocks.pop_front().expect("there are at least two blocks");
            self.bytes -= removed.bytes;
            self.exempt -= removed.exempt;
        }
    }

    /// Makes the first block begin with the entry `first`, which holds the message at `offset`. The
    /// block keeps its size and its times, because those of its single entries are not known.
    pub(super) fn trim_first_block(&mut self, offset: Offset, first: EntryIndex) {
        let is_within = |next: &Block| first < next.first && offset <= next.offset;
        if self.blocks.get(1).is_none_or(is_within)
            && let Some(block) = self.blocks.front_mut()
        {
            block.first = block.first.max(first);
            block.offset = block.offset.max(offset);
        }
    }

    /// Truncates the index after entry `last`, whose time is `time`.
    pub(crate) fn truncate_after(&mut self, last: EntryIndex, time: WallTime) {
        while let Some(removed) = self.blocks.pop_back_if(|block| block.first > last) {
            self.bytes -= removed.bytes;
            self.exempt -= removed.exempt;
        }
        if let Some(block) = self.blocks.back_mut() {
            block.to = block.to.min(time);
        }
        self.newest = self.newest.map(|newest| newest.min(time));
    }

    /// Removes the blocks that begin after the offset `end`, or after `time`.
    pub(crate) fn cut(&mut self, end: Offset, time: WallTime) {
        while let Some(removed) = self.blocks.pop_back_if(|it| it.offset > end || it.from > time) {
            self.bytes -= removed.bytes;
            self.exempt -= removed.exempt;
        }
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        let sum: u128 = self.blocks.iter().map(|block| u128::from(block.bytes)).sum();
        if sum != u128::from(self.bytes)
            || sum > NUMBER_MAX.into()
            || self.blocks.len() > BLOCKS_MAX.normal()
        {
            return Err(format!(
                "invalid time index: {} blocks, {} bytes recorded, {sum} in blocks",
                self.blocks.len(),
                self.bytes
            ));
        }
        let pairs = self.blocks.iter().zip(self.blocks.iter().skip(1));
        for (one, next) in pairs {
            if next.first <= one.first || next.offset < one.offset || next.from < one.to {
                return Err(format!("block {next:?} does not follow {one:?}"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blocks(entries: u64, seconds_apart: u64) -> TimeIndex {
        let mut blocks = TimeIndex::default();
        for number in 0..entries {
            let time = WallTime(1_000 * seconds_apart * number);
            blocks.add(EntryIndex(number + 1), Offset(number), time, 100);
            assert_eq!(blocks.check(), Ok(()));
        }
        blocks
    }

    #[test]
    fn age_retention_removes_only_expired_blocks() {
        let blocks = blocks(100, 1);
        let keep = |seconds: u64| {
            blocks.keep_from(Some(WallTime(1_000 * seconds)), None, Offset(100)).map(|at| at.0)
        };
        assert_eq!([keep(0), keep(9), keep(10), keep(25)], [None, None, Some(10), Some(20)]);
        assert_eq!(keep(1_000), Some(100));
    }

    #[test]
    fn size_retention_removes_whole_blocks() {
        let mut blocks = blocks(100, 1);
        assert_eq!(blocks.bytes(), 10_000);
        assert_eq!(blocks.keep_from(None, Some(10_000), Offset(100)), None);
        assert_eq!(blocks.keep_from(None, Some(8_500), Offset(100)), Some(Offset(20)));
        assert_eq!(blocks.keep_from(None, Some(1), Offset(100)), Some(Offset(90)));
        blocks.trim(Offset(25));
        assert_eq!((blocks.bytes(), blocks.first()), (8_000, Some(EntryIndex(21))));
        assert_eq!(blocks.first_time(), Some(WallTime(20_000)));
        assert_eq!(blocks.check(), Ok(()));
    }

    #[test]
    fn size_retention_keeps_newest_messages_despite_later_control_records() {
        let mut blocks = blocks(15, 1);
        for number in 0..3 {
            // New epochs start, with no publishes.
            blocks.add(EntryIndex(16 + number), Offset(15), WallTime(20_000 * (number + 2)), 30);
        }
        assert_eq!(blocks.keep_from(None, Some(1), Offset(15)), Some(Offset(10)));
        assert_eq!(blocks.keep_from(Some(WallTime(14_001)), Some(1), Offset(15)), Some(Offset(15)));
    }

    #[test]
    fn block_count_is_bounded_and_sizes_stay_even() {
        let all = 20 * BLOCKS_MAX.normal() as u64;
        for bytes in [100, 3 << 20] {
            let mut blocks = TimeIndex::default();
            for number in 0..all {
                let time = WallTime(60_000 * number);
                blocks.add(EntryIndex(number + 1), Offset(number), time, bytes);
            }
            assert!(blocks.blocks.len() <= BLOCKS_MAX.normal() && blocks.bytes() == bytes * all);
            assert_eq!(blocks.check(), Ok(()));
            let most = blocks.blocks.iter().map(|block| block.bytes).max();
            assert!(most <= Some(bytes * all / 500), "{most:?} of {}", bytes * all);
        }
    }

    #[test]
    fn thinned_week_is_small_and_precise_to_a_twentieth_of_the_age() {
        const MESSAGES: u64 = 7 * 24 * 360;
        let time = |number: u64| WallTime(10_000 * number);
        let mut index = TimeIndex::default();
        for number in 0..MESSAGES {
            index.add(EntryIndex(number + 1), Offset(number), time(number), 100);
            if number.is_multiple_of(32) {
                index = index.thinned(u64::MAX, u64::MAX);
            }
        }
        assert_eq!(index.check(), Ok(()));
        assert!(index.block_count() < 300, "{} blocks", index.block_count());
        for oldest in (0..MESSAGES).step_by(97) {
            let kept = index.keep_from(Some(time(oldest)), None, Offset(MESSAGES));
            let earliest = oldest.saturating_sub((MESSAGES - oldest) / 20);
            assert!((earliest..=oldest).contains(&kept.unwrap_or_default().0), "{oldest}");
        }
    }

    #[test]
    fn thinning_keeps_the_precision_of_a_size_limit_and_the_end_of_compaction() {
        let mut index = blocks(1_000, 10);
        index.clear_bytes_below(EntryIndex(104));
        let thinned = index.thinned(300, u64::MAX);
        assert_eq!(thinned.blocks.iter().map(|block| block.bytes).max(), Some(300));
        assert_eq!(thinned.time_at(EntryIndex(104)), index.time_at(EntryIndex(104)));
    }

    #[test]
    fn replica_that_lost_its_exempt_bytes_thins_alike() {
        let restarted = blocks(1_000, 10);
        let running = restarted.clone().with_exempt_bytes(Some(vec![50; 20]));
        assert_eq!(running.stored_exempt_bytes(), None);
        let stored = |index: TimeIndex| crate::wire::encode(&index.thinned(300, u64::MAX));
        assert_eq!(stored(running), stored(restarted));
    }

    #[test]
    fn retained_size_stays_stable_over_time() {
        let mut blocks = TimeIndex::default();
        let kept = 10_000;
        for number in 0..300_000 {
            let now = WallTime(10_000 * number);
            blocks.add(EntryIndex(number + 1), Offset(number), now, 1_000);
            let oldest = WallTime(now.0.saturating_sub(10_000 * kept));
            if let Some(below) = blocks.keep_from(Some(oldest), None, Offset(number + 1)) {
                blocks.trim(below);
            }
            assert!(blocks.bytes() <= 1_000 * (kept + kept / 100), "{number}: {}", blocks.bytes());
        }
        assert!(blocks.bytes() >= 1_000 * kept);
    }
}
