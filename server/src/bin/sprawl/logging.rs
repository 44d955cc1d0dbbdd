//! The node's log: its filter and its format.

use std::io::{self, IsTerminal as _};

use anyhow::Context as _;
use sprawl_server::config::{Config, LogFormat};
use sprawl_server::telemetry::LogWriter;
use tracing_subscriber::EnvFilter;

/// The modules of `sprawl_server` that released filters may name, each with a current target
/// after `sprawl_server_`.
const MOVED_TARGETS: &[(&str, &str)] = &[
    ("api", "http::api"),
    ("grpc", "grpc"),
    ("host", "host"),
    ("kafka", "kafka"),
    ("mqtt", "mqtt"),
    ("net", "http::net"),
    ("problem", "http::problem"),
    ("service", "service"),
    ("service", "service::access"),
    ("service", "service::archive"),
    ("service", "service::cluster"),
    ("service", "service::messages"),
    ("service", "service::topics"),
    ("service::connectors", "jobs::connectors"),
    ("service::kafka", "kafka::service"),
    ("service::mirrors", "mirrors"),
    ("service::mqtt", "mqtt::service"),
    ("service::streams", "jobs::streams"),
    ("telemetry", "telemetry"),
    ("tls", "service::tls"),
];

/// Installs the global logger.
pub(crate) fn init(config: &Config) -> anyhow::Result<()> {
    // openraft is verbose, so it logs only errors unless the filter names it.
    let names_openraft = config.log_level.contains("openraft");
    let quiet = if names_openraft { "" } else { ",openraft=error" };
    // The OpenTelemetry SDK would log every failed export; `telemetry` does so at a low rate.
    let sdk = if config.log_level.contains("opentelemetry") { "" } else { ",opentelemetry=off" };
    let filter =
        EnvFilter::try_new(format!("{}{quiet}{sdk}", with_moved_targets(&config.log_level)));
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

/// Adds a directive for the current target of each moved module that `filter` names.
fn with_moved_targets(filter: &str) -> String {
    let directives = filter.split(',').filter_map(|one| one.strip_prefix("sprawl_server::"));
    let mut named: Vec<(&str, &str)> =
        directives.map(|one| one.split_at(one.find(['=', '[']).unwrap_or(one.len()))).collect();
    // The last directive for a target wins, and that must be the most specific one.
    named.sort_by_key(|(module, _)| module.len());
    let added = named.into_iter().flat_map(|(module, level)| {
        MOVED_TARGETS.iter().filter_map(move |(old, new)| {
            let below = match module.strip_prefix(old) {
                Some(below) => below,
                None if old.starts_with(module) => "",
                None => return None,
            };
            Some(format!("sprawl_server_{new}{below}{level}"))
        })
    });
    added.chain([filter.to_owned()]).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::*;

    fn logs_debug(filter: &str, target: &str) -> bool {
        let targets: Targets = with_moved_targets(filter).parse().expect("a valid filter");
        targets.would_enable(target, &Level::DEBUG)
    }

    #[test]
    fn released_filter_selects_the_moved_module() {
        let filter = "info,sprawl_server::api::sse=debug,sprawl_server::service::restore=debug";
        assert!(logs_debug(filter, "sprawl_server_http::api::sse::session"));
        assert!(logs_debug(filter, "sprawl_server_service::archive::restore"));
        assert!(!logs_debug(filter, "sprawl_server_http::api::ws"));
    }

    #[test]
    fn most_specific_released_directive_wins() {
        let filter = "sprawl_server::service::mirrors=warn,sprawl_server::service=debug";
        assert!(logs_debug(filter, "sprawl_server_jobs::connectors::sink"));
        assert!(!logs_debug(filter, "sprawl_server_mirrors::copier"));
    }
}
