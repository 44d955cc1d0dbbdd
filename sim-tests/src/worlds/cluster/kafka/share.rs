//! A share consumer, which accepts some records, releases some, and leaves others to the end of its
//! session.

use std::collections::BTreeSet;

use kafka_protocol::messages::describe_share_group_offsets_request as query;
use kafka_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{
    DescribeShareGroupOffsetsRequest, GroupId, ShareAcknowledgeRequest, ShareFetchRequest,
    ShareGroupHeartbeatRequest,
};

use super::INPUT;
use super::batches::decode_batches;
use super::client::{Client, Target};
use super::connection::{text, topic_name};

const GROUP: &str = "kafka-sharers";
const MEMBER: &str = "sharer";
pub(super) const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
/// The epoch of the request that closes a session.
pub(super) const FINAL_EPOCH: i32 = -1;
/// Mean pause between two sessions.
const PAUSE_MS: u64 = 600;

impl Client {
    pub(super) async fn run_share_consumer(mut self) {
        let mut accepted = BTreeSet::new();
        while self.pause(PAUSE_MS).await {
            let Some(unaccepted) = self.run_share_session(&mut accepted).await else { continue };
            if let Some(start) = self.share_start().await.filter(|start| *start > unaccepted) {
                let detail =
                    format!("the share group is at {start}, but has not accepted {unaccepted}");
                self.shared.findings.violated("UnacceptedRecordStays", detail);
            }
        }
    }

    /// Joins a group, and returns the fetch that opens a session.
    pub(super) async fn join_share_group(&mut self, group: &str) -> Option<ShareFetchRequest> {
        let join = ShareGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_member_id(text(MEMBER))
            .with_subscribed_topic_names(Some(vec![topic_name(INPUT.0)]));
        let joined = self.attempt(&Target::GroupCoordinator(group.to_owned()), &join).await?;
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

    /// Fetches once, and closes the session. Returns the first offset that must come again.
    async fn run_share_session(&mut self, accepted: &mut BTreeSet<i64>) -> Option<i64> {
        let fetch = self.join_share_group(GROUP).await?;
        let data = self
            .attempt(&Target::Leader(INPUT), &fetch)
            .await?
            .responses
            .pop()?
            .partitions
            .pop()?;
        let (records, _) =
            decode_batches(data.records?, data.acquired_records.first()?.first_offset);
        self.shared.state().records.on_read(INPUT, &records, &self.shared.findings);
        let mut batches = Vec::new();
        let mut unaccepted = None;
        for run in data.acquired_records {
            self.shared.count("share redeliveries", usize::from(run.delivery_count > 1));
            for offset in run.first_offset..=run.last_offset {
                // After a few deliveries, a record that is not accepted becomes a dead letter.
                let is_first = run.delivery_count == 1 && !accepted.contains(&offset);
                let batch = AcknowledgementBatch::default()
                    .with_first_offset(offset)
                    .with_last_offset(offset);
                if is_first && self.rng.percent(20) {
                    unaccepted.get_or_insert(offset);
                    batches.extend(
                        self.rng.percent(50).then(|| batch.with_acknowledge_types(vec![RELEASE])),
                    );
                } else {
                    accepted.insert(offset);
                    batches.push(batch.with_acknowledge_types(vec![ACCEPT]));
                }
            }
        }
        let close = acknowledge_request(&fetch, FINAL_EPOCH, batches);
        self.call(&Target::Leader(INPUT), &close).await;
        unaccepted
    }

    async fn share_start(&mut self) -> Option<i64> {
        let group = query::DescribeShareGroupOffsetsRequestGroup::default()
            .with_group_id(GroupId(text(GROUP)));
        let request =
            DescribeShareGroupOffsetsRequest::default().with_groups(vec![group.with_topics(None)]);
        let response = self.attempt(&Target::Any, &request).await?;
        Some(response.groups[0].topics.first()?.partitions.first()?.start_offset)
    }
}

/// Builds a request of the session that `fetch` has opened.
pub(super) fn acknowledge_request(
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
