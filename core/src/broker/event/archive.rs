//! Object store operations that a shard requests, and their results.

use bytes::Bytes;

use crate::broker::log::{CompactionOptions, Segment};
use crate::cluster::remote::{Origin, RemotePartition};
use crate::error::ReadFailure;
use crate::ids::{Boot, DiskId, EntryIndex, Epoch, Offset};
use crate::time::WallTime;

/// An object store operation requested by a partition's leader.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ArchiveWork {
    /// Upload committed entries as one segment, and verify it by reading it back.
    Put {
        /// The leader epoch.
        epoch: Epoch,
        /// The first entry.
        first: EntryIndex,
        /// The entry before which the segment must end.
        below: EntryIndex,
        /// Maximum bytes of entries. One entry is uploaded even if it is larger, and the segment
        /// continues to the end of an atomic batch.
        bytes_max: u64,
    },
    /// Delete the objects of earlier epochs that the log does not reference.
    Sweep {
        /// The leader epoch.
        epoch: Epoch,
        /// The segments that the log references.
        referenced: Vec<Segment>,
    },
    /// Rewrite consecutive segments without their superseded messages, and verify the new segments
    /// by reading them back.
    Compact {
        /// The leader epoch.
        epoch: Epoch,
        /// The segments to compact.
        segments: Vec<Segment>,
        /// The locations of the first segments, if a restore has inherited them. The others are the
        /// partition's own.
        sources: Vec<RemotePartition>,
        /// The half-open ranges of aborted offsets.
        aborted: Vec<(Offset, Offset)>,
        /// The rules for which messages to keep.
        options: CompactionOptions,
        /// Goes into the `CompactionId` of the new segments.
        moves_horizon: bool,
        /// Approximate maximum bytes of entries per new segment.
        bytes_max: u64,
    },
    /// Before eviction, verify that the segments are intact and that all replicas use this object
    /// store. Uploads the first segment again if it is missing or corrupt.
    Confirm {
        /// The leader epoch.
        epoch: Epoch,
        /// The first entry on this node's disk.
        begins: EntryIndex,
        /// The segments to verify.
        segments: Vec<Segment>,
        /// The disk id and boot of each running node that has a replica.
        runs: Vec<(DiskId, Boot)>,
    },
    /// Delete segments.
    Remove {
        /// The segments to delete.
        segments: Vec<Segment>,
    },
    /// Upload the partition's checkpoint for disaster recovery, and delete older ones.
    Keep {
        /// The checkpoint's location.
        origin: Origin,
        /// The encoded checkpoint.
        state: Bytes,
        /// The checkpoint last uploaded in this leader epoch, if any. If set, it is the only older
        /// checkpoint to delete.
        before: Option<Origin>,
    },
    /// Download the checkpoint that the partition is restored from, and pass it through a
    /// `TransactionScan` (rule O14).
    Restore {
        /// The checkpoint's location.
        origin: Origin,
    },
    /// Copy inherited segments into the partition's own folder (rule O6a). The result is `Copied`.
    Copy {
        /// The leader epoch.
        epoch: Epoch,
        /// The segments and their locations, newest first.
        segments: Vec<(RemotePartition, Segment)>,
    },
    /// Delete all of the partition's objects, because its topic was deleted.
    Abandon,
    /// Upload survivors of local compaction as one segment, and verify it as `Confirm` does. The
    /// result is `Put`.
    PutSurvivors {
        /// The entries that hold the blocks, in the order of their offsets.
        blocks: Vec<EntryIndex>,
        /// The segment's epoch and bounds. Messages below its start are left out.
        bounds: Segment,
        /// The disk id and boot of each running node that has a replica.
        runs: Vec<(DiskId, Boot)>,
    },
}

/// The result of an [`ArchiveWork`] operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ArchiveDone {
    /// The segment that was uploaded.
    Put(Box<Segment>),
    /// The output of a compaction, or the replacement for a missing segment.
    Compacted(Vec<Segment>),
    /// The copies of the first segments of a `Copy`, in its order. There is at least one.
    Copied(Vec<Segment>),
    /// The downloaded checkpoint.
    State(Bytes),
    /// An entry to upload could not be read from this node's disk.
    Unread(ReadFailure),
    /// The marker of the given node is missing from the object store: that node uses another store,
    /// or none.
    Unseen(DiskId),
    /// The segments below this entry were verified.
    Seen(EntryIndex),
    /// The operation succeeded and has no result.
    Done,
}

/// A read from a segment in the object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RemoteRead {
    /// Read messages. Completes with `ReadDone`.
    Messages {
        /// The first offset.
        from: Offset,
        /// Maximum number of messages.
        count_max: usize,
        /// Maximum bytes. One message is read even if it is larger.
        bytes_max: usize,
    },
    /// Find the offset of the first entry at or after this time; for a control record, that is the
    /// next message's offset. Completes with `Sought`.
    Since(WallTime),
}
