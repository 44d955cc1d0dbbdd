//! The second half of `sprawlctl test`: checks that a subscription receives every message, and that
//! none is redelivered after its acknowledgement.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use reqwest::Method;
use serde_json::{Value, json};

use super::Check;
use super::log::Position;

/// The time after which an unacknowledged message is redelivered.
const ACK_WAIT: Duration = Duration::from_millis(500);
/// The long-poll wait of one pull.
const WAIT: Duration = Duration::from_secs(1);
/// The most messages in one pull.
const PULL_MESSAGES_MAX: usize = 200;

impl Check {
    /// Subscribes from the earliest offset, receives and acknowledges every message, and returns
    /// the message count. A redelivery is not an error until the message's acknowledgement has been
    /// accepted.
    pub(super) async fn receive(&self, positions: &[Position]) -> anyhow::Result<usize> {
        let body = json!({
            "topics": [self.name], "id": self.name, "from": "earliest",
            "ack_wait": format!("{}ms", ACK_WAIT.as_millis()),
        });
        self.node.request(Method::POST, "/subscribe", Some(&body), Duration::ZERO).await?;
        let numbers: BTreeMap<Position, usize> = positions.iter().copied().zip(0..).collect();
        let mut left: BTreeSet<usize> = numbers.values().copied().collect();
        let mut progress = Instant::now();
        while !left.is_empty() {
            let messages = self.pull(WAIT, PULL_MESSAGES_MAX).await?;
            if messages.is_empty() && progress.elapsed() > self.node.retry_timeout {
                break;
            }
            let mut unacked = BTreeMap::new();
            for message in &messages {
                let position = Position::from_json(message)?;
                let Some(number) = numbers.get(&position) else {
                    anyhow::bail!("received a message that was never published ({position})");
                };
                self.compare("delivered", *number, position, message)?;
                let token = message["ack_token"]
                    .as_str()
                    .context("received a message without an ack_token")?;
                unacked.insert(token.to_owned(), *number);
            }
            for number in self.acknowledge(unacked).await? {
                progress = Instant::now();
                left.remove(&number);
            }
        }
        let lost: Vec<_> = left.iter().map(|number| (*number, Some(positions[*number]))).collect();
        self.ensure_none("lost: not delivered, or its acknowledgement was never accepted", &lost)?;
        Ok(positions.len())
    }

    /// Fails if a message is delivered after all have been acknowledged.
    pub(super) async fn expect_no_redelivery(&self) -> anyhow::Result<()> {
        let began = Instant::now();
        let silence = self.silence.max(2 * ACK_WAIT);
        while began.elapsed() < silence {
            let wait = silence.saturating_sub(began.elapsed()).min(WAIT);
            let messages = self.pull(wait, PULL_MESSAGES_MAX).await?;
            let Some(message) = messages.first() else { continue };
            let (id, position) =
                (message["id"].as_str().unwrap_or_default(), Position::from_json(message)?);
            let more = match messages.len() - 1 {
                0 => String::new(),
                more => format!(", and {more} more"),
            };
            anyhow::bail!(
                "duplicated: redelivered after its acknowledgement: message {id} ({position}) of \
                 topic {}{more}",
                self.name
            );
        }
        Ok(())
    }

    async fn pull(&self, wait: Duration, max: usize) -> anyhow::Result<Vec<Value>> {
        let (name, millis) = (&self.name, wait.as_millis());
        let path = format!("/subscriptions/{name}/messages?max={max}&wait={millis}ms");
        let mut pulled = self.node.request(Method::GET, &path, None, wait).await?;
        match pulled["messages"].take() {
            Value::Array(messages) => Ok(messages),
            _ => anyhow::bail!("the node's response has no messages"),
        }
    }

    /// Acknowledges the tokens, and returns the numbers of the messages whose tokens were accepted.
    async fn acknowledge(
        &self,
        mut unacked: BTreeMap<String, usize>,
    ) -> anyhow::Result<impl Iterator<Item = usize>> {
        if !unacked.is_empty() {
            let path = format!("/subscriptions/{}/ack", self.name);
            let tokens = json!({ "tokens": unacked.keys().collect::<Vec<_>>() });
            let response =
                self.node.request(Method::POST, &path, Some(&tokens), Duration::ZERO).await?;
            for expired in response["expired"].as_array().into_iter().flatten() {
                unacked.remove(expired.as_str().unwrap_or_default());
            }
        }
        Ok(unacked.into_values())
    }
}
