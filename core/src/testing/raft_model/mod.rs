//! A checker for Raft's safety properties. It observes what every node stored, sent and applied,
//! and reports the first violation.
//!
//! It is not a Raft implementation. The properties are those of Ongaro and Ousterhout, "In Search
//! of an Understandable Consensus Algorithm" (2014), figure 3, plus the durability that they depend
//! on. Each node has one vote per term, so an implementation that ranks candidates within a term
//! must encode that rank in the terms that it reports. Memory grows with the log, so the model
//! suits only finite runs.

mod server;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::ids::NodeId;
use crate::state_machine::InvariantViolation;
use server::Server;

/// The index of an entry, and the term of the leader that created it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId {
    /// The term.
    pub term: u64,
    /// The log index, from 1.
    pub index: u64,
}

impl fmt::Display for LogId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} of term {}", self.index, self.term)
    }
}

/// The voter sets that must each reach a majority: one, or two during joint consensus.
pub type Voters = Vec<BTreeSet<NodeId>>;

/// An entry as a node stores it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    /// The entry's term and index.
    pub id: LogId,
    /// A hash of the entry's content.
    pub content: u64,
    /// The new voters, if this is a membership entry.
    pub voters: Option<Voters>,
}

/// The Raft state that a node recovered from its disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Recovered {
    /// The latest vote: its term and candidate.
    pub vote: Option<(u64, NodeId)>,
    /// The log entries, in order.
    pub log: Vec<Entry>,
    /// The last purged index.
    pub purged: u64,
    /// The last entry of the snapshot.
    pub snapshot: LogId,
    /// The voters as of the snapshot.
    pub voters: Voters,
}

/// An observable action of a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum RaftEvent {
    /// The process has started. Unsynced state is lost.
    Started,
    /// The node has recovered this state from its disk.
    Recovered(Recovered),
    /// The node has synced its vote.
    VoteStored {
        /// The term.
        term: u64,
        /// The candidate that got the vote.
        candidate: NodeId,
    },
    /// The node has synced the identity of the leader, and votes for no other node in the term.
    LeaderStored {
        /// The term.
        term: u64,
        /// The leader.
        leader: NodeId,
    },
    /// The node granted its vote to another node or to itself.
    VoteAnswered {
        /// The term.
        term: u64,
        /// The candidate that got the vote.
        candidate: NodeId,
    },
    /// The node became the leader.
    Elected {
        /// The term.
        term: u64,
    },
    /// The node submitted consecutive entries to its disk.
    Appended(Vec<Entry>),
    /// The node has synced its log up to this entry.
    Flushed(LogId),
    /// The node acknowledged its log up to an entry to a leader.
    AppendAnswered {
        /// The leader's term.
        term: u64,
        /// The last acknowledged entry.
        last: LogId,
    },
    /// The node truncated the end of its log.
    Truncated {
        /// The first removed index.
        from: u64,
    },
    /// The node has synced a complete snapshot.
    SnapshotStored {
        /// The last entry that the snapshot contains.
        last: LogId,
        /// The voters as of the snapshot.
        voters: Voters,
        /// Whether the snapshot came from another node.
        is_installed: bool,
    },
    /// The node purged the start of its log.
    Purged {
        /// The last removed index.
        upto: u64,
    },
    /// The node considers its log committed up to this entry.
    Committed(LogId),
    /// The node's state machine applied an entry.
    Applied {
        /// The entry's index.
        index: u64,
        /// The digest of the resulting state.
        digest: u64,
    },
}

/// Event counts, which show whether a run exercised each part of the protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct RaftCounts {
    /// Leaders elected.
    pub elections: u64,
    /// Votes granted.
    pub votes: u64,
    /// Entries committed.
    pub commits: u64,
    /// Entries applied, over all nodes.
    pub applied: u64,
    /// Log truncations.
    pub truncations: u64,
    /// Snapshots installed from another node.
    pub snapshots_installed: u64,
    /// Membership entries committed.
    pub membership_changes: u64,
    /// Log purges.
    pub purges: u64,
    /// Process starts.
    pub starts: u64,
}

