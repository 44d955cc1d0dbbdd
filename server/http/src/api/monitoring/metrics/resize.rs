//! Hot partitions, and the growth, splits and merges of topics.

use std::sync::atomic::Ordering;

use sprawl_server_service::Service;

use super::writer::MetricWriter;

impl MetricWriter {
    pub(super) fn resizes(&mut self, service: &Service) {
        let hot = service.insights().hot_partitions().len() as u64;
        self.gauge("sprawl_hot_partitions", "Hot partitions in the cluster", hot);
        let counters = service.topics().resize_counters();
        [
            ("sprawl_topic_growths", "Partition counts that this node raised", &counters.growths),
            ("sprawl_partition_splits", "Splits that this node started", &counters.splits),
            ("sprawl_partition_merges", "Merges that this node started", &counters.merges),
        ]
        .into_iter()
        .for_each(|(name, help, count)| self.counter(name, help, count.load(Ordering::Relaxed)));
    }
}
