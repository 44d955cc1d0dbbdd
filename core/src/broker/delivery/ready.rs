//! The queue of messages that are delivered out of log order: retries, and delayed messages that
//! have become due.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::ids::{Offset, Priority};

/// Messages that can be delivered now, ordered by descending priority and then by offset.
///
/// Invariant: `order` and `by_offset` contain the same messages.
#[derive(Debug, Default)]
pub(crate) struct Ready {
    order: BTreeSet<(Reverse<Priority>, Offset)>,
    /// The priority and next attempt number of each message.
    held: BTreeMap<Offset, (Priority, u32)>,
}

impl Ready {
    pub(crate) fn len(&self) -> usize {
        self.held.len()
    }

    pub(crate) fn insert(&mut self, offset: Offset, priority: Priority, attempt: u32) {
        self.remove(offset);
        self.held.insert(offset, (priority, attempt));
        self.order.insert((Reverse(priority), offset));
    }

    /// Removes a message. Returns its priority and next attempt number.
    pub(crate) fn remove(&mut self, offset: Offset) -> Option<(Priority, u32)> {
        let (priority, attempt) = self.held.remove(&offset)?;
        self.order.remove(&(Reverse(priority), offset));
        Some((priority, attempt))
    }

    pub(crate) fn contains(&self, offset: Offset) -> bool {
        self.held.contains_key(&offset)
    }

    /// The first message with a priority above normal.
    pub(crate) fn first_urgent(&self) -> Option<(Reverse<Priority>, Offset)> {
        let normal = (Reverse(Priority::NORMAL), Offset(0));
        self.order.range(..normal).next().copied()
    }

    /// The first message with normal priority.
    pub(crate) fn first_normal(&self) -> Option<(Reverse<Priority>, Offset)> {
        let of = |offset| (Reverse(Priority::NORMAL), offset);
        self.order.range(of(Offset(0))..=of(Offset(u64::MAX))).next().copied()
    }

    /// The first message with a priority below normal.
    pub(crate) fn first_idle(&self) -> Option<(Reverse<Priority>, Offset)> {
        let normal = (Reverse(Priority::NORMAL), Offset(u64::MAX));
        self.order.range((Bound::Excluded(normal), Bound::Unbounded)).next().copied()
    }

    /// The message with the lowest offset.
    pub(crate) fn oldest(&self) -> Option<(Reverse<Priority>, Offset)> {
        self.held.first_key_value().map(|(&offset, &(priority, _))| (Reverse(priority), offset))
    }

    pub(crate) fn offsets(&self) -> impl Iterator<Item = Offset> {
        self.held.keys().copied()
    }

    /// Removes the messages below `below`.
    pub(crate) fn trim(&mut self, below: Offset) {
        let gone: Vec<Offset> = self.held.range(..below).map(|(&offset, _)| offset).collect();
        gone.into_iter().for_each(|offset| {
            self.remove(offset);
        });
    }
}
