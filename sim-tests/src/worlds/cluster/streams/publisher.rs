//! The writers of the jobs' inputs: a publisher for each partition of events, and the customers.

use bytes::Bytes;
use serde_json::json;
use sprawl_core::broker::command::{AppendBatch, Command, PartitionCommand};
use sprawl_core::broker::log::Message;
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::ids::{IdHash, Offset, Source};

use super::client::{BACKOFF_MS, Client};
use super::topic_name;
use crate::invariants::streams::{CLOSING_TIME, CUSTOMERS, Event};
use crate::time::elapsed;

/// Number of customers: `c1`, `c2` and so on.
pub(super) const CUSTOMER_COUNT: u64 = 5;
/// The changes of the customers: a number, and the new tier or a deletion. `c5` never exists.
const CUSTOMER_CHANGES: [(u64, Option<u64>); 6] =
    [(1, Some(1)), (2, Some(2)), (3, Some(3)), (4, Some(4)), (2, Some(5)), (3, None)];
/// Most events per append.
const BATCH_MAX: u64 = 3;
/// The event time at the start of a run.
const FIRST_TIME: u64 = 1_000_000;
/// Event times are multiples of this, so that many lie on the bound of a window or an interval.
const TIME_STEP_MS: u64 = 50;
/// The longest time by which an event exceeds the grace period.
const LATENESS_MS_MAX: u64 = 5_000;
const UNDECODABLE: [&str; 3] = ["{\"id\": 1, \"customer\":", "not JSON", "{\"ts\": 1} 2"];

impl Client {
    /// Appends events without retrying them. In the end, appends one that closes all windows.
    pub(super) async fn run_publisher(mut self, topic: &'static str, partition: u32) {
        while self.next_round().await {
            if self.shared.partitions(topic).is_empty() {
                continue;
            }
            let count = self.rng.range(1, BATCH_MAX);
            let messages = (0..count).map(|_| message(self.sample_payload(partition))).collect();
            if self.append(topic, partition, messages, None).await {
                self.shared.count("events", count as usize);
            }
        }
        loop {
            // No event of another topic has this customer, so it joins nothing.
            let closing = message(self.event(topic.to_owned(), Some(CLOSING_TIME)));
            if self.append(topic, partition, vec![closing], None).await {
                return;
            }
            self.pause(BACKOFF_MS).await;
        }
    }

    fn sample_payload(&mut self, partition: u32) -> String {
        let plan = &self.shared.plan;
        let rng = &mut self.rng;
        let skew_ms = if partition == 0 { plan.skew_ms } else { 0 };
        let now = FIRST_TIME + elapsed().as_millis() as u64 - skew_ms;
        let ts = match rng.range(0, 99) {
            0..3 => return rng.pick(&UNDECODABLE).to_owned(),
            3..6 => None,
            6..24 => Some(now - plan.grace_ms - rng.range(0, LATENESS_MS_MAX)),
            24..44 => Some(now - rng.range(0, plan.grace_ms)),
            _ => Some(now),
        };
        let customer = format!("c{}", rng.range(1, CUSTOMER_COUNT));
        self.event(customer, ts.map(|ts| ts - ts % TIME_STEP_MS))
    }

    fn event(&mut self, customer: String, ts: Option<u64>) -> String {
        let mut state = self.shared.state();
        state.last_id += 1;
        let event = Event { id: state.last_id, customer, amount: self.rng.range(0, 99), ts };
        json!(event).to_string()
    }

    /// Writes the customers. Returns once all changes are stored, and no attempt can add to them.
    pub(super) async fn write_customers(&mut self) {
        while self.shared.partitions(CUSTOMERS).is_empty() {
            self.pause(BACKOFF_MS).await;
        }
        let view = self.shared.observer.newest_view();
        let topic = topic_name(CUSTOMERS);
        for partition in self.shared.partitions(CUSTOMERS) {
            let mut changes =
                CUSTOMER_CHANGES.map(|(number, tier)| customer_change(number, tier)).to_vec();
            changes.retain(|change| {
                let key = change.key.as_deref();
                let slot = || IdHash::of(key.unwrap_or_default()).slot();
                view.partition_for(&topic, key, slot) == Some(partition.id)
            });
            while !changes.is_empty()
                && !self.append(CUSTOMERS, partition.number, changes.clone(), Some(Offset(0))).await
                && self
                    .fetch(CUSTOMERS, partition.number, Offset(0))
                    .await
                    .is_none_or(|page| page.end == Offset(0))
            {
                self.pause(BACKOFF_MS).await;
            }
        }
    }

    /// Appends messages atomically. Returns whether they were acknowledged.
    async fn append(
        &mut self,
        topic: &str,
        partition: u32,
        messages: Vec<Message>,
        expected_offset: Option<Offset>,
    ) -> bool {
        let source = Source(self.number);
        let topic = topic_name(topic);
        let batch = AppendBatch { expected_offset, ..AppendBatch::new(source, messages) };
        let command =
            PartitionCommand { topic, partition, of: None, command: Command::Append(batch) };
        let response = self.request(Request::Command(Box::new(command))).await;
        self.log(&format!("append: {response:?}"));
        matches!(response, Some(Response::Command(_)))
    }
}

fn message(payload: String) -> Message {
    Message { payload: Some(payload.into()), ..Message::default() }
}

fn customer_change(number: u64, tier: Option<u64>) -> Message {
    let id = format!("c{number}");
    let payload = tier.map(|tier| Bytes::from(json!({"id": id, "tier": tier}).to_string()));
    Message { key: Some(id.into()), payload, ..Message::default() }
}
