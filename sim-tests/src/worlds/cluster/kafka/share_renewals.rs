//! RenewedLockHolds: a slow share consumer renews its locks, and accepts the records after their
//! first lock duration.

use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::share_acknowledge_request::AcknowledgementBatch;
use kafka_protocol::messages::share_fetch_response::AcquiredRecords;
use kafka_protocol::messages::{IncrementalAlterConfigsRequest, ShareFetchRequest};
use sprawl_core::ids::{Epoch, TopicName};
use tokio::time::{Instant, sleep, sleep_until};

use super::INPUT;
use super::client::{BACKOFF_MS, Client, Target};
use super::connection::text;
use super::share::{ACCEPT, FINAL_EPOCH, acknowledge_request};

const GROUP: &str = "kafka-renewers";
const GROUP_RESOURCE: i8 = 32;
/// The nodes also take this type in version 1, the newest that `kafka-protocol` encodes.
const RENEW: i8 = 4;
/// The shortest lock duration that a group can have.
const LOCK: Duration = Duration::from_secs(1);
/// The times from a fetch to the renewal, and to the acceptance.
const RENEW_AFTER: Duration = Duration::from_millis(600);
const ACCEPT_AFTER: Duration = Duration::from_millis(1_050);
/// The most refusals in a row. One can come from a node that learns late of a new leader epoch.
const REFUSALS_MAX: u32 = 1;

impl Client {
    pub(super) async fn run_slow_share_consumer(mut self) {
        let mut is_configured = false;
        let mut refusals = 0;
        while self.pause(BACKOFF_MS).await {
            if !is_configured {
                self.forget(&Target::Any);
                is_configured = self.attempt(&Target::Any, &short_lock_request()).await.is_some();
                continue;
            }
            let code = self.accept_after_renewal().await;
            if code == Some(0) {
                self.shared.count("renewed locks", 1);
                refusals = 0;
            } else if code == Some(ResponseError::InvalidRecordState.code()) {
                refusals += 1;
            }
            if refusals > REFUSALS_MAX {
                let detail =
                    format!("{refusals} acceptances in a row were refused within a renewed lock");
                return self.shared.findings.violated("RenewedLockHolds", detail);
            }
        }
    }

    /// Runs one session. Returns the error code of the acceptance, if a renewed lock covered it.
    async fn accept_after_renewal(&mut self) -> Option<i16> {
        let leader_epoch = self.input_epoch()?;
        let fetch = self.join_share_group(GROUP).await?;
        let mut response = self.attempt(&Target::Leader(INPUT), &fetch).await?;
        let fetched_at = Instant::now();
        let runs = response.responses.pop()?.partitions.pop()?.acquired_records;
        if runs.is_empty() {
            return None;
        }
        let mut locked_until = None;
        // Redeliveries are accepted at once, so that they do not become dead letters.
        if response.acquisition_lock_timeout_ms == LOCK.as_millis() as i32
            && runs.iter().all(|run| run.delivery_count == 1)
        {
            sleep(RENEW_AFTER).await;
            let sent_at = Instant::now();
            if self.acknowledge_runs(&fetch, 1, &runs, RENEW).await == Some(0) {
                locked_until = Some(sent_at + LOCK);
                sleep_until(fetched_at + ACCEPT_AFTER).await;
            }
        }
        let code = self.acknowledge_runs(&fetch, FINAL_EPOCH, &runs, ACCEPT).await?;
        let is_locked = locked_until.is_some_and(|until| Instant::now() < until);
        (is_locked && self.input_epoch() == Some(leader_epoch)).then_some(code)
    }

    /// Returns the partition's error code, unless the whole request fails.
    async fn acknowledge_runs(
        &mut self,
        fetch: &ShareFetchRequest,
        session_epoch: i32,
        runs: &[AcquiredRecords],
        kind: i8,
    ) -> Option<i16> {
        let mut batches = Vec::new();
        for run in runs {
            let batch = AcknowledgementBatch::default()
                .with_first_offset(run.first_offset)
                .with_last_offset(run.last_offset);
            batches.push(batch.with_acknowledge_types(vec![kind]));
        }
        let request = acknowledge_request(fetch, session_epoch, batches);
        let response = self.attempt(&Target::Leader(INPUT), &request).await?;
        Some(response.responses.first()?.partitions.first()?.error_code)
    }

    fn input_epoch(&self) -> Option<Epoch> {
        let topic: TopicName = INPUT.0.parse().expect("the topic name is valid");
        let view = self.shared.observer.newest_view();
        Some(view.partition_number(&topic, 0)?.epoch)
    }
}

fn short_lock_request() -> IncrementalAlterConfigsRequest {
    let config = AlterableConfig::default()
        .with_name(text("share.record.lock.duration.ms"))
        .with_value(Some(text(&LOCK.as_millis().to_string())));
    let resource = AlterConfigsResource::default()
        .with_resource_type(GROUP_RESOURCE)
        .with_resource_name(text(GROUP))
        .with_configs(vec![config]);
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource])
}
