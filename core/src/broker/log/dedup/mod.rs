//! The dedup window: the ids that publishers have chosen, as a partition remembers them. It is
//! derived from the partition's entries alone. Generated ids are in the [lanes](super::lanes).
//!
//! Recovery rebuilds the window from the log, and ids age by the times of entries instead of the
//! local clock. A retry therefore gets the same answer after a restart (rule D3).
//!
//! Because recovery needs them, removed entries stay on disk while their ids are in the window. To
//! free that space sooner, a replica can move those ids into its checkpoint.

mod lists;

use std::ops::RangeInclusive;

use lists::Lists;
use serde::{Deserialize, Serialize};

use super::control::ControlRecord;
use super::delta::{DeltaKind, Identified, StateDelta, slot_prefix};
use super::id_list::DedupRecord;
use super::id_queue::IdQueue;
use super::ranges::{MovedId, Original, RangeRecord};
use crate::ids::{EntryIndex, IdHash, Offset};
use crate::time::WallTime;
use crate::zoo::is_planted;

/// Maximum number of ids in the dedup window.
pub const WINDOW_IDS_MAX: usize = 1_000_000;
/// Time for which an id is remembered, in milliseconds during which the partition had a leader.
pub const WINDOW_MILLIS_MAX: u64 = 120_000;
/// Capacity that the window keeps when it shrinks.
const CAPACITY_MIN: usize = 256;
/// The `partition` of a message that is stored in this partition.
const HERE: u16 = u16::MAX;

/// The ids and offsets of the newest messages, used to detect duplicate publishes.
///
/// Ids age by entry times, and only within a leader epoch. The time between the last entry of one
/// epoch and the first of the next does not count: no client could retry then, and after a full
/// restart cluster time may follow different clocks.
///
/// Invariant, checked by [`DedupWindow::check`]: the window stays within `WINDOW_IDS_MAX` and
/// `WINDOW_MILLIS_MAX`.
#[derive(Clone, Debug, Default)]
pub(crate) struct DedupWindow {
    ids: IdQueue<DedupEntry, CAPACITY_MIN>,
    /// The time of the newest entry.
    time: WallTime,
    /// Milliseconds during which the partition has had a leader since the window was created. A gap
    /// between entries counts only until it expires every id, so ages stay small.
    elapsed: u64,
    /// Checkpoints hold the ids of the entries below this one, which need not stay on disk.
    saved_below: EntryIndex,
    /// The number and the total size of the applied entries.
    applied: (u64, u64),
    /// The ids of the entries below this one were evicted to save memory (rule D8).
    evicted_below: EntryIndex,
    lists: Lists,
}

/// The oldest ids of a window, or of the lanes.
pub(crate) struct Eviction {
    pub(crate) ids: usize,
    /// The age of the newest of them, in milliseconds.
    pub(crate) age: u64,
}

/// The ids that a checkpoint holds (rule D3).
#[derive(Serialize, Deserialize)]
pub(super) struct SavedIds {
    /// The first entry to replay. The `elapsed` of the ids counts back from it.
    below: EntryIndex,
    ids: Vec<(IdHash, DedupEntry)>,
}

/// A message in the dedup window.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct DedupEntry {
    offset: Offset,
    /// The low bits of the window's `elapsed` when the message was added.
    elapsed: u32,
    slot_prefix: u16,
    /// The number of the partition that stores an inherited message, or [`HERE`].
    partition: u16,
    at: EntryIndex,
}

impl DedupEntry {
    /// The age in milliseconds when the window's `elapsed` is `now`.
    fn age(&self, now: u64) -> u64 {
        (now as u32).wrapping_sub(self.elapsed).into()
    }
}

impl DedupWindow {
    /// Creates an empty window that starts after an entry with this time.
    pub(crate) fn after(time: WallTime) -> Self {
        Self { time, ..Self::default() }
    }

