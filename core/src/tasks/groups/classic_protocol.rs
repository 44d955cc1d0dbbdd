//! Requests and replies of Kafka's classic group protocol. They are sent between nodes, and
//! [`MemberProfile`], [`MemberAssignment`] and [`ClassicState`] are also stored.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::TopicName;

/// The maximum total size of the ids and profiles in a group's row in bytes, and that of one
/// profile. A larger group is stored without its members' subscriptions.
pub const PROFILES_BYTES_MAX: usize = 1 << 20;
/// The maximum total size of a group's assignments in bytes, as its leader sends them. With the
/// profiles and the group's own fields, they fit a row.
pub const ASSIGNMENTS_BYTES_MAX: usize = 1_022 << 10;
/// The maximum number of members of a group of Kafka clients. One step can write a row for each.
pub const KAFKA_MEMBERS_MAX: usize = 4_096;
/// The maximum number of protocols that a member offers.
pub const PROTOCOLS_MAX: usize = 32;

/// The maximum length of a protocol's name or type in bytes.
const PROTOCOL_NAME_BYTES_MAX: usize = 256;
/// An upper bound of the encoded size of a number, or of the length of a string or list.
const NUMBER_BYTES: usize = 5;
/// An upper bound of the encoded size of a member's fixed fields.
const MEMBER_BYTES: usize = 96;

/// A request of a Kafka client to its group's coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ClassicAction {
    /// Joins the next generation, and replies with [`ClassicReply::Joined`].
    Join(Box<ClassicJoin>),
    /// Replies with [`ClassicReply::Assigned`] once the leader has sent the members' assignments.
    Sync(Committer, Vec<(String, MemberAssignment)>),
    /// Renews a session, and replies with [`ClassicReply::Done`].
    Heartbeat(Committer),
    /// Removes members, each given by its id and instance id, and replies with
    /// [`ClassicReply::Left`]. The id of a static member may be empty.
    Leave(Vec<(String, Option<String>)>),
    /// Replies with [`ClassicReply::Group`].
    Describe {
        /// Whether the reply lists the members.
        with_members: bool,
    },
}

/// The identity that a client claims in a commit, a heartbeat or a sync.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Committer {
    /// The generation; negative for a client that is not a member.
    pub generation: i32,
    /// The member id; empty for a client that is not a member.
    pub member: String,
    /// The instance id of a static member.
    pub instance: Option<String>,
}

/// A request to join a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClassicJoin {
    /// The member id.
    pub member: String,
    /// The origin of the member id.
    pub kind: JoinKind,
    /// The member's settings and protocols.
    pub profile: MemberProfile,
}

/// The origin of the member id in a [`ClassicJoin`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum JoinKind {
    /// The id belongs to a member, or is reserved.
    Known,
    /// The caller chose a random id, which joins at once.
    New,
    /// The caller chose a random id, which is only reserved. The client joins with it later.
    Reserve,
}

/// The settings and protocols with which a member joins.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MemberProfile {
    /// The instance id of a static member.
    pub instance: Option<String>,
    /// The name that the client gives itself.
    pub client_id: String,
    /// The client's IP address.
    pub client_host: String,
    /// The time without a heartbeat after which the member is removed.
    pub session_timeout: Duration,
    /// The time that the member may take to join again in a rebalance.
    pub rebalance_timeout: Duration,
    /// The kind of group, such as `consumer` or `connect`.
    pub protocol_type: String,
    /// The name and opaque metadata of each protocol, in order of preference.
    pub protocols: Vec<(String, Bytes)>,
    /// The topics to which a consumer subscribes, sorted.
    pub topics: Vec<TopicName>,
}

/// The work that a group's leader gives to a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MemberAssignment {
    /// The assignment as the leader encoded it.
    pub data: Bytes,
    /// The partition numbers in `data` by topic, if the member is a consumer.
    pub partitions: Vec<(TopicName, Vec<u32>)>,
}

/// The reply to a [`ClassicAction`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ClassicReply {
    /// The request succeeded.
    Done,
    /// The join or sync waits for other members. The caller repeats it.
    Waiting,
    /// The member is in a committed generation.
    Joined(JoinedGeneration),
    /// The member's assignment.
    Assigned(Bytes),
    /// The result for each member of a leave.
    Left(Vec<Option<ClassicError>>),
    /// The state of the group.
    Group(ClassicDescription),
    /// The request was rejected.
    Refused(ClassicError),
}

/// The generation that a member has joined.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct JoinedGeneration {
    /// The generation's number.
    pub generation: i32,
    /// The protocol that the members chose.
    pub protocol: String,
    /// The id of the member that computes the assignments.
    pub leader: String,
    /// The id, instance id and metadata of each member. Only the leader gets them.
    pub members: Vec<(String, Option<String>, Bytes)>,
}

/// The state of a group, with Kafka's names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ClassicState {
    /// The group has no members.
    #[default]
    Empty,
    /// The coordinator waits for the members to join.
    PreparingRebalance,
    /// The coordinator waits for the leader's assignments.
    CompletingRebalance,
    /// Every member has an assignment.
    Stable,
}

