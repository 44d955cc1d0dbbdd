//! The context that replication runs in, its thresholds, and the actions that it returns.

use std::num::NonZeroU64;

use super::message::ReplicaMessage;
use super::snapshot::TransferSlots;
use crate::broker::log::{Replica, WriteBatch};
use crate::cluster::message::ReplicaReport;
use crate::cluster::metadata::{IsrChange, View};
use crate::ids::{DiskId, EntryIndex, PartitionId};
use crate::time::Time;

/// An action that replication asks its shard to perform.
#[derive(Clone, Debug, Hash)]
pub enum Action {
    /// Send a message to the partition's replica on another node. It may be lost.
    Send {
        /// The partition.
        partition: PartitionId,
        /// The destination node.
        to: DiskId,
        /// The message.
        message: ReplicaMessage,
    },
    /// Write and sync a batch, then call [`Replication::stored`].
    Store(WriteBatch),
    /// Read entries for another replica, then call [`Replication::read_done`].
    Read {
        /// The partition.
        partition: PartitionId,
        /// The node that the entries are for.
        to: DiskId,
        /// The first entry.
        from: EntryIndex,
        /// Maximum bytes to read. One entry is read even if it is larger, and the read continues to
        /// the end of an atomic batch.
        bytes_max: usize,
        /// Whether the read serves a backfill. Each follower has at most one backfill read and one
        /// other read in progress.
        is_older: bool,
    },
    /// Propose an ISR change.
    Propose(IsrChange),
    /// Report a slow or corrupt replica to the controller.
    Complain(ReplicaReport),
}

/// The context in which replication handles one input.
pub struct ReplicationContext<'a> {
    /// The current time.
    pub now: Time,
    /// The latest metadata view.
    pub view: &'a View,
    /// The partition's log and state.
    pub replica: &'a mut Replica,
    /// The output list of actions.
    pub duties: &'a mut Vec<Action>,
    /// The shard's slots for snapshot and backfill transfers.
    pub images: &'a mut TransferSlots,
}

/// Thresholds and limits for checkpoints, snapshots and backfill.
#[derive(Clone, Copy, Debug)]
pub struct Thresholds {
    /// Number of committed entries between checkpoints.
    pub checkpoint_entries: u64,
    /// Log size in bytes above which a new replica gets a snapshot and the newest entries first,
    /// and backfills the rest.
    pub newest_first_bytes: u64,
    /// Maximum bytes per backfill request.
    pub older_bytes: u32,
    /// Backfill rate limit per shard, in bytes per second; `None` is unlimited.
    pub older_rate: Option<NonZeroU64>,
}
