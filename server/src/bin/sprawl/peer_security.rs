//! Sets up TLS and keys between nodes, and keeps the peer port from bypassing authentication.

use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use sprawl_io::handle::NodeHandle;
use sprawl_io::peer::tcp::TcpSockets;
use sprawl_io::peer::{self, ClusterKey, KeyRing, PeerSecurity, PeerTls, key_file};
use sprawl_io::tls::TlsFiles;
use sprawl_server::config::Config;
use sprawl_server_service::settings::SecuritySettings;

/// The error for a member of a cluster that authenticates clients, but not the traffic of nodes.
const NEEDS_PEER_TLS: &str = "authentication in a cluster requires --peer-tls-cert, because other \
     nodes are fully trusted; `sprawlctl security init` creates the certificates";

/// Adds the configured keys and TLS to `sockets`, and their state to `settings`.
pub(super) fn secure(
    sockets: TcpSockets,
    config: &Config,
    settings: &mut SecuritySettings,
) -> anyhow::Result<TcpSockets> {
    Ok(match load(config, settings)? {
        Some(security) => sockets.with_security(security),
        None => sockets,
    })
}

/// Loads the keys and certificates, if there are any, and adds their state to `settings`.
pub(super) fn load(
    config: &Config,
    settings: &mut SecuritySettings,
) -> anyhow::Result<Option<PeerSecurity>> {
    let options = &config.security.peer;
    if must_run_alone(config, settings) {
        ensure!(config.seeds.is_empty(), NEEDS_PEER_TLS);
        return isolate().map(Some);
    }
    if options.key_file.is_none() && config.cluster_key.is_none() {
        return Ok(None);
    }
    let mut tls = None;
    if let Some(given) = options.tls.clone() {
        let files = TlsFiles { cert: given.cert, key: given.key, ca: Some(given.ca) };
        let certificate = peer::tls::open(files).context("cannot set up TLS between nodes")?;
        certificate.watch();
        settings.certificates.push(certificate.clone());
        tls = Some((given.mode, certificate as Arc<dyn PeerTls>));
    }
    let security = PeerSecurity::new(tls);
    if let Some(path) = &options.key_file {
        key_file::load_and_watch(path, &security)?;
    }
    settings.peer = Some(security.clone());
    Ok(Some(security))
}

/// Stops a node that must run alone if its data directory belongs to a larger cluster.
pub(super) async fn check_members(
    node: &NodeHandle,
    config: &Config,
    settings: &SecuritySettings,
) -> anyhow::Result<()> {
    let has_peers = node.view().nodes.keys().any(|disk| *disk != node.identity().disk);
    if has_peers && must_run_alone(config, settings) {
        node.shutdown().await;
        bail!(NEEDS_PEER_TLS);
    }
    Ok(())
}

fn must_run_alone(config: &Config, settings: &SecuritySettings) -> bool {
    settings.requires_authentication() && config.security.peer.tls.is_none()
}

/// Gives the node a key that no other node has. Otherwise anyone could join it, and read all data.
fn isolate() -> anyhow::Result<PeerSecurity> {
    tracing::info!("authentication is on without --peer-tls-cert, so no other node can join");
    let mut secret = [0; 32];
    getrandom::fill(&mut secret).map_err(|error| anyhow::anyhow!("no random bytes: {error}"))?;
    let security = PeerSecurity::new(None);
    security.set_keys(KeyRing::new(vec![ClusterKey::new(&secret)])?)?;
    Ok(security)
}
