//! One round of local compaction: turns pages of messages into blocks of survivors.
//!
//! The first pass finds the newest offset of each key among the messages that no round has
//! compacted. The second pass rewrites the earlier survivors and those messages. Memory therefore
//! depends on the keys that changed, and not on the size of the table.
//!
//! # K3. A delayed message takes effect once it is due
//!
//! Until then it is kept, supersedes nothing, and keeps its key's tombstones. Later rounds examine
//! its key again.
//!
//! *Without it:* a delayed value and a later tombstone both survive one round. Their key does not
//! change again, so the tombstone ages out and the value stays for good.

use std::time::Duration;

use super::compaction::{Compaction, CompactionOptions};
use super::entry::{BadEntry, Header, RECORD_BYTES_MAX, Record};
use super::gap::expired;
use super::remote::LocalLogStart;
use super::state::State;
use super::survivor_block::{LENGTH_BYTES, pack_survivor};
use super::survivors::{BlockSummary, CompactionRecord, TombstoneHorizon};
use crate::ids::{Offset, PartitionId};
use crate::small_limits::Limit;
use crate::time::WallTime;
use crate::zoo::is_planted;

/// The size of a block of survivors. A larger message gets a block of its own.
const BLOCK_BYTES: Limit<usize> = Limit::new(256 << 10, "survivor-block-bytes", &[1, 400]);
/// Maximum size of a block's payload. The rest of an entry holds its header and control record.
const BLOCK_BYTES_MAX: usize = RECORD_BYTES_MAX - 512;
/// Maximum distinct keys and bytes that one round takes from the uncompacted log.
const ROUND_INPUT_MAX: (usize, u64) = (1_000_000, 8 << 30);
/// The number of keys up to which that limit grows with the survivors, all of which a round
/// rewrites. A key takes about 40 bytes of memory.
const LARGE_ROUND_KEYS_MAX: Limit<usize> = Limit::new(3_000_000, "round-keys", &[8, 32]);
/// The number of keys from which a round can show that a table is growing.
const GROWTH_KEYS_MIN: Limit<u64> = Limit::new(50_000, "growth-keys", &[8, 16]);
/// Maximum messages of one page, which bounds the work per input.
const PAGE_MESSAGES_MAX: Limit<u64> = Limit::new(4_096, "compaction-page", &[2, 7]);
/// The same in bytes.
const PAGE_BYTES_MAX: usize = 2 * BLOCK_BYTES.normal();

/// A block to append: its control record and its payload.
#[derive(Debug)]
pub(crate) struct NewBlock {
    pub(super) record: CompactionRecord,
    pub(super) payload: Vec<u8>,
}

/// The survivors that have not filled a block yet.
#[derive(Debug, Default)]
struct OpenBlock {
    from: Offset,
    payload: Vec<u8>,
    messages: u32,
    has_delayed: bool,
    /// The position after the last message.
    end: Option<LocalLogStart>,
    /// The last message of the same pack, if it is a later one and was removed.
    removed_tail: Option<Header>,
}

impl OpenBlock {
    fn push(&mut self, message: &Record, now: WallTime) {
        pack_survivor(&mut self.payload, message);
        self.messages += 1;
        self.has_delayed |= message.header().timing.due > now;
        self.end = Some(after(message.header()));
        self.removed_tail = None;
    }
}

/// A round in progress.
#[derive(Debug)]
pub(crate) struct CompactionRound {
    rules: Compaction,
    now: WallTime,
    /// The end of the entries to compact.
    end: LocalLogStart,
    /// The tombstone horizon, if it is old enough for its tombstones to be removed.
    horizon: Option<TombstoneHorizon>,
    moves_horizon: bool,
    /// The next offset to read in the current pass.
    next: Offset,
    is_rewriting: bool,
    /// The limits on the keys and bytes of the first pass, and its bytes so far.
    input_max: (usize, u64),
    input_bytes: u64,
    /// The position after the last message of the first pass, once that has reached a limit.
    input_end: Option<LocalLogStart>,
    open: OpenBlock,
    /// The number of messages that the round has removed.
    pub(crate) removed: u64,
}

