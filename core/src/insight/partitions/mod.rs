//! Detection of hot partitions, and the policy of automatic splits and merges.
//!
//! A partition's *load* is its publish rate divided by its topic's limit, in messages or in bytes,
//! whichever is higher. The [`PartitionScaler`] only recommends; the server requests the changes.

mod auto_split;
mod model;
mod topic;

use std::collections::BTreeMap;
use std::time::Duration;

pub use auto_split::{
    AutoSplit, BYTE_RATE_DEFAULT, MESSAGE_RATE_DEFAULT, PARTITIONS_DEFAULT, SUSTAIN_DEFAULT,
};
pub use model::{HotPartition, PartitionTraffic, PublishRate, ScalingPlan, TopicTraffic};
pub use topic::FUTILE_SPLITS_MAX;

use crate::ids::TopicName;
use crate::time::WallTime;
use topic::TopicState;

/// The maximum number of hot partitions in a plan. The hottest are kept.
pub(crate) const HOT_PARTITIONS_MAX: usize = 4_096;
/// The longest time that one sample stands for. A gap or a clock jump counts as no more.
const STEP_MAX: Duration = Duration::from_secs(5);

/// Turns publish rates into hot partitions, splits and merges. Its memory is bounded by the size of
/// one sample.
#[derive(Clone, Debug, Default)]
pub struct PartitionScaler {
    topics: BTreeMap<TopicName, TopicState>,
    sampled: Option<WallTime>,
}

impl PartitionScaler {
    /// Evaluates a sample. A topic that is absent from it is idle, and is forgotten.
    ///
    /// `default_limit` applies to topics without [`AutoSplit`].
    pub fn observe(
        &mut self,
        time: WallTime,
        topics: &[TopicTraffic],
        default_limit: PublishRate,
    ) -> ScalingPlan {
        let previous = self.sampled.replace(time).unwrap_or(time);
        let step = Duration::from_millis(time.0.saturating_sub(previous.0)).min(STEP_MAX);
        let mut known = std::mem::take(&mut self.topics);
        let mut plan = ScalingPlan::default();
        for traffic in topics {
            let mut state = known.remove(&traffic.topic).unwrap_or_default();
            state.observe(traffic, step, default_limit, &mut plan);
            self.topics.insert(traffic.topic.clone(), state);
        }
        if plan.hot.len() > HOT_PARTITIONS_MAX {
            let load = |hot: &HotPartition| hot.rate.load(hot.limit);
            plan.hot.sort_by(|a, b| load(b).total_cmp(&load(a)));
            plan.hot.truncate(HOT_PARTITIONS_MAX);
        }
        plan
    }
}
