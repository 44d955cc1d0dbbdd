//! One node in the Raft model: its vote, log and snapshot, in memory and on disk.

use std::collections::{BTreeMap, BTreeSet};

use super::{Entry, LogId, Recovered, Voters};
use crate::ids::NodeId;

/// The observed state of one node.
#[derive(Clone, Debug, Default)]
pub(super) struct Server {
    pub(super) vote: Option<(u64, NodeId)>,
    /// The last purged index.
    pub(super) purged: u64,
    /// The last entry of the newest snapshot.
    pub(super) snapshot: LogId,
    /// The voters as of the snapshot.
    snapshot_voters: Voters,
    /// The terms of the log's entries, by index.
    log: BTreeMap<u64, u64>,
    /// The voters of each membership entry, by index.
    voters: BTreeMap<u64, Voters>,
    /// The last synced index.
    durable: u64,
    /// Synced entries that this process has since truncated.
    truncated: BTreeSet<LogId>,
}

impl Server {
    pub(super) fn start(&mut self) {
        self.truncate(self.durable.max(self.purged) + 1);
        self.truncated.clear();
    }

    /// Replaces the node's state with the state recovered from disk. Returns an entry that had been
    /// synced but was not recovered, if any.
    pub(super) fn recover(&mut self, found: &Recovered) -> Option<LogId> {
        let vote = found.vote;
        let snapshot_voters = found.voters.clone();
        let purged = found.purged;
        let snapshot = found.snapshot;
        let after = Self { vote, purged, snapshot, snapshot_voters, ..Self::default() };
        let before = std::mem::replace(self, after);
        found.log.iter().for_each(|entry| self.append(entry));
        self.durable = self.last().index;
        let durable = before.log.range(..=before.durable);
        let mut synced = durable.map(|(&index, &term)| LogId { term, index });
        synced.find(|id| !self.has(*id))
    }

    pub(super) fn last(&self) -> LogId {
        let last = self.log.last_key_value().map(|(&index, &term)| LogId { term, index });
        last.unwrap_or(self.snapshot).max_index(self.snapshot)
    }

    pub(super) fn append(&mut self, entry: &Entry) {
        self.truncate(entry.id.index);
        self.log.insert(entry.id.index, entry.id.term);
        if let Some(voters) = &entry.voters {
            self.voters.insert(entry.id.index, voters.clone());
        }
    }

    pub(super) fn flush(&mut self, last: LogId) {
        if self.has(last) {
            self.durable = self.durable.max(last.index);
        }
    }

    pub(super) fn truncate(&mut self, from: u64) {
        let removed = self.log.split_off(&from);
        let synced = removed.into_iter().take_while(|(index, _)| *index <= self.durable);
        self.truncated.extend(synced.map(|(index, term)| LogId { term, index }));
        self.voters.split_off(&from);
        self.durable = self.durable.min(from.saturating_sub(1));
    }

    /// Records a snapshot. Installing a snapshot from another node discards the log, unless the log
    /// contains the snapshot's last entry.
    pub(super) fn take_snapshot(&mut self, last: LogId, voters: Voters, is_installed: bool) {
        if is_installed && !self.has(last) {
            self.log.clear();
            self.voters.clear();
        }
        self.snapshot = last;
        self.snapshot_voters = voters;
        self.durable = self.durable.max(last.index);
    }

    pub(super) fn purge(&mut self, upto: u64) {
        self.purged = self.purged.max(upto);
        self.log = self.log.split_off(&(upto + 1));
    }

    /// Returns whether the log has this entry, or the snapshot covers its index.
    pub(super) fn has(&self, id: LogId) -> bool {
        self.log.get(&id.index) == Some(&id.term) || self.snapshot.index >= id.index
    }

    pub(super) fn has_durably(&self, id: LogId) -> bool {
        self.has(id) && (self.durable >= id.index || self.snapshot.index >= id.index)
    }

    /// Returns whether the entry was synced and later truncated.
    pub(super) fn had_durably(&self, id: LogId) -> bool {
        self.truncated.contains(&id)
    }

    /// Returns the voters of the latest membership entry.
    pub(super) fn voters(&self) -> &Voters {
        let newest = self.voters.last_key_value();
        let newest = newest.filter(|(index, _)| **index > self.snapshot.index);
        newest.map_or(&self.snapshot_voters, |(_, voters)| voters)
    }

    pub(super) fn is_membership_entry(&self, index: u64) -> bool {
        self.voters.contains_key(&index)
    }

    /// Returns the log entries in an inclusive range of indexes.
    pub(super) fn range(&self, from: u64, to: u64) -> impl Iterator<Item = LogId> {
        self.log.range(from..=to).map(|(&index, &term)| LogId { term, index })
    }
}

impl LogId {
    fn max_index(self, other: Self) -> Self {
        if other.index > self.index { other } else { self }
    }
}
