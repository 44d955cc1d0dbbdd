//! `sprawlctl subscriptions`: lists, describes, updates, moves and deletes subscriptions.

use std::time::Duration;

use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{Map, Value};
use sprawl_core::ids::{SubscriptionId, TopicName};

use crate::client::Client;
use crate::deletion::Consent;
use crate::output::Format;
use crate::{offsets, output, show, values};

/// The subcommands of `subscriptions`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Lists the durable subscriptions; the default
    List,
    /// Shows a subscription's settings and backlog
    Describe {
        /// The subscription
        id: SubscriptionId,
    },
    /// Changes the given settings of a subscription and keeps the others
    Update {
        /// The subscription
        id: SubscriptionId,
        #[command(flatten)]
        settings: Settings,
    },
    /// Moves a subscription back to receive messages again, or forward to skip them
    Seek {
        /// The subscription
        id: SubscriptionId,
        /// Move only in this topic
        #[arg(short, long, value_parser = TopicName::parse_any)]
        topic: Option<TopicName>,
        #[command(flatten)]
        target: offsets::Target,
    },
    /// Deletes a subscription and its position; the messages stay
    Delete {
        /// The subscription
        id: SubscriptionId,
        #[command(flatten)]
        consent: Consent,
    },
}

/// The delivery settings of a subscription.
#[derive(Debug, Args)]
pub(crate) struct Settings {
    /// Redeliver a message that is not acknowledged within this time
    #[arg(long, value_name = "DURATION", value_parser = values::seconds)]
    ack_wait: Option<Value>,
    /// Dead-letter a message after this many deliveries
    #[arg(long, value_name = "COUNT")]
    max_deliver: Option<u32>,
    /// The delays before redeliveries, such as 1s,10s,5m; or none
    #[arg(long, value_name = "DURATIONS", value_parser = backoff)]
    backoff: Option<Value>,
    /// A filter such as {"headers":{"region":"eu"}}; or none
    #[arg(long, value_name = "JSON", value_parser = filter)]
    filter: Option<Value>,
    /// Delete the subscription after it has been unused for this long; or never
    #[arg(long, value_name = "DURATION", value_parser = values::seconds_or_none)]
    expires: Option<Value>,
}

impl Settings {
    /// Returns the fields that were given.
    pub(crate) fn fields(self) -> Map<String, Value> {
        values::object([
            ("ack_wait", self.ack_wait),
            ("max_deliver", self.max_deliver.map(Value::from)),
            ("backoff", self.backoff),
            ("filter", self.filter),
            ("expires", self.expires),
        ])
    }
}

fn backoff(text: &str) -> anyhow::Result<Value> {
    if values::is_none(text) {
        return Ok(Value::Array(Vec::new()));
    }
    text.split(',').map(values::seconds).collect()
}

/// Parses the value of `--filter`.
pub(crate) fn filter(text: &str) -> anyhow::Result<Value> {
    if values::is_none(text) {
        return Ok(Value::Null);
    }
    serde_json::from_str(text).map_err(|error| anyhow::anyhow!("expected JSON, or none: {error}"))
}

/// Runs a subcommand of `subscriptions`.
pub(crate) async fn subscriptions(
    client: &Client,
    command: Option<Command>,
    format: Format,
) -> anyhow::Result<bool> {
    let node = client.retrying();
    let (method, id, body, done) = match command.unwrap_or(Command::List) {
        Command::List => return show::subscriptions(client, format).await,
        Command::Describe { id } => (Method::GET, id, None, None),
        Command::Update { id, settings } => {
            let fields = settings.fields();
            anyhow::ensure!(!fields.is_empty(), "no setting was given; try --help");
            (Method::PATCH, id, Some(Value::Object(fields)), Some("updated"))
        }
        Command::Seek { id, topic, target } => {
            return offsets::seek(&node, &id, topic.as_ref(), target, format).await;
        }
        Command::Delete { id, consent } => {
            consent.review(client, &format!("/subscriptions/{id}")).await?;
            (Method::DELETE, id, None, Some("deleted"))
        }
    };
    let path = format!("/subscriptions/{id}");
    let response = node.request(method, &path, body.as_ref(), Duration::ZERO).await?;
    match (done, format) {
        (Some(done), _) => output::result(&response, &format!("{done} subscription {id}"), format)?,
        (None, Format::Json) => output::line(&response.to_string())?,
        (None, Format::Text) => {
            let fields = response.as_object().into_iter().flatten();
            show::settings(fields.map(|(name, value)| (name.as_str(), value)))?;
        }
    }
    show::echo_units(body.as_ref(), format);
    Ok(true)
}
