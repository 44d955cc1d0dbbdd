//! `sprawlctl security`: creates and renews the files that secure a cluster. It contacts no node.

mod authority;
mod cert;
mod cluster_key;
pub(crate) mod files;
mod init;
mod names;

use crate::output::Format;

/// The directory that `init` creates, unless another is given.
const DEFAULT_DIR: &str = "sprawl-security";

/// The subcommands of `security`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Writes CAs, node certificates, a cluster key, an admin token and configuration files
    Init(init::Arguments),
    /// Issues or renews the certificate of a node or a client, with the CAs of `init`
    Cert(cert::Arguments),
    /// Replaces the cluster key in three steps, without restarting a node
    RotateClusterKey(cluster_key::Arguments),
}

/// Runs a subcommand.
pub(crate) fn run(command: Command, format: Format) -> anyhow::Result<bool> {
    match command {
        Command::Init(arguments) => init::init(&arguments, format)?,
        Command::Cert(arguments) => cert::cert(&arguments, format)?,
        Command::RotateClusterKey(arguments) => cluster_key::rotate(&arguments, format)?,
    }
    Ok(true)
}
