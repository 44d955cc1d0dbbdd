//! The second half of `sprawlctl test`: checks that a subscription receives every message, and that
//! none is redelivered after its acknowledgement.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use reqwest::Method;
use serde_json::{Value, json};

use super::Check;
use super::log::Position;
use crate::models;

/// The time after which an unacknowledged message is redelivered.
const ACK_WAIT: Duration = Duration::from_millis(500);
/// The long-poll wait of one pull.
const WAIT: Duration = Duration::from_secs(1);
/// The most messages in one pull.
const PULL_MESSAGES_MAX: usize = 200;

/// The messages whose acknowledgements a node has accepted, each with an epoch from before that.
type Confirmed = BTreeMap<Position, u64>;

impl Check {
    /// Subscribes from the earliest offset, and receives and acknowledges every message. A
    /// redelivery is not an error until the message's acknowledgement has been accepted.
    pub(super) async fn receive(&self, positions: &[Position]) -> anyhow::Result<Confirmed> {
        let body = json!({
            "topics": [self.name], "id": self.name, "from": "earliest",
            "ack_wait": format!("{}ms", ACK_WAIT.as_millis()),
        });
        self.node.request(Method::POST, "/subscribe", Some(&body), Duration::ZERO).await?;
        let numbers: BTreeMap<Position, usize> = positions.iter().copied().zip(0..).collect();
        let mut left: BTreeSet<usize> = numbers.values().copied().collect();
        let epoch = self.epoch().await?;
        let mut confirmed = Confirmed::new();
        let mut progress = Instant::now();
        while !left.is_empty() {
            let messages = self.pull(WAIT, PULL_MESSAGES_MAX).await?;
            if messages.is_empty() && progress.elapsed() > self.node.retry_timeout {
                break;
            }
            for message in &messages {
                let position = Position::from_json(message)?;
                let Some(number) = numbers.get(&position) else {
                    anyhow::bail!("received a message that was never published ({position})");
                };
                self.compare("delivered", *number, position, message)?;
            }
            for position in self.acknowledge(&messages, epoch, &mut confirmed).await? {
                progress = Instant::now();
                left.remove(&numbers[&position]);
            }
        }
        let lost: Vec<_> = left.iter().map(|number| (*number, Some(positions[*number]))).collect();
        self.ensure_none("lost: not delivered, or its acknowledgement was never accepted", &lost)?;
        Ok(confirmed)
    }

    /// Fails if a message is delivered after its acknowledgement, unless the leader has changed: a
    /// leader that fails loses its newest acknowledgements. Returns the number of such repeats.
    pub(super) async fn expect_no_redelivery(
        &self,
        mut confirmed: Confirmed,
    ) -> anyhow::Result<usize> {
        let mut repeated = 0;
        let began = Instant::now();
        let silence = self.silence.max(2 * ACK_WAIT);
        while began.elapsed() < silence {
            let wait = silence.saturating_sub(began.elapsed()).min(WAIT);
            let messages = self.pull(wait, PULL_MESSAGES_MAX).await?;
            if messages.is_empty() {
                continue;
            }
            let epoch = self.epoch().await?;
            let is_unexplained = |message: &&Value| {
                Position::from_json(message).is_ok_and(|at| confirmed.get(&at) == Some(&epoch))
            };
            let Some(message) = messages.iter().find(is_unexplained) else {
                repeated += self.acknowledge(&messages, epoch, &mut confirmed).await?.len();
                continue;
            };
            let id = models::Message::read(message).id.unwrap_or_default();
            let position = Position::from_json(message)?;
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
        Ok(repeated)
    }

    /// Returns a number that grows whenever a partition of the topic gets a new leader.
    async fn epoch(&self) -> anyhow::Result<u64> {
        let path = format!("/topics/{}", self.name);
        let topic = self.node.request(Method::GET, &path, None, Duration::ZERO).await?;
        let partitions = models::Topic::read(&topic).partitions.unwrap_or_default();
        Ok(partitions.iter().filter_map(|partition| partition.epoch).sum())
    }

    async fn pull(&self, wait: Duration, max: usize) -> anyhow::Result<Vec<Value>> {
        let name = &self.name;
        let millis = wait.as_millis();
        let path = format!("/subscriptions/{name}/messages?max={max}&wait={millis}ms");
        let mut pulled = self.node.request(Method::GET, &path, None, wait).await?;
        models::take_messages(&mut pulled)
    }

    /// Acknowledges the messages, and returns those that need not come again.
    async fn acknowledge(
        &self,
        messages: &[Value],
        epoch: u64,
        confirmed: &mut Confirmed,
    ) -> anyhow::Result<Vec<Position>> {
        if messages.is_empty() {
            return Ok(Vec::new());
        }
        let tokens: Option<Vec<&str>> =
            messages.iter().map(|message| models::Message::read(message).ack_token).collect();
        let tokens = tokens.context("received a message without an ack_token")?;
        let body = json!({ "tokens": tokens });
        let path = format!("/subscriptions/{}/ack", self.name);
        let mut once = self.node.clone();
        once.retry_timeout = Duration::ZERO;
        let first = once.request(Method::POST, &path, Some(&body), Duration::ZERO).await;
        // A failed attempt may have taken effect, and then the next finds its tokens expired.
        let is_retry = first.is_err();
        let response = match first {
            Ok(response) => response,
            Err(_) => self.node.request(Method::POST, &path, Some(&body), Duration::ZERO).await?,
        };
        let expired = models::Settled::read(&response).expired;
        let mut settled = Vec::new();
        for (message, token) in messages.iter().zip(tokens) {
            let position = Position::from_json(message)?;
            let is_accepted = !expired.iter().any(|expired| expired == token);
            if is_accepted {
                confirmed.insert(position, epoch);
            }
            if is_accepted || is_retry {
                settled.push(position);
            }
        }
        Ok(settled)
    }
}
