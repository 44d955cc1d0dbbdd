//! The inputs and outputs of the partition scaler.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::auto_split::AutoSplit;
use crate::cluster::topic::Resize;
use crate::ids::TopicName;

/// A rate of publishes, per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct PublishRate {
    /// The number of messages.
    pub messages: f64,
    /// Their payload bytes.
    pub bytes: f64,
}

/// One sample of a topic.
#[derive(Clone, Debug)]
pub struct TopicTraffic {
    /// The topic.
    pub topic: TopicName,
    /// The topic's setting, if it has opted in.
    pub auto_split: Option<AutoSplit>,
    /// Whether one of its key ranges is moving.
    pub is_moving: bool,
    /// The partitions by number: all with `auto_split`, and otherwise at least the active ones.
    pub partitions: BTreeMap<u32, PartitionTraffic>,
}

/// One sample of a partition.
#[derive(Clone, Debug, Default)]
pub struct PartitionTraffic {
    /// The key range; `None` for an emptied partition. Only needed with `auto_split`.
    pub range: Option<RangeInclusive<u64>>,
    /// The recent rate; `None` if the leader did not report.
    pub rate: Option<PublishRate>,
}

/// A partition that has exceeded its limit for the sustain time.
#[derive(Clone, Debug, PartialEq)]
pub struct HotPartition {
    /// The topic.
    pub topic: TopicName,
    /// The partition number.
    pub number: u32,
    /// The latest rate.
    pub rate: PublishRate,
    /// The limit of the topic.
    pub limit: PublishRate,
    /// Whether splits have failed to spread the load, so that the partition is not split again.
    pub has_hot_key: bool,
}

/// The result of one sample.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ScalingPlan {
    /// The partitions that are hot now.
    pub hot: Vec<HotPartition>,
    /// The splits and merges to request now. No partition takes part in two of them.
    pub resizes: Vec<(TopicName, Resize)>,
}

impl PublishRate {
    /// Returns this rate as a share of `limit`, in messages or in bytes, whichever is higher.
    #[must_use]
    pub fn load(self, limit: Self) -> f64 {
        (self.messages / limit.messages.max(1.0)).max(self.bytes / limit.bytes.max(1.0))
    }
}
