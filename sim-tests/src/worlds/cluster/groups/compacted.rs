//! The clients of the compacted topic: a writer that overwrites and deletes a few keys, a
//! subscriber, and reads that are checked against the committed log.

use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::command::{AppendBatch, Command};
use sprawl_core::broker::log::Message;
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::metadata::Partition;
use sprawl_core::ids::{Offset, Source};

use super::TAILING;
use super::client::Client;
use super::publishing::{new_message, publish_request};
use crate::invariants::groups::{TABLE_TOPIC, check_page};
use crate::worlds::cluster::groups_plan::MemberPlan;
use crate::worlds::cluster::messaging::fetch;

/// Number of keys. Low ones are written far more often, so that others outlive several rounds.
const KEYS: u64 = 24;
/// Most messages per batch, and the longest value.
const BATCH_MAX: u64 = 6;
const VALUE_BYTES_MAX: u64 = 2_000;
const TOMBSTONES_PERCENT: u64 = 15;

impl Client {
    /// Writes by publishes and appends, reads, and requests compactions.
    pub(super) async fn write_table(mut self) {
        for round in 0_u64.. {
            if !self.pause(self.shared.plan.pause_ms).await {
                return;
            }
            let Some(partition) = self.shared.partitions(TABLE_TOPIC).pop() else { continue };
            match self.rng.range(0, 9) {
                0 => {
                    self.pick_node().map(|(_, node)| node.compact());
                }
                1 | 2 => {
                    let end = self.shared.checks.lock().logs.end(partition.id);
                    let from = self.rng.range(0, end.0);
                    let count = self.rng.log_range(1, 200);
                    self.read_page(&partition, Offset(from), count as usize).await;
                }
                3 | 4 => {
                    let (key, value) = self.sample_row();
                    let mut message = new_message(format!("t{round}"), Some(key));
                    message.payload = Some(value.unwrap_or_default());
                    let publish = publish_request(self.number, TABLE_TOPIC, message);
                    self.request(Request::Publish(publish)).await;
                }
                _ => self.append_rows(&partition).await,
            }
        }
    }

    async fn append_rows(&mut self, partition: &Partition) {
        let message = |(key, payload): (String, _)| Message {
            key: Some(key.into()),
            payload,
            ..Message::default()
        };
        let count = self.rng.range(1, BATCH_MAX);
        let batch = AppendBatch::new(
            Source(self.number),
            (0..count).map(|_| message(self.sample_row())).collect(),
        );
        let (result, _) = self.command(partition, Command::Append(batch)).await;
        self.log(&format!("{count} rows: {result:?}"));
    }

    /// Samples a key and a value. An empty value is a tombstone only in a publish.
    fn sample_row(&mut self) -> (String, Option<Bytes>) {
        let key = format!("row{}", self.rng.log_range(1, KEYS));
        let length = self.rng.log_range(1, VALUE_BYTES_MAX) - 1;
        let is_deleted = self.rng.percent(TOMBSTONES_PERCENT);
        (key, (!is_deleted).then(|| self.rng.bytes(length as usize).into()))
    }

    /// Consumes the compacted topic slowly, so that compaction overtakes the cursor.
    pub(super) async fn tail_table(self) {
        let plan = MemberPlan {
            is_static: false,
            life_ms: 0,
            count_max: 3,
            depth: 1,
            work_ms: 1_000,
            loses_percent: 10,
            nacks_percent: 10,
        };
        self.consume(TAILING, plan).await;
    }

    /// Fetches and checks one page. Returns the offset at which to continue, and the number of
    /// messages that compaction has removed from the page.
    pub(super) async fn read_page(
        &mut self,
        partition: &Partition,
        from: Offset,
        count: usize,
    ) -> Option<(Offset, u64)> {
        let Partition { id, topic, number, config, .. } = partition;
        let (response, _) = self.request(fetch(topic, *number, from, count, Duration::ZERO)).await;
        let Response::Fetched { records, next, .. } = response else { return None };
        let history = self.shared.checks.lock();
        let name = format!("{topic}/{number}");
        let log = history.logs.messages(*id);
        let findings = &self.shared.findings;
        Some((next, check_page(&name, log, config.compaction, from..next, &records, findings)))
    }
}
