//! A partition's part in redrives: it checks the conditions of copies, and hides redriven letters.
//!
//! A copy in a compacted topic requires that its key has no newer message (rule F7c). The redrive
//! has searched the log below its expected offset. A busy log never ends there, so the leader
//! searches the rest in its cache.
//!
//! # S7b. The partition decides who gets a redriven message
//!
//! Fetches and pulls omit marked letters. A subscription acknowledges, without delivery, a copy
//! whose header `Sprawl-Redriven-To` names another one, unless the topic is compacted.
//!
//! *Without it:* the redrive of a failed email also charges the customer again.

use super::Partition;
use crate::broker::context::Context;
use crate::broker::log::{CacheRead, Record};
use crate::broker::origin_headers::is_for_other;
use crate::broker::redrive::{Marks, Period};
use crate::error::Refused;
use crate::ids::{ChangeIndex, EntryIndex, Offset, SubscriptionId};
use crate::small_limits::Limit;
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

/// Checks that a copy arrives within the period that a later redrive would search (rule S7a).
pub(super) fn check_period(header: &[u8], ctx: &Context<'_>) -> Result<(), Refused> {
    match Period::parse(header) {
        Some(period) if (period.from..=period.until).contains(&ctx.cluster_time) => Ok(()),
        Some(_) | None => Err(Refused::Overloaded("the redrive has taken too long; repeat it")),
    }
}

/// The marks of a partition, decoded once per version of the metadata.
#[derive(Debug, Default)]
pub(super) struct CachedMarks {
    version: ChangeIndex,
    marks: Marks,
}

impl Partition {
    /// Returns the dead letters that are redriven, but still in this log.
    pub(super) fn redriven(&mut self, ctx: &Context<'_>) -> &Marks {
        let view = &ctx.resources.view;
        if self.marks.version != view.version {
            let marks = Marks::of(view, &self.view.topic, self.view.number);
            self.marks = CachedMarks { version: view.version, marks };
        }
        &self.marks.marks
    }

    /// Removes the redriven letters, and the copies for other subscriptions than `id`. Returns
    /// their offsets.
    pub(super) fn take_redriven(
        &mut self,
        records: &mut Vec<Record>,
        id: &SubscriptionId,
        ctx: &Context<'_>,
    ) -> Vec<Offset> {
        // Compaction keeps only the copy, so a subscription that skipped it could miss the key.
        let has_recipients = !self.view.config.compaction;
        let marks = self.redriven(ctx);
        records
            .extract_if(.., |one| marks.covers(one) || (has_recipients && is_for_other(one, id)))
            .map(|one| one.header().offset)
            .collect()
    }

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
        let count_max = Limit::RedriveSearch.get(SEARCH_MESSAGES_MAX);
        let read = self.replica.cache.read(from, last, count_max, SEARCH_BYTES_MAX);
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
