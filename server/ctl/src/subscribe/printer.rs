//! The loop that pulls, prints and acknowledges messages.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use crate::client::{RequestError, RetryingClient};
use crate::decode::DecodeOption;
use crate::envelope::Decryptor;
use crate::output::Format;
use crate::{models, output};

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
    decryptor: Decryptor,
    decode: DecodeOption,
    warnings: Vec<String>,
}

impl Printer {
    pub(super) fn new(
        format: Format,
        max: Option<u64>,
        decryptor: Decryptor,
        decode: DecodeOption,
    ) -> Self {
        Self {
            format,
            left: max.unwrap_or(u64::MAX),
            printed: Vec::new(),
            decryptor,
            decode,
            warnings: Vec::new(),
        }
    }

    /// Keeps a warning until the node has accepted the subscription, so an error stands alone.
    pub(super) fn warn_at_start(&mut self, warning: String) {
        self.warnings.push(warning);
    }

    /// Whether the keyring has rejected no message.
    pub(super) fn accepted_all(&self) -> bool {
        self.decryptor.accepted_all()
    }

    /// Whether `--max` messages are printed, or the reader has closed the pipe.
    pub(super) fn is_done(&self) -> bool {
        self.left == 0
    }

    /// Prints the messages of a subscription or group member until it is done.
    pub(super) async fn follow(&mut self, node: &RetryingClient, id: &str) -> anyhow::Result<()> {
        self.warnings.drain(..).for_each(|warning| output::warn(&warning));
        // Tokens of an earlier member id have expired.
        self.printed.clear();
        while !self.is_done() {
            let max = self.left.min(PULL_MESSAGES_MAX);
            let wait = WAIT.as_secs();
            let decode = self.decode.parameter();
            let path = format!("/subscriptions/{id}/messages?max={max}&wait={wait}s{decode}");
            let mut pulled = node.request(Method::GET, &path, None, WAIT).await?;
            let mut messages = models::take_messages(&mut pulled)?;
            let mut unprinted = Vec::new();
            let mut messages = messages.iter_mut();
            while let Some(message) = messages.next() {
                let is_readable = self.decryptor.decrypt(message)?;
                let is_shown = is_readable || self.format == Format::Json;
                if is_shown && !output::write_message(message, self.format)? {
                    self.left = 0;
                    unprinted.push(models::take_ack_token(message));
                    unprinted.extend(messages.map(models::take_ack_token));
                    break;
                }
                // An acknowledgement would lose the message if the keyring is the wrong one.
                if is_readable {
                    self.printed.push(models::take_ack_token(message));
                }
                self.left = self.left.saturating_sub(1);
            }
            self.acknowledge(node, id).await?;
            if !unprinted.is_empty() {
                let path = format!("/subscriptions/{id}/release");
                let body = json!({"tokens": unprinted});
                // If this fails, the node redelivers them when their leases expire.
                let _ = node.request(Method::POST, &path, Some(&body), Duration::ZERO).await;
            }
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
            let path = format!("/subscriptions/{id}/ack");
            let body = json!({"tokens": self.printed});
            node.request(Method::POST, &path, Some(&body), Duration::ZERO).await?;
            self.printed.clear();
        }
        Ok(())
    }
}
