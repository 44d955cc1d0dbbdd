//! The clients that create, edit and disturb the connectors, and change their source.

use std::time::Duration;

use serde_json::{Value, json};
use sprawl_core::ids::TopicName;
use sprawl_core::tasks::connectors::connector_topic;
use sprawl_io::handle::NodeHandle;
use tokio::time::sleep;

use super::reminders::REMINDER_SINKS;
use super::{ConnectorsWorkload, LEDGER_SINK, TABLE_SINK};
use crate::client::HttpResult;
use crate::invariants::connectors::ROWS;
use crate::plan::SimRng;

/// The names and types of the connectors.
const CONNECTORS: [(&str, &str); 4] = [
    (TABLE_SINK, "postgres_sink"),
    (LEDGER_SINK, "postgres_sink"),
    ("bucket", "s3_sink"),
    ("database", "postgres_source"),
];
/// The topic between the source and the sinks.
const TOPIC: &str = "captured";
pub(super) const DEAD_LETTERS: &str = "captured-rejected";
const PARTITIONS_MAX: u64 = 4;
/// Most changes of the source in a run, so that the sinks can catch up after a long outage.
const CHANGES_MAX: u64 = 600;
/// Most dead letters that a redrive without `max` moves.
const REDRIVE_DEFAULT: u64 = 100;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);
/// Longest downtime after an aimed fault.
const DOWN_MS_MAX: u64 = 3_000;

/// A client. It sends each request to a random node.
pub(super) struct Operator {
    pub(super) shared: ConnectorsWorkload,
    pub(super) rng: SimRng,
}

impl Operator {
    pub(super) fn new(shared: &ConnectorsWorkload, stream: u64) -> Self {
        Self { shared: shared.clone(), rng: SimRng::new(shared.seed, stream) }
    }

    /// Creates the connectors, and then edits them, redrives, splits and merges.
    pub(super) async fn operate(mut self) {
        // The bucket must get every change, so the topic is not compacted.
        for (topic, partitions) in [(TOPIC, 2), (DEAD_LETTERS, 1)] {
            let body = json!({"partitions": partitions, "routing": "range", "retention": null});
            self.insist("PUT", &format!("/topics/{topic}"), &body).await;
        }
        for (name, kind) in CONNECTORS {
            let body = json!({
                "name": name, "type": kind, "topic": TOPIC, "config": self.config(name),
                "dead_letter_topic": DEAD_LETTERS,
            });
            self.insist("POST", "/connectors", &body).await;
        }
        self.shared.state().is_set_up = true;
        while self.next_round().await {
            let (name, _) = self.rng.pick(&CONNECTORS);
            match self.rng.range(0, 3) {
                0 => self.redrive().await,
                1 => self.resize().await,
                _ => {
                    let body = json!({"config": self.config(name)});
                    let result = self.call("PATCH", &format!("/connectors/{name}"), &body).await;
                    self.shared.count("edits", result.ok().is_some().into());
                }
            }
        }
    }

    /// Adds changes to the source, and aims faults at the workers.
    pub(super) async fn change_source(mut self) {
        while self.next_round().await {
            if !self.shared.is_set_up() {
                continue;
            }
            let count = self.rng.range(1, ROWS).min(CHANGES_MAX - self.shared.state().changes);
            self.shared.state().changes += count;
            self.shared.count("changes", count);
            if self.rng.chance(self.shared.plan.aimed_percent) {
                let (name, _) = self.rng.pick(&CONNECTORS);
                self.aim_fault_at(name);
            }
        }
    }

    /// Redrives until the destinations are complete, and deletes the connectors.
    pub(super) async fn drain(mut self) {
        while self.shared.missing().is_some() {
            self.redrive().await;
            self.next_round().await;
        }
        for (name, _) in CONNECTORS {
            self.insist("DELETE", &format!("/connectors/{name}"), &Value::Null).await;
        }
        if self.shared.plan.reminders {
            for name in REMINDER_SINKS {
                self.insist("DELETE", &format!("/connectors/{name}"), &Value::Null).await;
            }
        }
    }

