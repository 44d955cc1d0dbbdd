//! The state of the external identity providers, for health checks and metrics.

use crate::Service;
use crate::auth::external::ProviderStatus;

impl Service {
    /// Returns the name and state of each configured provider.
    pub fn identity_providers(&self) -> Vec<(&'static str, ProviderStatus)> {
        let security = &self.0.security;
        let oidc = security.oidc.as_ref().map(|verifier| ("oidc", verifier.status()));
        let ldap = security.ldap.as_ref().map(|verifier| ("ldap", verifier.status()));
        oidc.into_iter().chain(ldap).collect()
    }

    /// Describes each provider that does not work, as a subject and a detail of a health finding.
    pub(crate) fn identity_provider_problems(&self) -> Vec<(&'static str, String)> {
        let describe = |(name, status): (&'static str, ProviderStatus)| {
            let detail = format!(
                "the identity provider is not usable, so its users may get 503: {}; check the \
                 provider and the --{name}-* options",
                status.problem?
            );
            Some((name, detail))
        };
        let usable = self.0.security.ldap.iter().filter(|ldap| ldap.status().problem.is_none());
        let degraded = usable.flat_map(|ldap| ldap.failed_servers()).map(|problem| {
            ("ldap", format!("an LDAP server is not usable, so logins use the others: {problem}"))
        });
        self.identity_providers().into_iter().filter_map(describe).chain(degraded).collect()
    }
}
