//! Starts TLS for clients, and warns about an API that is exposed without protection.

use anyhow::Context as _;
use sprawl_server::config::Config;
use sprawl_server::settings::SecuritySettings;
use sprawl_server::tls::ClientTls;

/// Loads the certificate for clients, if one is configured. `settings` must already say whether
/// clients authenticate.
pub(super) fn start(config: &Config, settings: &mut SecuritySettings) -> anyhow::Result<()> {
    if let Some(options) = &config.security.tls.options {
        let tls = ClientTls::start(options).context("TLS for clients")?;
        settings.certificates.push(tls.certificate());
        settings.tls = Some(tls);
    }
    warn_if_exposed(config, settings.requires_authentication());
    Ok(())
}

/// Returns the URL scheme of the API.
pub(super) fn scheme(config: &Config) -> &'static str {
    if config.security.tls.options.is_some() { "https" } else { "http" }
}

fn warn_if_exposed(config: &Config, authenticates: bool) {
    let (address, tls) = (config.http, config.security.tls.options.as_ref());
    if address.ip().to_canonical().is_loopback() {
        return;
    }
    if !authenticates && !tls.is_some_and(|tls| tls.requires_certificate) {
        tracing::warn!(
            %address,
            "the API listens beyond loopback without authentication, so anyone who reaches it can \
             read and delete everything; set --admin-token, or run `sprawlctl security init`"
        );
    }
    let remedy = match tls {
        None => "set --tls-cert and --tls-key",
        Some(tls) if tls.allows_plain => "set --tls-mode required when all clients use TLS",
        Some(_) => return,
    };
    let exposed = if authenticates { "tokens, passwords and messages" } else { "messages" };
    tracing::warn!(
        %address,
        "the API listens beyond loopback without TLS, so {exposed} can be read on the network; \
         {remedy}"
    );
}
