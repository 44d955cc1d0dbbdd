//! Inputs and effects of the shard state machine.
//!
//! The driver performs effects in order and decides nothing. Matches over these enums have no
//! catch-all arm, so a new variant must be handled everywhere before the code compiles.

mod archive;

use core::net::SocketAddr;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

pub use self::archive::{ArchiveDone, ArchiveWork, Recalled};
use super::log::{Record, Segment, Store};
use super::replication::message::ReplicaMessage;
use super::request::{Request, Response};
use super::rpc::{Answer, Ask, CallFailed};
use crate::cluster::ClusterClock;
use crate::cluster::event::Report;
use crate::cluster::message::AskLogEnds;
use crate::cluster::metadata::View;
use crate::cluster::origin::Home;
use crate::error::Unreadable;
use crate::ids::{
    Boot, ClusterId, DiskId, EntryIndex, Offset, PartitionId, ReadId, RequestId, ShardId,
    SubscriptionId,
};
use crate::state_machine::DiskSpace;
use crate::time::WallTime;

/// What happened to a shard.
#[derive(Clone, Debug, Hash)]
pub enum ShardInput {
    /// Control shows a newer view of the metadata.
    Viewed(Arc<View>),
    /// Cluster time goes on like this.
    Timed(ClusterClock),
    /// A client asks for something.
    Requested {
        /// Names the request in the reply.
        id: RequestId,
        /// What is asked.
        request: Request,
    },
    /// Another shard sent something.
    Received {
        /// Which shard.
        from: ShardId,
        /// What it sent.
        message: Message,
    },
    /// Another node asks for something, for one of its clients.
    Asked {
        /// Names the request in the answer.
        id: RequestId,
        /// Which node.
        from: DiskId,
        /// What it asks.
        ask: Ask,
    },
    /// What another node was asked has its outcome.
    Called {
        /// The call.
        call: RequestId,
        /// What the node answered, or why there is no answer.
        result: Result<Answer, CallFailed>,
    },
    /// The replicas of another node say something to those of this one.
    Replicated {
        /// Which run of which node.
        from: (DiskId, Boot),
        /// What, to which partition.
        messages: Vec<(PartitionId, ReplicaMessage)>,
    },
    /// The controller asks what logs end with; a report of this shard's answers.
    LogEndsAsked {
        /// Where the controller is.
        by: DiskId,
        /// The question, about partitions of any shard.
        ask: AskLogEnds,
    },
    /// What was to be stored of these partitions is on the disk, synced, up to and including the
    /// number named.
    Stored(Vec<(PartitionId, u64)>),
    /// A read that was asked for ended.
    ReadDone {
        /// The read.
        read: ReadId,
        /// What the disk gave.
        result: Result<Vec<Record>, Unreadable>,
    },
    /// A search that was asked for ended.
    Sought {
        /// The search.
        read: ReadId,
        /// The offset of the first message that is not older; `None` where all are.
        result: Result<Option<Offset>, Unreadable>,
    },
    /// What was wanted of the object store has its outcome.
    Archived {
        /// The partition.
        partition: PartitionId,
        /// The number of the work.
        number: u64,
        /// What has come of it, or why it is not done.
        result: Result<ArchiveDone, String>,
    },
    /// The disk began or ceased to take writes.
    DiskSpace(DiskSpace),
    /// A sync failed. It is the last input: nothing is answered after it.
    DiskFailed,
    /// The time that `wakeup` named has come.
    Woke,
}

/// What a shard wants done.
#[derive(Clone, Debug, Hash)]
pub enum ShardEffect {
    /// Write this to the disk and sync it; `Stored` answers.
    Store(Store),
    /// Read messages from the disk; `ReadDone` answers.
    Read {
        /// Names the read in the answer.
        read: ReadId,
        /// The partition.
        partition: PartitionId,
        /// The first message wanted; the read begins at the first one not below it.
        from: Offset,
        /// Nothing below this index is there any more.
        first: EntryIndex,
        /// Nothing at or above this index is wanted.
        below: EntryIndex,
        /// How many messages at most.
        count_max: usize,
        /// How many bytes at most, but always one message.
        bytes_max: usize,
    },
    /// Read entries from the disk as they are stored, for a follower; `ReadDone` answers.
    Scan {
        /// Names the read in the answer.
        read: ReadId,
        /// The partition.
        partition: PartitionId,
        /// The first entry.
        from: EntryIndex,
        /// How many bytes at most, but always one entry.
        bytes_max: usize,
    },
    /// Find the first message that is not older than a time; `Sought` answers.
    Seek {
        /// Names the search in the answer.
        read: ReadId,
        /// The partition.
        partition: PartitionId,
        /// The time.
        at: WallTime,
        /// Nothing below this index is there any more.
        first: EntryIndex,
        /// Nothing at or above this index is wanted.
        below: EntryIndex,
    },
    /// Do something in the object store; `Archived` answers.
    Archive {
        /// The partition.
        partition: PartitionId,
        /// Names the work in the answer.
        number: u64,
        /// The cluster, whose objects are apart from those of others.
        cluster: ClusterId,
        /// What to do.
        work: ArchiveWork,
    },
    /// Read what is in the object store alone; `ReadDone` or `Sought` answers.
    Recall {
        /// Names the read in the answer.
        read: ReadId,
        /// The partition.
        partition: PartitionId,
        /// Whose the object is: the partition's own, or what it was restored from.
        home: Home,
        /// Where it is.
        segment: Segment,
        /// What is wanted of it.
        wanted: Recalled,
    },
    /// Forget a partition: its entries and its state.
    Erase {
        /// The partition.
        partition: PartitionId,
    },
    /// Carry a message to another shard, in order per pair of shards.
    Send {
        /// To whom.
        to: ShardId,
        /// What.
        message: Message,
    },
    /// Answer a request.
    Reply {
        /// The request.
        id: RequestId,
        /// The answer.
        response: Response,
    },
    /// Answer what another node asked.
    Answer {
        /// The request.
        id: RequestId,
        /// The answer.
        answer: Answer,
    },
    /// Ask another node; `Called` answers, once, and not much later than `wait` from now.
    Call {
        /// Names the call in the answer.
        call: RequestId,
        /// Which node.
        to: DiskId,
        /// Where it is reached.
        address: SocketAddr,
        /// What it is asked.
        ask: Ask,
        /// How long to wait for the answer.
        wait: Duration,
    },
    /// Carry a message to the same partition's replica on another node, or lose it.
    Tell {
        /// Which node.
        to: DiskId,
        /// Where it is reached.
        address: SocketAddr,
        /// The partition.
        partition: PartitionId,
        /// What.
        message: ReplicaMessage,
    },
    /// Tell control.
    Report(Report),
}

/// What shards send one another.
#[derive(Clone, Debug, Hash)]
pub enum Message {
    /// A request that belongs to the receiver; it answers with `Answer` under the same id.
    Forward {
        /// The sender's name for it.
        id: RequestId,
        /// The request, as the client made it.
        request: Request,
    },
    /// What became of a forwarded request.
    Answer {
        /// The receiver's name for it.
        id: RequestId,
        /// The answer.
        response: Response,
    },
    /// Tell me, once, when this subscription has something to deliver.
    Watch {
        /// The sender's name for the wait.
        id: RequestId,
        /// The subscription.
        subscription: SubscriptionId,
        /// How long the sender will wait, counted from the arrival.
        lasts: Duration,
    },
    /// The watched subscription has something to deliver.
    Ready {
        /// The receiver's name for the wait.
        id: RequestId,
    },
}
