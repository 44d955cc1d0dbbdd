//! Describes and expires the Kafka producers of a partition.

use serde::{Deserialize, Serialize};

use super::state::State;
use super::transactions::LatestTransaction;
use crate::ids::{KafkaProducer, Offset, ProducerId};

/// A Kafka producer that has written to a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ActiveProducer {
    /// The id, and the epoch of the latest batch or marker.
    pub producer: KafkaProducer,
    /// The sequence number of the last message in that epoch.
    pub last_sequence: Option<u64>,
    /// The latest transaction.
    pub transaction: LatestTransaction,
    /// The first offset of the open transaction.
    pub transaction_start: Option<Offset>,
}

impl State {
    pub(crate) fn active_producers(&self) -> Vec<ActiveProducer> {
        let described = self.writers.stored().iter().filter_map(|(writer, state)| {
            let id = writer.as_str().strip_prefix(KafkaProducer::WRITER_PREFIX)?.parse().ok()?;
            let transaction = self.transactions.latest(writer);
            let epoch = transaction.epoch.max(state.epoch.try_into().ok()?);
            Some(ActiveProducer {
                producer: KafkaProducer { id, epoch },
                last_sequence: state.next_sequence(epoch.into()).checked_sub(1),
                transaction,
                transaction_start: self.transactions.start_of(writer),
            })
        });
        described.collect()
    }

    /// The Kafka producers without an open transaction whose latest message is below `below`.
    pub(crate) fn idle_producers(&self, below: Offset) -> Vec<ProducerId> {
        let idle = self.writers.stored().iter().filter(|(id, writer)| {
            id.as_str().starts_with(KafkaProducer::WRITER_PREFIX)
                && writer.last() < Some(below)
                && !self.transactions.latest(id).is_open
        });
        idle.map(|(id, _)| id.clone()).collect()
    }

    pub(super) fn expire_producers(&mut self, below: Offset) {
        for id in self.idle_producers(below) {
            self.writers.remove(&id);
        }
    }
}
