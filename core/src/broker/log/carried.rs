//! Carried messages: delayed messages that are kept after retention trims their log entries (rule
//! T5).
//!
//! A log is only trimmed from its start. When `retention_bytes` reaches a delayed message, the
//! leader copies that message into the partition's state, where it keeps its offset. Subscriptions
//! receive it from there.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::control::ControlRecord;
use super::entry::{Body, Header, Record, Timing};
use super::frame::Envelope;
use super::message::Message;
use super::range_set::RangeSet;
use crate::ids::{EntryIndex, Epoch, Offset, PartitionId, Priority};
use crate::small_limits::Limit;
use crate::time::WallTime;

/// Maximum bytes of delayed messages that one partition carries outside its log.
pub const CARRIED_BYTES_MAX: Limit<usize> =
    Limit::new(16 << 20, "carried-total-bytes", &[500, 4_000]);
/// Minimum bytes charged per carried message, which bounds the number of carried messages.
const MESSAGE_BYTES_MIN: usize = 512;

/// A copy of a delayed message, with its position in the log. This is a stored form. Release 0.3.0
/// can delay only published messages, and so stores a bare [`Envelope`] as the frame.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CarriedMessage<F = CarriedFrame> {
    epoch: Epoch,
    index: EntryIndex,
    offset: Offset,
    time: WallTime,
    due: WallTime,
    expires: Option<WallTime>,
    priority: Priority,
    frame: F,
    payload: Bytes,
}

/// A carried message without the bytes of its payload. This is a stored form.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum CarriedFrame {
    /// A published message.
    Published(Envelope),
    /// Any other message. Its payload is null or empty.
    Appended(Message),
}

impl ControlRecord {
    /// Builds a trim that carries these messages, in the oldest form that can hold them.
    #[must_use]
    pub fn trim_carrying(
        below: Offset,
        carried: Vec<CarriedMessage>,
        dropped: Vec<Offset>,
    ) -> Self {
        match carried.iter().map(CarriedMessage::published).collect() {
            Some(carried) => Self::TrimCarrying { below, carried, dropped },
            None => Self::TrimCarryingAppended { below, carried, dropped },
        }
    }
}

impl From<CarriedMessage<Envelope>> for CarriedMessage {
    fn from(message: CarriedMessage<Envelope>) -> Self {
        message.with_frame(CarriedFrame::Published(message.frame.clone()))
    }
}

impl<F> CarriedMessage<F> {
    fn with_frame<G>(&self, frame: G) -> CarriedMessage<G> {
        let Self { epoch, index, offset, time, due, expires, priority, .. } = *self;
        let payload = self.payload.clone();
        CarriedMessage { epoch, index, offset, time, due, expires, priority, frame, payload }
    }
}

impl CarriedMessage {
    /// Copies a message. The copy shares no memory with the entries that were read with it.
    #[must_use]
    pub fn new(header: &Header, mut message: Message) -> Self {
        let Header { epoch, index, offset, time, timing, .. } = *header;
        let Timing { due, expires, priority } = timing;
        let payload = Bytes::copy_from_slice(message.payload_bytes());
        message.payload = message.payload.map(|_| Bytes::new());
        let frame = match Envelope::of(&message) {
            Some(envelope) => CarriedFrame::Published(envelope),
            None => CarriedFrame::Appended(message),
        };
        Self { epoch, index, offset, time, due, expires, priority, frame, payload }
    }

    /// The message in the form of release 0.3.0, if it was published.
    pub(super) fn published(&self) -> Option<CarriedMessage<Envelope>> {
        let CarriedFrame::Published(envelope) = &self.frame else { return None };
        Some(self.with_frame(envelope.clone()))
    }

    /// The size that the message counts towards [`CARRIED_BYTES_MAX`].
    pub(crate) fn bytes(&self) -> usize {
        self.message().estimated_size().max(MESSAGE_BYTES_MIN)
    }

    pub(super) fn offset(&self) -> Offset {
        self.offset
    }

