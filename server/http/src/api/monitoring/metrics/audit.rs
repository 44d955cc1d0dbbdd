//! The audit log's counters.

use std::sync::atomic::Ordering::Relaxed;

use sprawl_server_service::Service;

use super::writer::MetricWriter;

impl MetricWriter {
    pub(super) fn audit(&mut self, service: &Service) {
        let Some(counters) = service.audit().counters() else { return };
        let help = "Audit events that wait for the topic or the file";
        self.gauge("sprawl_audit_pending_events", help, counters.pending.load(Relaxed));
        self.counter("sprawl_audit_events", "Audit events", counters.recorded.load(Relaxed));
        let help = "Failures and denials that exceeded the audit log's rate limit";
        self.counter("sprawl_audit_suppressed_events", help, counters.suppressed.load(Relaxed));
        let help = "Audit events that the topic or the file lost to a full queue";
        self.counter("sprawl_audit_dropped_events", help, counters.dropped.load(Relaxed));
    }
}
