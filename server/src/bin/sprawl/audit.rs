//! Builds the settings of the audit log from the configuration.

use anyhow::Context as _;
use sprawl_server::config::security::SecurityConfig;
use sprawl_server_service::settings::AuditSettings;

/// Returns the destinations of the audit log. Fails if its file cannot be written.
pub(super) fn settings(security: &SecurityConfig) -> anyhow::Result<AuditSettings> {
    let config = &security.audit;
    let authenticates = security.authentication.admin_token.is_some();
    if let Some(path) = &config.file {
        let opened = AuditSettings::open_file(path);
        opened.with_context(|| format!("cannot open --audit-file {}", path.display()))?;
    }
    let has_topic = config.has_topic.unwrap_or(authenticates || config.file.is_some());
    Ok(AuditSettings { has_topic, file: config.file.clone() })
}
