//! The outside systems as a worker sees them: slow, and failing before or after a call's effect.

use std::time::Duration;

use bytes::Bytes;
use sprawl_connectors::{
    Changes, Connector, ConnectorError, ConnectorFuture, Rejection, SinkBatch, SinkMessage,
    SourceBatch, SourceMessage, WriteAudit,
};
use sprawl_core::tasks::connectors::SourceTable;
use tokio::time::sleep;

use super::reminders::{REMINDER_LEDGER, REMINDER_SINKS};
use super::{ConnectorsWorkload, LEDGER_SINK, TABLE_SINK};
use crate::invariants::connectors::ROWS;

/// Most changes per read of the source.
const READ_MAX: u64 = 20;
/// Longest time that a request or its answer is under way.
const LATENCY_MS_MAX: u64 = 300;
/// The table rejects every such change until it is redriven.
const REJECTED_EVERY: u64 = 7;
/// Percentage of writes in which a row waits for its parent.
const WAITING_PERCENT: u64 = 35;
/// Percentages of writes after which a standby catches up, and after which it is promoted.
const REPLICATION_PERCENT: u64 = 15;
const FAILOVER_PERCENT: u64 = 10;

/// One worker's client of the source, the table, the ledger or the bucket.
pub(super) struct SystemClient {
    shared: ConnectorsWorkload,
    name: String,
    session: Option<u64>,
    partial_write: Option<usize>,
    /// The node's checkpoint before the current batch.
    checkpoint: Bytes,
    /// The receipt of the latest write, until the node takes it.
    receipt: Option<Bytes>,
}

impl SystemClient {
    pub(super) fn new(shared: ConnectorsWorkload, connector: &str) -> Self {
        Self {
            shared,
            name: connector.to_owned(),
            session: None,
            partial_write: None,
            checkpoint: Bytes::new(),
            receipt: None,
        }
    }

    /// Carries a request or an answer, and sometimes loses it with the connection.
    async fn travel(&mut self) -> Result<(), ConnectorError> {
        let (latency_ms, fails) = {
            let mut state = self.shared.state();
            let percent = self.shared.plan.failure_percent / 2;
            match state.is_stopped {
                true => (1, false),
                false => (state.rng.log_range(1, LATENCY_MS_MAX), state.rng.percent(percent)),
            }
        };
        sleep(Duration::from_millis(latency_ms)).await;
        if fails {
            self.session = None;
            self.shared.count("failed calls", 1);
            return Err(ConnectorError::retryable("the connection broke"));
        }
        Ok(())
    }

    fn is_database(&self) -> bool {
        [TABLE_SINK, LEDGER_SINK, REMINDER_LEDGER].contains(&self.name.as_str())
    }

    /// Only this ledger is created at a level at which nodes keep receipts.
    fn has_standby(&self) -> bool {
        self.shared.plan.sink_failovers && self.name == REMINDER_LEDGER
    }

    /// Returns the receipt of a write to a server with a standby, which may then be promoted.
    fn commit_and_maybe_fail_over(&mut self) -> Option<Bytes> {
        if !self.has_standby() {
            return None;
        }
        let mut state = self.shared.state();
        let receipt = state.reminders.ledger.commit(self.checkpoint.clone());
        if state.rng.percent(REPLICATION_PERCENT) {
            state.reminders.ledger.replicate();
        }
        if !state.is_stopped && state.rng.percent(FAILOVER_PERCENT) {
            state.reminders.ledger.fail_over();
            self.session = None;
            self.shared.observer.log_world("the standby of the reminders' ledger is promoted");
        }
        Some(receipt)
    }

    /// Checks the session of a transaction. Returns the row that lacks its parent, if one does.
    fn begin(&mut self, batch: &SinkBatch) -> Result<Option<u64>, ConnectorError> {
        let mut state = self.shared.state();
        if self.session != state.sessions.get(&self.name).copied() {
            self.session = None;
            return Err(ConnectorError::retryable("another worker has ended the session"));
        }
        let waits = !state.is_stopped && state.rng.percent(WAITING_PERCENT);
        if !waits {
            return Ok(None);
        }
        Ok(batch.messages.first().map(|first| change_of(first) % ROWS))
    }

    /// Checks RedrivenToFailed. Only the table rejects messages.
    fn check_recipients(&self, batch: &SinkBatch) {
        let copy = batch.messages.iter().find(|message| is_redriven(message));
        if let Some(copy) = copy
            && self.name != TABLE_SINK
        {
            let detail = format!(
                "the {} gets change {}, which was redriven for the table",
                self.name,
                change_of(copy)
            );
            self.shared.findings.violated("RedrivenToFailed", detail);
        }
    }

    fn write_ledger(&self, batch: &SinkBatch, ready: &[&SinkMessage]) {
        let mut state = self.shared.state();
        let record = batch.insert_record(0);
        let mut inserted = record.inserted(state.insert_records.entry(record.key).or_default());
        for message in ready {
            if inserted.insert(message.offset) {
                state.destinations.insert(change_of(message), &self.shared.findings);
            }
        }
        state.insert_records.insert(record.key, record.to_stored(&inserted));
    }