    /// The offset of the message with this id, if it is in the window and stored here.
    pub(crate) fn find(&self, id: IdHash) -> Option<Offset> {
        self.ids.find(id).filter(|known| known.partition == HERE).map(|known| known.offset)
    }

    /// Prepares the lookup or insertion of these ids.
    pub(crate) fn prefetch(&self, ids: impl Iterator<Item = IdHash> + Clone) {
        self.ids.prefetch(ids);
    }

    /// The message with this id, if the id moved here with a key range.
    pub(crate) fn find_inherited(&self, id: IdHash) -> Option<Original> {
        let known = self.ids.find(id).filter(|known| known.partition != HERE)?;
        Some(Original { partition: known.partition, offset: known.offset })
    }

    /// Whether the id is in the window, inherited or not.
    pub(crate) fn contains(&self, id: IdHash) -> bool {
        self.ids.find(id).is_some()
    }

    /// The ids in a range of slots, newest first, and possibly some from just outside it. `number`
    /// is this partition's.
    pub(crate) fn newest_in(
        &self,
        slots: RangeInclusive<u64>,
        number: u16,
    ) -> impl Iterator<Item = MovedId> {
        let prefixes = slot_prefix(*slots.start())..=slot_prefix(*slots.end());
        let all = self.ids.iter().rev();
        all.filter(move |(_, one)| prefixes.contains(&one.slot_prefix)).map(move |(id, one)| {
            let partition = if one.partition == HERE { number } else { one.partition };
            let original = Original { partition, offset: one.offset };
            MovedId { id, slot_prefix: one.slot_prefix, original }
        })
    }

    /// Applies a committed entry: advances the time, expires old ids, and adds a message's id.
    pub(super) fn apply(&mut self, delta: &StateDelta) {
        if delta.index < self.saved_below {
            return;
        }
        self.applied = (self.applied.0 + 1, self.applied.1 + u64::from(delta.bytes));
        if !delta.is_start() || is_planted("ids-age-while-nobody-leads") {
            self.elapsed += delta.time.0.saturating_sub(self.time.0).min(WINDOW_MILLIS_MAX + 1);
        }
        self.time = delta.time;
        if let DeltaKind::Control(ControlRecord::Dedup(record)) = &delta.kind {
            match &**record {
                DedupRecord::Listed(list) => self.on_list(delta.index, list),
                DedupRecord::Evicted { below } => {
                    self.evicted_below = self.evicted_below.max(*below);
                    self.expire();
                    self.ids.release_spare();
                }
                DedupRecord::LanesEvicted { .. } => {}
            }
        }
        self.expire();
        let elapsed = self.elapsed as u32;
        let at = delta.index;
        if delta.pack.is_some() {
            self.prefetch(delta.chosen().map(|message| message.id));
        }
        for Identified { id, offset, slot_prefix, .. } in delta.chosen() {
            self.insert(id, DedupEntry { offset, elapsed, slot_prefix, partition: HERE, at });
        }
        if let DeltaKind::Control(ControlRecord::Range(record)) = &delta.kind
            && let RangeRecord::Inherited(inheritance) = &**record
        {
            for &MovedId { id, slot_prefix, original } in &inheritance.ids {
                let offset = original.offset;
                let partition = original.partition.min(HERE - 1);
                self.insert(id, DedupEntry { offset, elapsed, slot_prefix, partition, at });
            }
        }
        self.count_unlisted(delta);
    }

    /// Appends a window that starts where this one ends.
    pub(super) fn extend(&mut self, newer: Self) {
        let before = self.elapsed;
        self.evicted_below = self.evicted_below.max(newer.evicted_below);
        self.lists.extend(newer.lists);
        if newer.elapsed > 2 * WINDOW_MILLIS_MAX {
            // Every older id expired before the first of the newer ones, and its age may not fit.
            self.ids = IdQueue::default();
        }
        for (id, entry) in newer.ids {
            self.elapsed = before + newer.elapsed - entry.age(newer.elapsed);
            self.expire();
            self.insert(id, DedupEntry { elapsed: self.elapsed as u32, ..entry });
        }
        self.time = newer.time;
        self.elapsed = before + newer.elapsed;
        self.expire();
    }

