//! New records, and the idempotent producer.

use std::collections::VecDeque;

use kafka_protocol::messages::{InitProducerIdRequest, ProduceRequest, ProduceResponse};
use kafka_protocol::records::Compression;

use super::INPUT;
use super::batches::{BatchHeader, COMPRESSIONS, NewRecord, ProducerEpoch};
use super::client::{Client, Target};
use super::connection::{Api, Connection};
use crate::invariants::kafka::{TABLE, TopicPartition, TransactionIndex};

/// Most unacknowledged batches of the idempotent producer.
const IN_FLIGHT_MAX: u64 = 5;
/// Most records per batch.
const BATCH_RECORDS_MAX: u64 = 3;
/// Number of distinct keys.
const KEYS: u64 = 6;
/// Percentage of responses that the idempotent producer loses with its connection.
const LOST_PERCENT: u64 = 5;
/// With shared topics, the percentage of tombstones among the records of the compacted topic.
const TOMBSTONE_PERCENT: u64 = 30;

/// A request with one batch, and its records.
pub(super) struct Batch {
    pub(super) request: ProduceRequest,
    pub(super) records: Vec<NewRecord>,
}

impl Client {
    /// Writes to one partition, with several batches in flight.
    pub(super) async fn produce_idempotently(mut self) {
        let Some(producer) = self.init_idempotent().await else { return };
        let mut window = VecDeque::new();
        let mut sequence = 0;
        let mut connection = None;
        while self.next_round().await {
            for _ in window.len() as u64..self.rng.range(1, IN_FLIGHT_MAX) {
                let records = self.new_records(INPUT, None);
                let compression = self.pick_compression();
                let header = BatchHeader {
                    partition: INPUT,
                    producer,
                    sequence,
                    is_transactional: false,
                    compression,
                };
                sequence += records.len() as i32;
                window.push_back(Batch { request: header.request(&records), records });
            }
            connection = self.send_window(&mut window, connection).await;
            if connection.is_none() {
                self.forget(&Target::Leader(INPUT));
            }
        }
    }

    pub(super) async fn init_idempotent(&mut self) -> Option<ProducerEpoch> {
        let request = InitProducerIdRequest::default().with_transactional_id(None);
        while self.next_round().await {
            if let Some(response) = self.attempt(&Target::Any, &request).await {
                let id = response.producer_id.0;
                let epoch = response.producer_epoch;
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
            let ids = Vec::from_iter(batch.records.iter().map(|record| record.id));
            self.log(&format!("records {ids:?}: error {code}"));
            if code != 0 {
                return None;
            }
            self.on_acknowledged(batch, &response);
            self.shared.count("idempotent batches", 1);
            window.pop_front();
        }
        Some(connection)
    }

    /// Samples and registers the records of a batch.
    pub(super) fn new_records(
        &mut self,
        partition: TopicPartition,
        transaction: Option<TransactionIndex>,
    ) -> Vec<NewRecord> {
        let has_tombstones = self.shared.plan.shares_topics && partition.0 == TABLE;
        let mut records = Vec::new();
        for _ in 0..self.rng.range(1, BATCH_RECORDS_MAX) {
            // With more keys, more tombstones stay the newest record of theirs.
            let key = self.rng.range(1, if has_tombstones { KEYS * 3 } else { KEYS });
            let is_tombstone = has_tombstones && self.rng.percent(TOMBSTONE_PERCENT);
            let id = self.shared.state().records.add_record(partition, key, transaction);
            if is_tombstone {
                self.shared.state().records.mark_tombstone(id);
                self.shared.count("tombstones", 1);
            }
            records.push(NewRecord { is_tombstone, ..NewRecord::new(id, key) });
        }
        records
    }

    pub(super) fn pick_compression(&mut self) -> Compression {
        if self.shared.plan.compresses { self.rng.pick(&COMPRESSIONS) } else { Compression::None }
    }

    /// Checks the offsets in a successful response.
    pub(super) fn on_acknowledged(&self, batch: &Batch, response: &ProduceResponse) {
        self.check_all_acks(&batch.request, response, batch.records.len());
        let first = response.responses[0].partition_responses[0].base_offset;
        for (offset, record) in (first..).zip(&batch.records) {
            self.shared.state().records.on_stored(record.id, offset, &self.shared.findings);
        }
    }
}
