//! RenewedLockHolds: a slow share consumer renews its locks, and accepts the records after their
//! first lock duration.

use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::share_fetch_response::AcquiredRecords;
use kafka_protocol::messages::{
    GroupId, ShareAcknowledgeRequest, ShareFetchRequest, ShareGroupHeartbeatRequest,
};
use sprawl_core::ids::Epoch;
use tokio::time::{Instant, sleep, sleep_until};

use super::INPUT;
use super::client::{BACKOFF_MS, Client, Target};
use super::connection::{text, topic_name};
use super::share::lock_request;
use super::share_session::{ACCEPT, FINAL_EPOCH, RENEW, leader_epoch};

const GROUP: &str = "kafka-renewers";
const MEMBER: &str = "sharer";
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
                is_configured =
                    self.attempt(&Target::Any, &lock_request(GROUP, LOCK)).await.is_some();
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
        let fetch = self.join_share_group().await?;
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

    /// Joins the group, and returns the fetch that opens a session.
    async fn join_share_group(&mut self) -> Option<ShareFetchRequest> {
        let join = ShareGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(GROUP)))
            .with_member_id(text(MEMBER))
            .with_subscribed_topic_names(Some(vec![topic_name(INPUT.0)]));
        let joined = self.attempt(&Target::GroupCoordinator(GROUP.to_owned()), &join).await?;
        let id = joined.assignment?.topic_partitions.first()?.topic_id;
        let fetch = ShareFetchRequest::default()
            .with_group_id(Some(join.group_id))
            .with_member_id(Some(join.member_id))
            .with_max_wait_ms(300)
            .with_max_records(50)
            .with_topics(vec![
                FetchTopic::default()
                    .with_topic_id(id)
                    .with_partitions(vec![FetchPartition::default()]),
            ]);
        Some(fetch)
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
        leader_epoch(&self.shared.observer.newest_view(), INPUT)
    }
}

/// Builds a request of the session that `fetch` has opened.
fn acknowledge_request(
    fetch: &ShareFetchRequest,
    session_epoch: i32,
    batches: Vec<AcknowledgementBatch>,
) -> ShareAcknowledgeRequest {
    let partition = AcknowledgePartition::default().with_acknowledgement_batches(batches);
    let topic = AcknowledgeTopic::default().with_topic_id(fetch.topics[0].topic_id);
    ShareAcknowledgeRequest::default()
        .with_group_id(fetch.group_id.clone())
        .with_member_id(fetch.member_id.clone())
        .with_share_session_epoch(session_epoch)
        .with_topics(vec![topic.with_partitions(vec![partition])])
}
