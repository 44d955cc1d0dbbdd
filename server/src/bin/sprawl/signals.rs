//! The signals that a node handles.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use sprawl_server_service::settings::AuditSettings;
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Listeners for SIGTERM and SIGINT.
pub(crate) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    pub(crate) fn listen() -> anyhow::Result<Self> {
        let terminate = SignalKind::terminate();
        let interrupt = SignalKind::interrupt();
        Ok(Self { terminate: listen(terminate)?, interrupt: listen(interrupt)? })
    }

    /// Waits for either signal.
    pub(crate) async fn recv(&mut self) {
        tokio::select! {
            biased;
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// Reloads the node's files on every SIGHUP. Until this is called, that signal kills the process,
/// which systemd counts as a clean exit.
pub(crate) fn reload_on_hangup(
    runtime: &Runtime,
    audit_file: Option<PathBuf>,
) -> anyhow::Result<()> {
    let _context = runtime.enter();
    let mut hangups = listen(SignalKind::hangup())?;
    runtime.spawn(async move {
        while hangups.recv().await.is_some() {
            tracing::info!("received SIGHUP; reloading certificates, keys and thresholds");
            let audit_file = audit_file.clone();
            let reloaded = tokio::task::spawn_blocking(move || reload(audit_file.as_deref()));
            if let Err(error) = reloaded.await {
                tracing::warn!(%error, "the reload did not finish");
            }
        }
    });
    Ok(())
}

fn reload(audit_file: Option<&Path>) {
    sprawl_io::reload::request();
    // Every write opens the file anew. This creates it, or reports a problem, before the next
    // event. A pipe is left alone, because opening it may block.
    if let Some(path) = audit_file.filter(|path| path.is_file() || !path.exists())
        && let Err(error) = AuditSettings::open_file(path)
    {
        tracing::warn!(%error, path = %path.display(), "cannot reopen the audit file");
    }
}

fn listen(kind: SignalKind) -> anyhow::Result<Signal> {
    signal(kind).context("cannot install a signal handler")
}
