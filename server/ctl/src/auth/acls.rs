//! `sprawlctl acls`: lists the Kafka ACLs.

use clap::Subcommand;

use crate::client::Client;
use crate::output::Format;
use crate::show;

/// The subcommands of `acls`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Lists the ACLs; the default
    List,
}

/// Runs a subcommand of `acls`.
pub(crate) async fn acls(
    client: &Client,
    command: Option<Command>,
    format: Format,
) -> anyhow::Result<bool> {
    match command.unwrap_or(Command::List) {
        Command::List => {
            let titles =
                ["PRINCIPAL", "PERMISSION", "OPERATION", "RESOURCE", "PATTERN", "NAME", "HOST"];
            let fields = [
                "principal",
                "permission",
                "operation",
                "resource_type",
                "pattern_type",
                "name",
                "host",
            ];
            show::list(client, ("/auth/acls", "acls"), titles, fields, format).await
        }
    }
}
