//! Client requests to a shard, and their responses.

mod target;
mod token;

use std::hash::Hash;
use std::time::Duration;

pub use self::target::{Routed, entry_shard, target, target_of};
pub use self::token::{AckToken, ClientToken, Delivered, TokenScope};
use super::log::{Record, Submission};
use super::status::ShardStatus;
use crate::error::Refused;
use crate::ids::{MessageId, Offset, PartitionId, RequestId, ShardId, SubscriptionId, TopicName};
use crate::time::WallTime;
pub use target::slot;
pub use token::BadToken;

/// What a client asks of a shard.
#[derive(Clone, Debug, Hash)]
pub enum Request {
    /// Store one message.
    Publish(Submission),
    /// Store several messages, each as if it had come alone; one answer for all of them.
    PublishBatch(Vec<Submission>, Routed),
    /// Read messages without a subscription.
    Fetch {
        /// The topic.
        topic: TopicName,
        /// The number of the partition within the topic.
        partition: u32,
        /// Where to begin.
        from: FetchFrom,
        /// How many messages at most.
        count_max: usize,
        /// How long to wait for the first one.
        wait: Duration,
    },
    /// Remove the oldest messages of a partition.
    Trim {
        /// The topic.
        topic: TopicName,
        /// The number of the partition within the topic.
        partition: u32,
        /// The first offset that stays.
        below: Offset,
    },
    /// Take messages of a subscription; each is leased until its acknowledgement deadline.
    Pull {
        /// The subscription.
        subscription: SubscriptionId,
        /// How many messages at most.
        count_max: usize,
        /// How long to wait for the first one.
        wait: Duration,
    },
    /// Say what is to become of delivered messages.
    Settle {
        /// The subscription.
        subscription: SubscriptionId,
        /// The tokens that came with the messages.
        tokens: Vec<AckToken>,
        /// What is to become of them.
        verdict: Verdict,
    },
    /// Say when there is something of a subscription in the partitions that this node leads. Nodes
    /// ask one another; clients pull.
    Await {
        /// The subscription.
        subscription: SubscriptionId,
        /// How long to wait for it.
        lasts: Duration,
    },
    /// Tell what the shard holds and has counted.
    Describe,
}

/// Where a fetch begins.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum FetchFrom {
    /// At this offset, or at the first one that is retained.
    Offset(Offset),
    /// At the first message stored at this time or later.
    Time(WallTime),
    /// At the message with this id, which the window must remember.
    Id(MessageId),
}

/// What is to become of a delivered message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// It is done: it does not come again.
    Ack,
    /// It is not done: it comes again, after a pause.
    Nack {
        /// The pause; `None` is the subscription's own.
        delay: Option<Duration>,
        /// It does not come again but becomes a dead letter.
        dead_letter: bool,
    },
    /// It is being worked on: its deadline moves.
    Extend {
        /// The time from now to the deadline; `None` is the subscription's own.
        by: Option<Duration>,
    },
    /// Nobody received it: it is ready at once, for the same delivery.
    Release,
}

/// What became of a [`Request`]: exactly one of these, for every request.
#[derive(Clone, Debug, Hash)]
pub enum Response {
    /// The message is committed: every member of the set that counts has it durably.
    Published {
        /// The number of the partition within the topic.
        partition: u32,
        /// Its offset there.
        offset: Offset,
        /// Whether the id was known, so that this is the first one's offset.
        duplicate: bool,
    },
    /// What became of each message of a batch, in their order: published, refused or unknown.
    Batch(Vec<Response>),
    /// Committed messages, ascending.
    Fetched {
        /// The partition.
        of: PartitionId,
        /// The number of the partition within the topic.
        partition: u32,
        /// The messages.
        records: Vec<Record>,
        /// Where to go on.
        next: Offset,
        /// The first offset that is retained.
        start: Offset,
        /// The offset that the next committed message will have.
        end: Offset,
    },
    /// The oldest messages are gone.
    Trimmed {
        /// The first offset that is retained.
        start: Offset,
    },
    /// Messages of a subscription, each leased; none when the wait ended without any.
    Pulled(Vec<Delivered>),
    /// Verdicts were taken.
    Settled {
        /// Of how many messages.
        count: u32,
        /// Tokens that name no message of this subscription, or none that is leased any more.
        expired: Vec<AckToken>,
    },
    /// Whether there is something of the subscription.
    Available(bool),
    /// What the shard holds and has counted.
    Described(Box<ShardStatus>),
    /// It did not happen and will not.
    Refused(Refused),
    /// It may have happened or may yet; the same request again, under the same id, finds out.
    Unknown,
}

/// Where an answer goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum ReplyTo {
    /// To a client's request.
    Client(RequestId),
    /// To a pull of this shard, which asks this shard too.
    Own(RequestId),
    /// To a dead letter that this shard has stored, under its name for it.
    Grave(RequestId),
    /// Nowhere: the node told something.
    Nobody,
    /// To one message of a batch of this shard, under its name for the batch.
    Item(RequestId, u32),
    /// To another shard, under its name for the request.
    Shard(ShardId, RequestId),
    /// To another node's request.
    Peer(RequestId),
    /// To a request of this shard that was handed to other nodes before and is served here now.
    Errand(RequestId),
    /// To a group of ordered publishes of this shard.
    Group(RequestId),
}
