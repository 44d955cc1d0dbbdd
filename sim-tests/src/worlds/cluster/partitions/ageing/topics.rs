//! The topics of the ageing world, their traffic, and a model of their live data.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::log::{Message, PublishOptions, PublishRequest, Record};
use sprawl_core::broker::request::{LocalRequest, ProducerBatch, Request, Response, Settlement};
use sprawl_core::cluster::metadata::Change;
use sprawl_core::cluster::subscription::StartFrom;
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::ids::{KafkaProducer, Offset, PartitionId, Source, TopicName};
use sprawl_core::time::WallTime;

use super::{AgeingWorld, DAY, ROUNDS_PER_DAY, ROUNDS_PER_HOUR, name};
use crate::worlds::cluster::messaging::fetch;

/// A message in each round, with a retention time.
pub(super) const SLOW: &str = "slow";
/// The same, from a new Kafka producer each time.
const KAFKA: &str = "kafka";
/// About one burst a day, with a size limit.
const BURSTY: &str = "bursty";
/// A message each hour, kept forever.
const LEDGER: &str = "ledger";
/// A compacted topic that gains one key each hour, and loses its oldest.
const TABLE: &str = "table";
/// One message on the first day, kept forever.
const IDLE: &str = "idle";
/// Consumers, but never a message.
pub(super) const EMPTY: &str = "empty";
/// The subscription that consumes the slow topic and the temporary ones.
const READER: &str = "reader";

pub(super) const PAYLOAD: &[u8] = &[b'x'; 100];
/// The approximate size of a message in the log.
pub(super) const MESSAGE_BYTES: u64 = 160;
const BURSTY_BYTES: u64 = 64 << 10;
const BURST_MESSAGES_MAX: u64 = 100;
const TABLE_KEYS: u64 = 20;
/// The number of temporary topics that exist at a time.
const TEMPORARY_TOPICS: u64 = 3;
const PAGE_MESSAGES: usize = 1_000;

/// The clients' view of a topic.
pub(super) struct TopicModel {
    config: TopicConfig,
    /// The time at which each message was sent, by offset.
    sent: Vec<Duration>,
}

impl TopicModel {
    /// Returns the offsets that the topic's configuration lets it keep.
    pub(super) fn live(&self, now: Duration) -> Range<u64> {
        let end = self.sent.len() as u64;
        let mut first = 0;
        if let Some(age) = self.config.retention {
            first = self.sent.partition_point(|sent| *sent + age <= now) as u64;
        }
        if let Some(bytes) = self.config.retention_bytes {
            first = end.saturating_sub(bytes / MESSAGE_BYTES);
        }
        if self.config.compaction {
            // The live values alternate with tombstones, which stay for a day.
            first = end.saturating_sub(2 * TABLE_KEYS);
        }
        first..end
    }
}

impl AgeingWorld {
    pub(super) fn create_topics(&mut self) -> Option<()> {
        let forever = TopicConfig { retention: None, ..TopicConfig::default() };
        let retention = Some(DAY * self.plan.retention_days as u32);
        for topic in [SLOW, KAFKA, EMPTY] {
            self.create_topic(topic, TopicConfig { retention, ..forever.clone() })?;
        }
        let retention_bytes = Some(BURSTY_BYTES);
        self.create_topic(BURSTY, TopicConfig { retention_bytes, ..forever.clone() })?;
        self.create_topic(TABLE, TopicConfig { compaction: true, ..forever.clone() })?;
        self.create_topic(LEDGER, forever.clone())?;
        self.create_topic(IDLE, forever)?;
        self.commit(Change::Subscribe {
            id: name(READER),
            topics: vec![name(SLOW), name("temporary.*")],
            from: StartFrom::Earliest,
            delivery: Box::default(),
            at: self.wall(),
            group: None,
            creatable: None,
        })?;
        self.publish(IDLE, None, PAYLOAD)
    }

    pub(super) fn use_topics(&mut self, round: u64) -> Option<()> {
        self.publish(SLOW, None, PAYLOAD)?;
        self.produce(KafkaProducer { id: round + 1, epoch: 0 })?;
        if self.world.rng.range(1, ROUNDS_PER_DAY) == 1 {
            for _ in 0..self.world.rng.range(1, BURST_MESSAGES_MAX) {
                self.publish(BURSTY, None, PAYLOAD)?;
            }
        }
        if !round.is_multiple_of(ROUNDS_PER_HOUR) {
            return Some(());
        }
        let hour = round / ROUNDS_PER_HOUR;
        self.publish(LEDGER, None, PAYLOAD)?;
        self.publish(TABLE, Some(hour + TABLE_KEYS), PAYLOAD)?;
        self.publish(TABLE, Some(hour), &[])?;
        if hour.is_multiple_of(6) {
            self.replace_temporary_topic(hour / 6)?;
            self.consume()?;
        }
        Some(())
    }

    /// Checks that the node has not met its budgets by dropping live messages.
    pub(super) fn read_back(&mut self) -> Option<()> {
        for topic in [SLOW, KAFKA, LEDGER, TABLE, IDLE] {
            let topic_name: TopicName = name(topic);
            let first = self.topics[&topic_name].live(self.world.now).start;
            let records = self.read_from(topic, Offset(first))?;
            let found: BTreeSet<u64> = records.iter().map(|one| one.header().offset.0).collect();
            let mut live = self.topics[&topic_name].live(self.world.now);
            if let Some(offset) = live.find(|offset| !found.contains(offset)) {
                let detail = format!("topic {topic} has lost the live message at offset {offset}");
                self.world.findings.violated("NothingAckedIsLost", detail);
            }
        }
        Some(())
    }

