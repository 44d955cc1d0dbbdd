//! Checks the publish responses and reads of a cluster's clients against the final read-back:
//! NothingAckedIsLost, NothingObservedIsLost, CommittedIsImmutable, RefusedMeansAbsent, NoPhantom,
//! NoCorruptByteServed, NoDuplicateId and OffsetsDense.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sprawl_core::broker::log::{Message, Record};
use sprawl_core::ids::{Offset, TopicName};

use super::Findings;
use crate::time::elapsed;

/// The topic, partition and offset of a message.
pub(crate) type MessagePosition = (TopicName, u32, Offset);
/// A partition as read through one node: the offset of each id.
pub(crate) type OffsetsById = BTreeMap<String, Offset>;
/// A map keyed by topic and partition number.
type ByPartition<T> = BTreeMap<(TopicName, u32), T>;

/// The publish and read history of all messages in a cluster run. Each message's payload is its id.
#[derive(Default)]
pub(crate) struct PublishHistory {
    /// Number of publishers with a request in progress.
    pub(crate) busy: usize,
    pub(crate) attempted: BTreeSet<String>,
    /// Acknowledged messages, with their position and the time at which the request was sent.
    pub(crate) stored: BTreeMap<String, (MessagePosition, Duration)>,
    /// Messages rejected on every attempt.
    pub(crate) rejected: BTreeSet<String>,
    pub(crate) unknown: BTreeSet<String>,
    /// The message that readers saw at each position during the workload.
    pub(crate) seen: BTreeMap<MessagePosition, String>,
    /// Topics whose older messages retention may remove.
    pub(crate) trimmed: BTreeSet<TopicName>,
    /// Those of the trimmed topics whose retention keeps only the newest message.
    pub(crate) aged: BTreeSet<TopicName>,
    /// Topics that acknowledge messages before they are synced.
    pub(crate) early: BTreeSet<TopicName>,
    /// Messages whose TTL ends during the run.
    pub(crate) expiring: BTreeSet<String>,
    /// Those of the expiring messages that a read-back has still found.
    pub(crate) unexpired: OffsetsById,
    /// The messages of the pipelined publisher, in submission order.
    pub(crate) pipelined: Vec<String>,
    /// The final read-back of each partition, and the time of its last election on trust (of a
    /// possibly incomplete replica).
    pub(crate) found: ByPartition<OffsetsById>,
    pub(crate) trusted: ByPartition<Duration>,
    pub(crate) outcomes: MessageOutcomes,
}

/// The final outcomes of the acknowledged messages.
#[derive(Debug, Default)]
pub(crate) struct MessageOutcomes {
    /// Messages found in the final read-back.
    pub(crate) read: u64,
    /// Messages lost because the disks of all their replicas were destroyed.
    pub(crate) lost: u64,
    /// Messages removed by retention.
    pub(crate) removed: u64,
    /// Messages lost because their replicas crashed before syncing them.
    pub(crate) lost_unsynced: u64,
    /// Messages not expected in the log, because their TTL ends during the run.
    pub(crate) expired: u64,
}

impl PublishHistory {
    /// Records a read, and checks that each position holds the same message as in earlier reads.
    pub(crate) fn on_read(
        &mut self,
        topic: &TopicName,
        number: u32,
        found: OffsetsById,
        findings: &Findings,
    ) {
        for (id, offset) in found {
            let position = (topic.clone(), number, offset);
            let known = self.seen.entry(position).or_insert_with(|| id.clone());
            if *known != id {
                let detail = format!("'{topic}' returned {known} at {offset}, and later {id}");
                findings.violated("CommittedIsImmutable", detail);
            }
        }
    }

    /// Checks that two successive reads through different nodes agree, apart from retention.
    pub(crate) fn check_reads_agree(
        topic: &TopicName,
        number: u32,
        before: &OffsetsById,
        after: &OffsetsById,
        findings: &Findings,
    ) {
        let first = first_kept(topic, number, after, findings);
        if !before.iter().filter(|(_, at)| **at >= first).eq(after) {
            let detail = format!("'{topic}' has different contents when read through another node");
            findings.violated("NothingAckedIsLost", detail);
        }
    }