/// The position in the log after a message.
fn after(header: &Header) -> LocalLogStart {
    LocalLogStart { first: header.index.next(), offset: header.offset.next(), time: header.time }
}

impl CompactionRound {
    /// Starts a round over the committed entries before `end`. Tombstones stay for at least
    /// `tombstone_retention` after the round that removed their keys' values.
    pub(crate) fn new(
        state: &State,
        end: LocalLogStart,
        now: WallTime,
        tombstone_retention: Duration,
    ) -> Self {
        let survivors = &state.survivors;
        let is_old = |horizon: &TombstoneHorizon| {
            now.0.saturating_sub(horizon.since.0) >= tombstone_retention.as_millis() as u64
                || is_planted("tombstone-removed-early")
        };
        let horizon = survivors.horizon().filter(is_old);
        // A survivor that was delayed has yet to supersede others, or to be superseded (rule K3).
        let settled = survivors.blocks().take_while(|block| block.summary.delayed_after.is_none());
        let options =
            CompactionOptions { by_key: true, end: end.offset, now, tombstone_cutoff: None };
        let aborted = state.transactions.aborted().overlapping(Offset(0), end.offset);
        let kept: usize = survivors.blocks().map(|block| block.summary.messages as usize).sum();
        let keys_max = LARGE_ROUND_KEYS_MAX
            .resized((2 * kept).clamp(ROUND_INPUT_MAX.0, LARGE_ROUND_KEYS_MAX.normal()))
            .get();
        Self {
            rules: Compaction::new(options).without(&aborted),
            now,
            end,
            horizon,
            moves_horizon: horizon == survivors.horizon(),
            next: settled.last().map_or(Offset(0), |block| block.end()),
            is_rewriting: false,
            input_max: (keys_max, ROUND_INPUT_MAX.1),
            input_bytes: 0,
            input_end: None,
            open: OpenBlock::default(),
            removed: 0,
        }
    }

    /// Whether a finished round has found many keys, and nearly all of them were new.
    pub(crate) fn has_found_growth(&self) -> bool {
        let keys = self.rules.keys() as u64;
        GROWTH_KEYS_MIN.is_reached(keys) && self.removed < keys / 8
    }

    /// The first offset and the limits of the next page, or `None` if the round is over. `start` is
    /// the first retained offset.
    pub(crate) fn next_page(&mut self, start: Offset) -> Option<(Offset, (usize, usize))> {
        self.next = self.next.max(start);
        if !self.is_rewriting && self.next >= self.end.offset {
            self.is_rewriting = true;
            self.next = start;
        }
        let left = self.end.offset.0.checked_sub(self.next.0).filter(|left| *left > 0)?;
        let count = left.min(PAGE_MESSAGES_MAX.applied_to(left));
        Some((self.next, (count as usize, PAGE_BYTES_MAX)))
    }

    /// Processes the page that [`Self::next_page`] asked for, and returns the blocks that it fills.
    ///
    /// # Errors
    ///
    /// Returns [`BadEntry`] if a message cannot be decoded or copied. The round cannot continue.
    pub(crate) fn on_page(
        &mut self,
        partition: PartitionId,
        page: &[Record],
        state: &State,
    ) -> Result<Vec<NewBlock>, BadEntry> {
        let range = self.next..self.end.offset;
        let mut blocks = Vec::new();
        let old = state.survivor_block_at(self.next).map(|block| block.summary);
        for message in page.iter().filter(|message| range.contains(&message.header().offset)) {
            self.next = message.header().offset.next();
            match old {
                _ if self.is_rewriting => self.rewrite(partition, message, &mut blocks)?,
                Some(block) => self.see_survivor(message, &block)?,
                None if self.see_new(message)? => {}
                None => break,
            }
        }
        if self.next.max(state.start) == range.start {
            return Err(BadEntry::Malformed(format!("no message from offset {}", range.start)));
        }
        Ok(blocks)
    }

