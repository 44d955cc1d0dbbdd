//! The topics in which tombstones are copied, and the copies that consumers skip (rule V13).

use super::log::{ExtendedMessage, Record};
use crate::cluster::metadata::View;
use crate::ids::{MessageId, TopicName};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::zoo::is_planted;

/// The start of the id of a copy that subscriptions and sinks need.
const NEEDED_ID_PREFIX: &str = "copied-tombstone-";
/// The start of the id of a copy that would only endanger the key's next value.
const REDUNDANT_ID_PREFIX: &str = "redundant-tombstone-";

/// Whether a tombstone in this topic may have to be copied to other partitions.
#[must_use]
pub fn may_need_copies(view: &View, topic: &TopicName) -> bool {
    let found = view.topics.get(topic);
    view.level >= SAFE_DEFAULTS_LEVEL
        && found.is_some_and(|found| found.config.compaction && found.partitions.len() > 1)
        && !is_planted("tombstone-misses-stray-key")
}

/// Returns the id that marks a copy. `unique` is a generated message id.
#[must_use]
pub fn copy_id(unique: &str, is_redundant: bool) -> MessageId {
    let prefix = if is_redundant { REDUNDANT_ID_PREFIX } else { NEEDED_ID_PREFIX };
    format!("{prefix}{unique}").parse().expect("a generated id is short and valid")
}

/// Whether a message is a copy that is not redundant. SQL skips these too: it reads the original
/// after the deleted value (rule F4c), and the key's next value can be older than the copy.
pub(crate) fn is_delivered_copy(message: &ExtendedMessage) -> bool {
    is_tombstone_with_prefix(message, NEEDED_ID_PREFIX)
}

/// Whether a reader that obeys barriers must skip a message.
pub(crate) fn is_redundant_copy(record: &Record) -> bool {
    if !record.may_have_id_prefix(REDUNDANT_ID_PREFIX) || is_planted("tombstone-copy-delivered") {
        return false;
    }
    let Ok(Some(message)) = record.message() else { return false };
    is_tombstone_with_prefix(&message, REDUNDANT_ID_PREFIX)
}

fn is_tombstone_with_prefix(message: &ExtendedMessage, prefix: &str) -> bool {
    message.payload.is_none()
        && message.id.as_ref().is_some_and(|id| id.as_str().starts_with(prefix))
}