    /// Checks that the table's tombstones outlast their values by a day. With an object store, a
    /// value is not removed until its tombstone is evicted, which takes another day.
    pub(super) fn check_tombstones(&mut self) -> Option<()> {
        let kept = if self.plan.has_object_store { DAY * 2 } else { DAY };
        let records = self.read_from(TABLE, Offset(0))?;
        let found: BTreeSet<u64> = records.iter().map(|one| one.header().offset.0).collect();
        let sent = &self.topics[&name::<TopicName>(TABLE)].sent;
        let first = sent.partition_point(|at| *at + kept <= self.world.now);
        let mut recent = first as u64..sent.len() as u64;
        // Tombstones have the odd offsets.
        if let Some(offset) = recent.find(|offset| offset % 2 == 1 && !found.contains(offset)) {
            let detail = format!("topic {TABLE} has lost the tombstone at offset {offset}");
            self.world.findings.violated("TombstoneIsRetained", detail);
        }
        Some(())
    }

    /// Reads up to the end of a topic, which must have no open transaction.
    pub(super) fn read_from(&mut self, topic: &str, mut from: Offset) -> Option<Vec<Record>> {
        let mut found = Vec::new();
        while from < self.end_of(topic) {
            let request = fetch(&name(topic), 0, from, PAGE_MESSAGES, Duration::ZERO);
            let response = self.request(request)?;
            let Response::Fetched { records, next, .. } = &response else {
                return self.unexpected(response);
            };
            if *next <= from {
                return self.unexpected(response);
            }
            found.extend_from_slice(records);
            from = *next;
        }
        Some(found)
    }

    /// Returns the offset that the next message of a topic gets.
    pub(super) fn end_of(&self, topic: &str) -> Offset {
        Offset(self.topics[&name::<TopicName>(topic)].sent.len() as u64)
    }

    pub(super) fn partition_of(&self, topic: &str) -> PartitionId {
        let view = self.world.metadata.view();
        view.partition_number(&name(topic), 0).expect("the topic exists").id
    }

    pub(super) fn create_topic(&mut self, topic: &str, config: TopicConfig) -> Option<()> {
        self.topics.insert(name(topic), TopicModel { config: config.clone(), sent: Vec::new() });
        self.commit(Change::create_topic(name(topic), config))
    }

    fn replace_temporary_topic(&mut self, number: u64) -> Option<()> {
        let oldest: TopicName = name(&format!("temporary.{number}"));
        if let Some(deletion) = self.world.metadata.view().deletion(&oldest, None) {
            self.topics.remove(&oldest);
            self.commit(deletion)?;
        }
        let newest = format!("temporary.{}", number + TEMPORARY_TOPICS);
        self.create_topic(&newest, TopicConfig::default())?;
        self.publish(&newest, None, PAYLOAD)
    }

    pub(super) fn publish(
        &mut self,
        topic: &str,
        key: Option<u64>,
        payload: &'static [u8],
    ) -> Option<()> {
        self.publish_with(topic, key, payload, PublishOptions::default())
    }

    pub(super) fn publish_with(
        &mut self,
        topic: &str,
        key: Option<u64>,
        payload: &'static [u8],
        options: PublishOptions,
    ) -> Option<()> {
        let id = name(&format!("m{}", self.world.next_number()));
        let key = key.map(|key| Bytes::from(key.to_string()));
        let message = Message { key, ..Message::published(id, payload) };
        let request = PublishRequest { source: Source(1), topic: name(topic), message, options };
        self.send_message(&name(topic), Request::Publish(request))
    }

    fn produce(&mut self, producer: KafkaProducer) -> Option<()> {
        let mut batch = batch_of(None, self.wall());
        batch.producer = Some((producer, 0));
        self.send_batch(KAFKA, batch)
    }

    /// Sends a batch of one message.
    pub(super) fn send_batch(&mut self, topic: &str, batch: ProducerBatch) -> Option<()> {
        let request = LocalRequest::Produce(self.partition_of(topic), Box::new(batch));
        self.send_message(&name(topic), Request::Local(Box::new(request)))
    }

    fn send_message(&mut self, topic: &TopicName, request: Request) -> Option<()> {
        self.topics.get_mut(topic).expect("the topic exists").sent.push(self.world.now);
        self.request(request).map(drop)
    }

    fn consume(&mut self) -> Option<()> {
        if self.pull_and_acknowledge(READER, Duration::from_secs(1))?.is_empty() {
            return self.unexpected("a pull returned no message");
        }
        Some(())
    }

    /// Returns the offsets that one pull has delivered.
    pub(super) fn pull_and_acknowledge(&mut self, id: &str, wait: Duration) -> Option<Vec<Offset>> {
        let pull = Request::pull(name(id), PAGE_MESSAGES, wait);
        let response = self.request(pull)?;
        let Response::Pulled(all) = &response else { return self.unexpected(response) };
        if !all.is_empty() {
            let tokens = all.iter().map(|one| one.token).collect();
            let settlement = Settlement::Ack;
            self.request(Request::Settle { subscription: name(id), tokens, settlement })?;
        }
        Some(all.iter().map(|one| one.record.header().offset).collect())
    }
}

/// Returns a Kafka batch of one message, without a producer.
pub(super) fn batch_of(key: Option<u64>, created: WallTime) -> ProducerBatch {
    let message = Message {
        key: key.map(|key| Bytes::from(key.to_string())),
        created: Some(created),
        payload: Some(Bytes::from_static(PAYLOAD)),
        ..Message::default()
    };
    ProducerBatch {
        source: Source(1),
        messages: vec![message],
        producer: None,
        is_transactional: false,
        needs_replicas: true,
        pack: None,
        resumes: false,
    }
}
