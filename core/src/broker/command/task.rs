//! Calls to tasks. The shards route them without decoding them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A request to the task of a `_sys` partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TaskCall {
    /// The request, in the task's own encoding.
    pub request: Bytes,
    /// Whether the call may be retried after an attempt with an unknown outcome.
    pub is_idempotent: bool,
}

/// A task's reply, in the task's own encoding.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TaskReply(pub Bytes);
