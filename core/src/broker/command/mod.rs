//! Commands: requests to the leader of one named partition.
//!
//! All commands share one route through the shards and one wire form. Each submodule defines one
//! kind of command, with its response and its errors. These types are sent between nodes: append
//! new variants at the end, and mark a new field with [`only`](crate::wire::tagged::only).

mod append;
mod backup;
mod compact;
mod cursor;
mod cut;
mod failure;
mod load;
mod mirror;
mod range;
mod task;

use serde::{Deserialize, Serialize};

use super::log::{ActiveProducer, CommittedOffset, LogBounds, TransactionMarker};
use crate::cluster::metadata::Partition;
use crate::cluster::remote::Origin;
use crate::ids::{PartitionId, TopicName};
use crate::level::{BASE_LEVEL, SAFE_DEFAULTS_LEVEL, Versioned};
pub(crate) use append::is_one_large_payload;
pub use append::{APPEND_BATCH_BYTES_MAX, APPEND_BATCH_MESSAGES_MAX, AppendBatch, Appended};
pub use backup::{BackupCommand, BackupProgress, BackupTarget};
pub use compact::CompactCommand;
pub use cursor::{
    ACK_RANGES_MAX, Acknowledgements, CursorAction, CursorCommand, CursorPosition, CursorTarget,
    Handoff,
};
pub use cut::{CutCommand, CutResponse};
pub use failure::FailureReport;
pub use load::{LoadProgress, LoadStep};
pub use mirror::{MirrorCommand, MirrorCopy, MirrorEnd};
pub use range::{PartitionContents, RangeCommand, RangeResponse};
pub use task::{TaskCall, TaskReply};

/// A command and the partition that executes it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PartitionCommand {
    /// The topic, which must exist.
    pub topic: TopicName,
    /// The partition's number within the topic.
    pub partition: u32,
    /// If set, the command is refused if the topic and number name another partition, as they do
    /// in a topic that was created again. Nodes pass it on from feature level 11.
    #[serde(default, with = "crate::wire::tagged::only")]
    pub of: Option<PartitionId>,
    /// The command.
    pub command: Command,
}

impl PartitionCommand {
    /// Builds a command that only this partition executes, and no later one with the same name.
    #[must_use]
    pub fn to(partition: &Partition, command: Command) -> Self {
        let topic = partition.topic.clone();
        Self { topic, partition: partition.number, of: Some(partition.id), command }
    }
}

/// An operation of a partition's leader.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Command {
    /// Append a batch atomically.
    Append(AppendBatch),
    /// Read or move a subscription's cursor, or assign it to a group member.
    Cursor(CursorCommand),
    /// A step of a key range move, sent by another partition of the topic.
    Range(RangeCommand),
    /// Call the task that runs on this partition.
    Task(TaskCall),
    /// Compact the partition by key, if it does so without an object store.
    Compact(CompactCommand),
    /// Begin or end a transaction. Only the transaction coordinator sends this.
    Marker {
        /// The marker.
        marker: TransactionMarker,
        /// The next partition of a commit in several (rule O15). Needs feature level 11.
        #[serde(default, with = "crate::wire::tagged::only")]
        peer: Option<PartitionId>,
    },
    /// Copy messages from another cluster, or report the end of the log.
    Mirror(MirrorCommand),
    /// Archive the partition up to now.
    Backup(BackupCommand),
    /// Cut or read the log for a backup.
    Cut(CutCommand),
    /// Load the partition, which has this origin, from a backup.
    Load(Origin, LoadStep),
    /// Remember a handler's error for the dead letters that may follow.
    Failure(FailureReport),
}

/// The result of a successful [`Command`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum CommandResponse {
    /// The batch is stored.
    Appended(Appended),
    /// The cursor after the command.
    Cursor(CursorPosition),
    /// The result of a step of a key range move.
    Range(RangeResponse),
    /// The task's reply.
    Task(TaskReply),
    /// Whether a requested compaction is in progress.
    Compacting(bool),
    /// The marker, or a later one of its producer, is committed; or the failure is noted.
    Marked,
    /// The offset that a Kafka client sees, if the group has one in the partition.
    Offset(Option<CommittedOffset>),
    /// The bounds of each watched partition; `None` where this node does not serve it.
    Bounds(Vec<Option<LogBounds>>),
    /// The end of the log, for a mirror.
    MirrorEnd(MirrorEnd),
    /// The progress of a backup.
    Backup(BackupProgress),
    /// The Kafka producers of a partition. Only a local request gets this.
    Producers(Vec<ActiveProducer>),
    /// The result of a step of a backup.
    Cut(CutResponse),
    /// The progress of a restore from a backup.
    Load(LoadProgress),
    /// The acknowledged offsets of a cursor.
    Acks(Acknowledgements),
}

