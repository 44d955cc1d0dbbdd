//! The stored form of the control records that concern the dedup window.

use serde::{Deserialize, Serialize};

use super::entry::Record;
use crate::ids::EntryIndex;
use crate::time::WallTime;
use crate::wire;

/// The start of the frame of an id list: its format, and the numbers of its two variants.
const FRAME_START: [u8; 3] = [wire::FORMAT, 19, 0];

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
    /// Removes the idlest lanes to save memory (rule D8). Needs feature level 11.
    LanesEvicted {
        /// The time since their last use, in milliseconds.
        idle: u64,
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
}

/// Whether an entry holds an [`IdList`], without decoding it.
pub(super) fn is_id_list(record: &Record) -> bool {
    !record.header().is_message && record.frame().is_ok_and(|frame| frame.starts_with(&FRAME_START))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::log::control::ControlRecord;

    #[test]
    fn id_list_is_recognized_by_the_start_of_its_frame() {
        let first = EntryIndex(7);
        let list = IdList { first, last: first, time: WallTime(1), idle: 0, ids: Vec::new() };
        let record = ControlRecord::Dedup(Box::new(DedupRecord::Listed(list)));
        assert!(wire::encode(&record).starts_with(&FRAME_START));
    }
}
