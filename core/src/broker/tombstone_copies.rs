//! The topics in which tombstones are copied, and the copies that consumers skip (rule V13).

use super::log::Record;
use crate::cluster::metadata::View;
use crate::ids::{MessageId, TopicName};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::zoo::is_planted;

/// The start of the id of a copy whose original reaches a reader after the value that it deletes.
const REDUNDANT_ID_PREFIX: &str = "redundant-tombstone-";

/// Whether a tombstone in this topic may have to be copied to other partitions.
#[must_use]
pub fn may_need_copies(view: &View, topic: &TopicName) -> bool {
    let found = view.topics.get(topic);
    view.level >= SAFE_DEFAULTS_LEVEL
        && found.is_some_and(|found| found.config.compaction && found.partitions.len() > 1)
        && !is_planted("tombstone-misses-stray-key")
}

/// Returns the id that marks a copy as redundant. `unique` is a generated message id.
#[must_use]
pub fn redundant_id(unique: &str) -> MessageId {
    format!("{REDUNDANT_ID_PREFIX}{unique}").parse().expect("a generated id is short and valid")
}

/// Whether a reader that obeys barriers must skip a message.
#[must_use]
pub fn is_redundant_copy(record: &Record) -> bool {
    if !record.may_have_id_prefix(REDUNDANT_ID_PREFIX) || is_planted("tombstone-copy-delivered") {
        return false;
    }
    let Ok(Some(message)) = record.message() else { return false };
    message.payload.is_none()
        && message.id.is_some_and(|id| id.as_str().starts_with(REDUNDANT_ID_PREFIX))
}
