//! `sprawlctl publish --atomic`: appends all messages to one partition, or none of them.

use anyhow::{Context as _, ensure};
use futures_util::StreamExt as _;
use serde_json::{Value, json};
use sprawl_core::broker::command::{APPEND_BATCH_BYTES_MAX, APPEND_BATCH_MESSAGES_MAX};
use sprawl_core::ids::TopicName;

use super::batch::send;
use super::{Arguments, message, payloads, template};
use crate::client::Client;
use crate::output::Format;
use crate::{models, output};

/// Reads the whole input, and appends it as one batch. The message ids make retries safe.
pub(super) async fn append(
    client: &Client,
    arguments: &Arguments,
    format: Format,
) -> anyhow::Result<bool> {
    let topic: TopicName =
        arguments.topic.parse().with_context(|| format!("topic '{}'", arguments.topic))?;
    let messages = batch(arguments).await?;
    let count = messages.len() as u64;
    let partition = arguments.partition.unwrap_or(0);
    let mut body = json!({"messages": messages});
    if let Some(offset) = arguments.expected_offset {
        body["expected_offset"] = offset.into();
    }
    let path = format!("/topics/{topic}/partitions/{partition}/append");
    let response = send(client, &path, &body, "the batch", arguments.patience).await?;
    let appended = models::Appended::read(&response);
    let first = appended.first_offset.context("the node's response has no offset")?;
    let last = first.saturating_add(count - 1);
    let note = if appended.duplicate { " duplicate" } else { "" };
    let text = format!("partition {partition} offsets {first} to {last}{note}");
    output::result(&response, &text, format)?;
    Ok(true)
}

/// Builds the messages. Stops reading the input as soon as it exceeds the limits of a batch.
async fn batch(arguments: &Arguments) -> anyhow::Result<Vec<Value>> {
    let mut template = template(arguments)?;
    if let Some(fields) = template.as_object_mut() {
        fields.remove("topic");
    }
    let mut payloads = payloads(arguments)?;
    let mut messages = Vec::new();
    let mut bytes = 0;
    while let Some(item) = payloads.next().await.transpose()? {
        bytes += item.payload.len();
        ensure!(
            messages.len() < APPEND_BATCH_MESSAGES_MAX && bytes <= APPEND_BATCH_BYTES_MAX,
            "an atomic batch holds at most {APPEND_BATCH_MESSAGES_MAX} messages and {} MiB; \
             nothing was stored",
            APPEND_BATCH_BYTES_MAX >> 20
        );
        messages.push(message(&template, arguments, item)?);
    }
    ensure!(!messages.is_empty(), "the input has no lines; nothing was stored");
    Ok(messages)
}
