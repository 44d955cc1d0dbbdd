//! Polls the applied state and the disks of all replicas, to check CommittedPrefixAgrees and
//! InSyncHoldsCommitted.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::status::{PartitionStatus, ShardStatus};
use sprawl_core::cluster::metadata::IsrState;
use sprawl_core::ids::{DiskId, EntryIndex, PartitionId};
use sprawl_io::handle::NodeHandle;

use super::endpoints::Endpoints;
use super::machine::Machine;
use super::observer::ClusterObserver;
use crate::env::disk::SimDisk;
use crate::invariants::{CommittedPrefixAgrees, Findings, ReplicaOnDisk};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A node that does not respond within this time is skipped until the next poll.
const POLL_TIMEOUT: Duration = Duration::from_millis(50);

/// Tracks and checks what the replicas of a run have applied. Clones share the state.
#[derive(Clone)]
pub(super) struct ReplicaChecker {
    findings: Findings,
    observer: ClusterObserver,
    inner: Arc<Mutex<AppliedState>>,
}

#[derive(Default)]
struct AppliedState {
    chains: CommittedPrefixAgrees,
    /// The highest index of each partition that any replica has applied.
    committed: BTreeMap<PartitionId, EntryIndex>,
    /// The last committed entries by partition and index, each copied from the disk of the first
    /// machine seen to apply it.
    entries: BTreeMap<(PartitionId, EntryIndex), Bytes>,
}

impl ReplicaChecker {
    pub(super) fn new(findings: Findings, observer: ClusterObserver) -> Self {
        Self { findings, observer, inner: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, AppliedState> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Polls all machines until the run ends.
    pub(super) async fn run(self, endpoints: Endpoints) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let machines = endpoints.all();
            for machine in &machines {
                if let Some(node) = machine.handle() {
                    self.poll_node(machine.number, &node).await;
                    if machine.handle().is_some() && machine.disk_defect().is_none() {
                        self.record_entries(machine.number, &machine.disk());
                    }
                }
            }
            self.check_disks(&machines);
        }
    }

    /// Checks all disks against the entries known to be committed.
    pub(super) fn check_disks(&self, machines: &[Machine]) {
        let view = self.observer.newest_view();
        for machine in machines {
            let member = self.observer.raft_id(machine.number);
            if let Some(id) = member.and_then(|member| view.nodes.disk_of(member)) {
                self.check_disk(machine.number, id, &machine.disk());
            }
        }
    }

    /// Records and checks the commit index and hash chain of each replica on a node.
    pub(super) async fn poll_node(&self, machine: usize, node: &NodeHandle) {
        let Ok(Some(shards)) = tokio::time::timeout(POLL_TIMEOUT, node.describe()).await else {
            return;
        };
        self.on_status(machine, &shards);
    }

    /// Returns the highest index of a partition that any replica was seen to apply.
    pub(super) fn committed(&self, partition: PartitionId) -> EntryIndex {
        self.lock().committed.get(&partition).copied().unwrap_or_default()
    }

    /// Like `poll_node`, given the status of the node's shards.
    pub(super) fn on_status(&self, machine: usize, shards: &[ShardStatus]) {
        let view = self.observer.newest_view();
        let mut applied = self.lock();
        let AppliedState { chains, committed, .. } = &mut *applied;
        for held in shards.iter().flat_map(|shard| &shard.partitions) {
            let PartitionStatus { partition, commit, chain, .. } = held;
            // An unclean election gives up committed entries.
            if view
                .partitions
                .get(partition)
                .is_some_and(|it| view.settings.unclean_epoch(it).is_some())
            {
                continue;
            }
            // A leader that loads a backup reports the backup's commit index before it has the
            // entries. It has promised nothing until it serves (rule BK6).
            let origin = view.partitions.get(partition).and_then(|known| known.origin);
            let has_served = held.serving || committed.contains_key(partition);
            if !has_served && origin.is_some_and(|origin| origin.is_in_backup()) {
                continue;
            }
            let known = committed.entry(*partition).or_default();
            *known = (*known).max(*commit);
            chains.on_applied(machine, *partition, *commit, *chain, &self.findings);
        }
    }

    /// Copies the last committed entries from a machine's disk, if it was the first seen to apply
    /// them.
    pub(super) fn record_entries(&self, machine: usize, disk: &SimDisk) {
        let mut applied = self.lock();
        let AppliedState { chains, committed, entries } = &mut *applied;
        for (&partition, &at) in &*committed {
            let is_first = chains.first_at(partition, at) == Some(machine);
            let is_intact = !self.observer.is_corrupt(machine, partition);
            if is_first && is_intact && !entries.contains_key(&(partition, at)) {
                let entry = disk.entry(partition, at);
                entry.into_iter().for_each(|entry| drop(entries.insert((partition, at), entry)));
            }
        }
    }

    /// Checks a machine's disk against the committed entries, whether or not a process runs on it.
    ///
    /// The view is at least as new as any that a leader has committed under. Each ISR member that
    /// has not lost its data was therefore in every earlier ISR, or had caught up when it joined.
    pub(super) fn check_disk(&self, machine: usize, id: DiskId, disk: &SimDisk) {
        let view = self.observer.newest_view();
        let applied = self.lock();
        for (&partition, &committed) in &applied.committed {
            let known = view
                .partitions
                .get(&partition)
                .filter(|it| view.settings.unclean_epoch(it).is_none());
            let Some(member) = known.and_then(|known| known.member(id)) else { continue };
            let trimmed = disk.trimmed_replica(partition);
            // A backfilling replica holds everything that its snapshot covers, and the entries
            // after it.
            let snapshot = if member.state == IsrState::Tail { trimmed.as_ref() } else { None };
            let end = disk.log_end(partition).max(snapshot.map(|snapshot| snapshot.commit()));
            let held = ReplicaOnDisk {
                machine,
                partition,
                isr_state: member.state,
                is_intact: !self.observer.is_corrupt(machine, partition),
                end: end.unwrap_or_default(),
                entry: disk.entry(partition, committed),
                is_backfilling: trimmed.as_ref().is_some_and(|trimmed| trimmed.is_filling()),
                has_gaps: trimmed.is_some_and(|trimmed| trimmed.damaged().is_some()),
            };
            held.check(committed, applied.entries.get(&(partition, committed)), &self.findings);
        }
    }
}
