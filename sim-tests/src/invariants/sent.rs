//! Checks the publish responses and reads of a cluster's clients against the final read-back:
//! NothingAckedIsLost, NothingObservedIsLost, CommittedIsImmutable, RefusedMeansAbsent, NoPhantom,
//! NoCorruptByteServed, NoDuplicateId and OffsetsDense.

use std::collections::{BTreeMap, BTreeSet};

use sprawl_core::broker::log::{Body, Draft, Record};
use sprawl_core::ids::{Offset, TopicName};
use tokio::time::Instant;

use super::Findings;

/// The topic, partition and offset of a message.
pub(crate) type Place = (TopicName, u32, Offset);
/// A partition as read through one node: the offset of each id.
pub(crate) type Found = BTreeMap<String, Offset>;
/// A map keyed by topic and partition number.
type ByPartition<T> = BTreeMap<(TopicName, u32), T>;

/// The history of all messages. The payload of each is its id.
#[derive(Default)]
pub(crate) struct Sent {
    /// Number of publishers with a request in progress.
    pub(crate) busy: usize,
    pub(crate) tried: BTreeSet<String>,
    /// Acknowledged messages, with their position and the time at which the request was sent.
    pub(crate) stored: BTreeMap<String, (Place, Instant)>,
    /// Messages rejected on every attempt.
    pub(crate) refused: BTreeSet<String>,
    pub(crate) unknown: BTreeSet<String>,
    /// The message that readers saw at each position during the workload.
    pub(crate) seen: BTreeMap<Place, String>,
    /// Topics whose older messages retention may remove.
    pub(crate) trimmed: BTreeSet<TopicName>,
    /// Topics that acknowledge messages before they are synced.
    pub(crate) early: BTreeSet<TopicName>,
    /// Messages whose TTL ends during the run, with their topics. They need not be read back.
    pub(crate) expiring: BTreeMap<String, TopicName>,
    /// The messages of the pipelined publisher, in submission order.
    pub(crate) pipelined: Vec<String>,
    /// The final read-back of each partition, and the partitions for which a possibly incomplete
    /// replica was trusted.
    pub(crate) found: ByPartition<Found>,
    pub(crate) trusted: BTreeSet<(TopicName, u32)>,
    pub(crate) fates: Fates,
}

/// The final outcomes of the acknowledged messages.
#[derive(Debug, Default)]
pub(crate) struct Fates {
    /// Read back.
    pub(crate) read: u64,
    /// Lost because all their disks were destroyed.
    pub(crate) lost: u64,
    /// Removed by retention.
    pub(crate) removed: u64,
    /// Lost because their replicas crashed before syncing them.
    pub(crate) forgotten: u64,
    /// Not expected in the log, because their TTL ends during the run.
    pub(crate) expired: u64,
}

impl Sent {
    /// Records a read, and checks that each position holds the same message as in earlier reads.
    pub(crate) fn sees(&mut self, of: (&TopicName, u32), found: Found, findings: &Findings) {
        let (topic, number) = of;
        for (id, offset) in found {
            let place = (topic.clone(), number, offset);
            let known = self.seen.entry(place).or_insert_with(|| id.clone());
            if *known != id {
                let detail = format!("'{topic}' returned {known} at {offset}, and later {id}");
                findings.violated("CommittedIsImmutable", detail);
            }
        }
    }

    /// Checks that two successive reads through different nodes agree, apart from retention.
    pub(crate) fn reads_alike(
        &self,
        topic: &TopicName,
        (before, after): (&Found, &Found),
        findings: &Findings,
    ) {
        let first = self.first_kept(topic, after);
        if !before.iter().filter(|(_, at)| **at >= first).eq(after) {
            let detail = format!("'{topic}' has different contents when read through another node");
            findings.violated("NothingAckedIsLost", detail);
        }
    }

