//! The dedup window: the message ids that a partition remembers, derived from its entries alone.

use super::control::ControlRecord;
use super::delta::{DeltaKind, StateDelta};
use super::id_queue::IdQueue;
use crate::ids::{EntryIndex, IdHash, Offset};
use crate::time::WallTime;
use crate::zoo::{Bug, planted};

/// Maximum number of ids in the dedup window.
pub const WINDOW_IDS_MAX: usize = 1_000_000;
/// Time for which an id is remembered, in milliseconds during which the partition had a leader.
pub const WINDOW_MILLIS_MAX: u64 = 120_000;
/// Capacity that the window keeps when it shrinks.
const CAPACITY_MIN: usize = 256;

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
    /// Milliseconds during which the partition has had a leader since the window was created.
    elapsed: u64,
}

/// A message in the dedup window.
#[derive(Clone, Copy, Debug)]
struct DedupEntry {
    offset: Offset,
    /// The window's `elapsed` when the message was added.
    elapsed: u64,
    at: EntryIndex,
}

impl DedupWindow {
    /// Creates an empty window that starts after an entry with this time.
    pub(crate) fn after(time: WallTime) -> Self {
        Self { time, ..Self::default() }
    }

    /// The offset of the message with this id, if it is in the window.
    pub(crate) fn find(&self, id: IdHash) -> Option<Offset> {
        self.ids.find(id).map(|known| known.offset)
    }

    /// Applies a committed entry: advances the time, expires old ids, and adds a message's id.
    pub(super) fn apply(&mut self, delta: &StateDelta) {
        let starts_epoch = matches!(delta.kind, DeltaKind::Control(ControlRecord::Start { .. }));
        if !starts_epoch || planted(Bug::IdsAgeWhileNobodyLeads) {
            self.elapsed += delta.time.0.saturating_sub(self.time.0);
        }
        self.time = delta.time;
        self.expire();
        if let DeltaKind::Message(Some(id), ..) = &delta.kind {
            self.insert(*id, delta.offset, delta.index);
        }
    }

    /// Appends a window that starts where this one ends.
    pub(super) fn extend(&mut self, newer: Self) {
        let before = self.elapsed;
        for (id, DedupEntry { offset, elapsed, at }) in newer.ids {
            self.elapsed = before + elapsed;
            self.expire();
            self.insert(id, offset, at);
        }
        (self.time, self.elapsed) = (newer.time, before + newer.elapsed);
        self.expire();
    }

    fn insert(&mut self, id: IdHash, offset: Offset, at: EntryIndex) {
        let elapsed = self.elapsed;
        if let Some(known) = self.ids.push(id, DedupEntry { offset, elapsed, at }) {
            known.offset = offset;
        }
        if self.ids.len() > WINDOW_IDS_MAX {
            self.ids.pop();
        }
    }

    fn expire(&mut self) {
        let elapsed = self.elapsed;
        let is_old = |first: &DedupEntry| first.elapsed + WINDOW_MILLIS_MAX < elapsed;
        while self.ids.front().is_some_and(is_old) {
            self.ids.pop();
        }
    }

    /// The entry of the oldest id in the window. Recovery must read from here.
    pub(crate) fn first(&self) -> Option<EntryIndex> {
        self.ids.front().map(|first| first.at)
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
mod tests {
    use super::*;
    use crate::broker::log::entry::Timing;
    use crate::ids::{Boot, DiskId, Epoch};

    fn id(number: u64) -> IdHash {
        IdHash::of(&number.to_le_bytes())
    }

    /// The delta of a message with this id, or of a `Start` entry for `None`.
    fn entry_delta(index: u64, time: u64, message: Option<u64>) -> StateDelta {
        let kind = match message {
            Some(number) => DeltaKind::Message(Some(id(number)), Timing::default(), None),
            None => DeltaKind::Control(ControlRecord::Start { leader: DiskId(1), boot: Boot(1) }),
        };
        let (index, offset, time) = (EntryIndex(index), Offset(index), WallTime(time));
        StateDelta {
            index,
            epoch: Epoch(1),
            offset,
            time,
            checksum: 0,
            bytes: 1,
            kind,
            batch: None,
        }
    }

    fn window_of(deltas: &[StateDelta], after: u64) -> DedupWindow {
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
    fn full_window_evicts_the_oldest_id() {
        let mut window = DedupWindow::default();
        for number in 0..=WINDOW_IDS_MAX as u64 {
            window.insert(id(number), Offset(number), EntryIndex(number + 1));
        }
        assert_eq!(window.len(), WINDOW_IDS_MAX);
        assert_eq!(window.find(id(0)), None);
        assert_eq!(window.find(id(1)), Some(Offset(1)));
    }
}
