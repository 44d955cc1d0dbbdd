//! Errors of atomic appends.

use serde::{Deserialize, Serialize};

/// The reason why an atomic append was rejected. It is sent between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum AppendError {
    /// The partition is not in the leader epoch that the batch requires.
    #[error("the partition's leader epoch has changed")]
    LeaderEpochChanged,
}