    fn insert(&mut self, id: IdHash, entry: DedupEntry) {
        match self.ids.push(id, entry) {
            None => {}
            Some(known) if known.partition == HERE && entry.partition == HERE => {
                known.offset = entry.offset;
            }
            // Recovery may replay the new entry without the old one, and must get the same window.
            // So both stay, the old one under an id that no message has.
            Some(known) => {
                let at = u128::from(known.at.0);
                let mut unused = id;
                // Another partition may have made up the same id, and passed it on with its keys.
                while self.contains(unused) {
                    unused = IdHash::of(&[unused.0, at].map(u128::to_le_bytes).concat());
                }
                self.ids.rename(id, unused);
                self.ids.push(id, entry);
            }
        }
        if self.ids.len() > WINDOW_IDS_MAX {
            self.ids.pop();
        }
    }

    fn expire(&mut self) {
        let Self { elapsed, evicted_below, .. } = *self;
        let is_old =
            |first: &DedupEntry| first.age(elapsed) > WINDOW_MILLIS_MAX || first.at < evicted_below;
        while self.ids.front().is_some_and(is_old) {
            self.ids.pop();
        }
    }

    /// Plans to shorten the window to about `kept` ids, but spares those younger than `age_min`.
    /// `idle` is the time since the newest entry; both are in milliseconds. Also returns the first
    /// entry whose ids stay.
    pub(crate) fn eviction(
        &self,
        kept: usize,
        age_min: u64,
        idle: u64,
    ) -> Option<(EntryIndex, Eviction)> {
        let now = self.elapsed + idle.min(WINDOW_MILLIS_MAX);
        let old = self.ids.count_before(|entry| entry.age(now) >= age_min);
        let last = self.ids.get(old.min(self.ids.len().saturating_sub(kept)).checked_sub(1)?)?;
        let ids = self.ids.count_before(|entry| entry.at <= last.at);
        Some((last.at.next(), Eviction { ids, age: last.age(now) }))
    }

    /// The entry of the oldest id that checkpoints do not hold. Recovery must read from here.
    pub(crate) fn first(&self) -> Option<EntryIndex> {
        self.first_unsaved().map(|first| first.at)
    }

    fn first_unsaved(&self) -> Option<&DedupEntry> {
        let front = self.ids.front().filter(|first| first.at >= self.saved_below);
        front.or_else(|| self.ids.get(self.saved_len()))
    }

    /// The number of ids that checkpoints hold.
    pub(super) fn saved_len(&self) -> usize {
        self.ids.count_before(|entry| entry.at < self.saved_below)
    }

    /// The approximate size of the entries below `index` that stay on disk for their ids.
    pub(super) fn pinned_bytes(&self, index: EntryIndex) -> u64 {
        let entries = self.first().map_or(0, |first| index.0.saturating_sub(first.0));
        entries * (self.applied.1 / self.applied.0.max(1))
    }

    /// Lets checkpoints hold the ids of the entries below `index`.
    pub(super) fn save_below(&mut self, index: EntryIndex) {
        self.saved_below = self.saved_below.max(index);
    }

    /// The ids for a checkpoint before entry `next`, if it has to hold any.
    pub(super) fn saved(&self, next: EntryIndex) -> Option<SavedIds> {
        let first = self.first_unsaved();
        let (below, now) = first.map_or((next, self.elapsed as u32), |it| (it.at, it.elapsed));
        let saved = self.ids.iter().take_while(|(_, entry)| entry.at < below);
        let rebase = |(id, entry): (IdHash, &DedupEntry)| {
            (id, DedupEntry { elapsed: entry.elapsed.wrapping_sub(now), ..*entry })
        };
        let ids: Vec<_> = saved.map(rebase).collect();
        (!ids.is_empty()).then_some(SavedIds { below, ids })
    }

