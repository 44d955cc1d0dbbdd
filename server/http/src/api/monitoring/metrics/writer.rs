//! Writes gauges, counters and labelled families in OpenMetrics text.

use std::fmt;

use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

/// Writes the OpenMetrics text of one scrape. Each metrics module adds a method for its own
/// metrics.
pub(super) struct MetricWriter<'a, 'e>(pub(super) &'a mut DescriptorEncoder<'e>);

impl MetricWriter<'_, '_> {
    fn put(&mut self, name: &str, help: &str, metric: &impl EncodeMetric) -> fmt::Result {
        let kind = metric.metric_type();
        metric.encode(self.0.encode_descriptor(name, help, None, kind)?)
    }

    pub(super) fn gauge(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        self.put(name, help, &ConstGauge::new(value))
    }

    pub(super) fn float_gauge(&mut self, name: &str, help: &str, value: f64) -> fmt::Result {
        self.put(name, help, &ConstGauge::new(value))
    }

    pub(super) fn counter(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        self.put(name, help, &ConstCounter::new(value))
    }

    /// Writes a metric family with one sample per value of `label`.
    pub(super) fn family<M: EncodeMetric>(
        &mut self,
        described: (&str, &str),
        label: &str,
        samples: impl Iterator<Item = (&'static str, M)>,
    ) -> fmt::Result {
        self.labelled(described, samples.map(|(value, metric)| ([(label, value)], metric)))
    }

    /// Writes a metric family whose samples have `N` labels, each a name and a value.
    pub(super) fn labelled<'l, M: EncodeMetric, const N: usize>(
        &mut self,
        (name, help): (&str, &str),
        samples: impl Iterator<Item = ([(&'l str, &'static str); N], M)>,
    ) -> fmt::Result {
        let mut samples = samples.peekable();
        let Some((_, first)) = samples.peek() else { return Ok(()) };
        let kind = first.metric_type();
        let mut family = self.0.encode_descriptor(name, help, None, kind)?;
        for (labels, metric) in samples {
            metric.encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}
