//! The entries that a leader appends for a mirror.

use std::ops::Range;

use bytes::BytesMut;

use super::control::ControlRecord;
use super::delta::DeltaKind;
use super::entry::{BadEntry, Body, Header, Record, Timing};
use super::message::{BatchPosition, ExtendedMessage};
use super::{PACK_MESSAGES_MAX, Pack, Packing, Replica};
use crate::cluster::time::is_far_ahead;
use crate::ids::{IdHash, MessageId, Offset, PartitionId};
use crate::time::WallTime;
use crate::zoo::is_planted;

/// The content of a source's entry.
pub(crate) enum Copied {
    Message(Body),
    Pack(Pack),
}

impl Copied {
    /// Checks every message of these entries. Packs stay whole if this log may hold any.
    pub(crate) fn decode(
        source: PartitionId,
        entries: &[Record],
        packing: Packing,
    ) -> Result<Vec<(Header, Self)>, BadEntry> {
        let mut all = Vec::with_capacity(entries.len());
        for entry in entries {
            let start = all.len();
            for message in entry.expand(source)? {
                all.push((*message.header(), Self::Message(message.body()?)));
            }
            if entry.is_pack() && packing.is_on() {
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
        let mut buffer = BytesMut::new();
        let mut records = Vec::new();
        let mut next = offsets.start;
        while next < offsets.end {
            let Some((first, body)) = messages.next_if(|(header, _)| header.offset == next) else {
                let end = messages.peek().map_or(offsets.end, |(header, _)| header.offset);
                let filler = self.append_filler(end.0 - next.0, packing, &mut buffer);
                next = Offset(next.0 + filler.count());
                records.push(filler);
                continue;
            };
            // A wrong clock at the source must not hold back this log's time (rule T6).
            let time = if is_far_ahead(first.time, now) { now } else { first.time };
            let timing = if is_planted("mirror-drops-due-time") {
                Timing { due: WallTime(0), ..first.timing }
            } else {
                first.timing
            };
            let body = match body {
                Copied::Message(body) => body,
                Copied::Pack(pack) => {
                    next = Offset(next.0 + u64::from(pack.count()));
                    records.push(self.append_copied_pack(pack, timing, time));
                    continue;
                }
            };
            // The rest of a trimmed pack stays together, so that the same size limit holds as many.
            let mut run = vec![detached(body)];
            next = next.next();
            while let Some((_, Copied::Message(body))) = messages.next_if(|(header, it)| {
                *header == Header { offset: next, ..first } && matches!(it, Copied::Message(_))
            }) {
                run.push(detached(body));
                next = next.next();
            }
            match self.append_packed_copies(&run, packing, timing, time) {
                Some(pack) => records.push(pack),
                None => {
                    for (body, id) in run {
                        records.push(self.append_copy(body, id, timing, time, &mut buffer));
                    }
                }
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
    fn append_filler(&mut self, gap: u64, packing: Packing, buffer: &mut BytesMut) -> Record {
        let timing = Timing::of_removed();
        // A log's time never decreases, so zero gives the filler the time of the entry before it.
        let time = WallTime(0);
        if gap > 1 && packing.is_on() {
            let pack = Pack::of_lost(gap.min(PACK_MESSAGES_MAX) as u32);
            return self.append_copied_pack(pack, timing, time);
        }
        let body = Body::Extended(ExtendedMessage::default(), BatchPosition::Last(None));
        self.append_copy(body, None, timing, time, buffer)
    }

    fn append_copy(
        &mut self,
        body: Body,
        id: Option<IdHash>,
        timing: Timing,
        time: WallTime,
        buffer: &mut BytesMut,
    ) -> Record {
        let sequence =
            if let Body::Message(it) = &body { it.envelope.sequence.clone() } else { None };
        let offset = self.log_end();
        if let Some(sequence) = &sequence {
            self.uncommitted_sequences.insert(sequence, offset);
        }
        // Copies are not deduplicated. If an id repeats, it refers to its latest copy.
        if let Some(known) = id.and_then(|id| self.uncommitted_ids.push(id, offset)) {
            *known = offset;
        }
        self.append(&body, DeltaKind::Message(id, timing, sequence), time, buffer)
    }
}

/// Separates a message from its batch at the source, and returns it with the hash of its id.
fn detached(mut body: Body) -> (Body, Option<IdHash>) {
    let id = match &mut body {
        Body::Message(draft) => Some(draft.envelope.id.hash()),
        Body::Extended(message, position) => {
            // A page may end within a batch, and writer ids belong to the source's cluster.
            *position = BatchPosition::Last(None);
            message.id.as_ref().map(MessageId::hash)
        }
        Body::Note(_) => unreachable!("only messages are copied"),
    };
    (body, id)
}