/// The observed history of one Raft group.
#[derive(Clone, Debug, Default)]
pub struct RaftModel {
    servers: BTreeMap<NodeId, Server>,
    /// Every entry ever submitted to a disk, with its content hash and its predecessor.
    entries: BTreeMap<LogId, (u64, LogId)>,
    leaders: BTreeMap<u64, NodeId>,
    granted: BTreeMap<(NodeId, u64), NodeId>,
    committed: BTreeMap<u64, LogId>,
    /// The last entry committed during each term. An entry may be committed in a later term than
    /// the one that created it.
    committed_in: BTreeMap<u64, LogId>,
    digests: BTreeMap<u64, u64>,
    counts: RaftCounts,
}

fn describe_vote(vote: Option<(u64, NodeId)>) -> String {
    match vote {
        Some((term, candidate)) => format!("a vote for {candidate} in term {term}"),
        None => "no vote".to_owned(),
    }
}

fn violated(invariant: &'static str, detail: String) -> Result<(), InvariantViolation> {
    Err(InvariantViolation { invariant, detail })
}

impl RaftModel {
    /// Records and checks an action of a node.
    ///
    /// # Errors
    ///
    /// Returns the violated invariant, with details: ElectionSafety, LogMatching,
    /// LeaderCompleteness, StateMachineSafety, CommittedOnQuorum, VoteDurable, LogDurable,
    /// OneVotePerTerm or SnapshotCoversPurged.
    pub fn observe(&mut self, node: NodeId, event: &RaftEvent) -> Result<(), InvariantViolation> {
        let server = self.servers.entry(node).or_default();
        match event {
            RaftEvent::Started => {
                self.counts.starts += 1;
                server.start();
                self.check_snapshot_covers_purged(node)
            }
            RaftEvent::Recovered(found) => self.recover(node, found),
            RaftEvent::VoteStored { term, candidate } => self.store_vote(node, *term, *candidate),
            RaftEvent::LeaderStored { term, leader } => {
                match server.vote {
                    Some((known, _)) if known >= *term => {}
                    Some(_) | None => server.vote = Some((*term, *leader)),
                }
                Ok(())
            }
            RaftEvent::VoteAnswered { term, candidate } => self.vote(node, *term, *candidate),
            RaftEvent::Elected { term } => self.elect(node, *term),
            RaftEvent::Appended(entries) => {
                entries.iter().try_for_each(|entry| self.append(node, entry))
            }
            RaftEvent::Flushed(last) => {
                server.flush(*last);
                Ok(())
            }
            RaftEvent::AppendAnswered { term, last } => self.acknowledge(node, *term, *last),
            RaftEvent::Truncated { from } => self.truncate(node, *from),
            RaftEvent::SnapshotStored { last, voters, is_installed } => {
                self.counts.snapshots_installed += u64::from(*is_installed);
                let before = server.snapshot;
                server.take_snapshot(*last, voters.clone(), *is_installed);
                if last.index < before.index {
                    let detail = format!(
                        "{node} replaced its snapshot at entry {before} with one at {last}"
                    );
                    return violated("SnapshotCoversPurged", detail);
                }
                self.check_committed(node, *last, "a snapshot")
            }
            RaftEvent::Purged { upto } => {
                self.counts.purges += 1;
                server.purge(*upto);
                self.check_snapshot_covers_purged(node)
            }
            RaftEvent::Committed(last) => self.commit(node, *last),
            RaftEvent::Applied { index, digest } => self.apply(node, *index, *digest),
        }
    }

    /// Returns the event counts.
    #[must_use]
    pub fn counts(&self) -> RaftCounts {
        self.counts
    }

    fn recover(&mut self, node: NodeId, found: &Recovered) -> Result<(), InvariantViolation> {
        let server = self.servers.entry(node).or_default();
        let before = server.vote;
        let vote = found.vote;
        if before.is_some_and(|(term, _)| vote.is_none_or(|(found, _)| found < term)) {
            let detail = format!(
                "{node} had stored {}, but recovered {}",
                describe_vote(before),
                describe_vote(vote)
            );
            return violated("VoteDurable", detail);
        }
        if let Some(lost) = server.recover(found) {
            return violated("LogDurable", format!("{node} lost the synced entry {lost}"));
        }
        let is_other = |entry: &&Entry| {
            self.entries.get(&entry.id).is_none_or(|(content, _)| *content != entry.content)
        };
        if let Some(entry) = found.log.iter().find(is_other) {
            let detail = format!("{node} recovered entry {}, which no node wrote", entry.id);
            return violated("LogMatching", detail);
        }
        self.check_snapshot_covers_purged(node)
    }

