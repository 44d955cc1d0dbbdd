//! The topics in which tombstones are copied, and the copies that consumers skip (rule V13).

use super::log::{Record, TombstoneCopy};
use crate::cluster::metadata::View;
use crate::ids::TopicName;
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::zoo::is_planted;

/// Whether a tombstone in this topic may have to be copied to other partitions.
#[must_use]
pub fn may_need_copies(view: &View, topic: &TopicName) -> bool {
    let found = view.topics.get(topic);
    view.level >= SAFE_DEFAULTS_LEVEL
        && found.is_some_and(|found| found.config.compaction && found.partitions.len() > 1)
        && !is_planted("tombstone-misses-stray-key")
}

/// Whether a reader that obeys barriers must skip a message.
pub(crate) fn is_redundant_copy(record: &Record) -> bool {
    record.tombstone_copy() == Some(TombstoneCopy::Redundant)
        && !is_planted("tombstone-copy-delivered")
}