    fn message(&self) -> Message {
        let payload = self.payload.clone();
        match self.frame.clone() {
            CarriedFrame::Published(envelope) => envelope.into_message(payload),
            CarriedFrame::Appended(frame) => {
                Message { payload: frame.payload.and(Some(payload)), ..frame }
            }
        }
    }

    fn record(&self, partition: PartitionId) -> Record {
        let Self { epoch, index, offset, time, due, expires, priority, .. } = *self;
        let timing = Timing { due, expires, priority };
        let header = Header { epoch, index, offset, time, is_message: true, timing };
        Record::seal(partition, header, &Body::Message(self.message()))
    }
}

/// The carried messages of a partition. All of them lie below the start of its log.
#[derive(Clone, Debug, Default)]
pub(crate) struct Carried {
    messages: BTreeMap<Offset, CarriedMessage>,
    by_due: BTreeSet<(WallTime, Offset)>,
    bytes: usize,
}

impl Carried {
    pub(crate) fn insert(&mut self, message: CarriedMessage) {
        self.remove(message.offset);
        self.bytes += message.bytes();
        self.by_due.insert((message.due, message.offset));
        self.messages.insert(message.offset, message);
    }

    pub(super) fn remove(&mut self, offset: Offset) {
        if let Some(message) = self.messages.remove(&offset) {
            self.bytes -= message.bytes();
            self.by_due.remove(&(message.due, offset));
        }
    }

    pub(super) fn remove_below(&mut self, below: Offset) {
        while let Some(first) = self.first().filter(|first| *first < below) {
            self.remove(first);
        }
    }

    pub(super) fn messages(&self) -> impl Iterator<Item = &CarriedMessage> {
        self.messages.values()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(crate) fn contains(&self, offset: Offset) -> bool {
        self.messages.contains_key(&offset)
    }

    pub(crate) fn first(&self) -> Option<Offset> {
        self.messages.keys().next().copied()
    }

    /// The first carried message at or above `from`.
    pub(crate) fn first_from(&self, from: Offset) -> Option<Offset> {
        self.messages.range(from..).next().map(|(offset, _)| *offset)
    }

    /// The messages that were stored after `time`.
    pub(crate) fn stored_after(&self, time: WallTime) -> Vec<Offset> {
        self.messages().filter(|message| message.time > time).map(CarriedMessage::offset).collect()
    }

    /// The first message that was stored at or after `time`.
    pub(crate) fn first_since(&self, time: WallTime) -> Option<Offset> {
        self.messages().find(|message| message.time >= time).map(CarriedMessage::offset)
    }

    /// The earliest due time of any carried message.
    pub(crate) fn next_due(&self) -> Option<WallTime> {
        self.by_due.first().map(|&(due, _)| due)
    }

    /// The messages that were due at or before `time`.
    pub(crate) fn due_by(&self, time: WallTime) -> Vec<Offset> {
        self.by_due.range(..=(time, Offset(u64::MAX))).map(|&(_, offset)| offset).collect()
    }

    /// The offsets in `from..below` that are not carried.
    pub(crate) fn gaps(&self, from: Offset, below: Offset) -> RangeSet {
        let mut gaps = RangeSet::default();
        let mut next = from;
        for (&offset, _) in self.messages.range(from..below.max(from)) {
            gaps.insert(next, offset);
            next = offset.next();
        }
        gaps.insert(next, below);
        gaps
    }

    /// Reads consecutive messages from `from` on. Returns at least one if `from` is carried.
    pub(super) fn read(
        &self,
        partition: PartitionId,
        from: Offset,
        count_max: usize,
        bytes_max: usize,
    ) -> Vec<Record> {
        let mut records = Vec::new();
        let mut bytes = 0;
        let messages = (from.0..).map_while(|offset| self.messages.get(&Offset(offset)));
        for message in messages.take(count_max) {
            let record = message.record(partition);
            bytes += record.len();
            records.push(record);
            if bytes >= bytes_max {
                break;
            }
        }
        records
    }
}
