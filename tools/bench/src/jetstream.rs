//! A minimal NATS client for JetStream publishes and pull consumers. It sends `PUB subject reply
//! length` and receives `MSG subject sid reply length`.
//!
//! `async-nats` is not used, because it enables Tokio's `test-util` feature, which a build of the
//! workspace would then compile into the broker.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::system::RECEIVE_WAIT;

/// Size of the read buffer.
const BUFFER_BYTES: usize = 256 << 10;
/// Messages requested per pull.
const PULL_MESSAGES: usize = 1_000;
/// Number of pulls in flight, so that the server never waits for the next one.
const PULLS: u64 = 2;
/// Time after which the server expires an idle pull or consumer.
const IDLE_MAX: Duration = Duration::from_secs(5);

/// A connection to a server.
pub(crate) struct JetStream {
    stream: BufReader<TcpStream>,
    inbox: String,
    line: Vec<u8>,
    payload: Vec<u8>,
}

/// A durable consumer with explicit acknowledgements, on its own connection.
pub(crate) struct DurableConsumer {
    client: JetStream,
    stream: String,
    name: String,
    /// Messages that the pulls in flight may still deliver.
    outstanding: usize,
    /// The ack subjects of the messages received last.
    replies: Vec<String>,
}

/// A delivery to the inbox. Its bytes are in `payload`.
enum InboxEvent {
    /// A message, with its reply subject.
    Message(Option<String>),
    /// A headers-only status message, which ends a pull.
    Status,
}

/// An ephemeral consumer.
struct Consumer {
    name: String,
    /// Messages that the current pull has yet to deliver.
    outstanding: usize,
}

impl JetStream {
    /// Connects. `name` must be unique among connections.
    pub(crate) async fn open(address: &str, name: &str) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let stream = BufReader::with_capacity(BUFFER_BYTES, stream);
        let inbox = format!("_INBOX.{name}");
        let mut client = Self { stream, inbox, line: Vec::new(), payload: Vec::new() };
        let hello = json!({ "verbose": false, "pedantic": false, "headers": true, "lang": "hand" });
        client.send(&format!("CONNECT {hello}\r\nSUB {}.* 1\r\n", client.inbox)).await?;
        Ok(client)
    }

    /// Sends raw protocol text.
    pub(crate) async fn send(&mut self, text: &str) -> anyhow::Result<()> {
        Ok(self.stream.get_mut().write_all(text.as_bytes()).await?)
    }

    /// Waits for the next inbox message and returns its reply subject. The payload is left in
    /// `self.payload`. Status messages are skipped.
    async fn receive(&mut self) -> anyhow::Result<Option<String>> {
        loop {
            if let Some(InboxEvent::Message(reply)) = self.read_event().await? {
                return Ok(reply);
            }
        }
    }

    /// Reads one protocol line and its payload.
    async fn read_event(&mut self) -> anyhow::Result<Option<InboxEvent>> {
        self.line.clear();
        if self.stream.read_until(b'\n', &mut self.line).await? == 0 {
            bail!("the server closed the connection");
        }
        let line = std::str::from_utf8(&self.line)?.trim_end();
        let words: Vec<&str> = line.split(' ').collect();
        match words[0] {
            "INFO" | "+OK" | "PONG" => {}
            "PING" => self.send("PONG\r\n").await?,
            "MSG" | "HMSG" => {
                let len: usize = words.last().context("message line has no length")?.parse()?;
                let reply = (words.len() == 5).then(|| words[3].to_owned());
                let has_headers = words[0] == "HMSG";
                self.payload.resize(len + 2, 0);
                self.stream.read_exact(&mut self.payload).await?;
                let message = InboxEvent::Message(reply);
                return Ok(Some(if has_headers { InboxEvent::Status } else { message }));
            }
            _ => bail!("unexpected line from the server: {line}"),
        }
        Ok(None)
    }

    /// Calls the JetStream API. Only its responses lack a reply subject, so other messages are
    /// skipped.
    async fn call_api(&mut self, subject: &str, body: &Value) -> anyhow::Result<Value> {
        self.send_api_request(subject, body).await?;
        while self.receive().await?.is_some() {}
        let response: Value = serde_json::from_slice(&self.payload)?;
        match response.get("error") {
            Some(error) => bail!("{subject}: {error}"),
            None => Ok(response),
        }
    }

    async fn send_api_request(&mut self, subject: &str, body: &Value) -> anyhow::Result<()> {
        let body = body.to_string();
        let (inbox, len) = (&self.inbox, body.len());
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

    /// Encodes a `PUB` whose payload is `start`, padded to `bytes`.
    pub(crate) fn message(&self, stream: &str, start: &str, bytes: usize) -> String {
        format!("PUB {stream} {}.0 {bytes}\r\n{start:x<bytes$}\r\n", self.inbox)
    }

    /// Waits for the next publish acknowledgement.
    pub(crate) async fn wait_for_ack(&mut self) -> anyhow::Result<()> {
        self.receive().await?;
        let response = &self.payload;
        if !response.windows(6).any(|part| part == b"\"seq\":") {
            bail!("publish was not acknowledged: {}", String::from_utf8_lossy(response));
        }
        Ok(())
    }

    /// Publishes with `window` messages in flight until the deadline. Returns the number
    /// acknowledged.
    pub(crate) async fn publish(
        &mut self,
        stream: &str,
        window: usize,
        bytes: usize,
        until: Instant,
    ) -> anyhow::Result<u64> {
        let message = self.message(stream, "", bytes);
        let full_window = message.repeat(window);
        let (mut in_flight, mut stored) = (0, 0);
        loop {
            if Instant::now() < until {
                let text = &full_window.as_bytes()[..message.len() * (window - in_flight)];
                self.stream.get_mut().write_all(text).await?;
                in_flight = window;
            }
            // Drain the buffered acknowledgements, so that the next messages go out in one write.
            while in_flight > 0 {
                self.wait_for_ack().await?;
                (in_flight, stored) = (in_flight - 1, stored + 1);
                if self.stream.buffer().is_empty() {
                    break;
                }
            }
            if in_flight == 0 && Instant::now() >= until {
                return Ok(stored);
            }
        }
    }

    /// Reads a stream from its start in a loop until the deadline. Returns the number of messages.
    pub(crate) async fn read(&mut self, stream: &str, until: Instant) -> anyhow::Result<u64> {
        let mut count = 0;
        let mut consumer = self.consume(stream).await?;
        while Instant::now() < until {
            let reply = self.receive().await?.context("stream message has no reply subject")?;
            // Skip late messages of finished consumers.
            let mut words = reply.split('.').skip(3);
            if words.next() != Some(consumer.name.as_str()) {
                continue;
            }
            count += 1;
            consumer.outstanding -= 1;
            if words.last() == Some("0") {
                consumer = self.consume(stream).await?;
            } else if consumer.outstanding == 0 {
                consumer.outstanding = PULL_MESSAGES;
                self.pull(stream, &consumer.name).await?;
            }
        }
        Ok(count)
    }

    /// Creates a consumer that starts at the first message and needs no acknowledgements.
    async fn consume(&mut self, stream: &str) -> anyhow::Result<Consumer> {
        let idle_max = IDLE_MAX.as_nanos() as u64;
        let config = json!({ "stream_name": stream, "config": {
            "ack_policy": "none", "deliver_policy": "all", "replay_policy": "instant",
            "inactive_threshold": idle_max, "mem_storage": true,
        } });
        let response = self.call_api(&format!("CONSUMER.CREATE.{stream}"), &config).await?;
        let name = response["name"].as_str().context("response has no consumer name")?.to_owned();
        for _ in 0..PULLS {
            self.pull(stream, &name).await?;
        }
        Ok(Consumer { name, outstanding: PULL_MESSAGES })
    }

    async fn pull(&mut self, stream: &str, consumer: &str) -> anyhow::Result<()> {
        let request = json!({ "batch": PULL_MESSAGES, "expires": IDLE_MAX.as_nanos() as u64 });
        self.send_api_request(&format!("CONSUMER.MSG.NEXT.{stream}.{consumer}"), &request).await
    }
}

