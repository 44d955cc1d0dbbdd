//! Client requests to a shard, and their responses.
//!
//! `target` selects the shard and partition for a request; `token` defines the ack tokens that
//! identify delivered messages.

mod local;
mod target;
mod token;
mod zone;

use std::hash::Hash;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::command::{CommandResponse, PartitionCommand};
use super::log::{PublishRequest, Record};
use super::status::ShardStatus;
use crate::cluster::subscription::Filter;
use crate::error::Refused;
use crate::ids::{MessageId, Offset, PartitionId, RequestId, ShardId, SubscriptionId, TopicName};
use crate::time::WallTime;
pub use local::{LocalRequest, LogRead, LogWatch, PRODUCER_BATCH_MESSAGES_MAX, ProducerBatch};
pub use target::{Routed, entry_partition, entry_shard, peer_entry_shard, target, target_of};
pub(crate) use token::TokenStamp;
pub use token::{AckToken, BadToken, ClientToken, Delivered, TokenScope};
pub use zone::{ReplicaFetch, follower_in_zone};

/// A client request to a shard.
#[derive(Clone, Debug, Hash)]
#[expect(clippy::large_enum_variant, reason = "most requests are publishes")]
pub enum Request {
    /// Publish one message.
    Publish(PublishRequest),
    /// Publish several messages independently, with one response for all.
    PublishBatch(Vec<PublishRequest>, Routed),
    /// Read messages without a subscription.
    Fetch {
        /// The topic.
        topic: TopicName,
        /// The partition's number within the topic.
        partition: u32,
        /// The start position.
        from: FetchFrom,
        /// Maximum number of messages.
        count_max: usize,
        /// Maximum time to wait for the first message.
        wait: Duration,
    },
    /// Remove the oldest messages of a partition.
    Trim {
        /// The topic.
        topic: TopicName,
        /// The partition's number within the topic.
        partition: u32,
        /// The partition to which `below` refers. The trim is refused if the topic and number name
        /// another one. `None` selects the one that they name when the request arrives.
        of: Option<PartitionId>,
        /// The first offset to keep.
        below: Offset,
    },
    /// Lease messages of a subscription, each until its acknowledgement deadline.
    Pull {
        /// The subscription.
        subscription: SubscriptionId,
        /// Maximum number of messages.
        count_max: usize,
        /// Maximum time to wait for the first message.
        wait: Duration,
        /// The token of the last message that a group member received from each partition, if it
        /// pipelines its pulls. Where a token names the last message sent, the pull continues the
        /// previous one, whose leases then do not hold back later messages of their keys. A stream
        /// must name the token in every pull, because a redelivery may repeat a token.
        received: Vec<AckToken>,
        /// Set if the messages may wait in the consumer's buffer, so that the expiry of their
        /// leases counts no attempt (rule S10).
        prefetch: Option<PrefetchOptions>,
    },
    /// Ack, nack, extend or release delivered messages.
    Settle {
        /// The subscription.
        subscription: SubscriptionId,
        /// The messages' ack tokens.
        tokens: Vec<AckToken>,
        /// The settlement to apply.
        settlement: Settlement,
    },
    /// Wait until a subscription has messages in the partitions that this node leads. Only other
    /// nodes send this; clients pull.
    Await {
        /// The subscription.
        subscription: SubscriptionId,
        /// Maximum time to wait.
        duration: Duration,
        /// The time for which the sender's oldest pull has waited, which gives the request its
        /// place among the waiting pulls (rule S12).
        waited: Duration,
    },
    /// Return the shard's status and counters.
    Describe,
    /// Execute a command at the leader of one partition.
    Command(Box<PartitionCommand>),
    /// A request to this node's replicas, which is not routed to their leaders.
    Local(Box<LocalRequest>),
}

/// The random id of a client's stream, with which leaders label the leases of that stream.
pub type StreamId = NonZeroU64;

/// The options of a pull that prefetches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PrefetchOptions {
    /// The stream that pulls, if any.
    pub stream: Option<StreamId>,
    /// Whether the response already has messages of another partition, and so takes no suspect.
    pub(crate) is_filling: bool,
}

impl PrefetchOptions {
    /// The options for a pull of `stream`.
    #[must_use]
    pub fn of_stream(stream: StreamId) -> Self {
        Self { stream: Some(stream), is_filling: false }
    }
}

impl Request {
    /// Builds a pull that continues no earlier one, and does not prefetch.
    #[must_use]
    pub fn pull(subscription: SubscriptionId, count_max: usize, wait: Duration) -> Self {
        Self::pull_after(subscription, count_max, wait, Vec::new())
    }

    /// Builds a pull that does not prefetch.
    #[must_use]
    pub fn pull_after(
        subscription: SubscriptionId,
        count_max: usize,
        wait: Duration,
        received: Vec<AckToken>,
    ) -> Self {
        Self::Pull { subscription, count_max, wait, received, prefetch: None }
    }
}

/// The start position of a fetch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum FetchFrom {
    /// This offset, or the first retained one if that is later.
    Offset(Offset, FetchOptions),
    /// The first message stored at or after this time.
    Time(WallTime),
    /// The message with this id, which must be in the dedup window.
    Id(MessageId),
}

