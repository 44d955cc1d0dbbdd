//! Metrics of advice and anomaly detection.

use std::sync::atomic::Ordering;

use sprawl_server_service::Service;

use super::writer::MetricWriter;

impl MetricWriter {
    pub(super) fn insight(&mut self, service: &Service) {
        let Some((nodes, counters)) = service.insights().metrics() else { return };
        self.gauge("sprawl_recommended_nodes", "The advised number of nodes", nodes.into());
        for (name, help, counter) in [
            ("sprawl_anomalies", "Anomalies detected", &counters.anomalies),
            ("sprawl_advice_raised", "Advice raised", &counters.advice_raised),
            ("sprawl_insight_events_dropped", "Events not published", &counters.events_dropped),
            ("sprawl_webhook_failures", "Advice not delivered", &counters.webhook_failures),
        ] {
            self.counter(name, help, counter.load(Ordering::Relaxed));
        }
    }
}
