//! Compaction by key: of the messages with one key the newest stays.
//!
//! It is Kafka's log compaction (KIP-4, `cleanup.policy=compact`) for the archived part of a log.
//! Offsets stay what they were; where a message was that gave way there is none.

use std::collections::{BTreeMap, BTreeSet};

use super::entry::{BadEntry, Body, Record};
use crate::ids::{IdHash, Offset};
use crate::time::WallTime;
use crate::zoo::{Bug, planted};

/// On which terms archived messages give way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CompactionTerms {
    /// Whether any do. Else all messages stay, and small segments become a larger one.
    pub by_key: bool,
    /// The offset that follows the last message: that one always stays, so that whoever reads from
    /// anywhere before it finds something.
    pub end: Offset,
    /// Cluster time: what is due later is nobody's yet, and stays beside what it will replace.
    pub now: WallTime,
    /// Deletions up to this time go too, and what had expired by then; `None` where something older
    /// is left, which would be the newest of its key again.
    pub forgets: Option<WallTime>,
}

/// Decides which messages stay. First [`Compaction::see`] is shown all of them, in order.
#[derive(Debug)]
pub struct Compaction {
    terms: CompactionTerms,
    newest: BTreeMap<IdHash, Offset>,
    /// The keys of messages that are due later.
    later: BTreeSet<IdHash>,
}

impl Compaction {
    /// One that has seen nothing.
    #[must_use]
    pub fn new(terms: CompactionTerms) -> Self {
        Self { terms, newest: BTreeMap::new(), later: BTreeSet::new() }
    }

    /// Takes note of an entry.
    ///
    /// # Errors
    ///
    /// [`BadEntry`] where its body does not read.
    pub fn see(&mut self, record: &Record) -> Result<(), BadEntry> {
        match key(record)? {
            Some((key, _)) if self.is_later(record) => drop(self.later.insert(key)),
            Some((key, _)) => drop(self.newest.insert(key, record.header().offset)),
            None => {}
        }
        Ok(())
    }

    /// Whether an entry stays. What says something of the partition alone does not.
    ///
    /// # Errors
    ///
    /// [`BadEntry`] where its body does not read.
    pub fn keeps(&self, record: &Record) -> Result<bool, BadEntry> {
        let header = record.header();
        let CompactionTerms { by_key, end, forgets, .. } = self.terms;
        if !header.is_message || !by_key || header.offset.next() == end {
            return Ok(header.is_message);
        }
        let is_over = forgets.is_some_and(|until| header.timing.is_over(until));
        let Some((key, deletes)) = key(record)?.filter(|_| !self.is_later(record)) else {
            return Ok(!is_over);
        };
        let is_newest = self.newest.get(&key) == Some(&header.offset);
        // What comes later may be older than a deletion.
        let is_forgotten = deletes
            && forgets.is_some_and(|until| header.time <= until)
            && !self.later.contains(&key);
        Ok(is_newest && !is_over && !is_forgotten)
    }

    /// Whether a message is nobody's yet.
    fn is_later(&self, record: &Record) -> bool {
        record.header().timing.due > self.terms.now
    }
}

/// The key of a message, and whether it deletes what had that key: it has no payload.
fn key(record: &Record) -> Result<Option<(IdHash, bool)>, BadEntry> {
    if !record.header().is_message {
        return Ok(None);
    }
    let Body::Message(draft) = record.body()? else { return Ok(None) };
    let hash = |key: String| match IdHash::of(key.as_bytes()) {
        IdHash(hash) if planted(Bug::KeysByShortHash) => IdHash(hash % 4),
        hash => hash,
    };
    let key = draft.envelope.key.map(hash);
    Ok(key.map(|key| (key, draft.payload.is_empty())))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::broker::log::entry::{Draft, Envelope, Header, Timing};
    use crate::ids::{EntryIndex, Epoch, PartitionId, Priority};

    fn message(offset: u64, key: &str, payload: &'static str, timing: Timing) -> Record {
        let header = Header {
            epoch: Epoch(1),
            index: EntryIndex(offset + 1),
            offset: Offset(offset),
            time: WallTime(10 * offset),
            is_message: true,
            timing,
        };
        let (id, key) = (format!("m{offset}"), Some(key).filter(|key| !key.is_empty()));
        let envelope = Envelope {
            id: id.parse().expect("an id"),
            key: key.map(str::to_owned),
            sequence: None,
            content_type: None,
            headers: Vec::new(),
        };
        let payload = Bytes::from_static(payload.as_bytes());
        Record::seal(PartitionId(1), header, &Body::Message(Draft { envelope, payload }))
    }

    /// The offsets that are left.
    fn left(records: &[Record], forgets: Option<u64>) -> Vec<u64> {
        let (end, now) = (Offset(records.len() as u64), WallTime(1_000));
        let terms = CompactionTerms { by_key: true, end, now, forgets: forgets.map(WallTime) };
        let mut compaction = Compaction::new(terms);
        records.iter().for_each(|record| compaction.see(record).expect("it reads"));
        let keeps = |record: &&Record| compaction.keeps(record).expect("it reads");
        records.iter().filter(keeps).map(|record| record.header().offset.0).collect()
    }

    #[test]
    fn of_each_key_the_newest_stays_and_what_has_none() {
        let of = |(offset, key)| message(offset, key, "p", Timing::default());
        let records: Vec<Record> = (0..).zip(["a", "b", "", "a", "", "b", "c"]).map(of).collect();
        assert_eq!(left(&records, None), [2, 3, 4, 5, 6]);
    }

    #[test]
    fn a_deletion_goes_when_it_is_old_and_nothing_is_older() {
        let of = |(offset, (key, payload))| message(offset, key, payload, Timing::default());
        let all = [("a", "p"), ("a", ""), ("b", "p"), ("b", ""), ("c", "")];
        let records: Vec<Record> = (0..).zip(all).map(of).collect();
        assert_eq!(left(&records, None), [1, 3, 4]);
        assert_eq!(left(&records, Some(10)), [3, 4]);
        assert_eq!(left(&records, Some(500)), [4], "the last one stays, whatever it is");
    }

    #[test]
    fn what_is_not_due_replaces_nothing_and_what_is_over_goes() {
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
        assert_eq!(left(&records, None), [0, 1, 3, 4]);
        assert_eq!(left(&records, Some(40)), [0, 1, 4]);
    }

    #[test]
    fn a_deletion_stays_for_what_is_older_and_due_later() {
        let later = Timing { due: WallTime(5_000), ..Timing::default() };
        let records = [
            message(0, "a", "p", later),
            message(1, "a", "", Timing::default()),
            message(2, "b", "", Timing::default()),
            message(3, "c", "p", Timing::default()),
        ];
        assert_eq!(left(&records, Some(500)), [0, 1, 3]);
    }
}
