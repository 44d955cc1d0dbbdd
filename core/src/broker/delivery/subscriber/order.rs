//! The order in which a subscription receives the messages of a partition.
//!
//! A subscription scans the log once for each priority, so it needs no memory for its backlog.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{NORMAL_RUN_MAX, READY_MAX, RETRIES_MAX, Subscriber, URGENT_RUN_MAX};
use crate::broker::delivery::key_order::KEY_HELD_MAX;
use crate::broker::delivery::priorities::{PRIORITIES, PriorityIndex};
use crate::broker::log::CURSOR_RUNS_MAX;
use crate::ids::{Offset, Priority};
use crate::zoo::is_planted;

/// The part of a partition's state that decides which message is next.
#[derive(Clone, Copy)]
pub(in crate::broker::delivery) struct LogIndex<'a> {
    pub(in crate::broker::delivery) end: Offset,
    /// Messages that are not due yet.
    pub(in crate::broker::delivery) delayed: &'a BTreeSet<Offset>,
    pub(in crate::broker::delivery) priorities: &'a PriorityIndex,
}

/// The positions of a subscription's scans. A scan skips only messages that are acknowledged,
/// delayed or already tracked by the subscriber.
#[derive(Debug, Default)]
pub(super) struct Scans {
    by_priority: [Offset; PRIORITIES],
    /// The position of the scan below the horizon of the priority index.
    unindexed: Offset,
    /// The number of consecutive high-priority messages that overtook others.
    urgent_run: u32,
    /// The number of consecutive messages that overtook low-priority ones.
    normal_run: u32,
}

/// A message that can be delivered now. The smallest value has the highest priority.
type Candidate = (Reverse<Priority>, Offset);

impl Subscriber {
    /// Whether a message could be delivered if the window had space.
    pub(super) fn has_candidate(&mut self, log: LogIndex<'_>) -> bool {
        self.oldest_ready().is_some()
            || self.scan_normal(log).is_some()
            || self.scan_best(0..PRIORITIES as u8, log).is_some()
    }

    /// Picks the next message by priority. `URGENT_RUN_MAX` and `NORMAL_RUN_MAX` keep lower
    /// priorities from starving. Normal messages in `ready` precede the scan, which keeps their
    /// order.
    pub(super) fn choose(&mut self, log: LogIndex<'_>) -> Option<(Offset, Priority)> {
        let scanned = self.scan_normal(log).map(|offset| (Reverse(Priority::NORMAL), offset));
        let chosen = if self.is_fragmented(log) || self.may_lack_priorities() {
            self.choose_oldest(scanned, log)
        } else {
            self.choose_by_priority(scanned, log)
        };
        chosen.map(|(Reverse(priority), offset)| (offset, priority))
    }

    fn choose_by_priority(
        &mut self,
        scanned: Option<Candidate>,
        log: LogIndex<'_>,
    ) -> Option<Candidate> {
        let normal = Priority::NORMAL.number();
        let urgent = self.scan_best(normal + 1..PRIORITIES as u8, log);
        let urgent = urgent
            .into_iter()
            .chain(self.ready.first(normal + 1..PRIORITIES as u8, self.limit()))
            .min();
        let low = self
            .scan_best(0..normal, log)
            .into_iter()
            .chain(self.ready.first(0..normal, self.limit()))
            .min();
        let ready = self.ready.first(normal..normal + 1, self.limit());
        let normal =
            if is_planted("ready-behind-the-log") { scanned.or(ready) } else { ready.or(scanned) };
        if urgent.is_some() {
            let overtakes = normal.is_some() || low.is_some();
            self.scans.urgent_run += u32::from(overtakes);
            if !overtakes || self.scans.urgent_run <= URGENT_RUN_MAX {
                return urgent;
            }
        }
        self.scans.urgent_run = 0;
        if low.is_some() {
            self.scans.normal_run += u32::from(normal.is_some());
            if normal.is_none() || self.scans.normal_run > NORMAL_RUN_MAX.get() {
                self.scans.normal_run = 0;
                return low;
            }
        }
        normal
    }

