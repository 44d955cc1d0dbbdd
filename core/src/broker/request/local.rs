//! Requests that only the receiving node serves.
//!
//! They are never forwarded or retried, so a client's pipelined batches keep their order. A shard
//! that does not lead the partition rejects them as not ready. A read or a watch may also accept an
//! in-sync follower (rule R10).

use std::time::Duration;

use super::{AckToken, ReplicaFetch, Settlement};
use crate::broker::command::{APPEND_BATCH_BYTES_MAX, is_one_large_payload};
use crate::broker::log::{Isolation, Message, PACK_MESSAGES_MAX, PAYLOAD_BYTES_MAX, Pack};
use crate::error::AppendError;
use crate::ids::{KafkaProducer, NUMBER_MAX, Offset, PartitionId, Source, SubscriptionId};
use crate::time::WallTime;

/// The maximum number of messages in a [`ProducerBatch`].
pub const PRODUCER_BATCH_MESSAGES_MAX: usize = PACK_MESSAGES_MAX as usize;

/// An upper bound of the bytes that storing and replicating a message as an entry add to it.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// A request to partitions that this node leads, or to their in-sync followers.
#[derive(Clone, Debug, Hash)]
pub enum LocalRequest {
    /// Append a batch atomically. The response is that of an append.
    Produce(PartitionId, Box<ProducerBatch>),
    /// Read messages without waiting. The response is that of a fetch.
    Read(PartitionId, LogRead),
    /// Wait for messages in any of several partitions of one shard. The response has their bounds.
    Watch(LogWatch),
    /// A fetch from the replica on this node or on another.
    ReplicaFetch(ReplicaFetch),
    /// Describe the Kafka producers that a partition knows.
    Producers(PartitionId),
    /// Lease up to this many messages of a subscription from one partition, without waiting. The
    /// response is that of a pull.
    Acquire(PartitionId, SubscriptionId, usize),
    /// Settle leases of a subscription in one partition. The response is that of a settle request,
    /// and follows the commit of the acknowledgements and nacks (rule Q18).
    Settle(PartitionId, SubscriptionId, Vec<(AckToken, Settlement)>),
}

impl LocalRequest {
    /// The partition whose shard serves the request.
    #[must_use]
    pub fn partition(&self) -> Option<PartitionId> {
        match self {
            Self::Produce(partition, _)
            | Self::Acquire(partition, ..)
            | Self::Settle(partition, ..)
            | Self::Producers(partition)
            | Self::Read(partition, _) => Some(*partition),
            Self::ReplicaFetch(fetch) => Some(fetch.partition),
            Self::Watch(watch) => watch.positions.first().map(|(partition, _)| *partition),
        }
    }
}

/// A record batch of a Kafka producer.
#[derive(Clone, Debug, Hash)]
pub struct ProducerBatch {
    /// The producing client.
    pub source: Source,
    /// The messages, which have no ids; at least one.
    pub messages: Vec<Message>,
    /// An idempotent producer, and the sequence number of the first message modulo 2³¹.
    pub producer: Option<(KafkaProducer, u32)>,
    /// Whether the batch belongs to the producer's open transaction.
    pub is_transactional: bool,
    /// Whether the producer asks for an acknowledgement by all in-sync replicas.
    pub needs_replicas: bool,
    /// If set, it holds the messages, and `messages` is empty.
    pub pack: Option<Pack>,
    /// Whether any sequence number is accepted if the partition does not know the producer
    /// (rule Q9).
    pub resumes: bool,
}

impl ProducerBatch {
    /// The size of the messages' keys, headers and payloads.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.messages.iter().map(Message::bytes).sum()
    }

    /// Checks the rules that do not depend on the partition.
    ///
    /// # Errors
    ///
    /// Returns the first rule that the batch breaks.
    pub fn validate(&self) -> Result<(), AppendError> {
        let is_out_of_range = |one: &Message| one.created > Some(WallTime(NUMBER_MAX));
        // Each message may become a dead letter by itself.
        let fits_alone = |one: &Message| is_one_large_payload(std::slice::from_ref(one), 0);
        // A batch is replicated whole (rule A1), so it may be only as large as the largest entry.
        let overhead = self.messages.len().saturating_sub(1) * ENTRY_OVERHEAD_BYTES;
        if self.messages.is_empty() {
            Err(AppendError::Empty)
        } else if self.messages.len() > PRODUCER_BATCH_MESSAGES_MAX {
            Err(AppendError::TooManyMessages(PRODUCER_BATCH_MESSAGES_MAX as u64))
        } else if self.bytes() + overhead > PAYLOAD_BYTES_MAX {
            Err(AppendError::TooLarge(PAYLOAD_BYTES_MAX as u64))
        } else if !self.messages.iter().all(fits_alone) {
            Err(AppendError::TooLarge(APPEND_BATCH_BYTES_MAX as u64))
        } else if self.messages.iter().any(is_out_of_range) {
            Err(AppendError::OutOfRange)
        } else if self.is_transactional && self.producer.is_none() {
            Err(AppendError::TransactionState)
        } else {
            Ok(())
        }
    }
}

/// A read of one partition.
#[derive(Clone, Copy, Debug, Hash)]
pub struct LogRead {
    /// The first offset, or the first retained one if that is later.
    pub from: Offset,
    /// If set, skips the messages that are known to have been created before this time.
    pub created_since: Option<WallTime>,
    /// The isolation level.
    pub isolation: Isolation,
    /// The maximum size of the entries, in bytes. The first one may exceed it.
    pub bytes_max: usize,
    /// Whether whole Kafka batches are returned as the packs that store them.
    pub keeps_packs: bool,
    /// Whether an in-sync follower also serves the read.
    pub accepts_follower: bool,
}

/// A wait until a read of any of some partitions would return messages or fail.
#[derive(Clone, Debug, Hash)]
pub struct LogWatch {
    /// The reader. It has at most one watch per shard: a new one ends the previous one.
    pub reader: u64,
    /// The partitions, each with the reader's next offset.
    pub positions: Vec<(PartitionId, Offset)>,
    /// The isolation level.
    pub isolation: Isolation,
    /// The maximum time to wait.
    pub wait: Duration,
    /// Whether in-sync followers also serve the watch.
    pub accepts_follower: bool,
}
