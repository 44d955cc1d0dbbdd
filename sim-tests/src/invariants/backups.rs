//! BackupIsConsistent, checked on a chain of writes to several partitions, each of which is sent
//! after the response to the one before it.

use std::collections::BTreeSet;

use super::Findings;

/// The numbers of the chain's acknowledged writes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Chain(pub(crate) BTreeSet<u64>);

impl Chain {
    /// Checks that a backup has every acknowledged write that precedes one of its own.
    pub(crate) fn check_cut(&self, restored: &BTreeSet<u64>, findings: &Findings) {
        let Some(last) = restored.last() else { return };
        if let Some(lost) = self.0.range(..last).find(|one| !restored.contains(one)) {
            let detail = format!("a backup has write {last}, but not the earlier write {lost}");
            findings.violated("BackupIsConsistent", detail);
        }
    }
}

/// Checks that a backup has all that was acknowledged before it began.
pub(crate) fn check_holds<T: Ord + std::fmt::Display>(
    what: &str,
    due: &BTreeSet<T>,
    restored: &BTreeSet<T>,
    findings: &Findings,
) {
    if let Some(lost) = due.difference(restored).next() {
        let detail = format!("a backup lacks what was acknowledged before it began: {what} {lost}");
        findings.violated("BackupHoldsAcknowledged", detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};

    #[test]
    fn cut_may_lack_only_the_end_of_the_chain_and_unacknowledged_writes() {
        let chain = Chain(BTreeSet::from([0, 1, 3, 4]));
        let check = |has: &[u64]| {
            violations_of(|findings| chain.check_cut(&has.iter().copied().collect(), findings))
        };
        assert_eq!(check(&[]), HOLDS);
        assert_eq!(check(&[0, 1, 3]), HOLDS);
        assert_eq!(check(&[0, 2]), ["BackupIsConsistent"]);
    }

    #[test]
    fn backup_may_have_more_than_is_due_but_not_less() {
        let [few, many] = [BTreeSet::from([1]), BTreeSet::from([1, 2])];
        assert_eq!(violations_of(|findings| check_holds("it", &few, &many, findings)), HOLDS);
        let lost = violations_of(|findings| check_holds("it", &many, &few, findings));
        assert_eq!(lost, ["BackupHoldsAcknowledged"]);
    }
}
