//! The commands with which a restore loads a partition from a backup (rule BK6).

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Data for a partition that awaits a backup. The leader ignores what it does not need next, so a
/// command may be repeated, and a restore may resume from `Status`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LoadStep {
    /// Only asks for the progress.
    Status,
    /// A piece of the checkpoint.
    State {
        /// The size of the whole checkpoint.
        size: u64,
        /// The position of the piece.
        at: u64,
        /// The piece.
        piece: Bytes,
    },
    /// Consecutive entries below the checkpoint.
    Entries(Vec<Bytes>),
}

impl LoadStep {
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Status => 0,
            Self::State { piece, .. } => piece.len(),
            Self::Entries(entries) => entries.iter().map(Bytes::len).sum(),
        }
    }
}

/// The progress of a load, with the next input that the partition needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LoadProgress {
    /// The checkpoint, from this position on.
    NeedsState(u64),
    /// The entries from this one on.
    NeedsEntries(crate::ids::EntryIndex),
    /// A write is in progress; the caller polls again.
    Writing,
    /// Nothing: the partition serves.
    Done,
}
