//! A subscription outside a group: a durable one, or one that ends with the command.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sprawl_core::cluster::subscription::EXPIRES_TEMPORARY;

use super::Arguments;
use super::printer::Printer;
use crate::client::RetryingClient;
use crate::{models, output};

/// The time after which the node deletes the temporary subscription of a killed process.
const TEMPORARY_EXPIRY: Duration = Duration::from_secs(600);

/// Creates or resumes the subscription, and prints its messages.
pub(super) async fn follow(
    node: &RetryingClient,
    id: &str,
    arguments: &Arguments,
    printer: &mut Printer,
) -> anyhow::Result<()> {
    let mut body = json!({ "topics": arguments.topics, "id": id, "from": arguments.from });
    if let Some(filter) = &arguments.filter {
        body["filter"] = filter.clone();
    } else if arguments.id.is_some()
        && let Some(existing) = node.find(&format!("/subscriptions/{id}")).await?
    {
        // An existing subscription keeps its filter only if the request repeats it.
        body["filter"] = models::Subscription::read(&existing).filter;
    }
    if arguments.temporary {
        body["expires"] = Value::from(TEMPORARY_EXPIRY.as_secs());
    } else if arguments.id.is_none() {
        // The node cannot tell that this command has generated the id.
        body["expires"] = Value::from(EXPIRES_TEMPORARY.as_secs());
    }
    node.request(Method::POST, "/subscribe", Some(&body), Duration::ZERO).await?;
    if arguments.id.is_none() && !arguments.temporary {
        output::warn(&format!("created subscription {id}; resume it later with --id {id}"));
        output::warn("it collects a backlog after this command; --temporary leaves nothing behind");
    }
    printer.follow(node, id).await
}
