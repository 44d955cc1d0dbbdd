//! `sprawlctl mqtt`: lists, shows and deletes MQTT sessions and retained messages.

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::client::Client;
use crate::output::{self, Format, row};
use crate::{models, show, url_path};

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
    /// Maximum number of rows; defaults to all
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
    /// Start after this client id or name
    #[arg(long, value_name = "NAME")]
    after: Option<String>,
    /// Only rows with this text in their client id, node, name or topic, ignoring case
    #[arg(long)]
    text: Option<String>,
}

/// Runs a subcommand of `mqtt`.
pub(crate) async fn mqtt(
    client: &Client,
    command: Command,
    format: Format,
) -> anyhow::Result<bool> {
    match command {
        Command::Sessions(range) => {
            let sessions = range.read(client, "sessions", None).await?;
            let titles = ["CLIENT ID", "CONNECTED", "NODE", "EXPIRY", "QUEUED"];
            show::items(&sessions, &titles, format, |session: models::MqttSession| {
                row![
                    session.client_id,
                    session.connected,
                    session.node,
                    session.expiry,
                    session.queued
                ]
            })?;
        }
        Command::Session { client_id } => {
            show::one(client, &path(&["sessions", &client_id], &[]), describe, format).await?;
        }
        Command::DeleteSession { client_id } => {
            let path = path(&["sessions", &client_id], &[]);
            show::delete(client, &path, &format!("deleted session {client_id}"), format).await?;
        }
        Command::Retained { filter, range } => {
            let messages = range.read(client, "retained", Some(&filter)).await?;
            messages.iter().for_each(warn_if_unmapped);
            let titles = ["NAME", "TOPIC", "QOS", "BYTES", "EXPIRES"];
            show::items(&messages, &titles, format, |message: models::RetainedMessage| {
                row![message.name, message.topic, message.qos, message.bytes, message.expires_at]
            })?;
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
    /// Reads the sessions or messages from the pages of `/mqtt/RESOURCE`.
    async fn read(
        self,
        client: &Client,
        resource: &str,
        filter: Option<&str>,
    ) -> anyhow::Result<Vec<Value>> {
        let mut items = Vec::new();
        let mut after = self.after;
        let wanted = self.limit.unwrap_or(usize::MAX);
        while items.len() < wanted {
            let limit = (wanted - items.len()).min(PAGE_MAX).to_string();
            let query = [
                ("filter", filter),
                ("limit", Some(&limit)),
                ("after", after.as_deref()),
                ("text", self.text.as_deref()),
            ];
            let page = client.get(&path(&[resource], &query)).await?;
            let page = models::MqttPage::read(&page);
            items.extend(page.sessions);
            items.extend(page.messages);
            let Some(next) = page.next else { return Ok(items) };
            after = Some(next);
        }
        output::warn("the list may continue; raise --limit, or use --after");
        Ok(items)
    }
}

/// Builds a path below `/mqtt`.
fn path(segments: &[&str], parameters: &[(&str, Option<&str>)]) -> String {
    url_path::build(&[&["mqtt"], segments].concat(), parameters)
}

fn warn_if_unmapped(message: &Value) {
    let message = models::RetainedMessage::read(message);
    if let Some(mapped) = message.maps_to {
        // As JSON, the names are quoted and escaped.
        let mapped = json!(mapped);
        output::warn(&format!(
            "subscribers do not get {} from topic {}, because that name maps to topic {mapped}",
            json!(message.name),
            json!(message.topic)
        ));
    }
}

fn describe(session: &Value) -> anyhow::Result<()> {
    let session = models::MqttSession::read(session);
    let mut rows = vec![
        row!["client_id", session.client_id],
        row!["connected", session.connected],
        row!["node", session.node],
        row!["expiry", session.expiry],
        row!["queued", session.queued],
        row!["has_will", session.has_will],
    ];
    if let Some(reason) = &session.will_paused {
        rows.push(row!["will_paused", reason]);
    }
    output::table(&rows)?;
    output::line("")?;
    show::table(&session.subscriptions, &["FILTER", "QOS"], |subscription| {
        row![subscription.filter, subscription.qos]
    })
}
