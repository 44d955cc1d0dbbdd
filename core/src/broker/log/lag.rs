//! The lag of a cursor: the messages that its consumers could work on now.

use super::cursor::Cursor;
use super::state::State;
use crate::ids::{Offset, SubscriptionId};
use crate::time::WallTime;

/// The most delayed messages that a count of the lag sorts, so that it does not hold up the shard.
const SORTED_DELAYS_MAX: usize = 10_000;

/// The unacknowledged messages of a cursor that are due and meant for it, and whose transactions
/// have committed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Lag {
    pub(crate) messages: u64,
    /// The lowest of their offsets. It has no meaning if there is no message.
    pub(crate) first: Offset,
}

impl State {
    /// Counts the lag of a cursor at the cluster time `now`. A Kafka consumer `ignores_delays`.
    pub(crate) fn lag_of(
        &self,
        id: &SubscriptionId,
        cursor: &Cursor,
        now: WallTime,
        ignores_delays: bool,
    ) -> Lag {
        let floor = cursor.floor();
        let end = self.stable_end();
        if floor >= end {
            return Lag::default();
        }
        let mut skipped = self.transactions.aborted().overlapping(floor, end);
        skipped.extend(cursor.ranges());
        skipped.extend(self.addressed.for_others(id, floor));
        if ignores_delays {
            return count_outside(skipped, floor, end);
        }
        let retries = cursor.redeliveries().filter(|retry| retry.due > now);
        skipped.extend(retries.map(|retry| (retry.offset, retry.offset.next())));
        let not_due = (now, Offset(u64::MAX));
        if self.delayed.len() <= SORTED_DELAYS_MAX {
            skipped.extend(self.delayed.range(not_due..).map(|&(_, at)| (at, at.next())));
            return count_outside(skipped, floor, end);
        }
        // Assumes that the delayed messages come first, and that no other range has them. Both the
        // count and the age are then lower bounds, which raise no false alert.
        let delayed =
            self.delayed.range(not_due..).filter(|(_, at)| (floor..end).contains(at)).count();
        let messages = count_outside(skipped, floor, end).messages.saturating_sub(delayed as u64);
        Lag { messages, first: Offset(end.0 - messages) }
    }

    /// Counts the unacknowledged copies below `end` that are meant for other consumers (rule S7b).
    pub(crate) fn copies_to_skip(&self, id: &SubscriptionId, cursor: &Cursor, end: Offset) -> u64 {
        let floor = cursor.floor();
        let mut skipped: Vec<_> = self.addressed.for_others(id, floor).collect();
        if skipped.is_empty() {
            return 0;
        }
        let unacked = count_outside(cursor.ranges().collect(), floor, end).messages;
        skipped.extend(cursor.ranges());
        unacked - count_outside(skipped, floor, end).messages
    }

    /// Returns the time at which a delayed message became due, unless that was long ago.
    pub(crate) fn due_since(&self, offset: Offset, now: WallTime) -> Option<WallTime> {
        let unnoticed = self.delayed.range(..(now, Offset(u64::MAX)));
        let mut all = unnoticed.chain(self.recently_due.iter().rev());
        all.find(|(_, at)| *at == offset).map(|&(due, _)| due)
    }
}

/// Counts the offsets of `floor..end` that lie in none of the ranges, which may overlap.
fn count_outside(mut skipped: Vec<(Offset, Offset)>, floor: Offset, end: Offset) -> Lag {
    skipped.push((end, end));
    skipped.sort();
    let mut lag = Lag::default();
    let mut next = floor;
    for (from, until) in skipped {
        if lag.messages == 0 {
            lag.first = next;
        }
        lag.messages += from.min(end).0.saturating_sub(next.0);
        next = next.max(until);
    }
    lag
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_may_overlap_each_other_and_both_ends() {
        let skipped = [(6, 8), (0, 3), (7, 8), (3, 4), (9, 12), (14, 15)];
        let skipped = skipped.map(|(from, until)| (Offset(from), Offset(until)));
        let lag = count_outside(skipped.to_vec(), Offset(2), Offset(10));
        assert_eq!((lag.messages, lag.first), (3, Offset(4)));
    }
}
