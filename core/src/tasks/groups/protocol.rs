//! Requests to the group coordinator, and its replies. They are sent between nodes.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::classic_protocol::{ClassicAction, ClassicReply};
use super::consumer_protocol::{ConsumerAction, ConsumerReply};
use super::offsets::{OffsetsReply, OffsetsRequest};
use crate::broker::log::TransactionMarker;
use crate::broker::request::Request;
pub use crate::cluster::group::{GROUPS_PARTITIONS, GROUPS_TOPIC};
use crate::error::GroupError;
use crate::ids::{ChangeIndex, Generation, IdHash, MemberId, SubscriptionId, TopicName};
use crate::tasks::runtime::call_request;
use crate::wire;

/// A request to the coordinator of a group. Every request is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GroupRequest {
    /// The group.
    pub group: SubscriptionId,
    /// The metadata change that created the group. A coordinator with an older view is not ready.
    pub created: ChangeIndex,
    /// The action.
    pub action: GroupAction,
}

/// The action of a [`GroupRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum GroupAction {
    /// Adds a member, and replies with [`GroupReply::Member`].
    Join {
        /// A random id that the caller chose.
        member: MemberId,
        /// The name of a static member. A member of that name is replaced, and the new one
        /// inherits its partitions.
        instance: Option<SubscriptionId>,
        /// The session timeout; `None` uses the group's.
        session_timeout: Option<Duration>,
    },
    /// Renews a member's session, and replies with [`GroupReply::Member`].
    Heartbeat(MemberId),
    /// Removes a member, and replies with [`GroupReply::Done`]. A repeat finds no member.
    Leave(MemberId),
    /// Approves a change of the offsets that bypasses the coordinator. Replies with
    /// [`GroupReply::Done`] if the generation is current, the member exists, and the group has no
    /// Kafka members.
    Validate {
        /// The generation of a commit.
        generation: Option<Generation>,
        /// The committing member, whose session is renewed.
        member: Option<MemberId>,
    },
    /// Replies with [`GroupReply::Group`].
    Describe,
    /// Begins or ends a transaction that commits offsets of the group, and replies with
    /// [`GroupReply::Done`]. Only the transaction coordinator sends this.
    Marker(TransactionMarker),
    /// Executes the request of a Kafka client, and replies with [`GroupReply::Classic`].
    Classic(ClassicAction),
    /// Changes or reads a Kafka client's offsets, and replies with [`GroupReply::Offsets`].
    Offsets(OffsetsRequest),
    /// Executes a request of the consumer protocol, and replies with [`GroupReply::Consumer`].
    Consumer(ConsumerAction),
}

/// The coordinator's reply. It reports only committed generations.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum GroupReply {
    /// The current generation, and the member that joined or sent the heartbeat.
    Member(Generation, MemberDescription),
    /// The request succeeded.
    Done,
    /// The state of the group.
    Group(GroupDescription),
    /// The request was rejected, and has no effect.
    Refused(GroupError),
    /// The reply to [`GroupAction::Classic`].
    Classic(ClassicReply),
    /// The reply to [`GroupAction::Offsets`], or to a marker that has more offsets to commit.
    Offsets(OffsetsReply),
    /// The reply to [`GroupAction::Consumer`].
    Consumer(ConsumerReply),
}

/// The membership of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GroupDescription {
    /// The generation. It rises with every change of the members or their partitions.
    pub generation: Generation,
    /// The members, in the order in which they joined.
    pub members: Vec<MemberDescription>,
    /// Whether some partition has yet to pass to the member that it is assigned to.
    pub is_rebalancing: bool,
}

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MemberDescription {
    /// The member.
    pub id: MemberId,
    /// The name of a static member.
    pub instance: Option<SubscriptionId>,
    /// The time without a heartbeat after which the member is removed.
    pub session_timeout: Duration,
    /// The time since the last heartbeat.
    pub idle: Duration,
    /// The assigned partitions, each as its topic and number, sorted.
    pub partitions: Vec<(TopicName, u32)>,
}

impl GroupRequest {
    /// Returns the number of the partition of [`GROUPS_TOPIC`] that coordinates a group.
    #[must_use]
    pub fn partition_of(group: &SubscriptionId) -> u32 {
        (IdHash::of(group.as_str().as_bytes()).slot() % u64::from(GROUPS_PARTITIONS)) as u32
    }

    /// Builds the shard request that reaches the group's coordinator, at a feature level.
    #[must_use]
    pub fn to_request(&self, level: u32) -> Request {
        let topic = GROUPS_TOPIC.parse().expect("a valid topic name");
        call_request(topic, Self::partition_of(&self.group), wire::encode_at(level, self), true)
    }
}
