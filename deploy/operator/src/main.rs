//! The Kubernetes operator for Sprawl. See `docs/operating/operator.md`.

mod cluster;
mod context;
mod error;
mod mirror;
mod monitoring;
mod resources;
mod runtime;
mod sprawl;
mod topic;
mod user;

use std::io::Write as _;
use std::net::SocketAddr;

use anyhow::Context as _;
use clap::{Parser, Subcommand};
use tracing_subscriber::EnvFilter;

/// Runs Sprawl clusters on Kubernetes, and manages their topics, users and mirrors
#[derive(Parser)]
#[command(version)]
struct Options {
    #[command(subcommand)]
    command: Option<Command>,
    /// Watch only this namespace [default: all]
    #[arg(long, global = true, env = "SPRAWL_OPERATOR_NAMESPACE")]
    namespace: Option<String>,
    /// Address of /healthz, /readyz and /metrics
    #[arg(long, global = true, env = "SPRAWL_OPERATOR_LISTEN", default_value = "127.0.0.1:8080")]
    listen: SocketAddr,
    /// Log level, or tracing filter directives
    #[arg(long, global = true, env = "SPRAWL_OPERATOR_LOG_LEVEL", default_value = "info")]
    log_level: String,
}

#[derive(Subcommand)]
enum Command {
    /// Run the operator, with its service account or KUBECONFIG (the default)
    Run,
    /// Print the custom resource definitions
    Crds,
}

fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    if let Some(Command::Crds) = options.command {
        return Ok(std::io::stdout().write_all(resources::definitions()?.as_bytes())?);
    }
    let filter = EnvFilter::try_new(&options.log_level).context("invalid --log-level")?;
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).init();
    let namespace = options.namespace.filter(|namespace| !namespace.is_empty());
    let executor = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    executor.block_on(runtime::run(namespace, options.listen))
}
