//! Preserves delayed messages when `retention_bytes` trims the log past them: reads them, so that
//! the trim can copy ("carry") them into the partition's state (rule T5).

use std::collections::VecDeque;

use super::Partition;
use super::partition_log::PartitionLog;
use super::retention::Retention;
use crate::broker::context::{Context, ReadPurpose};
use crate::broker::expansions::PageRequest;
use crate::broker::log::{CARRIED_BYTES_MAX, CacheRead, CarriedMessage, Record};
use crate::ids::Offset;
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::small_limits::Limit;
use crate::zoo::is_planted;

/// The most messages that one trim carries.
pub(super) const TRIM_MESSAGES_MAX: Limit<usize> = Limit::new(10_000, "carried-messages", &[1, 3]);
/// The most bytes that one trim carries; one message may exceed it.
const TRIM_BYTES_MAX: Limit<usize> = Limit::new(4 << 20, "carried-bytes", &[1_000, 4_000]);
/// The most messages in one read.
const READ_MESSAGES_MAX: Limit<usize> = Limit::new(1_000, "carry-read-messages", &[1, 3]);

/// The leader's progress in carrying delayed messages.
#[derive(Debug, Default)]
pub(super) struct CarryState {
    trim: Option<PendingTrim>,
    /// The offset and size of a delayed message for which there was no space to carry it. The
    /// message is not read again until it fits.
    blocked: Option<(Offset, usize)>,
}

/// A trim that waits for the messages that it carries.
#[derive(Debug)]
struct PendingTrim {
    below: Offset,
    /// The delayed messages that are still to be read, ascending.
    unread: VecDeque<Offset>,
    messages: Vec<CarriedMessage>,
    bytes: usize,
    /// The delayed messages that compaction has superseded.
    superseded: Vec<Offset>,
}

impl CarryState {
    pub(super) fn is_reading(&self) -> bool {
        self.trim.is_some()
    }

    /// Whether the pending trim waits for the read that began at `from`. False for a leftover read
    /// from an earlier leader epoch.
    pub(super) fn awaits_carry_read(&self, from: Offset) -> bool {
        self.trim.as_ref().is_some_and(|trim| trim.unread.front() == Some(&from))
    }

    /// Copies the delayed messages in `records` into the pending trim. Finishes the trim early if
    /// one cannot be read or does not fit.
    fn collect_carried(
        &mut self,
        records: &[Record],
        log: &mut PartitionLog,
        retention: &mut Retention,
        ctx: &mut Context<'_>,
    ) {
        let Some(trim) = &mut self.trim else { return };
        let before = trim.unread.len();
        let mut is_stuck = false;
        for record in records {
            let header = record.header();
            // An offset that the read skipped was purged, or superseded by compaction.
            while let Some(offset) = trim.unread.pop_front_if(|offset| *offset < header.offset) {
                trim.superseded.push(offset);
            }
            if trim.unread.front() != Some(&header.offset) {
                continue;
            }
            // A mirror at feature level 10 may have copied a delayed message that it cannot carry.
            let has_level = ctx.resources.view.level >= SAFE_DEFAULTS_LEVEL;
            let stored = record.message().ok().flatten();
            let Some(message) = stored.filter(|message| message.is_published || has_level) else {
                is_stuck = true;
                break;
            };
            let message = CarriedMessage::new(header, message);
            let bytes = message.bytes();
            if log.replica.state.carried.bytes() + trim.bytes + bytes > CARRIED_BYTES_MAX.get() {
                self.blocked = Some((header.offset, bytes));
                is_stuck = true;
                break;
            }
            trim.bytes += bytes;
            trim.messages.push(message);
            trim.unread.pop_front();
        }
        if is_stuck || trim.unread.len() == before {
            self.finish_carrying(log, retention, ctx);
        }
    }

    /// Appends the trim. It stops at the first delayed message that was not copied.
    fn finish_carrying(
        &mut self,
        log: &mut PartitionLog,
        retention: &mut Retention,
        ctx: &mut Context<'_>,
    ) {
        let Some(trim) = self.trim.take() else { return };
        let below = trim.unread.front().copied().unwrap_or(trim.below);
        retention.append_carrying_trim(below, trim.messages, trim.superseded, log, ctx);
    }
}

impl Partition {
    /// Starts a trim of the log below `below` that carries the `delayed` messages along.
    pub(super) fn start_carrying(
        &mut self,
        below: Offset,
        mut delayed: VecDeque<Offset>,
        ctx: &mut Context<'_>,
    ) {
        let free_bytes =
            CARRIED_BYTES_MAX.get().saturating_sub(self.log.replica.state.carried.bytes());
        let is_blocked = |(at, bytes)| delayed.front() == Some(&at) && bytes > free_bytes;
        let is_blocked = self.carrying.blocked.is_some_and(is_blocked);
        ctx.counters().retention_blocked += u64::from(is_blocked);
        if is_planted("delayed-not-carried") {
            delayed.clear();
        }
        let trim = PendingTrim {
            below,
            unread: delayed,
            messages: Vec::new(),
            bytes: 0,
            superseded: Vec::new(),
        };
        self.carrying.trim = Some(trim);
        if is_blocked {
            self.carrying.finish_carrying(&mut self.log, &mut self.retention, ctx)
        } else {
            self.continue_carrying(ctx)
        }
    }

    /// Reads the next delayed messages, or appends the trim when there are no more.
    pub(super) fn continue_carrying(&mut self, ctx: &mut Context<'_>) {
        while let Some(trim) = &mut self.carrying.trim {
            // A purge may have removed some meanwhile.
            let start = self.log.replica.state.start;
            while trim.unread.pop_front_if(|offset| *offset < start).is_some() {}
            let bytes_max = TRIM_BYTES_MAX.get();
            if trim.bytes >= bytes_max {
                return self.carrying.finish_carrying(&mut self.log, &mut self.retention, ctx);
            }
            let Some(&from) = trim.unread.front() else {
                return self.carrying.finish_carrying(&mut self.log, &mut self.retention, ctx);
            };
            let offsets = trim.unread.iter().zip(from.0..).take(READ_MESSAGES_MAX.get());
            let count = offsets.take_while(|(offset, next)| offset.0 == *next).count();
            match self.log.read_cache(PageRequest::new(from, count, bytes_max), ctx) {
                CacheRead::Hit(records) => {
                    self.carrying.collect_carried(&records, &mut self.log, &mut self.retention, ctx)
                }
                CacheRead::Miss => return self.read(from, count, ReadPurpose::Carry(from), ctx),
            }
        }
    }

    /// Handles the end of a read that began at `from`. `records` is empty if the read failed.
    pub(super) fn on_carry_read(
        &mut self,
        from: Offset,
        records: &[Record],
        ctx: &mut Context<'_>,
    ) {
        if self.carrying.awaits_carry_read(from) {
            self.carrying.collect_carried(records, &mut self.log, &mut self.retention, ctx);
            self.continue_carrying(ctx);
        }
    }
}
