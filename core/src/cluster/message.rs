//! Messages between the control machines of different nodes.

use core::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::boot_history::BootHistory;
use super::metadata::Registration;
use crate::ids::{
    Boot, ChangeIndex, ClusterId, DiskId, EntryIndex, Epoch, NodeId, PartitionId, SubscriptionId,
};
use crate::small_limits::Limit;
use crate::time::WallTime;

/// A message between control machines. Any message may be lost, duplicated or delayed, so a node
/// that waits for a response retries.
///
/// The derived code writes tagged frames, so the names of variants and fields are the format.
/// `legacy::control_message` implements the serde traits, and adds the positional form of level 10.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum ControlMessage {
    /// A heartbeat, from a node to every voter.
    Heartbeat(Heartbeat),
    /// A voter's response to a heartbeat.
    HeartbeatResponse(HeartbeatResponse),
    /// A request to register a node's new boot. Any node accepts the request and forwards it to the
    /// Raft leader.
    Join(Box<JoinAttempt>),
    /// The controller's request for a node's log ends.
    LogEndsQuery(LogEndsQuery),
    /// The response to `LogEndsQuery`.
    LogEnds(LogEnds),
    /// A replica's report of a problem to the controller.
    ReplicaReport(ReplicaReport),
    /// The response to `Join`, sent to the joining node or to the node that forwarded the request.
    JoinResponse {
        /// The joining node.
        disk: DiskId,
        /// The joining node's boot.
        boot: Boot,
        /// The result.
        response: JoinResponse,
    },
    /// Asks the leader of some partitions whether a subscription's start offsets are committed.
    /// Sent by the node that received the subscribe request.
    StartsQuery(SubscriptionPartitions),
    /// The response to `StartsQuery`: the requested partitions whose start offset is committed.
    StartsCommitted(SubscriptionPartitions),
    /// Announces the sender's controlled shutdown to every voter, so that its partition leaderships
    /// move to other nodes.
    Shutdown,
    /// Asks the controller to rebalance replicas and leadership now.
    Rebalance,
}

/// A request to register a node's new boot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct JoinAttempt {
    pub(crate) registration: Registration,
    /// The cluster that the node already belongs to, if any.
    pub(crate) cluster: Option<ClusterId>,
    /// The node that forwarded the request and will relay the response.
    pub(crate) via: Option<DiskId>,
    /// The directory's boot history. A node sends it only after starts that it has not seen
    /// registered, because its boot number alone would then hide a rollback (rule C5).
    pub(crate) history: BootHistory,
}

impl JoinAttempt {
    /// Creates the request of a node that belongs to no cluster yet.
    #[must_use]
    pub fn first(registration: Registration) -> Self {
        Self { registration, cluster: None, via: None, history: BootHistory::default() }
    }

    /// Returns the message that carries the request.
    #[must_use]
    pub fn into_message(self) -> ControlMessage {
        ControlMessage::Join(Box::new(self))
    }
}

/// A list of at most [`START_QUERY_PARTITIONS_MAX`] partitions of a subscription, in a start offset
/// request or response.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SubscriptionPartitions {
    /// The subscription.
    pub subscription: SubscriptionId,
    /// The change that created the subscription.
    pub created: ChangeIndex,
    /// The partitions, in ascending order.
    pub partitions: Vec<PartitionId>,
}

/// The maximum number of partitions in a [`SubscriptionPartitions`].
pub const START_QUERY_PARTITIONS_MAX: Limit<usize> = Limit::new(1_000, "start-query", &[1, 2]);

/// A node's periodic liveness message to the voters.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The send time on the sender's monotonic clock, in microseconds. Echoed in the response.
    pub sent: u64,
    /// The sender's wall clock.
    pub wall: WallTime,
    /// The last metadata change that the sender has applied.
    pub applied: ChangeIndex,
    /// Whether the sender's disk is full.
    pub is_full: bool,
    /// Whether no voter answers the sender.
    pub is_unreachable: bool,
}

