//! Builds the server's security features from the configuration.

use sprawl_server::config::Config;
use sprawl_server::settings::SecuritySettings;

/// Loads the files that the security options name.
pub(super) fn settings(config: &Config) -> anyhow::Result<SecuritySettings> {
    Ok(SecuritySettings {
        admin_token: config.security.authentication.admin_token,
        session_ttl: config.security.authentication.session_ttl,
        audit: crate::audit::settings(&config.security)?,
        ..SecuritySettings::default()
    })
}
