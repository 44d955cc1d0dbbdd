//! Errors of consumer groups and their offsets.

use serde::{Deserialize, Serialize};

use crate::ids::{Generation, Offset, SubscriptionId};

/// The reason why a group request was rejected. It is sent between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum GroupError {
    /// The group does not exist.
    #[error("consumer group '{0}' does not exist")]
    NoGroup(SubscriptionId),
    /// The member left, its session expired, or another one joined under its instance id.
    #[error("member '{0}' is not in its group: it left, timed out or was replaced; join again")]
    NoMember(SubscriptionId),
    /// The name belongs to a plain subscription.
    #[error("'{0}' is a subscription, not a consumer group; choose another name")]
    NotAGroup(SubscriptionId),
    /// The name belongs to a group, whose messages only members receive.
    #[error("'{0}' is a consumer group; join it with \"group\" in POST /subscribe")]
    IsAGroup(SubscriptionId),
    /// The request carries another generation than the current one.
    #[error("generation {given} is not the group's current generation {current}")]
    StaleGeneration {
        /// The generation of the request.
        given: Generation,
        /// The generation of the group or partition.
        current: Generation,
    },
    /// The member does not own the partition.
    #[error("the member does not own partition {0}")]
    NotOwner(u32),
    /// The group has the maximum number of members.
    #[error("a consumer group may have at most {0} members")]
    TooManyMembers(u32),
    /// The offset to commit is beyond the end of the partition.
    #[error("offset {offset} is beyond the end of the partition, which is {end}")]
    OffsetBeyondEnd {
        /// The offset to commit.
        offset: Offset,
        /// The offset of the next message.
        end: Offset,
    },
    /// The group exists, and consumes other topics than the request names.
    #[error(
        "consumer group '{0}' exists with different topics; omit them, or change them with PUT \
         /consumer-groups/{0}"
    )]
    TopicsDiffer(SubscriptionId),
    /// The group to create exists.
    #[error("consumer group '{0}' already exists; change it with PUT /consumer-groups/{0}")]
    Exists(SubscriptionId),
    /// The group's members are Kafka clients, so others can neither join it nor change its offsets.
    #[error("consumer group '{0}' has Kafka members; stop them first")]
    HasKafkaMembers(SubscriptionId),
}