/// A problem that a replica reports to the controller.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReplicaReport {
    /// The partition's leader reports that an ISR member delays commits and cannot be removed from
    /// the ISR.
    Slow {
        /// The partition.
        partition: PartitionId,
        /// The leader epoch.
        epoch: Epoch,
    },
    /// An ISR member has lost entries that it acknowledged.
    Damaged {
        /// The partition.
        partition: PartitionId,
        /// The leader epoch in which the loss was detected. The leader of a later epoch checks the
        /// member again.
        epoch: Epoch,
        /// The affected member.
        member: DiskId,
    },
}

/// A voter's response to a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HeartbeatResponse {
    /// The echo of [`Heartbeat::sent`].
    pub sent: u64,
    /// The voter's wall clock.
    pub wall: WallTime,
    /// Cluster time in microseconds; `None` while the voter does not know it.
    pub time: Option<u64>,
    /// The voter's lower bound on cluster time, in microseconds, derived from timestamps stored on
    /// disk.
    pub reached: u64,
    /// The registration status of the heartbeat's sender, according to the voter's metadata.
    pub registration: RegistrationStatus,
    /// Whether the voter is the active controller: the Raft leader, recently acknowledged by a
    /// quorum.
    pub is_controller: bool,
}

/// A node's registration according to a voter's metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RegistrationStatus {
    /// The node is not registered.
    Unknown,
    /// This boot of the node is registered.
    Registered(Boot),
    /// The node was retired.
    Retired,
}

/// The controller's request for the log ends of some partitions on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogEndsQuery {
    /// The request id, echoed in the response.
    pub number: u64,
    /// The partitions.
    pub partitions: Vec<PartitionId>,
    /// Whether a node that shuts down asks its own shards to commit their delivery state. They
    /// respond with `Report::Drained`. Such a request never leaves its node.
    #[serde(skip)]
    pub is_drain: bool,
}

/// The response to a [`LogEndsQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogEnds {
    /// The echo of [`LogEndsQuery::number`].
    pub number: u64,
    /// The log ends of the requested partitions that the node has a replica of.
    /// They are compact, so that a thousand of them fit in a control message.
    #[serde(with = "crate::wire::tagged::compact")]
    pub ends: Vec<(PartitionId, LogEnd)>,
}

/// The end of a partition's log on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogEnd {
    /// The epoch of the last durable entry.
    pub epoch: Epoch,
    /// The last durable entry.
    pub last: EntryIndex,
    /// The last entry that the node knows to be committed.
    pub commit: EntryIndex,
    /// Whether the log fails verification, has to be truncated below the commit index, or is still
    /// being backfilled.
    pub damaged: bool,
    /// Whether the replica has entries that it has not verified, or whose epoch it does not know.
    /// Surplus replicas have to stay, because it may need their entries (rule P8b).
    pub is_unverified: bool,
    /// Whether a replica of a `_sys` partition has yet to fold much of its log (rule J10).
    pub is_cold: bool,
}

impl LogEnd {
    /// The epoch by which an election ranks the log. An unverified log ranks lowest.
    pub(crate) fn verified_epoch(&self) -> Epoch {
        if self.is_unverified { Epoch::default() } else { self.epoch }
    }
}

/// The result of a `Join` request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum JoinResponse {
    /// The boot is registered.
    Joined(Joined),
    /// The registration was rejected.
    Refused(JoinError),
    /// The contacted node is not the Raft leader and does not know the leader, or cannot decide
    /// yet. The joining node retries.
    Retry,
}

