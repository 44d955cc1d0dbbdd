//! The export of traces and metrics over OTLP.

use sprawl_server_service::telemetry::{export_failures, span_counts};

use super::writer::{Counter, MetricWriter};

impl MetricWriter {
    pub(super) fn telemetry(&mut self) {
        if let Some((exported, dropped)) = span_counts() {
            let help = "Spans sent to the collector";
            self.counter("sprawl_telemetry_exported_spans", help, exported);
            let help = "Spans lost to a full queue or a failed export";
            self.counter("sprawl_telemetry_dropped_spans", help, dropped);
        }
        let failures = export_failures().map(|(signal, count)| (signal, Counter(count)));
        let help = "Failed or skipped exports over OTLP, by signal";
        self.family(("sprawl_telemetry_export_failures", help), "signal", failures);
    }
}
