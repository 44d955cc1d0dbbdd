//! `sprawlctl subscriptions`: lists, describes, updates and deletes durable subscriptions.

use std::time::Duration;

use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::Value;
use sprawl_core::ids::SubscriptionId;

use crate::client::Client;
use crate::output::Format;
use crate::{output, show, values};

/// The time for which a failed request is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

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
    /// Deletes a subscription and its position; the messages stay
    Delete {
        /// The subscription
        id: SubscriptionId,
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

fn backoff(text: &str) -> Result<Value, String> {
    if values::is_none(text) {
        return Ok(Value::Array(Vec::new()));
    }
    text.split(',').map(values::seconds).collect()
}

fn filter(text: &str) -> Result<Value, String> {
    if values::is_none(text) {
        return Ok(Value::Null);
    }
    serde_json::from_str(text).map_err(|error| format!("expected JSON, or none: {error}"))
}

/// Runs a subcommand of `subscriptions`.
pub(crate) async fn subscriptions(
    client: &Client,
    command: Option<Command>,
    format: Format,
) -> anyhow::Result<bool> {
    let (method, id, body, done) = match command.unwrap_or(Command::List) {
        Command::List => return show::subscriptions(client, format).await,
        Command::Describe { id } => (Method::GET, id, None, None),
        Command::Update { id, settings } => {
            let fields = values::object([
                ("ack_wait", settings.ack_wait),
                ("max_deliver", settings.max_deliver.map(Value::from)),
                ("backoff", settings.backoff),
                ("filter", settings.filter),
                ("expires", settings.expires),
            ]);
            anyhow::ensure!(!fields.is_empty(), "no setting was given; try --help");
            (Method::PATCH, id, Some(Value::Object(fields)), Some("updated"))
        }
        Command::Delete { id } => (Method::DELETE, id, None, Some("deleted")),
    };
    let (node, path) = (client.with_retries(RETRY_TIMEOUT), format!("/subscriptions/{id}"));
    let response = node.request(method, &path, body.as_ref(), Duration::ZERO).await?;
    match (done, format) {
        (Some(done), _) => output::result(&response, &format!("{done} subscription {id}"), format)?,
        (None, Format::Json) => output::line(&response.to_string())?,
        (None, Format::Text) => {
            let fields = response.as_object().into_iter().flatten();
            show::fields(fields.map(|(name, value)| (name.as_str(), value)))?;
        }
    }
    Ok(true)
}
