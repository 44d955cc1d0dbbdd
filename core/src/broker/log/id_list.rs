//! The stored form of the control records that concern the dedup window.

use serde::{Deserialize, Serialize};

use super::entry::Record;
use crate::ids::EntryIndex;
use crate::time::WallTime;
use crate::wire;

/// The start of the frame of a `ControlRecord::Dedup`: its format, and the number of that variant.
const FRAME_START: [u8; 2] = [wire::FORMAT, 19];

/// A control record about the dedup window.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum DedupRecord {
    /// Repeats the ids of earlier entries, so that recovery need not read those (rule D7).
    Listed(IdList),
    /// Removes the oldest ids to save memory (rule D8).
    Evicted {
        /// The first entry whose ids stay.
        below: EntryIndex,
    },
}

/// The ids that a range of entries has added to the dedup window.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct IdList {
    pub(super) first: EntryIndex,
    pub(super) last: EntryIndex,
    /// The time of entry `last`, and the age of the window's newest id at that time.
    pub(super) time: WallTime,
    pub(super) idle: u32,
    pub(super) ids: Vec<ListedId>,
}

/// An id in a list. Its numbers are differences, which mostly take one byte each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct ListedId {
    pub(super) id: [u8; 16],
    pub(super) slot_prefix: [u8; 2],
    /// The partition that stores an inherited message.
    pub(super) partition: Option<u16>,
    /// The distance from the previous id in the list, or from entry 0 and offset 0.
    pub(super) entries: u64,
    pub(super) offsets: i64,
    /// The time since the previous id in the window, which may precede the list.
    pub(super) millis: u32,
}

impl IdList {
    /// Each id with the index of its entry, and its offset.
    pub(super) fn places(&self) -> impl Iterator<Item = (&ListedId, EntryIndex, u64)> + Clone {
        self.ids.iter().scan((0_u64, 0_u64), |(index, offset), one| {
            *index = index.saturating_add(one.entries);
            *offset = offset.wrapping_add_signed(one.offsets);
            Some((one, EntryIndex(*index), *offset))
        })
    }

    /// Whether one entry has the ids of several of this partition's messages.
    pub(super) fn has_packs(&self) -> bool {
        self.ids.iter().any(|one| one.entries == 0 && one.partition.is_none())
    }
}

/// Whether an entry holds a [`DedupRecord`], without decoding it.
pub(super) fn is_dedup_record(record: &Record) -> bool {
    !record.header().is_message
        && record.frame_and_payload().is_ok_and(|(frame, _)| frame.starts_with(&FRAME_START))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::log::control::ControlRecord;

    #[test]
    fn dedup_record_is_recognized_by_the_start_of_its_frame() {
        let record = ControlRecord::Dedup(Box::new(DedupRecord::Evicted { below: EntryIndex(7) }));
        assert!(wire::encode(&record).starts_with(&FRAME_START));
    }
}
