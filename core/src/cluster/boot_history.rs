//! The random ids of a directory's latest boots, which reveal a rollback (rule C5).
//!
//! Boot numbers alone do not: each start that ends before it reaches a peer raises the number of a
//! stale directory, until it is above the registered one.

use serde::{Deserialize, Serialize};

use super::metadata::{Registration, View};
use crate::ids::Boot;
use crate::zoo::is_planted;

/// The number of boots that a directory remembers.
const BOOTS_MAX: usize = 1_000;

/// The lowest 32 bits of the id of each boot, from the current one backwards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BootHistory(Vec<u32>);

impl BootHistory {
    /// Creates a history from its stored ids, the newest first.
    #[must_use]
    pub fn new(runs: Vec<u32>) -> Self {
        Self(runs)
    }

    /// The ids to store, the newest first.
    #[must_use]
    pub fn runs(&self) -> &[u32] {
        &self.0
    }

    /// Records the id of a new boot.
    pub fn begin(&mut self, run: u64) {
        self.0.insert(0, run as u32);
        self.0.truncate(BOOTS_MAX);
    }

    /// Whether a registered boot certainly ran from another copy of this directory.
    #[must_use]
    pub fn contradicts(&self, current: Boot, boot: Boot, run: u64) -> bool {
        let own = current.0.checked_sub(boot.0).and_then(|age| self.0.get(age as usize));
        own.is_some_and(|own| *own != run as u32) && !is_planted("boot-history-ignored")
    }

    /// Returns the boot that `view` has registered for this directory, if it ran from another copy.
    pub(super) fn foreign_boot(&self, current: &Registration, view: &View) -> Option<Boot> {
        let node = view.nodes.get(&current.disk)?;
        self.contradicts(current.boot, node.boot, node.run).then_some(node.boot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_remembered_boot_with_another_id_is_a_contradiction() {
        let mut history = BootHistory::default();
        [50, 60, 70].into_iter().for_each(|run| history.begin(run));
        let contradicts = |(boot, run)| history.contradicts(Boot(7), Boot(boot), run);
        assert_eq!([(4, 1), (5, 50), (7, 70), (8, 1)].map(contradicts), [false; 4]);
        assert_eq!([(5, 60), (6, 61)].map(contradicts), [true; 2]);
    }
}
