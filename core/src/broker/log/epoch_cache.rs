//! The first entry of each leader epoch, from which two replicas find where their logs diverge
//! without comparing entries.
//!
//! Each epoch has one leader, so two entries with the same epoch and index are equal, and so are
//! the logs up to them (rule P2). Two logs therefore agree up to the end of their latest common
//! epoch, in whichever log that epoch ends first.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::ids::{EntryIndex, Epoch};

/// Maximum number of epoch starts that a log remembers.
pub const EPOCHS_MAX: usize = 1_024;

/// The first entry of each leader epoch, ascending.
///
/// Invariants, checked by [`LeaderEpochCache::check`]: (1) epochs and indexes increase; (2) there
/// are at most [`EPOCHS_MAX`]; the oldest are dropped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct LeaderEpochCache {
    starts: VecDeque<(Epoch, EntryIndex)>,
}

/// The point at which two logs diverge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Divergence {
    /// The logs agree up to and including this entry; 0 if they share none.
    After(EntryIndex),
    /// The divergence point is older than the remembered epochs.
    Unknown,
}

impl LeaderEpochCache {
    /// Records an entry if it is the first of its epoch.
    pub(crate) fn push(&mut self, epoch: Epoch, index: EntryIndex) {
        if self.starts.back().is_some_and(|&(last, _)| last >= epoch) {
            return;
        }
        self.starts.push_back((epoch, index));
        if self.starts.len() > EPOCHS_MAX {
            self.starts.pop_front();
        }
    }

    /// Removes the epochs that start after entry `last`.
    pub(crate) fn truncate_after(&mut self, last: EntryIndex) {
        while self.starts.pop_back_if(|(_, start)| *start > last).is_some() {}
    }

    /// The epoch of an entry, if it is remembered.
    pub(crate) fn at(&self, index: EntryIndex) -> Option<Epoch> {
        let after = self.starts.partition_point(|&(_, start)| start <= index);
        after.checked_sub(1).map(|at| self.starts[at].0)
    }

    /// The first entry whose epoch is remembered.
    pub(crate) fn first(&self) -> Option<EntryIndex> {
        self.starts.front().map(|&(_, start)| start)
    }

    pub(crate) fn to_vec(&self) -> Vec<(Epoch, EntryIndex)> {
        self.starts.iter().copied().collect()
    }

    /// Checks the invariants.
    pub(crate) fn check(&self) -> Result<(), String> {
        let rises = |(a, b): (&(Epoch, EntryIndex), &(Epoch, EntryIndex))| a.0 < b.0 && a.1 < b.1;
        if !self.starts.iter().zip(self.starts.iter().skip(1)).all(rises) {
            return Err(format!("epoch starts are not increasing: {:?}", self.starts));
        }
        match self.starts.len() {
            len if len > EPOCHS_MAX => {
                Err(format!("{len} epochs exceed the limit of {EPOCHS_MAX}"))
            }
            _ => Ok(()),
        }
    }
}

