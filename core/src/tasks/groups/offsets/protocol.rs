//! Requests about the offsets of Kafka clients, and their replies. They are sent between nodes.

use serde::{Deserialize, Serialize};

use crate::broker::log::CommittedOffset;
use crate::ids::{ChangeIndex, KafkaProducer, PartitionId};
use crate::tasks::groups::classic_protocol::{ClassicError, Committer};
use crate::wire;

/// The maximum number of partitions in one request.
pub const OFFSETS_PER_REQUEST_MAX: usize = 256;

/// A request about the offsets of a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct OffsetsRequest {
    /// The version of a view in which the group has the topics of the partitions.
    pub view: ChangeIndex,
    /// The action.
    pub action: OffsetsAction,
}

/// The action of an [`OffsetsRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum OffsetsAction {
    /// Commits offsets, and replies with [`OffsetsReply::Stored`].
    Commit {
        /// The committing member.
        committer: Committer,
        /// If set, the offsets take effect when this producer's open transaction commits.
        producer: Option<KafkaProducer>,
        /// The offsets.
        #[serde(with = "wire::tagged::compact")]
        offsets: Vec<(PartitionId, CommittedOffset)>,
    },
    /// Deletes the offsets of partitions of one topic, and replies with [`OffsetsReply::Stored`].
    Delete(Vec<PartitionId>),
    /// Replies with [`OffsetsReply::Pending`] for these partitions.
    Read(Vec<PartitionId>),
    /// Forgets offsets whose cursors are moved directly, and replies with [`OffsetsReply::Stored`].
    /// Sent before and after the move.
    Forget {
        /// The partitions.
        partitions: Vec<PartitionId>,
        /// Whether the cursors have moved, so that the coordinator reads them again.
        has_moved: bool,
    },
}

/// The reply to an [`OffsetsRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum OffsetsReply {
    /// The change is committed.
    Stored,
    /// The state of each partition, in the order of the request.
    Pending(#[serde(with = "wire::tagged::compact")] Vec<PendingOffset>),
    /// The request was rejected, and has no effect.
    Rejected(OffsetsError),
}

/// The coordinator's record of an offset.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PendingOffset {
    /// The offset or its absence, unless only the cursor knows it.
    pub unapplied: Option<Option<CommittedOffset>>,
    /// Whether an open transaction has an offset for the partition.
    pub is_unstable: bool,
}

/// The reason why the coordinator rejected a change of offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum OffsetsError {
    /// The committer is not a member of the current generation.
    Member(ClassicError),
    /// The producer has a later epoch.
    ProducerFenced,
    /// The producer has no open transaction that includes the group.
    NoTransaction,
    /// The request or the transaction has too many offsets, or too much metadata.
    TooLarge,
    /// A member consumes the topic whose offsets are to be deleted.
    TopicConsumed,
}
