//! Translates the member's activity into the events of core's Raft model, for the simulator's
//! checks.
//!
//! The model numbers entries from 1, and openraft from 0. Events are built only if there is an
//! observer.

use std::hash::{Hash as _, Hasher as _};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use openraft::EntryPayload;
use sprawl_core::cluster::metadata::{Change, Fingerprint, LoggedChange, View};
use sprawl_core::digest::Digest;
use sprawl_core::ids::{DiskId, NodeId, PartitionId};
use sprawl_core::testing::raft_model;
use sprawl_core::testing::raft_model::{RaftEvent, Recovered, Voters};
use sprawl_core::wire;

use super::stored;
use super::stored::{StoredSnapshot, StoredState};
use super::type_config::{Entry, LogId, SnapshotMeta, Vote};
use crate::storage::{Cell, MetadataWrite};
use crate::trace::Observer;

/// Reports one member's Raft events to the observer. Clones share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct EventReporter {
    member: Arc<AtomicU64>,
    observer: Observer,
    fingerprint: Arc<Mutex<Fingerprint>>,
}

impl EventReporter {
    pub(crate) fn new(observer: Observer) -> Self {
        Self { member: Arc::default(), observer, fingerprint: Arc::default() }
    }

    /// Sets the member id for later events.
    pub(super) fn set_member_id(&self, id: u64) {
        self.member.store(id, Ordering::Relaxed);
    }

    pub(super) fn emit(&self, event: impl FnOnce() -> RaftEvent) {
        self.observer.emit(NodeId(self.member.load(Ordering::Relaxed)), event);
    }

    /// Called before a vote is stored. A committed vote for this member means that it was elected.
    pub(super) fn on_save_vote(&self, vote: &Vote) {
        let leader = &vote.leader_id;
        if vote.committed && leader.voted_for == self.member.load(Ordering::Relaxed) {
            self.emit(|| RaftEvent::Elected { term: leader.term });
        }
    }

    /// Reports a vote granted to another member.
    pub(super) fn on_vote_granted(&self, vote: &Vote) {
        let (term, candidate) = of_vote(vote);
        self.emit(|| RaftEvent::VoteAnswered { term, candidate });
    }

    /// Describes the state on disk at the start. Returns an empty state if there is no observer.
    pub(super) fn recovered(&self, stored: &StoredState) -> Recovered {
        if self.observer.is_enabled() { of_stored(stored) } else { Recovered::default() }
    }

    /// Reports that entries were acknowledged to a leader.
    pub(super) fn on_append_acked(&self, leader: &Vote, last: Option<LogId>) {
        if let Some(last) = last {
            let term = leader.leader_id.term;
            let last = of_log(last);
            self.emit(|| RaftEvent::AppendAnswered { term, last });
        }
    }

    pub(super) fn on_appended(&self, entries: &[Entry]) {
        self.emit(|| RaftEvent::Appended(entries.iter().map(of_entry).collect()));
    }

    /// Reports an applied entry, with a digest of the resulting view.
    pub(super) fn on_applied(&self, at: LogId, view: &View) {
        self.emit(|| {
            let mut fingerprint = self.fingerprint.lock().unwrap_or_else(PoisonError::into_inner);
            RaftEvent::Applied { index: of_log(at).index, digest: fingerprint.of(view) }
        });
    }

    pub(super) fn on_snapshot_stored(&self, snapshot: &StoredSnapshot, is_installed: bool) {
        let (last, voters) = of_snapshot(&snapshot.meta);
        self.emit(|| RaftEvent::SnapshotStored { last, voters, is_installed });
    }
}

/// Returns the model event for a metadata write that has become durable. The simulated disk calls
/// this, because only it knows when that happens. The member reports all other events.
#[must_use]
pub fn synced(step: &MetadataWrite) -> Option<RaftEvent> {
    match step {
        MetadataWrite::Entry(index, bytes) => {
            let entry = stored::read_entry(*index, bytes).ok()?;
            Some(RaftEvent::Flushed(of_log(entry.log_id)))
        }
        MetadataWrite::Cell(Cell::Vote, bytes) => {
            let vote: Vote = stored::read_cell(Cell::Vote, bytes).ok()?;
            let (term, candidate) = of_vote(&vote);
            Some(match vote.committed {
                true => RaftEvent::LeaderStored { term, leader: candidate },
                false => RaftEvent::VoteStored { term, candidate },
            })
        }
        MetadataWrite::Cell(..) | MetadataWrite::Truncate(_) | MetadataWrite::Purge(_) => None,
    }
}

