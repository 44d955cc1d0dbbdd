//! A minimal NATS client for JetStream publishes and pull consumers. It sends `PUB subject reply
//! length` and receives `MSG subject sid reply length`.
//!
//! `async-nats` is not used, because it enables Tokio's `test-util` feature, which a build of the
//! workspace would then compile into the broker.

use std::time::Duration;

use anyhow::{Context as _, bail};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::system::{PULL_MESSAGES, RECEIVE_WAIT};

/// Size of the read buffer.
const BUFFER_BYTES: usize = 256 << 10;
/// Time after which the server expires an idle pull.
const IDLE_MAX: Duration = Duration::from_secs(5);

/// A connection to a server.
pub(crate) struct JetStream {
    stream: BufReader<TcpStream>,
    inbox: String,
    line: Vec<u8>,
    /// The reply subject of the last message, or empty if it has none.
    reply: String,
    payload: Vec<u8>,
}

/// A durable consumer with explicit acknowledgements, on its own connection.
pub(crate) struct DurableConsumer {
    client: JetStream,
    stream: String,
    name: String,
    /// Messages that the pulls in flight may still deliver.
    outstanding: usize,
    /// The encoded acknowledgements of the messages received last.
    acks: String,
}

/// A delivery to the inbox. Its bytes are in `payload`.
enum InboxEvent {
    Message,
    /// A headers-only status message, which ends a pull.
    Status,
}

impl JetStream {
    /// Connects. `name` must be unique among connections.
    pub(crate) async fn open(address: &str, name: &str) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let stream = BufReader::with_capacity(BUFFER_BYTES, stream);
        let inbox = format!("_INBOX.{name}");
        let mut client =
            Self { stream, inbox, line: Vec::new(), reply: String::new(), payload: Vec::new() };
        let hello = json!({ "verbose": false, "pedantic": false, "headers": true, "lang": "hand" });
        client.send(&format!("CONNECT {hello}\r\nSUB {}.* 1\r\n", client.inbox)).await?;
        Ok(client)
    }

    /// Sends raw protocol text.
    async fn send(&mut self, text: &str) -> anyhow::Result<()> {
        Ok(self.stream.get_mut().write_all(text.as_bytes()).await?)
    }

    /// Waits for the next inbox message, and skips status messages.
    async fn receive(&mut self) -> anyhow::Result<()> {
        while !matches!(self.read_event().await?, Some(InboxEvent::Message)) {}
        Ok(())
    }

    /// Reads one protocol line and its payload.
    async fn read_event(&mut self) -> anyhow::Result<Option<InboxEvent>> {
        self.line.clear();
        if self.stream.read_until(b'\n', &mut self.line).await? == 0 {
            bail!("the server closed the connection");
        }
        let line = std::str::from_utf8(&self.line)?.trim_end();
        let (verb, arguments) = line.split_once(' ').unwrap_or((line, ""));
        match verb {
            "INFO" | "+OK" | "PONG" => {}
            "PING" => self.send("PONG\r\n").await?,
            "MSG" | "HMSG" => {
                let event = if verb == "MSG" { InboxEvent::Message } else { InboxEvent::Status };
                let (subjects, len) = arguments.rsplit_once(' ').context("malformed MSG line")?;
                self.reply.clear();
                self.reply.push_str(subjects.split(' ').nth(2).unwrap_or_default());
                self.payload.resize(len.parse::<usize>()? + 2, 0);
                self.stream.read_exact(&mut self.payload).await?;
                return Ok(Some(event));
            }
            _ => bail!("unexpected line from the server: {line}"),
        }
        Ok(None)
    }

    /// Calls the JetStream API. Only its responses lack a reply subject, so other messages are
    /// skipped.
    async fn call_api(&mut self, subject: &str, body: &Value) -> anyhow::Result<Value> {
        self.send_api_request(subject, body).await?;
        self.receive().await?;
        while !self.reply.is_empty() {
            self.receive().await?;
        }
        let response: Value = serde_json::from_slice(&self.payload)?;
        match response.get("error") {
            Some(error) => bail!("{subject}: {error}"),
            None => Ok(response),
        }
    }

    async fn send_api_request(&mut self, subject: &str, body: &Value) -> anyhow::Result<()> {
        let body = body.to_string();
        let inbox = &self.inbox;
        let len = body.len();
        self.send(&format!("PUB $JS.API.{subject} {inbox}.0 {len}\r\n{body}\r\n")).await
    }

    /// Creates a file-backed stream whose subject is its name.
    pub(crate) async fn create(&mut self, stream: &str, replicas: usize) -> anyhow::Result<()> {
        let config = json!({
            "name": stream, "subjects": [stream], "retention": "limits", "storage": "file",
            "num_replicas": replicas,
        });
        self.call_api(&format!("STREAM.CREATE.{stream}"), &config).await.map(drop)
    }

    /// Sends `count` encoded messages and waits for all responses. Returns the last rejection, if
    /// there is one.
    pub(crate) async fn publish(
        &mut self,
        messages: &[u8],
        count: usize,
    ) -> anyhow::Result<Option<String>> {
        self.stream.get_mut().write_all(messages).await?;
        let mut rejection = None;
        for _ in 0..count {
            self.receive().await?;
            // A rejection starts with its `error` field.
            if !self.payload.starts_with(b"{\"stream\"") {
                rejection = Some(String::from_utf8_lossy(&self.payload).into_owned());
            }
        }
        Ok(rejection)
    }

    async fn pull(&mut self, stream: &str, consumer: &str) -> anyhow::Result<()> {
        let request = json!({ "batch": PULL_MESSAGES, "expires": IDLE_MAX.as_nanos() as u64 });
        self.send_api_request(&format!("CONSUMER.MSG.NEXT.{stream}.{consumer}"), &request).await
    }

    /// Turns this connection into a durable consumer of a stream.
    pub(crate) async fn subscribe(
        mut self,
        stream: &str,
        name: &str,
    ) -> anyhow::Result<DurableConsumer> {
        let config = json!({ "stream_name": stream, "config": {
            "durable_name": name, "ack_policy": "explicit", "deliver_policy": "all",
            "replay_policy": "instant",
        } });
        self.call_api(&format!("CONSUMER.DURABLE.CREATE.{stream}.{name}"), &config).await?;
        let stream = stream.to_owned();
        let name = name.to_owned();
        Ok(DurableConsumer { client: self, stream, name, outstanding: 0, acks: String::new() })
    }
}

