//! Errors of growing a topic, and of splitting and merging its key ranges.

use crate::ids::TopicName;

/// The reason why a topic cannot grow, split or merge as requested.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum ResizeError {
    /// The topic belongs to the broker.
    #[error("topic '{0}' is a system topic; its partitions cannot change")]
    SystemTopic(TopicName),
    /// The topic has no key ranges.
    #[error(
        "topic '{0}' uses modulo routing, so it can grow, but not split or merge; that needs a \
         topic that was created with range routing"
    )]
    Modulo(TopicName),
    /// The topic is compacted.
    #[error(
        "topic '{0}' is compacted, so its key ranges cannot move: the old value of a moved key \
         would never be removed"
    )]
    Compacted(TopicName),
    /// The topic exists with another routing mode, which is named.
    #[error("topic '{0}' uses {1} routing; the routing is fixed when a topic is created")]
    RoutingFixed(TopicName, &'static str),
    /// The topic would have more partitions than this limit.
    #[error("topic '{0}' may have at most {1} partitions")]
    TooManyPartitions(TopicName, u32),
    /// The partition is the donor or the receiver of an unfinished move.
    #[error("partition {1} of topic '{0}' is moving a key range; retry when the move is done")]
    Moving(TopicName, u32),
    /// A merge has emptied the partition.
    #[error("partition {1} of topic '{0}' has no key range, because it was merged into another")]
    NoRange(TopicName, u32),
    /// The partition's range is a single slot.
    #[error("the key range of partition {1} of topic '{0}' is too small to split")]
    TooSmall(TopicName, u32),
    /// The partition has every key.
    #[error("partition {1} has all keys of topic '{0}', so there is no partition to merge it into")]
    OnlyRange(TopicName, u32),
    /// The ranges of the two partitions do not touch.
    #[error(
        "the key ranges of partitions {1} and {2} of topic '{0}' are not adjacent; merge a \
         partition into one of its neighbours"
    )]
    NotAdjacent(TopicName, u32, u32),
}
