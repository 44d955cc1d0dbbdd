//! The client that changes the [database](super::database), disturbs its source during sweeps, and
//! compares the topic with the log.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use sprawl_core::ids::TopicName;
use tokio::time::sleep;

use super::database::{STATEMENT_HEADER, SWEPT};
use super::operator::{DEAD_LETTERS, Operator};
use crate::invariants::source_table::{LogEntry, Published, mismatch};

/// Most rounds of changes in a run. Each sweep reads the whole topic, perhaps from a slow store.
const ROUNDS_MAX: u64 = 24;
/// The interval and the number of the checks whether a worker has begun a sweep.
const SWEEP_POLL: Duration = Duration::from_millis(5);
const SWEEP_POLLS_MAX: u32 = 600;

impl Operator {
    /// Creates the source, changes the database until the workload stops, and checks the result.
    pub(super) async fn operate_database(mut self) {
        let body = json!({"partitions": 2, "routing": "range", "retention": null});
        self.insist("PUT", &format!("/topics/{SWEPT}"), &body).await;
        while !self.shared.is_set_up() {
            self.next_round().await;
        }
        let body = json!({
            "name": SWEPT, "type": "postgres_source", "topic": SWEPT, "config": self.config(SWEPT),
            "dead_letter_topic": DEAD_LETTERS,
        });
        self.insist("POST", "/connectors", &body).await;
        let split_round = self.rng.range(1, ROUNDS_MAX);
        let mut round = 0;
        while self.next_round().await {
            round += 1;
            if round == split_round {
                let path = format!("/topics/{SWEPT}/partitions/0/split");
                self.call("POST", &path, &Value::Null).await;
            } else if round <= ROUNDS_MAX {
                self.change_database().await;
            }
        }
        self.check_topic().await;
        self.shared.state().database.fail_over_with_loss();
        while !self.shared.state().database.has_met_loss {
            self.next_round().await;
        }
        self.insist("DELETE", &format!("/connectors/{SWEPT}"), &Value::Null).await;
        self.shared.state().database.is_finished = true;
    }

    async fn change_database(&mut self) {
        if self.rng.percent(25) {
            self.shared.state().database.fail_over();
            self.shared.count("database failovers", 1);
        }
        for _ in 0..self.rng.range(1, 4) {
            self.shared.state().database.insert();
        }
        if self.rng.percent(35) {
            let is_reload = self.rng.percent(30);
            let end = self.shared.state().database.remove_rows(is_reload, &mut self.rng);
            self.shared.count("sweeps", 1);
            self.disturb_sweep(end).await;
        }
        self.shared.state().database.log.push(LogEntry::Other);
    }

    /// Once a worker has read the log up to `end`, may crash its node, or restart it by an edit.
    async fn disturb_sweep(&mut self, end: u64) {
        for _ in 0..SWEEP_POLLS_MAX {
            if self.shared.state().database.replicated >= end {
                break;
            }
            sleep(SWEEP_POLL).await;
        }
        sleep(Duration::from_millis(self.rng.log_range(1, 50))).await;
        if self.rng.chance(self.shared.plan.aimed_percent * 4) {
            self.aim_fault_at(SWEPT);
        } else if self.rng.percent(50) {
            let body = json!({"config": self.config(SWEPT)});
            self.call("PATCH", &format!("/connectors/{SWEPT}"), &body).await;
        }
    }

    /// Ends the log with a truncation and a row. Once that row is in the topic, so is all else.
    async fn check_topic(&mut self) {
        self.shared.state().database.remove_rows(false, &mut self.rng);
        let last = self.shared.state().database.insert();
        let mut topic = BTreeSet::<Published>::new();
        let mut offsets = Vec::new();
        loop {
            let has_last = topic.iter().any(|one| one.key == last);
            self.next_round().await;
            if self.read_topic(&mut topic, &mut offsets).await.is_some() && has_last {
                break;
            }
        }
        let found = mismatch(&self.shared.state().database.log, &topic);
        if let Some(detail) = found {
            self.shared.findings.violated("SourceMatchesTable", detail);
        }
    }

    /// Reads every partition from its offset to its end. Returns `None` if a request fails.
    async fn read_topic(
        &mut self,
        topic: &mut BTreeSet<Published>,
        offsets: &mut Vec<u64>,
    ) -> Option<()> {
        let name: TopicName = SWEPT.parse().expect("the topic name is valid");
        let count = self.shared.observer.newest_view().topics.get(&name)?.partitions.len();
        offsets.resize(count, 0);
        for (partition, offset) in offsets.iter_mut().enumerate() {
            loop {
                let query = format!("partition={partition}&offset={offset}&max=1000");
                let path = format!("/topics/{SWEPT}/messages?{query}");
                let result = self.call("GET", &path, &Value::Null).await;
                let page = result.ok()?;
                topic.extend(page["messages"].as_array()?.iter().map(published));
                *offset = page["next_offset"].as_u64()?;
                if *offset >= page["end_offset"].as_u64()? {
                    break;
                }
            }
        }
        Some(())
    }
}

fn published(message: &Value) -> Published {
    let number = |text: &Value| -> u64 {
        text.as_str().and_then(|text| text.parse().ok()).expect("the source writes numbers")
    };
    Published {
        key: number(&message["key"]),
        statement: number(&message["headers"][STATEMENT_HEADER]),
        is_row: message["payload"] == "{}",
    }
}