impl JetStream {
    /// Turns this connection into a durable consumer of a stream's new messages.
    pub(crate) async fn subscribe(
        mut self,
        stream: &str,
        name: &str,
    ) -> anyhow::Result<DurableConsumer> {
        let config = json!({ "stream_name": stream, "config": {
            "durable_name": name, "ack_policy": "explicit", "deliver_policy": "new",
            "replay_policy": "instant",
        } });
        self.call_api(&format!("CONSUMER.DURABLE.CREATE.{stream}.{name}"), &config).await?;
        let (stream, name) = (stream.to_owned(), name.to_owned());
        Ok(DurableConsumer { client: self, stream, name, outstanding: 0, replies: Vec::new() })
    }
}

impl DurableConsumer {
    /// Waits up to `RECEIVE_WAIT` for a message, then drains the buffer. Returns the first word of
    /// each payload, which is its ID.
    pub(crate) async fn next_batch(&mut self) -> anyhow::Result<Vec<String>> {
        let mut ids = Vec::new();
        while ids.is_empty() || !self.client.stream.buffer().is_empty() {
            while self.outstanding <= PULL_MESSAGES {
                self.client.pull(&self.stream, &self.name).await?;
                self.outstanding += PULL_MESSAGES;
            }
            // Only `fill_buf` is cancellation-safe, so the timeout covers nothing else.
            let filled = self.client.stream.fill_buf();
            if tokio::time::timeout(RECEIVE_WAIT, filled).await.is_err() {
                break;
            }
            match self.client.read_event().await? {
                None => {}
                Some(InboxEvent::Message(reply)) => {
                    self.replies.push(reply.context("message has no ack subject")?);
                    let text = std::str::from_utf8(&self.client.payload)?;
                    ids.extend(text.split(' ').next().map(str::to_owned));
                    self.outstanding = self.outstanding.saturating_sub(1);
                }
                Some(InboxEvent::Status) => {
                    self.outstanding =
                        self.outstanding.saturating_sub(pending(&self.client.payload));
                }
            }
        }
        Ok(ids)
    }

    /// Acknowledges every received message.
    pub(crate) async fn acknowledge_all(&mut self) -> anyhow::Result<()> {
        let acks = self.replies.drain(..).map(|reply| format!("PUB {reply} 4\r\n+ACK\r\n"));
        let acks: String = acks.collect();
        self.client.send(&acks).await
    }
}

/// The number of messages that an expired pull did not deliver.
fn pending(headers: &[u8]) -> usize {
    let headers = String::from_utf8_lossy(headers);
    let line = headers.lines().find_map(|line| line.strip_prefix("Nats-Pending-Messages: "));
    line.and_then(|count| count.trim().parse().ok()).unwrap_or(PULL_MESSAGES)
}
