//! State deltas: the effect of one committed entry on the state of its partition.

use super::addressed::recipient_in;
use super::control::ControlRecord;
use super::draft::Envelope;
use super::entry::{BadEntry, Body, Record, Timing};
use super::message::WriterBatch;
use super::pack::{Member, PackFrame};
use crate::ids::{EntryIndex, Epoch, IdHash, Offset, Sequence};
use crate::time::WallTime;
use crate::zoo::is_planted;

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
    /// Set for a pack, whose `kind` is that of a message without an id.
    pub(crate) pack: Option<Box<PackDelta>>,
    /// The consumer of a redriven copy that is meant for only one.
    pub(crate) recipient: Option<Box<str>>,
}

/// The number of messages in a pack, and those that have an id.
#[derive(Clone, Debug)]
pub(crate) struct PackDelta {
    count: u64,
    members: Vec<Member>,
}

/// A message that has an id.
#[derive(Clone, Copy)]
pub(super) struct Identified<'a> {
    pub(super) id: IdHash,
    pub(super) offset: Offset,
    pub(super) slot_prefix: u16,
    pub(super) sequence: Option<&'a Sequence>,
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
        if record.is_pack() {
            let (mut frame, _) = PackFrame::open(record)?;
            if is_planted("packed-ids-forgotten") {
                frame.members.truncate(1);
            }
            return Ok(Self::of_pack(record, frame));
        }
        let body = record.body()?;
        let kind = match &body {
            Body::Message(draft) => {
                let id = draft.envelope.id.hash();
                let sequence = draft.envelope.sequence.clone();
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

    /// The entry's messages that have an id, in order.
    pub(super) fn identified(&self) -> impl Iterator<Item = Identified<'_>> + Clone {
        let Self { offset, slot_prefix, .. } = *self;
        let single = match &self.kind {
            DeltaKind::Message(Some(id), _, sequence) => {
                Some(Identified { id: *id, offset, slot_prefix, sequence: sequence.as_ref() })
            }
            DeltaKind::Message(None, ..) | DeltaKind::Control(_) => None,
        };
        let members = self.pack.as_ref().map_or(&[][..], |pack| &pack.members);
        single.into_iter().chain(members.iter().map(move |member| Identified {
            id: member.id,
            offset: Offset(offset.0 + u64::from(member.position)),
            slot_prefix: member.slot_prefix,
            sequence: member.sequence.as_ref(),
        }))
    }

    /// The offset of the last message, in an entry that has any.
    pub(super) fn last(&self) -> Offset {
        Offset(self.offset.0 + self.pack.as_ref().map_or(0, |pack| pack.count - 1))
    }

    /// Whether the entry is the first of its leader.
    pub(crate) fn is_start(&self) -> bool {
        matches!(
            self.kind,
            DeltaKind::Control(ControlRecord::Start { .. } | ControlRecord::StartAfter { .. })
        )
    }

    /// Whether the entry's offset continues a log that ends at `end`.
    pub(super) fn follows(&self, end: Offset) -> bool {
        self.offset == end
            || self.offset > end && matches!(self.kind, DeltaKind::Control(ControlRecord::Skip))
    }

    /// The offset of the next message after this entry.
    pub(crate) fn end(&self) -> Offset {
        match self.kind {
            DeltaKind::Message(..) => self.last().next(),
            DeltaKind::Control(_) => self.offset,
        }
    }

    /// Builds the delta of an entry whose kind is already known.
    pub(crate) fn of(record: &Record, kind: DeltaKind, body: &Body) -> Self {
        let plain = Self::of_header(record, kind);
        let created = match body {
            Body::Extended(message, _) => message.created.unwrap_or(plain.time),
            Body::Message(_) | Body::Note(_) => plain.time,
        };
        let slot_prefix = body_slot_prefix(plain.id(), body);
        let recipient = recipient_in(body).map(Box::from);
        Self { batch: body.writer_batch(), slot_prefix, created, recipient, ..plain }
    }

    pub(super) fn of_pack(record: &Record, frame: PackFrame) -> Self {
        let plain = Self::of_header(record, DeltaKind::Message(None, record.header().timing, None));
        let created = frame.created(plain.time);
        let pack = Some(Box::new(PackDelta { count: record.count(), members: frame.members }));
        Self { batch: frame.writer, created, pack, ..plain }
    }

    fn of_header(record: &Record, kind: DeltaKind) -> Self {
        let header = record.header();
        Self {
            index: header.index,
            epoch: header.epoch,
            offset: header.offset,
            time: header.time,
            checksum: record.checksum(),
            bytes: record.len() as u32,
            kind,
            batch: None,
            slot_prefix: 0,
            created: header.time,
            pack: None,
            recipient: None,
        }
    }
}

/// The highest 16 bits of the slot of a message that has an id.
pub(super) fn body_slot_prefix(id: Option<IdHash>, body: &Body) -> u16 {
    slot_prefix(match (id, body) {
        (Some(id), Body::Message(draft)) => ordered_slot(&draft.envelope).unwrap_or(id.slot()),
        (Some(id), Body::Extended(one, _)) => one.key.as_deref().map_or(id, IdHash::of).slot(),
        (None, _) | (_, Body::Note(_)) => 0,
    })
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
