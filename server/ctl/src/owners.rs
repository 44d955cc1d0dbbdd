//! `sprawlctl owners`: lists the owners of jobs, connectors and mirrors, and takes them over.

use std::time::Duration;

use clap::Subcommand;
use reqwest::Method;
use serde_json::Value;
use sprawl_core::ids::TopicName;

use crate::client::Client;
use crate::output::{self, Format, plain, row};
use crate::{models, show};

/// The subcommands of `owners`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Lists what you own, and what reads or writes your topics; the default
    List {
        /// List only what reads or writes this topic
        #[arg(short, long)]
        topic: Option<TopicName>,
    },
    /// Makes you the owner, so that your grants and quotas apply
    Take {
        /// The kind of object
        #[arg(value_parser = ["job", "connector", "mirror"])]
        kind: String,
        /// Its name
        name: TopicName,
    },
}

/// Runs a subcommand of `owners`.
pub(crate) async fn owners(
    client: &Client,
    command: Option<Command>,
    format: Format,
) -> anyhow::Result<bool> {
    match command.unwrap_or(Command::List { topic: None }) {
        Command::List { topic } => {
            let query = topic.map(|topic| format!("?topic={topic}")).unwrap_or_default();
            show::one(client, &format!("/owners{query}"), list, format).await
        }
        Command::Take { kind, name } => {
            let node = client.retrying();
            let path = format!("/{kind}s/{name}/take-ownership");
            let response = node.request(Method::POST, &path, None, Duration::ZERO).await?;
            let owner = plain(&models::Actor::read(&response).owner);
            let text = format!("{kind} {name} belongs to {owner}");
            output::result(&response, &text, format)?;
            Ok(true)
        }
    }
}

fn list(response: &Value) -> anyhow::Result<()> {
    let titles = ["KIND", "NAME", "OWNER", "READS", "WRITES", "SUSPENDED"];
    show::table(&models::ActorList::read(response).actors, &titles, |actor| {
        row![
            actor.kind,
            actor.name,
            actor.owner,
            actor.reads,
            actor.writes,
            actor.suspension.detail
        ]
    })
}
