//! CommitNeverRegresses: within one boot, a partition's commit index never decreases.

use std::collections::BTreeMap;

use sprawl_core::ids::{EntryIndex, PartitionId};

use super::Findings;

/// Remembers the commit index of each partition.
#[derive(Debug, Default)]
pub(crate) struct CommitNeverRegresses {
    commits: BTreeMap<PartitionId, EntryIndex>,
}

impl CommitNeverRegresses {
    /// Forgets all commit indexes, because a new process resumes from what its disk holds.
    pub(crate) fn on_restart(&mut self) {
        self.commits.clear();
    }

    /// Checks a partition's commit index after a step.
    pub(crate) fn on_step(&mut self, id: PartitionId, commit: EntryIndex, findings: &Findings) {
        if let Some(before) = self.commits.insert(id, commit).filter(|before| *before > commit) {
            let detail =
                format!("partition {id}: the commit index decreased from {before} to {commit}");
            findings.violated("CommitNeverRegresses", detail);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_index_may_decrease_only_across_a_restart() {
        let findings = Findings::default();
        let mut commits = CommitNeverRegresses::default();
        for commit in [1, 4, 4] {
            commits.on_step(PartitionId(1), EntryIndex(commit), &findings);
        }
        commits.on_restart();
        commits.on_step(PartitionId(1), EntryIndex(2), &findings);
        assert!(findings.violations().is_empty());
        commits.on_step(PartitionId(1), EntryIndex(1), &findings);
        assert!(findings.violations().contains_key("CommitNeverRegresses"));
    }
}
