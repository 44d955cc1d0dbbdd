//! Producers that the cluster does not know yet (rules Q9 and Y9).

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::ProduceRequest;
use kafka_protocol::records::Compression;

use super::batches::BatchHeader;
use super::client::{Client, Target};
use super::connection::Api;
use crate::invariants::kafka::{OUTPUTS, TopicPartition};

const PARTITION: TopicPartition = (OUTPUTS, 0);
/// Mean pauses between two idempotent producers, and between two transactional ids.
const PRODUCER_PAUSE_MS: u64 = 1_500;
const ID_PAUSE_MS: u64 = 60;
/// The number of the first transactional id that is used only once.
const FIRST_ID: u64 = 1_000;

impl Client {
    /// Starts producers whose first batch is damaged on its way, so that it needs a retry.
    pub(super) async fn overtake_first_batches(mut self) {
        while self.pause(PRODUCER_PAUSE_MS).await {
            if self.overtake_first_batch().await == Some(0) {
                let detail = "a batch was stored ahead of an earlier one that must be retried";
                self.shared.findings.violated("ProducedOnceInOrder", detail.to_owned());
            }
        }
    }

    /// Takes a new transactional id again and again, as a sink does for each checkpoint.
    pub(super) async fn use_up_ids(mut self) {
        let mut number = FIRST_ID;
        while self.pause(ID_PAUSE_MS).await {
            self.init_session(number).await;
            number += 1;
        }
    }

    /// Returns the error code of the second batch, if the first was refused as corrupt.
    async fn overtake_first_batch(&mut self) -> Option<i16> {
        let producer = self.init_idempotent().await?;
        let partition = PARTITION;
        let mut header = BatchHeader {
            partition,
            producer,
            sequence: 0,
            is_transactional: false,
            compression: Compression::None,
        };
        let records = self.new_records(partition, None);
        let mut first = header.request(&records);
        let batch = first.topic_data[0].partition_data[0].records.as_mut()?;
        let mut damaged = batch.to_vec();
        *damaged.last_mut()? ^= 1;
        *batch = Bytes::from(damaged);
        header.sequence = records.len() as i32;
        let second = header.request(&self.new_records(partition, None));

        self.forget(&Target::Leader(partition));
        let address = self.locate(&Target::Leader(partition)).await?;
        let mut connection = self.connect(address).await?;
        connection.send(&first).await?;
        connection.send(&second).await?;
        let code = ProduceRequest::error_code(&connection.receive::<ProduceRequest>().await?);
        if code != ResponseError::CorruptMessage.code() {
            return None;
        }
        self.shared.count("overtaking batches", 1);
        Some(ProduceRequest::error_code(&connection.receive::<ProduceRequest>().await?))
    }
}
