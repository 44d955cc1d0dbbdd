//! The node's log: its filter and its format.

use std::io::{self, IsTerminal as _};

use anyhow::Context as _;
use sprawl_server::config::{Config, LogFormat};
use sprawl_server_service::telemetry::LogWriter;
use tracing_subscriber::EnvFilter;

/// Installs the global logger.
pub(crate) fn init(config: &Config) -> anyhow::Result<()> {
    // openraft is verbose, so it logs only errors unless the filter names it.
    let names_openraft = config.log_level.contains("openraft");
    let quiet = if names_openraft { "" } else { ",openraft=error" };
    // The OpenTelemetry SDK would log every failed export; `telemetry` does so at a low rate.
    let sdk = if config.log_level.contains("opentelemetry") { "" } else { ",opentelemetry=off" };
    let filter = EnvFilter::try_new(format!("{}{quiet}{sdk}", config.log_level));
    let is_json = config.log_format == LogFormat::Json;
    let filter = filter.context("invalid log level")?;
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        // The report of a failed write would go to standard error too, and panic if that is closed.
        .log_internal_errors(false)
        .with_ansi(io::stderr().is_terminal())
        .with_writer(move || LogWriter { is_json });
    match config.log_format {
        LogFormat::Text => log.init(),
        LogFormat::Json => log.json().init(),
    }
    Ok(())
}