impl Command {
    /// The approximate encoded size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Append(batch) => batch.bytes(),
            Self::Compact(_) | Self::Marker { .. } | Self::Backup(_) => 0,
            Self::Cursor(command) => command.bytes(),
            Self::Range(command) => command.bytes(),
            Self::Mirror(command) => command.bytes(),
            Self::Task(call) => call.request.len(),
            Self::Cut(_) => 0,
            Self::Load(_, step) => step.bytes(),
            Self::Failure(report) => report.bytes(),
        }
    }

    /// Whether the command may be retried after an attempt with an unknown outcome.
    pub(crate) fn is_idempotent(&self) -> bool {
        match self {
            Self::Append(batch) => batch.is_idempotent(),
            Self::Cursor(command) | Self::Mirror(MirrorCommand::Cursor { command, .. }) => {
                command.is_idempotent()
            }
            Self::Range(_)
            | Self::Compact(_)
            | Self::Marker { .. }
            | Self::Mirror(_)
            | Self::Backup(_) => true,
            Self::Cut(_) | Self::Load(..) | Self::Failure(_) => true,
            Self::Task(call) => call.is_idempotent,
        }
    }

    /// Whether `response` is of the kind that this command produces.
    pub(crate) fn is_answered_by(&self, response: &CommandResponse) -> bool {
        match response {
            CommandResponse::Appended(_) => {
                matches!(self, Self::Append(_) | Self::Mirror(MirrorCommand::Copy(_)))
            }
            CommandResponse::MirrorEnd(_) => matches!(self, Self::Mirror(_)),
            CommandResponse::Range(_) => matches!(self, Self::Range(_)),
            CommandResponse::Task(_) => matches!(self, Self::Task(_)),
            CommandResponse::Compacting(_) => matches!(self, Self::Compact(_)),
            CommandResponse::Marked => {
                matches!(self, Self::Marker { .. } | Self::Failure(_))
            }
            CommandResponse::Cursor(_) | CommandResponse::Offset(_) | CommandResponse::Acks(_) => {
                matches!(self, Self::Cursor(_) | Self::Mirror(MirrorCommand::Cursor { .. }))
            }
            CommandResponse::Backup(_) => matches!(self, Self::Backup(_)),
            CommandResponse::Cut(_) => matches!(self, Self::Cut(_)),
            CommandResponse::Load(_) => matches!(self, Self::Load(..)),
            CommandResponse::Bounds(_) | CommandResponse::Producers(_) => false,
        }
    }
}

impl Versioned for Command {
    fn level(&self) -> u32 {
        match self {
            Self::Range(RangeCommand::ReadContents | RangeCommand::InheritLanes(..))
            | Self::Marker { peer: Some(_), .. } => SAFE_DEFAULTS_LEVEL,
            Self::Append(batch) if batch.needs_level_11() => SAFE_DEFAULTS_LEVEL,
            Self::Append(_)
            | Self::Cursor(_)
            | Self::Range(_)
            | Self::Task(_)
            | Self::Compact(_)
            | Self::Marker { .. }
            | Self::Mirror(_)
            | Self::Backup(_)
            | Self::Cut(_)
            | Self::Load(..)
            | Self::Failure(_) => BASE_LEVEL,
        }
    }
}

impl Versioned for CommandResponse {
    fn level(&self) -> u32 {
        match self {
            Self::Range(RangeResponse::Contents(_)) => SAFE_DEFAULTS_LEVEL,
            Self::Appended(_)
            | Self::Cursor(_)
            | Self::Range(_)
            | Self::Task(_)
            | Self::Compacting(_)
            | Self::Marked
            | Self::Offset(_)
            | Self::Bounds(_)
            | Self::Producers(_)
            | Self::Acks(_)
            | Self::Cut(_)
            | Self::Load(_)
            | Self::MirrorEnd(_)
            | Self::Backup(_) => BASE_LEVEL,
        }
    }
}
