//! Errors for rejected requests. A rejected request has no effect.

mod access;
mod append;
mod group;
mod resize;

use std::hash::Hash;
use std::time::Duration;

use crate::ids::{
    DiskId, EntryIndex, MessageId, Offset, PartitionId, SettingName, SubscriptionId, TopicName,
};
use crate::limits::{CHANGE_SETTINGS_BYTES_MAX, SETTING_BYTES_MAX, SETTINGS_BYTES_MAX};
pub use access::AccessError;
pub use append::AppendError;
pub use group::GroupError;
pub use resize::ResizeError;

/// The reason why a request was rejected. Nothing was stored.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Refused {
    /// The topic does not exist.
    #[error("topic '{0}' does not exist")]
    NoTopic(TopicName),
    /// The topic has no such partition.
    #[error("topic '{0}' has no partition {1}")]
    NoPartition(TopicName, u32),
    /// The subscription does not exist.
    #[error("subscription '{0}' does not exist")]
    NoSubscription(SubscriptionId),
    /// The subscription exists with different settings.
    #[error(
        "subscription '{0}' exists with different {1}; delete it first, choose another id, or \
         change its delivery settings with PATCH /subscriptions/{0}"
    )]
    SubscriptionDiffers(SubscriptionId, &'static str),
    /// The topic does not exist, and the node does not create topics implicitly.
    #[error(
        "topic '{0}' does not exist, and --auto-create-topics is off; create it with PUT \
         /topics/{0}"
    )]
    AutoCreateDisabled(TopicName),
    /// The request would exceed the topic limit.
    #[error("the cluster may have at most {0} topics; delete some, or raise --max-topics")]
    TooManyTopics(usize),
    /// The request would exceed the subscription limit.
    #[error(
        "the cluster may have at most {0} subscriptions; delete some, or raise --max-subscriptions"
    )]
    TooManySubscriptions(usize),
    /// A topic would need more in-sync replicas than it has replicas.
    #[error(
        "min_in_sync ({min_in_sync}) is above replication ({replication}); lower min_in_sync or \
         raise replication"
    )]
    MinInSyncAboveReplication {
        /// The minimum number of in-sync replicas.
        min_in_sync: u32,
        /// The replication factor.
        replication: u32,
    },
    /// A topic's partition count cannot be lowered, or changed as a setting.
    #[error("topic '{0}' has {1} partitions; the partition count cannot be lowered")]
    PartitionsFixed(TopicName, u32),
    /// The topic to restore already exists.
    #[error("topic '{0}' already exists; delete it before restoring it")]
    TopicExists(TopicName),
    /// The publish specified an expected offset, and the partition's next offset differs.
    #[error("expected offset {expected}, but the next offset is {end}")]
    OffsetMoved {
        /// The expected offset.
        expected: Offset,
        /// The offset that the message would have got.
        end: Offset,
    },
    /// The sequence number is below the producer's latest, so an earlier publish of this message
    /// may or may not have been stored.
    #[error(
        "sequence {number} is below the producer's latest ({newest}); it may or may not have \
         been stored"
    )]
    NumberPassed {
        /// The message's sequence number.
        number: u64,
        /// The producer's latest sequence number.
        newest: u64,
    },
    /// The payload exceeds the topic's limit.
    #[error("topic '{0}' accepts payloads of at most {1} bytes")]
    PayloadTooLarge(TopicName, u32),
    /// The message would expire, or be removed by retention, before it is due.
    #[error(
        "the delay exceeds the message's ttl or the topic's retention, so the message would \
         never be delivered"
    )]
    ExpiresBeforeDue,
    /// The message id is not in the dedup window.
    #[error("message '{0}' does not exist, or is no longer in the dedup window")]
    NoMessage(MessageId),
    /// The topic or subscription was recreated or changed by another request before this one was
    /// committed.
    #[error("'{0}' was recreated by a concurrent request; retry if the request still applies")]
    Changed(String),
    /// No node has this disk id.
    #[error("node {0} does not exist")]
    NoNode(DiskId),
    /// Decommissioning this node would leave the cluster empty.
    #[error("the last node of a cluster cannot be decommissioned")]
    LastNode,
    /// The node is overloaded. Retry after a backoff.
    #[error("the node is overloaded: {0}")]
    Overloaded(&'static str),
    /// The node is overloaded, and this client has used its share of the admission queue.
    #[error("the node is overloaded, and this client has used its share of the admission queue")]
    OverShare {
        /// The estimated time until the client's backlog has shrunk.
        retry_after: Duration,
    },
    /// Disk writes are not keeping up, and the admission queue is full.
    #[error("the node is overloaded: too many bytes are waiting to be written to disk")]
    Busy {
        /// The estimated time until the backlog has shrunk.
        retry_after: Duration,
    },
    /// The partition has no serving leader yet. Retry after a backoff.
    #[error("the partition has no leader yet")]
    NotReady,
    /// The partition is below its minimum ISR, and cannot commit.
    #[error(
        "the partition has too few in-sync replicas; it accepts messages again when a failed \
         replica returns or a replacement catches up"
    )]
    Frozen,
    /// Another node leads the partition, and the request exceeds the size limit for forwarding.
    #[error("the request is too large to forward to the partition's leader")]
    TooLargeToForward,
    /// The disk is full or at its configured limit. Reads still work.
    #[error("the disk is full or at its configured limit, and accepts no more writes")]
    DiskFull,
    /// A read from the disk or the object store failed. Retry after a backoff.
    #[error("stored data is temporarily unreadable: {0}")]
    Unread(String),
    /// A stored entry is corrupt, and no other replica can serve it.
    #[error("stored data is corrupt: {0}")]
    Damaged(ReadFailure),
    /// The operation needs a feature level that some node does not support yet.
    #[error(
        "the operation needs feature level {needed}, but the cluster is at level {current}; \
         upgrade every node, and decommission those that are permanently down"
    )]
    FeatureLevel {
        /// The level that the operation needs.
        needed: u32,
        /// The cluster's level.
        current: u32,
    },
    /// A change of settings is invalid.
    #[error(transparent)]
    Settings(SettingsError),
    /// An atomic append was rejected.
    #[error(transparent)]
    Append(AppendError),
    /// A request of a consumer group or one of its members was rejected.
    #[error(transparent)]
    Group(GroupError),
    /// A topic cannot grow, split or merge as requested.
    #[error(transparent)]
    Resize(ResizeError),
    /// A change of roles, users, tokens or quotas is invalid.
    #[error(transparent)]
    Access(AccessError),
}

/// Error for a stored entry that is corrupt or could not be read.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[error("partition {partition}, entry {index}: {reason}")]
pub struct ReadFailure {
    /// The partition.
    pub partition: PartitionId,
    /// The corrupt entry, or 0 for an I/O error that implicates no entry.
    pub index: EntryIndex,
    /// A description of the failure.
    pub reason: String,
}

/// The reason why a change of settings was rejected. A rejected change has no effect.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum SettingsError {
    /// The settings in one change exceed their total size limit.
    #[error("a change has {0} bytes of settings; the limit is {CHANGE_SETTINGS_BYTES_MAX}")]
    ChangeTooLarge(usize),
    /// A value is too large.
    #[error("setting '{0}' is larger than {SETTING_BYTES_MAX} bytes")]
    ValueTooLarge(SettingName),
    /// The cluster's settings would exceed their total size limit.
    #[error("the cluster would exceed its limit of {SETTINGS_BYTES_MAX} bytes of settings")]
    Full,
    /// The topic or subscription that the setting belongs to does not exist.
    #[error("the topic or subscription of setting '{0}' does not exist")]
    NoOwner(SettingName),
}
