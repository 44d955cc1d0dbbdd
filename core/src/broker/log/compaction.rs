//! Compaction by key: keeps only the newest message of each key.
//!
//! This is Kafka's log compaction (`cleanup.policy=compact`), applied to the archived part of a
//! log, or to the log itself where there is no object store. Offsets do not change; a removed
//! message leaves a gap.
//!
//! # Y6. Compaction sees only decided messages
//!
//! It stops at the last stable offset. An aborted message supersedes nothing, and is removed.
//!
//! *Without it:* an aborted write removes the last committed value of its key.

use std::collections::BTreeSet;

use super::entry::{BadEntry, Record};
use super::id_queue::IdQueue;
use super::range_set::RangeSet;
use crate::ids::{IdHash, Offset, PartitionId};
use crate::time::WallTime;
use crate::zoo::is_planted;

/// The parameters of one compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CompactionOptions {
    /// Whether to compact by key. Otherwise all messages are kept, and small segments are merged.
    pub by_key: bool,
    /// The offset after the last message. That message is always kept, so that a read from any
    /// earlier offset finds one.
    pub end: Offset,
    /// Cluster time. A message that is not due yet is kept, and supersedes nothing.
    pub now: WallTime,
    /// The cutoff for removing tombstones and expired messages: those due or expired by this time
    /// are removed. `None` if none has been in effect for long enough, or if older segments remain,
    /// because a key's older value would then reappear.
    pub tombstone_cutoff: Option<WallTime>,
}

/// Decides which messages a compaction keeps, in two passes: call [`Compaction::see`] on every
/// expanded entry in order, then [`Compaction::keeps`] on each.
#[derive(Debug)]
pub struct Compaction {
    options: CompactionOptions,
    newest: IdQueue<Offset, 0>,
    /// The keys of messages that are not due yet.
    delayed_keys: BTreeSet<IdHash>,
    aborted: RangeSet,
}

impl Compaction {
    /// Starts a compaction.
    #[must_use]
    pub fn new(options: CompactionOptions) -> Self {
        let (newest, delayed_keys, aborted) = Default::default();
        Self { options, newest, delayed_keys, aborted }
    }

    /// Names the half-open ranges of offsets whose transactions were aborted. Their messages
    /// supersede nothing, and are removed (rule Y6).
    #[must_use]
    pub fn without(mut self, aborted: &[(Offset, Offset)]) -> Self {
        if !is_planted("compaction-keeps-aborted") {
            aborted.iter().for_each(|&(first, end)| self.aborted.insert(first, end));
        }
        self
    }

    /// Records an entry's key in the first pass.
    ///
    /// # Errors
    ///
    /// Returns [`BadEntry`] if the body cannot be decoded.
    pub fn see(&mut self, record: &Record) -> Result<(), BadEntry> {
        let offset = record.header().offset;
        if let Some(key) = self.superseding_key(record)?
            && let Some(newest) = self.newest.push(key, offset)
        {
            *newest = offset;
        }
        Ok(())
    }

    /// Returns the key of a message that supersedes older ones. Records that of a delayed message.
    pub(super) fn superseding_key(&mut self, record: &Record) -> Result<Option<IdHash>, BadEntry> {
        let Some((key, _)) = key(record)? else { return Ok(None) };
        if self.aborted.at(record.header().offset).is_some() {
            return Ok(None);
        }
        if self.is_delayed(record) {
            self.delayed_keys.insert(key);
            return Ok(None);
        }
        Ok(Some(key))
    }

    pub(super) fn options(&self) -> &CompactionOptions {
        &self.options
    }

    /// Whether [`Compaction::see`] has recorded a due message with this message's key.
    pub(super) fn has_seen_key(&self, record: &Record) -> Result<bool, BadEntry> {
        Ok(key(record)?.is_some_and(|(key, _)| self.newest.find(key).is_some()))
    }

    /// The number of keys for which a due message has been recorded.
    pub(super) fn keys(&self) -> usize {
        self.newest.len()
    }

