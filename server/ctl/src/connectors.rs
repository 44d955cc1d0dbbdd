//! `sprawlctl connectors`: lists, creates, shows, edits, pauses, resumes and deletes connectors.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::Value;
use sprawl_core::ids::TopicName;

use crate::client::Client;
use crate::output::{self, Format, plain, row};
use crate::{input_file, models, show, values};

/// The time that a node may need to drop the replication slot of a deleted source.
const RELEASE_WAIT: Duration = Duration::from_secs(40);

/// The subcommands of `connectors`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Lists the connectors with their status and lag; the default
    List,
    /// Shows a connector's configuration, counters and last error
    Show(ConnectorName),
    /// Creates a connector; fails if it exists
    Create(Definition),
    /// Changes the settings of a connector; it keeps its position
    Edit(Changes),
    /// Stops a connector; it keeps its position
    Pause(ConnectorName),
    /// Continues a connector that is paused or has failed
    Resume(ConnectorName),
    /// Deletes a connector and its position, and keeps its topic
    Delete {
        #[command(flatten)]
        connector: ConnectorName,
        /// Delete a PostgreSQL source even if its replication slot cannot be dropped; the slot
        /// then retains WAL until you drop it
        #[arg(long)]
        force: bool,
    },
}

/// The connector that a command works on.
#[derive(Debug, Args)]
pub(crate) struct ConnectorName {
    /// The connector
    name: TopicName,
}

/// The arguments of `connectors create`.
#[derive(Debug, Args)]
pub(crate) struct Definition {
    /// The name of the connector
    name: TopicName,
    /// The type: webhook_sink, postgres_sink, postgres_source or s3_sink
    #[arg(long = "type", value_name = "TYPE")]
    kind: String,
    /// The topic that a sink reads or a source writes
    #[arg(short, long)]
    topic: TopicName,
    /// The settings of the type, as a JSON object
    #[arg(long, value_name = "JSON", required_unless_present = "config_file")]
    config: Option<String>,
    /// Read the settings from this file; - is standard input
    #[arg(long, value_name = "FILE", conflicts_with = "config")]
    config_file: Option<PathBuf>,
    /// The position at which a sink starts reading: earliest or latest
    #[arg(long, value_name = "POSITION")]
    start: Option<String>,
    /// The topic for the messages that the destination rejects
    #[arg(long, value_name = "TOPIC")]
    dead_letter_topic: Option<TopicName>,
}

/// The arguments of `connectors edit`.
#[derive(Debug, Args)]
pub(crate) struct Changes {
    /// The connector
    name: TopicName,
    /// The options to replace, as a JSON object; null restores a default
    #[arg(long, value_name = "JSON")]
    #[arg(required_unless_present_any = ["config_file", "dead_letter_topic"])]
    config: Option<String>,
    /// Read the options from this file; - is standard input
    #[arg(long, value_name = "FILE", conflicts_with = "config")]
    config_file: Option<PathBuf>,
    /// The topic for the messages that the destination rejects
    #[arg(long, value_name = "TOPIC")]
    dead_letter_topic: Option<TopicName>,
}

/// Runs a subcommand of `connectors`.
pub(crate) async fn connectors(
    client: &Client,
    command: Option<Command>,
    format: Format,
) -> anyhow::Result<bool> {
    let (name, action) = match command.unwrap_or(Command::List) {
        Command::List => return show::one(client, "/connectors", list, format).await,
        Command::Show(ConnectorName { name }) => {
            return show::one(client, &format!("/connectors/{name}"), describe, format).await;
        }
        Command::Create(definition) => return create(client, definition, format).await,
        Command::Edit(changes) => return edit(client, changes, format).await,
        Command::Delete { connector: ConnectorName { name }, force } => {
            let path = format!("/connectors/{name}{}", if force { "?force=true" } else { "" });
            let node = client.with_retries(Duration::ZERO);
            let response = node.request(Method::DELETE, &path, None, RELEASE_WAIT).await?;
            output::result(&response, &format!("deleted connector {name}"), format)?;
            return Ok(true);
        }
        Command::Pause(ConnectorName { name }) => (name, "pause"),
        Command::Resume(ConnectorName { name }) => (name, "resume"),
    };
    let node = client.retrying();
    let path = format!("/connectors/{name}/{action}");
    let response = node.request(Method::POST, &path, None, Duration::ZERO).await?;
    let text = format!("connector {name} is {}", plain(&models::Connector::read(&response).status));
    output::result(&response, &text, format)?;
    Ok(true)
}

fn list(response: &Value) -> anyhow::Result<()> {
    let titles = ["CONNECTOR", "TYPE", "TOPIC", "STATUS", "LAG", "MESSAGES", "DEAD LETTERS"];
    show::table(&models::ConnectorList::read(response).connectors, &titles, |connector| {
        row![
            connector.name,
            connector.kind,
            connector.topic,
            connector.status,
            connector.lag,
            connector.messages,
            connector.dead_letters
        ]
    })
}

/// Creates a connector, without retries: a repeated request would report that it exists.
async fn create(client: &Client, definition: Definition, format: Format) -> anyhow::Result<bool> {
    let Definition { name, kind, topic, config, config_file, start, dead_letter_topic } =
        definition;
    let config = read_config(config, config_file)?;
    let body = Value::Object(values::object([
        ("name", Some(name.as_str().into())),
        ("type", Some(kind.into())),
        ("topic", Some(topic.as_str().into())),
        ("config", config),
        ("start", start.map(Value::from)),
        ("dead_letter_topic", dead_letter_topic.map(|topic| topic.as_str().into())),
    ]));
    let node = client.with_retries(Duration::ZERO);
    let response = node.request(Method::POST, "/connectors", Some(&body), Duration::ZERO).await?;
    output::result(&response, &format!("created connector {name}"), format)?;
    Ok(true)
}

async fn edit(client: &Client, changes: Changes, format: Format) -> anyhow::Result<bool> {
    let Changes { name, config, config_file, dead_letter_topic } = changes;
    let body = Value::Object(values::object([
        ("config", read_config(config, config_file)?),
        ("dead_letter_topic", dead_letter_topic.map(|topic| topic.as_str().into())),
    ]));
    let node = client.retrying();
    let path = format!("/connectors/{name}");
    let response = node.request(Method::PATCH, &path, Some(&body), Duration::ZERO).await?;
    output::result(&response, &format!("changed connector {name}"), format)?;
    Ok(true)
}

fn read_config(text: Option<String>, file: Option<PathBuf>) -> anyhow::Result<Option<Value>> {
    let Some(text) = file.map(|file| input_file::text(&file)).transpose()?.or(text) else {
        return Ok(None);
    };
    // Parsing as a map would quote a string, which may be a secret, in the error.
    let config: Value = serde_json::from_str(&text).context("the settings are not valid JSON")?;
    anyhow::ensure!(config.is_object(), "the settings must be a JSON object");
    Ok(Some(config))
}

fn describe(connector: &Value) -> anyhow::Result<()> {
    let connector = models::Connector::read(connector);
    output::table(&[
        row!["name", connector.name],
        row!["type", connector.kind],
        row!["topic", connector.topic],
        row!["status", connector.status],
        row!["error", connector.error],
        row!["lag", connector.lag],
        row!["messages", connector.messages],
        row!["dead_letters", connector.dead_letters],
        row!["dead_letter_topic", connector.dead_letter_topic],
        row!["created_at", connector.created_at],
        row!["owner", connector.owner],
        row!["rate_quotas", connector.rate_quotas],
    ])?;
    output::line("")?;
    show::fields(connector.config.iter().map(|(name, value)| (name.as_str(), value)))
}
