//! Invariants across all replicas of a partition, checked after every step.

use std::collections::BTreeMap;

use bytes::Bytes;
use sprawl_core::broker::log::WriteBatch;
use sprawl_core::cluster::metadata::IsrState;
use sprawl_core::cluster::topic::Durability;
use sprawl_core::ids::*;

use super::ReplicaCluster;

/// The history of the partition that the invariants are checked against.
#[derive(Default)]
pub(crate) struct Checker {
    /// The entry that each leader epoch wrote at each index.
    entries: BTreeMap<(Epoch, EntryIndex), Bytes>,
    /// The committed entry at each index.
    committed: BTreeMap<u64, Bytes>,
    /// The entries that the whole ISR had received, which may have been acknowledged to a client.
    received: BTreeMap<u64, Bytes>,
    /// The highest commit index that each boot has known.
    commits: BTreeMap<(DiskId, Boot), EntryIndex>,
    /// For each backfilling member, the first index after the snapshot that it joined the ISR with.
    backfilling: BTreeMap<DiskId, u64>,
    /// The state digest at each commit index.
    states: BTreeMap<EntryIndex, u64>,
    violations: Vec<String>,
}

impl Checker {
    /// Records a replica's write.
    pub(crate) fn on_write(&mut self, store: &WriteBatch) {
        for record in &store.records {
            let epoch = record.header().epoch;
            let index = record.header().index;
            let entry =
                self.entries.entry((epoch, index)).or_insert_with(|| record.bytes().clone());
            if entry != record.bytes() {
                self.violations.push(format!("EpochIndexNamesOneEntry: ({epoch}, {index})"));
            }
        }
    }

    /// Resets a boot's commit index after its replica is erased.
    pub(crate) fn on_erase(&mut self, process: (DiskId, Boot)) {
        self.commits.remove(&process);
    }

    /// Returns the highest index that was ever committed.
    pub(crate) fn committed(&self) -> u64 {
        self.committed.last_key_value().map_or(0, |(index, _)| *index)
    }
}

impl ReplicaCluster {
    /// Checks all invariants, and returns the first violation.
    pub(crate) fn check(&mut self) -> Result<(), String> {
        self.record_received();
        self.check_commits();
        self.check_in_sync();
        if let Some(disk) = self.env.corrupt.first() {
            let violation = format!("{disk} was reported as corrupt, but no disk is");
            self.env.checker.violations.push(violation);
        }
        match self.env.checker.violations.first() {
            Some(first) => Err(first.clone()),
            None => Ok(()),
        }
    }

    /// Records the entries for AcknowledgedIsKept: with `replicated` durability, entries that the
    /// whole ISR received must be committed, unless there was an unclean election.
    fn record_received(&mut self) {
        let partition = self.partition();
        if partition.config.durability == Durability::Fsync || partition.trusted > 0 {
            return self.env.checker.received.clear();
        }
        let checker = &mut self.env.checker;
        for process in self.nodes.iter().filter_map(|node| node.process.as_ref()) {
            let last = process.replication.received_by_all();
            for index in process.replica.commit().0 + 1..=last.0 {
                let epoch =
                    process.replica.epoch_at(EntryIndex(index)).expect("entry is in the log");
                let bytes = checker.entries[&(epoch, EntryIndex(index))].clone();
                checker.received.entry(index).or_insert(bytes);
            }
        }
    }

    /// Checks CommitNeverRegresses and LogsAgreeBelowCommit. Each replica asserts NoCutBelowCommit
    /// itself; across replicas it follows from these two and InSyncHoldsCommitted.
    fn check_commits(&mut self) {
        let checker = &mut self.env.checker;
        for node in &self.nodes {
            let Some(process) = &node.process else { continue };
            let commit = process.replica.commit();
            let known = checker.commits.entry((node.disk, node.boot)).or_default();
            if commit < *known {
                checker.violations.push(format!("CommitNeverRegresses: {known} to {commit}"));
            }
            if process.replica.is_filling() {
                continue;
            }
            let state = process.replica.state_digest();
            if *checker.states.entry(commit).or_insert(state) != state {
                checker.violations.push(format!("StatesAgree: {} at {commit}", node.disk));
            }
            // Skip the entries that were already compared for this boot.
            let first = if *known == EntryIndex(0) { 1 } else { known.0 + 1 };
            *known = commit.max(*known);
            for index in first.max(process.replica.begins().0)..=commit.0 {
                let Some(bytes) = node.storage.log.get(&index) else {
                    let disk = node.disk;
                    checker
                        .violations
                        .push(format!("InSyncHoldsCommitted: {disk} applied {index}"));
                    continue;
                };
                let committed = checker.committed.entry(index).or_insert_with(|| bytes.clone());
                if checker.received.get(&index).is_some_and(|received| received != committed) {
                    checker.violations.push(format!("AcknowledgedIsKept: entry {index}"));
                }
                if committed != bytes {
                    let disk = node.disk;
                    checker
                        .violations
                        .push(format!("LogsAgreeBelowCommit: entry {index} on {disk}"));
                }
            }
        }
    }

    /// Checks InSyncHoldsCommitted: every ISR member that is not marked lost has all committed
    /// entries on disk. A backfilling member needs only those after its snapshot.
    fn check_in_sync(&mut self) {
        let partition = self.partition();
        let is_backfilling = |disk: DiskId| {
            partition.member(disk).is_some_and(|member| member.state == IsrState::Tail)
        };
        self.env.checker.backfilling.retain(|disk, _| is_backfilling(*disk));
        for member in partition.in_sync.iter().filter(|one| one.state != IsrState::Lost) {
            let storage = &self.nodes[self.position(member.disk)].storage;
            let replica = storage.recover();
            let first_required = is_backfilling(member.disk).then(|| {
                let first = self.env.checker.backfilling.entry(member.disk);
                *first.or_insert(replica.commit().next().0)
            });
            // Trimmed entries are not required.
            let start = storage.start.max(first_required.unwrap_or_default());
            let differs = |(index, bytes): &(&u64, &Bytes)| {
                **index >= start && storage.log.get(*index) != Some(*bytes)
            };
            // Search from the end, because the latest entries are lost first.
            if let Some((index, _)) = self.env.checker.committed.iter().rev().find(differs) {
                let disk = member.disk;
                let violation = format!("InSyncHoldsCommitted: {disk} does not have entry {index}");
                self.env.checker.violations.push(violation);
            }
            if first_required.is_none()
                && (replica.begins().0 < storage.start || replica.is_filling())
            {
                let violation =
                    format!("InSyncHoldsCommitted: {} is missing retained entries", member.disk);
                self.env.checker.violations.push(violation);
            }
        }
    }
}
