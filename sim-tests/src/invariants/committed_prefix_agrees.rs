//! CommittedPrefixAgrees: two replicas of a partition that have applied the same index have applied
//! the same entries.

use std::collections::BTreeMap;

use sprawl_core::ids::{EntryIndex, PartitionId};

use super::Findings;

/// Remembers the observed hash chains of all replicas.
#[derive(Debug, Default)]
pub(crate) struct CommittedPrefixAgrees {
    /// For each observed index, the hash of the log up to it, and the first machine seen to have
    /// applied it.
    chains: BTreeMap<(PartitionId, EntryIndex), (u64, usize)>,
}

impl CommittedPrefixAgrees {
    /// Checks the hash chain of a replica that has applied all entries up to an index.
    pub(crate) fn on_applied(
        &mut self,
        machine: usize,
        partition: PartitionId,
        commit: EntryIndex,
        chain: u64,
        findings: &Findings,
    ) {
        let (known, first) = *self.chains.entry((partition, commit)).or_insert((chain, machine));
        if known != chain {
            let detail = format!(
                "partition {partition} up to {commit}: machine {machine} has hash {chain:x}, but \
                 machine {first} had {known:x} earlier"
            );
            findings.violated("CommittedPrefixAgrees", detail);
        }
    }

    /// Returns the first machine that was seen to have applied a partition's log up to an index.
    pub(crate) fn first_at(&self, partition: PartitionId, index: EntryIndex) -> Option<usize> {
        self.chains.get(&(partition, index)).map(|(_, first)| *first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, P, violations_of};

    #[test]
    fn replicas_may_lag_but_not_diverge() {
        let mut prefixes = CommittedPrefixAgrees::default();
        let mut applied = |machine, commit, chain| {
            violations_of(|findings| {
                prefixes.on_applied(machine, P, EntryIndex(commit), chain, findings)
            })
        };
        assert_eq!([applied(0, 5, 0xa), applied(1, 4, 0xb), applied(1, 5, 0xa)], [HOLDS; 3]);
        assert_eq!(applied(2, 5, 0xb), ["CommittedPrefixAgrees"]);
        assert_eq!(prefixes.first_at(P, EntryIndex(5)), Some(0));
    }
}