/// The effect that a metadata log entry will have on replicas once it is committed.
#[derive(Debug, Default)]
pub struct PendingEffects {
    /// The replicas that the entry removes from an ISR or marks as lost.
    pub excluded: Vec<(PartitionId, DiskId)>,
    /// Whether the entry may create partitions. Their replicas are placed only on nodes that are
    /// up.
    pub creates: bool,
}

/// Returns the effect that a metadata write will have on replicas, if it is an entry with a change.
#[must_use]
pub fn pending(step: &MetadataWrite) -> Option<(raft_model::LogId, PendingEffects)> {
    let MetadataWrite::Entry(index, bytes) = step else { return None };
    let entry = stored::read_entry(*index, bytes).ok()?;
    let EntryPayload::Normal(LoggedChange { change, .. }) = &entry.payload else { return None };
    let mut excluded = Vec::new();
    let mut exclude = |id, disks: &[DiskId]| excluded.extend(disks.iter().map(|disk| (id, *disk)));
    if let Change::Fail { changes, .. } | Change::ChangePartitions { changes } = change {
        for update in changes {
            exclude(update.partition, &update.removed);
            exclude(update.partition, &update.lost);
        }
    }
    if let Change::ChangeIsr { changes, .. } = change {
        changes.iter().for_each(|one| exclude(one.partition, &one.removed));
    }
    let creates = matches!(
        change,
        Change::CreateTopic { .. }
            | Change::Catalog { .. }
            | Change::RestoreCluster(_)
            | Change::RestoreTopic { .. }
            | Change::Resize { .. }
            | Change::ReplaceLostPartitions { .. }
            | Change::ConfigureTopic { .. }
            | Change::Subscribe { .. }
            | Change::ExtendGroup { .. }
            | Change::ConfigureGroup { .. }
            | Change::Mirrored(_)
    );
    Some((of_log(entry.log_id), PendingEffects { excluded, creates }))
}

/// Converts the stored state to the model's form.
fn of_stored(stored: &StoredState) -> Recovered {
    let snapshot = stored.snapshot.as_ref().map(|snapshot| of_snapshot(&snapshot.meta));
    let (snapshot, voters) = snapshot.unwrap_or_default();
    Recovered {
        vote: stored.vote.as_ref().map(of_vote),
        log: stored.log.values().map(of_entry).collect(),
        purged: stored.purged.map_or(0, |purged| of_log(purged).index),
        snapshot,
        voters,
    }
}

pub(super) fn of_log(id: LogId) -> raft_model::LogId {
    raft_model::LogId { term: id.committed_leader_id().term, index: id.index + 1 }
}

fn of_vote(vote: &Vote) -> (u64, NodeId) {
    (vote.leader_id.term, NodeId(vote.leader_id.voted_for))
}

fn of_entry(entry: &Entry) -> raft_model::Entry {
    let voters = match &entry.payload {
        EntryPayload::Membership(members) => Some(of_sets(members.get_joint_config())),
        EntryPayload::Blank | EntryPayload::Normal(_) => None,
    };
    let mut content = Digest::default();
    wire::encode(&entry.payload).hash(&mut content);
    raft_model::Entry { id: of_log(entry.log_id), content: content.finish(), voters }
}

fn of_snapshot(meta: &SnapshotMeta) -> (raft_model::LogId, Voters) {
    let last = meta.last_log_id.map(of_log).unwrap_or_default();
    (last, of_sets(meta.last_membership.membership().get_joint_config()))
}

fn of_sets(sets: &[std::collections::BTreeSet<u64>]) -> Voters {
    sets.iter().map(|set| set.iter().copied().map(NodeId).collect()).collect()
}
