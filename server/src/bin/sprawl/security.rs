//! Builds the server's security features from the configuration.

use anyhow::{Context as _, ensure};
use sprawl_connectors::{AllowList, Destination, Environment, Secrets};
use sprawl_server::config::Config;
use sprawl_server::config::security::ConnectorAccessConfig;
use sprawl_server_service::settings::SecuritySettings;

/// Loads the files that the security options name.
pub(super) fn settings(config: &Config) -> anyhow::Result<SecuritySettings> {
    Ok(SecuritySettings {
        admin_token: config.security.authentication.admin_token,
        session_ttl: config.security.authentication.session_ttl,
        allowed_hosts: config.allowed_hosts.clone().with_own_name(&config.advertise.0),
        audit: crate::audit::settings(&config.security)?,
        connectors: connector_environment(&config.security.connectors)?,
        ..SecuritySettings::default()
    })
}

fn connector_environment(config: &ConnectorAccessConfig) -> anyhow::Result<Environment> {
    let allowed = config.allowed.iter().map(|address| {
        let destination = address.to_string().parse::<Destination>();
        destination.with_context(|| format!("--connector-allow {address}"))
    });
    let allow_list = AllowList::new(allowed.collect::<anyhow::Result<Vec<_>>>()?);
    if let Some(folder) = &config.secrets_dir {
        ensure!(folder.is_dir(), "--connector-secrets-dir {}: not a directory", folder.display());
    }
    Ok(Environment { allow_list, secrets: Secrets::new(config.secrets_dir.clone()) })
}
