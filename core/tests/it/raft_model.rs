//! Tests of the Raft safety checker: valid histories pass, and each violation is reported under the
//! right invariant.

use std::collections::BTreeSet;

use sprawl_core::ids::NodeId;
use sprawl_core::testing::raft_model::{Entry, LogId, RaftCounts, RaftEvent, RaftModel, Voters};

const NODES: [u64; 3] = [1, 2, 3];

fn id(term: u64, index: u64) -> LogId {
    LogId { term, index }
}

fn voters(ids: &[u64]) -> Voters {
    vec![ids.iter().copied().map(NodeId).collect::<BTreeSet<_>>()]
}

fn entry(term: u64, index: u64) -> Entry {
    let voters = (index == 1).then(|| voters(&NODES));
    Entry { id: id(term, index), content: term * 1_000 + index, voters }
}

fn appended(term: u64, indexes: std::ops::RangeInclusive<u64>) -> RaftEvent {
    RaftEvent::Appended(indexes.map(|index| entry(term, index)).collect())
}

fn stored(term: u64, candidate: u64) -> RaftEvent {
    RaftEvent::VoteStored { term, candidate: NodeId(candidate) }
}

fn voted(term: u64, candidate: u64) -> RaftEvent {
    RaftEvent::VoteAnswered { term, candidate: NodeId(candidate) }
}

/// A sequence of Raft events that is fed to the checker.
struct History {
    model: RaftModel,
}

fn append_acked(term: u64, last: LogId) -> RaftEvent {
    RaftEvent::AppendAnswered { term, last }
}

impl History {
    /// Starts a history in which node 1 leads term 1 and has committed two entries on all three
    /// nodes.
    fn new() -> Self {
        let mut history = Self { model: RaftModel::default() };
        for node in NODES {
            history.accept(node, stored(1, 1));
            history.accept(node, voted(1, 1));
        }
        history.accept(1, RaftEvent::Elected { term: 1 });
        for node in NODES {
            history.accept(node, appended(1, 1..=2));
            history.accept(node, RaftEvent::Flushed(id(1, 2)));
            history.accept(node, append_acked(1, id(1, 2)));
        }
        for node in NODES {
            history.accept(node, RaftEvent::Committed(id(1, 2)));
            history.accept(node, RaftEvent::Applied { index: 2, digest: 7 });
        }
        history
    }

    #[track_caller]
    fn accept(&mut self, node: u64, event: RaftEvent) {
        assert_eq!(self.model.observe(NodeId(node), &event), Ok(()), "{node} {event:?}");
    }

    #[track_caller]
    fn reject(&mut self, node: u64, event: RaftEvent, rule: &str) {
        let found = self.model.observe(NodeId(node), &event);
        assert_eq!(found.map_err(|broken| broken.invariant), Err(rule), "{node} {event:?}");
    }
}

#[test]
fn valid_history_passes_and_is_counted() {
    let mut history = History::new();
    // Node 3 crashes with an unreplicated entry, node 2 is elected, and node 3 returns.
    history.accept(3, stored(2, 3));
    history.accept(3, RaftEvent::Elected { term: 2 });
    history.accept(3, appended(2, 3..=4));
    history.accept(3, RaftEvent::Flushed(id(2, 3)));
    history.accept(3, RaftEvent::Started);
    for node in [1, 2] {
        history.accept(node, stored(3, 2));
        history.accept(node, voted(3, 2));
    }
    history.accept(2, RaftEvent::Elected { term: 3 });
    for node in [1, 2] {
        history.accept(node, appended(3, 3..=3));
        history.accept(node, RaftEvent::Flushed(id(3, 3)));
    }
    history.accept(2, RaftEvent::Committed(id(3, 3)));
    history.accept(3, RaftEvent::Truncated { from: 3 });
    history.accept(3, appended(3, 3..=3));
    // Node 1 takes a snapshot and purges its log. Node 3 installs the snapshot.
    let snapshot = |is_installed| RaftEvent::SnapshotStored {
        last: id(3, 3),
        voters: voters(&NODES),
        is_installed,
    };
    history.accept(1, snapshot(false));
    history.accept(1, RaftEvent::Purged { upto: 3 });
    history.accept(3, snapshot(true));
    history.accept(3, RaftEvent::Started);
    history.accept(3, RaftEvent::Applied { index: 3, digest: 9 });
    history.accept(2, RaftEvent::Applied { index: 3, digest: 9 });
    let expected = RaftCounts {
        elections: 3,
        votes: 5,
        commits: 3,
        applied: 5,
        truncations: 1,
        snapshots_installed: 1,
        membership_changes: 1,
        purges: 1,
        starts: 2,
    };
    assert_eq!(history.model.counts(), expected);
}

#[test]
fn detects_two_leaders_in_one_term() {
    let mut history = History::new();
    history.reject(2, RaftEvent::Elected { term: 1 }, "ElectionSafety");
}

#[test]
fn detects_two_votes_in_one_term() {
    let mut history = History::new();
    history.reject(3, stored(1, 2), "OneVotePerTerm");
    let mut history = History::new();
    history.accept(3, stored(2, 2));
    history.accept(3, voted(2, 2));
    history.reject(3, voted(2, 1), "OneVotePerTerm");
}

#[test]
fn detects_vote_that_is_not_durable() {
    let mut history = History::new();
    history.reject(3, voted(2, 2), "OneVotePerTerm");
    let mut history = History::new();
    history.reject(2, RaftEvent::Elected { term: 2 }, "OneVotePerTerm");
    let mut history = History::new();
    history.accept(3, stored(5, 2));
    history.reject(3, stored(4, 2), "VoteDurable");
}

