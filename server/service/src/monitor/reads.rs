//! Deliveries that pass no subscription: fetches by offset, and the messages of MQTT sessions.
//!
//! A shard cannot tell these from the broker's own reads, so the front ends report them.

use std::collections::BTreeMap;

use sprawl_core::broker::activity::Activity;
use sprawl_core::broker::log::Record;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{PartitionId, TopicName};

use super::state::lock;
use crate::Service;

/// The deliveries since the previous sample.
#[derive(Debug, Default)]
pub(super) struct Reads {
    partitions: BTreeMap<PartitionId, u64>,
    /// Those whose partition is unknown.
    topics: BTreeMap<TopicName, u64>,
    /// All deliveries since the start.
    total: u64,
}

impl Service {
    /// Counts the records that a client has fetched as deliveries.
    pub fn count_fetched(&self, partition: PartitionId, records: &[Record]) {
        let count: u64 = records.iter().map(Record::count).sum();
        if let Some(monitor) = self.0.monitor.as_ref().filter(|_| count > 0) {
            let mut reads = lock(&monitor.reads);
            *reads.partitions.entry(partition).or_default() += count;
            reads.total += count;
        }
    }

    /// Counts a message that an MQTT session sends as a delivery.
    pub fn count_pushed(&self, topic: &TopicName) {
        if let Some(monitor) = &self.0.monitor {
            let mut reads = lock(&monitor.reads);
            *reads.topics.entry(topic.clone()).or_default() += 1;
            reads.total += 1;
        }
    }

    /// Returns the number of both kinds of deliveries since the start.
    pub fn direct_deliveries(&self) -> u64 {
        self.0.monitor.as_ref().map_or(0, |monitor| lock(&monitor.reads).total)
    }
}

impl Reads {
    /// Moves the deliveries into a sample. Those of a topic are spread evenly over its partitions.
    pub(super) fn drain_into(&mut self, activity: &mut Activity, view: &View) {
        for (id, count) in std::mem::take(&mut self.partitions) {
            activity.partitions.entry(id).or_default().deliveries += count;
        }
        for (name, count) in std::mem::take(&mut self.topics) {
            let Some(topic) = view.topics.get(&name) else { continue };
            for (earlier, range) in (0..count).zip(topic.partitions.iter()) {
                let share = (count - earlier).div_ceil(topic.partitions.len() as u64);
                activity.partitions.entry(range.partition).or_default().deliveries += share;
            }
        }
    }
}
