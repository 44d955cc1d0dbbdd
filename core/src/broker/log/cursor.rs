//! A subscription's acknowledged position in one partition.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::committed_offset::{CommitSlot, LatestCommit};
use super::control::Attempt;
use super::leases::{LeaseChange, LeaseState};
use super::ownership::Ownership;
use super::range_set::RangeSet;
use crate::ids::{ChangeIndex, Offset};
use crate::small_limits::Limit;
use crate::time::WallTime;
use crate::zoo::is_planted;

/// Number of acknowledged ranges above a cursor's floor at which its subscription is served in log
/// order, regardless of priority.
pub const CURSOR_RUNS_MAX: Limit<usize> = Limit::new(1_000_000, "cursor-runs", &[4, 16]);

/// The acknowledged offsets: everything below `floor`, and the ranges in `above`.
///
/// Invariants, checked by [`Cursor::check`]: (1) the ranges lie above the floor and do not touch
/// it; (2) attempts are kept only for unacknowledged messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// The metadata change that created the subscription.
    created: ChangeIndex,
    floor: Offset,
    above: RangeSet,
    /// For redelivered messages: the number of the pending or latest attempt, and its due time.
    attempts: BTreeMap<Offset, (u32, WallTime)>,
    /// The leases that a leader recorded at a handover, for the next leader. They are stored in a
    /// tagged part of the checkpoint.
    #[serde(skip)]
    leases: BTreeMap<Offset, LeaseChange>,
    /// The epoch and owner. They are stored in another tagged part.
    #[serde(skip)]
    ownership: Ownership,
    /// The latest commit of a Kafka client, in a third tagged part.
    #[serde(skip)]
    commit: CommitSlot,
}

impl Cursor {
    /// Creates a cursor with everything below `floor` acknowledged.
    pub(crate) fn at(created: ChangeIndex, floor: Offset) -> Self {
        Self { created, floor, ..Self::default() }
    }

    /// The metadata change that created the subscription.
    pub(crate) fn created(&self) -> ChangeIndex {
        self.created
    }

    pub(crate) fn ownership(&self) -> &Ownership {
        &self.ownership
    }

    pub(crate) fn set_ownership(&mut self, ownership: Ownership) {
        self.ownership = ownership;
    }

    pub(crate) fn latest_commit(&self) -> Option<&LatestCommit> {
        self.commit.0.as_deref()
    }

    pub(super) fn set_latest_commit(&mut self, commit: Option<LatestCommit>) {
        self.commit = CommitSlot(commit.map(Box::new));
    }

    /// Makes the floor the offset that Kafka clients see.
    pub(super) fn supersede_commit(&mut self) {
        self.commit.0.iter_mut().for_each(|latest| latest.is_superseded = true);
    }

    /// The first unacknowledged offset.
    pub(crate) fn floor(&self) -> Offset {
        self.floor
    }

    /// The number of unacknowledged messages below `end`.
    pub(crate) fn unacked_below(&self, end: Offset) -> u64 {
        let done: u64 = self.above.iter().map(|(first, range_end)| range_end.0 - first.0).sum();
        end.0.saturating_sub(self.floor.0 + done)
    }