    /// Checks the history against the final read-back in `found`. An early-acknowledged message may
    /// be lost if it was sent before its partition's last election on trust, whose time is in
    /// `trusted`. Topics in `gone` have lost all their disks.
    pub(crate) fn compare(
        &self,
        found: &ByPartition<OffsetsById>,
        trusted: &ByPartition<Duration>,
        gone: &BTreeSet<TopicName>,
        findings: &Findings,
    ) -> MessageOutcomes {
        let mut outcomes = MessageOutcomes::default();
        for (id, (place @ (topic, number, offset), sent_at)) in &self.stored {
            let position = (topic.clone(), *number);
            let is_trusted = || trusted.get(&position).is_some_and(|at| sent_at < at);
            match found.get(&position) {
                None if gone.contains(topic) => outcomes.lost += 1,
                Some(messages) if messages.get(id) == Some(offset) => outcomes.read += 1,
                Some(messages) if self.has_lasted(id, place, messages, findings) => {
                    outcomes.expired += 1;
                }
                Some(messages) if *offset < first_kept(topic, *number, messages, findings) => {
                    outcomes.removed += 1
                }
                Some(_) if self.early.contains(topic) && is_trusted() => {
                    outcomes.lost_unsynced += 1
                }
                messages => {
                    let stands = messages.and_then(|messages| messages.get(id));
                    let outcome = stands.map_or("is missing from the log".to_owned(), |other| {
                        format!("was read back at {other}")
                    });
                    let detail =
                        format!("{id} was acknowledged in '{topic}' at {offset}, but {outcome}");
                    findings.violated("NothingAckedIsLost", detail);
                }
            }
        }
        for (place @ (topic, number, offset), id) in &self.seen {
            let is_there = |all: &OffsetsById| {
                all.get(id) == Some(offset)
                    || *offset < first_kept(topic, *number, all, findings)
                    || self.has_lasted(id, place, all, findings)
            };
            if !found.get(&(topic.clone(), *number)).map_or(gone.contains(topic), is_there) {
                let detail = format!(
                    "{id} was read in '{topic}' at {offset}, but is missing from the read-back"
                );
                findings.violated("NothingObservedIsLost", detail);
            }
        }
        for id in found.values().flat_map(BTreeMap::keys).chain(self.seen.values()) {
            if self.rejected.contains(id) {
                findings
                    .violated("RefusedMeansAbsent", format!("{id} was rejected but is in the log"));
            } else if !self.attempted.contains(id) {
                findings.violated("NoPhantom", format!("{id} was never published"));
            }
        }
        outcomes
    }

    /// Checks that a partition's read lacks only the offsets of expired messages. Then sets the
    /// expiring messages aside, so that reads at different times can be compared.
    pub(crate) fn finish_read(
        &mut self,
        topic: &TopicName,
        number: u32,
        all: &mut OffsetsById,
        findings: &Findings,
    ) {
        let is_expired = |offset| has_expired(&(topic.clone(), number, offset), findings);
        check_dense(topic, all, is_expired, findings);
        self.unexpired.extend(all.extract_if(.., |id, _| self.expiring.contains(id)));
    }

    /// Whether a message with a TTL was read back, or has kept its offset until it expired.
    fn has_lasted(
        &self,
        id: &str,
        position: &MessagePosition,
        found: &OffsetsById,
        findings: &Findings,
    ) -> bool {
        let (_, _, offset) = position;
        let is_expired =
            || has_expired(position, findings) && !found.values().any(|at| at == offset);
        self.expiring.contains(id) && (self.unexpired.get(id) == Some(offset) || is_expired())
    }
}

/// Returns the offset below which a read must lack messages, because of the trims that
/// NothingUnexpiredDeleted has checked. No trim may remove a partition's newest messages.
fn first_kept(topic: &TopicName, number: u32, found: &OffsetsById, findings: &Findings) -> Offset {
    let first = found.values().min().copied().unwrap_or_default();
    first.min(findings.lock().watched.start(topic, number))
}

/// Whether the TTL of a message that was stored at this position has ended on some node's clock.
fn has_expired(position: &MessagePosition, findings: &Findings) -> bool {
    let latest = elapsed() + findings.clock_tolerance();
    findings.lock().watched.expires_by(position, latest)
}

