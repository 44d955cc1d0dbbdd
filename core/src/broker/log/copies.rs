//! The entries that a leader appends for a mirror.

use std::ops::Range;

use super::control::ControlRecord;
use super::entry::{BadEntry, Header, Record, Timing};
use super::message::Message;
use super::{PACK_MESSAGES_MAX, Pack, Packing, Replica, Run, Staged};
use crate::cluster::time::is_far_ahead;
use crate::ids::{MessageId, Offset, PartitionId};
use crate::level::{SAFE_DEFAULTS_LEVEL, Versioned as _};
use crate::time::WallTime;
use crate::zoo::is_planted;

/// The content of a source's entry.
pub(crate) enum Copied {
    Message(Message),
    Pack(Pack),
}

impl Copied {
    /// Checks every message of these entries. Packs stay whole if this log may hold them.
    pub(crate) fn decode(
        source: PartitionId,
        entries: &[Record],
        packing: Packing,
    ) -> Result<Vec<(Header, Self)>, BadEntry> {
        let mut all = Vec::with_capacity(entries.len());
        for entry in entries {
            let start = all.len();
            for message in entry.expand(source)? {
                all.push((*message.header(), Self::Message(message.message_and_batch()?.0)));
            }
            let is_readable = packing.has_level_11 || entry.level() < SAFE_DEFAULTS_LEVEL;
            if entry.is_pack() && is_readable && !is_planted("mirror-drops-due-time") {
                // The pack was expanded only to check its messages.
                all.truncate(start);
                all.push((*entry.header(), Self::Pack(Pack::detach(entry)?)));
            }
        }
        Ok(all)
    }
}

impl Replica {
    /// Appends a source's messages, which ascend within `offsets`, with their times and
    /// delivery options. Each other offset of the range gets an expired message (rule F13).
    pub(crate) fn append_copies(
        &mut self,
        messages: Vec<(Header, Copied)>,
        offsets: Range<Offset>,
        packing: Packing,
        now: WallTime,
    ) -> Vec<Record> {
        let mut messages = messages.into_iter().peekable();
        let mut records = Vec::new();
        let mut run = Run::default();
        let first = self.log_end();
        while let next = Offset(offsets.start.0 + (self.log_end().0 - first.0))
            && next < offsets.end
        {
            let Some((header, copied)) = messages.next_if(|(header, _)| header.offset == next)
            else {
                let end = messages.peek().map_or(offsets.end, |(header, _)| header.offset);
                self.append_filler(end.0 - next.0, packing, &mut records);
                continue;
            };
            // A wrong clock at the source must not hold back this log's time (rule T6).
            let time = if is_far_ahead(header.time, now) { now } else { header.time };
            let mut timing = header.timing;
            if is_planted("mirror-drops-due-time") {
                timing.due = WallTime(0);
            }
            let message = match copied {
                Copied::Message(message) => message,
                Copied::Pack(pack) => {
                    records.push(self.append_pack(pack, None, timing, time));
                    continue;
                }
            };
            let id = message.id.as_ref().map(MessageId::hash);
            self.stage(&mut run, Staged { message, id, timing, lane: None });

            // The rest of a trimmed pack stays together, so that the same size limit holds as many.
            let is_same_entry = |(following, copied): &(Header, Copied)| {
                *following == Header { offset: next.next(), timing: following.timing, ..header }
                    && matches!(copied, Copied::Message(_))
            };
            if !messages.peek().is_some_and(is_same_entry) {
                self.append_run(&mut run, None, packing, time, &mut records);
            }
        }
        records
    }

    /// Appends the record that removes all messages and moves the end of the log to `to`.
    pub(crate) fn append_skip(&mut self, to: Offset) -> Record {
        self.next.offset = to;
        self.append_note(ControlRecord::Skip, WallTime(0))
    }

    /// Appends one entry with up to `gap` expired messages. With an entry each, an aborted pack
    /// would take far more of the topic's size limit than it does at the source.
    fn append_filler(&mut self, gap: u64, packing: Packing, records: &mut Vec<Record>) {
        let timing = Timing::of_removed();
        // A log's time never decreases, so zero gives the filler the time of the entry before it.
        let time = WallTime(0);
        if gap > 1 {
            let pack = Pack::of_lost(gap.min(PACK_MESSAGES_MAX) as u32);
            return records.push(self.append_pack(pack, None, timing, time));
        }
        let mut run = Run::default();
        self.stage(&mut run, Staged { message: Message::default(), id: None, timing, lane: None });
        self.append_run(&mut run, None, packing, time, records);
    }
}
