//! The clients of `--shared-topics`, which make other features meet transactions: they resize and
//! purge the topics that transactions write, and read them with a subscription and a SQL job.

use std::collections::BTreeSet;
use std::time::Duration;

use kafka_protocol::ResponseError;
use serde_json::json;
use sprawl_core::broker::request::{Request, Response, Settlement};
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::subscription::{DeliveryPatch, StartFrom};
use sprawl_core::cluster::topic::Resize;
use sprawl_core::ids::{SubscriptionId, TopicName};
use tokio::time::timeout;

use super::administrator::{delete_records_request, growth_request};
use super::batches::record_id;
use super::client::{BACKOFF_MS, Client, Target};
use super::connection::Api;
use crate::client::{HttpClient, HttpResult};
use crate::invariants::kafka::{EVEN_IDS, RECENT, Reader, SPLIT, TABLE};
use crate::worlds::cluster::secure_process::HTTP_PORT;

pub(super) const COUNTED: [&str; 8] = [
    "resizes",
    "refused resizes",
    "purges",
    "tombstones",
    "subscription deliveries",
    "MQTT deliveries",
    "job results",
    "unrequested compactions",
];

const SUBSCRIPTION: &str = "kafka-subscription";
/// The number of partitions at which the split topic stops growing.
const PARTITIONS_MAX: u32 = 3;
/// Mean number of the workload's pauses between two resizes, and between two purges.
const RESIZE_PAUSES: u64 = 6;
const PURGE_PAUSES: u64 = 4;
/// Time after which a client gives up on a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
const PULL_WAIT: Duration = Duration::from_secs(1);
const ACK_WAIT: Duration = Duration::from_secs(2);
/// A delivery limit that no run reaches, so that no message is dead-lettered.
const MAX_DELIVER: u32 = 1_000;

fn name(topic: &str) -> TopicName {
    topic.parse().expect("the topic name is valid")
}

impl Client {
    /// Splits, merges and grows one topic, and tries to grow the compacted one.
    pub(super) async fn resize(mut self) {
        while self.pause(self.shared.plan.pause_ms * RESIZE_PAUSES).await {
            let count = self.shared.partition_count(SPLIT);
            let Some(last) = count.checked_sub(1) else { continue };
            let view = self.shared.observer.newest_view();
            let topic = name(SPLIT);
            let has_spare = (0..count).any(|number| view.key_range(&topic, number).is_none());
            let partition = self.rng.range(0, last.into()) as u32;
            let resize = match self.rng.range(0, 5) {
                0 => {
                    self.grow_compacted().await;
                    continue;
                }
                1 if count < PARTITIONS_MAX => {
                    let request = growth_request(SPLIT, count as i32 + 1);
                    let response = self.attempt(&Target::Any, &request).await;
                    self.shared.count("resizes", response.is_some().into());
                    continue;
                }
                1..=4 if has_spare || count < PARTITIONS_MAX => Resize::Split { partition },
                _ => Resize::Merge { partition, into: None },
            };
            let response = self.control(ControlRequest::Resize { topic, resize }).await;
            self.log(&format!("{resize:?}: {response:?}"));
            let is_resized = matches!(response, Some(ControlResponse::Resized(_)));
            self.shared.count("resizes", is_resized.into());
        }
    }

    async fn grow_compacted(&mut self) {
        match self.call_for_code(&Target::Any, &growth_request(TABLE, 2)).await {
            Some(0) => {
                let detail = format!("{TABLE} has range routing, but was grown");
                self.shared.findings.violated("CompactedTopicIsNotResized", detail);
            }
            code => {
                let is_refused = code == Some(ResponseError::InvalidRequest.code());
                self.shared.count("refused resizes", is_refused.into());
            }
        }
    }

    async fn call_for_code<R: Api>(&mut self, target: &Target, request: &R) -> Option<i16> {
        self.call(target, request).await.as_ref().map(R::error_code)
    }

    /// Removes the start of the topic with short retention, also from within open transactions.
    pub(super) async fn purge(mut self) {
        let partition = (RECENT, 0);
        let mut start = 0;
        while self.pause(self.shared.plan.pause_ms * PURGE_PAUSES).await {
            let Some(page) = self.fetch(partition, start).await else { continue };
            if page.end <= page.start {
                continue;
            }
            let below = self.rng.range(page.start as u64 + 1, page.end as u64) as i64;
            let request = delete_records_request(partition, below);
            if self.attempt(&Target::Leader(partition), &request).await.is_some() {
                self.shared.count("purges", 1);
                start = below;
                self.fetch(partition, start).await;
            }
        }
    }

    /// Consumes the split, the compacted and the purged topic with one subscription.
    pub(super) async fn subscribe(mut self) {
        let id: SubscriptionId = SUBSCRIPTION.parse().expect("the id is valid");
        let ack_wait = Some(ACK_WAIT);
        let max_deliver = Some(MAX_DELIVER);
        loop {
            self.next_round().await;
            if self.shared.observer.newest_view().subscriptions.contains_key(&id) {
                self.pull(&id).await;
            } else if self.shared.has_topics() {
                let topics = [SPLIT, TABLE, RECENT].map(|topic| name(topic).into()).into();
                let delivery = DeliveryPatch { ack_wait, max_deliver, ..DeliveryPatch::default() };
                let id = id.clone();
                self.control(ControlRequest::Subscribe {
                    id,
                    topics,
                    from: StartFrom::Earliest,
                    delivery,
                })
                .await;
            }
        }
    }

