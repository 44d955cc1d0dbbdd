//! The input of the partition scaler, and the set of hot partitions that follows from its output.

use std::collections::{BTreeMap, BTreeSet};

use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{PartitionId, TopicName};
use sprawl_core::insight::advice::{Action, Advisor};
use sprawl_core::insight::partitions::{
    AutoSplit, HotPartition, PartitionTraffic, PublishRate, TopicTraffic,
};

use crate::monitor::ClusterSample;

/// The share of the limit below which a partition counts as idle, unless its topic has
/// `auto_split`. The scaler takes kilobytes for each topic that it follows.
const LOAD_MIN: f64 = 0.05;

/// Returns the traffic of the topics that may become hot or have `auto_split`.
pub(super) fn topic_traffic(
    sample: &ClusterSample,
    view: &View,
    limit: PublishRate,
) -> Vec<TopicTraffic> {
    let mut topics: BTreeMap<&TopicName, TopicTraffic> =
        AutoSplit::topics(view).map(|name| (name, idle_topic(name, sample, view))).collect();
    for one in sample.nodes.values().flat_map(|node| &node.partitions) {
        let Some(partition) = view.partitions.get(&one.partition) else { continue };
        let is_idle = one.message_rate < LOAD_MIN * limit.messages
            && one.byte_rate < LOAD_MIN * limit.bytes
            && !topics.contains_key(&partition.topic);
        if partition.topic.is_internal() || one.message_rate <= 0.0 || is_idle {
            continue;
        }
        let topic = topics.entry(&partition.topic).or_insert_with(|| TopicTraffic {
            topic: partition.topic.clone(),
            auto_split: None,
            is_moving: false,
            partitions: BTreeMap::new(),
        });
        let unlisted = PartitionTraffic { range: None, rate: Some(PublishRate::default()) };
        // After a leader change, two nodes each report a part of the rate.
        if let Some(rate) = &mut topic.partitions.entry(partition.number).or_insert(unlisted).rate {
            rate.messages += one.message_rate;
            rate.bytes += one.byte_rate;
        }
    }
    topics.into_values().collect()
}

/// Returns the partitions that exceed their topic's limit, or that advice calls hot.
pub(super) fn hot_ids(
    over_limit: &[HotPartition],
    advisor: &Advisor,
    view: &View,
) -> BTreeSet<PartitionId> {
    let advised = advisor.advice().filter_map(|advice| match &advice.action {
        Action::HotPartition(topic, number) => Some((topic, *number)),
        Action::DiskFull(_) | Action::ScaleUp(_) | Action::AddPartitions(_) | Action::ScaleDown => {
            None
        }
    });
    let all = over_limit.iter().map(|hot| (&hot.topic, hot.number)).chain(advised);
    all.filter_map(|(topic, number)| Some(view.partition_number(topic, number)?.id)).collect()
}

/// Describes a topic with `auto_split`. A rate is zero if the leader reported, and else unknown.
fn idle_topic(name: &TopicName, sample: &ClusterSample, view: &View) -> TopicTraffic {
    let partitions = (0..).map_while(|number| view.partition_number(name, number)).map(|one| {
        let has_reported = one.led_by().is_some_and(|leader| sample.nodes.contains_key(&leader));
        let range = view.key_range(name, one.number);
        let rate = PublishRate::default();
        (one.number, PartitionTraffic { range, rate: has_reported.then_some(rate) })
    });
    TopicTraffic {
        topic: name.clone(),
        auto_split: AutoSplit::of(view, name),
        is_moving: !view.settings.range_moves(name).is_empty(),
        partitions: partitions.collect(),
    }
}
