//! The loop that pulls, prints and acknowledges messages.

use std::time::Duration;

use anyhow::bail;
use reqwest::Method;
use serde_json::{Value, json};

use crate::client::{RequestError, RetryingClient};
use crate::output;
use crate::output::Format;

/// The long-poll wait of one pull.
const WAIT: Duration = Duration::from_secs(20);
/// The most messages in one pull.
const PULL_MESSAGES_MAX: u64 = 100;

/// The progress of the command. It outlives an interrupt and a change of member id.
#[derive(Debug)]
pub(super) struct Printer {
    format: Format,
    /// The number of messages still to print.
    left: u64,
    /// The tokens of messages that are printed but not yet acknowledged.
    printed: Vec<Value>,
}

impl Printer {
    pub(super) fn new(format: Format, max: Option<u64>) -> Self {
        Self { format, left: max.unwrap_or(u64::MAX), printed: Vec::new() }
    }

    /// Whether `--max` messages are printed, or the reader has closed the pipe.
    pub(super) fn is_done(&self) -> bool {
        self.left == 0
    }

    /// Prints the messages of a subscription or group member until it is done.
    pub(super) async fn follow(&mut self, node: &RetryingClient, id: &str) -> anyhow::Result<()> {
        // Tokens of an earlier member id have expired.
        self.printed.clear();
        while !self.is_done() {
            let max = self.left.min(PULL_MESSAGES_MAX);
            let path = format!("/subscriptions/{id}/messages?max={max}&wait={}s", WAIT.as_secs());
            let pulled = node.request(Method::GET, &path, None, WAIT).await?;
            let Some(messages) = pulled["messages"].as_array() else {
                bail!("the node's response has no messages");
            };
            for message in messages {
                if !output::write_message(message, self.format)? {
                    self.left = 0;
                    break;
                }
                self.printed.push(message["ack_token"].clone());
                self.left = self.left.saturating_sub(1);
            }
            self.acknowledge(node, id).await?;
        }
        Ok(())
    }

    /// Acknowledges the printed messages, if there are any.
    pub(super) async fn acknowledge(
        &mut self,
        node: &RetryingClient,
        id: &str,
    ) -> Result<(), RequestError> {
        if !self.printed.is_empty() {
            let (path, body) =
                (format!("/subscriptions/{id}/ack"), json!({"tokens": self.printed}));
            node.request(Method::POST, &path, Some(&body), Duration::ZERO).await?;
            self.printed.clear();
        }
        Ok(())
    }
}