    /// Checks the history against the final read-back in `found`. An early-acknowledged message may
    /// be lost if it was sent before a replica was `trusted`. Topics in `gone` have lost all their
    /// disks.
    pub(crate) fn compare(
        &self,
        found: &ByPartition<Found>,
        (trusted, gone): (&ByPartition<Instant>, &BTreeSet<TopicName>),
        findings: &Findings,
    ) -> Fates {
        let mut fates = Fates::default();
        for (id, ((topic, number, offset), asked)) in &self.stored {
            let place = (topic.clone(), *number);
            let is_trusted = || trusted.get(&place).is_some_and(|at| asked < at);
            match found.get(&place) {
                None if gone.contains(topic) => fates.lost += 1,
                Some(messages) if messages.get(id) == Some(offset) => fates.read += 1,
                Some(_) if self.expiring.contains_key(id) => fates.expired += 1,
                Some(messages) if *offset < self.first_kept(topic, messages) => fates.removed += 1,
                Some(_) if self.early.contains(topic) && is_trusted() => fates.forgotten += 1,
                messages => {
                    let stands = messages.and_then(|messages| messages.get(id));
                    let detail = format!("{id} was acknowledged in '{topic}' at {offset}, but was read back at {stands:?}");
                    findings.violated("NothingAckedIsLost", detail);
                }
            }
        }
        for ((topic, number, offset), id) in &self.seen {
            let is_there = |all: &Found| {
                all.get(id) == Some(offset)
                    || *offset < self.first_kept(topic, all)
                    || self.expiring.contains_key(id)
            };
            if !found.get(&(topic.clone(), *number)).map_or(gone.contains(topic), is_there) {
                let detail = format!("{id} was read in '{topic}' at {offset}, but is missing from the read-back");
                findings.violated("NothingObservedIsLost", detail);
            }
        }
        for id in found.values().flat_map(BTreeMap::keys).chain(self.seen.values()) {
            if self.refused.contains(id) {
                findings.violated("RefusedMeansAbsent", format!("{id} was rejected but is in the log"));
            } else if !self.tried.contains(id) {
                findings.violated("NoPhantom", format!("{id} was never published"));
            }
        }
        fates
    }

    /// Checks that a partition's offsets have no more gaps than messages may have expired. Then
    /// drops the expiring messages, so that reads at different times can be compared.
    pub(crate) fn finish_read(&self, topic: &TopicName, all: &mut Found, findings: &Findings) {
        let may_be_gap = |(id, to): &(&String, &TopicName)| {
            *to == topic && !all.contains_key(*id) && !self.refused.contains(*id)
        };
        let expired = self.expiring.iter().filter(may_be_gap).count() as u64;
        check_dense(topic, all, expired, findings);
        all.retain(|id, _| !self.expiring.contains_key(id));
    }

    /// Returns the offset below which retention may have removed messages. The newest always stay.
    fn first_kept(&self, topic: &TopicName, found: &Found) -> Offset {
        let first = self.trimmed.get(topic).and_then(|_| found.values().min());
        first.copied().unwrap_or_default()
    }
}

/// Adds a record to a read, and checks that it is a message with the published payload and a new
/// id.
pub(crate) fn note_record(record: &Record, all: &mut Found, findings: &Findings) {
    let offset = record.header().offset;
    let Ok(Body::Message(Draft { envelope, payload })) = record.body() else {
        return findings.violated("NoPhantom", format!("the record at {offset} is not a message"));
    };
    let id = envelope.id.as_str().to_owned();
    if payload != id.as_bytes() {
        findings.violated("NoCorruptByteServed", format!("{id} at {offset} has the wrong payload"));
    }
    if let Some(first) = all.insert(id.clone(), offset) {
        findings.violated("NoDuplicateId", format!("{id} is stored at both {first} and {offset}"));
    }
}

