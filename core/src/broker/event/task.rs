//! The messages between a shard and the node's task host.

use std::sync::Arc;

use crate::broker::command::{TaskCall, TaskReply};
use crate::cluster::metadata::View;
use crate::error::Refused;
use crate::ids::{Epoch, PartitionId, RequestId};
use crate::state_machine::DiskSpace;

/// A message from a shard to the task host. Order is preserved per shard.
#[derive(Clone, Debug, Hash)]
pub enum TaskMessage {
    /// The shard's view. It precedes `Start`, and is repeated at every change while the shard
    /// serves a `_sys` partition.
    View(Arc<View>),
    /// The shard serves a `_sys` partition: it leads it, and the epoch's `Start` is committed.
    Start {
        /// The partition.
        partition: PartitionId,
        /// The leader epoch.
        epoch: Epoch,
    },
    /// The leader epoch that `Start` named has ended on this node.
    Stop {
        /// The partition.
        partition: PartitionId,
    },
    /// A call to a partition's task. Completes with `TaskDone` exactly once.
    Call {
        /// The id to use in the completion.
        id: RequestId,
        /// The partition.
        partition: PartitionId,
        /// The call.
        call: TaskCall,
        /// The state of the node's disk.
        disk: DiskSpace,
    },
}

/// The result of a call to a task.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum TaskOutcome {
    /// A reply that follows the commit of the call's writes, which confirmed the leadership.
    Written(TaskReply),
    /// A reply from committed state. The shard sends it once it has confirmed its leadership.
    Read(TaskReply, Freshness),
    /// The call was rejected, and has no effect.
    Refused(Refused),
    /// The call's writes may or may not commit.
    Unknown,
}

/// The guarantee that a read gives against a leader that was replaced without knowing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Freshness {
    /// The node still led after the read. Confirming that takes a commit.
    Current,
    /// The node still led at most five seconds before the read.
    Recent,
}
