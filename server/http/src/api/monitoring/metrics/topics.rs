//! Traffic counters per topic.

use sprawl_core::broker::activity::Traffic;

use super::writer::{Counter, MetricWriter};

impl MetricWriter {
    pub(super) fn topics(&mut self, totals: &[(String, Traffic)]) {
        let mut write = |name, help, count: fn(&Traffic) -> u64| {
            let samples = totals.iter().map(|(topic, traffic)| (topic, Counter(count(traffic))));
            self.family((name, help), "topic", samples);
        };
        write("sprawl_topic_published", "Messages committed, by topic", |one| one.messages);
        write("sprawl_topic_published_bytes", "Payload bytes committed, by topic", |one| one.bytes);
        write("sprawl_topic_delivered", "Deliveries, by topic", |one| one.deliveries);
        write("sprawl_topic_acknowledged", "Acknowledgements, by topic", |one| one.acks);
    }
}
