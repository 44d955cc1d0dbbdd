//! What is said of a request that did not happen.

use std::hash::Hash;
use std::time::Duration;

use crate::ids::{
    DiskId, EntryIndex, MessageId, Offset, PartitionId, SettingName, SubscriptionId, TopicName,
};
use crate::limits::{CHANGE_SETTINGS_BYTES_MAX, SETTING_BYTES_MAX, SETTINGS_BYTES_MAX};

/// Why something did not happen, and will not. Nothing was stored.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Refused {
    /// There is no such topic.
    #[error("there is no topic '{0}'")]
    NoTopic(TopicName),
    /// The topic has no such partition.
    #[error("topic '{0}' has no partition {1}")]
    NoPartition(TopicName, u32),
    /// There is no such subscription.
    #[error("there is no subscription '{0}'")]
    NoSubscription(SubscriptionId),
    /// The subscription exists otherwise.
    #[error(
        "subscription '{0}' exists with other {1}; delete it first, choose another id, or change \
         its delivery settings with PATCH /subscriptions/{0}"
    )]
    SubscriptionDiffers(SubscriptionId, &'static str),
    /// The topic does not exist, and the node does not create topics implicitly.
    #[error(
        "there is no topic '{0}', and --auto-create-topics is off; create it with PUT /topics/{0}"
    )]
    AutoCreateDisabled(TopicName),
    /// The request would exceed the limit of topics.
    #[error("the cluster may have at most {0} topics; delete some, or raise --max-topics")]
    TooManyTopics(usize),
    /// The request would exceed the limit of subscriptions.
    #[error(
        "the cluster may have at most {0} subscriptions; delete some, or raise --max-subscriptions"
    )]
    TooManySubscriptions(usize),
    /// A topic would need more in-sync replicas than it has replicas.
    #[error(
        "min_in_sync: {min_in_sync} is above replication, which is {replication}; lower \
         min_in_sync or raise replication"
    )]
    MinInSyncAboveReplication {
        /// The minimum number of in-sync replicas.
        min_in_sync: u32,
        /// The replication factor.
        replication: u32,
    },
    /// The number of partitions is fixed when a topic is made.
    #[error("topic '{0}' has {1} partitions, and their number is fixed when a topic is made")]
    PartitionsFixed(TopicName, u32),
    /// A topic that is to be restored exists.
    #[error("topic '{0}' exists; delete it first to have it restored")]
    TopicExists(TopicName),
    /// The message was to be stored only at another offset.
    #[error("the next offset is {end}, not {expected} as expected")]
    OffsetMoved {
        /// Where it was to stand.
        expected: Offset,
        /// Where it would have stood.
        end: Offset,
    },
    /// The producer has gone on: whether this message was stored, nobody remembers.
    #[error("the producer's number {number} comes after its {newest}: it was stored or left out")]
    NumberPassed {
        /// The message's number.
        number: u64,
        /// The newest one of its producer.
        newest: u64,
    },
    /// The topic takes smaller payloads only.
    #[error("topic '{0}' takes payloads of at most {1} bytes")]
    PayloadTooLarge(TopicName, u32),
    /// The message would expire, or be too old for its topic, before it is due.
    #[error(
        "its delay ends after its ttl, or after the retention of its topic: it would never be \
             delivered"
    )]
    ExpiresBeforeDue,
    /// The window does not remember a message of this id.
    #[error("there is no message '{0}', or its partition does not remember it any more")]
    NoMessage(MessageId),
    /// What was to be removed, or brought back, was changed by others before that was agreed on.
    #[error("'{0}' was made anew by somebody else meanwhile; ask again if you mean that")]
    Changed(String),
    /// There is no node of this identity.
    #[error("there is no node {0}")]
    NoNode(DiskId),
    /// Without this node nobody would be left who stays.
    #[error("the last node of a cluster does not leave it")]
    LastNode,
    /// More is waiting than the node takes on; try again after a pause.
    #[error("the node is overloaded: {0}")]
    Overloaded(&'static str),
    /// The node is overloaded, and this client has its share of it waiting.
    #[error("the node is overloaded, and this client has as much waiting as is its share")]
    OverShare {
        /// When it will have less waiting, as far as can be told.
        retry_after: Duration,
    },
    /// The disk is behind, and as much waits for it as there is room for.
    #[error("the node is overloaded: too many bytes wait for the disk")]
    Busy {
        /// When less will be waiting, as far as can be told.
        retry_after: Duration,
    },
    /// The partition has no leader that may answer yet; try again after a pause.
    #[error("the partition has no leader yet")]
    NotReady,
    /// The partition's set waits for a member that is down, and cannot do without it.
    #[error(
        "too few of the partition's replicas live: it takes messages again when one that is down \
         is back, or another one has its copy"
    )]
    Frozen,
    /// Another node leads the partition, and the request is larger than what nodes hand on.
    #[error("the request is too large to be handed on to the node that leads the partition")]
    TooLargeToForward,
    /// The disk is full or at its bound; reads go on.
    #[error("the disk takes no more writes: it is full or at its configured bound")]
    DiskFull,
    /// The disk or the object store did not read; try again after a pause.
    #[error("what is stored cannot be read at the moment: {0}")]
    Unread(String),
    /// A stored entry is damaged and there is no other copy.
    #[error("stored data is damaged: {0}")]
    Damaged(Unreadable),
    /// The operation needs a feature level that some node does not support yet.
    #[error(
        "this needs feature level {needed}, and the cluster is at level {current}; upgrade every \
         node, and decommission those that are gone for good"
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
}

/// A stored entry that is not what was written.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[error("partition {partition}, entry {index}: {reason}")]
pub struct Unreadable {
    /// The partition.
    pub partition: PartitionId,
    /// The entry; 0 where the disk did not read, which says nothing of any.
    pub index: EntryIndex,
    /// What is wrong with it.
    pub reason: String,
}

/// The reason why a change of settings was rejected. A rejected change has no effect.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum SettingsError {
    /// The change is too large.
    #[error("a change has {0} bytes of settings; the limit is {CHANGE_SETTINGS_BYTES_MAX}")]
    ChangeTooLarge(usize),
    /// A value is too large.
    #[error("setting '{0}' is larger than {SETTING_BYTES_MAX} bytes")]
    ValueTooLarge(SettingName),
    /// The map is full.
    #[error("the cluster would exceed its limit of {SETTINGS_BYTES_MAX} bytes of settings")]
    Full,
    /// The topic or subscription does not exist.
    #[error("the topic or subscription of setting '{0}' does not exist")]
    NoOwner(SettingName),
}
