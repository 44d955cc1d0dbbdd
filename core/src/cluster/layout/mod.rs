//! The assignment of a topic's keys to its partitions, and the plans that change it.
//!
//! Partitions are named by number, because their ids change when they are restored.

pub mod growth;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use self::growth::{Growth, modulo_hash, receivers, remainder};
use super::topic::{RangeMove, Topic};
use crate::ids::{ChangeIndex, IdHash, PartitionId, TopicName};

/// The routing of a topic that uses modulo routing or has been resized. Other topics have the even
/// ranges that they were created with, and store no layout.
///
/// This is a stored form: append new variants at the end.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Layout {
    /// A key's partition is its murmur2 hash modulo the partition count.
    Modulo,
    /// A key's partition is the owner of its slot.
    Ranges(RangeTable),
    /// Modulo routing in a topic whose keys have moved or are moving, because it has grown.
    Grown(Growth),
}

/// The owner of every slot, and the moves that will change owners.
///
/// Invariants, checked by [`RangeTable::is_valid`]: the first range starts at slot 0, the starts
/// rise, every partition exists, and each pending move lies within a range of its donor.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RangeTable {
    /// The first slot and the partition number of each range. Adjacent ranges differ in the owner.
    starts: Vec<(u64, u32)>,
    /// The unfinished moves. A donor performs its moves one at a time, in this order.
    moves: Vec<PendingMove>,
}

/// A move that the metadata has recorded, and whose route has not switched yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PendingMove {
    /// The change that recorded the move. It distinguishes moves of the same range.
    pub recorded: ChangeIndex,
    /// The slots and the two partitions.
    pub range: RangeMove,
}

/// A pending move between two specific partitions. If either is replaced after its data was lost,
/// the move starts again as another transfer (rule V5).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Transfer {
    /// The topic.
    pub topic: TopicName,
    /// The move.
    pub pending: PendingMove,
    /// The partition that gives up the range.
    pub donor: PartitionId,
    /// The partition that takes it over. With modulo routing, the last of several.
    pub receiver: PartitionId,
}

/// The keys that one move takes from its donor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MovedKeys {
    /// The keys with these slots.
    Slots(RangeInclusive<u64>),
    /// The keys that `donor` has among `before` partitions, but not among `count`.
    Remainder { donor: u32, before: u32, count: u32 },
}

/// An assignment of all keys to partitions, without the moves that will change it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KeyOwners {
    /// Range routing.
    Ranges(RangeTable),
    /// Modulo routing over this number of partitions.
    Modulo(u32),
}

impl MovedKeys {
    /// Returns whether a message with this key and slot is among them.
    pub(crate) fn contains(&self, key: Option<&[u8]>, slot: u64) -> bool {
        match self {
            Self::Slots(slots) => slots.contains(&slot),
            Self::Remainder { donor, before, count } => {
                let hash = modulo_hash(key, || slot);
                remainder(hash, *before) == *donor && remainder(hash, *count) != *donor
            }
        }
    }

    /// Returns whether a key can be in both sets.
    pub(crate) fn may_overlap(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Slots(one), Self::Slots(other)) => {
                one.start() <= other.end() && other.start() <= one.end()
            }
            (Self::Remainder { before, .. }, Self::Remainder { before: other_before, .. }) => {
                self == other || before != other_before
            }
            (Self::Slots(_), Self::Remainder { .. }) | (Self::Remainder { .. }, Self::Slots(_)) => {
                true
            }
        }
    }
}

impl KeyOwners {
    /// Returns the number of a key's partition.
    pub(crate) fn owner(&self, key: &[u8]) -> Option<u32> {
        let slot = || IdHash::of(key).slot();
        match self {
            Self::Ranges(table) => table.owner(slot()),
            Self::Modulo(count) => Some(remainder(modulo_hash(Some(key), slot), *count)),
        }
    }

