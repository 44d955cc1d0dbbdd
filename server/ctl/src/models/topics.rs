//! Models of topics and their partitions.

use serde_json::Value;

use super::from_json::models;

models! {
    /// The response of `/topics`.
    struct TopicList {
        topics: Vec<TopicSummary>,
    }

    /// A topic in a list.
    struct TopicSummary {
        name: Option<String>,
        message_count: Option<u64>,
        subscriber_count: Option<u64>,
        partitions: Option<u64>,
        nodes: Option<Vec<String>>,
    }

    /// The response of `/topics/NAME`, whose `config` is a [`TopicConfig`].
    struct Topic {
        name: Option<String>,
        message_count: Option<u64>,
        subscribers: Option<Vec<String>>,
        config: Value,
        dead_letter_owner: Option<String>,
        dead_letter_paused: Option<String>,
        partitions: Option<Vec<Partition>>,
        moves: Vec<RangeMove>,
    }

    /// The settings of a topic on which commands depend.
    struct TopicConfig {
        dead_letter_topic: Option<String>,
    }

    /// A partition with its replicas and offsets.
    struct Partition {
        partition: Option<u64>,
        epoch: Option<u64>,
        leader: Option<String>,
        replicas: Option<Vec<String>>,
        in_sync: Option<Vec<String>>,
        serving: bool,
        start_offset: Option<u64>,
        end_offset: Option<u64>,
        bytes: Option<u64>,
        delayed: Option<u64>,
        hot: Option<bool>,
        key_range: KeyRange,
    }

    /// The keys that belong to a partition.
    struct KeyRange {
        first: Option<String>,
        last: Option<String>,
    }

    /// A key range that a split or a merge moves.
    struct RangeMove {
        from: Option<u64>,
        to: Option<u64>,
        state: String,
        key_range: KeyRange,
    }
}

impl Topic {
    pub(crate) fn partition_count(&self) -> usize {
        self.partitions.as_ref().map_or(0, Vec::len)
    }
}
