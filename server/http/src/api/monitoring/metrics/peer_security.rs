//! Metrics of TLS and keys between nodes.

use sprawl_io::peer::PeerSecurity;

use super::writer::{Gauge, MetricWriter};

impl MetricWriter {
    /// Writes nothing for a node without a cluster key.
    pub(super) fn peer_security(&mut self, security: Option<&PeerSecurity>) {
        let Some(security) = security else { return };
        let counters = security.counters();
        let open = [("tls", &counters.tls_connections), ("plain", &counters.plain_connections)];
        let open = open.map(|(transport, count)| (transport, Gauge(count.get())));
        let title = ("sprawl_peer_transport_connections", "Open peer connections, by transport");
        self.family(title, "transport", open.into_iter());
        let help = "TLS handshakes with other nodes that failed";
        self.counter("sprawl_peer_tls_failures", help, counters.tls_failures.get());

        let Some(keys) = security.keys() else { return };
        let help = "Changes of the cluster key file that were ignored as invalid";
        let failures = counters.key_reload_failures.get();
        self.counter("sprawl_cluster_key_reload_failures", help, failures);
        let samples = keys.fingerprints().enumerate().map(|(position, fingerprint)| {
            let state = if position == 0 { "active" } else { "accepted" };
            ([("fingerprint", fingerprint.to_string()), ("state", state.to_owned())], Gauge(1_u64))
        });
        let help = "Always 1; one series per key in the key file";
        self.declared(("sprawl_cluster_key", help), samples);
    }
}