    /// Tracks a survivor's key if it, or an earlier message of that key, was delayed.
    fn see_survivor(&mut self, message: &Record, block: &BlockSummary) -> Result<(), BadEntry> {
        let was_delayed = block.delayed_after.is_some_and(|at| message.header().timing.due > at);
        if was_delayed || self.rules.has_seen_key(message)? {
            self.rules.see(message)?;
        }
        Ok(())
    }

    /// Tracks an uncompacted message. After a limit, ends the round's range before the next entry
    /// and returns `false`. An end inside a pack would release the rest of it.
    fn see_new(&mut self, message: &Record) -> Result<bool, BadEntry> {
        let is_between_entries = |end: &LocalLogStart| end.first <= message.header().index;
        if let Some(end) = self.input_end.filter(is_between_entries) {
            self.end = end;
            self.rules.end_at(end.offset);
            return Ok(false);
        }
        self.rules.see(message)?;
        self.input_bytes += message.len() as u64;
        if self.rules.keys() >= self.input_max.0 || self.input_bytes >= self.input_max.1 {
            self.input_end = Some(after(message.header()));
        }
        Ok(true)
    }

    fn rewrite(
        &mut self,
        partition: PartitionId,
        message: &Record,
        blocks: &mut Vec<NewBlock>,
    ) -> Result<(), BadEntry> {
        let header = message.header();
        let has_passed =
            |one: &TombstoneHorizon| header.offset < one.below && header.timing.due <= one.cutoff;
        let tombstone_cutoff = self.horizon.filter(has_passed).map(|horizon| horizon.cutoff);
        let is_same_entry = self.open.end.is_some_and(|end| header.index < end.first);
        if !self.rules.keeps_with_cutoff(message, tombstone_cutoff)? {
            if is_same_entry {
                self.open.removed_tail = Some(*header);
            }
            self.removed += 1;
            return Ok(());
        }
        let bytes = LENGTH_BYTES + message.len();
        if bytes > BLOCK_BYTES_MAX {
            return Err(BadEntry::Length(message.len()));
        }
        let total = self.open.payload.len() + bytes;
        let is_full = total > BLOCK_BYTES.applied_to(total);
        if is_full && !is_same_entry {
            // A block ends with a message, and with an entry: if the round is interrupted, the log
            // continues from there (rule A9).
            if let Some(tail) = self.open.removed_tail {
                self.open.push(&expired(partition, tail), self.now);
            }
            blocks.extend(self.open.end.map(|end| self.close_block(end)));
        }
        self.open.push(message, self.now);
        if self.next == self.end.offset {
            blocks.push(self.close_block(self.end));
        }
        Ok(())
    }

