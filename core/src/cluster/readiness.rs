//! Decides when a started node has restored the redundancy that its absence cost, so that the next
//! node may be stopped.
//!
//! A node never waits for one that is down. That would deadlock a cold start, and an orchestrator
//! already counts the other node as unavailable.

use super::consensus::RaftStatus;
use super::controller::voters_wanted;
use super::metadata::{IsrMember, Partition, View};
use crate::ids::{Boot, DiskId};

/// A registered node's progress since its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// This number of under-replicated partitions are being copied.
    Copying(usize),
    /// The metadata group has yet to promote a voter.
    AwaitingVoters,
    /// The node lacks entries that only stopped nodes hold. It copies them when one returns.
    SourcesDown,
    /// Nothing is left to wait for.
    Complete,
}

impl Readiness {
    /// Returns the readiness of the node `me`.
    #[must_use]
    pub fn of(me: DiskId, view: &View, raft: &RaftStatus) -> Self {
        // An empty disk may replace a lost one, whose replicas can go to any node.
        let is_new = view.nodes.get(&me).is_some_and(|node| node.boot == Boot(1));
        let mut copying = 0;
        let mut stranded = 0;
        for partition in view.partitions.values().filter(|one| view.is_under_replicated(one)) {
            let is_own = partition.replicas.contains(&me) && !is_complete(partition, me);
            if !has_source(partition, me, view) {
                stranded += usize::from(is_own);
            } else if is_own || is_new && is_being_replaced(partition, view) {
                copying += 1;
            }
        }
        if copying > 0 {
            Self::Copying(copying)
        } else if lacks_voters(view, raft) {
            Self::AwaitingVoters
        } else if stranded > 0 {
            Self::SourcesDown
        } else {
            Self::Complete
        }
    }
}

fn is_complete(partition: &Partition, disk: DiskId) -> bool {
    partition.member(disk).is_some_and(|member| member.is_electable())
}

/// Whether another running node has a complete replica.
fn has_source(partition: &Partition, me: DiskId, view: &View) -> bool {
    let is_source =
        |one: &IsrMember| one.disk != me && one.is_electable() && view.nodes.is_live(one);
    partition.in_sync.iter().any(is_source)
}

/// Whether a node with room is copying the partition, or can take a replica that has no node.
fn is_being_replaced(partition: &Partition, view: &View) -> bool {
    let placed = partition.replicas.iter().filter(|disk| view.nodes.contains_key(*disk)).count();
    let has_vacancy = placed < view.replicas_wanted(&partition.config);
    let mut nodes = view.nodes.iter().filter(|(_, node)| node.takes_partitions() && !node.is_full);
    nodes.any(|(disk, _)| match partition.replicas.contains(disk) {
        true => !is_complete(partition, *disk),
        false => has_vacancy,
    })
}

/// Whether too few registered nodes vote, although enough of them run.
fn lacks_voters(view: &View, raft: &RaftStatus) -> bool {
    let staying = || view.nodes.values().filter(|node| node.leaving.is_none());
    let wanted = voters_wanted(staying().count());
    let voters = view.nodes.values().filter(|node| raft.voters.contains(&node.id));
    voters.filter(|node| !raft.undecided.contains(&node.id)).count() < wanted
        && staying().filter(|node| node.down.is_none()).count() >= wanted
}
