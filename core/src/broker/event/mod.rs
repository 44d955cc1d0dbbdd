//! Inputs and effects of the shard state machine.
//!
//! The driver performs effects in order, and reports each result as the input that the effect's
//! documentation names. This module also defines the messages between the shards of a node
//! ([`Message`]), those to the task host ([`TaskMessage`]), and the object store operations
//! ([`ArchiveWork`]).

mod archive;
mod task;

use core::net::SocketAddr;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use super::log::{Record, Segment, WriteBatch};
use super::replication::message::ReplicaMessage;
use super::request::{Request, Response};
use super::rpc::{CallFailed, PeerRequest, PeerResponse};
use crate::cluster::ClusterClock;
use crate::cluster::event::Report;
use crate::cluster::gossip::PeerLatency;
use crate::cluster::message::LogEndsQuery;
use crate::cluster::metadata::View;
use crate::cluster::remote::RemotePartition;
use crate::error::ReadFailure;
use crate::ids::{
    Boot, ClusterId, DiskId, EntryIndex, Offset, PartitionId, ReadId, RequestId, ShardId,
    SubscriptionId,
};
use crate::state_machine::DiskSpace;
use crate::time::{Time, WallTime};
pub use archive::{ArchiveDone, ArchiveWork, RemoteRead};
pub use task::{Freshness, TaskMessage, TaskOutcome};

/// An input to a shard.
#[derive(Clone, Debug, Hash)]
pub enum ShardInput {
    /// The control machine published a newer metadata view.
    NewView(Arc<View>),
    /// The cluster clock was updated.
    Timed(ClusterClock),
    /// A client request arrived.
    Requested {
        /// The id to use in the reply.
        id: RequestId,
        /// The request.
        request: Request,
    },
    /// A message from another shard arrived.
    Received {
        /// The sending shard.
        from: ShardId,
        /// The message.
        message: Message,
    },
    /// Another node forwarded a client's request.
    Asked {
        /// The id to use in the response.
        id: RequestId,
        /// The forwarding node.
        from: DiskId,
        /// The request.
        ask: PeerRequest,
    },
    /// A call to another node completed.
    Called {
        /// The call's id.
        call: RequestId,
        /// The response, or the reason why there is none.
        result: Result<PeerResponse, CallFailed>,
    },
    /// Replication messages from another node arrived.
    Replicated {
        /// The sender's disk id and boot.
        from: (DiskId, Boot),
        /// The messages, each with its partition.
        messages: Vec<(PartitionId, ReplicaMessage)>,
    },
    /// The controller asks where the logs of some partitions end. The shard responds with
    /// `Report::LogEnds`.
    LogEndsAsked {
        /// The controller's node.
        by: DiskId,
        /// The request, which may include partitions of other shards.
        ask: LogEndsQuery,
    },
    /// Each partition's write batches are synced to disk, up to and including the given number.
    Stored(Vec<(PartitionId, u64)>),
    /// A `Read`, `Scan` or `Recall` completed.
    ReadDone {
        /// The read's id.
        read: ReadId,
        /// The entries, or the read failure.
        result: Result<Vec<Record>, ReadFailure>,
    },
    /// A search by time completed.
    Sought {
        /// The search's id.
        read: ReadId,
        /// The offset of the first message at or after the time; `None` if all are older.
        result: Result<Option<Offset>, ReadFailure>,
    },
    /// An object store operation completed.
    Archived {
        /// The partition.
        partition: PartitionId,
        /// The operation's number.
        number: u64,
        /// The result, or an error message.
        result: Result<ArchiveDone, String>,
    },
    /// The disk became full, or has free space again.
    DiskSpace(DiskSpace),
    /// A sync failed. This is the last input, and no responses follow it.
    DiskFailed,
    /// The time returned by `wakeup` has come.
    Woke,
    /// Gossip measured new latencies to the other nodes, sorted by disk id.
    Latencies(Arc<[PeerLatency]>),
    /// A call to a task completed.
    TaskDone {
        /// The call's id.
        id: RequestId,
        /// The result.
        outcome: TaskOutcome,
    },
    /// The node has not heard from the controller since this time; `None` once it has again.
    ControllerLost(Option<Time>),
}

