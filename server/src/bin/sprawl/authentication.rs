//! Keeps a node that has lost its security options from serving a secured cluster (rule Z13).
//!
//! The cluster's metadata records that authentication is required, which also stops a node with an
//! empty disk. Each node has a marker file as well, because it can read that before it has reached
//! its cluster, and at any feature level.

use std::fs::{self, File};
use std::future::pending;
use std::io;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;
use sprawl_io::handle::NodeHandle;
use sprawl_server::config::security::AuthenticationConfig;

/// The empty file in the data directory of a node that has run with authentication.
const MARKER_FILE: &str = "authentication";
/// The backoff after a failed attempt to change the cluster's record.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// The refusal to start without authentication.
#[derive(Debug, thiserror::Error)]
#[error(
    "this cluster has used authentication, but the node has no admin token; set \
     --admin-token-file or SPRAWL_ADMIN_TOKEN, or let everyone in with --no-authentication"
)]
pub(super) struct MissingAdminToken;

/// Fails if the node has run with authentication, and would now be open by omission.
pub(super) fn check_directory(
    config: &AuthenticationConfig,
    data: &Path,
) -> Result<(), MissingAdminToken> {
    if is_unset(config) && data.join(MARKER_FILE).exists() {
        return Err(MissingAdminToken);
    }
    Ok(())
}

/// Records the node's options in its data directory and in the cluster. Stops the node instead if
/// it knows by now that its cluster needs the options that it lacks.
pub(super) async fn start(
    config: &AuthenticationConfig,
    node: &NodeHandle,
    data: &Path,
) -> anyhow::Result<()> {
    if is_unset(config) {
        if node.view().requires_authentication() {
            node.shutdown().await;
            return Err(MissingAdminToken.into());
        }
        return Ok(());
    }
    let is_required = config.admin_token.is_some();
    let marker = data.join(MARKER_FILE);
    update_marker(&marker, is_required)
        .with_context(|| format!("cannot update {}", marker.display()))?;
    tokio::spawn(update_cluster(node.clone(), is_required));
    Ok(())
}

/// Completes if a node without options joins a cluster that requires authentication.
///
/// A node that has joined keeps running, so that authentication can be turned on node by node.
pub(super) fn refusal(
    config: &AuthenticationConfig,
    node: &NodeHandle,
) -> impl Future<Output = MissingAdminToken> + use<> {
    let is_unset = is_unset(config);
    let node = node.clone();
    async move {
        if is_unset && joins_secured_cluster(&node).await {
            return MissingAdminToken;
        }
        pending().await
    }
}

fn is_unset(config: &AuthenticationConfig) -> bool {
    config.admin_token.is_none() && !config.is_turned_off
}

async fn joins_secured_cluster(node: &NodeHandle) -> bool {
    let me = node.identity();
    let mut view = node.view();
    // The view that has this boot has every change from before the start.
    while !view.requires_authentication() && !view.nodes.has_registered(me.disk, me.boot) {
        view = node.view_after(view.version).await;
    }
    view.requires_authentication()
}

fn update_marker(marker: &Path, is_required: bool) -> io::Result<()> {
    if marker.try_exists()? == is_required {
        return Ok(());
    }
    if is_required {
        File::create(marker)?.sync_all()?;
    } else {
        fs::remove_file(marker)?;
    }
    sprawl_io::directory::sync_parent(marker)
}

/// A node with authentication restores the record whenever it is missing, and one without removes
/// it only once. So the record stays until the last node has turned authentication off.
async fn update_cluster(node: NodeHandle, is_required: bool) {
    let me = node.identity();
    loop {
        let view = node.view();
        if view.level >= SAFE_DEFAULTS_LEVEL && view.nodes.has_registered(me.disk, me.boot) {
            if let Some(update) = view.authentication_update(is_required) {
                let response = node.control(ControlRequest::Set(vec![update])).await;
                if !matches!(response, ControlResponse::Done) {
                    tracing::debug!(?response, "failed to record the authentication; retrying");
                    tokio::time::sleep(RETRY_BACKOFF).await;
                    continue;
                }
                if is_required {
                    tracing::info!("recorded that the cluster requires authentication");
                } else {
                    tracing::warn!("recorded that the cluster no longer requires authentication");
                }
            }
            if !is_required {
                return;
            }
        }
        node.view_after(view.version).await;
    }
}
