//! Id lists, from which recovery rebuilds the dedup window without reading messages (rule D7).
//!
//! The leader regularly appends a control record that lists the ids which have entered the window
//! since the previous list. A checkpoint stores only where the lists are and which entries they
//! cover, because a whole window would make it large. Recovery skips the entries that a readable
//! list covers, and replays the others.
//!
//! A replica ignores a list that has fewer ids than its own window has for the same entries. The
//! leader may have passed a hole during its recovery, and lost the ids in it (rule P8a).
//!
//! # D7. Recovery reads id lists instead of messages
//!
//! *Without it:* a restart reads all that the node stored in two minutes. *With the window in the
//! checkpoint:* each checkpoint of a busy partition takes 35 MB.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::{DedupEntry, DedupWindow, HERE};
use crate::broker::log::control::ControlRecord;
use crate::broker::log::delta::{DeltaKind, StateDelta};
use crate::broker::log::id_list::{IdList, ListedId};
use crate::broker::log::id_queue::PREFETCHED_IDS;
use crate::ids::{EntryIndex, IdHash, Offset};
use crate::small_limits::Limit;
use crate::zoo::is_planted;

/// The unlisted entries that make a list due: their size, or the number of their ids.
const DUE_BYTES: Limit<u64> = Limit::new(16 << 20, "checkpoint-bytes", &[300, 5_000]);
const DUE_IDS: Limit<u64> = Limit::new(16_384, "id-list-ids", &[4, 32]);
/// The size of unlisted entries from which a shard's round of checkpoints writes a list.
const ROUND_BYTES_MIN: u64 = 64 << 10;
/// The least size of entries per id that is worth a list. An id takes 22 bytes there.
const BYTES_PER_ID_MIN: u64 = 256;
/// The most ids in a list. Recovery replays the entries of older unlisted ones.
const IDS_MAX: Limit<usize> = Limit::new(65_536, "listed-ids", &[8, 48]);

/// The lists that cover parts of a window.
#[derive(Clone, Debug, Default)]
pub(super) struct Lists {
    places: VecDeque<ListPlace>,
    /// The size of the recent entries that no list covers, and the number of their ids.
    unlisted: (u64, u64),
}

/// The entry that holds a list, and the entries that the list covers.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(in crate::broker::log) struct ListPlace {
    at: EntryIndex,
    first: EntryIndex,
    last: EntryIndex,
}

impl Lists {
    pub(super) fn extend(&mut self, newer: Self) {
        self.places.extend(newer.places);
    }
}

impl DedupWindow {
    /// Whether a list would save a recovery much more than it costs.
    pub(crate) fn is_list_due(&self, is_round: bool) -> bool {
        let (bytes, ids) = self.lists.unlisted;
        let due = DUE_BYTES.get();
        // Simulated messages are small, so the price of an id shrinks with the limit.
        let is_cheap = bytes >= ids * (BYTES_PER_ID_MIN * due / DUE_BYTES.normal());
        is_cheap && (bytes >= due || ids >= DUE_IDS.get() || is_round && bytes >= ROUND_BYTES_MIN)
    }

    /// Lists the ids that follow the previous list. `last` is the last applied entry.
    pub(crate) fn list(&self, last: EntryIndex) -> Option<IdList> {
        let listed = self.lists.places.back().map(|place| place.last);
        let excess = self.ids.len().checked_sub(IDS_MAX.get() + 1).and_then(|at| self.ids.get(at));
        let skipped = listed.max(excess.map(|entry| entry.at)).unwrap_or_default();
        let first = self.first()?.max(skipped.next());
        let start = self.ids.count_before(|entry| entry.at < first);
        let before = *self.ids.get(start.saturating_sub(1))?;
        let mut previous = DedupEntry { at: EntryIndex(0), offset: Offset(0), ..before };
        // Indexes, offsets and times are stored as differences from the previous id.
        let encode = |(id, entry): (IdHash, &DedupEntry)| {
            let previous = std::mem::replace(&mut previous, *entry);
            ListedId {
                id: id.0.to_le_bytes(),
                slot_prefix: entry.slot_prefix.to_le_bytes(),
                partition: Some(entry.partition).filter(|number| *number != HERE),
                entries: entry.at.0 - previous.at.0,
                offsets: entry.offset.0.wrapping_sub(previous.offset.0) as i64,
                millis: entry.elapsed.wrapping_sub(previous.elapsed),
            }
        };
        let ids = self.ids.iter_from(start).map(encode).collect();
        let idle = previous.age(self.elapsed) as u32;
        (first <= last).then_some(IdList { first, last, time: self.time, idle, ids })
    }

    /// Remembers a committed list, unless it lacks ids: its leader may have passed a hole (P8a).
    pub(super) fn on_list(&mut self, at: EntryIndex, list: &IdList) {
        self.lists.unlisted = (0, 0);
        let (Some(oldest), IdList { first, last, .. }) = (self.first(), list) else { return };
        let count_below = |index| self.ids.count_before(|entry| entry.at < index);
        let known = count_below(last.next()).saturating_sub(count_below(*first));
        let is_whole = list.places().filter(|(_, index, _)| *index >= oldest).count() >= known;
        let places = &mut self.lists.places;
        while places.pop_front_if(|place| place.last < oldest).is_some() {}
        if is_whole && *last < at && places.back().is_none_or(|place| place.at < at) {
            places.push_back(ListPlace { at, first: *first, last: *last });
        }
    }

