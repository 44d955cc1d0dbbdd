//! Denied operations and revoked streams.

use std::sync::atomic::Ordering;

use sprawl_server_service::Service;

use super::writer::MetricWriter;

impl MetricWriter {
    pub(super) fn authorization(&mut self, service: &Service) {
        if !service.access().checks_permissions() {
            return;
        }
        let counters = service.access().counters();
        let help = "Operations that were denied for lack of a permission";
        self.counter("sprawl_permission_denials", help, counters.denials.load(Ordering::Relaxed));
        let help = "Streams that were ended because their client lost access";
        let revoked = counters.revoked_streams.load(Ordering::Relaxed);
        self.counter("sprawl_revoked_streams", help, revoked);
    }
}
