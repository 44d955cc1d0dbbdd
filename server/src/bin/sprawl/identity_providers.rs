//! Starts the clients of the configured identity providers.

use std::sync::Arc;

use anyhow::anyhow;
use sprawl_server::config::security::ExternalIdentityConfig;
use sprawl_server::providers::ldap::LdapVerifier;
use sprawl_server::providers::oidc::OidcVerifier;
use sprawl_server_service::settings::SecuritySettings;

/// Adds the verifiers of OpenID Connect tokens and LDAP passwords to `settings`.
pub(super) fn start(
    config: &ExternalIdentityConfig,
    settings: &mut SecuritySettings,
) -> anyhow::Result<()> {
    if !config.oidc_providers.is_empty() {
        let verifier = OidcVerifier::start(config.oidc_providers.clone())
            .map_err(|why| anyhow!("--oidc-ca: {why}"))?;
        settings.oidc = Some(Arc::new(verifier));
    }
    if let Some(ldap) = config.ldap.clone() {
        let verifier = LdapVerifier::start(ldap).map_err(|why| anyhow!("--ldap-ca: {why}"))?;
        settings.ldap = Some(Arc::new(verifier));
    }
    Ok(())
}
