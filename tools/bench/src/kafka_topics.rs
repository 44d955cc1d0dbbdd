//! The `System` implementation for the Kafka protocol, whether Kafka or Sprawl serves it. Each
//! topic has one partition, and a message's ID is the start of its payload.

use std::time::Instant;

use anyhow::ensure;

use super::connection::{RETRY_MAX, back_off};
use super::kafka_client::{KafkaConnection, decode_records, succeeded};
use super::load::{Encoding, Load, TOPICS};
use super::requests::{RequestCycle, id_in_payload};
use super::system::{RECEIVE_WAIT, Received, Subscriber, System, Writer};

/// A cluster that has the default number of topics.
#[derive(Clone)]
pub(crate) struct KafkaTopics {
    bootstrap: String,
}

/// A connection that produces with `acks=all`.
pub(crate) struct KafkaWriter {
    leader: Leader,
    requests: RequestCycle,
}

/// A connection that long-polls. It commits no offsets.
pub(crate) struct KafkaSubscriber {
    leader: Leader,
    offset: i64,
}

/// A connection to the leader of a topic.
struct Leader {
    bootstrap: String,
    topic: String,
    connection: KafkaConnection,
}

impl KafkaTopics {
    /// Creates a client for the cluster of the broker at `bootstrap`.
    pub(crate) fn at(bootstrap: &str) -> Self {
        Self { bootstrap: bootstrap.to_owned() }
    }

    pub(crate) fn name(topic: usize) -> String {
        format!("topic-{topic}")
    }
}

impl System for KafkaTopics {
    type Writer = KafkaWriter;
    type Subscriber = KafkaSubscriber;

    async fn writer(&self, load: Load, number: usize) -> anyhow::Result<KafkaWriter> {
        let leader = Leader::connect(&self.bootstrap, &Self::name(number % TOPICS)).await?;
        let requests = RequestCycle::of(Load { form: Encoding::Kafka, ..load }, number);
        Ok(KafkaWriter { leader, requests })
    }

    async fn subscriber(&self, topic: usize) -> anyhow::Result<KafkaSubscriber> {
        let leader = Leader::connect(&self.bootstrap, &Self::name(topic)).await?;
        Ok(KafkaSubscriber { leader, offset: 0 })
    }
}

impl Writer for KafkaWriter {
    fn prepare(&mut self) {
        self.requests.advance();
    }

    async fn exchange(&mut self) -> anyhow::Result<()> {
        let started = Instant::now();
        loop {
            self.leader.connection.write(self.requests.current()).await?;
            if succeeded(self.leader.connection.produced().await?, started).await? {
                return Ok(());
            }
            self.leader.reconnect().await?;
        }
    }
}

impl Subscriber for KafkaSubscriber {
    async fn receive(&mut self) -> anyhow::Result<Received> {
        let started = Instant::now();
        let fetched = loop {
            let Leader { topic, connection, .. } = &mut self.leader;
            let fetched = connection.fetch_once(topic, self.offset, RECEIVE_WAIT).await?;
            if succeeded(fetched.error_code, started).await? {
                break fetched;
            }
            self.leader.reconnect().await?;
        };
        let at = Instant::now();
        let mut ids = Vec::new();
        for record in decode_records(fetched.records.unwrap_or_default())? {
            ids.push(id_in_payload(record.value.as_deref().unwrap_or_default()));
            self.offset = record.offset + 1;
        }
        Ok(Received { at, ids })
    }
}

impl Leader {
    async fn connect(bootstrap: &str, topic: &str) -> anyhow::Result<Self> {
        let mut metadata = KafkaConnection::open(bootstrap).await?;
        let started = Instant::now();
        let address = loop {
            if let Some(address) = metadata.leader(topic).await? {
                break address;
            }
            ensure!(started.elapsed() < RETRY_MAX, "{topic} has no leader");
            back_off().await;
        };
        let connection = KafkaConnection::open(&address).await?;
        Ok(Self { bootstrap: bootstrap.to_owned(), topic: topic.to_owned(), connection })
    }

    /// Looks the leader up again, because a broker may move it to balance the load.
    async fn reconnect(&mut self) -> anyhow::Result<()> {
        *self = Self::connect(&self.bootstrap, &self.topic).await?;
        Ok(())
    }
}
