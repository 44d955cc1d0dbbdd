//! Starts TLS for clients, and warns about ports that are exposed without protection.

use anyhow::Context as _;
use sprawl_io::tls::read_certificates;
use sprawl_server::config::Config;
use sprawl_server_service::settings::SecuritySettings;
use sprawl_server_service::tls::ClientTls;
use sprawl_server_service::tls_options::ClientTlsOptions;

/// Loads the certificate for clients, if one is configured.
pub(super) fn start(config: &Config, settings: &mut SecuritySettings) -> anyhow::Result<()> {
    if let Some(options) = &config.security.tls.options {
        let tls = ClientTls::start("client", options).context("TLS for clients")?;
        settings.certificates.push(tls.certificate());
        settings.tls = Some(tls);
    }
    Ok(())
}

/// Warns about each port that the node has bound without protection.
pub(super) fn warn_about_exposure(config: &Config, settings: &SecuritySettings) {
    warn_if_exposed(config, settings.requires_authentication());
    warn_if_peer_port_exposed(config, settings.requires_authentication());
    if config.security.tls.options.as_ref().is_some_and(|tls| shares_ca_with_peers(tls, config)) {
        tracing::warn!(
            "--tls-client-ca and --peer-tls-ca share a CA, so only the cluster key keeps a client \
             from joining as a node; use separate CAs"
        );
    }
}

/// Returns the URL scheme of the API.
pub(super) fn scheme(config: &Config) -> &'static str {
    if config.security.tls.options.is_some() { "https" } else { "http" }
}

fn warn_if_exposed(config: &Config, authenticates: bool) {
    let address = config.http;
    let tls = config.security.tls.options.as_ref();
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

fn warn_if_peer_port_exposed(config: &Config, authenticates: bool) {
    // Without TLS between nodes, these nodes accept no peers at all.
    let is_closed = authenticates || config.in_memory;
    let address = config.bind;
    if is_closed || config.security.peer.tls.is_some() || address.ip().to_canonical().is_loopback()
    {
        return;
    }
    let has_key = config.cluster_key.is_some() || config.security.peer.key_file.is_some();
    let risk = match has_key {
        true => "traffic between nodes can be read on the network; set --peer-tls-cert",
        false => "anyone who reaches it can join; set --cluster-key-file and --peer-tls-cert",
    };
    tracing::warn!(%address, "the peer port listens unencrypted beyond loopback, so {risk}");
}

/// Returns whether a CA signs the certificates of both clients and nodes. An unusable file is
/// reported where it is loaded.
pub(super) fn shares_ca_with_peers(tls: &ClientTlsOptions, config: &Config) -> bool {
    let client_ca = tls.files.ca.as_ref();
    let Some((client_ca, peer)) = client_ca.zip(config.security.peer.tls.as_ref()) else {
        return false;
    };
    let [clients, peers] =
        [client_ca, &peer.ca].map(|path| read_certificates(path).unwrap_or_default());
    clients.iter().any(|ca| peers.contains(ca))
}

/// Returns the TLS of a further listener, which shares the node's if its options are the same.
pub(super) fn of_listener(
    label: String,
    options: Option<&sprawl_server_service::tls_options::ClientTlsOptions>,
    config: &Config,
    security: &mut SecuritySettings,
) -> anyhow::Result<Option<std::sync::Arc<ClientTls>>> {
    if options == config.security.tls.options.as_ref() {
        return Ok(security.tls.clone());
    }
    let Some(options) = options else { return Ok(None) };
    if shares_ca_with_peers(options, config) {
        tracing::warn!(
            listener = label,
            "client-ca and --peer-tls-ca share a CA, so only the cluster key keeps a client from \
             joining as a node; use separate CAs"
        );
    }
    // The label lasts as long as the process.
    let tls = ClientTls::start(label.leak(), options)?;
    security.certificates.push(tls.clone());
    Ok(Some(tls))
}
