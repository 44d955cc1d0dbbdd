//! Tracks which archived tombstones have taken effect, and since when (rule O7).

use serde::{Deserialize, Serialize};

use super::Segment;
use super::state::State;
use crate::time::WallTime;

/// A completed compaction by key that began at the oldest segment.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ArchiveHorizon {
    /// The messages that were written and due by this time have superseded their predecessors.
    pub(crate) cutoff: WallTime,
    /// The time at which the compaction ended.
    pub(crate) since: WallTime,
}

impl State {
    /// Applies a `Compacted` record.
    pub(super) fn apply_compacted(&mut self, segments: &[Segment]) {
        self.archive.replace(segments, self.epoch, self.time);
        // If the result was discarded, the archive does not begin with it.
        if let Some(first) = segments.first()
            && let Some(last) = segments.last()
            && first.compaction.moves_horizon
            && self.archive.begins_with(first)
        {
            // The next segment may begin in the same millisecond.
            let cutoff = WallTime(last.to.0.saturating_sub(1));
            self.archive_horizon = Some(ArchiveHorizon { cutoff, since: self.time });
        }
        self.archive.trim(self.start, self.time, self.time_index.bytes());
    }
}