    /// Starts the window of a checkpoint whose last entry has this time.
    pub(super) fn restore(saved: Option<SavedIds>, time: WallTime) -> Self {
        let mut window = Self::after(time);
        if let Some(SavedIds { below, ids }) = saved {
            window.saved_below = below;
            ids.into_iter().for_each(|(id, entry)| window.insert(id, entry));
        }
        window
    }

    /// Whether the window has run long enough for all ids from before its start to have expired.
    pub(crate) fn is_complete(&self) -> bool {
        self.elapsed > WINDOW_MILLIS_MAX
    }

    /// The number of ids in the window.
    pub(crate) fn len(&self) -> usize {
        self.ids.len()
    }

    /// Checks the size limit, and that a sample of the ids can be found.
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.ids.len() > WINDOW_IDS_MAX {
            return Err(format!("{} ids exceed the limit of {WINDOW_IDS_MAX}", self.ids.len()));
        }
        self.ids.check()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::broker::log::entry::Timing;
    use crate::broker::log::ranges::Inheritance;
    use crate::ids::{Boot, DiskId, Epoch};

    pub(super) fn id(number: u64) -> IdHash {
        IdHash::of(&number.to_le_bytes())
    }

    /// The delta of a message with this id, or of a `Start` entry for `None`.
    pub(in crate::broker::log) fn entry_delta(
        index: u64,
        time: u64,
        message: Option<u64>,
    ) -> StateDelta {
        let kind = match message {
            Some(number) => DeltaKind::Message(Some(id(number)), Timing::default(), None),
            None => DeltaKind::Control(ControlRecord::Start { leader: DiskId(1), boot: Boot(1) }),
        };
        let offset = Offset(index);
        let index = EntryIndex(index);
        let time = WallTime(time);
        StateDelta {
            index,
            epoch: Epoch(1),
            offset,
            time,
            checksum: 0,
            bytes: 1,
            kind,
            batch: None,
            pack: None,
            recipient: None,
            slot_prefix: 0,
            created: time,
        }
    }

    pub(super) fn window_of(deltas: &[StateDelta], after: u64) -> DedupWindow {
        let mut window = DedupWindow::after(WallTime(after));
        deltas.iter().for_each(|delta| window.apply(delta));
        window
    }

    #[test]
    fn id_is_remembered_for_two_minutes_of_leadership() {
        let mut window = window_of(&[entry_delta(2, 1_000, Some(1))], 0);
        window.apply(&entry_delta(3, 1_000 + WINDOW_MILLIS_MAX, Some(2)));
        assert_eq!(window.find(id(1)), Some(Offset(2)));
        // Hours pass without a leader.
        window.apply(&entry_delta(4, 1_000 + 99 * WINDOW_MILLIS_MAX, None));
        assert_eq!(window.find(id(1)), Some(Offset(2)));
        window.apply(&entry_delta(5, 1_001 + 99 * WINDOW_MILLIS_MAX, Some(3)));
        assert_eq!(window.find(id(1)), None);
        assert_eq!(window.first(), Some(EntryIndex(3)));
        assert_eq!(window.check(), Ok(()));
    }

    #[test]
    fn joined_windows_equal_one_built_from_all_entries() {
        let entries = [
            (1_000, Some(1)),
            (2_000, Some(2)),
            (90_000, None),
            (1_001 + 88_000 + WINDOW_MILLIS_MAX, Some(1)),
            (210_000, Some(3)),
        ];
        let deltas: Vec<StateDelta> = (1..)
            .zip(entries)
            .map(|(index, (time, message))| entry_delta(index, time, message))
            .collect();
        let whole = window_of(&deltas, 0);
        for split in 0..=entries.len() {
            let (older, newer) = deltas.split_at(split);
            let mut window = window_of(older, 0);
            window.extend(window_of(newer, older.last().map_or(0, |last| last.time.0)));
            assert_eq!(window.len(), whole.len(), "split at {split}");
            assert_eq!((window.first(), window.time), (whole.first(), whole.time));
            assert_eq!(window.elapsed, whole.elapsed, "split at {split}");
            assert!((1..=3).all(|one| window.find(id(one)) == whole.find(id(one))));
            assert_eq!(window.check(), Ok(()));
        }
    }

