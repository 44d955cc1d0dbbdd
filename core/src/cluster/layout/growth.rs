//! The growth of a topic with modulo routing (rule V12).
//!
//! A higher partition count gives most keys another partition, so every old partition is a donor.
//! Each performs one move, in which it cedes all its keys that the new count places elsewhere. Its
//! receivers are the partitions that can get one of those keys: one if the count doubles, and all
//! others if the two counts have no common divisor.
//!
//! # V12. A key follows the new count only after its donor's move
//!
//! Until then it stays in the partition that the old count gives it. Rules V1 to V11 apply to these
//! moves as to those of key ranges.
//!
//! *Without it:* a consumer with a backlog gets a key's new message before its old ones, and a
//! retry is stored again in the key's new partition.

use serde::{Deserialize, Serialize};

use super::PendingMove;
use crate::cluster::topic::RangeMove;
use crate::ids::ChangeIndex;
use crate::zoo::is_planted;

/// The latest growth of a topic. The new count is the topic's number of partitions.
///
/// This is a stored form: add no fields.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Growth {
    /// The partition count before the first growth. It decides where a key enters a node (rule V6).
    initial: u32,
    /// The partition count before this growth.
    before: u32,
    /// The unfinished moves, in order of their donors. Each names all slots and its last receiver.
    moves: Vec<PendingMove>,
}

impl Growth {
    /// Plans the moves from `before` to `count` partitions.
    pub(in crate::cluster) fn plan(before: u32, count: u32) -> Vec<RangeMove> {
        let move_of = |from| {
            let to = receivers(from, before, count).next_back()?;
            Some(RangeMove { from, to, first: 0, last: u64::MAX })
        };
        (0..before).filter_map(move_of).collect()
    }

    /// Records the planned moves of a topic that has `before` partitions.
    pub(in crate::cluster) fn begin(
        previous: Option<&Self>,
        before: u32,
        moves: &[RangeMove],
        recorded: ChangeIndex,
    ) -> Self {
        let initial = previous.map_or(before, |previous| previous.initial);
        let moves = moves.iter().map(|&range| PendingMove { recorded, range }).collect();
        Self { initial, before, moves }
    }

    /// Returns the number of the partition that has a hash now.
    pub(in crate::cluster) fn owner(&self, hash: u64, count: u32) -> u32 {
        let donor = remainder(hash, self.before);
        let is_pending = self.moves.binary_search_by_key(&donor, |one| one.range.from).is_ok();
        if is_pending && !is_planted("growth-switches-at-once") {
            donor
        } else {
            remainder(hash, count)
        }
    }

    /// Returns the number of the partition that had a hash before the first growth.
    pub(in crate::cluster) fn origin(&self, hash: u64) -> u32 {
        remainder(hash, self.initial)
    }

    /// Returns the partition count before this growth.
    pub(in crate::cluster) fn before(&self) -> u32 {
        self.before
    }

    /// Returns the unfinished moves.
    pub(in crate::cluster) fn moves(&self) -> &[PendingMove] {
        &self.moves
    }

    /// Finishes a pending move: the donor's keys now follow the new count.
    pub(in crate::cluster) fn switch(&mut self, pending: &PendingMove) {
        self.moves.retain(|one| one != pending);
    }

    /// Marks the unfinished moves as recorded by this change, which restores their topic.
    pub(in crate::cluster) fn renew(&mut self, recorded: ChangeIndex) {
        self.moves.iter_mut().for_each(|one| one.recorded = recorded);
    }

    /// Drops the unfinished moves, which a mirror does not perform.
    pub(in crate::cluster) fn forget_moves(&mut self) {
        self.moves.clear();
    }

    /// Returns whether the growth fits a topic with `count` partitions.
    pub(in crate::cluster) fn is_valid(&self, count: u32) -> bool {
        (1..=self.before).contains(&self.initial)
            && self.before < count
            && self.moves.is_sorted_by(|one, next| one.range.from < next.range.from)
            && self.moves.iter().all(|one| one.range.from < self.before && one.range.to < count)
    }
}

