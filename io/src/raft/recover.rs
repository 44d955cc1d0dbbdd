//! Unsafe recovery after a majority of the voters is permanently lost: one survivor continues with
//! its own metadata.
//!
//! This bypasses consensus. Changes that the lost nodes committed and this node lacks are lost. The
//! lost nodes are decommissioned, so they are refused if they return. Recovery appends entries that
//! make this node the only voter at its next start.

use std::collections::{BTreeMap, BTreeSet};

use openraft::EntryPayload;
use openraft::entry::RaftEntry as _;
use sprawl_core::cluster::metadata::{Change, LoggedChange, View};
use sprawl_core::ids::{ClusterId, DiskId, NodeId, TopicName};

use super::stored::{BadMetadata, Membership, StoredState, write_cell, write_entry};
use super::type_config::{Entry, LogId, RaftNode, TypeConfig, Vote};
use crate::storage::{Batch, Cell, CommitError, Disk, MetadataWrite, OpenError, Storage as _};

/// The effect of recovering a cluster from one node's disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryReport {
    /// The name of the recovering node.
    pub node: String,
    /// The cluster.
    pub cluster: ClusterId,
    /// The term and index of the node's last metadata log entry. The survivor with the greatest
    /// value has the newest metadata.
    pub end: (u64, u64),
    /// The nodes that are decommissioned.
    pub lost: Vec<String>,
    /// The other nodes that remain members.
    pub kept: Vec<String>,
    /// For each affected topic, the number of partitions whose committed data is only on lost
    /// nodes.
    pub topics: BTreeMap<TopicName, usize>,
}

/// The reason why recovery failed. The disk is unchanged, except possibly after `Commit`.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The database could not be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The metadata could not be read.
    #[error(transparent)]
    Metadata(#[from] BadMetadata),
    /// The directory has never belonged to a cluster.
    #[error("the data directory belongs to no cluster; start the node with --seeds")]
    NoCluster,
    /// This node is not a member according to its own metadata.
    #[error("this node was retired from its cluster, or never finished joining it")]
    Retired,
    /// No node has the given name.
    #[error("the cluster has no node named '{0}'")]
    UnknownNode(String),
    /// All nodes are kept, so there is nothing to recover from.
    #[error("no other node is lost; start this node normally")]
    NothingLost,
    /// The remaining nodes still have a quorum.
    #[error(
        "the remaining nodes still have a majority of the votes ({alive} of {voters}); start \
         them normally, and remove lost nodes with: sprawlctl cluster decommission NODE"
    )]
    Majority {
        /// The number of remaining voters.
        alive: usize,
        /// The total number of voters.
        voters: usize,
    },
    /// The recovery write failed.
    #[error("recovery write failed; the state on disk is unknown: {0}")]
    Commit(#[from] CommitError),
}

/// A dry run of [`recover`]: reports its effect without changing anything.
///
/// # Errors
///
/// Returns a [`RecoverError`] if recovery is impossible or unnecessary.
pub async fn survey<D: Disk>(disk: &D, kept: &[String]) -> Result<RecoveryReport, RecoverError> {
    let storage = disk.open().await?;
    let planned = plan(&StoredState::load(&storage).await?, kept);
    storage.close().await;
    Ok(planned?.0)
}

/// Makes this node the only voter from its next start. The nodes in `kept` remain members, and all
/// others are decommissioned.
///
/// # Errors
///
/// Returns a [`RecoverError`] if recovery is impossible or unnecessary, or the write fails.
pub async fn recover<D: Disk>(disk: &D, kept: &[String]) -> Result<RecoveryReport, RecoverError> {
    let storage = disk.open().await?;
    let done = async {
        let (report, metadata) = plan(&StoredState::load(&storage).await?, kept)?;
        storage.commit(&Batch { metadata, ..Batch::default() }).await?;
        Ok(report)
    };
    let done = done.await;
    storage.close().await;
    done
}

