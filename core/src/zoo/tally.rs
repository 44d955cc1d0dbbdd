//! The state of a leader that counts responses instead of followers.

#[cfg(zoo)]
use super::is_planted;

/// Counts follower responses per entry, regardless of sender, for the bug `answers-counted`.
#[cfg(zoo)]
#[derive(Debug, Default)]
pub struct Tally(std::collections::BTreeMap<crate::ids::EntryIndex, usize>);

/// No-op response counter, used without `--cfg zoo`.
#[cfg(not(zoo))]
#[derive(Debug, Default)]
pub struct Tally(());

#[cfg(zoo)]
impl Tally {
    /// Counts a response that acknowledges entries up to `held`.
    pub fn count(&mut self, held: crate::ids::EntryIndex) {
        *self.0.entry(held).or_insert(0) += 1;
    }

    /// Returns the last entry with at least `answers` responses, or 0 if the bug is not planted.
    #[must_use]
    pub fn reached(&self, answers: usize) -> crate::ids::EntryIndex {
        if !is_planted("answers-counted") {
            return crate::ids::EntryIndex::default();
        }
        let enough = |(_, count): &(_, &usize)| **count >= answers;
        let last = self.0.iter().rev().find(enough).map(|(index, _)| *index);
        last.unwrap_or_default()
    }

    /// Drops the counts of entries below `before`.
    pub fn forget(&mut self, before: crate::ids::EntryIndex) {
        self.0 = self.0.split_off(&before);
    }
}

#[cfg(not(zoo))]
impl Tally {
    /// No-op without `--cfg zoo`.
    #[inline]
    pub const fn count(&mut self, _: crate::ids::EntryIndex) {}

    /// Always 0 without `--cfg zoo`.
    #[must_use]
    #[inline]
    pub const fn reached(&self, _: usize) -> crate::ids::EntryIndex {
        crate::ids::EntryIndex(0)
    }

    /// No-op without `--cfg zoo`.
    #[inline]
    pub const fn forget(&mut self, _: crate::ids::EntryIndex) {}
}
