//! The `System` implementation for Sprawl nodes, over HTTP.

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, bail};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinHandle;

use super::connection::{Connection, get, patch, post, put};
use super::load::{Load, TOPICS};
use super::requests::RequestCycle;
use super::system::{
    PULL_MESSAGES, Queues, RECEIVE_WAIT, Reader, Received, Subscriber, System, Writer,
};

/// The addresses of one or more nodes.
#[derive(Clone)]
pub(crate) struct Nodes {
    addresses: Arc<[String]>,
}

/// A connection that publishes.
pub(crate) struct NodeWriter {
    connection: Connection,
    requests: RequestCycle,
}

/// A connection that pulls from one subscription.
pub(crate) struct NodeReader {
    connection: Connection,
    pull: Vec<u8>,
    /// The path of the subscription.
    path: String,
    /// The comma-separated ack tokens of the last pull.
    tokens: String,
}

/// A connection that pulls from one subscription, while a second one acknowledges.
pub(crate) struct NodeSubscriber {
    reader: NodeReader,
    /// The quoted ack tokens, bounded by the subscription's limit of unacknowledged messages.
    tokens: UnboundedSender<String>,
    acknowledger: JoinHandle<anyhow::Result<()>>,
}

#[derive(Deserialize)]
struct Pulled<'a> {
    #[serde(borrow)]
    messages: Vec<Message<'a>>,
}

#[derive(Deserialize)]
struct Message<'a> {
    id: &'a str,
    ack_token: &'a str,
}

/// The durability levels that are measured on a cluster of this size.
pub(crate) fn durability_levels(nodes: usize) -> &'static [&'static str] {
    if nodes == 1 { &["fsync"] } else { &["fsync", "replicated"] }
}

impl Nodes {
    /// Creates a client for the nodes at `addresses`.
    pub(crate) fn at(addresses: &[String]) -> Self {
        Self { addresses: addresses.into() }
    }

    /// Creates the default number of topics with the given configuration.
    pub(crate) async fn create_topics(&self, config: &Value) -> anyhow::Result<()> {
        self.send_to_topics(put, config).await
    }

    /// Changes the given settings of the default number of topics.
    pub(crate) async fn update_topics(&self, config: &Value) -> anyhow::Result<()> {
        self.send_to_topics(patch, config).await
    }

    async fn send_to_topics(
        &self,
        method: fn(&str, &[u8]) -> Vec<u8>,
        config: &Value,
    ) -> anyhow::Result<()> {
        let mut connection = self.connect(0).await?;
        let config = config.to_string();
        for topic in 0..TOPICS {
            let request = method(&format!("/topics/topic-{topic}"), config.as_bytes());
            connection.exchange(&request).await?;
        }
        Ok(())
    }

    async fn connect(&self, number: usize) -> anyhow::Result<Connection> {
        let address = &self.addresses[number % self.addresses.len()];
        Connection::open(address).await
    }
}

impl System for Nodes {
    type Writer = NodeWriter;
    type Subscriber = NodeSubscriber;

    async fn writer(&self, load: Load, number: usize) -> anyhow::Result<NodeWriter> {
        let connection = self.connect(number).await?;
        Ok(NodeWriter { connection, requests: RequestCycle::of(load, number) })
    }

    async fn subscriber(&self, topic: usize) -> anyhow::Result<NodeSubscriber> {
        let reader = self.reader(topic).await?;
        let connection = self.connect(topic + 1).await?;
        let (tokens, queue) = unbounded_channel();
        let acknowledger = tokio::spawn(acknowledge_queued(connection, reader.path.clone(), queue));
        Ok(NodeSubscriber { reader, tokens, acknowledger })
    }
}

impl Queues for Nodes {
    type Reader = NodeReader;

    async fn reader(&self, topic: usize) -> anyhow::Result<NodeReader> {
        let mut connection = self.connect(topic + 1).await?;
        let id = format!("reader-{topic}");
        let name = format!("topic-{topic}");
        let body = json!({"id": id, "topics": [name], "from": "earliest"}).to_string();
        connection.exchange(&post("/subscribe", body.as_bytes())).await?;
        let path = format!("/subscriptions/{id}");
        let wait = RECEIVE_WAIT.as_secs();
        let pull = get(&format!("{path}/messages?max={PULL_MESSAGES}&wait={wait}s"));
        Ok(NodeReader { connection, pull, path, tokens: String::new() })
    }
}

impl Writer for NodeWriter {
    fn prepare(&mut self) {
        self.requests.advance();
    }

    async fn exchange(&mut self) -> anyhow::Result<()> {
        self.connection.exchange(self.requests.current()).await.map(drop)
    }
}

impl Subscriber for NodeSubscriber {
    async fn receive(&mut self) -> anyhow::Result<Received> {
        let response = self.reader.connection.exchange(&self.reader.pull).await?;
        let at = Instant::now();
        let Pulled { messages } = serde_json::from_slice(response)?;
        for message in &messages {
            if self.tokens.send(format!("\"{}\"", message.ack_token)).is_err() {
                (&mut self.acknowledger).await??;
                bail!("the task that acknowledges has ended");
            }
        }
        let ids = messages.iter().map(|message| message.id.to_owned()).collect();
        Ok(Received { at, ids })
    }
}

impl Reader for NodeReader {
    async fn receive_count(&mut self) -> anyhow::Result<usize> {
        let response = std::str::from_utf8(self.connection.exchange(&self.pull).await?)?;
        self.tokens.clear();
        let mut count = 0;
        // Random payloads have no underscore, so this search for `ack_token` skips them quickly.
        for (at, _) in response.match_indices('_') {
            let Some(rest) = response[at..].strip_prefix("_token\":\"") else { continue };
            let (token, _) = rest.split_once('"').context("malformed ack token")?;
            self.tokens.extend([if count == 0 { "\"" } else { ",\"" }, token, "\""]);
            count += 1;
        }
        Ok(count)
    }

    async fn backlog(&mut self) -> anyhow::Result<u64> {
        let request = get(&self.path);
        let info: Value = serde_json::from_slice(self.connection.exchange(&request).await?)?;
        info["pending"].as_u64().context("the subscription has no pending count")
    }

    async fn acknowledge(&mut self) -> anyhow::Result<()> {
        self.connection.exchange(&ack_request(&self.path, &self.tokens)).await.map(drop)
    }
}

/// Acknowledges tokens until their sender is dropped. Those that queue up share a request.
async fn acknowledge_queued(
    mut connection: Connection,
    path: String,
    mut queue: UnboundedReceiver<String>,
) -> anyhow::Result<()> {
    let mut tokens = Vec::new();
    while queue.recv_many(&mut tokens, PULL_MESSAGES).await > 0 {
        connection.exchange(&ack_request(&path, &tokens.join(","))).await?;
        tokens.clear();
    }
    Ok(())
}

/// Builds an ack request for the subscription at `path`. `tokens` are quoted and comma-separated.
fn ack_request(path: &str, tokens: &str) -> Vec<u8> {
    post(&format!("{path}/ack"), format!("{{\"tokens\":[{tokens}]}}").as_bytes())
}
