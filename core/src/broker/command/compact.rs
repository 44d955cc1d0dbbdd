//! Local compaction on request.

use serde::{Deserialize, Serialize};

/// A request about the local compaction of a partition. The response says whether a requested
/// compaction is still in progress; it never is in a partition that is not compacted locally.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum CompactCommand {
    /// Compact all committed messages now.
    Start,
    /// Change nothing.
    Poll,
}
