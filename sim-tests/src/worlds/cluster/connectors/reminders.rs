//! SinkWaitsUntilDue: a ledger and a bucket get each delayed message once, and not before it is
//! due. Some are due only after the run, and must hold back no other.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use sprawl_connectors::{SinkBatch, SinkMessage};
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;

use super::ledger_server::LedgerServer;
use super::operator::Operator;
use super::systems::change_of;
use crate::invariants::Findings;

/// The name of the sink that inserts the messages.
pub(super) const REMINDER_LEDGER: &str = "reminder-ledger";
/// The name of the sink that stores them in objects.
const REMINDER_BUCKET: &str = "reminder-bucket";
pub(super) const REMINDER_SINKS: [&str; 2] = [REMINDER_LEDGER, REMINDER_BUCKET];
const TOPIC: &str = "reminders";
/// Most messages in a run.
const MESSAGES_MAX: u64 = 40;
/// The delays of the messages, in milliseconds.
const DELAYS_MS: [u64; 6] = [0, 0, 300, 1_500, 4_000, DISTANT_MS];
/// A delay that outlasts every run, and every jump of a clock: ten years.
const DISTANT_MS: u64 = 3_650 * 24 * 3_600_000;

/// The partition, the offset range and the due time of a batch.
type ObjectName = (u32, u64, u64, Option<u64>);

/// The published messages by number, and what the destinations hold. An attempt whose outcome is
/// unknown is not repeated, so the topic has no number twice.
#[derive(Default)]
pub(super) struct Reminders {
    /// The messages that may be stored, and are not due during the run.
    distant: BTreeSet<u64>,
    /// The other messages that are known to be stored.
    expected: BTreeSet<u64>,
    pub(super) ledger: LedgerServer,
    objects: BTreeMap<u64, ObjectName>,
    /// Whether the client may still create a sink.
    is_setting_up: bool,
}

impl Reminders {
    /// Applies the messages of a batch that the destination of `sink` accepts.
    pub(super) fn write(
        &mut self,
        sink: &str,
        batch: &SinkBatch,
        ready: &[&SinkMessage],
        findings: &Findings,
    ) {
        if let Some(number) =
            batch.messages.iter().map(change_of).find(|it| self.distant.contains(it))
        {
            let detail = format!("the {sink} gets message {number}, which is due in ten years");
            findings.violated("SinkWaitsUntilDue", detail);
        }
        if sink == REMINDER_LEDGER {
            self.insert(batch, ready, findings);
        } else {
            self.store(batch, findings);
        }
    }

    /// Returns a number that grows whenever a destination gets a new message.
    pub(super) fn progress(&self) -> u64 {
        (self.ledger.primary.rows.len() + self.objects.len()) as u64
    }

    /// Describes a due message that a destination lacks.
    pub(super) fn missing(&self) -> Option<String> {
        if self.is_setting_up {
            return Some("the sinks of the reminders are not created yet".to_owned());
        }
        let rows = &self.ledger.primary.rows;
        let is_written = |number: &u64| rows.contains(number) && self.objects.contains_key(number);
        let number = self.expected.iter().find(|number| !is_written(number))?;
        Some(format!("the ledger or the bucket lacks reminder {number}"))
    }

    fn insert(&mut self, batch: &SinkBatch, ready: &[&SinkMessage], findings: &Findings) {
        let ledger = &mut self.ledger.primary;
        let record = batch.insert_record(0);
        let mut inserted = record.inserted(ledger.insert_records.entry(record.key).or_default());
        for message in ready {
            let number = change_of(message);
            if inserted.insert(message.offset) && !ledger.rows.insert(number) {
                findings
                    .violated("SinkInsertsOnce", format!("reminder {number} is inserted twice"));
            }
        }
        ledger.insert_records.insert(record.key, record.to_stored(&inserted));
    }

    fn store(&mut self, batch: &SinkBatch, findings: &Findings) {
        let name = (batch.partition, batch.first_offset, batch.last_offset, batch.due_ms);
        // An object replaces an earlier one of the same name.
        self.objects.retain(|_, object| *object != name);
        for number in batch.messages.iter().map(change_of) {
            if let Some(other) = self.objects.insert(number, name) {
                let detail = format!("reminder {number} is in the objects {other:?} and {name:?}");
                findings.violated("SinkWritesOnce", detail);
            }
        }
    }
}

impl Operator {
    /// Creates the sinks once the cluster honours delays, and then publishes.
    pub(super) async fn publish_reminders(mut self) {
        loop {
            if !self.next_round().await {
                return;
            }
            let level = self.shared.observer.newest_view().level;
            if self.shared.is_set_up() && level >= SAFE_DEFAULTS_LEVEL {
                break;
            }
        }
        self.create_reminder_sinks().await;
        for number in 0..MESSAGES_MAX {
            if !self.next_round().await {
                return;
            }
            self.publish_reminder(number).await;
            if self.rng.chance(self.shared.plan.aimed_percent) {
                let name = self.rng.pick(&REMINDER_SINKS);
                self.aim_fault_at(name);
            }
        }
    }

    async fn create_reminder_sinks(&mut self) {
        self.shared.state().reminders.is_setting_up = true;
        let config = json!({"partitions": 2, "retention": null});
        self.insist("PUT", &format!("/topics/{TOPIC}"), &config).await;
        for (name, kind) in [(REMINDER_LEDGER, "postgres_sink"), (REMINDER_BUCKET, "s3_sink")] {
            let messages = self.rng.range(1, 5);
            let config = json!({"batch_messages": messages, "inserts": name == REMINDER_LEDGER});
            let body = json!({"name": name, "type": kind, "topic": TOPIC, "config": config});
            self.insist("POST", "/connectors", &body).await;
        }
        self.shared.state().reminders.is_setting_up = false;
    }

    async fn publish_reminder(&mut self, number: u64) {
        let delay_ms = self.rng.pick(&DELAYS_MS);
        let mut body = json!({"topic": TOPIC, "payload": number.to_string()});
        if delay_ms > 0 {
            body["delay"] = json!(format!("{delay_ms}ms"));
        }
        if delay_ms == DISTANT_MS {
            self.shared.state().reminders.distant.insert(number);
        }
        let is_stored = self.call("POST", "/publish", &body).await.ok().is_some();
        let mut state = self.shared.state();
        // The drain may be over, and the sinks deleted, before a later message is due.
        if is_stored && delay_ms != DISTANT_MS && !state.is_stopped {
            state.reminders.expected.insert(number);
        }
    }
}
