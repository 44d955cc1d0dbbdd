//! The `System` implementation for Sprawl nodes, over HTTP.

use std::sync::Arc;
use std::time::Instant;

use anyhow::Context as _;
use serde::Deserialize;
use serde_json::{Value, json};

use super::connection::{Connection, get, post, put};
use super::load::{Load, TOPICS};
use super::requests::RequestCycle;
use super::system::{PULL_MESSAGES, RECEIVE_WAIT, Reader, Received, StartPosition, System, Writer};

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

impl Nodes {
    /// Creates a client for the nodes at `addresses`.
    pub(crate) fn at(addresses: &[String]) -> Self {
        Self { addresses: addresses.into() }
    }

    /// Creates the default number of topics with the given configuration.
    pub(crate) async fn create_topics(&self, config: &Value) -> anyhow::Result<()> {
        let mut connection = self.connect(0).await?;
        let config = config.to_string();
        for topic in 0..TOPICS {
            connection.exchange(&put(&format!("/topics/topic-{topic}"), config.as_bytes())).await?;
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
    type Reader = NodeReader;

    async fn writer(&self, load: Load, number: usize) -> anyhow::Result<NodeWriter> {
        let connection = self.connect(number).await?;
        Ok(NodeWriter { connection, requests: RequestCycle::of(load, number) })
    }

    async fn reader(&self, topic: usize, from: StartPosition) -> anyhow::Result<NodeReader> {
        let mut connection = self.connect(topic + 1).await?;
        let from = match from {
            StartPosition::Earliest => "earliest",
            StartPosition::Latest => "latest",
        };
        let id = format!("reader-{topic}");
        let name = format!("topic-{topic}");
        let body = json!({"id": id, "topics": [name], "from": from}).to_string();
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

impl Reader for NodeReader {
    async fn receive(&mut self) -> anyhow::Result<Received> {
        let response = self.connection.exchange(&self.pull).await?;
        let at = Instant::now();
        let Pulled { messages } = serde_json::from_slice(response)?;
        let tokens = messages.iter().map(|message| format!("\"{}\"", message.ack_token));
        self.tokens = tokens.collect::<Vec<_>>().join(",");
        let ids = messages.iter().map(|message| message.id.to_owned()).collect();
        Ok(Received { at, ids })
    }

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
        let acks = format!("{{\"tokens\":[{}]}}", self.tokens);
        let request = post(&format!("{}/ack", self.path), acks.as_bytes());
        self.connection.exchange(&request).await.map(drop)
    }
}