    /// Sets the offset after the last message, when the first pass stops early.
    pub(super) fn end_at(&mut self, end: Offset) {
        self.options.end = end;
    }

    /// Whether to keep an entry. Control records are never kept.
    ///
    /// # Errors
    ///
    /// Returns [`BadEntry`] if the body cannot be decoded.
    pub fn keeps(&self, record: &Record) -> Result<bool, BadEntry> {
        self.keeps_with_cutoff(record, self.options.tombstone_cutoff)
    }

    /// Returns the entry if all of its messages are kept, and otherwise the kept ones, expanded.
    ///
    /// # Errors
    ///
    /// Returns [`BadEntry`] if the body cannot be decoded.
    pub fn survivors(&self, of: PartitionId, entry: &Record) -> Result<Vec<Record>, BadEntry> {
        self.filter_entry(of, entry, |message| self.keeps(message))
    }

    /// Like `survivors`, with `keeps` deciding on each message in order.
    pub(super) fn filter_entry(
        &self,
        of: PartitionId,
        entry: &Record,
        mut keeps: impl FnMut(&Record) -> Result<bool, BadEntry>,
    ) -> Result<Vec<Record>, BadEntry> {
        let messages = if self.options.by_key { entry.expand(of)? } else { vec![entry.clone()] };
        let count = messages.len();
        let mut kept = Vec::new();
        for message in messages {
            kept.extend(keeps(&message)?.then_some(message));
        }
        Ok(if kept.len() == count { vec![entry.clone()] } else { kept })
    }

    /// Like `keeps`, with another cutoff for tombstones and expired messages. A message whose key
    /// the first pass did not record is the newest of its key.
    pub(super) fn keeps_with_cutoff(
        &self,
        record: &Record,
        tombstone_cutoff: Option<WallTime>,
    ) -> Result<bool, BadEntry> {
        self.keeps_if(record, tombstone_cutoff, |key| match self.newest.find(key) {
            Some(newest) => *newest <= record.header().offset,
            None => !is_planted("local-compaction-drops-newest"),
        })
    }

    /// Whether to keep an entry, given whether it is the newest of its key.
    pub(super) fn keeps_if(
        &self,
        record: &Record,
        tombstone_cutoff: Option<WallTime>,
        is_newest: impl FnOnce(IdHash) -> bool,
    ) -> Result<bool, BadEntry> {
        let header = record.header();
        let CompactionOptions { by_key, end, .. } = self.options;
        if !header.is_message || !by_key || header.offset.next() == end {
            return Ok(header.is_message);
        }
        if self.aborted.at(header.offset).is_some() {
            return Ok(false);
        }
        let is_expired = tombstone_cutoff.is_some_and(|until| header.timing.is_over(until));
        let Some((key, is_tombstone)) = key(record)? else {
            return Ok(!is_expired);
        };
        if self.is_delayed(record) {
            return Ok(!is_expired);
        }
        // Keep a tombstone while its key has a delayed message, which may be older.
        let is_old_tombstone = is_tombstone
            && tombstone_cutoff.is_some_and(|until| header.time.max(header.timing.due) <= until)
            && !self.delayed_keys.contains(&key);
        Ok(is_newest(key) && !is_expired && !is_old_tombstone)
    }

    /// Whether a message is not due yet.
    fn is_delayed(&self, record: &Record) -> bool {
        record.header().timing.due > self.options.now
    }
}

/// Returns a message's key hash, and whether the message is a tombstone.
fn key(record: &Record) -> Result<Option<(IdHash, bool)>, BadEntry> {
    let hash = |key: &[u8]| match IdHash::of(key) {
        IdHash(hash) if is_planted("keys-by-short-hash") => IdHash(hash % 4),
        hash => hash,
    };
    Ok(record.key()?.map(|one| (hash(&one.key), one.is_tombstone)))
}

