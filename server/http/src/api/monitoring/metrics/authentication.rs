//! Authentication attempts and stored credentials.

use std::fmt;
use std::sync::atomic::Ordering;

use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use sprawl_server_service::Service;
use sprawl_server_service::authentication::counters::Method;

use super::writer::MetricWriter;

impl MetricWriter<'_, '_> {
    pub(super) fn authentication(&mut self, service: &Service) -> fmt::Result {
        let Some(credentials) = service.credential_counts() else { return Ok(()) };
        let help = "Users, and unexpired API tokens and sessions, in the cluster";
        let credentials = credentials.map(|(kind, count)| (kind, ConstGauge::new(count)));
        self.family(("sprawl_credentials", help), "kind", credentials.into_iter())?;
        let counters = service.authentication_counters();
        for (name, help, counts) in [
            ("sprawl_authentications", "Credentials accepted", &counters.succeeded),
            ("sprawl_authentication_failures", "Credentials not accepted", &counters.failed),
            ("sprawl_authentication_throttled", "Attempts over the limit", &counters.throttled),
        ] {
            let counts = counts.iter().map(|one| ConstCounter::new(one.load(Ordering::Relaxed)));
            self.family(
                (name, help),
                "method",
                Method::ALL.map(Method::name).into_iter().zip(counts),
            )?;
        }
        Ok(())
    }
}