/// The membership of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClassicDescription {
    /// The state.
    pub state: ClassicState,
    /// The kind of group; empty if it never had a member.
    pub protocol_type: String,
    /// The chosen protocol; empty unless the group is stable.
    pub protocol: String,
    /// The members, ordered by id.
    pub members: Vec<ClassicMember>,
}

/// A member of a group. Its metadata and assignment are empty unless the group is stable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClassicMember {
    /// The member id.
    pub id: String,
    /// The instance id of a static member.
    pub instance: Option<String>,
    /// The name that the client gives itself.
    pub client_id: String,
    /// The client's IP address.
    pub client_host: String,
    /// The member's metadata for the chosen protocol.
    pub metadata: Bytes,
    /// The member's assignment.
    pub assignment: MemberAssignment,
}

/// The reason why a coordinator rejects a request of a Kafka client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ClassicError {
    /// The group has no such member.
    UnknownMember,
    /// The generation is not the current one.
    IllegalGeneration,
    /// The member must join again.
    RebalanceInProgress,
    /// Another member has taken the instance id.
    FencedInstance,
    /// The id is reserved, and the client must join again with it.
    MemberIdRequired,
    /// The member shares no protocol with the others, or those use the HTTP API.
    InconsistentProtocol,
    /// The session timeout is out of range.
    InvalidSessionTimeout,
    /// The group has too many members, or their profiles are too large.
    GroupFull,
    /// The assignments exceed [`ASSIGNMENTS_BYTES_MAX`].
    AssignmentsTooLarge,
    /// A member that uses the consumer protocol has lost partitions since the epoch of its commit.
    StaleEpoch,
}

impl MemberProfile {
    /// Returns an upper bound of the stored size of a member with this profile and this id.
    #[must_use]
    pub fn bytes(&self, member: &str) -> usize {
        let metadata = self.protocols.iter().map(|(_, data)| data.len());
        let topics = self.topics.iter().map(|topic| topic.as_str().len() + 2 * NUMBER_BYTES);
        self.bytes_without_subscription(member) + metadata.chain(topics).sum::<usize>()
    }

    /// Returns the size of [`Self::without_subscription`], without making the copy.
    pub(super) fn bytes_without_subscription(&self, member: &str) -> usize {
        let lists: usize =
            self.protocols.iter().map(|(name, _)| name.len() + 2 * NUMBER_BYTES).sum();
        let names = member.len() + self.instance.as_ref().map_or(0, String::len);
        let client = self.client_id.len() + self.client_host.len();
        MEMBER_BYTES + names + client + self.protocol_type.len() + lists
    }

    /// Whether the number of protocols, their names and their type are within the limits.
    pub(super) fn has_valid_protocols(&self) -> bool {
        (1..=PROTOCOL_NAME_BYTES_MAX).contains(&self.protocol_type.len())
            && self.protocols.len() <= PROTOCOLS_MAX
            && self.protocols.iter().all(|(name, _)| name.len() <= PROTOCOL_NAME_BYTES_MAX)
    }

    /// Copies the profile without its topics and the metadata of its protocols.
    pub(super) fn without_subscription(&self) -> Self {
        let protocols = self.protocols.iter().map(|(name, _)| (name.clone(), Bytes::new()));
        Self {
            instance: self.instance.clone(),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            session_timeout: self.session_timeout,
            rebalance_timeout: self.rebalance_timeout,
            protocol_type: self.protocol_type.clone(),
            protocols: protocols.collect(),
            topics: Vec::new(),
        }
    }

    /// Whether the profile has anything that [`Self::without_subscription`] leaves out.
    pub(super) fn has_subscription(&self) -> bool {
        !self.topics.is_empty() || self.protocols.iter().any(|(_, data)| !data.is_empty())
    }

    /// Returns the member's metadata for a protocol, if it offers that one.
    #[must_use]
    pub fn metadata(&self, protocol: &str) -> Option<&Bytes> {
        self.protocols.iter().find(|(name, _)| name == protocol).map(|(_, metadata)| metadata)
    }
}

impl MemberAssignment {
    /// Returns an upper bound of the encoded size of the assignments of a sync.
    #[must_use]
    pub fn total_bytes(assignments: &[(String, Self)]) -> usize {
        assignments.iter().map(|(member, one)| member.len() + one.bytes()).sum()
    }

    /// Whether the assignments of a sync are within [`ASSIGNMENTS_BYTES_MAX`]. Their parsed
    /// partitions do not count, because a row can do without them.
    #[must_use]
    pub fn fit_row(assignments: &[(String, Self)]) -> bool {
        let sizes =
            assignments.iter().map(|(id, one)| id.len() + one.data.len() + 3 * NUMBER_BYTES);
        sizes.sum::<usize>() <= ASSIGNMENTS_BYTES_MAX
    }

    pub(super) fn bytes(&self) -> usize {
        let topics = self.partitions.iter();
        let topics = topics.map(|(name, all)| name.as_str().len() + (all.len() + 2) * NUMBER_BYTES);
        self.data.len() + 3 * NUMBER_BYTES + topics.sum::<usize>()
    }
}
