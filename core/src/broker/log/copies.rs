//! The entries that a leader appends for a mirror.

use bytes::BytesMut;

use super::Replica;
use super::control::ControlRecord;
use super::delta::DeltaKind;
use super::entry::{Body, Header, Record, Timing};
use super::message::{BatchPosition, ExtendedMessage};
use crate::cluster::time::is_far_ahead;
use crate::ids::{MessageId, Offset};
use crate::time::WallTime;

impl Replica {
    /// Appends a source's messages, which ascend within `from..until`, with their times and
    /// delivery options. Each other offset of the range gets an expired message (rule F13).
    pub(crate) fn append_copies(
        &mut self,
        messages: Vec<(Header, Body)>,
        (from, until): (Offset, Offset),
        now: WallTime,
    ) -> Vec<Record> {
        let (mut messages, mut buffer) = (messages.into_iter().peekable(), BytesMut::new());
        let append = |offset| match messages.next_if(|(header, _)| header.offset.0 == offset) {
            Some((Header { time, timing, .. }, body)) => {
                // A wrong clock at the source must not hold back this log's time (rule T6).
                let time = if is_far_ahead(time, now) { now } else { time };
                self.append_copy(body, timing, time, &mut buffer)
            }
            None => {
                let timing = Timing::of_removed();
                let body = Body::Extended(ExtendedMessage::default(), BatchPosition::Last(None));
                self.append_copy(body, timing, WallTime(0), &mut buffer)
            }
        };
        (from.0..until.0).map(append).collect()
    }

    /// Appends the record that removes all messages and moves the end of the log to `to`.
    pub(crate) fn append_skip(&mut self, to: Offset) -> Record {
        self.next.1 = to;
        self.append_note(ControlRecord::Skip, WallTime(0))
    }

    fn append_copy(
        &mut self,
        mut body: Body,
        timing: Timing,
        time: WallTime,
        buffer: &mut BytesMut,
    ) -> Record {
        let (id, sequence) = match &mut body {
            Body::Message(draft) => {
                (Some(draft.envelope.id.hash()), draft.envelope.sequence.clone())
            }
            Body::Extended(message, position) => {
                // A page may end within a batch, and writer ids belong to the source's cluster.
                *position = BatchPosition::Last(None);
                (message.id.as_ref().map(MessageId::hash), None)
            }
            Body::Note(_) => unreachable!("only messages are copied"),
        };
        let offset = self.log_end();
        sequence.iter().for_each(|one| self.uncommitted_sequences.insert(one, offset));
        if let Some(known) = id.and_then(|id| self.uncommitted_ids.push(id, offset)) {
            *known = offset;
        }
        self.append(&body, DeltaKind::Message(id, timing, sequence), time, buffer)
    }
}
