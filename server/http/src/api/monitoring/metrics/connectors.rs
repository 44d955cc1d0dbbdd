//! The connectors that this node runs.

use sprawl_server_jobs::connectors::ConnectorMetrics;

use super::writer::{Gauge, MetricWriter};

impl MetricWriter {
    pub(super) fn connectors(&mut self, metrics: &ConnectorMetrics) {
        let ConnectorMetrics { running, degraded, retrying, failed, .. } = *metrics;
        let counts = [
            ("running", running),
            ("degraded", degraded),
            ("retrying", retrying),
            ("failed", failed),
        ];
        let samples = counts.into_iter().map(|(status, count)| (status, Gauge(count)));
        let help = "Connectors on this node, without the paused and suspended ones";
        self.family(("sprawl_connectors", help), "status", samples);
        let help = "Messages that sinks wrote and that sources read";
        self.counter("sprawl_connector_messages", help, metrics.messages);
        let help = "Messages that connectors sent to a dead-letter topic";
        self.counter("sprawl_connector_dead_letters", help, metrics.dead_letters);
        let help = "Redriven messages that sinks passed over as outdated or already written";
        self.counter("sprawl_connector_outdated_messages", help, metrics.outdated);
        let help = "Failed attempts of connectors";
        self.counter("sprawl_connector_errors", help, metrics.errors);
    }
}
