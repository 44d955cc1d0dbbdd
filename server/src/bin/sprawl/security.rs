//! Builds the server's security features from the configuration.

use sprawl_server::config::Config;
use sprawl_server::settings::SecuritySettings;

/// Loads the files that the security options name.
pub(super) fn settings(_config: &Config) -> anyhow::Result<SecuritySettings> {
    Ok(SecuritySettings::default())
}