#[cfg(test)]
pub(super) mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::broker::log::{Body, Header, Message, Timing};
    use crate::ids::{EntryIndex, Epoch, PartitionId, Priority};

    pub(crate) fn message(offset: u64, key: &str, payload: &'static str, timing: Timing) -> Record {
        let header = Header {
            epoch: Epoch(1),
            index: EntryIndex(offset + 1),
            offset: Offset(offset),
            time: WallTime(10 * offset),
            is_message: true,
            timing,
        };
        let id = format!("m{offset}").parse().expect("an id");
        let key = (!key.is_empty()).then(|| Bytes::from(key.to_owned()));
        let message = Message { key, ..Message::published(id, payload) };
        Record::seal(PartitionId(1), header, &Body::Message(message))
    }

    /// The offsets that survive compaction.
    fn surviving_offsets(records: &[Record], tombstone_cutoff: Option<u64>) -> Vec<u64> {
        let end = Offset(records.len() as u64);
        let options = CompactionOptions {
            by_key: true,
            end,
            now: WallTime(1_000),
            tombstone_cutoff: tombstone_cutoff.map(WallTime),
        };
        let mut compaction = Compaction::new(options);
        records.iter().for_each(|record| compaction.see(record).expect("a valid entry"));
        let keeps = |record: &&Record| compaction.keeps(record).expect("a valid entry");
        records.iter().filter(keeps).map(|record| record.header().offset.0).collect()
    }

    #[test]
    fn newest_message_per_key_and_keyless_messages_are_kept() {
        let of = |(offset, key)| message(offset, key, "p", Timing::default());
        let records: Vec<Record> = (0..).zip(["a", "b", "", "a", "", "b", "c"]).map(of).collect();
        assert_eq!(surviving_offsets(&records, None), [2, 3, 4, 5, 6]);
    }

    #[test]
    fn old_tombstone_is_removed_when_no_older_segment_remains() {
        let of = |(offset, (key, payload))| message(offset, key, payload, Timing::default());
        let all = [("a", "p"), ("a", ""), ("b", "p"), ("b", ""), ("c", "")];
        let records: Vec<Record> = (0..).zip(all).map(of).collect();
        assert_eq!(surviving_offsets(&records, None), [1, 3, 4]);
        assert_eq!(surviving_offsets(&records, Some(10)), [3, 4]);
        assert_eq!(surviving_offsets(&records, Some(500)), [4], "the last message is always kept");
    }

    #[test]
    fn delayed_message_supersedes_nothing_and_expired_message_is_removed() {
        let timing = |due, expires: Option<u64>| Timing {
            due: WallTime(due),
            expires: expires.map(WallTime),
            priority: Priority::NORMAL,
        };
        let records = [
            message(0, "a", "p", timing(0, None)),
            message(1, "a", "p", timing(5_000, None)),
            message(2, "b", "p", timing(0, None)),
            message(3, "b", "p", timing(0, Some(40))),
            message(4, "c", "p", timing(0, None)),
        ];
        assert_eq!(surviving_offsets(&records, None), [0, 1, 3, 4]);
        assert_eq!(surviving_offsets(&records, Some(40)), [0, 1, 4]);
    }

    #[test]
    fn tombstone_that_became_due_after_the_cutoff_is_kept() {
        let records = [
            message(0, "a", "p", Timing::default()),
            message(1, "a", "", Timing { due: WallTime(600), ..Timing::default() }),
            message(2, "b", "p", Timing::default()),
        ];
        assert_eq!(surviving_offsets(&records, Some(500)), [1, 2]);
        assert_eq!(surviving_offsets(&records, Some(600)), [2]);
    }

    #[test]
    fn tombstone_is_kept_while_an_older_message_is_delayed() {
        let later = Timing { due: WallTime(5_000), ..Timing::default() };
        let records = [
            message(0, "a", "p", later),
            message(1, "a", "", Timing::default()),
            message(2, "b", "", Timing::default()),
            message(3, "c", "p", Timing::default()),
        ];
        assert_eq!(surviving_offsets(&records, Some(500)), [0, 1, 3]);
    }
}