/// The options of a fetch by offset.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct FetchOptions {
    /// Whether whole packs are returned as they are stored.
    pub keeps_packs: bool,
    /// If set, only the messages that pass any of the filters are returned, even if they have
    /// expired. A page may be empty although it has advanced.
    pub filters: Option<Arc<[Filter]>>,
    /// The number of partitions in the reader's view; 0 if that shows no move in the topic. If set,
    /// the fetch is refused at a barrier that this view cannot account for (rule V10).
    pub donors: Option<u32>,
    /// Whether to also return the delayed messages that retention has carried out of the log (rule
    /// T5). A page may be empty although it has advanced. Needs feature level 11.
    pub includes_carried: bool,
}

impl FetchFrom {
    /// Reads every message from an offset.
    #[must_use]
    pub fn offset(offset: Offset) -> Self {
        Self::Offset(offset, FetchOptions::default())
    }

    /// Reads whole packs from an offset.
    #[must_use]
    pub fn packs(offset: Offset) -> Self {
        Self::Offset(offset, FetchOptions { keeps_packs: true, ..FetchOptions::default() })
    }

    /// Reads the messages that pass any of the filters, from an offset.
    #[must_use]
    pub fn matching(offset: Offset, filters: Arc<[Filter]>) -> Self {
        Self::Offset(offset, FetchOptions { filters: Some(filters), ..FetchOptions::default() })
    }

    /// The offset of a fetch without options, which is the only kind that a follower serves.
    #[must_use]
    pub fn plain_offset(&self) -> Option<Offset> {
        match self {
            Self::Offset(offset, options) if *options == FetchOptions::default() => Some(*offset),
            Self::Offset(..) | Self::Time(_) | Self::Id(_) => None,
        }
    }
}

/// A consumer's decision about a delivered message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Settlement {
    /// The message was processed, and is not redelivered.
    Ack,
    /// The message was not processed, and is redelivered after a delay.
    Nack {
        /// The delay; `None` uses the subscription's backoff.
        delay: Option<Duration>,
        /// Whether to dead-letter the message instead of redelivering it.
        dead_letter: bool,
    },
    /// The message is still being processed, and its lease is extended.
    Extend {
        /// The time from now to the new deadline; `None` uses the subscription's `ack_wait`.
        by: Option<Duration>,
    },
    /// No handler received the message. It is available again at once, as the same attempt.
    Release,
    /// Changes nothing, and is accepted if the stream has a lease in the token's partition.
    Probe(StreamId),
    /// Ends the leases that a broken stream has in the token's partition. That of a suspect ends,
    /// and counts as an attempt, only if the token names it.
    Disconnect(StreamId),
}

/// The response to a [`Request`]. Every request gets exactly one.
#[derive(Clone, Debug, Hash)]
pub enum Response {
    /// The message is stored at the topic's durability level; by default, on every ISR member.
    Published {
        /// The partition's number within the topic.
        partition: u32,
        /// The message's offset.
        offset: Offset,
        /// Whether the message was a duplicate. If so, `offset` is that of the original.
        duplicate: bool,
    },
    /// The outcome of each message of a batch, in order: published, refused or unknown.
    Batch(Vec<Response>),
    /// Committed messages, ascending.
    Fetched {
        /// The partition.
        of: PartitionId,
        /// The partition's number within the topic.
        partition: u32,
        /// The messages.
        records: Vec<Record>,
        /// The offset at which to continue.
        next: Offset,
        /// The first retained offset.
        start: Offset,
        /// The offset of the next message to be committed.
        end: Offset,
    },
    /// The oldest messages were removed.
    Trimmed {
        /// The first retained offset.
        start: Offset,
    },
    /// Leased messages of a subscription; empty if the wait timed out.
    Pulled(Vec<Delivered>),
    /// The settlement was applied.
    Settled {
        /// The number of settled messages.
        count: u32,
        /// Tokens that match no message of this subscription, or whose lease has ended.
        expired: Vec<AckToken>,
    },
    /// Whether the subscription has messages to deliver.
    Available(bool),
    /// The shard's status and counters.
    Described(Box<ShardStatus>),
    /// The request was rejected, and has no effect.
    Refused(Refused),
    /// The outcome is unknown. Retry with the same message id to find out.
    Unknown,
    /// The command succeeded.
    Command(Box<CommandResponse>),
}

/// The destination of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum ReplyTo {
    /// A client's request.
    Client(RequestId),
    /// A pull that started on this shard, identified by its id.
    Pull(RequestId),
    /// A dead letter that this shard is publishing, identified by its id.
    DeadLetter(RequestId),
    /// No destination: the node published an event of its own, and the response is dropped.
    Discard,
    /// One message of a batch of this shard: the id of the batch and the index of the message.
    BatchItem(RequestId, u32),
    /// Another shard, with that shard's id for the request.
    Shard(ShardId, RequestId),
    /// Another node's request.
    Peer(RequestId),
    /// A request that this shard forwarded to another node earlier, and now retries locally.
    Forwarded(RequestId),
    /// A group of ordered publishes of this shard.
    Group(RequestId),
    /// A command of a key range move that a partition of this shard sent.
    Range(RequestId),
}