    /// The acknowledged ranges above the floor, ascending.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = (Offset, Offset)> {
        self.above.iter()
    }

    /// The number of acknowledged ranges above the floor.
    pub(crate) fn range_count(&self) -> usize {
        self.above.len()
    }

    /// Whether the message is acknowledged.
    pub(crate) fn contains(&self, offset: Offset) -> bool {
        offset < self.floor || self.above.at(offset).is_some()
    }

    /// Whether a message adjacent to `offset` is acknowledged.
    pub(crate) fn touches(&self, offset: Offset) -> bool {
        offset <= self.floor
            || self.contains(offset.next())
            || self.contains(Offset(offset.0.saturating_sub(1)))
    }

    /// The first unacknowledged offset at or above `from`.
    pub(crate) fn first_unacked(&self, from: Offset) -> Offset {
        let from = from.max(self.floor);
        self.above.at(from).map_or(from, |(_, end)| end)
    }

    /// The message's committed attempt number; 1 if none is recorded.
    pub(crate) fn attempts(&self, offset: Offset) -> u32 {
        self.attempts.get(&offset).map_or(1, |&(number, _)| number)
    }

    /// The number and due time of the message's next attempt, if it was delivered before.
    pub(crate) fn redelivery(&self, offset: Offset) -> Option<(u32, WallTime)> {
        self.attempts.get(&offset).copied()
    }

    /// The messages that were delivered before, each with its next attempt.
    pub(crate) fn redeliveries(&self) -> impl Iterator<Item = Attempt> {
        let tried = self.attempts.iter();
        tried.map(|(&offset, &(number, due))| Attempt { offset, number, due })
    }

    /// Acknowledges one message.
    pub(crate) fn acknowledge(&mut self, offset: Offset) {
        self.acknowledge_range(offset, offset.next());
    }

    /// Records that a message will be redelivered.
    pub(crate) fn record_attempt(&mut self, attempt: &Attempt) {
        let &Attempt { offset, number, due } = attempt;
        if !self.contains(offset) && number >= self.attempts(offset) {
            self.attempts.insert(offset, (number, due));
            if self.leases.get(&offset).is_some_and(|lease| lease.attempt < number) {
                self.leases.remove(&offset);
            }
            if self.ownership.assignment.owner.is_some() {
                // The retry revoked the later leases of its key, which is not recorded (rule N12).
                self.drop_held_leases(offset.next());
            }
        }
    }

    /// Records the state of a lease, unless its message is acknowledged or rejected, or is at a
    /// later attempt.
    pub(crate) fn change_lease(&mut self, change: &LeaseChange) {
        let offset = change.offset;
        let known = self.leases.get(&offset);
        let is_rejected = known.is_some_and(|lease| lease.state == LeaseState::Rejected);
        if is_rejected || self.contains(offset) || change.attempt < self.attempts(offset) {
            return;
        }
        match change.state {
            LeaseState::Held(_) | LeaseState::Prefetched { .. } | LeaseState::Rejected => {
                self.leases.insert(offset, *change)
            }
            LeaseState::Released => self.leases.remove(&offset),
        };
    }

    /// Drops the recorded leases from `from` on. Rejections stay.
    pub(crate) fn drop_held_leases(&mut self, from: Offset) {
        let is_held = |_: &Offset, lease: &mut LeaseChange| lease.state != LeaseState::Rejected;
        self.leases.extract_if(from.., is_held).for_each(drop);
    }

    /// The recorded leases, by offset.
    pub(crate) fn leases(&self) -> impl Iterator<Item = LeaseChange> {
        self.leases.values().copied()
    }

    /// Removes and returns the recorded leases.
    pub(crate) fn take_leases(&mut self) -> Vec<LeaseChange> {
        std::mem::take(&mut self.leases).into_values().collect()
    }

    /// Acknowledges `first..end`.
    pub(crate) fn acknowledge_range(&mut self, first: Offset, end: Offset) {
        let first = first.max(self.floor);
        if first >= end {
            return;
        }
        self.above.insert(first, end);
        if let Some(end) = self.above.pop_first_at(self.floor) {
            self.floor = end;
        }
        let covered: Vec<Offset> = self.attempts.range(first..end).map(|(&at, _)| at).collect();
        covered.iter().for_each(|at| {
            self.attempts.remove(at);
        });
        self.leases.extract_if(first..end, |_, _| true).for_each(drop);
    }

    /// Copies the cursor, truncated at `end`, for the subscription of a restored partition. The
    /// copy has no owner, because generations and members belong to the source cluster.
    pub(crate) fn inherit(&self, created: ChangeIndex, end: Offset) -> Self {
        let mut cursor = Self::at(
            created,
            if is_planted("restored-cursor-beyond-end") { self.floor } else { self.floor.min(end) },
        );
        self.above
            .iter()
            .for_each(|(first, range_end)| cursor.acknowledge_range(first, range_end.min(end)));
        self.redeliveries()
            .filter(|attempt| attempt.offset < end)
            .for_each(|attempt| cursor.record_attempt(&attempt));
        // Stamps belong to the source cluster too, and offsets from `end` on are assigned again.
        cursor.set_latest_commit(self.latest_commit().map(|latest| latest.inherit(end)));
        cursor
    }

    /// Breaks invariant (1) by adding a range at the floor, for tests of the invariant check.
    #[cfg(test)]
    pub(crate) fn corrupt(&mut self) {
        self.above.insert(self.floor, self.floor.next());
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        self.above.check()?;
        if let Some((first, end)) = self.above.iter().next()
            && first <= self.floor
        {
            return Err(format!("range {first}..{end} is not above the floor {}", self.floor));
        }
        match self.attempts.keys().find(|&&offset| self.contains(offset)) {
            Some(offset) => Err(format!("attempt recorded for acknowledged offset {offset}")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::{Config, FileFailurePersistence};
    use std::collections::BTreeSet;

    const REGRESSIONS: &str =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../proptest-regressions/cursor.txt");

    proptest! {
        #![proptest_config(Config {
            failure_persistence: Some(Box::new(FileFailurePersistence::Direct(REGRESSIONS))),
            ..Config::default()
        })]

        /// A cursor behaves as a set of offsets, in any order of acknowledgements.
        #[test]
        fn cursor_behaves_as_a_set_of_offsets(
            start in 0u64..5,
            acks in prop::collection::vec(0u64..40, 0..60),
            tried in prop::collection::vec(0u64..40, 0..9),
        ) {
            let mut cursor = Cursor::at(ChangeIndex(1), Offset(start));
            let mut set: BTreeSet<u64> = (0..start).collect();
            for &offset in &tried {
                let attempt = Attempt { offset: Offset(offset), number: 2, due: WallTime(0) };
                cursor.record_attempt(&attempt);
            }
            for &offset in &acks {
                let touches = cursor.touches(Offset(offset));
                let runs = cursor.range_count();
                cursor.acknowledge(Offset(offset));
                prop_assert!(cursor.range_count() <= runs + usize::from(!touches));
                set.insert(offset);
                prop_assert_eq!(cursor.check(), Ok(()));
            }
            for offset in 0..41 {
                prop_assert_eq!(cursor.contains(Offset(offset)), set.contains(&offset));
                let open = (offset..).find(|at| !set.contains(at));
                prop_assert_eq!(Some(cursor.first_unacked(Offset(offset)).0), open);
                let again = tried.contains(&offset) && !set.contains(&offset);
                let attempts = if again { 2 } else { 1 };
                prop_assert_eq!(cursor.attempts(Offset(offset)), attempts);
            }
        }
    }
}
