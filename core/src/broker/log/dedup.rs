//! The dedup window: which ids a partition still remembers, decided by its entries alone.

use super::delta::{Step, What};
use super::entry::Note;
use super::id_queue::IdQueue;
use crate::ids::{EntryIndex, IdHash, Offset};
use crate::time::WallTime;
use crate::zoo::{Bug, planted};

/// How many ids a window holds at most.
pub const WINDOW_IDS_MAX: usize = 1_000_000;
/// For how long an id is remembered, in milliseconds that leaders have counted.
pub const WINDOW_MILLIS_MAX: u64 = 120_000;
/// For how many ids a window keeps room that it does not need.
const ROOM_KEPT: usize = 256;

/// The ids of the newest messages, with the offsets that they got.
///
/// An id grows old while somebody leads, by the times of the entries. What passes between the last
/// entry of a reign and the first one of the next does not count: nobody could repeat a message
/// then, and where all have started anew, cluster time may have gone on from other clocks.
///
/// Invariant, checked by [`Window::check`]: neither bound above is exceeded.
#[derive(Clone, Debug, Default)]
pub(crate) struct Window {
    ids: IdQueue<Remembered, ROOM_KEPT>,
    /// The time of the newest entry.
    time: WallTime,
    /// How much leaders have counted since the window began, in milliseconds.
    counted: u64,
}

/// What is known of a message whose id is remembered.
#[derive(Clone, Copy, Debug)]
struct Remembered {
    offset: Offset,
    /// What leaders had counted when it came.
    counted: u64,
    at: EntryIndex,
}

impl Window {
    /// The window behind an entry of this time, while nothing is known of what was before.
    pub(crate) fn after(time: WallTime) -> Self {
        Self { time, ..Self::default() }
    }

    /// The offset of the message with this id, if the window remembers it.
    pub(crate) fn find(&self, id: IdHash) -> Option<Offset> {
        self.ids.find(id).map(|known| known.offset)
    }

    /// Counts a committed entry, forgets what is now too old, and remembers its message, if it is
    /// one.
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

    /// Remembers what a window does that begins where this one ends.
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

    /// The entry of the oldest id that is remembered: recovery must read from here.
    pub(crate) fn first(&self) -> Option<EntryIndex> {
        self.ids.front().map(|first| first.at)
    }

    /// Whether leaders have counted so much since it began that no older id is remembered.
    pub(crate) fn is_complete(&self) -> bool {
        self.counted > WINDOW_MILLIS_MAX
    }

    /// How many ids are remembered.
    pub(crate) fn len(&self) -> usize {
        self.ids.len()
    }

    /// Checks the invariant, and that some of the ids are found.
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.ids.len() > WINDOW_IDS_MAX {
            return Err(format!("{} ids, the bound is {WINDOW_IDS_MAX}", self.ids.len()));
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

    /// What an entry of a time does: a message of this id, or the first entry of a reign.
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
        // Hours pass until somebody leads again.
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
            assert_eq!(window.len(), whole.len(), "parted at {parted}");
            assert_eq!((window.first(), window.time), (whole.first(), whole.time));
            assert_eq!(window.counted, whole.counted, "parted at {parted}");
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
