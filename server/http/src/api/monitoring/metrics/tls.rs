//! TLS metrics: certificate expiry, reloads and client connections.

use std::fmt;

use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use sprawl_io::certificates::Validity;
use sprawl_server_service::Service;

use super::writer::MetricWriter;

impl MetricWriter<'_, '_> {
    pub(super) fn tls(&mut self, service: &Service) -> fmt::Result {
        let all = service.certificates();
        let expiry = |validity: Validity| ConstGauge::new(validity.until.0 / 1_000);
        self.family(
            ("sprawl_tls_certificate_expiry_seconds", "Unix time at which the certificate expires"),
            "listener",
            all.iter().map(|one| (one.listener, expiry(one.leaf))),
        )?;
        self.family(
            ("sprawl_tls_ca_expiry_seconds", "Unix time at which the first of the CAs expires"),
            "listener",
            all.iter().filter_map(|one| Some((one.listener, expiry(one.ca?)))),
        )?;
        self.family(
            ("sprawl_tls_reloads", "Changes of the TLS files that were loaded"),
            "listener",
            all.iter().map(|one| (one.listener, ConstCounter::new(one.reloads))),
        )?;
        self.family(
            ("sprawl_tls_reload_failures", "Changes of the TLS files that were rejected"),
            "listener",
            all.iter().map(|one| (one.listener, ConstCounter::new(one.reload_failures))),
        )?;
        #[cfg(not(madsim))]
        self.family(
            ("sprawl_tls_client_connections", "Connections to the TLS port, by outcome"),
            "outcome",
            service.tls_connection_counts().map(|(name, count)| (name, ConstCounter::new(count))),
        )?;
        Ok(())
    }
}
