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
//! partition serves the copy to every reader, because one that skipped it could miss the key. It
//! does the same with a copy that a client has forwarded from another topic.
//!
//! *Without it:* the redrive of a failed email also charges the customer again, and doubles the
//! order in a SQL sum.

use super::partition_log::PartitionLog;
use crate::broker::context::Context;
use crate::broker::log::{CacheRead, Period, Record};
use crate::broker::origin_headers::{is_for_other, recipient, redriven_topic, without_recipient};
use crate::broker::redrive::Marks;
use crate::broker::tombstone_copies::is_redundant_copy;
use crate::error::Refused;
use crate::ids::{ChangeIndex, EntryIndex, Offset, SubscriptionId};
use crate::small_limits::Limit;
use crate::zoo::is_planted;

/// The most messages and stored bytes that the leader searches for one redriven message.
const SEARCH_MESSAGES_MAX: Limit<usize> = Limit::new(4_096, "redrive-search", &[1, 4]);
const SEARCH_BYTES_MAX: usize = 4 << 20;

/// Checks that a copy arrives within the period that a later redrive would search (rule S7a).
pub(super) fn check_period(period: Period, ctx: &Context<'_>) -> Result<(), Refused> {
    if !(period.from..=period.until).contains(&ctx.cluster_time) {
        return Err(Refused::Overloaded("the redrive has taken too long; repeat it"));
    }
    Ok(())
}

/// The marks of a partition, decoded once per version of the metadata.
#[derive(Debug, Default)]
pub(super) struct CachedMarks {
    version: ChangeIndex,
    marks: Marks,
}

impl CachedMarks {
    /// Returns the dead letters that are redriven, but still in this log.
    pub(super) fn redriven(&mut self, log: &PartitionLog, ctx: &Context<'_>) -> &Marks {
        let view = &ctx.resources.view;
        if self.version != view.version {
            let marks = Marks::of(view, &log.view.topic, log.view.number);
            *self = CachedMarks { version: view.version, marks };
        }
        &self.marks
    }

    /// Removes the redriven letters, and the copies for other subscriptions than `id`. Returns
    /// their offsets.
    pub(super) fn take_redriven(
        &mut self,
        records: &mut Vec<Record>,
        id: &SubscriptionId,
        log: &PartitionLog,
        ctx: &Context<'_>,
    ) -> Vec<Offset> {
        let is_skipped = |one: &mut Record| {
            is_for_other(one, Some(id.as_str()))
                && (is_redundant_copy(one) || !is_for_every_reader(one, log, ctx))
        };
        let mut taken: Vec<Record> = records.extract_if(.., is_skipped).collect();
        let marks = self.redriven(log, ctx);
        taken.extend(records.extract_if(.., |one| marks.covers(one)));
        taken.iter().map(|one| one.header().offset).collect()
    }
}

/// Prepares the copies among the records of a fetch. Any reader but a Kafka consumer passes
/// those for other consumers by itself.
pub(super) fn address_copies(
    records: &mut Vec<Record>,
    is_kafka: bool,
    log: &PartitionLog,
    ctx: &Context<'_>,
) {
    records.retain_mut(|record| {
        let Some(name) = recipient(record) else { return true };
        if is_for_every_reader(record, log, ctx) {
            *record = without_recipient(record, log.view.id);
            return true;
        }
        !is_kafka || is_read_by_kafka(&name, log)
    });
}

/// Whether every reader gets a copy, although it names a recipient.
fn is_for_every_reader(copy: &Record, log: &PartitionLog, ctx: &Context<'_>) -> bool {
    let settings = &ctx.resources.view.settings;
    let is_forwarded =
        redriven_topic(copy).is_some_and(|name| !settings.is_name_of(&name, &log.view.topic));
    is_forwarded || may_replace_original(copy, log)
}

/// Whether compaction may have removed the original of a copy.
fn may_replace_original(copy: &Record, log: &PartitionLog) -> bool {
    let state = &log.replica.state;
    if state.addressed.contains(copy.header().offset) {
        return false;
    }
    log.view.config.compaction
        || state.survivors.end().is_some()
        || state.archive.compacted() > EntryIndex(0)
}

/// Whether a Kafka consumer has committed a cursor's position, and no other member has it now.
fn is_read_by_kafka(name: &str, log: &PartitionLog) -> bool {
    let Ok(id) = name.parse::<SubscriptionId>() else { return false };
    log.replica.state.cursors.get(&id).is_some_and(|cursor| {
        cursor.ownership().assignment.owner.is_none()
            && cursor.latest_commit().is_some_and(|latest| !latest.is_superseded)
    })
}

/// Moves `expected` to the end of the log if no message from there on has `key`.
pub(super) fn pass_other_keys(
    searched_partition: u32,
    key: &[u8],
    expected: &mut Offset,
    log: &PartitionLog,
) -> Result<(), Refused> {
    if searched_partition != log.view.number {
        // The key has moved, and the offset belongs to another log.
        return Err(Refused::NotReady);
    }
    if lacks_key(key, *expected, log) || is_planted("redrive-misses-late-message") {
        *expected = log.replica.log_end();
    }
    Ok(())
}

/// Whether the cache shows that no message from `from` on, committed or not, has `key`.
fn lacks_key(key: &[u8], from: Offset, log: &PartitionLog) -> bool {
    let last = EntryIndex(u64::MAX);
    let count_max = SEARCH_MESSAGES_MAX.get();
    let read = log.replica.cache.read(from, last, count_max, SEARCH_BYTES_MAX);
    let CacheRead::Hit(entries) = read else { return false };
    let is_other = |message: &Record| {
        message.header().offset < from
            || message.key().is_ok_and(|found| found.is_none_or(|one| one.key[..] != *key))
    };
    entries.last().is_some_and(|entry| entry.end() == log.replica.log_end())
        && entries.iter().all(|entry| {
            entry.expand(log.view.id).is_ok_and(|messages| messages.iter().all(is_other))
        })
}
