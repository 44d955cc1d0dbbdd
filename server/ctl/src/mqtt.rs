//! `sprawlctl mqtt`: lists, shows and deletes MQTT sessions and retained messages.

use clap::{Args, Subcommand};
use serde_json::Value;

use crate::client::Client;
use crate::output::{self, Format};
use crate::{show, url_path};

/// The maximum number of items that one request returns.
const PAGE_MAX: usize = 1_000;

/// The subcommands of `mqtt`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Lists the sessions
    Sessions(Range),
    /// Shows a session and its subscriptions
    Session {
        /// The client id
        #[arg(value_parser = url_path::segment)]
        client_id: String,
    },
    /// Deletes a session with its queued messages, and closes its connection
    DeleteSession {
        /// The client id
        #[arg(value_parser = url_path::segment)]
        client_id: String,
    },
    /// Lists the retained messages, without their payloads
    Retained {
        /// An MQTT topic filter
        #[arg(default_value = "#")]
        filter: String,
        #[command(flatten)]
        range: Range,
    },
    /// Prints the payload of the retained message of one MQTT topic name
    GetRetained {
        /// The MQTT topic name
        name: String,
        /// The topic in which the message was stored; by default the one to which the name maps
        #[arg(long, value_name = "TOPIC")]
        topic: Option<String>,
    },
    /// Deletes the retained message of one MQTT topic name
    DeleteRetained {
        /// The MQTT topic name
        name: String,
    },
}

/// The part of a list to show.
#[derive(Debug, Args)]
pub(crate) struct Range {
    /// Maximum number of rows
    #[arg(long, value_name = "N", default_value_t = PAGE_MAX)]
    limit: usize,
    /// Start after this client id or name
    #[arg(long, value_name = "NAME")]
    after: Option<String>,
}

/// Runs a subcommand of `mqtt`.
pub(crate) async fn mqtt(
    client: &Client,
    command: Command,
    format: Format,
) -> anyhow::Result<bool> {
    match command {
        Command::Sessions(range) => {
            let sessions = range.read(client, "sessions", "sessions", None).await?;
            let titles = ["CLIENT ID", "CONNECTED", "NODE", "EXPIRY", "QUEUED"];
            let fields = ["client_id", "connected", "node", "expiry", "queued"];
            print(sessions, titles, fields, format)?;
        }
        Command::Session { client_id } => {
            show::one(client, &path(&["sessions", &client_id], &[]), describe, format).await?;
        }
        Command::DeleteSession { client_id } => {
            let path = path(&["sessions", &client_id], &[]);
            show::delete(client, &path, &format!("deleted session {client_id}"), format).await?;
        }
        Command::Retained { filter, range } => {
            let messages = range.read(client, "retained", "messages", Some(&filter)).await?;
            messages.iter().for_each(warn_if_unmapped);
            let titles = ["NAME", "TOPIC", "QOS", "BYTES", "EXPIRES"];
            print(messages, titles, ["name", "topic", "qos", "bytes", "expires_at"], format)?;
        }
        Command::GetRetained { name, topic } => {
            let query = [("name", Some(name.as_str())), ("topic", topic.as_deref())];
            let message = client.get(&path(&["retained", "message"], &query)).await?;
            output::message(&message, format)?;
        }
        Command::DeleteRetained { name } => {
            let path = path(&["retained"], &[("name", Some(&name))]);
            show::delete(client, &path, &format!("deleted retained message {name}"), format)
                .await?;
        }
    }
    Ok(true)
}

impl Range {
    /// Reads the array `field` from the pages of `/mqtt/RESOURCE`.
    async fn read(
        self,
        client: &Client,
        resource: &str,
        field: &str,
        filter: Option<&str>,
    ) -> anyhow::Result<Vec<Value>> {
        let mut items = Vec::new();
        let mut after = self.after;
        while items.len() < self.limit {
            let limit = (self.limit - items.len()).min(PAGE_MAX).to_string();
            let query = [("filter", filter), ("limit", Some(&limit)), ("after", after.as_deref())];
            let page = client.get(&path(&[resource], &query)).await?;
            items.extend(page[field].as_array().into_iter().flatten().cloned());
            let Some(next) = page["next"].as_str() else { return Ok(items) };
            after = Some(next.to_owned());
        }
        output::warn("the list may continue; raise --limit, or use --after");
        Ok(items)
    }
}

/// Builds a path below `/mqtt`.
fn path(segments: &[&str], parameters: &[(&str, Option<&str>)]) -> String {
    url_path::build(&[&["mqtt"], segments].concat(), parameters)
}

fn print<const N: usize>(
    items: Vec<Value>,
    titles: [&str; N],
    fields: [&str; N],
    format: Format,
) -> anyhow::Result<()> {
    match format {
        Format::Json => items.iter().try_for_each(|item| output::line(&item.to_string())),
        Format::Text => show::items(&Value::Array(items), titles, fields),
    }
}

fn warn_if_unmapped(message: &Value) {
    if let Some(mapped) = message.get("maps_to") {
        output::warn(&format!(
            "subscribers do not get {} from topic {}, because that name maps to topic {mapped}",
            message["name"], message["topic"]
        ));
    }
}

fn describe(session: &Value) -> anyhow::Result<()> {
    let names = ["client_id", "connected", "node", "expiry", "queued", "has_will"];
    let paused = session.get("will_paused").map(|reason| ("will_paused", reason));
    show::fields(names.into_iter().map(|name| (name, &session[name])).chain(paused))?;
    output::line("")?;
    show::items(&session["subscriptions"], ["FILTER", "QOS"], ["filter", "qos"])
}