    fn write_table(&self, ready: &[&SinkMessage]) -> Vec<Rejection> {
        let mut state = self.shared.state();
        let mut changes = Vec::new();
        let mut rejections = Vec::new();
        for message in ready {
            if change_of(message).is_multiple_of(REJECTED_EVERY) && !is_redriven(message) {
                rejections.push(Rejection { offset: message.offset, reason: "no".to_owned() });
            } else {
                changes.push(change_of(message));
            }
        }
        state.destinations.commit(&changes, &self.shared.findings);
        state.rejected_rows += rejections.len() as u64;
        rejections
    }

    fn on_written(&self, batch: &SinkBatch) {
        self.shared.count("written batches", 1);
        let mut state = self.shared.state();
        let end = state.written_below.entry((self.name.clone(), batch.partition)).or_default();
        *end = (batch.last_offset + 1).max(*end);
    }

    fn write_object(&self, batch: &SinkBatch) {
        let name = (batch.partition, batch.first_offset, batch.last_offset);
        for message in batch.messages.iter().filter(|message| !is_redriven(message)) {
            let change = change_of(message);
            let place = (name, message.offset);
            self.shared.state().destinations.store(change, place, &self.shared.findings);
        }
    }
}

impl Connector for SystemClient {
    fn connect(&mut self) -> ConnectorFuture<'_, ()> {
        Box::pin(async move {
            if self.is_database() && self.session.is_none() {
                self.travel().await?;
                let mut state = self.shared.state();
                let session = state.sessions.entry(self.name.clone()).or_default();
                *session += 1;
                self.session = Some(*session);
            }
            Ok(())
        })
    }

    fn write<'a>(&'a mut self, batch: &'a SinkBatch) -> ConnectorFuture<'a, Vec<Rejection>> {
        Box::pin(async move {
            self.travel().await?;
            let changes: Vec<_> =
                batch.messages.iter().map(|it| (it.offset, change_of(it))).collect();
            let sink = &self.name;
            let number = batch.partition;
            self.shared.observer.log_client(&format!("the {sink} gets {changes:?} of {number}"));
            self.check_recipients(batch);
            let mut rejections = Vec::new();
            let waiting = if self.is_database() { self.begin(batch)? } else { None };
            let ready: Vec<_> =
                batch.messages.iter().filter(|it| Some(change_of(it) % ROWS) != waiting).collect();
            match self.name.as_str() {
                TABLE_SINK => rejections = self.write_table(&ready),
                LEDGER_SINK => self.write_ledger(batch, &ready),
                name if REMINDER_SINKS.contains(&name) => {
                    let findings = &self.shared.findings;
                    self.shared.state().reminders.write(name, batch, &ready, findings);
                }
                _ => self.write_object(batch),
            }
            self.on_written(batch);
            let receipt = self.commit_and_maybe_fail_over();
            self.travel().await?;
            self.receipt = receipt;
            if waiting.is_some() {
                self.partial_write = Some(ready.len());
                return Err(ConnectorError::retryable("a row waits for its parent"));
            }
            Ok(rejections)
        })
    }

    fn take_partial_write(&mut self) -> Option<usize> {
        self.partial_write.take()
    }

    fn set_checkpoint(&mut self, checkpoint: Bytes) {
        self.checkpoint = checkpoint;
    }

    fn take_receipt(&mut self) -> Option<Bytes> {
        self.receipt.take()
    }

    fn audit<'a>(&'a mut self, receipts: &'a [Bytes]) -> ConnectorFuture<'a, WriteAudit> {
        Box::pin(async move {
            if !self.has_standby() {
                return Ok(WriteAudit::Kept);
            }
            Ok(self.shared.state().reminders.ledger.audit(receipts))
        })
    }

    fn read<'a>(&'a mut self, checkpoint: &'a [u8]) -> ConnectorFuture<'a, Changes> {
        Box::pin(async move {
            self.travel().await?;
            let state = self.shared.state();
            // Like PostgreSQL, the source silently starts after what it has discarded.
            let first = position(checkpoint).max(state.confirmed);
            let end = state.changes.min(first + READ_MAX);
            let message = |change: u64| SourceMessage {
                key: Some(format!("k{}", change % ROWS)),
                payload: Some(change.to_string().into()),
                ..SourceMessage::default()
            };
            let batch = SourceBatch {
                messages: (first..end).map(message).collect(),
                checkpoint: end.to_be_bytes().to_vec(),
                has_more: end < state.changes,
                lag_bytes: 0,
            };
            // The source has one table, with unknown columns and without a snapshot.
            let targets = vec![0; batch.messages.len()];
            Ok(Changes { sweeps: Vec::new(), batch, targets, tables: vec![SourceTable::default()] })
        })
    }

    fn confirm<'a>(&'a mut self, checkpoint: &'a [u8]) -> ConnectorFuture<'a, ()> {
        Box::pin(async move {
            self.travel().await?;
            let confirmed = self.shared.state().confirmed.max(position(checkpoint));
            self.shared.state().confirmed = confirmed;
            self.travel().await
        })
    }
}

fn position(checkpoint: &[u8]) -> u64 {
    checkpoint.try_into().map_or(0, u64::from_be_bytes)
}

pub(super) fn change_of(message: &SinkMessage) -> u64 {
    let payload = message.payload.as_deref().unwrap_or_default();
    serde_json::from_slice(payload).expect("the payload is the number of a change")
}

fn is_redriven(message: &SinkMessage) -> bool {
    message.headers.iter().any(|(name, _)| name.starts_with("Sprawl-Redriven-"))
}
