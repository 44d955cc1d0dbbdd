//! A client of `--shared-topics` that leaves keys outside their own partitions, and deletes them
//! over HTTP (rule V13). It uses each key once.

use std::time::Duration;

use kafka_protocol::records::Compression;
use serde_json::{Value, json};
use sprawl_core::broker::log::Record;
use sprawl_core::broker::request::{Request, Response, Settlement};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::subscription::{DeliveryPatch, StartFrom};
use sprawl_core::cluster::topic::{Resize, Routing, TopicConfig};
use sprawl_core::ids::{NUMBER_MAX, Offset, SubscriptionId, TopicName};
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;
use tokio::time::timeout;

use super::batches::{BatchHeader, NewRecord, ProducerEpoch};
use super::client::{BACKOFF_MS, Client, Target};
use crate::client::HttpClient;
use crate::worlds::cluster::messaging::fetch;
use crate::worlds::cluster::secure_process::HTTP_PORT;

pub(super) const COUNTED: [&str; 2] = ["misplaced keys deleted", "moved keys deleted"];

const TOPIC: &str = "kafka-strays";
const FIRST_PARTITIONS: u32 = 2;
const PARTITIONS_MAX: u32 = 4;
/// The start of the keys that are published over HTTP. Those of Kafka records start with `k`.
const PUBLISHED_PREFIX: &str = "published-";
/// The number of keys that are published before a growth.
const PUBLISHED_KEYS: u64 = 3;
/// Time after which the client gives up on a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

fn topic() -> TopicName {
    TOPIC.parse().expect("the topic name is valid")
}

fn subscription() -> SubscriptionId {
    TOPIC.parse().expect("the id is valid")
}

impl Client {
    /// Checks TombstoneFindsItsKey and TombstoneCopyKeepsOrder.
    pub(super) async fn delete_stray_keys(mut self) {
        let routing = self.rng.pick(&[Routing::Range, Routing::Modulo, Routing::Modulo]);
        if self.create_stray_topic(routing).await.is_none() {
            return;
        }
        let mut round = 0;
        while self.next_round().await {
            round += 1;
            let count = self.shared.partition_count(TOPIC);
            if routing == Routing::Modulo && count < PARTITIONS_MAX && self.rng.percent(30) {
                self.delete_moved_keys(round, count + 1).await;
            } else {
                self.delete_misplaced_key(round).await;
            }
            self.check_delivered_tombstones().await;
        }
    }

    /// Creates the topic and its subscription. Returns `None` if the workload stops first.
    async fn create_stray_topic(&mut self, routing: Routing) -> Option<()> {
        loop {
            self.pause(BACKOFF_MS).await.then_some(())?;
            let view = self.shared.observer.newest_view();
            if view.subscriptions.contains_key(&subscription()) {
                return Some(());
            }
            if view.level < SAFE_DEFAULTS_LEVEL {
                continue;
            }
            let request = if view.topics.contains_key(&topic()) {
                ControlRequest::Subscribe {
                    id: subscription(),
                    topics: vec![topic().into()],
                    from: StartFrom::Earliest,
                    delivery: DeliveryPatch::default(),
                }
            } else {
                let config = TopicConfig {
                    partitions: FIRST_PARTITIONS,
                    compaction: true,
                    retention: None,
                    ..TopicConfig::default()
                };
                ControlRequest::CreateTopic { name: topic(), config, routing, basis: None }
            };
            self.control(request).await;
        }
    }

    /// Produces a value to a random partition, and deletes its key.
    async fn delete_misplaced_key(&mut self, round: u64) -> Option<()> {
        let partition = (TOPIC, self.rng.range(0, u64::from(FIRST_PARTITIONS) - 1) as i32);
        let header = BatchHeader {
            partition,
            producer: ProducerEpoch { id: -1, epoch: -1 },
            sequence: -1,
            is_transactional: false,
            compression: Compression::None,
        };
        let request = header.request(&[NewRecord::new(round, round)]);
        self.attempt(&Target::Leader(partition), &request).await?;
        self.delete_and_check(&format!("k{round}"), partition.1 as u32).await?;
        self.shared.count("misplaced keys deleted", 1);
        Some(())
    }

    /// Publishes values, grows the topic, and deletes their keys.
    async fn delete_moved_keys(&mut self, round: u64, partitions: u32) -> Option<()> {
        let mut stored = Vec::new();
        for number in 0..PUBLISHED_KEYS {
            let key = format!("{PUBLISHED_PREFIX}{round}-{number}");
            let body = json!({"topic": TOPIC, "id": key, "key": key, "payload": "value"});
            let partition = self.publish_over_http(&body).await;
            stored.extend(partition.map(|partition| (key, partition)));
        }
        while self.shared.partition_count(TOPIC) < partitions {
            let resize = Resize::Grow { partitions };
            self.control(ControlRequest::Resize { topic: topic(), resize }).await;
            self.pause(BACKOFF_MS).await.then_some(())?;
        }
        while !self.shared.observer.newest_view().settings.range_moves(&topic()).is_empty() {
            self.pause(BACKOFF_MS).await.then_some(())?;
        }
        for (key, partition) in stored {
            self.delete_and_check(&key, partition).await?;
            self.shared.count("moved keys deleted", 1);
        }
        Some(())
    }

