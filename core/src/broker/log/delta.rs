//! State deltas: the effect of one committed entry on the state of its partition.

use super::entry::{BadEntry, Body, Note, Record, Timing};
use crate::ids::{EntryIndex, Epoch, IdHash, Offset, Sequence};
use crate::time::WallTime;

/// What an entry does to the state when it is committed; made without the payload, so that the
/// entries that wait for their commit cost little.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) index: EntryIndex,
    pub(crate) epoch: Epoch,
    pub(crate) offset: Offset,
    pub(crate) time: WallTime,
    pub(crate) checksum: u32,
    pub(crate) bytes: u32,
    pub(crate) what: What,
}

/// The part of a [`Step`] that differs between messages and notes.
#[derive(Clone, Debug)]
pub(crate) enum What {
    Message(IdHash, Timing, Option<Sequence>),
    Note(Note),
}

impl Step {
    /// The step of an entry that came from a disk or from another node.
    pub(crate) fn read(record: &Record) -> Result<Self, BadEntry> {
        let what = match record.body()? {
            Body::Message(draft) => {
                let (id, sequence) = (draft.envelope.id.hash(), draft.envelope.sequence);
                What::Message(id, record.header().timing, sequence)
            }
            Body::Note(note) => What::Note(note),
        };
        Ok(Self::of(record, what))
    }

    /// The offset that the message after this entry gets.
    pub(crate) fn end(&self) -> Offset {
        match self.what {
            What::Message(..) => self.offset.next(),
            What::Note(_) => self.offset,
        }
    }

    /// The step of a sealed entry.
    pub(crate) fn of(record: &Record, what: What) -> Self {
        let header = record.header();
        Self {
            index: header.index,
            epoch: header.epoch,
            offset: header.offset,
            time: header.time,
            checksum: record.checksum(),
            bytes: record.len() as u32,
            what,
        }
    }
}
