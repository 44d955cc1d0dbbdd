//! The commands of a backup, which archives a partition up to now (rule O12).

use serde::{Deserialize, Serialize};

use crate::ids::{EntryIndex, Offset};

/// A request to archive without waiting for a full or old segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum BackupCommand {
    /// Makes the present end of the log the target. Only a confirmed leader responds.
    Start,
    /// Reports on a target, and hands it to a new leader.
    Continue(BackupTarget),
}

/// The part of a log that a backup must cover.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BackupTarget {
    /// The last entry that the uploaded checkpoint must reflect.
    pub index: EntryIndex,
    /// The offset below which all retained messages must be in segments.
    pub end: Offset,
}

/// The response to a [`BackupCommand`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BackupProgress {
    /// The target.
    pub target: BackupTarget,
    /// Whether the object store has the segments and a checkpoint that cover the target.
    pub is_complete: bool,
    /// The number of retained messages in segments.
    pub messages: u64,
    /// The size of the segments, in bytes.
    pub bytes: u64,
    /// The reason why the last upload failed. Once the target is covered, that of any failing
    /// operation on the archive.
    pub problem: Option<String>,
}
