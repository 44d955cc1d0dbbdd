//! Messages between the replicas of a partition.
//!
//! Any message may be lost, duplicated, delayed or reordered. All except `Lacks` and `Older` carry
//! a leader epoch. A replica that receives a request from an epoch below the highest it has
//! accepted only responds with `Stale`.
//!
//! Within an epoch, the leader numbers its sessions with each follower. Such a *round* starts with
//! a `Match` or an `Install`, and its appends and responses all carry its number. Responses from
//! earlier rounds are ignored, because the follower's log may since have been truncated, replaced,
//! or deleted and recreated.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{EntryIndex, Epoch};
use crate::level::{BASE_LEVEL, Versioned};
use crate::small_limits::Limit;

/// Identifies a log entry. The same epoch and index mean the same content on every replica.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct EntryId {
    /// The epoch of the leader that appended the entry.
    pub epoch: Epoch,
    /// The entry's index; 0 means before the first entry.
    pub index: EntryIndex,
}

/// Describes a snapshot. A leader sends one to a replica that needs removed entries, or that would
/// take too long to copy the whole log before joining the ISR.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SnapshotMeta {
    /// The last entry applied to the snapshot.
    pub applied: EntryIndex,
    /// The snapshot's size in bytes.
    pub bytes: u64,
}

/// A message between two replicas of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReplicaMessage {
    /// Asks a follower to find the last entry it shares with the leader, and to truncate there.
    Match {
        /// The leader's epoch.
        epoch: Epoch,
        /// The partition's metadata version on the leader. A follower with an older view waits,
        /// because its replica may have been removed and assigned again.
        version: u64,
        /// The round that this request starts.
        round: u64,
        /// The first entry of each epoch in the leader's log, ascending. The last is its own epoch.
        starts: Vec<(Epoch, EntryIndex)>,
    },
    /// The response to `Match` or to a complete `Install`, sent once the result is durable.
    MatchAnswer {
        /// The request's epoch.
        epoch: Epoch,
        /// The request's round.
        round: u64,
        /// The outcome.
        matched: MatchOutcome,
        /// The first entry that the follower has yet to backfill, if any.
        lacks: Option<EntryIndex>,
    },
    /// Sends entries and the commit index to a follower.
    Append {
        /// The leader's epoch.
        epoch: Epoch,
        /// The round (replication session) that this request belongs to.
        round: u64,
        /// The entry before the first one in `records`.
        previous: EntryId,
        /// Consecutive encoded entries. Empty if only the commit index has advanced.
        records: Vec<Bytes>,
        /// The last committed entry.
        commit: EntryIndex,
    },
    /// Reports a follower's progress to the leader.
    AppendAnswer {
        /// The epoch in which the follower was reconciled.
        epoch: Epoch,
        /// The round in which the follower was reconciled.
        round: u64,
        /// The last entry that is durable on the follower.
        durable: EntryIndex,
        /// The last entry that the follower has received.
        last: EntryIndex,
        /// The highest commit index that the follower has received.
        commit: EntryIndex,
        /// Whether the appended entries were rejected because earlier ones are missing.
        gap: bool,
        /// The first entry that the follower has yet to backfill durably, if any.
        lacks: Option<EntryIndex>,
    },
    /// A backfill request, sent to any replica. It and its response carry no epoch, because they
    /// concern committed entries only.
    Lacks {
        /// The first missing entry.
        from: EntryIndex,
        /// Maximum bytes to return. One entry is returned even if it is larger, and an atomic
        /// batch is never split.
        bytes_max: u32,
    },
    /// The response to `Lacks`.
    Older {
        /// The first requested entry.
        from: EntryIndex,
        /// Consecutive encoded entries. Empty if the first one is not available.
        records: Vec<Bytes>,
    },
    /// Sends a follower one chunk of a snapshot, which will replace its log and state.
    Install {
        /// The leader's epoch.
        epoch: Epoch,
        /// The round that this transfer starts.
        round: u64,
        /// The snapshot that the chunk belongs to.
        image: SnapshotMeta,
        /// The chunk's byte position in the snapshot.
        at: u64,
        /// The chunk.
        piece: Bytes,
    },
    /// Acknowledges snapshot chunks. Once the snapshot is installed durably, the follower sends
    /// `MatchAnswer`.
    InstallAnswer {
        /// The leader's epoch.
        epoch: Epoch,
        /// The round of the snapshot transfer.
        round: u64,
        /// The number of bytes received; 0 while the follower has no free transfer slot.
        have: u64,
    },
    /// Tells the leader to reconcile again: the follower does not know the round, or has not been
    /// reconciled in this epoch since the follower's process started.
    Unmatched {
        /// The leader's epoch.
        epoch: Epoch,
        /// The round of the rejected request.
        round: u64,
    },
    /// Tells a deposed leader that there is a later epoch.
    Stale {
        /// The rejected epoch.
        epoch: Epoch,
        /// The highest epoch that the sender has accepted.
        accepted: Epoch,
    },
}

/// Every message is at the base feature level. The entries and checkpoints in a message have their
/// own levels, which the cluster already allowed when they were first stored.
impl Versioned for ReplicaMessage {
    fn level(&self) -> u32 {
        match self {
            Self::Match { .. }
            | Self::MatchAnswer { .. }
            | Self::Append { .. }
            | Self::AppendAnswer { .. }
            | Self::Lacks { .. }
            | Self::Older { .. }
            | Self::Install { .. }
            | Self::InstallAnswer { .. }
            | Self::Unmatched { .. }
            | Self::Stale { .. } => BASE_LEVEL,
        }
    }
}

/// The outcome of a `Match`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum MatchOutcome {
    /// The follower's log now durably ends with this entry, which the leader also has.
    At(EntryIndex),
    /// The follower cannot find a common entry: its log is older than the listed epochs, or
    /// corrupt.
    Forgotten,
    /// The leader lacks entries that the follower knows to be committed. Nothing was truncated.
    Ahead {
        /// The follower's commit index.
        commit: EntryIndex,
    },
}

/// Maximum bytes of entries per `Append`. A larger entry is sent alone, and an atomic batch is
/// never split.
pub const APPEND_BYTES_MAX: Limit<usize> = Limit::new(1 << 20, "append-bytes", &[300, 2_000]);
