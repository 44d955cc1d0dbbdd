//! A partition's part in redrives: it checks the conditions of copies, and hides redriven letters.
//!
//! A copy in a compacted topic requires that its key has no newer message (rule F7c). The redrive
//! has searched the log below its expected offset. A busy log never ends there, so the leader
//! searches the rest in its cache.
//!
//! # S7b. A redriven message reaches only the consumer that failed
//!
//! Fetches and pulls omit marked letters. The header `Sprawl-Redriven-To` of a copy names its
//! subscription or connector. Other subscriptions acknowledge the copy without delivery, and it is
//! not part of their lag. Jobs, queries, other sinks, MQTT sessions and Kafka consumers pass it.
//!
//! A Kafka fetch names no group. If Kafka consumers have taken over the recipient's cursor, every
//! Kafka consumer therefore gets the copy.
//!
//! Compaction removes the original in favour of the copy. Once that may have happened, the
//! partition serves the copy to every reader, because one that skipped it could miss the key.
//!
//! *Without it:* the redrive of a failed email also charges the customer again, and doubles the
//! order in a SQL sum.

use super::Partition;
use crate::broker::context::Context;
use crate::broker::log::{CacheRead, Record};
use crate::broker::origin_headers::{REDRIVEN_INTO, is_for_other, recipient, without_recipient};
use crate::broker::redrive::{Marks, Period};
use crate::broker::tombstone_copies::is_redundant_copy;
use crate::error::Refused;
use crate::ids::{ChangeIndex, EntryIndex, Offset, SubscriptionId};
use crate::small_limits::Limit;
use crate::zoo::is_planted;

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
        let is_skipped = |one: &mut Record| {
            is_for_other(one, Some(id.as_str()))
                && (is_redundant_copy(one) || !self.may_replace_original(one))
        };
        let mut taken: Vec<Record> = records.extract_if(.., is_skipped).collect();
        let marks = self.redriven(ctx);
        taken.extend(records.extract_if(.., |one| marks.covers(one)));
        taken.iter().map(|one| one.header().offset).collect()
    }

    /// Prepares the copies among the records of a fetch. Any reader but a Kafka consumer passes
    /// those for other consumers by itself.
    pub(super) fn address_copies(&self, records: &mut Vec<Record>, is_kafka: bool) {
        records.retain_mut(|record| {
            let Some(name) = recipient(record) else { return true };
            if self.may_replace_original(record) {
                *record = without_recipient(record, self.view.id);
                return true;
            }
            !is_kafka || self.is_read_by_kafka(&name)
        });
    }

    /// Whether compaction may have removed the original of a copy.
    fn may_replace_original(&self, copy: &Record) -> bool {
        let state = &self.replica.state;
        if state.addressed.contains(copy.header().offset) {
            return false;
        }
        self.view.config.compaction
            || state.survivors.end().is_some()
            || state.archive.compacted() > EntryIndex(0)
    }

    /// Whether a Kafka consumer has committed a cursor's position, and no other member has it now.
    fn is_read_by_kafka(&self, name: &str) -> bool {
        let Ok(id) = name.parse::<SubscriptionId>() else { return false };
        self.replica.state.cursors.get(&id).is_some_and(|cursor| {
            cursor.ownership().assignment.owner.is_none()
                && cursor.latest_commit().is_some_and(|latest| !latest.is_superseded)
        })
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
