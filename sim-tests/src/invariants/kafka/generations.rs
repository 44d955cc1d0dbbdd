//! OneAssignmentPerGeneration, ZombieCommitIsRefused and FetchedOffsetIsCurrent, checked on the
//! responses to the members of one Kafka group.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::invariants::Findings;

#[derive(Debug)]
struct Commit {
    generation: i32,
    /// The newest generation that was known to be complete when the commit was sent.
    complete: i32,
    sent: Duration,
    acknowledged: Option<Duration>,
}

/// The assignments of a group, and its commits for one partition.
#[derive(Debug, Default)]
pub(crate) struct GenerationHistory {
    /// The id of the assignment of each complete generation.
    assignments: BTreeMap<i32, u64>,
    /// The commits, by their offset. Each has its own, and is sent once.
    commits: BTreeMap<i64, Commit>,
}

impl GenerationHistory {
    /// Checks the id of the assignment in a SyncGroup response.
    pub(crate) fn on_synced(&mut self, generation: i32, assignment: u64, findings: &Findings) {
        if *self.assignments.entry(generation).or_insert(assignment) != assignment {
            let detail = format!("generation {generation} has two assignments");
            findings.violated("OneAssignmentPerGeneration", detail);
        }
    }

    /// Registers a commit before it is sent, and returns its offset, which is at least 1.
    pub(crate) fn add_commit(&mut self, generation: i32, sent: Duration) -> i64 {
        let complete = self.assignments.keys().next_back().copied().unwrap_or(0);
        let offset = self.commits.len() as i64 + 1;
        self.commits.insert(offset, Commit { generation, complete, sent, acknowledged: None });
        offset
    }

    pub(crate) fn on_committed(&mut self, offset: i64, now: Duration, findings: &Findings) {
        let commit = self.commits.get_mut(&offset).expect("the commit is registered");
        commit.acknowledged = Some(now);
        let generation = commit.generation;
        let complete = commit.complete;
        if generation < complete {
            let detail = format!("generation {generation} committed after generation {complete}");
            findings.violated("ZombieCommitIsRefused", detail);
        }
    }

    /// Checks the response to an offset fetch that was sent at `sent`. A commit with an unknown
    /// outcome may take effect at any later time.
    pub(crate) fn on_fetched(&self, offset: i64, sent: Duration, findings: &Findings) {
        let is_before = |commit: &Commit, time| commit.acknowledged.is_some_and(|at| at < time);
        let newest = self.commits.iter().rfind(|(_, commit)| is_before(commit, sent));
        let Some((newest, commit)) = newest else { return };
        if self.commits.get(&offset).is_none_or(|fetched| is_before(fetched, commit.sent)) {
            let detail = format!("offset {offset} was fetched after the commit of {newest}");
            findings.violated("FetchedOffsetIsCurrent", detail);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};

    #[test]
    fn complete_generation_has_one_assignment_and_fences_earlier_ones() {
        let mut history = GenerationHistory::default();
        let now = Duration::ZERO;
        let early = history.add_commit(1, now);
        assert_eq!(violations_of(|all| history.on_synced(2, 7, all)), HOLDS);
        assert_eq!(
            violations_of(|all| history.on_synced(2, 8, all)),
            ["OneAssignmentPerGeneration"]
        );
        let late = history.add_commit(1, now);
        assert_eq!(violations_of(|all| history.on_committed(early, now, all)), HOLDS);
        let found = violations_of(|all| history.on_committed(late, now, all));
        assert_eq!(found, ["ZombieCommitIsRefused"]);
    }

    #[test]
    fn fetch_returns_the_newest_commit_or_one_with_an_unknown_outcome() {
        let mut history = GenerationHistory::default();
        let at = Duration::from_secs;
        let [unknown, old, new] = [0, 2, 4].map(|sent| history.add_commit(1, at(sent)));
        history.on_committed(old, at(3), &Findings::default());
        history.on_committed(new, at(5), &Findings::default());
        let fetched = |offset| violations_of(|all| history.on_fetched(offset, at(6), all));
        assert_eq!([fetched(unknown), fetched(new)], [HOLDS; 2]);
        assert_eq!([fetched(old), fetched(-1)], [["FetchedOffsetIsCurrent"]; 2]);
    }
}