    fn store_vote(
        &mut self,
        node: NodeId,
        term: u64,
        candidate: NodeId,
    ) -> Result<(), InvariantViolation> {
        let server = self.servers.entry(node).or_default();
        let before = server.vote.replace((term, candidate));
        match before {
            Some((old, other)) if old == term && other != candidate => {
                let detail =
                    format!("{node} stored votes for both {other} and {candidate} in term {term}");
                violated("OneVotePerTerm", detail)
            }
            Some((old, _)) if old > term => violated(
                "VoteDurable",
                format!("the stored term of node {node} decreased from {old} to {term}"),
            ),
            Some(_) | None => Ok(()),
        }
    }

    fn vote(
        &mut self,
        node: NodeId,
        term: u64,
        candidate: NodeId,
    ) -> Result<(), InvariantViolation> {
        self.counts.votes += 1;
        let first = *self.granted.entry((node, term)).or_insert(candidate);
        if first != candidate {
            let detail = format!("{node} voted for {first} and {candidate} in term {term}");
            return violated("OneVotePerTerm", detail);
        }
        let stored = self.servers.entry(node).or_default().vote;
        let holds = stored == Some((term, candidate)) || stored.is_some_and(|(t, _)| t > term);
        if holds {
            return Ok(());
        }
        // After a restart the node could vote again in this term.
        let detail = format!(
            "{node} voted for {candidate} in term {term}, but it has stored {}",
            describe_vote(stored)
        );
        violated("OneVotePerTerm", detail)
    }

    fn elect(&mut self, node: NodeId, term: u64) -> Result<(), InvariantViolation> {
        let first = *self.leaders.entry(term).or_insert(node);
        if first != node {
            return violated(
                "ElectionSafety",
                format!("{first} and {node} both lead in term {term}"),
            );
        }
        self.counts.elections += 1;
        let server = self.servers.entry(node).or_default();
        if server.vote != Some((term, node)) {
            let detail = format!(
                "{node} leads in term {term}, but it has stored {}",
                describe_vote(server.vote)
            );
            return violated("OneVotePerTerm", detail);
        }
        // Only earlier terms count: a node that learns late of its election in an old term is
        // deposed before it commits.
        let before = self.committed_in.range(..term).next_back();
        let Some((_, last)) = before else { return Ok(()) };
        if self.servers.entry(node).or_default().has(*last) {
            return Ok(());
        }
        let detail = format!("{node} leads in term {term} without the committed entry {last}");
        violated("LeaderCompleteness", detail)
    }

    fn append(&mut self, node: NodeId, entry: &Entry) -> Result<(), InvariantViolation> {
        let server = self.servers.entry(node).or_default();
        let before = server.last();
        server.append(entry);
        if before.index + 1 != entry.id.index {
            let detail = format!(
                "node {node} appended entry {}, whose index does not directly follow its last \
                 entry {before}",
                entry.id
            );
            return violated("LogMatching", detail);
        }
        let found = (entry.content, before);
        let known = *self.entries.entry(entry.id).or_insert(found);
        if known == found {
            return Ok(());
        }
        let (content, predecessor) = known;
        let detail = format!(
            "entry {} was first written with the hash {content:x} after entry {predecessor}, but \
             node {node} wrote it with {:x} after entry {before}",
            entry.id, entry.content
        );
        violated("LogMatching", detail)
    }

