//! TLS metrics: certificate expiry, reloads and client connections.

use sprawl_io::certificates::Validity;
use sprawl_server_service::Service;

use super::writer::{Counter, Gauge, MetricWriter};

impl MetricWriter {
    pub(super) fn tls(&mut self, service: &Service) {
        let all = service.certificates();
        let expiry = |validity: Validity| Gauge(validity.until.0 / 1_000);
        self.family(
            ("sprawl_tls_certificate_expiry_seconds", "Unix time at which the certificate expires"),
            "listener",
            all.iter().map(|one| (one.listener, expiry(one.leaf))),
        );
        self.family(
            ("sprawl_tls_ca_expiry_seconds", "Unix time at which the first of the CAs expires"),
            "listener",
            all.iter().filter_map(|one| Some((one.listener, expiry(one.ca?)))),
        );
        let lifetime = |Validity { from, until }| Gauge(until.0.saturating_sub(from.0) / 1_000);
        let help = "Length of the certificate's validity period";
        let leaves = all.iter().map(|one| (one.listener, lifetime(one.leaf)));
        self.family(("sprawl_tls_certificate_lifetime_seconds", help), "listener", leaves);
        let help = "Length of the validity period of the CA that expires first";
        let cas = all.iter().filter_map(|one| Some((one.listener, lifetime(one.ca?))));
        self.family(("sprawl_tls_ca_lifetime_seconds", help), "listener", cas);
        self.family(
            ("sprawl_tls_reloads", "Changes of the TLS files that were loaded"),
            "listener",
            all.iter().map(|one| (one.listener, Counter(one.reloads))),
        );
        self.family(
            ("sprawl_tls_reload_failures", "Changes of the TLS files that were rejected"),
            "listener",
            all.iter().map(|one| (one.listener, Counter(one.reload_failures))),
        );
        #[cfg(not(madsim))]
        self.family(
            ("sprawl_tls_client_connections", "Connections to the TLS port, by outcome"),
            "outcome",
            service.tls_connection_counts().map(|(name, count)| (name, Counter(count))),
        );
    }
}