    /// Deletes a key whose value is in partition `holder`, and reads all partitions.
    async fn delete_and_check(&mut self, key: &str, holder: u32) -> Option<()> {
        let body = json!({"topic": TOPIC, "id": tombstone_id(key), "key": key, "payload": ""});
        let home = loop {
            if let Some(partition) = self.publish_over_http(&body).await {
                break partition;
            }
            self.pause(BACKOFF_MS).await.then_some(())?;
        };
        for partition in 0..self.shared.partition_count(TOPIC) {
            let fault = match self.newest_is_tombstone(key, partition).await? {
                Some(false) => "still has its value",
                Some(true) if partition != home && partition != holder => "has a needless copy",
                Some(true) | None => continue,
            };
            let detail = format!(
                "the key {key} was deleted in partition {home}, but partition {partition} {fault}"
            );
            self.shared.findings.violated("TombstoneFindsItsKey", detail);
        }
        Some(())
    }

    /// Reads a partition, and returns whether the key's newest message deletes it, if it has one.
    async fn newest_is_tombstone(&mut self, key: &str, partition: u32) -> Option<Option<bool>> {
        // Only a fetch beyond the end proves that the leader has not been replaced (rule R9).
        let (_, end) = self.fetch_strays(partition, Offset(NUMBER_MAX)).await?;
        let mut newest = None;
        let mut from = Offset(0);
        while from < end {
            let (records, next) = self.fetch_strays(partition, from).await?;
            if next <= from {
                // A replaced leader has answered, and lacks the rest.
                return None;
            }
            for record in &records {
                if let Some(found) = record.key().expect("the record is valid")
                    && found.key == key.as_bytes()
                {
                    newest = Some(found.is_tombstone);
                }
            }
            from = next;
        }
        Some(newest)
    }

    /// Fetches once, and returns the records and the offset at which to continue.
    async fn fetch_strays(
        &mut self,
        partition: u32,
        from: Offset,
    ) -> Option<(Vec<Record>, Offset)> {
        let request = fetch(&topic(), partition, from, 1_000, Duration::ZERO);
        let response = timeout(RESPONSE_TIMEOUT, self.pick_node()?.request(request)).await;
        let Response::Fetched { records, next, .. } = response.ok()? else { return None };
        Some((records, next))
    }

    /// Pulls once, and checks that a published key is deleted only by its own tombstone. A copy
    /// could arrive after the key's next value.
    async fn check_delivered_tombstones(&mut self) -> Option<()> {
        let node = self.pick_node()?;
        let pull = Request::pull(subscription(), 100, Duration::ZERO);
        let response = timeout(RESPONSE_TIMEOUT, node.request(pull)).await.ok()?;
        let Response::Pulled(batch) = response else { return None };
        for delivered in &batch {
            let message = delivered.record.message().ok().flatten().expect("a pull has messages");
            let key = String::from_utf8_lossy(message.key.as_deref().unwrap_or_default());
            let id = message.id.as_ref().map_or("", |id| id.as_str());
            if key.starts_with(PUBLISHED_PREFIX) && id != key && id != tombstone_id(&key) {
                let detail = format!("the subscription got a copy of the tombstone of {key}");
                self.shared.findings.violated("TombstoneCopyKeepsOrder", detail);
            }
        }
        let tokens: Vec<_> = batch.iter().map(|one| one.token).collect();
        if !tokens.is_empty() {
            let settlement = Settlement::Ack;
            let ack = Request::Settle { subscription: subscription(), tokens, settlement };
            timeout(RESPONSE_TIMEOUT, node.request(ack)).await.ok();
        }
        Some(())
    }

    /// Publishes once. Returns the message's partition if that succeeds.
    async fn publish_over_http(&mut self, body: &Value) -> Option<u32> {
        let host = self.pick_host()?;
        let mut http = HttpClient::of(format!("{host}:{HTTP_PORT}")).with_token(self.shared.token);
        let result = http.post("/publish", body, RESPONSE_TIMEOUT).await;
        self.log(&format!("{body}: {result:?}"));
        Some(result.ok()?["partition"].as_u64()? as u32)
    }
}

fn tombstone_id(key: &str) -> String {
    format!("delete-{key}")
}
