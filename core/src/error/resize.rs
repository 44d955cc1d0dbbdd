//! Errors of growing a topic, and of splitting and merging its key ranges.

use crate::ids::TopicName;

/// The reason why a topic cannot grow, split or merge as requested.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum ResizeError {
    /// The topic belongs to the broker.
    #[error("topic '{0}' is a system topic; its partitions cannot change")]
    SystemTopic(TopicName),
}
