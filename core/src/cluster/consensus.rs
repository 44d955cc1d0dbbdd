//! The interface between the control machine and the metadata Raft group: status and membership
//! changes.

use core::net::SocketAddr;
use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{ChangeIndex, DiskId, NodeId};
use crate::time::Time;

/// This node's view of the metadata Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RaftStatus {
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
    /// The current term.
    pub term: u64,
    /// Whether this node is the leader and has applied an entry of its term.
    pub is_leader_ready: bool,
    /// The time at which a quorum last acknowledged this leader.
    pub quorum_acked: Option<Time>,
    /// The voters. During a membership change, the union of the old and the new voters.
    pub voters: BTreeSet<NodeId>,
    /// Voters that a membership change is still adding or removing. They cannot be relied on for a
    /// quorum yet.
    pub undecided: BTreeSet<NodeId>,
    /// Whether a change of voters or learners is in progress. Meanwhile openraft rejects further
    /// changes.
    pub is_joint: bool,
    /// The learners, each with the log index that the leader knows it has, or 0 if unknown.
    pub learners: BTreeMap<NodeId, u64>,
    /// The last log index that this node has applied.
    pub applied: ChangeIndex,
}

impl RaftStatus {
    /// Returns the status of a single-node group.
    #[must_use]
    pub fn alone(node: NodeId, applied: ChangeIndex) -> Self {
        Self {
            leader: Some(node),
            term: 1,
            is_leader_ready: true,
            voters: BTreeSet::from([node]),
            applied,
            ..Self::default()
        }
    }
}

/// A Raft membership or leadership change for the leader to carry out. The controller repeats the
/// request if it does not appear in the status.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum RaftChange {
    /// Start replicating the log to a node.
    AddLearner {
        /// The node's Raft id.
        node: NodeId,
        /// The node's disk id.
        disk: DiskId,
        /// The node's peer address.
        address: SocketAddr,
    },
    /// Replace the voters by joint consensus. Former voters become learners.
    Voters(BTreeSet<NodeId>),
    /// Remove a learner.
    Remove(NodeId),
    /// Transfer leadership to another voter.
    HandOver,
}