impl DurableConsumer {
    /// Waits up to `RECEIVE_WAIT` for a message, then drains the buffer. Returns the number of
    /// messages.
    pub(crate) async fn next_batch(
        &mut self,
        mut on_payload: impl FnMut(&[u8]) + Send,
    ) -> anyhow::Result<usize> {
        let mut count = 0;
        while count == 0 || !self.client.stream.buffer().is_empty() {
            // Keep two pulls in flight, so that the server never waits for the next one.
            while self.outstanding <= PULL_MESSAGES {
                self.client.pull(&self.stream, &self.name).await?;
                self.outstanding += PULL_MESSAGES;
            }
            if self.client.stream.buffer().is_empty() {
                // Only `fill_buf` is cancellation-safe, so the timeout covers nothing else.
                let filled = self.client.stream.fill_buf();
                if tokio::time::timeout(RECEIVE_WAIT, filled).await.is_err() {
                    // A cluster drops pulls until all of its servers know a new consumer.
                    self.outstanding = 0;
                    break;
                }
            }
            match self.client.read_event().await? {
                None => {}
                Some(InboxEvent::Message) => {
                    // An empty payload is the shortest form of `+ACK`.
                    self.acks.extend(["PUB ", self.client.reply.as_str(), " 0\r\n\r\n"]);
                    on_payload(&self.client.payload);
                    count += 1;
                    self.outstanding = self.outstanding.saturating_sub(1);
                }
                Some(InboxEvent::Status) => {
                    self.outstanding =
                        self.outstanding.saturating_sub(pending(&self.client.payload));
                }
            }
        }
        Ok(count)
    }

    /// Acknowledges every received message. The server does not respond.
    pub(crate) async fn acknowledge_all(&mut self) -> anyhow::Result<()> {
        self.client.send(&self.acks).await?;
        self.acks.clear();
        Ok(())
    }

    /// Requests the number of messages that are undelivered or unacknowledged.
    pub(crate) async fn unacknowledged(&mut self) -> anyhow::Result<u64> {
        let subject = format!("CONSUMER.INFO.{}.{}", self.stream, self.name);
        let body = json!({});
        let info = self.client.call_api(&subject, &body).await?;
        let count = |name: &str| info[name].as_u64().context("consumer info lacks a count");
        Ok(count("num_pending")? + count("num_ack_pending")?)
    }
}

/// The number of messages that an expired pull did not deliver.
fn pending(headers: &[u8]) -> usize {
    let headers = String::from_utf8_lossy(headers);
    let line = headers.lines().find_map(|line| line.strip_prefix("Nats-Pending-Messages: "));
    line.and_then(|count| count.trim().parse().ok()).unwrap_or(PULL_MESSAGES)
}