    pub(super) fn config(&mut self, name: &str) -> Value {
        json!({"batch_messages": self.rng.range(3, 20), "inserts": name == LEDGER_SINK})
    }

    async fn redrive(&mut self) {
        // A sink's dead letters return as appends. Nothing keeps concurrent appends in order, so
        // the node stores each before it sends the next.
        let letters = self.shared.state().rejected_rows.min(REDRIVE_DEFAULT) as u32;
        let path = format!("/topics/{DEAD_LETTERS}/redrive");
        let result = self.call_with_writes("POST", &path, &json!({}), letters).await;
        let redriven = result.ok().and_then(|body| body["redriven"].as_u64()).unwrap_or(0);
        self.shared.count("redriven rows", redriven);
        let mut state = self.shared.state();
        state.rejected_rows = state.rejected_rows.saturating_sub(redriven);
    }

    async fn resize(&mut self) {
        let topic: TopicName = TOPIC.parse().expect("the topic name is valid");
        let view = self.shared.observer.newest_view();
        let count = view.topics.get(&topic).map_or(1, |topic| topic.partitions.len() as u64);
        let has_spare = (0..count as u32).any(|number| view.key_range(&topic, number).is_none());
        let splits = (has_spare || count < PARTITIONS_MAX) && self.rng.percent(50);
        let number = self.rng.range(0, count - 1);
        let action = if splits { "split" } else { "merge" };
        let path = format!("/topics/{TOPIC}/partitions/{number}/{action}");
        let result = self.call("POST", &path, &Value::Null).await;
        self.shared.count("topic resizes", matches!(result, HttpResult::Response(..300, _)).into());
    }

    pub(super) fn aim_fault_at(&mut self, connector: &str) {
        let log = connector_topic(connector).expect("the name is valid");
        let view = self.shared.observer.newest_view();
        let leader = view.partition_number(&log, 0).and_then(|partition| partition.led_by());
        let leads = |node: NodeHandle| Some(node.identity().disk) == leader;
        if let Some(machine) = self.shared.endpoints.aim(|one| one.handle().is_some_and(leads)) {
            let number = machine.number;
            self.shared.observer.log_world(&format!("a fault is aimed at machine {number}"));
            let down = Duration::from_millis(self.rng.log_range(10, DOWN_MS_MAX));
            machine.disrupt(self.rng.range(0, 2), down);
        }
    }

    /// Pauses between two operations. Returns whether the workload is still active.
    pub(super) async fn next_round(&mut self) -> bool {
        sleep(Duration::from_millis(self.rng.range(1, self.shared.plan.pause_ms.max(1) * 2))).await;
        !self.shared.state().is_stopped
    }

    /// Repeats a request until it has taken effect.
    pub(super) async fn insist(&mut self, method: &str, path: &str, body: &Value) {
        loop {
            match self.call(method, path, body).await {
                HttpResult::Response(..300, _) => return,
                HttpResult::Response(404, _) if method == "DELETE" => return,
                HttpResult::Response(..) | HttpResult::NoResponse => self.next_round().await,
            };
        }
    }

    pub(super) async fn call(&mut self, method: &str, path: &str, body: &Value) -> HttpResult {
        self.call_with_writes(method, path, body, 0).await
    }

    /// Sends a request for which the node makes up to `serial_writes` writes, one after another.
    async fn call_with_writes(
        &mut self,
        method: &str,
        path: &str,
        body: &Value,
        serial_writes: u32,
    ) -> HttpResult {
        let mut machines = self.shared.endpoints.all();
        machines.retain(|machine| machine.handle().is_some());
        let Some(last) = machines.len().checked_sub(1) else { return HttpResult::NoResponse };
        let number = machines[self.rng.range(0, last as u64) as usize].number;
        let mut http = self.shared.endpoints.admin_client(number).with_serial_writes(serial_writes);
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let result = http.request(method, path, &[], body.into(), RESPONSE_TIMEOUT).await;
        self.shared.observer.log_client(&format!("operator: {method} {path}: {result:?}"));
        result
    }
}
