//! Authentication attempts and stored credentials.

use std::sync::atomic::Ordering;

use sprawl_server_service::Service;
use sprawl_server_service::authentication::counters::Method;

use super::writer::{Counter, Gauge, MetricWriter};

impl MetricWriter {
    pub(super) fn authentication(&mut self, service: &Service) {
        let Some(credentials) = service.authentication().credential_counts() else { return };
        let help = "Users, and unexpired API tokens and sessions, in the cluster";
        let credentials = credentials.map(|(kind, count)| (kind, Gauge(count)));
        self.family(("sprawl_credentials", help), "kind", credentials.into_iter());
        let counters = service.authentication().counters();
        let help = "API tokens in the cluster that have a valid previous secret";
        self.gauge("sprawl_tokens_in_overlap", help, service.authentication().tokens_in_overlap());
        let uses = counters.previous_secrets.load(Ordering::Relaxed);
        self.counter("sprawl_previous_secret_uses", "Previous secrets of tokens accepted", uses);
        for (name, help, counts) in [
            ("sprawl_authentications", "Credentials accepted", &counters.succeeded),
            ("sprawl_authentication_failures", "Credentials not accepted", &counters.failed),
            ("sprawl_authentication_throttled", "Attempts over the limit", &counters.throttled),
        ] {
            let counts = counts.iter().map(|one| Counter(one.load(Ordering::Relaxed)));
            self.family(
                (name, help),
                "method",
                Method::ALL.map(Method::name).into_iter().zip(counts),
            );
        }
    }
}