/// Checks that the offsets have no gaps, except for up to `expired` messages.
fn check_dense(topic: &TopicName, all: &Found, expired: u64, findings: &Findings) {
    let mut offsets: Vec<Offset> = all.values().copied().collect();
    offsets.sort();
    let mut missing = 0;
    let is_wrong = |pair: &&[Offset]| {
        missing += (pair[1].0 - pair[0].0).saturating_sub(1);
        pair[0] == pair[1] || missing > expired
    };
    if let Some(pair) = offsets.windows(2).find(is_wrong) {
        let detail = format!("'{topic}' has a gap or a duplicate between offsets {} and {}", pair[0], pair[1]);
        findings.violated("OffsetsDense", detail);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::invariants::samples::{HOLDS, broken, draft, letters, sealed};

    fn topic() -> TopicName {
        "t".parse().expect("the topic name is valid")
    }

    /// Returns a history of attempts `a` to `e`, in which `stored` was acknowledged and `e`
    /// rejected.
    fn sent(stored: &str) -> Sent {
        let asked = Instant::now();
        let stored = letters(stored).into_iter().map(|(id, at)| (id, ((topic(), 0, at), asked)));
        let (tried, refused) = (letters("abcde").into_keys().collect(), ["e".to_owned()].into());
        Sent { tried, refused, stored: stored.collect(), ..Sent::default() }
    }

    fn judged(sent: &Sent, back: &str, trusted: Option<Instant>) -> Vec<&'static str> {
        let found = [((topic(), 0), letters(back))].into();
        let trusted = trusted.map(|at| ((topic(), 0), at)).into_iter().collect();
        broken(|findings| sent.compare(&found, (&trusted, &BTreeSet::new()), findings))
    }

    #[test]
    fn what_was_acknowledged_stands_and_beside_it_only_what_is_unknown() {
        for (back, expected) in [
            ("ab", &HOLDS[..]),
            ("abd", &HOLDS),
            ("a", &["NothingAckedIsLost"]),
            (".b", &["NothingAckedIsLost"]),
            ("ba", &["NothingAckedIsLost"]),
            ("abe", &["RefusedMeansAbsent"]),
            ("abx", &["NoPhantom"]),
        ] {
            assert_eq!(judged(&sent("ab"), back, None), expected, "{back}");
        }
    }

    #[test]
    fn retention_takes_the_oldest_and_never_all() {
        let sent = Sent { trimmed: [topic()].into(), ..sent("abc") };
        assert_eq!(judged(&sent, "..c", None), HOLDS);
        for back in ["ab", "a.c", ""] {
            assert_eq!(judged(&sent, back, None), ["NothingAckedIsLost"], "{back}");
        }
    }

    #[test]
    fn only_expiring_messages_may_leave_gaps() {
        let sent = Sent { expiring: [("b".to_owned(), topic())].into(), ..sent("abc") };
        assert_eq!(judged(&sent, "a.c", None), HOLDS);
        assert_eq!(judged(&sent, "a", None), ["NothingAckedIsLost"]);
        let read = |log| broken(|findings| sent.finish_read(&topic(), &mut letters(log), findings));
        assert_eq!([read("abc"), read("a.c")], [HOLDS; 2]);
        assert_eq!([read("a.c.d"), read("ab.c")], [["OffsetsDense"]; 2]);
    }

    #[test]
    fn an_early_answer_is_excused_only_by_trust_that_came_after_it() {
        let (before, mut sent) = (Instant::now(), sent("ab"));
        let after = Instant::now() + Duration::from_secs(1);
        assert_eq!(judged(&sent, "a", Some(after)), ["NothingAckedIsLost"]);
        sent.early.insert(topic());
        assert_eq!(judged(&sent, "a", Some(after)), HOLDS);
        assert_eq!(judged(&sent, "a", Some(before)), ["NothingAckedIsLost"]);
        assert_eq!(judged(&sent, "a", None), ["NothingAckedIsLost"]);
    }

    #[test]
    fn what_was_read_stays_where_it_was_read() {
        let mut sent = sent("");
        let mut sees = |log| broken(|findings| sent.sees((&topic(), 0), letters(log), findings));
        assert_eq!([sees("a"), sees("ab")], [HOLDS; 2]);
        assert_eq!(sees("ac"), ["CommittedIsImmutable"]);
        assert_eq!(judged(&sent, "abc", None), HOLDS);
        assert_eq!(judged(&sent, "a", None), ["NothingObservedIsLost"]);
    }

    #[test]
    fn a_topic_is_missing_only_with_all_of_its_disks() {
        let (mut sent, none) = (sent("a"), BTreeMap::new());
        sent.sees((&topic(), 0), letters("a"), &Findings::default());
        let judged = |gone| broken(|all| sent.compare(&none, (&BTreeMap::new(), &gone), all));
        assert_eq!(judged([topic()].into()), HOLDS);
        assert_eq!(judged(BTreeSet::new()), ["NothingAckedIsLost", "NothingObservedIsLost"]);
    }

    #[test]
    fn two_nodes_read_alike_but_for_retention() {
        let trimmed = Sent { trimmed: [topic()].into(), ..Sent::default() };
        let judged = |sent: &Sent, after| {
            broken(|all| sent.reads_alike(&topic(), (&letters("ab"), &letters(after)), all))
        };
        assert_eq!([judged(&sent(""), "ab"), judged(&trimmed, ".b")], [HOLDS; 2]);
        assert_eq!([judged(&sent(""), ".b"), judged(&trimmed, "a")], [["NothingAckedIsLost"]; 2]);
    }

    #[test]
    fn a_record_is_whole_and_new_and_follows_the_one_before() {
        let second = |offset, id, payload| {
            let (record, mut all) = (sealed(1, 2, offset, draft(id, None, payload)), letters("a"));
            broken(|findings| {
                note_record(&record, &mut all, findings);
                check_dense(&topic(), &all, 0, findings);
            })
        };
        assert_eq!(second(1, "b", "b"), HOLDS);
        assert_eq!(second(1, "b", "x"), ["NoCorruptByteServed"]);
        assert_eq!(second(1, "a", "a"), ["NoDuplicateId"]);
        assert_eq!(second(2, "b", "b"), ["OffsetsDense"]);
    }
}
