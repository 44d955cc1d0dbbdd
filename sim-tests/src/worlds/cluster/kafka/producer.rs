//! Record batches, and the idempotent producer.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{InitProducerIdRequest, ProduceRequest, ProduceResponse};
use kafka_protocol::records::{
    Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};

use super::INPUT;
use super::client::{Client, Target};
use super::connection::{Api, Connection, topic_name};
use crate::invariants::kafka::{TopicPartition, TransactionIndex};

/// Most unacknowledged batches of the idempotent producer.
const IN_FLIGHT_MAX: u64 = 5;
/// Most records per batch.
const BATCH_RECORDS_MAX: u64 = 3;
/// Number of distinct keys.
const KEYS: u64 = 6;
/// Percentage of responses that the idempotent producer loses with its connection.
const LOST_PERCENT: u64 = 5;
/// The create time of all records, in milliseconds.
const CREATE_TIME: i64 = 1_700_000_000_000;

/// A producer id and epoch.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProducerEpoch {
    pub(super) id: i64,
    pub(super) epoch: i16,
}

/// A request with one batch, and the ids of its records.
pub(super) struct Batch {
    pub(super) request: ProduceRequest,
    ids: Vec<u64>,
}

impl Client {
    /// Writes to one partition, with several batches in flight.
    pub(super) async fn produce_idempotently(mut self) {
        let Some(producer) = self.init_idempotent().await else { return };
        let (mut window, mut sequence, mut connection) = (VecDeque::new(), 0, None);
        while self.next_round().await {
            for _ in window.len() as u64..self.rng.range(1, IN_FLIGHT_MAX) {
                window.push_back(self.new_batch(INPUT, producer, &mut sequence, None));
            }
            connection = self.send_window(&mut window, connection).await;
            if connection.is_none() {
                self.forget(&Target::Leader(INPUT));
            }
        }
    }

    async fn init_idempotent(&mut self) -> Option<ProducerEpoch> {
        let request = InitProducerIdRequest::default().with_transactional_id(None);
        while self.next_round().await {
            if let Some(response) = self.attempt(&Target::Any, &request).await {
                let (id, epoch) = (response.producer_id.0, response.producer_epoch);
                return Some(ProducerEpoch { id, epoch });
            }
        }
        None
    }

    /// Sends all batches at once, and removes them up to the first failure. Returns the connection
    /// if there was none.
    async fn send_window(
        &mut self,
        window: &mut VecDeque<Batch>,
        connection: Option<Connection>,
    ) -> Option<Connection> {
        let mut connection = match connection {
            Some(connection) => connection,
            None => {
                let address = self.locate(&Target::Leader(INPUT)).await?;
                self.connect(address).await?
            }
        };
        for batch in window.iter() {
            connection.send(&batch.request).await?;
        }
        while let Some(batch) = window.front() {
            let response = connection.receive::<ProduceRequest>().await?;
            if self.rng.percent(LOST_PERCENT) {
                self.shared.count("lost responses", 1);
                return None;
            }
            let code = ProduceRequest::error_code(&response);
            self.log(&format!("records {:?}: error {code}", batch.ids));
            if code == 0 {
                self.on_acknowledged(batch, &response);
            } else if code != ResponseError::DuplicateSequenceNumber.code() {
                return None;
            }
            self.shared.count("idempotent batches", 1);
            window.pop_front();
        }
        Some(connection)
    }

    /// Registers and encodes a batch of new records, and advances the sequence number.
    pub(super) fn new_batch(
        &mut self,
        partition: TopicPartition,
        producer: ProducerEpoch,
        sequence: &mut i32,
        transaction: Option<TransactionIndex>,
    ) -> Batch {
        let (mut ids, mut records) = (Vec::new(), Vec::new());
        for offset in 0..self.rng.range(1, BATCH_RECORDS_MAX) as i64 {
            let key = self.rng.range(1, KEYS);
            let id = self.shared.state().records.add_record(partition, key, transaction);
            ids.push(id);
            records.push(Record {
                transactional: transaction.is_some(),
                control: false,
                delete_horizon: false,
                partition_leader_epoch: -1,
                producer_id: producer.id,
                producer_epoch: producer.epoch,
                timestamp_type: TimestampType::Creation,
                offset,
                sequence: *sequence,
                timestamp: CREATE_TIME,
                key: Some(Bytes::from(format!("k{key}"))),
                value: Some(Bytes::copy_from_slice(&id.to_be_bytes())),
                headers: Default::default(),
            });
            *sequence += 1;
        }
        Batch { request: produce_request(partition, &records), ids }
    }

    /// Checks the offsets in a successful response.
    pub(super) fn on_acknowledged(&self, batch: &Batch, response: &ProduceResponse) {
        let first = response.responses[0].partition_responses[0].base_offset;
        for (offset, id) in (first..).zip(&batch.ids) {
            self.shared.state().records.on_stored(*id, offset, &self.shared.findings);
        }
    }
}

fn produce_request((topic, index): TopicPartition, records: &[Record]) -> ProduceRequest {
    let mut encoded = BytesMut::new();
    let options = RecordEncodeOptions { version: 2, compression: Compression::None };
    RecordBatchEncoder::encode(&mut encoded, records, &options).expect("the records are valid");
    let data =
        PartitionProduceData::default().with_index(index).with_records(Some(encoded.freeze()));
    let topic =
        TopicProduceData::default().with_name(topic_name(topic)).with_partition_data(vec![data]);
    ProduceRequest::default()
        .with_transactional_id(None)
        .with_acks(-1)
        .with_timeout_ms(5_000)
        .with_topic_data(vec![topic])
}
