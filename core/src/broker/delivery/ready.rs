//! The queue of messages that are delivered out of log order: retries, and delayed messages that
//! have become due.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::ids::{Offset, Priority};

/// Messages that can be delivered now, ordered by descending priority and then by offset.
///
/// Invariant: `order` and `by_offset` contain the same messages.
#[derive(Debug, Default)]
pub(crate) struct ReadyQueue {
    order: BTreeSet<(Reverse<Priority>, Offset)>,
    /// The priority and next attempt number of each message.
    by_offset: BTreeMap<Offset, (Priority, u32)>,
}

impl ReadyQueue {
    pub(crate) fn len(&self) -> usize {
        self.by_offset.len()
    }

    pub(crate) fn insert(&mut self, offset: Offset, priority: Priority, attempt: u32) {
        self.remove(offset);
        self.by_offset.insert(offset, (priority, attempt));
        self.order.insert((Reverse(priority), offset));
    }

    /// Removes a message. Returns its priority and next attempt number.
    pub(crate) fn remove(&mut self, offset: Offset) -> Option<(Priority, u32)> {
        let (priority, attempt) = self.by_offset.remove(&offset)?;
        self.order.remove(&(Reverse(priority), offset));
        Some((priority, attempt))
    }

    pub(crate) fn contains(&self, offset: Offset) -> bool {
        self.by_offset.contains_key(&offset)
    }

    /// The first message below `limit`, of the highest of the priorities in `numbers` that has one.
    pub(crate) fn first(
        &self,
        numbers: Range<u8>,
        limit: Offset,
    ) -> Option<(Reverse<Priority>, Offset)> {
        if self.order.is_empty() {
            return None;
        }
        let mut priorities = numbers.rev().filter_map(Priority::new).map(Reverse);
        priorities.find_map(|at| self.order.range((at, Offset(0))..(at, limit)).next().copied())
    }

    /// The message with the lowest offset.
    pub(crate) fn oldest(&self) -> Option<(Reverse<Priority>, Offset)> {
        self.by_offset
            .first_key_value()
            .map(|(&offset, &(priority, _))| (Reverse(priority), offset))
    }

    pub(crate) fn offsets(&self) -> impl Iterator<Item = Offset> {
        self.by_offset.keys().copied()
    }

    /// Removes the messages below `below`.
    pub(crate) fn trim(&mut self, below: Offset) {
        let removed: Vec<Offset> =
            self.by_offset.range(..below).map(|(&offset, _)| offset).collect();
        removed.into_iter().for_each(|offset| {
            self.remove(offset);
        });
    }
}