    pub(super) fn count_unlisted(&mut self, delta: &StateDelta) {
        let (bytes, ids) = self.lists.unlisted;
        self.lists.unlisted = match &delta.kind {
            // Starting again keeps old small messages from deciding for new large ones.
            _ if self.ids.len() == 0 || ids > IDS_MAX.get() as u64 => (0, 0),
            DeltaKind::Control(ControlRecord::Dedup(_)) => (bytes, ids),
            DeltaKind::Control(_) | DeltaKind::Message(..) => {
                (bytes + u64::from(delta.bytes), ids + delta.chosen().count() as u64)
            }
        };
    }

    /// The lists for a checkpoint, if a recovery can use any.
    pub(in crate::broker::log) fn stored_lists(&self) -> Option<Vec<ListPlace>> {
        let first = self.first()?;
        let useful = self.lists.places.iter().filter(|place| place.last >= first);
        Some(useful.copied().collect::<Vec<_>>()).filter(|places| !places.is_empty())
    }

    /// Adds the lists of a checkpoint.
    pub(in crate::broker::log) fn with_lists(mut self, places: Option<Vec<ListPlace>>) -> Self {
        self.lists.places = places.unwrap_or_default().into();
        self
    }

    /// The entry of a list that covers this entry.
    pub(in crate::broker::log) fn list_at(&self, index: EntryIndex) -> Option<EntryIndex> {
        let places = &self.lists.places;
        let place = places.get(places.partition_point(|place| place.last < index))?;
        (place.first <= index).then_some(place.at)
    }

    /// Adds the ids of a list from an entry on, as a replay of those entries would.
    pub(in crate::broker::log) fn load(&mut self, list: &IdList, from: EntryIndex) {
        let from = if is_planted("listed-ids-skipped") { list.last } else { from };
        // The clock starts at the first replayed id: those of the checkpoint count back from it.
        let newest = self.first().and(self.ids.iter().next_back());
        let mut clock = newest.map(|(_, it)| self.elapsed.saturating_sub(it.age(self.elapsed)));
        let hash = |one: &ListedId| IdHash(u128::from_le_bytes(one.id));
        for (position, (one, at, offset)) in list.places().enumerate() {
            if position.is_multiple_of(PREFETCHED_IDS) {
                self.prefetch(list.ids[position..].iter().take(PREFETCHED_IDS).map(hash));
            }
            if (from..=list.last).contains(&at) {
                let now = clock.map_or(self.elapsed, |clock| clock + u64::from(one.millis));
                let entry = DedupEntry {
                    offset: Offset(offset),
                    elapsed: *clock.insert(now) as u32,
                    slot_prefix: u16::from_le_bytes(one.slot_prefix),
                    partition: one.partition.unwrap_or(HERE),
                    at,
                };
                self.insert(hash(one), entry);
            }
        }
        self.elapsed = clock.map_or(self.elapsed, |clock| clock + u64::from(list.idle));
        self.time = list.time;
        self.lists.unlisted = (0, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{entry_delta, id, window_of};
    use super::*;

    /// Messages at uneven times, with changes of leader among them.
    fn log() -> Vec<StateDelta> {
        let message = |at: u64| (at % 5 < 3).then_some(at);
        (1..=20).map(|at| entry_delta(at, 100 * at * at, message(at))).collect()
    }

    fn content(window: &DedupWindow) -> Vec<(IdHash, EntryIndex, Offset, u64)> {
        window.ids.iter().map(|(id, it)| (id, it.at, it.offset, it.age(window.elapsed))).collect()
    }

    #[test]
    fn lists_give_the_window_that_a_replay_gives() {
        let log = log();
        for (size, replayed) in [(1, 0), (3, 0), (3, 2), (7, 1), (20, 9)] {
            let mut live = DedupWindow::default();
            let mut loaded = DedupWindow::default();
            for (number, part) in log.chunks(size).enumerate() {
                part.iter().for_each(|delta| live.apply(delta));
                let last = part[part.len() - 1].index;
                let list = live.list(last).expect("the window has ids");
                live.on_list(last.next(), &list);
                match number == replayed {
                    true => part.iter().for_each(|delta| loaded.apply(delta)),
                    false => loaded.load(&list, part[0].index),
                }
                assert_eq!((content(&loaded), loaded.time), (content(&live), live.time));
            }
        }
    }

    #[test]
    fn ids_before_the_start_of_the_window_are_not_loaded() {
        let list = window_of(&log(), 0).list(EntryIndex(20)).expect("the window has ids");
        let mut loaded = DedupWindow::default();
        loaded.load(&list, EntryIndex(6));
        assert_eq!(content(&loaded), content(&window_of(&log()[5..], 0)));
        assert!(!loaded.contains(id(5)));
    }

    #[test]
    fn list_of_a_leader_with_a_hole_is_not_used() {
        let mut complete = window_of(&log(), 0);
        let mut damaged = log();
        damaged.remove(5);
        for (log, used) in [(damaged, None), (log(), Some(EntryIndex(21)))] {
            let list = window_of(&log, 0).list(EntryIndex(20)).expect("the window has ids");
            complete.on_list(EntryIndex(21), &list);
            assert_eq!(complete.list_at(EntryIndex(1)), used);
        }
    }
}
