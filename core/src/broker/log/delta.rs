//! State deltas: the effect of one committed entry on the state of its partition.

use super::control::ControlRecord;
use super::entry::{BadEntry, Body, Envelope, Record, Timing};
use super::message::WriterBatch;
use crate::ids::{EntryIndex, Epoch, IdHash, Offset, Sequence};
use crate::time::WallTime;

/// An entry's effect on the state once it is committed. It omits the payload, so that uncommitted
/// entries use little memory.
#[derive(Clone, Debug)]
pub(crate) struct StateDelta {
    pub(crate) index: EntryIndex,
    pub(crate) epoch: Epoch,
    pub(crate) offset: Offset,
    pub(crate) time: WallTime,
    pub(crate) checksum: u32,
    pub(crate) bytes: u32,
    pub(crate) kind: DeltaKind,
    /// The writer's batch that the entry ends, if any.
    pub(crate) batch: Option<Box<WriterBatch>>,
    /// The highest 16 bits of the slot of a message that has an id. They select the ids that move
    /// with a key range.
    pub(crate) slot_prefix: u16,
    /// The create time of a message that has one, and otherwise `time`.
    pub(crate) created: WallTime,
}

/// The part of a [`StateDelta`] that differs between messages and control records.
#[derive(Clone, Debug)]
pub(crate) enum DeltaKind {
    /// A message of any kind. Only an extended message may lack an id.
    Message(Option<IdHash>, Timing, Option<Sequence>),
    Control(ControlRecord),
}

impl StateDelta {
    /// Decodes the delta of an entry read from disk or received from another node.
    pub(crate) fn read(record: &Record) -> Result<Self, BadEntry> {
        let body = record.body()?;
        let kind = match &body {
            Body::Message(draft) => {
                let (id, sequence) = (draft.envelope.id.hash(), draft.envelope.sequence.clone());
                DeltaKind::Message(Some(id), record.header().timing, sequence)
            }
            Body::Extended(message, _) => DeltaKind::Message(
                message.id.as_ref().map(|id| id.hash()),
                record.header().timing,
                None,
            ),
            Body::Note(note) => DeltaKind::Control(note.clone()),
        };
        Ok(Self::of(record, kind, &body))
    }

    /// The hash of the message's id, if it has one.
    pub(super) fn id(&self) -> Option<IdHash> {
        match self.kind {
            DeltaKind::Message(id, ..) => id,
            DeltaKind::Control(_) => None,
        }
    }

    /// Whether the entry is the first of its leader.
    pub(crate) fn is_start(&self) -> bool {
        matches!(self.kind, DeltaKind::Control(ControlRecord::Start { .. }))
    }

    /// Whether the entry's offset continues a log that ends at `end`.
    pub(super) fn follows(&self, end: Offset) -> bool {
        self.offset == end
            || self.offset > end && matches!(self.kind, DeltaKind::Control(ControlRecord::Skip))
    }

    /// The offset of the next message after this entry.
    pub(crate) fn end(&self) -> Offset {
        match self.kind {
            DeltaKind::Message(..) => self.offset.next(),
            DeltaKind::Control(_) => self.offset,
        }
    }

    /// Builds the delta of an entry whose kind is already known.
    pub(crate) fn of(record: &Record, kind: DeltaKind, body: &Body) -> Self {
        let slot = match (&kind, body) {
            (DeltaKind::Message(Some(id), ..), Body::Message(draft)) => {
                ordered_slot(&draft.envelope).unwrap_or(id.slot())
            }
            (DeltaKind::Message(Some(id), ..), Body::Extended(message, _)) => {
                message.key.as_deref().map_or(*id, IdHash::of).slot()
            }
            (DeltaKind::Message(..) | DeltaKind::Control(_), _) => 0,
        };
        let header = record.header();
        let created = match body {
            Body::Extended(message, _) => message.created,
            Body::Message(_) | Body::Note(_) => None,
        };
        Self {
            index: header.index,
            epoch: header.epoch,
            offset: header.offset,
            time: header.time,
            checksum: record.checksum(),
            bytes: record.len() as u32,
            kind,
            batch: body.writer_batch(),
            slot_prefix: slot_prefix(slot),
            created: created.unwrap_or(header.time),
        }
    }
}

/// Returns the slot of a message's key, or else of its producer; `None` if it has neither.
pub(crate) fn ordered_slot(envelope: &Envelope) -> Option<u64> {
    let producer = || envelope.sequence.as_ref().map(|sequence| sequence.producer.as_str());
    Some(IdHash::of(envelope.key.as_deref().or_else(producer)?.as_bytes()).slot())
}

/// Returns the highest 16 bits of a slot.
pub(super) fn slot_prefix(slot: u64) -> u16 {
    (slot >> 48) as u16
}