/// An action that a shard asks its driver to perform.
#[derive(Clone, Debug, Hash)]
pub enum ShardEffect {
    /// Write and sync a batch. Completes with `Stored`.
    Store(WriteBatch),
    /// Read messages from disk. Completes with `ReadDone`.
    Read {
        /// The id to use in the completion.
        read: ReadId,
        /// The partition.
        partition: PartitionId,
        /// The read starts at the first message at or above this offset.
        from: Offset,
        /// The first entry that is still on disk.
        first: EntryIndex,
        /// The entry before which the read stops.
        below: EntryIndex,
        /// Maximum number of messages.
        count_max: usize,
        /// Maximum bytes. One message is read even if it is larger.
        bytes_max: usize,
    },
    /// Read raw entries from disk for another replica. Completes with `ReadDone`.
    Scan {
        /// The id to use in the completion.
        read: ReadId,
        /// The partition.
        partition: PartitionId,
        /// The first entry.
        from: EntryIndex,
        /// Maximum bytes. One entry is read even if it is larger, and the read continues to the end
        /// of an atomic batch.
        bytes_max: usize,
    },
    /// Find the first message at or after a time. Completes with `Sought`.
    Seek {
        /// The id to use in the completion.
        read: ReadId,
        /// The partition.
        partition: PartitionId,
        /// The time to search for.
        at: WallTime,
        /// The first entry that is still on disk.
        first: EntryIndex,
        /// The entry before which the search stops.
        below: EntryIndex,
    },
    /// Run an object store operation. Completes with `Archived`.
    Archive {
        /// The partition.
        partition: PartitionId,
        /// The number to use in the completion.
        number: u64,
        /// The cluster, whose id prefixes the object names.
        cluster: ClusterId,
        /// The operation.
        work: ArchiveWork,
    },
    /// Read evicted entries from the object store. Completes with `ReadDone` or `Sought`.
    Recall {
        /// The id to use in the completion.
        read: ReadId,
        /// The partition.
        partition: PartitionId,
        /// The object's owner: this partition, or the one that it was restored from.
        home: RemotePartition,
        /// The segment to read.
        segment: Segment,
        /// The part of the segment to read.
        wanted: RemoteRead,
    },
    /// Delete a partition's log and state from disk.
    Erase {
        /// The partition.
        partition: PartitionId,
    },
    /// Send a message to another shard. Order is preserved per pair of shards.
    Send {
        /// The destination shard.
        to: ShardId,
        /// The message.
        message: Message,
    },
    /// Respond to a client request.
    Reply {
        /// The request's id.
        id: RequestId,
        /// The response.
        response: Response,
    },
    /// Respond to another node's request.
    Answer {
        /// The request's id.
        id: RequestId,
        /// The response.
        answer: PeerResponse,
    },
    /// Call another node. Completes with `Called` exactly once, at most shortly after `wait`.
    Call {
        /// The id to use in the completion.
        call: RequestId,
        /// The destination node.
        to: DiskId,
        /// The node's address.
        address: SocketAddr,
        /// The request.
        ask: PeerRequest,
        /// The response timeout.
        wait: Duration,
    },
    /// Send a message to the partition's replica on another node. It may be lost.
    Tell {
        /// The destination node.
        to: DiskId,
        /// The node's address.
        address: SocketAddr,
        /// The partition.
        partition: PartitionId,
        /// The message.
        message: ReplicaMessage,
    },
    /// Send a report to the control machine.
    Report(Report),
    /// Send a message to the task host.
    Task(TaskMessage),
}

/// A message between shards of one node.
#[derive(Clone, Debug, Hash)]
#[expect(clippy::large_enum_variant, reason = "most requests are publishes")]
pub enum Message {
    /// Forwards a request to the shard that owns it, which responds with `Answer`.
    Forward {
        /// The id to use in the response.
        id: RequestId,
        /// The client's request, unchanged.
        request: Request,
    },
    /// The response to a forwarded request.
    Answer {
        /// The id from `Forward`.
        id: RequestId,
        /// The response.
        response: Response,
    },
    /// Asks for one `Ready` when the subscription has messages to deliver.
    Watch {
        /// The id to use in `Ready`.
        id: RequestId,
        /// The subscription.
        subscription: SubscriptionId,
        /// The duration of the watch, counted from its arrival.
        duration: Duration,
    },
    /// The watched subscription has messages to deliver.
    Ready {
        /// The id from `Watch`.
        id: RequestId,
    },
}
