//! The leader's index of messages whose priority is not normal, shared by all subscriptions.

use std::collections::BTreeSet;

use crate::broker::log::RangeSet;
use crate::ids::{Offset, Priority};

/// The number of distinct priorities.
pub(super) const PRIORITIES: usize = 10;

/// The committed messages of each priority except normal, from `horizon` on.
///
/// Invariant: `ranges` is the union of the sets in `by_priority`.
#[derive(Debug, Default)]
pub(super) struct PriorityIndex {
    by_priority: [BTreeSet<Offset>; PRIORITIES],
    ranges: RangeSet,
    horizon: Offset,
}

impl PriorityIndex {
    pub(super) fn is_empty(&self) -> bool {
        self.ranges.len() == 0
    }

    /// Messages below this offset are not indexed, and count as normal.
    pub(super) fn horizon(&self) -> Offset {
        self.horizon
    }

    pub(super) fn insert(&mut self, offset: Offset, priority: Priority) {
        if priority != Priority::NORMAL && offset >= self.horizon {
            self.by_priority[usize::from(priority.number())].insert(offset);
            self.ranges.insert(offset, offset.next());
        }
    }

    pub(super) fn priority_of(&self, offset: Offset) -> Priority {
        let found = (0..).zip(&self.by_priority).find(|(_, set)| set.contains(&offset));
        found.and_then(|(number, _)| Priority::new(number)).unwrap_or_default()
    }

    /// The first message of a priority at or after `from`.
    pub(super) fn first(&self, priority: Priority, from: Offset) -> Option<Offset> {
        self.by_priority[usize::from(priority.number())].range(from..).next().copied()
    }

    /// The end of the range of indexed messages that contains `offset`, if it is indexed.
    pub(super) fn range_end(&self, offset: Offset) -> Option<Offset> {
        self.ranges.at(offset).map(|(_, end)| end)
    }

    /// Removes the messages below `below`.
    pub(super) fn trim(&mut self, below: Offset) {
        if self.ranges.iter().next().is_none_or(|(first, _)| first >= below) {
            return;
        }
        while let Some(end) = self.ranges.pop_first_at(Offset(below.0 - 1)) {
            self.horizon = end.min(below);
            self.ranges.insert(below, end);
        }
        for set in &mut self.by_priority {
            while set.first().is_some_and(|first| *first < below) {
                set.pop_first();
            }
        }
    }
}
