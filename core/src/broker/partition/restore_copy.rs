//! Selects the segments that a restored partition copies out of another cluster's archive (rule
//! O6a).
//!
//! # O6a. A restored partition copies the segments of another cluster
//!
//! The partition serves at once, and reads each segment in place until it has its own copy. The
//! leader uploads the copies, and replaces the segments one by one with `Compacted` records. The
//! log thus holds the progress, and any later leader continues. That includes the partitions that
//! an earlier release restored.
//!
//! The newest segment is copied first, because no inherited segment may follow an own one. A lost
//! partition's replacement copies nothing of its own cluster, which spares those objects.
//!
//! *Without it:* the source deletes the topic, or its retention passes, and the restored topic
//! loses its messages.

use super::partition_log::PartitionLog;
use crate::broker::context::Context;
use crate::broker::event::ArchiveWork;
use crate::zoo::is_planted;

/// The maximum number of segments that one operation copies. The partition's uploads wait for it.
const COPIED_SEGMENTS_MAX: usize = 8;

/// Whether the leader has segments of another cluster to copy.
pub(super) fn needs_copies(log: &PartitionLog, ctx: &Context<'_>) -> bool {
    let view = &ctx.resources.view;
    let archive = &log.replica.state.archive;
    view.cluster.is_some_and(|own| archive.has_foreign_segments(own))
        && !is_planted("restore-reads-in-place")
}

/// The operation that copies the next segments, if there are any.
pub(super) fn next_copies(log: &PartitionLog, ctx: &Context<'_>) -> Option<ArchiveWork> {
    let archive = &log.replica.state.archive;
    if !needs_copies(log, ctx) || !archive.has_room_for(1) {
        return None;
    }
    let (_, newest) = archive.inherited_segments().next()?;
    // The copies of rewritten segments share the operation's id, which says that one compaction
    // has compared their keys. That must be true of the originals.
    let alike = archive.inherited_segments().take_while(|(_, segment)| {
        !segment.is_compacted() && !newest.is_compacted() || segment.is_compacted_with(&newest)
    });
    let segments = alike.take(COPIED_SEGMENTS_MAX).collect();
    Some(ArchiveWork::Copy { epoch: log.replica.epoch(), segments })
}