    async fn pull(&mut self, id: &SubscriptionId) -> Option<()> {
        let node = self.pick_node()?;
        let pull = node.request(Request::pull(id.clone(), 500, PULL_WAIT));
        let Response::Pulled(batch) = timeout(RESPONSE_TIMEOUT, pull).await.ok()? else {
            return None;
        };
        for delivered in &batch {
            let message = delivered.record.message().ok().flatten().expect("a pull has messages");
            // Only Kafka readers check tombstones, whose ids are in a header.
            if let Some(payload) = message.payload.filter(|payload| !payload.is_empty()) {
                self.on_received(Reader::Subscription, record_id(&payload));
            }
        }
        self.shared.count("subscription deliveries", batch.len());
        let tokens: Vec<_> = batch.iter().map(|one| one.token).collect();
        if !tokens.is_empty() && !self.breaks_connection() {
            let ack =
                Request::Settle { subscription: id.clone(), tokens, settlement: Settlement::Ack };
            timeout(RESPONSE_TIMEOUT, node.request(ack)).await.ok();
        }
        Some(())
    }

    /// Checks a record that a reader of another protocol has received.
    pub(super) fn on_received(&self, reader: Reader, id: u64) {
        self.log(&format!("{reader} receives record {id}"));
        let state = &mut *self.shared.state();
        state.records.on_received(reader, id, &self.shared.findings);
        state.received.insert((reader, id));
    }

    /// Creates a job that selects the records of the split topic that have even ids.
    pub(super) async fn create_job(mut self) {
        let statement = format!(
            "CREATE STREAM IF NOT EXISTS {EVEN_IDS} WITH (start = 'earliest') \
             AS SELECT id FROM {SPLIT} WHERE id % 2 = 0"
        );
        while !(self.shared.has_topics() && self.sql(&statement).await) {
            self.pause(BACKOFF_MS * 2).await;
        }
    }

    /// Checks CommittedReachesEveryReader and JobResultsOnce, and drops the job.
    pub(super) async fn check_other_readers(&mut self) {
        let partitions = self.shared.partitions().into_iter().filter(|one| one.0 == SPLIT);
        let (committed, subscribed) = {
            let state = self.shared.state();
            let committed = partitions.flat_map(|one| state.records.committed(one));
            (committed.collect::<BTreeSet<u64>>(), state.mqtt_subscribed_at.unwrap_or(u64::MAX))
        };
        for (reader, from) in [(Reader::Subscription, 0), (Reader::Mqtt, subscribed)] {
            for &id in committed.range(from..) {
                while !self.shared.state().received.contains(&(reader, id)) {
                    self.shared.on_progress(reader.to_string(), id as i64);
                    let awaited = format!("{reader} lacks the committed record {id} of {SPLIT}");
                    self.wait_while_violated("CommittedReachesEveryReader", &awaited).await;
                }
            }
        }
        let due: BTreeSet<u64> = committed.into_iter().filter(|id| id.is_multiple_of(2)).collect();
        let results = loop {
            let results = self.read_log((EVEN_IDS, 0)).await;
            let present: BTreeSet<u64> = results.iter().map(|one| one.id).collect();
            let Some(id) = due.difference(&present).next() else { break results };
            let awaited = format!("{} lacks the committed record {id} of {SPLIT}", Reader::Job);
            self.wait_while_violated("CommittedReachesEveryReader", &awaited).await;
        };
        results.iter().for_each(|result| self.on_received(Reader::Job, result.id));
        Reader::Job.check_copies(&due, &results, &self.shared.findings);
        self.shared.count("job results", results.len());
        while !self.sql(&format!("DROP JOB IF EXISTS {EVEN_IDS}")).await {
            self.wait_while_violated(
                "JobsDrain",
                "the job on a transactional topic cannot be dropped",
            )
            .await;
        }
    }

    /// Sends a statement to a random node. Returns whether it succeeded.
    async fn sql(&mut self, statement: &str) -> bool {
        let Some(host) = self.pick_host() else { return false };
        let mut http = HttpClient::of(format!("{host}:{HTTP_PORT}"));
        let authorization = |token| ("authorization".to_owned(), format!("Bearer {token}"));
        let headers = Vec::from_iter(self.shared.token.map(authorization));
        let body = json!({"sql": statement}).to_string().into();
        let result = http.request("POST", "/sql", &headers, body, RESPONSE_TIMEOUT).await;
        self.log(&format!("{statement}: {result:?}"));
        matches!(result, HttpResult::Response(200 | 201, _))
    }

    pub(super) async fn control(&mut self, request: ControlRequest) -> Option<ControlResponse> {
        timeout(RESPONSE_TIMEOUT, self.pick_node()?.control(request)).await.ok()
    }
}
