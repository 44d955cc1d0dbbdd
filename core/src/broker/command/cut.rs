//! The commands with which a backup cuts a partition's log, and reads it (rules BK1 to BK3).

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::cluster::backups::{CutId, CutPoint};
use crate::ids::{EntryIndex, PartitionId};

/// A request of a backup to a partition's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum CutCommand {
    /// Takes the end of the log as the cut, and commits nothing after it until the release.
    Hold {
        /// The attempt.
        cut: CutId,
        /// The time after which the hold lapses.
        hold_time: Duration,
    },
    /// Lets the partition commit again. Succeeds only if the hold was unbroken.
    Release {
        /// The attempt.
        cut: CutId,
        /// The response to `Hold`.
        point: CutPoint,
    },
    /// Reads a piece of the checkpoint at the cut.
    ReadState {
        /// The attempt.
        cut: CutId,
        /// The position of the piece.
        at: u64,
    },
    /// Reads committed entries. Any leader can, as long as it has them.
    ReadEntries {
        /// The partition.
        partition: PartitionId,
        /// The first entry.
        from: EntryIndex,
        /// The last entry that is wanted.
        until: EntryIndex,
    },
    /// Drops what the leader keeps for the attempts before this one.
    Clear(CutId),
}

/// The response to a [`CutCommand`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum CutResponse {
    /// The partition is held.
    Held(CutPoint),
    /// The partition is released or cleared.
    Done,
    /// A piece of the checkpoint.
    State {
        /// The size of the whole checkpoint.
        size: u64,
        /// The piece.
        piece: Bytes,
    },
    /// Consecutive entries; none if the first one is no longer on the disk.
    Entries(Vec<Bytes>),
}
