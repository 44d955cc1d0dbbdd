//! A set of offsets stored as ranges, which is compact because acknowledgements are mostly
//! contiguous.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};

use serde::{Deserialize, Serialize};

use crate::ids::Offset;

/// Half-open ranges of offsets, or of entry indexes.
///
/// Invariant, checked by [`RangeSet::check`]: no range is empty, and no two touch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct RangeSet<T: Ord = Offset>(BTreeMap<T, T>);

impl<T: Copy + Ord + Debug + Display> RangeSet<T> {
    /// The number of ranges.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// The range that contains `offset`.
    pub(crate) fn at(&self, offset: T) -> Option<(T, T)> {
        let (&first, &end) = self.0.range(..=offset).next_back()?;
        (offset < end).then_some((first, end))
    }

    /// Adds `first..end`, merging it with overlapping and adjacent ranges.
    pub(crate) fn insert(&mut self, mut first: T, mut end: T) {
        if first >= end {
            return;
        }
        if let Some((&before, &range_end)) = self.0.range(..=first).next_back()
            && range_end >= first
        {
            first = before;
            end = end.max(range_end);
        }
        while let Some((&next, &range_end)) = self.0.range(first..=end).next() {
            self.0.remove(&next);
            end = end.max(range_end);
        }
        self.0.insert(first, end);
    }

    /// Removes the lowest range if it starts at or below `offset`, and returns its end.
    pub(crate) fn pop_first_at(&mut self, offset: T) -> Option<T> {
        let first = self.0.first_entry()?;
        (*first.key() <= offset).then(|| first.remove())
    }

    /// The lowest offset.
    pub(crate) fn first(&self) -> Option<T> {
        self.0.keys().next().copied()
    }

    /// Removes the offsets below `below`.
    pub(crate) fn remove_below(&mut self, below: T) {
        let rest = self.at(below);
        self.0 = self.0.split_off(&below);
        self.0.extend(rest.map(|(_, end)| (below, end)));
    }

    /// Removes `first..end`.
    pub(crate) fn remove(&mut self, first: T, end: T) {
        for (range_first, range_end) in self.overlapping(first, end) {
            self.0.remove(&range_first);
            self.insert(range_first, first);
            self.insert(end, range_end);
        }
    }

    /// The lowest member at or above `from`.
    pub(crate) fn next_from(&self, from: T) -> Option<T> {
        let later = || self.0.range(from..).next().map(|(&first, _)| first);
        self.at(from).map(|_| from).or_else(later)
    }

    /// The ranges that overlap `first..end`, ascending.
    pub(crate) fn overlapping(&self, first: T, end: T) -> Vec<(T, T)> {
        let from = self.at(first).map_or(first, |(range_first, _)| range_first);
        self.0.range(from..end.max(from)).map(|(&first, &end)| (first, end)).collect()
    }

    /// The ranges, ascending.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (T, T)> {
        self.0.iter().map(|(&first, &end)| (first, end))
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        let mut last = None;
        for (first, end) in self.iter() {
            if last.is_some_and(|last| first <= last) || end <= first {
                return Err(format!(
                    "range {first}..{end} is empty or touches the previous end {last:?}"
                ));
            }
            last = Some(end);
        }
        Ok(())
    }
}