    /// Picks the oldest deliverable message regardless of priority, to close the gaps between
    /// acknowledged ranges.
    fn choose_oldest(
        &mut self,
        scanned: Option<Candidate>,
        log: LogIndex<'_>,
    ) -> Option<Candidate> {
        let ready = self.oldest_ready();
        let indexed = (0..PRIORITIES as u8).filter_map(|at| self.scan_best(at..at + 1, log));
        indexed.chain(scanned).chain(ready).min_by_key(|&(_, offset)| offset)
    }

    fn oldest_ready(&self) -> Option<Candidate> {
        self.ready.oldest().filter(|&(_, offset)| offset < self.limit())
    }

    /// Whether the cursor has too many ranges. Gaps left by delayed messages and waiting retries
    /// do not count: they have limits of their own.
    pub(in crate::broker::delivery) fn is_fragmented(&self, log: LogIndex<'_>) -> bool {
        self.cursor.range_count() >= CURSOR_RUNS_MAX.get() + log.delayed.len() + self.parked.len()
    }

    /// Whether a group replays messages whose priorities were dropped. They count as normal, so a
    /// later message of their key and priority would overtake them.
    fn may_lack_priorities(&self) -> bool {
        self.keys.is_some() && self.cursor.floor() < self.cursor.ownership().ranked_from
    }

    /// Whether the waiting retries have reached `RETRIES_MAX` or the held messages `KEY_HELD_MAX`,
    /// which stops new deliveries.
    pub(super) fn has_too_many_waiting(&self) -> bool {
        RETRIES_MAX.is_reached(self.parked.len())
            || self.keys.as_ref().is_some_and(|keys| KEY_HELD_MAX.is_reached(keys.held().len()))
    }

    fn is_deliverable(&self, offset: Offset, log: LogIndex<'_>) -> bool {
        let is_delayed = log.delayed.contains(&offset) && !is_planted("delay-ignored");
        !is_delayed && !self.is_tracked(offset)
    }

    /// The first deliverable message of normal priority.
    fn scan_normal(&mut self, log: LogIndex<'_>) -> Option<Offset> {
        if self.has_too_many_waiting() {
            return None;
        }
        let horizon = log.priorities.horizon();
        while self.scans.unindexed < horizon {
            let offset = self.cursor.first_unacked(self.scans.unindexed);
            self.scans.unindexed = offset;
            if offset >= log.end.min(self.limit()) {
                return None;
            }
            if offset < horizon {
                if self.is_deliverable(offset, log) {
                    return Some(offset);
                }
                self.scans.unindexed = offset.next();
            }
        }
        let lane = usize::from(Priority::NORMAL.number());
        let mut offset = self.scans.by_priority[lane].max(horizon);
        loop {
            offset = self.cursor.first_unacked(offset);
            self.scans.by_priority[lane] = offset;
            if offset >= log.end.min(self.limit()) {
                return None;
            }
            offset = match log.priorities.range_end(offset) {
                Some(end) => end,
                None if self.is_deliverable(offset, log) => return Some(offset),
                None => offset.next(),
            };
        }
    }

    /// Searches the priorities in `numbers` from highest to lowest, and returns the first
    /// deliverable message in the priority index.
    fn scan_best(&mut self, numbers: std::ops::Range<u8>, log: LogIndex<'_>) -> Option<Candidate> {
        if log.priorities.is_empty() || self.has_too_many_waiting() {
            return None;
        }
        for priority in numbers.rev().filter_map(Priority::new) {
            let lane = usize::from(priority.number());
            while let Some(offset) = log.priorities.first(priority, self.scans.by_priority[lane])
                && offset < self.limit()
            {
                let open = self.cursor.first_unacked(offset);
                if open == offset && self.is_deliverable(offset, log) {
                    return Some((Reverse(priority), offset));
                }
                self.scans.by_priority[lane] = open.max(offset.next());
            }
        }
        None
    }

