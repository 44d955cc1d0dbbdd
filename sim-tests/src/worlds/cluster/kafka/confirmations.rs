//! Passes the responses that confirm a write to the checker of claims. Also has a producer with
//! `acks=all` on a topic whose own durability level asks for less (rule Q1).

use std::any::Any;
use std::time::Duration;

use kafka_protocol::messages::{
    EndTxnRequest, OffsetCommitRequest, ProduceRequest, ProduceResponse, TxnOffsetCommitRequest,
};
use kafka_protocol::records::Compression;
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::topic::{ConfigPatch, Durability};
use sprawl_core::ids::Offset;
use tokio::time::timeout;

use super::batches::{BatchHeader, NewRecord, ProducerEpoch};
use super::client::{Client, Target};
use super::connection::Api;
use crate::invariants::claims::Confirmation;
use crate::invariants::kafka::TopicPartition;

pub(super) const COUNTED: [&str; 1] = ["batches with stronger acks than their topic"];

const PARTITION: TopicPartition = ("kafka.weak", 0);
/// A producer that is not idempotent.
const NO_PRODUCER: ProducerEpoch = ProducerEpoch { id: -1, epoch: -1 };
const PAUSE_MS: u64 = 300;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

impl Client {
    pub(super) async fn produce_to_weak_topic(mut self) {
        let header = BatchHeader {
            partition: PARTITION,
            producer: NO_PRODUCER,
            sequence: -1,
            is_transactional: false,
            compression: Compression::None,
        };
        let request = header.request(&[NewRecord::new(0, 0)]);
        while self.pause(PAUSE_MS).await {
            if self.shared.partition_count(PARTITION.0) == 0 {
                self.create_weak_topic().await;
            } else if let Some(response) = self.attempt(&Target::Leader(PARTITION), &request).await
            {
                self.check_all_acks(&request, &response, 1);
                self.shared.count(COUNTED[0], 1);
            }
        }
    }

    /// Checks that the ISR has a batch of `count` records, whose `acks=all` has succeeded.
    pub(super) fn check_all_acks(
        &self,
        request: &ProduceRequest,
        response: &ProduceResponse,
        count: usize,
    ) {
        let topic = request.topic_data[0].name.as_str();
        let partition = &response.responses[0].partition_responses[0];
        let last = Offset(partition.base_offset as u64 + count as u64 - 1);
        self.shared.observer.claims(|claims| {
            claims.check_position(topic, partition.index as u32, last, Durability::Replicated);
        });
    }

    /// Checks a response, if it confirms the commit of an offset or the end of a transaction.
    pub(super) fn check_confirmation<R: Api>(
        &self,
        request: &R,
        response: &R::Response,
        sent: Duration,
    ) {
        if let Some(confirmation) = confirmation_of(request)
            && R::error_code(response) == 0
        {
            self.shared.observer.claims(|claims| claims.check_confirmed(&confirmation, sent));
        }
    }

    /// Checks the confirmation that a share group has accepted a record.
    pub(super) fn check_acceptance(&self, offset: i64, sent: Duration) {
        let confirmation = Confirmation::Accepted(Offset(offset as u64));
        self.shared.observer.claims(|claims| claims.check_confirmed(&confirmation, sent));
    }

    async fn create_weak_topic(&mut self) {
        let Some(node) = self.pick_node() else { return };
        let durability = Some(Durability::Leader);
        let patch = ConfigPatch { partitions: Some(1), durability, ..ConfigPatch::default() };
        let name = PARTITION.0.parse().expect("the topic name is valid");
        let create = ControlRequest::ConfigureTopic { name, patch, reset: false };
        _ = timeout(RESPONSE_TIMEOUT, node.control(create)).await;
    }
}

/// Returns the change that the first error code of a request's response is about.
fn confirmation_of(request: &dyn Any) -> Option<Confirmation> {
    if let Some(end) = request.downcast_ref::<EndTxnRequest>() {
        return Some(Confirmation::TransactionEnded(end.producer_id.0 as u64));
    }
    let offset = if let Some(commit) = request.downcast_ref::<OffsetCommitRequest>() {
        commit.topics.first()?.partitions.first()?.committed_offset
    } else {
        let commit = request.downcast_ref::<TxnOffsetCommitRequest>()?;
        commit.topics.first()?.partitions.first()?.committed_offset
    };
    Some(Confirmation::OffsetCommitted(Offset(offset.try_into().ok()?)))
}