#[test]
fn detects_mismatched_entries() {
    let mut history = History::new();
    history.accept(1, appended(1, 3..=3));
    let other = Entry { content: 1, ..entry(1, 3) };
    history.reject(2, RaftEvent::Appended(vec![other]), "LogMatching");
    let mut history = History::new();
    history.reject(2, appended(1, 4..=4), "LogMatching");
    // The same entry follows a different predecessor.
    let mut history = History::new();
    history.accept(1, appended(2, 3..=4));
    history.accept(2, appended(3, 3..=3));
    history.reject(2, appended(2, 4..=4), "LogMatching");
}

#[test]
fn detects_append_ack_before_flush() {
    let mut history = History::new();
    history.accept(2, appended(1, 3..=3));
    history.reject(2, append_acked(1, id(1, 3)), "LogMatching");
    history.accept(2, RaftEvent::Flushed(id(1, 3)));
    history.accept(2, append_acked(1, id(1, 3)));
    history.accept(2, RaftEvent::Started);
    history.accept(2, append_acked(1, id(1, 3)));
}

#[test]
fn truncated_entries_may_be_acked_only_to_a_former_leader() {
    let mut history = History::new();
    history.accept(2, appended(1, 3..=3));
    history.accept(2, RaftEvent::Flushed(id(1, 3)));
    history.accept(2, appended(1, 4..=4));
    history.accept(2, RaftEvent::LeaderStored { term: 2, leader: NodeId(3) });
    history.accept(2, RaftEvent::Truncated { from: 3 });
    history.accept(2, append_acked(1, id(1, 3)));
    history.reject(2, append_acked(1, id(1, 4)), "LogMatching");
    history.reject(2, append_acked(2, id(1, 3)), "LogMatching");
    history.accept(2, RaftEvent::Started);
    history.reject(2, append_acked(1, id(1, 3)), "LogMatching");
}

#[test]
fn detects_leader_missing_committed_entries() {
    let mut history = History::new();
    for node in [1, 2] {
        history.accept(node, appended(1, 3..=3));
        history.accept(node, RaftEvent::Flushed(id(1, 3)));
    }
    history.accept(1, RaftEvent::Committed(id(1, 3)));
    history.accept(3, stored(2, 3));
    history.reject(3, RaftEvent::Elected { term: 2 }, "LeaderCompleteness");
    history.reject(2, RaftEvent::Truncated { from: 3 }, "LeaderCompleteness");
}

#[test]
fn late_election_may_miss_entries_committed_in_later_terms() {
    let mut history = History::new();
    history.accept(3, stored(2, 3));
    for node in [1, 2] {
        history.accept(node, stored(3, 1));
        history.accept(node, appended(3, 3..=3));
        history.accept(node, RaftEvent::Flushed(id(3, 3)));
    }
    history.accept(1, RaftEvent::Elected { term: 3 });
    history.accept(1, RaftEvent::Committed(id(3, 3)));
    history.accept(3, RaftEvent::Elected { term: 2 });
    history.accept(3, stored(4, 3));
    history.reject(3, RaftEvent::Elected { term: 4 }, "LeaderCompleteness");
}

#[test]
fn detects_commit_without_durable_quorum() {
    let mut history = History::new();
    for node in [1, 2] {
        history.accept(node, appended(1, 3..=3));
    }
    history.accept(1, RaftEvent::Flushed(id(1, 3)));
    history.reject(1, RaftEvent::Committed(id(1, 3)), "CommittedOnQuorum");
    history.accept(2, RaftEvent::Flushed(id(1, 3)));
    history.accept(1, RaftEvent::Committed(id(1, 3)));
    // Under joint consensus, both voter sets need a quorum.
    let both = vec![voters(&NODES).remove(0), voters(&[3, 4, 5]).remove(0)];
    let change = Entry { voters: Some(both), ..entry(1, 4) };
    for node in [1, 2] {
        history.accept(node, RaftEvent::Appended(vec![change.clone()]));
        history.accept(node, RaftEvent::Flushed(id(1, 4)));
    }
    history.reject(1, RaftEvent::Committed(id(1, 4)), "CommittedOnQuorum");
}

#[test]
fn detects_diverging_state_machines() {
    let mut history = History::new();
    history.reject(1, RaftEvent::Applied { index: 2, digest: 8 }, "StateMachineSafety");
    history.reject(1, RaftEvent::Applied { index: 3, digest: 8 }, "StateMachineSafety");
    history.reject(1, RaftEvent::Committed(id(2, 2)), "StateMachineSafety");
}

#[test]
fn detects_purge_beyond_snapshot() {
    let mut history = History::new();
    history.reject(1, RaftEvent::Purged { upto: 2 }, "SnapshotCoversPurged");
    let mut history = History::new();
    let last = id(1, 1);
    let voters = voters(&NODES);
    history.accept(1, RaftEvent::SnapshotStored { last, voters, is_installed: false });
    history.accept(1, RaftEvent::Purged { upto: 1 });
    history.reject(1, RaftEvent::Purged { upto: 2 }, "SnapshotCoversPurged");
    history.reject(1, RaftEvent::Started, "SnapshotCoversPurged");
}

#[test]
fn detects_snapshot_overwriting_a_newer_one() {
    let mut history = History::new();
    let stored = |index| RaftEvent::SnapshotStored {
        last: id(1, index),
        voters: voters(&NODES),
        is_installed: false,
    };
    history.accept(1, stored(2));
    history.accept(1, stored(2));
    history.reject(1, stored(1), "SnapshotCoversPurged");
}
