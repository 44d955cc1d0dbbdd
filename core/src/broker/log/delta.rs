//! State deltas: the effect of one committed entry on the state of its partition.

use std::iter::repeat_n;

use super::addressed::recipient_in;
use super::control::ControlRecord;
use super::entry::{BadEntry, Body, Record, Timing};
use super::lanes::LaneBatch;
use super::message::{Message, WriterBatch};
use super::pack::{LaneRun, Member, PackFrame, TimingRun};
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

/// The messages of a pack.
#[derive(Clone, Debug)]
pub(crate) struct PackDelta {
    count: u64,
    /// The messages that have an id.
    members: Vec<Member>,
    lanes: Vec<LaneRun>,
    /// Empty if all messages have the timing of the entry.
    timings: Vec<TimingRun>,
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
    /// A message, or a pack.
    Message(Option<IdHash>, Timing, Option<Sequence>),
    Control(ControlRecord),
}

impl StateDelta {
    /// Decodes the delta of an entry read from disk or received from another node.
    pub(crate) fn read(record: &Record) -> Result<Self, BadEntry> {
        if record.is_pack() {
            let (mut frame, _) = PackFrame::open(record)?;
            if is_planted("packed-ids-forgotten") {
                // Simulate lost ids by substituting ones that no client uses.
                let first = u128::from(record.header().offset.0);
                let members = frame.members.iter_mut().skip(1);
                members.for_each(|one| one.id = IdHash(first + u128::from(one.position)));
            }
            return Ok(Self::of_pack(record, frame));
        }
        if !record.header().is_message
            && let Body::Note(note) = record.body()?
        {
            return Ok(Self::of_control(record, note));
        }
        let (message, batch) = record.message_and_batch()?;
        let id = message.id.as_ref().map(|id| id.hash());
        Ok(Self::of_message(record, &message, id, batch))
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

    /// The messages whose ids their publishers have chosen, and which enter the dedup window.
    pub(super) fn chosen(&self) -> impl Iterator<Item = Identified<'_>> + Clone {
        let mut lanes = self.pack.as_ref().map_or(&[][..], |pack| &pack.lanes);
        (0..).zip(self.identified()).filter_map(move |(member, message): (u32, _)| {
            while lanes.first().is_some_and(|run| run.end <= member) {
                lanes = &lanes[1..];
            }
            lanes.first().is_none_or(|run| member < run.first).then_some(message)
        })
    }

    /// The generated ids with their offsets, for each batch of a lane.
    pub(super) fn generated(
        &self,
    ) -> impl Iterator<Item = (LaneBatch, impl ExactSizeIterator<Item = (IdHash, Offset)>)> {
        let first = self.offset.0;
        let (members, lanes) = match &self.pack {
            Some(pack) => (&pack.members[..], &pack.lanes[..]),
            None => (&[][..], &[][..]),
        };
        lanes.iter().map(move |run| {
            let members = members[run.first as usize..run.end as usize].iter();
            (run.batch, members.map(move |one| (one.id, Offset(first + u64::from(one.position)))))
        })
    }

    /// The timing of every message with a delay or a priority, and of the first of each run of
    /// other messages.
    pub(crate) fn timings(&self) -> impl Iterator<Item = (Offset, Timing)> {
        let runs = self.pack.as_ref().map_or(&[][..], |pack| &pack.timings);
        let common = match self.kind {
            DeltaKind::Message(_, timing, _) if runs.is_empty() => {
                Some((self.end().0 - self.offset.0, timing))
            }
            DeltaKind::Message(..) | DeltaKind::Control(_) => None,
        };
        let runs = runs.iter().map(|run| (u64::from(run.count), run.timing()));
        let mut next = self.offset.0;
        common.into_iter().chain(runs).flat_map(move |(count, timing)| {
            let first = next;
            next += count;
            let listed = if timing.is_scheduled() { count as usize } else { 1 };
            (first..).map(Offset).zip(repeat_n(timing, listed))
        })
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

    pub(super) fn of_control(record: &Record, note: ControlRecord) -> Self {
        Self::of_header(record, DeltaKind::Control(note))
    }

    /// Builds the delta of an entry with one message, whose id has the hash `id`.
    pub(super) fn of_message(
        record: &Record,
        message: &Message,
        id: Option<IdHash>,
        batch: Option<Box<WriterBatch>>,
    ) -> Self {
        let kind = DeltaKind::Message(id, record.header().timing, message.sequence.clone());
        let plain = Self::of_header(record, kind);
        let created = message.created.unwrap_or(plain.time);
        let slot_prefix = id.map_or(0, |id| slot_prefix_of(message, id));
        let recipient = recipient_in(message).map(Box::from);
        Self { batch, slot_prefix, created, recipient, ..plain }
    }

    pub(super) fn of_pack(record: &Record, mut frame: PackFrame) -> Self {
        let plain = Self::of_header(record, DeltaKind::Message(None, record.header().timing, None));
        let created = frame.created(plain.time);
        let (lanes, timings) = frame.take_runs();
        let pack = PackDelta { count: record.count(), members: frame.members, lanes, timings };
        Self { batch: frame.writer, created, pack: Some(Box::new(pack)), ..plain }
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

/// The highest 16 bits of the slot of a message whose id has this hash.
pub(super) fn slot_prefix_of(message: &Message, id: IdHash) -> u16 {
    slot_prefix(message.ordered_slot().unwrap_or(id.slot()))
}

/// Returns the highest 16 bits of a slot.
pub(super) fn slot_prefix(slot: u64) -> u16 {
    (slot >> 48) as u16
}