/// Finds the last entry that a follower's log shares with the leader's.
///
/// `starts` and `last` are the follower's epoch starts and last entry; `leaders` holds the leader's
/// epoch starts. That list ends with the leader's own epoch, so the end of every earlier epoch is
/// fixed, and a late or repeated request gets a consistent result.
pub(crate) fn find_divergence(
    starts: &[(Epoch, EntryIndex)],
    last: EntryIndex,
    leaders: &[(Epoch, EntryIndex)],
) -> Divergence {
    let Some(&(leader_epoch, _)) = leaders.last() else { return Divergence::Unknown };
    if last == EntryIndex(0) {
        return Divergence::After(last);
    }
    let mut end = last;
    for &(epoch, start) in starts.iter().rev() {
        // Entries of the leader's own epoch came from the leader.
        if epoch == leader_epoch {
            return Divergence::After(last);
        }
        if let Ok(at) = leaders.binary_search_by_key(&epoch, |&(epoch, _)| epoch) {
            // The leader's own epoch is its last and was handled above, so `at + 1` exists.
            let leaders_end = EntryIndex(leaders[at + 1].1.0 - 1);
            return Divergence::After(end.min(leaders_end));
        }
        end = EntryIndex(start.0 - 1);
    }

    // No epoch is shared. That proves that no entry is shared only if neither side has forgotten
    // its oldest epochs.
    let begins = |starts: &[(Epoch, EntryIndex)]| starts[0].1 == EntryIndex(1);
    let from_the_beginning = !starts.is_empty() && begins(starts) && begins(leaders);
    if from_the_beginning { Divergence::After(EntryIndex(0)) } else { Divergence::Unknown }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn starts(of: &[u64]) -> Vec<(Epoch, EntryIndex)> {
        let mut epochs = LeaderEpochCache::default();
        for (index, epoch) in (1..).zip(of) {
            epochs.push(Epoch(*epoch), EntryIndex(index));
        }
        epochs.to_vec()
    }

    /// The last common entry of two logs, given as the epochs of their entries.
    fn divergence(mine: &[u64], leaders: &[u64]) -> Divergence {
        find_divergence(&starts(mine), EntryIndex(mine.len() as u64), &starts(leaders))
    }

    #[test]
    fn logs_diverge_where_their_epochs_do() {
        let at = |index| Divergence::After(EntryIndex(index));
        assert_eq!(divergence(&[], &[1, 2]), at(0));
        assert_eq!(divergence(&[1, 1], &[1, 1, 1, 2]), at(2));
        assert_eq!(divergence(&[1, 1, 1, 1], &[1, 1, 3]), at(2));
        assert_eq!(divergence(&[1, 2, 2], &[1, 1, 3]), at(1));
        assert_eq!(
            divergence(&[1, 1, 3, 3], &[1, 1, 3]),
            at(4),
            "a stale request truncates nothing"
        );
        assert_eq!(divergence(&[2, 2], &[1, 3]), at(0));
        assert_eq!(divergence(&[1], &[]), Divergence::Unknown);
    }

    #[test]
    fn divergence_before_remembered_epochs_is_unknown() {
        let late = [(Epoch(7), EntryIndex(50)), (Epoch(9), EntryIndex(60))];
        let mine = starts(&[1, 1, 2]);
        assert_eq!(find_divergence(&mine, EntryIndex(3), &late), Divergence::Unknown);
        let mut epochs = LeaderEpochCache::default();
        for number in 1..=EPOCHS_MAX as u64 + 3 {
            epochs.push(Epoch(number), EntryIndex(2 * number));
            epochs.push(Epoch(number), EntryIndex(2 * number + 1));
            assert_eq!(epochs.check(), Ok(()));
        }
        assert_eq!(epochs.at(EntryIndex(7)), None);
        assert_eq!(epochs.at(EntryIndex(9)), Some(Epoch(4)));
    }

    proptest! {
        #![proptest_config(proptest::test_runner::Config {
            failure_persistence: None,
            ..Default::default()
        })]

        /// For any two logs with a common prefix, epochs give the same result as comparing entries.
        #[test]
        fn epoch_search_agrees_with_comparing_entries(
            shared in prop::collection::vec(0_u64..2, 0..8),
            mine in prop::collection::vec(0_u64..2, 0..8),
            others in prop::collection::vec(0_u64..2, 0..8),
        ) {
            // Turn the steps into epochs, which differ between the logs after the common prefix.
            let grow = |from: &[u64], steps: &[u64], odd: u64| {
                let mut epochs = from.to_vec();
                let mut last = epochs.last().copied().unwrap_or(0);
                for step in steps {
                    let next = last + 2 * step;
                    last = if next % 2 == odd && next > 0 { next } else { next + 1 };
                    epochs.push(last);
                }
                epochs
            };
            let shared = grow(&[], &shared, 0);
            let before = shared.last().copied().unwrap_or(0);
            let mine = grow(&shared, &mine, 0);
            let mut leaders = grow(&shared, &others, 1);
            let last = |epochs: &[u64]| epochs.last().copied().unwrap_or(0);
            leaders.push(last(&leaders).max(last(&mine)) + 1);
            // An epoch has one leader, so at most one log may extend the last shared epoch.
            let one_leader = mine.len() == shared.len()
                || mine[shared.len()] != before
                || leaders[shared.len()] != before;
            prop_assume!(one_leader);
            let same = mine.iter().zip(&leaders).take_while(|(a, b)| a == b).count();
            let expected = Divergence::After(EntryIndex(same as u64));
            prop_assert_eq!(divergence(&mine, &leaders), expected);
        }
    }
}
