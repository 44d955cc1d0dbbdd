//! The dedup window: the message ids that a partition remembers, derived from its entries alone.

use super::delta::{Step, What};
use super::entry::Note;
use super::id_queue::IdQueue;
use crate::ids::{EntryIndex, IdHash, Offset};
use crate::time::WallTime;
use crate::zoo::{Bug, planted};

/// Maximum number of ids in the dedup window.
pub const WINDOW_IDS_MAX: usize = 1_000_000;
/// Time for which an id is remembered, in milliseconds during which the partition had a leader.
pub const WINDOW_MILLIS_MAX: u64 = 120_000;
/// Capacity that the window keeps when it shrinks.
const ROOM_KEPT: usize = 256;

/// The ids and offsets of the newest messages.
///
/// Ids age by entry times, and only within a leader epoch. The time between the last entry of one
/// epoch and the first of the next does not count: no client could retry then, and after a full
/// restart cluster time may follow different clocks.
///
/// Invariant, checked by [`DedupWindow::check`]: neither limit above is exceeded.
#[derive(Clone, Debug, Default)]
pub(crate) struct Window {
    ids: IdQueue<Remembered, ROOM_KEPT>,
    /// The time of the newest entry.
    time: WallTime,
    /// Milliseconds of leadership since the window was created.
    counted: u64,
}

/// A message in the dedup window.
#[derive(Clone, Copy, Debug)]
struct Remembered {
    offset: Offset,
    /// The window's `elapsed` when the message was added.
    counted: u64,
    at: EntryIndex,
}

impl Window {
    /// Creates an empty window that starts after an entry with this time.
    pub(crate) fn after(time: WallTime) -> Self {
        Self { time, ..Self::default() }
    }

    /// The offset of the message with this id, if it is in the window.
    pub(crate) fn find(&self, id: IdHash) -> Option<Offset> {
        self.ids.find(id).map(|known| known.offset)
    }

    /// Applies a committed entry: advances the time, expires old ids, and adds a message's id.
    pub(super) fn remember(&mut self, step: &Step) {
        let begins = matches!(step.what, What::Note(Note::Start { .. }));
        if !begins || planted(Bug::IdsAgeWhileNobodyLeads) {
            self.counted += step.time.0.saturating_sub(self.time.0);
        }
        self.time = step.time;
        self.forget();
        if let What::Message(id, ..) = &step.what {
            self.insert(*id, step.offset, step.index);
        }
    }

    /// Appends a window that starts where this one ends.
    pub(super) fn extend(&mut self, newer: Self) {
        let before = self.counted;
        for (id, Remembered { offset, counted, at }) in newer.ids {
            self.counted = before + counted;
            self.forget();
            self.insert(id, offset, at);
        }
        (self.time, self.counted) = (newer.time, before + newer.counted);
        self.forget();
    }

    fn insert(&mut self, id: IdHash, offset: Offset, at: EntryIndex) {
        let counted = self.counted;
        if let Some(known) = self.ids.push(id, Remembered { offset, counted, at }) {
            known.offset = offset;
        }
        if self.ids.len() > WINDOW_IDS_MAX {
            self.ids.pop();
        }
    }

    fn forget(&mut self) {
        let counted = self.counted;
        let is_old = |first: &Remembered| first.counted + WINDOW_MILLIS_MAX < counted;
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
        self.counted > WINDOW_MILLIS_MAX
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
    fn step(index: u64, time: u64, message: Option<u64>) -> Step {
        let what = match message {
            Some(number) => What::Message(id(number), Timing::default(), None),
            None => What::Note(Note::Start { leader: DiskId(1), boot: Boot(1) }),
        };
        let (index, offset, time) = (EntryIndex(index), Offset(index), WallTime(time));
        Step { index, epoch: Epoch(1), offset, time, checksum: 0, bytes: 1, what }
    }

    fn remembered(steps: &[Step], after: u64) -> Window {
        let mut window = Window::after(WallTime(after));
        steps.iter().for_each(|step| window.remember(step));
        window
    }

    #[test]
    fn an_id_is_known_for_two_minutes_in_which_somebody_led() {
        let mut window = remembered(&[step(2, 1_000, Some(1))], 0);
        window.remember(&step(3, 1_000 + WINDOW_MILLIS_MAX, Some(2)));
        assert_eq!(window.find(id(1)), Some(Offset(2)));
        // Hours pass without a leader.
        window.remember(&step(4, 1_000 + 99 * WINDOW_MILLIS_MAX, None));
        assert_eq!(window.find(id(1)), Some(Offset(2)));
        window.remember(&step(5, 1_001 + 99 * WINDOW_MILLIS_MAX, Some(3)));
        assert_eq!(window.find(id(1)), None);
        assert_eq!(window.first(), Some(EntryIndex(3)));
        assert_eq!(window.check(), Ok(()));
    }

    #[test]
    fn two_windows_that_meet_are_the_one_that_saw_it_all() {
        let came = [
            (1_000, Some(1)),
            (2_000, Some(2)),
            (90_000, None),
            (1_001 + 88_000 + WINDOW_MILLIS_MAX, Some(1)),
            (210_000, Some(3)),
        ];
        let steps: Vec<Step> =
            (1..).zip(came).map(|(index, (time, message))| step(index, time, message)).collect();
        let whole = remembered(&steps, 0);
        for parted in 0..=came.len() {
            let (older, newer) = steps.split_at(parted);
            let mut window = remembered(older, 0);
            window.extend(remembered(newer, older.last().map_or(0, |last| last.time.0)));
            assert_eq!(window.len(), whole.len(), "split at {parted}");
            assert_eq!((window.first(), window.time), (whole.first(), whole.time));
            assert_eq!(window.counted, whole.counted, "split at {parted}");
            assert!((1..=3).all(|one| window.find(id(one)) == whole.find(id(one))));
            assert_eq!(window.check(), Ok(()));
        }
    }

    #[test]
    fn the_oldest_id_makes_room() {
        let mut window = Window::default();
        for number in 0..=WINDOW_IDS_MAX as u64 {
            window.insert(id(number), Offset(number), EntryIndex(number + 1));
        }
        assert_eq!(window.len(), WINDOW_IDS_MAX);
        assert_eq!(window.find(id(0)), None);
        assert_eq!(window.find(id(1)), Some(Offset(1)));
    }
}