/// Returns the partitions that get keys of `donor` when the count rises from `before` to `count`.
/// A hash leaves the same remainder in both counts' greatest common divisor.
pub(in crate::cluster) fn receivers(
    donor: u32,
    before: u32,
    count: u32,
) -> impl DoubleEndedIterator<Item = u32> {
    let divisor = greatest_common_divisor(before, count);
    (0..count).filter(move |number| number % divisor == donor % divisor && *number != donor)
}

/// Returns the number that modulo routing divides: the one that Kafka's Java client computes for a
/// key, or else the message's slot.
pub(in crate::cluster) fn modulo_hash(key: Option<&[u8]>, slot: impl FnOnce() -> u64) -> u64 {
    key.map_or_else(slot, |key| u64::from(murmur2(key) & 0x7fff_ffff))
}

/// Returns the partition number of a hash among `count` partitions.
pub(in crate::cluster) fn remainder(hash: u64, count: u32) -> u32 {
    (hash % u64::from(count.max(1))) as u32
}

fn greatest_common_divisor(one: u32, other: u32) -> u32 {
    if other == 0 { one } else { greatest_common_divisor(other, one % other) }
}

/// The 32-bit MurmurHash2, with Kafka's seed.
fn murmur2(bytes: &[u8]) -> u32 {
    const MULTIPLIER: u32 = 0x5bd1_e995;
    let mut hash = 0x9747_b28c ^ bytes.len() as u32;
    let (words, tail) = bytes.as_chunks::<4>();
    for word in words {
        let word = u32::from_le_bytes(*word).wrapping_mul(MULTIPLIER);
        hash = hash.wrapping_mul(MULTIPLIER) ^ (word ^ word >> 24).wrapping_mul(MULTIPLIER);
    }
    if !tail.is_empty() {
        hash ^= tail.iter().rev().fold(0, |word, byte| word << 8 | u32::from(*byte));
        hash = hash.wrapping_mul(MULTIPLIER);
    }
    hash = (hash ^ hash >> 13).wrapping_mul(MULTIPLIER);
    hash ^ hash >> 15
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn receivers_are_exactly_the_partitions_that_get_keys() {
        for count in 2..=12 {
            for before in 1..count {
                let hashes = 0..u64::from(before * count);
                let pairs = hashes.map(|hash| (remainder(hash, before), remainder(hash, count)));
                let moved: BTreeSet<_> = pairs.filter(|(from, to)| from != to).collect();
                let planned = (0..before)
                    .flat_map(|from| receivers(from, before, count).map(move |to| (from, to)));
                assert_eq!(planned.collect::<BTreeSet<_>>(), moved, "from {before} to {count}");
            }
        }
    }

    #[test]
    fn keys_follow_the_new_count_donor_by_donor() {
        let mut growth = Growth::begin(None, 2, &Growth::plan(2, 3), ChangeIndex(1));
        let owners = |growth: &Growth| [0, 1, 2, 3, 4, 5].map(|hash| growth.owner(hash, 3));
        assert_eq!(owners(&growth), [0, 1, 0, 1, 0, 1]);
        let second = growth.moves()[1];
        growth.switch(&second);
        assert_eq!(owners(&growth), [0, 1, 0, 0, 0, 2]);
        let first = growth.moves()[0];
        growth.switch(&first);
        assert_eq!(owners(&growth), [0, 1, 2, 0, 1, 2]);
    }

    #[test]
    fn origin_of_a_key_never_changes() {
        let first = Growth::begin(None, 2, &[], ChangeIndex(1));
        let second = Growth::begin(Some(&first), 3, &Growth::plan(3, 7), ChangeIndex(2));
        assert!(second.is_valid(7) && !second.is_valid(3));
        assert!((0..42).all(|hash| second.origin(hash) == remainder(hash, 2)));
    }
}