    fn close_block(&mut self, end: LocalLogStart) -> NewBlock {
        let next = OpenBlock { from: end.offset, ..OpenBlock::default() };
        let OpenBlock { from, payload, messages, has_delayed, .. } =
            std::mem::replace(&mut self.open, next);
        let summary = BlockSummary {
            end,
            messages,
            bytes: payload.len() as u32,
            delayed_after: has_delayed.then_some(self.now),
        };
        let is_last = end == self.end;
        let horizon = (is_last && self.moves_horizon).then_some(self.now);
        NewBlock { record: CompactionRecord::Block { from, summary, is_last, horizon }, payload }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::log::{Body, ControlRecord, Message, Timing, read_survivors};
    use crate::ids::{EntryIndex, Epoch, PartitionId};

    const PARTITION: PartitionId = PartitionId(1);

    fn header(offset: u64, is_message: bool) -> Header {
        let index = EntryIndex(offset + 1);
        let time = WallTime(offset);
        Header {
            epoch: Epoch(1),
            index,
            offset: Offset(offset),
            time,
            is_message,
            timing: Timing::default(),
        }
    }

    fn message(offset: u64, key: &str) -> Record {
        let mut message = Message::published("id".parse().expect("an id"), "value");
        message.key = Some(key.to_owned().into());
        let body = Body::Message(message);
        Record::seal(PARTITION, header(offset, true), &body)
    }

    /// Compacts packs, given as the keys of their large messages. Returns the end of each block.
    fn block_ends(packs: &[&str], keys_max: usize) -> Vec<(u64, u64)> {
        let keys =
            (1..).zip(packs).flat_map(|(index, keys)| keys.bytes().map(move |it| (index, it)));
        let seal = |(offset, (index, key))| {
            let key = Some(vec![key].into());
            let payload = Some(vec![0; BLOCK_BYTES.normal()].into());
            let message = Message { key, payload, ..Message::default() };
            let header = Header { index: EntryIndex(index), ..header(offset, true) };
            Record::seal(PARTITION, header, &Body::Message(message))
        };
        let log: Vec<Record> = (0..).zip(keys).map(seal).collect();
        let state = State::default();
        let end = after(log[log.len() - 1].header());
        let mut round = CompactionRound::new(&state, end, WallTime(9), Duration::ZERO);
        round.input_max.0 = keys_max;
        let mut ends = Vec::new();
        while let Some((from, _)) = round.next_page(Offset(0)) {
            let page = &log[from.0 as usize..][..1];
            for block in round.on_page(PARTITION, page, &state).expect("valid messages") {
                let CompactionRecord::Block { summary, .. } = block.record else {
                    panic!("{block:?}")
                };
                ends.push((summary.end.first.0, summary.end.offset.0));
            }
        }
        ends
    }

    #[test]
    fn blocks_and_rounds_end_only_between_packs() {
        assert_eq!(block_ends(&["abc", "cd", "ef"], 99), [(2, 3), (3, 5), (4, 7)]);
        assert_eq!(block_ends(&["abc", "cd", "ef"], 2), [(2, 3)]);
    }

    #[test]
    fn round_ends_early_at_the_key_limit() {
        let log: Vec<Record> = (0..)
            .zip(["a", "a", "b", "c", "a", "d"])
            .map(|(offset, key)| message(offset, key))
            .collect();
        let state = State::default();
        let end = after(log[5].header());
        let mut round = CompactionRound::new(&state, end, WallTime(9), Duration::ZERO);
        round.input_max.0 = 3;
        let mut blocks = Vec::new();
        while let Some((from, _)) = round.next_page(Offset(0)) {
            blocks.extend(
                round.on_page(PARTITION, &log[from.0 as usize..], &state).expect("valid messages"),
            );
        }
        let [NewBlock { record, payload }] = &blocks[..] else {
            panic!("expected one block, got {blocks:?}")
        };
        let CompactionRecord::Block { summary, is_last: true, .. } = record else {
            panic!("expected the last block, got {record:?}")
        };
        assert_eq!((summary.end, round.removed), (after(log[3].header()), 1));
        let body = Body::Note(ControlRecord::Compaction(Box::new(record.clone())));
        let bare = Record::seal(PARTITION, header(6, false), &body);
        assert!(bare.len() + BLOCK_BYTES_MAX <= RECORD_BYTES_MAX, "{} bytes", bare.len());
        let read = |payload: &[u8]| {
            let block = bare.with_payload(PARTITION, payload);
            read_survivors(PARTITION, &block, Offset(0), (usize::MAX, usize::MAX))
        };
        assert_eq!(read(payload).as_deref(), Ok(&log[1..4]));
        assert!(read(&payload[..payload.len() - 1]).is_err(), "a truncated block is corrupt");
        assert!(read(&[]).is_err(), "a block is never empty");
    }
}