/// Adds a record to a partition's read result, and checks that it is a message, has the published
/// payload, and does not repeat an id.
pub(crate) fn add_record(record: &Record, all: &mut OffsetsById, findings: &Findings) {
    let offset = record.header().offset;
    let (id, payload) = match record.message() {
        Ok(Some(Message { id: Some(id), payload: Some(payload), is_published: true, .. })) => {
            (id.as_str().to_owned(), payload)
        }
        // A writer's message is known by its payload.
        Ok(Some(Message { id: None, payload: Some(payload), .. })) => {
            (String::from_utf8_lossy(&payload).into_owned(), payload)
        }
        _ => {
            let detail = format!("the record at {offset} is not a message");
            return findings.violated("NoPhantom", detail);
        }
    };
    if payload != id.as_bytes() {
        findings.violated("NoCorruptByteServed", format!("{id} at {offset} has the wrong payload"));
    }
    if let Some(first) = all.insert(id.clone(), offset) {
        findings.violated("NoDuplicateId", format!("{id} is stored at both {first} and {offset}"));
    }
}

/// Checks that the offsets have no gaps, except where a message has expired.
fn check_dense(
    topic: &TopicName,
    all: &OffsetsById,
    is_expired: impl Fn(Offset) -> bool,
    findings: &Findings,
) {
    let mut offsets: Vec<Offset> = all.values().copied().collect();
    offsets.sort();
    let is_wrong = |pair: &&[Offset]| {
        pair[0] == pair[1] || !(pair[0].0 + 1..pair[1].0).map(Offset).all(&is_expired)
    };
    if let Some(pair) = offsets.windows(2).find(is_wrong) {
        let detail = format!(
            "'{topic}' has a gap or a duplicate between offsets {} and {}",
            pair[0], pair[1]
        );
        findings.violated("OffsetsDense", detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, letters, new_message, sealed, violations_of};

    fn topic() -> TopicName {
        "t".parse().expect("the topic name is valid")
    }

    /// Returns a history of attempts `a` to `e`, in which `stored` was acknowledged and `e`
    /// rejected.
    fn sent(stored: &str) -> PublishHistory {
        let sent_at = Duration::from_secs(2);
        let stored = letters(stored).into_iter().map(|(id, at)| (id, ((topic(), 0, at), sent_at)));
        let tried = letters("abcde").into_keys().collect();
        let refused = ["e".to_owned()].into();
        PublishHistory {
            attempted: tried,
            rejected: refused,
            stored: stored.collect(),
            ..PublishHistory::default()
        }
    }

    /// Makes the log start at `start`, and gives its messages these expiry times.
    fn observe(findings: &Findings, start: u64, expiries: &[(u64, Duration)]) {
        let watched = &mut findings.lock().watched;
        watched.watch(topic());
        let log = watched.get_mut(&topic(), 0).expect("the topic is watched");
        log.start = Offset(start);
        log.expiries.extend(expiries.iter().map(|&(offset, at)| (Offset(offset), at)));
    }

    fn compare_with(
        sent: &PublishHistory,
        back: &str,
        start: u64,
        expiries: &[(u64, Duration)],
    ) -> Vec<&'static str> {
        let found = [((topic(), 0), letters(back))].into();
        violations_of(|findings| {
            observe(findings, start, expiries);
            sent.compare(&found, &BTreeMap::new(), &BTreeSet::new(), findings)
        })
    }

    fn violations(
        sent: &PublishHistory,
        back: &str,
        trusted: Option<Duration>,
    ) -> Vec<&'static str> {
        let found = [((topic(), 0), letters(back))].into();
        let trusted = trusted.map(|at| ((topic(), 0), at)).into_iter().collect();
        violations_of(|findings| sent.compare(&found, &trusted, &BTreeSet::new(), findings))
    }

    #[test]
    fn log_holds_acknowledged_messages_and_may_hold_unknown_ones() {
        for (back, expected) in [
            ("ab", &HOLDS[..]),
            ("abd", &HOLDS),
            ("a", &["NothingAckedIsLost"]),
            (".b", &["NothingAckedIsLost"]),
            ("ba", &["NothingAckedIsLost"]),
            ("abe", &["RefusedMeansAbsent"]),
            ("abx", &["NoPhantom"]),
        ] {
            assert_eq!(violations(&sent("ab"), back, None), expected, "{back}");
        }
    }

    #[test]
    fn only_trimmed_messages_may_be_missing_at_the_start_and_never_all() {
        assert_eq!(compare_with(&sent("abc"), "..c", 2, &[]), HOLDS);
        for (back, start) in [("..c", 1), ("ab", 2), ("a.c", 2), ("", 3)] {
            let found = compare_with(&sent("abc"), back, start, &[]);
            assert_eq!(found, ["NothingAckedIsLost"], "{back}");
        }
    }

    #[test]
    fn only_expired_messages_may_leave_gaps() {
        let mut sent = PublishHistory { expiring: ["b".to_owned()].into(), ..sent("abc") };
        let expired = [(1, Duration::ZERO)];
        let unexpired = [(1, Duration::from_secs(3_600))];
        assert_eq!(compare_with(&sent, "a.c", 0, &expired), HOLDS);
        assert_eq!(compare_with(&sent, "a.c", 0, &unexpired), ["NothingAckedIsLost"]);
        assert_eq!(compare_with(&sent, "adc", 0, &expired), ["NothingAckedIsLost"]);
        let mut read = |log, expiries: &[_]| {
            violations_of(|findings| {
                observe(findings, 0, expiries);
                sent.finish_read(&topic(), 0, &mut letters(log), findings);
            })
        };
        assert_eq!([read("abc", &unexpired), read("a.c", &expired)], [HOLDS; 2]);
        assert_eq!([read("a.c", &unexpired), read("ab.c", &expired)], [["OffsetsDense"]; 2]);
    }

    #[test]
    fn early_ack_may_be_lost_only_if_a_replica_was_trusted_later() {
        let mut sent = sent("ab");
        let before = Duration::from_secs(1);
        let after = Duration::from_secs(3);
        assert_eq!(violations(&sent, "a", Some(after)), ["NothingAckedIsLost"]);
        sent.early.insert(topic());
        assert_eq!(violations(&sent, "a", Some(after)), HOLDS);
        assert_eq!(violations(&sent, "a", Some(before)), ["NothingAckedIsLost"]);
        assert_eq!(violations(&sent, "a", None), ["NothingAckedIsLost"]);
    }

    #[test]
    fn observed_message_keeps_its_offset() {
        let mut sent = sent("");
        let mut sees =
            |log| violations_of(|findings| sent.on_read(&topic(), 0, letters(log), findings));
        assert_eq!([sees("a"), sees("ab")], [HOLDS; 2]);
        assert_eq!(sees("ac"), ["CommittedIsImmutable"]);
        assert_eq!(violations(&sent, "abc", None), HOLDS);
        assert_eq!(violations(&sent, "a", None), ["NothingObservedIsLost"]);
    }

    #[test]
    fn topic_may_be_missing_only_if_all_its_disks_are_lost() {
        let mut sent = sent("a");
        let none = BTreeMap::new();
        sent.on_read(&topic(), 0, letters("a"), &Findings::default());
        let violations =
            |gone| violations_of(|all| sent.compare(&none, &BTreeMap::new(), &gone, all));
        assert_eq!(violations([topic()].into()), HOLDS);
        assert_eq!(violations(BTreeSet::new()), ["NothingAckedIsLost", "NothingObservedIsLost"]);
    }

    #[test]
    fn reads_through_two_nodes_agree_apart_from_retention() {
        let violations = |start, after| {
            violations_of(|all| {
                observe(all, start, &[]);
                PublishHistory::check_reads_agree(&topic(), 0, &letters("ab"), &letters(after), all)
            })
        };
        assert_eq!([violations(0, "ab"), violations(1, ".b")], [HOLDS; 2]);
        assert_eq!([violations(0, ".b"), violations(1, "a")], [["NothingAckedIsLost"]; 2]);
    }

    #[test]
    fn record_must_be_intact_unique_and_contiguous() {
        let second = |offset, id, payload| {
            let record = sealed(1, 2, offset, new_message(id, None, payload));
            let mut all = letters("a");
            violations_of(|findings| {
                add_record(&record, &mut all, findings);
                check_dense(&topic(), &all, |_| false, findings);
            })
        };
        assert_eq!(second(1, "b", "b"), HOLDS);
        assert_eq!(second(1, "b", "x"), ["NoCorruptByteServed"]);
        assert_eq!(second(1, "a", "a"), ["NoDuplicateId"]);
        assert_eq!(second(2, "b", "b"), ["OffsetsDense"]);
    }
}
