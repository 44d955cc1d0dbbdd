//! NothingAckedIsLost, RefusedMeansAbsent, NoDuplicateId and StandsAsExpected: checks the clients'
//! history against the final read-back.

use std::collections::{BTreeMap, BTreeSet};

use sprawl_core::ids::Offset;

use super::Findings;
use crate::history::{AttemptOutcome, History, ObservedMessage, PublishedMessage};

/// The final read-back of one topic, from its start.
#[derive(Debug, Default)]
pub(crate) struct ReadBack {
    pub(crate) messages: Vec<ObservedMessage>,
    /// The first retained offset.
    pub(crate) start: Offset,
    /// Time at which the read finished.
    pub(crate) at_ms: u64,
    /// The offsets at which a read ended with a report of corruption.
    pub(crate) unreadable: BTreeSet<Offset>,
    /// Whether the last read reported corruption, as it does at the end of a suspended log.
    pub(crate) is_end_unreadable: bool,
}

impl ReadBack {
    /// Returns the message at a partition and offset.
    pub(super) fn at(&self, position: (u32, Offset)) -> Option<&ObservedMessage> {
        self.messages.iter().find(|seen| (seen.partition, seen.offset) == position)
    }
}

/// Checks that the responses to all attempts of one message are consistent.
pub(crate) fn check_published(id: &str, message: &PublishedMessage, findings: &Findings) {
    let Some(first) = message.position() else {
        return;
    };
    for one in &message.attempts {
        if let AttemptOutcome::Acknowledged { partition, offset, .. } = one
            && (*partition, *offset) != first
        {
            let detail = format!(
                "{id} was acknowledged at {}/{} and at {partition}/{offset}",
                first.0, first.1
            );
            findings.violated("NoDuplicateId", detail);
        }
    }
    if let Some(expected) = message.attributes.expected.filter(|expected| *expected != first.1.0) {
        let detail = format!("{id} expected offset {expected}, but was stored at {}", first.1);
        findings.violated("StandsAsExpected", detail);
    }
}

/// Checks the whole history against the read-back.
pub(crate) fn check_messages(
    history: &History,
    read_back: &BTreeMap<u32, ReadBack>,
    findings: &Findings,
) {
    let mut at: BTreeMap<(u32, u32, Offset), &str> = BTreeMap::new();
    for (&topic, read) in read_back {
        for seen in &read.messages {
            at.insert((topic, seen.partition, seen.offset), &seen.id);
        }
    }
    for (id, message) in &history.published {
        if let Some((partition, offset)) = message.position()
            && !may_be_absent(history, message, offset, read_back)
        {
            let found = at.get(&(message.topic, partition, offset));
            if found != Some(&id.as_str()) {
                let place = format!("{}/{partition}/{offset}", message.topic);
                let found = found.unwrap_or(&"no readable message");
                let detail =
                    format!("{id} was acknowledged at {place}, but that offset holds {found}");
                findings.violated("NothingAckedIsLost", detail);
            }
        }
        if message.is_rejected() && at.values().any(|found| found == id) {
            findings.violated("RefusedMeansAbsent", format!("{id} was rejected but is in the log"));
        }
    }
}

