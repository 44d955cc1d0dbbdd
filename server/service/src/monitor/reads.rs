//! Traffic that passes no subscription: fetches by offset, and the deliveries and acknowledgements
//! of MQTT sessions.
//!
//! A shard cannot tell these from the broker's own reads, so the front ends report them.

use std::collections::BTreeMap;

use sprawl_core::broker::activity::{Activity, Traffic};
use sprawl_core::broker::log::Record;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{PartitionId, TopicName};

use super::Monitoring;
use super::state::lock;

/// The deliveries and acknowledgements since the previous sample.
#[derive(Debug, Default)]
pub(super) struct Reads {
    partitions: BTreeMap<PartitionId, u64>,
    /// Those whose partition is unknown.
    topics: BTreeMap<TopicName, Traffic>,
    /// All of them since the start.
    total: Traffic,
}

impl Monitoring<'_> {
    /// Counts the records that a client has fetched as deliveries.
    pub fn count_fetched(self, partition: PartitionId, records: &[Record]) {
        let count: u64 = records.iter().map(Record::count).sum();
        if count > 0
            && let Some(monitor) = self.monitor
        {
            let mut reads = lock(&monitor.reads);
            *reads.partitions.entry(partition).or_default() += count;
            reads.total.deliveries += count;
        }
    }

    /// Counts a message that an MQTT session sends as a delivery.
    pub fn count_pushed(self, topic: &TopicName) {
        if let Some(monitor) = self.monitor {
            let mut reads = lock(&monitor.reads);
            reads.topics.entry(topic.clone()).or_default().deliveries += 1;
            reads.total.deliveries += 1;
        }
    }

    /// Counts an MQTT client's receipt for such a message as an acknowledgement.
    pub fn count_receipt(self, topic: TopicName) {
        if let Some(monitor) = self.monitor {
            let mut reads = lock(&monitor.reads);
            reads.topics.entry(topic).or_default().acks += 1;
            reads.total.acks += 1;
        }
    }

    /// Returns the totals of these deliveries and acknowledgements since the start.
    pub fn direct_traffic(self) -> Traffic {
        self.monitor.map(|monitor| lock(&monitor.reads).total).unwrap_or_default()
    }
}

impl Reads {
    /// Moves the counts into a sample. Those of a topic are spread evenly over its partitions.
    pub(super) fn drain_into(&mut self, activity: &mut Activity, view: &View) {
        for (id, count) in std::mem::take(&mut self.partitions) {
            activity.partitions.entry(id).or_default().deliveries += count;
        }
        for (name, traffic) in std::mem::take(&mut self.topics) {
            let Some(topic) = view.topics.get(&name) else { continue };
            let partitions = topic.partitions.len() as u64;
            let most = traffic.deliveries.max(traffic.acks);
            for (earlier, range) in (0..most).zip(topic.partitions.iter()) {
                let share = |count: u64| count.saturating_sub(earlier).div_ceil(partitions);
                let own = activity.partitions.entry(range.partition).or_default();
                own.deliveries += share(traffic.deliveries);
                own.acks += share(traffic.acks);
            }
        }
    }
}
