//! State deltas: the effect of one committed entry on the state of its partition.

use super::entry::{BadEntry, Body, ControlRecord, Record, Timing};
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
}

/// The part of a [`StateDelta`] that differs between messages and control records.
#[derive(Clone, Debug)]
pub(crate) enum DeltaKind {
    Message(IdHash, Timing, Option<Sequence>),
    Control(ControlRecord),
}

impl StateDelta {
    /// Decodes the delta of an entry read from disk or received from another node.
    pub(crate) fn read(record: &Record) -> Result<Self, BadEntry> {
        let kind = match record.body()? {
            Body::Message(draft) => {
                let (id, sequence) = (draft.envelope.id.hash(), draft.envelope.sequence);
                DeltaKind::Message(id, record.header().timing, sequence)
            }
            Body::Note(note) => DeltaKind::Control(note),
        };
        Ok(Self::of(record, kind))
    }

    /// The offset of the next message after this entry.
    pub(crate) fn end(&self) -> Offset {
        match self.kind {
            DeltaKind::Message(..) => self.offset.next(),
            DeltaKind::Control(_) => self.offset,
        }
    }

    /// Builds the delta of an entry whose kind is already known.
    pub(crate) fn of(record: &Record, kind: DeltaKind) -> Self {
        let header = record.header();
        Self {
            index: header.index,
            epoch: header.epoch,
            offset: header.offset,
            time: header.time,
            checksum: record.checksum(),
            bytes: record.len() as u32,
            kind,
        }
    }
}