    #[test]
    fn window_with_inherited_ids_is_rebuilt_from_its_first_entry() {
        let original = Original { partition: 3, offset: Offset(7) };
        let ids = (1..30).map(|one| MovedId { id: id(one), slot_prefix: 9, original }).collect();
        let record = RangeRecord::Inherited(Inheritance { ids, producers: Vec::new() });
        let kind = DeltaKind::Control(ControlRecord::Range(record.into()));
        let deltas = [
            entry_delta(1, 1_000, Some(1)),
            StateDelta { kind, ..entry_delta(2, 2_000, None) },
            entry_delta(3, 3_000, Some(2)),
            entry_delta(4, 1_001 + WINDOW_MILLIS_MAX, Some(40)),
        ];
        let whole = window_of(&deltas, 0);
        assert_eq!(whole.first(), Some(EntryIndex(2)));
        let mut joined = window_of(&deltas[..2], 0);
        joined.extend(window_of(&deltas[2..], 2_000));
        for window in [whole, joined, window_of(&deltas[1..], 0)] {
            assert_eq!((window.len(), window.check()), (31, Ok(())));
            assert_eq!((window.find(id(1)), window.find_inherited(id(1))), (None, Some(original)));
            assert_eq!((window.find(id(2)), window.find_inherited(id(2))), (Some(Offset(3)), None));
        }
        assert_eq!(size_of::<DedupEntry>(), 24, "inherited ids cost no extra memory");
    }

    #[test]
    fn window_takes_the_ids_that_another_has_made_up_for_the_same_repeat() {
        let inherited = |index, ids| {
            let record = RangeRecord::Inherited(Inheritance { ids, producers: Vec::new() });
            let kind = DeltaKind::Control(ControlRecord::Range(record.into()));
            StateDelta { kind, ..entry_delta(index, 0, None) }
        };
        let original = Original { partition: 3, offset: Offset(7) };
        let moved = vec![MovedId { id: id(1), slot_prefix: 0, original }];
        let donor = window_of(&[inherited(1, moved.clone()), inherited(2, moved.clone())], 0);
        let mut passed_on: Vec<_> = donor.newest_in(0..=u64::MAX, 0).collect();
        passed_on.reverse();
        let receiver = window_of(&[inherited(1, moved), inherited(2, passed_on)], 0);
        assert_eq!((receiver.len(), receiver.check()), (3, Ok(())));
        assert_eq!(receiver.find_inherited(id(1)), Some(original));
    }

    #[test]
    fn eviction_during_a_backfill_applies_to_the_older_ids() {
        let mut older = window_of(&[1, 2, 3].map(|at| entry_delta(at, 0, Some(at))), 0);
        let record = DedupRecord::Evicted { below: EntryIndex(3) };
        let kind = DeltaKind::Control(ControlRecord::Dedup(record.into()));
        older.extend(window_of(&[StateDelta { kind, ..entry_delta(4, 0, None) }], 0));
        assert_eq!((older.len(), older.first()), (1, Some(EntryIndex(3))));
    }

    #[test]
    fn full_window_evicts_the_oldest_id() {
        let mut window = DedupWindow::default();
        for number in 0..=WINDOW_IDS_MAX as u64 {
            window.apply(&entry_delta(number, 0, Some(number)));
        }
        assert_eq!(window.len(), WINDOW_IDS_MAX);
        assert_eq!(window.find(id(0)), None);
        assert_eq!(window.find(id(1)), Some(Offset(1)));
    }
}
