//! Requests to the transaction coordinator, and its replies. They are sent between nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::broker::request::Request;
use crate::cluster::metadata::View;
use crate::cluster::topic::TopicConfig;
use crate::ids::{ChangeIndex, IdHash, KafkaProducer, PartitionId, SubscriptionId, TopicName};
use crate::tasks::runtime::call_request;
use crate::time::WallTime;
use crate::wire;

/// The topic whose partitions hold the state of the transaction coordinators.
pub const TRANSACTIONS_TOPIC: &str = "_sys.transactions";
/// The number of partitions of [`TRANSACTIONS_TOPIC`]. It never changes.
pub const TRANSACTIONS_PARTITIONS: u32 = 4;
/// The default of the longest transaction timeout, which the front end checks.
pub const TRANSACTION_TIMEOUT_MAX: Duration = Duration::from_secs(15 * 60);
/// The maximum number of partitions and groups in one transaction. They must also fit in one row.
pub const PARTICIPANTS_MAX: usize = 65_536;

/// A request to the coordinator of a transactional id. Every request is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TransactionRequest {
    /// The transactional id, escaped like the name of a group.
    pub id: SubscriptionId,
    /// The action.
    pub action: TransactionAction,
}

/// The action of a [`TransactionRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum TransactionAction {
    /// Fences earlier producers, ends their transaction, and replies with
    /// [`TransactionReply::Producer`].
    Init(InitProducer),
    /// Adds participants to the open transaction, or to a new one. Replies with
    /// [`TransactionReply::Done`] once they accept the producer's writes.
    Add(KafkaProducer, #[serde(with = "wire::tagged::compact")] BTreeSet<Participant>),
    /// Ends the open transaction. [`TransactionReply::Done`] means that the outcome is final.
    End(KafkaProducer, Outcome),
    /// Ends the transaction together with its epoch (rule Y8), and replies with
    /// [`TransactionReply::Producer`]. The number is a random producer id, used if the epochs are
    /// exhausted.
    EndEpoch(KafkaProducer, Outcome, u64),
    /// Replies with a list that has the id's [`TransactionSummary`], if there is one.
    Describe,
    /// Replies with a page of the summaries after an id, without participants.
    List(Option<SubscriptionId>),
}

/// The arguments of [`TransactionAction::Init`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct InitProducer {
    /// The time after its start at which a transaction is aborted.
    pub timeout: Duration,
    /// The identity of a running producer that asks for a new epoch (KIP-360).
    pub current: Option<KafkaProducer>,
    /// A random producer id, used if the transactional id is new or its epochs are exhausted.
    pub fresh_id: u64,
    /// A random number by which the coordinator recognizes a repeat of this request.
    pub nonce: u64,
}

/// A receiver of a transaction's markers. This is a stored form: append new variants at the end.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Participant {
    /// A partition to which the transaction writes.
    Partition {
        /// The partition's id, which tells it from one of a re-created topic.
        id: PartitionId,
        /// The topic.
        topic: TopicName,
        /// The partition's number within the topic.
        number: u32,
    },
    /// A consumer group whose offsets the transaction commits.
    Group {
        /// The group.
        id: SubscriptionId,
        /// The metadata change that created the group.
        created: ChangeIndex,
    },
}

/// The end of a transaction. This is a stored form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Outcome {
    /// The writes take effect.
    Commit,
    /// The writes are discarded.
    Abort,
}

/// The coordinator's reply. It reports only committed state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum TransactionReply {
    /// The identity with which the producer continues.
    Producer(KafkaProducer),
    /// The request succeeded.
    Done,
    /// The request failed.
    Refused(TransactionError),
}

/// The reason for [`TransactionReply::Refused`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum TransactionError {
    /// The request has not completed, and may have had part of its effect. The producer repeats it.
    Busy,
    /// The transactional id is unknown, or has another producer id.
    UnknownProducer,
    /// The producer's epoch is not the current one.
    Fenced,
    /// No transaction is open, and the latest one did not have the requested outcome.
    InvalidState,
    /// The timeout is zero, or above the maximum.
    InvalidTimeout,
    /// The transaction would have more than [`PARTICIPANTS_MAX`] participants, or exceed its row.
    TooManyParticipants,
}

/// A transactional id and its latest transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TransactionSummary {
    /// The transactional id, escaped.
    pub id: SubscriptionId,
    /// The current producer.
    pub producer: KafkaProducer,
    /// The timeout.
    pub timeout: Duration,
    /// The outcome, once it is decided.
    pub outcome: Option<Outcome>,
    /// Whether the transaction is open, or some participant may not know its outcome.
    pub is_active: bool,
    /// The start of an open transaction; otherwise the time of the last change.
    pub since: WallTime,
    /// The participants of an active transaction.
    #[serde(with = "wire::tagged::compact")]
    pub participants: BTreeSet<Participant>,
}

/// Returns [`TRANSACTIONS_TOPIC`] as a name.
#[must_use]
pub fn transactions_topic() -> TopicName {
    TRANSACTIONS_TOPIC.parse().expect("a valid topic name")
}

/// Returns the configuration of [`TRANSACTIONS_TOPIC`]: compacted, and kept forever.
#[must_use]
pub fn transactions_topic_config() -> TopicConfig {
    let partitions = TRANSACTIONS_PARTITIONS;
    TopicConfig { partitions, retention: None, compaction: true, ..TopicConfig::default() }
}

impl TransactionRequest {
    /// Returns the number of the partition of [`TRANSACTIONS_TOPIC`] that coordinates an id.
    #[must_use]
    pub fn partition_of(id: &SubscriptionId) -> u32 {
        (IdHash::of(id.as_str().as_bytes()).slot() % u64::from(TRANSACTIONS_PARTITIONS)) as u32
    }

    /// Builds the shard request that reaches the coordinator, at a feature level.
    #[must_use]
    pub fn to_request(&self, level: u32) -> Request {
        self.to_coordinator(Self::partition_of(&self.id), level)
    }

    /// Builds the shard request for [`TransactionAction::List`] at one coordinator.
    #[must_use]
    pub fn listing(partition: u32, after: Option<SubscriptionId>, level: u32) -> Request {
        let id = "-".parse().expect("a valid name");
        Self { id, action: TransactionAction::List(after) }.to_coordinator(partition, level)
    }

    fn to_coordinator(&self, partition: u32, level: u32) -> Request {
        call_request(transactions_topic(), partition, wire::encode_at(level, self), true)
    }
}

impl Participant {
    /// Whether the participant was deleted. A view from before its creation does not say so.
    pub(super) fn is_deleted(&self, view: &View) -> bool {
        match self {
            Self::Partition { id, .. } => view.partitions.has_deleted(*id),
            Self::Group { id, created } => {
                let found = view.subscriptions.get(id).map(|group| group.created);
                view.version >= *created && found != Some(*created)
            }
        }
    }
}