/// Whether a message may be absent from the read-back because it is reported as corrupt, has
/// expired, was superseded, or is below the topic's start. NothingUnexpiredDeleted checks whether
/// such a removal was allowed.
pub(super) fn may_be_absent(
    history: &History,
    message: &PublishedMessage,
    offset: Offset,
    read_back: &BTreeMap<u32, ReadBack>,
) -> bool {
    let Some(read) = read_back.get(&message.topic) else {
        return false;
    };
    let until = read.at_ms + history.tolerance_ms;
    offset < read.start
        || read.unreadable.contains(&offset)
        || message.expires_from().is_some_and(|from| from <= until)
        || history.may_be_compacted(message, offset, read.at_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acknowledged(offset: u64) -> AttemptOutcome {
        AttemptOutcome::Acknowledged { partition: 0, offset: Offset(offset), duplicate: false }
    }

    fn history(tries: Vec<AttemptOutcome>) -> History {
        let payload = b"p".to_vec();
        let message = PublishedMessage {
            payload,
            sent_ms: 50,
            attempts: tries,
            ..PublishedMessage::default()
        };
        let mut history = History::default();
        history.published.insert("a".to_owned(), message);
        history
    }

    fn read_back_of(ids: &[&str], damaged: bool) -> BTreeMap<u32, ReadBack> {
        let message = |(offset, id): (u64, &&str)| ObservedMessage {
            id: (*id).to_owned(),
            offset: Offset(offset),
            payload: b"p".to_vec(),
            ..ObservedMessage::default()
        };
        let messages = (0..).zip(ids).map(message).collect();
        let unreadable = damaged.then_some(Offset(0)).into_iter().collect();
        BTreeMap::from([(0, ReadBack { messages, unreadable, ..ReadBack::default() })])
    }

    fn violations(history: &History, read_back: &BTreeMap<u32, ReadBack>) -> Vec<&'static str> {
        let findings = Findings::default();
        history.published.iter().for_each(|(id, one)| check_published(id, one, &findings));
        check_messages(history, read_back, &findings);
        findings.violations().into_keys().collect()
    }

    #[test]
    fn acknowledged_message_must_be_present_unless_it_is_reported_as_corrupt() {
        let acked = history(vec![AttemptOutcome::Unknown, acknowledged(0)]);
        assert_eq!(violations(&acked, &read_back_of(&["a"], false)), [""; 0]);
        assert_eq!(violations(&acked, &read_back_of(&[], false)), ["NothingAckedIsLost"]);
        assert_eq!(violations(&acked, &read_back_of(&["b"], false)), ["NothingAckedIsLost"]);
        assert_eq!(violations(&acked, &read_back_of(&[], true)), [""; 0]);
        let after_the_damage = history(vec![acknowledged(1)]);
        assert_eq!(violations(&after_the_damage, &read_back_of(&[], true)), ["NothingAckedIsLost"]);
    }

    #[test]
    fn rejected_message_must_be_absent_and_unknown_one_may_be_present() {
        let refused = history(vec![AttemptOutcome::Rejected]);
        assert_eq!(violations(&refused, &read_back_of(&[], false)), [""; 0]);
        assert_eq!(violations(&refused, &read_back_of(&["a"], false)), ["RefusedMeansAbsent"]);
        let unknown = history(vec![AttemptOutcome::Rejected, AttemptOutcome::Unknown]);
        assert_eq!(violations(&unknown, &read_back_of(&["a"], false)), [""; 0]);
    }

    #[test]
    fn message_is_acknowledged_at_one_offset_only() {
        let moved = history(vec![acknowledged(0), acknowledged(1)]);
        assert_eq!(violations(&moved, &read_back_of(&["a", "a"], false)), ["NoDuplicateId"]);
    }

    #[test]
    fn conditional_publish_is_stored_at_its_expected_offset() {
        let mut acked = history(vec![acknowledged(0)]);
        acked.published.get_mut("a").expect("the message is in the history").attributes.expected =
            Some(0);
        assert_eq!(violations(&acked, &read_back_of(&["a"], false)), [""; 0]);
        acked.published.get_mut("a").expect("the message is in the history").attributes.expected =
            Some(1);
        assert_eq!(violations(&acked, &read_back_of(&["a"], false)), ["StandsAsExpected"]);
    }

    #[test]
    fn expired_or_removed_message_is_not_lost() {
        let mut acked = history(vec![acknowledged(0)]);
        let mut read_back = read_back_of(&[], false);
        let read = read_back.get_mut(&0).expect("the topic was read back");
        read.start = Offset(1);
        assert_eq!(violations(&acked, &read_back), [""; 0]);
        read_back.insert(0, ReadBack { at_ms: 1_000, ..ReadBack::default() });
        acked.published.get_mut("a").expect("the message is in the history").attributes.ttl_ms =
            Some(950);
        assert_eq!(violations(&acked, &read_back), [""; 0]);
        acked.published.get_mut("a").expect("the message is in the history").attributes.ttl_ms =
            Some(951);
        assert_eq!(violations(&acked, &read_back), ["NothingAckedIsLost"]);
    }
}
