//! Traffic counters per topic.

use std::fmt;

use prometheus_client::encoding::EncodeMetric as _;
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use sprawl_core::broker::activity::Traffic;

use super::writer::MetricWriter;

impl MetricWriter<'_, '_> {
    pub(super) fn topics(&mut self, totals: &[(String, Traffic)]) -> fmt::Result {
        if totals.is_empty() {
            return Ok(());
        }
        let mut write = |name: &str, help: &str, count: fn(&Traffic) -> u64| {
            let mut family = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
            totals.iter().try_for_each(|(topic, traffic)| {
                let labels = [("topic", topic.as_str())];
                ConstCounter::new(count(traffic)).encode(family.encode_family(&labels)?)
            })
        };
        write("sprawl_topic_published", "Messages appended, by topic", |one| one.messages)?;
        write("sprawl_topic_published_bytes", "Payload bytes appended, by topic", |one| one.bytes)?;
        write("sprawl_topic_delivered", "Deliveries, by topic", |one| one.deliveries)?;
        write("sprawl_topic_acknowledged", "Acknowledgements, by topic", |one| one.acks)
    }
}