    /// Returns each donor and receiver of keys that have another owner in `new`.
    pub(crate) fn changes_to(&self, new: &Self) -> BTreeSet<(u32, u32)> {
        match (self, new) {
            (Self::Ranges(old), Self::Ranges(new)) => old.changes_to(new),
            (&Self::Modulo(before), &Self::Modulo(count)) => (0..before)
                .flat_map(|from| receivers(from, before, count).map(move |to| (from, to)))
                .collect(),
            // Only a topic that was created again has another routing.
            (Self::Ranges(_), Self::Modulo(_)) | (Self::Modulo(_), Self::Ranges(_)) => {
                BTreeSet::new()
            }
        }
    }

    /// Returns whether the assignment fits a topic with `count` partitions.
    pub(crate) fn is_valid(&self, count: u32) -> bool {
        match self {
            Self::Ranges(table) => table.is_valid(count),
            Self::Modulo(own) => (1..=count).contains(own),
        }
    }
}

impl RangeTable {
    /// Returns the ranges that a topic was created with.
    pub(super) fn initial(topic: &Topic) -> Self {
        let starts = topic.partitions.iter().map(|range| range.slot).zip(0..).collect();
        Self { starts, moves: Vec::new() }
    }

    /// Returns the number of the partition that owns `slot`.
    pub(crate) fn owner(&self, slot: u64) -> Option<u32> {
        let after = self.starts.partition_point(|&(first, _)| first <= slot);
        Some(self.starts.get(after.checked_sub(1)?)?.1)
    }

    /// Returns the donor and the receiver of each range that has another owner in `new`.
    pub(crate) fn changes_to(&self, new: &Self) -> BTreeSet<(u32, u32)> {
        let slots = self.starts.iter().chain(&new.starts).map(|(first, _)| *first);
        let owners = slots.filter_map(|slot| self.owner(slot).zip(new.owner(slot)));
        owners.filter(|(from, to)| from != to).collect()
    }

    /// Returns every range with its owner, in slot order.
    pub(super) fn ranges(&self) -> impl Iterator<Item = (RangeInclusive<u64>, u32)> {
        let lasts = self.starts.iter().skip(1).map(|(next, _)| next.saturating_sub(1));
        let ranges = self.starts.iter().zip(lasts.chain([u64::MAX]));
        ranges.map(|(&(first, owner), last)| (first..=last, owner))
    }

    /// Returns a partition's range, or the largest one while growth leaves it with several.
    pub(super) fn range_of(&self, number: u32) -> Option<RangeInclusive<u64>> {
        let owned = self.ranges().filter(|(_, owner)| *owner == number);
        owned.map(|(range, _)| range).max_by_key(|range| range.end() - range.start())
    }

    /// Returns the owners of the ranges just below and just above `range`.
    pub(super) fn neighbours(&self, range: &RangeInclusive<u64>) -> impl Iterator<Item = u32> {
        let slots = [range.start().checked_sub(1), range.end().checked_add(1)];
        slots.into_iter().filter_map(|slot| self.owner(slot?))
    }

    /// Returns the unfinished moves.
    pub(super) fn moves(&self) -> &[PendingMove] {
        &self.moves
    }

    /// Returns whether a partition is the donor or the receiver of an unfinished move.
    pub(super) fn is_moving(&self, number: u32) -> bool {
        self.moves.iter().any(|one| one.range.from == number || one.range.to == number)
    }

    /// Returns the lowest of `count` partition numbers that neither has nor awaits a range.
    pub(super) fn first_emptied(&self, count: u32) -> Option<u32> {
        let owners = self.starts.iter().map(|&(_, owner)| owner);
        let used: BTreeSet<u32> = owners.chain(self.moves.iter().map(|one| one.range.to)).collect();
        (0..count).find(|number| !used.contains(number))
    }