/// The details of a successful registration.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Joined {
    /// The node's Raft id.
    pub node: NodeId,
    /// The cluster.
    pub cluster: ClusterId,
    /// The metadata version that the node must reach before it starts serving.
    pub index: ChangeIndex,
    /// Cluster time in microseconds; `None` if the responding node does not know it yet.
    pub time: Option<u64>,
    /// The nodes of the cluster, at most `NODES_MAX`. They are compact, so that all of them fit in
    /// a control message.
    #[serde(with = "crate::wire::tagged::compact")]
    pub members: Vec<MemberAddress>,
}

/// The peer address of a cluster member.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MemberAddress {
    /// The node's Raft id.
    pub node: NodeId,
    /// The node's disk id.
    pub disk: DiskId,
    /// The address for traffic between nodes.
    pub address: SocketAddr,
}

/// The reason why a registration was rejected. The metadata is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum JoinError {
    /// The data directory belongs to another cluster.
    #[error(
        "this data directory belongs to cluster {0}, but the contacted nodes belong to cluster {1}"
    )]
    OtherCluster(ClusterId, ClusterId),
    /// The disk id was retired: the node was replaced or decommissioned.
    #[error(
        "this data directory's identity was retired from the cluster; start with an empty directory"
    )]
    Retired,
    /// The same or a later boot of this disk id is already registered, or one that ran from another
    /// copy of the directory.
    #[error(
        "this data directory is a copy or was rolled back: its boot {asked} does not follow \
         the registered boot {known}; start with an empty directory"
    )]
    OldBoot {
        /// The boot that tried to register.
        asked: Boot,
        /// The registered boot.
        known: Boot,
    },
    /// Another process with the same disk id is running at this address.
    #[error(
        "a node with this data directory's identity is running at {0}: if this directory is a \
         copy, start with an empty one; if it was moved, stop that node first"
    )]
    Copied(SocketAddr),
    /// Another running node has the same name.
    #[error("a node named '{0}' is already running at {1}")]
    NameTaken(String, SocketAddr),
    /// The cluster has the maximum number of nodes.
    #[error("the cluster already has the maximum number of nodes")]
    Full,
    /// The node does not support the cluster's feature level.
    #[error(
        "the cluster uses feature level {0}, which this version does not support; upgrade this node"
    )]
    Level(u32),
    /// The name, zone or capacity is out of range.
    #[error("the node's name, zone or capacity is out of range")]
    Range,
    /// The name belongs to a different disk, which has the only complete replica of some
    /// partitions.
    #[error(
        "only the disk of '{0}' has a complete replica of {1} of its partitions, and this is a \
         different data directory: start the node with its original directory (--data-dir); if \
         that is permanently lost, run `sprawlctl cluster decommission --at-once {0}` and start \
         this node again"
    )]
    HoldsAlone(String, usize),
    /// A registered node started under the name of another node that is down and cannot be retired
    /// safely.
    #[error(
        "the name '{0}' belongs to another node, which is down and has partitions that no \
         running node has: start this node under its own name"
    )]
    NameNeeded(String),
}

impl JoinError {
    /// Returns whether retrying the registration may succeed, because the conflicting node may have
    /// just failed.
    #[must_use]
    pub fn may_pass(&self) -> bool {
        match self {
            Self::Copied(_) | Self::NameTaken(..) | Self::HoldsAlone(..) | Self::NameNeeded(_) => {
                true
            }
            Self::OtherCluster(..)
            | Self::Retired
            | Self::OldBoot { .. }
            | Self::Full
            | Self::Level(_)
            | Self::Range => false,
        }
    }

    /// Returns whether all later boots from the same data directory must be rejected too. Otherwise
    /// repeated restarts would raise the boot number above the registered one, and stale data would
    /// be accepted.
    #[must_use]
    pub fn is_final(&self) -> bool {
        match self {
            Self::Retired | Self::OldBoot { .. } => true,
            Self::OtherCluster(..)
            | Self::Copied(_)
            | Self::NameTaken(..)
            | Self::HoldsAlone(..)
            | Self::NameNeeded(_)
            | Self::Full
            | Self::Level(_)
            | Self::Range => false,
        }
    }
}
