//! Metrics of TLS and keys between nodes.

use std::fmt;

use prometheus_client::encoding::EncodeMetric as _;
use prometheus_client::metrics::gauge::ConstGauge;
use sprawl_io::peer::PeerSecurity;

use super::writer::MetricWriter;

impl MetricWriter<'_, '_> {
    /// Writes nothing for a node without a cluster key.
    pub(super) fn peer_security(&mut self, security: Option<&PeerSecurity>) -> fmt::Result {
        let Some(security) = security else { return Ok(()) };
        let counters = security.counters();
        let open = [("tls", &counters.tls_connections), ("plain", &counters.plain_connections)];
        let open = open.map(|(transport, count)| (transport, ConstGauge::new(count.get())));
        let title = ("sprawl_peer_transport_connections", "Open peer connections, by transport");
        self.family(title, "transport", open.into_iter())?;
        let help = "TLS handshakes with other nodes that failed";
        self.counter("sprawl_peer_tls_failures", help, counters.tls_failures.get())?;

        let Some(keys) = security.keys() else { return Ok(()) };
        let help = "Changes of the cluster key file that were ignored as invalid";
        let failures = counters.key_reload_failures.get();
        self.counter("sprawl_cluster_key_reload_failures", help, failures)?;
        let one = ConstGauge::new(1_u64);
        let (name, help) = ("sprawl_cluster_key", "Always 1; one series per key in the key file");
        let mut family = self.0.encode_descriptor(name, help, None, one.metric_type())?;
        for (position, fingerprint) in keys.fingerprints().enumerate() {
            let state = if position == 0 { "active" } else { "accepted" };
            let fingerprint = fingerprint.to_string();
            let labels = [("fingerprint", fingerprint.as_str()), ("state", state)];
            one.encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}
