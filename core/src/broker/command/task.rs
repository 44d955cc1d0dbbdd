//! Calls to tasks. The shards route them without decoding them.
//!
//! Requests and replies have tagged fields from feature level 11, so the names in their types are
//! the format. At level 10 they are positional, so the order is too.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::wire::{self, BadFrame};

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

impl TaskReply {
    /// Decodes the reply, which has the form of any feature level.
    ///
    /// # Errors
    ///
    /// [`BadFrame`] if the reply is malformed, or comes from a newer version.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, BadFrame> {
        wire::decode_any(&self.0)
    }
}
