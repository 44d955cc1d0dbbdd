//! `sprawlctl subscribe`: prints messages, then acknowledges them, until it is interrupted.

use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use reqwest::Method;
use serde_json::{Value, json};

use crate::client::{Client, RetryingClient};
use crate::output::Format;
use crate::{output, random};

/// The long-poll wait of one pull.
const WAIT: Duration = Duration::from_secs(20);
/// The most messages in one pull.
const PULL_MESSAGES_MAX: u64 = 100;
/// The time for which a failed request is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// The arguments of `subscribe`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// A topic; repeat the flag for more
    #[arg(short, long = "topic", required = true)]
    topics: Vec<String>,
    /// The subscription id; an existing subscription resumes where it stopped. Defaults to a new id
    #[arg(long)]
    id: Option<String>,
    /// The start position of a new subscription: latest, earliest, or an offset
    #[arg(long, default_value = "latest")]
    from: String,
    /// Stop after this many messages
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    max: Option<u64>,
    /// Print the payload alone, or the whole message as JSON
    #[arg(short, long, value_enum, ignore_case = true)]
    format: Option<Format>,
}

/// Subscribes and prints messages. Returns `true` after an interrupt or after `--max` messages.
pub(crate) async fn subscribe(
    client: Client,
    arguments: Arguments,
    output: Format,
) -> anyhow::Result<bool> {
    let format = arguments.format.unwrap_or(output);
    let node = client.with_retries(RETRY_TIMEOUT);
    tokio::select! {
        biased;
        interrupted = tokio::signal::ctrl_c() => {
            interrupted.context("cannot install a signal handler")?;
            Ok(true)
        }
        ended = follow(&node, &arguments, format) => ended,
    }
}

async fn follow(
    node: &RetryingClient,
    arguments: &Arguments,
    format: Format,
) -> anyhow::Result<bool> {
    let id = match &arguments.id {
        Some(id) => id.clone(),
        None => random::id()?,
    };
    let mut body = json!({ "topics": arguments.topics, "id": id, "from": arguments.from });
    // An existing subscription keeps its filter only if the request repeats it.
    if arguments.id.is_some()
        && let path = format!("/subscriptions/{id}")
        && let Some(existing) = node.find(&path).await?
    {
        body["filter"] = existing["filter"].clone();
    }
    node.request(Method::POST, "/subscribe", Some(&body), Duration::ZERO).await?;
    if arguments.id.is_none() {
        eprintln!("sprawlctl: created subscription {id}; resume it later with --id {id}");
    }
    let mut left = arguments.max.unwrap_or(u64::MAX);
    while left > 0 {
        let max = left.min(PULL_MESSAGES_MAX);
        let path = format!("/subscriptions/{id}/messages?max={max}&wait={}s", WAIT.as_secs());
        let pulled = node.request(Method::GET, &path, None, WAIT).await?;
        let Some(messages) = pulled["messages"].as_array() else {
            bail!("the node's response has no messages");
        };
        if messages.is_empty() {
            continue;
        }
        for message in messages {
            output::message(message, format)?;
            left -= 1;
        }
        let tokens: Vec<&Value> = messages.iter().map(|message| &message["ack_token"]).collect();
        let path = format!("/subscriptions/{id}/ack");
        node.request(Method::POST, &path, Some(&json!({ "tokens": tokens })), Duration::ZERO)
            .await?;
    }
    Ok(true)
}
