//! Commands: requests to the leader of one named partition, from feature level 4.
//!
//! All commands share one route through the shards and one wire form. Each submodule defines one
//! kind of command, with its response and its errors. These types are sent between nodes: append
//! new variants at the end, and never add a field.

mod append;
mod compact;
mod cursor;
mod range;
mod task;

use serde::{Deserialize, Serialize};

use crate::ids::TopicName;
pub use append::{APPEND_BATCH_BYTES_MAX, APPEND_BATCH_MESSAGES_MAX, AppendBatch, Appended};
pub use compact::CompactCommand;
pub use cursor::{CursorAction, CursorCommand, CursorPosition, CursorTarget, Handoff};
pub use range::{RangeCommand, RangeResponse};
pub use task::{TaskCall, TaskReply};

/// A command and the partition that executes it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PartitionCommand {
    /// The topic, which must exist.
    pub topic: TopicName,
    /// The partition's number within the topic.
    pub partition: u32,
    /// The command.
    pub command: Command,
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
}

impl Command {
    /// The approximate encoded size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Append(batch) => batch.bytes(),
            Self::Cursor(_) | Self::Compact(_) => 0,
            Self::Range(command) => command.bytes(),
            Self::Task(call) => call.request.len(),
        }
    }

    /// Whether the command may be retried after an attempt with an unknown outcome.
    pub(crate) fn is_idempotent(&self) -> bool {
        match self {
            Self::Append(batch) => batch.is_idempotent(),
            Self::Cursor(command) => command.is_idempotent(),
            Self::Range(_) | Self::Compact(_) => true,
            Self::Task(call) => call.is_idempotent,
        }
    }

    /// Whether `response` is of the kind that this command produces.
    pub(crate) fn is_answered_by(&self, response: &CommandResponse) -> bool {
        match response {
            CommandResponse::Appended(_) => matches!(self, Self::Append(_)),
            CommandResponse::Cursor(_) => matches!(self, Self::Cursor(_)),
            CommandResponse::Range(_) => matches!(self, Self::Range(_)),
            CommandResponse::Task(_) => matches!(self, Self::Task(_)),
            CommandResponse::Compacting(_) => matches!(self, Self::Compact(_)),
        }
    }
}
