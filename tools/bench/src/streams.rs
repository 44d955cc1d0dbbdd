//! The `System` implementation for NATS JetStream. Each topic is a stream, a message's ID is the
//! start of its payload, and a durable consumer acknowledges every message.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};

use super::connection::{RETRY_MAX, back_off};
use super::jetstream::{DurableConsumer, JetStream};
use super::load::{Encoding, Load, TOPICS};
use super::nats::{START_INTERVAL, START_TIMEOUT};
use super::requests::{RequestCycle, id_in_payload};
use super::system::{Queues, Reader, Received, Subscriber, System, Writer};

/// Wait for the replicas of a stream to elect a leader.
const ELECTION_WAIT: Duration = Duration::from_secs(3);
/// Timeout after which the creation of a stream is retried.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// One or more JetStream servers with one fully replicated stream per topic.
#[derive(Clone)]
pub(crate) struct Streams {
    addresses: Arc<[String]>,
}

/// A connection that publishes to one stream.
pub(crate) struct StreamWriter {
    client: JetStream,
    requests: RequestCycle,
    batch: usize,
}

impl Streams {
    /// Creates the streams and waits for their leader elections.
    pub(crate) async fn create(addresses: Vec<String>) -> anyhow::Result<Self> {
        let streams = Self { addresses: addresses.into() };
        for topic in 0..TOPICS {
            streams.create_stream(topic).await?;
        }
        if streams.addresses.len() > 1 {
            tokio::time::sleep(ELECTION_WAIT).await;
        }
        Ok(streams)
    }

    async fn create_stream(&self, topic: usize) -> anyhow::Result<()> {
        let started = Instant::now();
        let name = stream(topic);
        loop {
            let mut client = JetStream::open(self.address(topic), &name).await?;
            // A new cluster briefly reports that it has no leader, or does not respond.
            let request = client.create(&name, self.addresses.len());
            let response = tokio::time::timeout(RESPONSE_TIMEOUT, request).await;
            let created = response.context("timed out").and_then(|created| created);
            if created.is_ok() || started.elapsed() >= START_TIMEOUT {
                return created.with_context(|| format!("failed to create stream {name}"));
            }
            tokio::time::sleep(START_INTERVAL).await;
        }
    }

    fn address(&self, number: usize) -> &str {
        &self.addresses[number % self.addresses.len()]
    }
}

fn stream(topic: usize) -> String {
    format!("topic-{topic}")
}

impl System for Streams {
    type Writer = StreamWriter;
    type Subscriber = DurableConsumer;

    async fn writer(&self, load: Load, number: usize) -> anyhow::Result<StreamWriter> {
        // The requests name this inbox as their reply subject.
        let inbox = format!("writer-{number}");
        let client = JetStream::open(self.address(number), &inbox).await?;
        let requests = RequestCycle::of(Load { form: Encoding::Nats, ..load }, number);
        Ok(StreamWriter { client, requests, batch: load.batch })
    }

    async fn subscriber(&self, topic: usize) -> anyhow::Result<DurableConsumer> {
        self.reader(topic).await
    }
}

impl Queues for Streams {
    type Reader = DurableConsumer;

    async fn reader(&self, topic: usize) -> anyhow::Result<DurableConsumer> {
        let name = format!("reader-{topic}");
        let client = JetStream::open(self.address(topic + 1), &name).await?;
        client.subscribe(&stream(topic), &name).await
    }
}

impl Writer for StreamWriter {
    fn prepare(&mut self) {
        self.requests.advance();
    }

    async fn exchange(&mut self) -> anyhow::Result<()> {
        let started = Instant::now();
        loop {
            let request = self.client.publish(self.requests.current(), self.batch);
            let response = tokio::time::timeout(RETRY_MAX, request).await;
            let response = response.context("timed out waiting for JetStream to acknowledge")?;
            let Some(rejection) = response? else { return Ok(()) };
            ensure!(started.elapsed() < RETRY_MAX, "JetStream rejected a publish: {rejection}");
            back_off().await;
        }
    }
}

impl Subscriber for DurableConsumer {
    async fn receive(&mut self) -> anyhow::Result<Received> {
        let mut ids = Vec::new();
        self.next_batch(|payload| ids.push(id_in_payload(payload))).await?;
        let at = Instant::now();
        self.acknowledge_all().await?;
        Ok(Received { at, ids })
    }
}

impl Reader for DurableConsumer {
    async fn receive_count(&mut self) -> anyhow::Result<usize> {
        self.next_batch(|_| {}).await
    }

    async fn acknowledge(&mut self) -> anyhow::Result<()> {
        self.acknowledge_all().await
    }

    async fn backlog(&mut self) -> anyhow::Result<u64> {
        self.unacknowledged().await
    }
}