    fn acknowledge(
        &mut self,
        node: NodeId,
        term: u64,
        last: LogId,
    ) -> Result<(), InvariantViolation> {
        let server = self.servers.entry(node).or_default();
        // An acknowledgement to a leader that has since been deposed only had to be true at the
        // time of its request.
        let is_deposed = server.vote.is_some_and(|(newer, _)| newer > term);
        if server.has_durably(last) || is_deposed && server.had_durably(last) {
            return Ok(());
        }
        violated(
            "LogMatching",
            format!("{node} acknowledged entry {last}, which is not durable on its disk"),
        )
    }

    fn truncate(&mut self, node: NodeId, from: u64) -> Result<(), InvariantViolation> {
        self.counts.truncations += 1;
        let server = self.servers.entry(node).or_default();
        let committed = self.committed.range(from..).find(|(_, id)| server.has(**id));
        let lost = committed.map(|(_, id)| *id);
        server.truncate(from);
        match lost {
            Some(id) => {
                violated("LeaderCompleteness", format!("{node} truncated the committed entry {id}"))
            }
            None => Ok(()),
        }
    }

    fn check_snapshot_covers_purged(&mut self, node: NodeId) -> Result<(), InvariantViolation> {
        let server = self.servers.entry(node).or_default();
        if server.snapshot.index >= server.purged {
            return Ok(());
        }
        let purged = server.purged;
        let snapshot = server.snapshot;
        let detail =
            format!("{node} purged its log up to {purged}, but its snapshot ends at {snapshot}");
        violated("SnapshotCoversPurged", detail)
    }

    /// Checks that an entry which a node considers committed matches the entry known to be
    /// committed at that index.
    fn check_committed(
        &self,
        node: NodeId,
        id: LogId,
        what: &str,
    ) -> Result<(), InvariantViolation> {
        match self.committed.get(&id.index) {
            Some(known) if *known == id => Ok(()),
            // There is nothing to compare with below the first observed commit.
            None if self.committed.keys().next().is_none_or(|first| id.index < *first) => Ok(()),
            known => {
                let known = known.map_or_else(|| "unknown".to_owned(), LogId::to_string);
                let detail =
                    format!("{node} has {what} at entry {id}, but the committed entry is {known}");
                violated("StateMachineSafety", detail)
            }
        }
    }

    fn commit(&mut self, node: NodeId, last: LogId) -> Result<(), InvariantViolation> {
        let newest = self.committed.keys().next_back().copied().unwrap_or(0);
        if last.index <= newest {
            return self.check_committed(node, last, "a commit");
        }
        let first = self.servers.entry(node).or_default().clone();
        if !first.has(last) {
            return violated(
                "CommittedOnQuorum",
                format!("node {node} committed entry {last}, which is not in its log or snapshot"),
            );
        }
        // The voters come from the log of the leader that created or inherited the entry.
        let leader = self.leaders.values().next_back().and_then(|id| self.servers.get(id));
        let log = leader.filter(|leader| leader.has(last)).unwrap_or(&first);
        for set in log.voters() {
            let holds =
                |id: &&NodeId| self.servers.get(*id).is_some_and(|server| server.has_durably(last));
            let holders = set.iter().filter(holds).count();
            if holders * 2 <= set.len() {
                let detail = format!(
                    "node {node} committed entry {last} without a majority: only {holders} of \
                     {} voters have synced it",
                    set.len()
                );
                return violated("CommittedOnQuorum", detail);
            }
        }
        for id in first.range(newest + 1, last.index) {
            self.counts.commits += 1;
            self.counts.membership_changes += u64::from(first.is_membership_entry(id.index));
            self.committed.insert(id.index, id);
        }
        self.committed.insert(last.index, last);
        let term = first.vote.map_or(last.term, |(term, _)| term);
        self.committed_in.insert(term, last);
        Ok(())
    }

    fn apply(&mut self, node: NodeId, index: u64, digest: u64) -> Result<(), InvariantViolation> {
        self.counts.applied += 1;
        if !self.committed.contains_key(&index) {
            let detail = format!("{node} applied entry {index}, which no node has committed");
            return violated("StateMachineSafety", detail);
        }
        let first = *self.digests.entry(index).or_insert(digest);
        if first == digest {
            return Ok(());
        }
        let detail =
            format!("the state digest after entry {index} is {first:x}, but {digest:x} on {node}");
        violated("StateMachineSafety", detail)
    }
}
