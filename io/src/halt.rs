//! The causes for which a node halts itself.

use sprawl_core::cluster::event::Halt;
use sprawl_core::cluster::message::JoinError;

use crate::peer::Refusal;

/// The reason why a node halted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HaltCause {
    /// The cluster does not accept the node.
    #[error("{0}")]
    Rejected(Halt),
    /// Raft failed while it was running.
    #[error("consensus on the metadata failed: {0}")]
    ConsensusFailed(String),
    /// Raft could not start or shut down.
    #[error("{0}")]
    RaftLifecycle(String),
    /// A peer reported that the data directory is a copy, or is stale.
    #[error("{0}")]
    Fenced(Refusal),
    /// A page of task state could not be read back.
    #[error("the disk has lost a page of task state; a restart rebuilds it")]
    TaskPageLost,
    /// The thread for tasks could not be started.
    #[error("cannot start the thread for tasks: {0}")]
    NoTaskThread(String),
    /// One of the node's loops panicked.
    #[error("a task panicked: {0}")]
    Panicked(String),
}

impl From<JoinError> for HaltCause {
    fn from(error: JoinError) -> Self {
        Self::Rejected(Halt::Refused(error))
    }
}
