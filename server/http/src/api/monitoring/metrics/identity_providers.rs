//! The state of the OpenID Connect provider and the LDAP directory.

use sprawl_server_service::Service;
use sprawl_server_service::auth::external::ProviderStatus;

use super::writer::{Counter, Gauge, MetricWriter};

/// The name and help text of a counter, and its value for a provider.
type ProviderCounter = (&'static str, &'static str, fn(&ProviderStatus) -> u64);

const COUNTERS: [ProviderCounter; 4] = [
    ("sprawl_identity_provider_failures", "Failed requests to the provider", |one| one.failures),
    ("sprawl_identity_provider_accepted", "Credentials that were valid", |one| one.accepted),
    ("sprawl_identity_provider_rejected", "Credentials that were invalid", |one| one.rejected),
    ("sprawl_identity_provider_unavailable", "Credentials not verified", |one| one.unavailable),
];

impl MetricWriter {
    pub(super) fn identity_providers(&mut self, service: &Service) {
        let providers = service.identity_providers();
        let up = providers
            .iter()
            .map(|(name, status)| (*name, Gauge(u64::from(status.problem.is_none()))));
        let help = "1 if the last request to the identity provider succeeded";
        self.family(("sprawl_identity_provider_up", help), "provider", up);
        for (metric, help, value) in COUNTERS {
            let samples = providers.iter().map(|(name, one)| (*name, Counter(value(one))));
            self.family((metric, help), "provider", samples);
        }
    }
}
