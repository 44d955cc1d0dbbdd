//! The leader's timer queue of committed messages that are not yet due.

use std::collections::BTreeSet;

use crate::ids::Offset;
use crate::time::WallTime;
use crate::zoo::is_planted;

/// Delayed messages, indexed by due time and by offset.
///
/// Invariant: both sets contain the same messages.
#[derive(Debug, Default)]
pub(crate) struct DelayQueue {
    by_time: BTreeSet<(WallTime, Offset)>,
    offsets: BTreeSet<Offset>,
}

impl DelayQueue {
    pub(crate) fn insert(&mut self, due: WallTime, offset: Offset) {
        if self.offsets.insert(offset) {
            self.by_time.insert((due, offset));
        }
    }

    /// The offsets of the delayed messages.
    pub(crate) fn offsets(&self) -> &BTreeSet<Offset> {
        &self.offsets
    }

    /// The earliest due time.
    pub(crate) fn next(&self) -> Option<WallTime> {
        self.by_time.first().map(|&(due, _)| due)
    }

    /// Removes and returns a message that is due.
    pub(crate) fn pop(&mut self, now: WallTime) -> Option<Offset> {
        let &(due, offset) = self.by_time.first()?;
        if due > now {
            return None;
        }
        self.by_time.pop_first();
        self.offsets.remove(&offset);
        Some(offset)
    }

    /// Removes the messages below `below`.
    pub(crate) fn trim(&mut self, below: Offset) {
        if self.offsets.first().is_some_and(|&first| first < below) {
            self.offsets = self.offsets.split_off(&below);
            let below =
                if is_planted("trim-drops-first-delay-timer") { below.next() } else { below };
            self.by_time.retain(|&(_, offset)| offset >= below);
        }
    }
}
