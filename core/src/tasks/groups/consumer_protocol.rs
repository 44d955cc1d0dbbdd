//! Requests and replies of Kafka's consumer protocol (KIP-848). They are sent between nodes, and
//! [`ConsumerMember`] is also stored.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::{PartitionId, TopicName};

/// Partitions, each as the id of its topic's first partition, and its own number.
pub type PartitionSet = BTreeSet<(PartitionId, u32)>;

/// A request to a group's coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ConsumerAction {
    /// Joins, stays or leaves, and replies with [`ConsumerReply::Member`].
    Heartbeat(Box<ConsumerHeartbeat>),
    /// Replies with [`ConsumerReply::Group`].
    Describe {
        /// Whether the reply lists the members.
        with_members: bool,
    },
    /// Sets the topics that a member's regular expression matches, unless it has another one by
    /// now. Replies with [`ConsumerReply::Member`].
    Match(String, TopicRegex),
    /// Replies with [`ConsumerReply::ClassicMembers`].
    ListClassicMembers,
}

/// A member's heartbeat. Each optional field but `instance` is `None` if it has not changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ConsumerHeartbeat {
    /// The member id.
    pub member: String,
    /// The member's epoch, or one of this type's constants.
    pub epoch: i32,
    /// The instance id of a static member.
    pub instance: Option<String>,
    /// The name that the client gives itself, and its IP address.
    pub client: (String, String),
    /// The time without a heartbeat after which the member is removed.
    pub session_timeout: Duration,
    /// The time that the member may take to give up partitions.
    pub rebalance_timeout: Option<Duration>,
    /// The member's zone.
    pub rack: Option<String>,
    /// The topics that the member names.
    pub topics: Option<BTreeSet<TopicName>>,
    /// The topics that the member selects by a regular expression.
    pub regex: Option<TopicRegex>,
    /// The assignor for which the member votes.
    pub assignor: Option<Assignor>,
    /// The partitions that the member consumes.
    pub owned: Option<PartitionSet>,
    /// Whether the group is a share group (KIP-932), whose members own no partitions.
    pub is_shared: bool,
}

impl ConsumerHeartbeat {
    /// The epoch with which a member joins.
    pub const JOIN: i32 = 0;
    /// The epoch with which a member leaves.
    pub const LEAVE: i32 = -1;
    /// The epoch with which a static member leaves its partitions to its successor.
    pub const AWAY: i32 = -2;
}

/// A regular expression, which is empty for none, and the topics that it matches. The member's node
/// resolves it, because the coordinator does not know the member's permissions.
pub type TopicRegex = (String, BTreeSet<TopicName>);

/// A way to divide partitions among members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Assignor {
    /// Evenly, with the fewest moves.
    #[default]
    Uniform,
    /// In ranges, so that a member has the same partition numbers in topics of equal size.
    Range,
}

/// A member of a group. This is a stored form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ConsumerMember {
    /// The group epoch that the member has reached, or [`ConsumerHeartbeat::AWAY`].
    pub epoch: i32,
    /// The epoch that the member has if it missed the last response.
    pub(super) previous_epoch: i32,
    /// The first epoch since which the member has lost no partition.
    pub(super) commit_epoch: i32,
    /// The partitions that the member may consume.
    pub assigned: PartitionSet,
    /// The partitions that the member must give up, and may still consume.
    pub(super) revoking: PartitionSet,
    /// The instance id of a static member.
    pub instance: Option<String>,
    /// The name that the client gives itself, and its IP address.
    pub client: (String, String),
    /// The member's zone.
    pub rack: Option<String>,
    /// The topics that the member names.
    pub topics: BTreeSet<TopicName>,
    /// The topics that the member selects by a regular expression.
    pub regex: TopicRegex,
    pub(super) assignor: Option<Assignor>,
    pub(super) session_timeout: Duration,
    pub(super) rebalance_timeout: Duration,
}

impl ConsumerMember {
    /// Returns the topics to which the member subscribes.
    pub fn subscription(&self) -> impl Iterator<Item = &TopicName> {
        self.topics.union(&self.regex.1)
    }
}

/// The reply to a [`ConsumerAction`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ConsumerReply {
    /// The committed state of a member, and whether it has its target assignment.
    Member(Box<ConsumerMember>, bool),
    /// The state of the group.
    Group(ConsumerDescription),
    /// The request was rejected.
    Refused(ConsumerError),
    /// The ids of the members that use the classic protocol.
    ClassicMembers(BTreeSet<String>),
}

/// The membership of a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ConsumerDescription {
    /// The epoch of the target assignment.
    pub epoch: i32,
    /// The assignor with the most votes.
    pub assignor: Assignor,
    /// Whether the group is a share group.
    pub is_shared: bool,
    /// Whether the group has no members.
    pub is_empty: bool,
    /// Whether every member has its target assignment.
    pub is_stable: bool,
    /// The id, state and target assignment of each member.
    pub members: Vec<(String, ConsumerMember, PartitionSet)>,
}

/// The reason why a coordinator rejects a [`ConsumerAction`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum ConsumerError {
    /// The group has no such member.
    #[error("the group has no such member")]
    UnknownMember,
    /// The epoch is not the member's.
    #[error("the member has another epoch; it must give up its partitions, and join again")]
    FencedEpoch,
    /// Another member has taken the instance id.
    #[error("another member has taken the instance id")]
    FencedInstance,
    /// The member with the instance id has not left.
    #[error("another member still uses the instance id")]
    UnreleasedInstance,
    /// The group has members of another protocol, and cannot be converted.
    #[error("the group uses another protocol or a custom assignor; stop all its members first")]
    OtherProtocol,
    /// The group has too many members or partitions.
    #[error("the group has too many members, topics or partitions")]
    GroupFull,
}