    /// Makes a delayed message ready now that it is due. If `READY_MAX` messages are already ready
    /// and the log scan has not passed this message, leaves it for the scan to deliver in log
    /// order.
    pub(in crate::broker::delivery) fn on_due(
        &mut self,
        offset: Offset,
        priority: Priority,
        priorities: &PriorityIndex,
    ) {
        if self.is_inherited_lease(offset) {
            // When such a lease ends, the scan has to find the message, although it has passed it.
            let scans = self.scans.by_priority.iter_mut().chain([&mut self.scans.unindexed]);
            scans.for_each(|scan| *scan = offset.min(*scan));
        }
        let scan = if offset < priorities.horizon() {
            self.scans.unindexed
        } else {
            self.scans.by_priority[usize::from(priority.number())]
        };
        let is_left_to_scan = offset >= scan && READY_MAX.is_reached(self.ready.len());
        if !is_left_to_scan && !self.cursor.contains(offset) && !self.is_tracked(offset) {
            self.ready.insert(offset, priority, self.cursor.attempts(offset));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::broker::delivery::PullOrigin;
    use crate::broker::log::Cursor;
    use crate::cluster::subscription::{Delivery, StartFrom, Subscription};
    use crate::ids::{ChangeIndex, Epoch};
    use crate::time::{Time, WallTime};

    fn subscriber(cursor: Cursor) -> Subscriber {
        let subscription = Subscription {
            id: "s".parse().expect("a valid name"),
            created: ChangeIndex(1),
            topics: Vec::new(),
            matched: Default::default(),
            from: StartFrom::Earliest,
            delivery: Delivery::default(),
            used: WallTime(0),
        };
        Subscriber::new(Arc::new(subscription), cursor, Epoch(1))
    }

    #[test]
    fn fragmented_cursor_is_served_in_log_order_unless_the_gaps_are_delayed_messages() {
        let mut cursor = Cursor::at(ChangeIndex(1), Offset(0));
        let last = Offset(2 * CURSOR_RUNS_MAX.normal() as u64);
        (1..last.0).step_by(2).for_each(|done| cursor.acknowledge(Offset(done)));
        let mut priorities = PriorityIndex::default();
        priorities.insert(last, Priority::MAX);
        let mut subscriber = subscriber(cursor);
        let mut next = |delayed: &[Offset]| {
            let delayed = &delayed.iter().copied().collect();
            subscriber.choose(LogIndex { end: last.next(), delayed, priorities: &priorities })
        };
        assert_eq!(next(&[]), Some((Offset(0), Priority::NORMAL)));
        assert_eq!(next(&[Offset(2)]), Some((last, Priority::MAX)));
    }

    proptest! {
        /// Messages that drop out of the index after a scan skipped them are still delivered.
        #[test]
        fn each_message_is_delivered_once_while_the_index_shrinks(
            numbers in prop::collection::vec(0u8..10, 1..80),
            trims in prop::collection::vec(0u64..4, 80),
        ) {
            let mut priorities = PriorityIndex::default();
            for (offset, number) in (0..).zip(&numbers) {
                let priority = Priority::new(*number).expect("a valid priority");
                priorities.insert(Offset(offset), priority);
            }
            let mut subscriber = subscriber(Cursor::at(ChangeIndex(1), Offset(0)));
            let end = Offset(numbers.len() as u64);
            let delayed = &BTreeSet::new();
            let mut delivered = Vec::new();
            let mut below = 0;
            for trim in trims {
                let log = LogIndex { end, delayed, priorities: &priorities };
                for range in subscriber.reserve(log, 1, PullOrigin::default(), Time(0)) {
                    delivered.push(range.from.0);
                    subscriber.acknowledge(range.from);
                }
                below += trim;
                priorities.trim(Offset(below));
            }
            delivered.sort_unstable();
            prop_assert_eq!(delivered, (0..end.0).collect::<Vec<_>>());
        }
    }
}
