//! The connections of this node's clients.

use sprawl_server_service::clients::ClientCounts;

use super::writer::{Counter, Gauge, MetricWriter};

impl MetricWriter {
    pub(super) fn clients(&mut self, counts: ClientCounts) {
        let open = counts.open.into_iter().map(|(protocol, count)| (protocol.name(), Gauge(count)));
        self.family(("sprawl_clients_connected", "Open client connections"), "protocol", open);
        self.counter("sprawl_clients_accepted", "Accepted client connections", counts.accepted);
        let help = "Client connections that an administrator closed";
        self.counter("sprawl_clients_closed", help, counts.closed);
        let refused = counts.refused.into_iter().map(|((protocol, reason), count)| {
            ([("protocol", protocol), ("reason", reason.name())], Counter(count))
        });
        self.declared(("sprawl_clients_refused", "Refused connections and credentials"), refused);
    }
}