fn plan(
    stored: &StoredState,
    kept: &[String],
) -> Result<(RecoveryReport, Vec<MetadataWrite>), RecoverError> {
    let Membership { node: me, cluster } = stored.membership.ok_or(RecoverError::NoCluster)?;
    let all = stored.apply_all()?;
    let view = &all.view;
    let own = view.nodes.disk_of(NodeId(me)).and_then(|disk| Some((disk, view.nodes.get(&disk)?)));
    let (disk, node) = own.ok_or(RecoverError::Retired)?;
    let mut survivors = BTreeSet::from([disk]);
    for name in kept {
        survivors
            .insert(view.nodes.named(name).ok_or_else(|| RecoverError::UnknownNode(name.clone()))?);
    }
    let survives =
        |id: &u64| view.nodes.disk_of(NodeId(*id)).is_some_and(|disk| survivors.contains(&disk));
    // A joint configuration needs a majority of each voter set.
    let counts = all
        .voter_sets()
        .iter()
        .map(|set| (set.len(), set.iter().filter(|id| survives(id)).count()));
    let (voters, alive) =
        counts.min_by_key(|(voters, alive)| 2 * alive > *voters).unwrap_or_default();
    if survivors.len() == view.nodes.len() {
        return Err(RecoverError::NothingLost);
    }
    if 2 * alive > voters {
        return Err(RecoverError::Majority { alive, voters });
    }
    let end = all.last.ok_or(RecoverError::NoCluster)?;
    let names = |is_survivor: bool| {
        let nodes = view.nodes.iter().filter(move |(other, _)| **other != disk);
        let some = nodes.filter(|(other, _)| survivors.contains(*other) == is_survivor);
        some.map(|(_, node)| node.name.clone()).collect()
    };
    let report = RecoveryReport {
        node: node.name.clone(),
        cluster,
        end: (end.committed_leader_id().term, end.index),
        lost: names(false),
        kept: names(true),
        topics: lost_partitions(view, &survivors),
    };
    Ok((report, recovery_writes(stored, view, me, end, &survivors)))
}

/// Counts, per topic, the partitions whose committed data is only on lost nodes.
fn lost_partitions(view: &View, survivors: &BTreeSet<DiskId>) -> BTreeMap<TopicName, usize> {
    let mut counts = BTreeMap::new();
    for partition in view.partitions.values() {
        // Other replicas may lack acknowledged entries.
        let holders = partition.in_sync.iter().filter(|member| member.holds_committed());
        if !holders.map(|member| member.disk).any(|member| survivors.contains(&member)) {
            *counts.entry(partition.topic.clone()).or_default() += 1;
        }
    }
    counts
}

/// The number of Raft terms that recovery skips, so that its term exceeds any that the lost nodes
/// may have reached without this node's knowledge.
const TERMS_SKIPPED: u64 = 1 << 20;

/// Builds the writes that make this node the only voter and decommission the lost nodes, in a term
/// that no other node has led.
fn recovery_writes(
    stored: &StoredState,
    view: &View,
    me: u64,
    end: LogId,
    survivors: &BTreeSet<DiskId>,
) -> Vec<MetadataWrite> {
    let voted = stored.vote.as_ref().map_or(0, |vote| vote.leader_id.term);
    let term = voted.max(end.committed_leader_id().term) + TERMS_SKIPPED;
    let mut index = end.index;
    let mut entry = |payload| {
        index += 1;
        let leader = openraft::alias::CommittedLeaderIdOf::<TypeConfig>::new(term);
        write_entry(&Entry::new(LogId::new(leader, index), payload))
    };
    let staying = view.nodes.iter().filter(|(disk, _)| survivors.contains(disk));
    let members: BTreeMap<u64, RaftNode> = staying
        .map(|(disk, node)| (node.id.0, RaftNode { disk: *disk, address: node.address }))
        .collect();
    let group = openraft::Membership::new(vec![BTreeSet::from([me])], members);
    let group = group.expect("the only voter is among the members");
    let mut writes = vec![entry(EntryPayload::Membership(group))];
    let lost = view.nodes.keys().copied().filter(|disk| !survivors.contains(disk)).collect();
    let change = LoggedChange::new(Change::ForceRecovery { lost }, view.level);
    writes.push(entry(EntryPayload::Normal(change)));
    writes.push(write_cell(Cell::Vote, &Vote::new(term, me)));
    writes
}
