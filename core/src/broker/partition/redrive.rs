//! The condition of a redrive into a compacted topic: its key has no newer message (rule F7c).
//!
//! The redrive has searched the log below its expected offset. A busy log never ends there, so the
//! leader searches the rest in its cache.

use super::Partition;
use crate::broker::log::{CacheRead, Record};
use crate::error::Refused;
use crate::ids::{EntryIndex, Offset};
use crate::zoo::is_planted;

/// The request header that limits an expected offset to the message's key. Its value is the number
/// of the searched partition. The leader does not store it.
pub const REDRIVEN_INTO: &str = "Sprawl-Redriven-Into";
/// The most messages and stored bytes that the leader searches for one redriven message.
const SEARCH_MESSAGES_MAX: usize = 4_096;
const SEARCH_BYTES_MAX: usize = 4 << 20;

/// Removes [`REDRIVEN_INTO`], which is the last header, and returns its value.
pub(super) fn take_target<V>(headers: &mut Vec<(String, V)>) -> Option<V> {
    headers.pop_if(|(name, _)| name.as_str() == REDRIVEN_INTO).map(|(_, value)| value)
}

impl Partition {
    /// Moves `expected` to the end of the log if no message from there on has `key`.
    pub(super) fn pass_other_keys(
        &self,
        target: &[u8],
        key: &[u8],
        expected: &mut Offset,
    ) -> Result<(), Refused> {
        if target != self.view.number.to_string().as_bytes() {
            // The key has moved, and the offset belongs to another log.
            return Err(Refused::NotReady);
        }
        if self.lacks_key(key, *expected) || is_planted("redrive-misses-late-message") {
            *expected = self.replica.log_end();
        }
        Ok(())
    }

    /// Whether the cache shows that no message from `from` on, committed or not, has `key`.
    fn lacks_key(&self, key: &[u8], from: Offset) -> bool {
        let last = EntryIndex(u64::MAX);
        let read = self.replica.cache.read(from, last, SEARCH_MESSAGES_MAX, SEARCH_BYTES_MAX);
        let CacheRead::Hit(entries) = read else { return false };
        let is_other = |message: &Record| {
            message.header().offset < from
                || message.key().is_ok_and(|found| found.is_none_or(|one| one.key[..] != *key))
        };
        entries.last().is_some_and(|entry| entry.end() == self.replica.log_end())
            && entries.iter().all(|entry| {
                entry.expand(self.view.id).is_ok_and(|messages| messages.iter().all(is_other))
            })
    }
}