    /// Plans the moves that give each of `count` partitions an equal range.
    ///
    /// Each current owner takes the new range that it overlaps most, so that few keys move. A donor
    /// gives up its outermost slots first, which keeps its own range contiguous.
    pub(super) fn plan_even(&self, count: u32) -> Vec<RangeMove> {
        let overlaps = self.overlaps(count);
        let mut largest_first = overlaps.clone();
        largest_first.sort_by_key(|one| std::cmp::Reverse((one.last - one.first) >> ROUNDING_BITS));
        let mut owners: Vec<Option<u32>> = vec![None; count as usize];
        let mut unplaced: BTreeSet<u32> = (0..count).collect();
        for RangeMove { from, to: share, .. } in largest_first {
            if owners[share as usize].is_none() && unplaced.remove(&from) {
                owners[share as usize] = Some(from);
            }
        }
        let owners: Vec<u32> =
            owners.into_iter().filter_map(|owner| owner.or_else(|| unplaced.pop_first())).collect();
        let moves =
            overlaps.into_iter().map(|one| RangeMove { to: owners[one.to as usize], ..one });
        let mut moves: Vec<RangeMove> = moves.filter(|one| one.from != one.to).collect();
        let kept = |from| owners.iter().position(|owner| *owner == from).unwrap_or(0) as u32;
        moves.sort_by_cached_key(|one| {
            let distance = one.first.abs_diff(even_start(kept(one.from), count));
            (one.from, std::cmp::Reverse(distance))
        });
        moves
    }

    /// Cuts the ranges at the bounds of `count` equal shares. `to` is the index of the share.
    fn overlaps(&self, count: u32) -> Vec<RangeMove> {
        let mut overlaps = Vec::new();
        let mut share = 0;
        for (range, from) in self.ranges() {
            let mut first = *range.start();
            while share + 1 < count && even_start(share + 1, count) <= *range.end() {
                let next = even_start(share + 1, count);
                if first < next {
                    overlaps.push(RangeMove { from, to: share, first, last: next - 1 });
                }
                first = next;
                share += 1;
            }
            overlaps.push(RangeMove { from, to: share, first, last: *range.end() });
        }
        overlaps
    }

    /// Records planned moves.
    pub(super) fn begin(&mut self, moves: &[RangeMove], recorded: ChangeIndex) {
        self.moves.extend(moves.iter().map(|&range| PendingMove { recorded, range }));
    }

    /// Marks the unfinished moves as recorded by this change, which restores their topic.
    pub(super) fn renew(&mut self, recorded: ChangeIndex) {
        self.moves.iter_mut().for_each(|one| one.recorded = recorded);
    }

    /// Drops the unfinished moves, which a mirror does not perform.
    pub(super) fn forget_moves(&mut self) {
        self.moves.clear();
    }

    /// Finishes a pending move: its slots now belong to the receiver.
    pub(super) fn switch(&mut self, pending: &PendingMove) {
        let RangeMove { to, first, last, .. } = pending.range;
        self.moves.retain(|one| one != pending);
        let above = last.checked_add(1).and_then(|next| Some((next, self.owner(next)?)));
        self.starts.retain(|(start, _)| !(first..=last).contains(start));
        self.starts.extend([(first, to)].into_iter().chain(above));
        self.starts.sort_unstable();
        self.starts.dedup_by_key(|(_, owner)| *owner);
    }

    /// Returns whether the table's invariants hold for a topic with `count` partitions.
    pub(crate) fn is_valid(&self, count: u32) -> bool {
        let is_within_donor = |one: &PendingMove| {
            let RangeMove { from, to, first, last } = one.range;
            let position = |slot| self.starts.partition_point(|&(start, _)| start <= slot);
            let is_one_range = first <= last && position(first) == position(last);
            is_one_range && self.owner(first) == Some(from) && to < count && to != from
        };
        self.starts.first().is_some_and(|&(first, _)| first == 0)
            && self.starts.is_sorted_by(|one, next| one.0 < next.0)
            && self.starts.iter().all(|&(_, owner)| owner < count)
            && self.moves.iter().all(is_within_donor)
    }
}

/// The low bits that are ignored when overlaps are compared, so that rounding decides no tie.
const ROUNDING_BITS: u32 = 8;

/// Returns the first slot of share `number` among `count` equal shares.
pub(super) fn even_start(number: u32, count: u32) -> u64 {
    ((u128::from(number) << 64) / u128::from(count)) as u64
}
