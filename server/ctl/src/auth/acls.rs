//! `sprawlctl acls`: lists the Kafka ACLs.

use clap::Subcommand;
use serde_json::Value;

use crate::client::Client;
use crate::output::{Format, row};
use crate::{models, show};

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
        Command::List => show::one(client, "/auth/acls", list, format).await,
    }
}

fn list(response: &Value) -> anyhow::Result<()> {
    let titles = ["PRINCIPAL", "PERMISSION", "OPERATION", "RESOURCE", "PATTERN", "NAME", "HOST"];
    show::table(&models::AclList::read(response).acls, &titles, |acl| {
        row![
            acl.principal,
            acl.permission,
            acl.operation,
            acl.resource_type,
            acl.pattern_type,
            acl.name,
            acl.host
        ]
    })
}
