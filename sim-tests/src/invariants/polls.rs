//! MonotonicPoll and NoSkip: a reader without a subscription gets ascending offsets, and skips no
//! message that it should have received. Jepsen calls the violations nonmonotonic-poll and
//! poll-skip.

use std::collections::BTreeMap;

use sprawl_core::ids::Offset;

use super::nothing_unexpired_deleted::may_be_removed;
use super::{Findings, wording};
use crate::history::{History, ObservedMessage, PublishedMessage, RequestWindow, TimeLookup};

/// The response to one fetch.
#[derive(Debug, Default)]
pub(crate) struct FetchPage {
    pub(crate) topic: u32,
    /// The requested offset.
    pub(crate) from: u64,
    pub(crate) messages: Vec<ObservedMessage>,
    /// The offset at which the reader should continue.
    pub(crate) next: u64,
    /// The first retained offset.
    pub(crate) start: u64,
    /// The offset that the next published message will get.
    pub(crate) end: u64,
}

/// Checks a fetch response, and records the offsets that it skips. `check_skipped` checks those
/// later, once every message's offset is known.
pub(crate) fn check_page(
    history: &mut History,
    page: &FetchPage,
    asked: RequestWindow,
    findings: &Findings,
) {
    let at = |what: &str| {
        let FetchPage { topic, from, next, start, end, .. } = page;
        format!("fetch of topic {topic} from {from}: {what}; next {next}, log range {start}..{end}")
    };
    history.observe_start(page.topic, Offset(page.start), asked.to_ms);
    let reported_ms = history.starts_reported_ms.entry((page.topic, Offset(page.start)));
    reported_ms.and_modify(|ms| *ms = asked.from_ms.max(*ms)).or_insert(asked.from_ms);
    let mut least = page.from;
    for seen in &page.messages {
        if seen.offset.0 < least || seen.offset.0 >= page.next {
            let detail = at(&format!(
                "{} is out of order at {}; the lowest offset allowed is {least}",
                seen.id, seen.offset
            ));
            findings.violated("MonotonicPoll", detail);
        }
        least = seen.offset.0 + 1;
    }
    if page.next < page.from.min(page.end) || page.next > page.end {
        findings.violated("MonotonicPoll", at("the next offset moves back or past the end"));
    }
    let returned: Vec<u64> = page.messages.iter().map(|seen| seen.offset.0).collect();
    for offset in page.from.max(page.start)..page.next {
        if returned.binary_search(&offset).is_err() {
            history.skipped.entry((page.topic, Offset(offset))).or_insert(asked.to_ms);
        }
    }
}

/// Checks that every skipped message had expired or had been superseded.
pub(crate) fn check_skipped(history: &History, findings: &Findings) {
    let mut at: BTreeMap<(u32, Offset), &str> = BTreeMap::new();
    for (id, message) in &history.published {
        if let Some((_, offset)) = message.position() {
            at.insert((message.topic, offset), id);
        }
    }
    for ((topic, offset), &when) in &history.skipped {
        let Some(&id) = at.get(&(*topic, *offset)) else { continue };
        let Some(message) = history.published.get(id) else { continue };
        let expired = message.expires_from().is_some_and(|at| at <= when + history.tolerance_ms);
        if !expired && !history.may_be_compacted(message, *offset, when) {
            let detail = format!("{id} at {topic}/{offset} was skipped by a fetch at {when} ms");
            findings.violated("NoSkip", detail);
        }
    }
}

/// Checks seeks by time and lookups by id.
///
/// A message stored after the requested time must be at or after the returned offset. A message
/// with a known offset must be found, unless it had expired or had been removed by then, or its
/// lane had begun a later batch (rule D9). In a corrupt topic the start offset may be unknown, so
/// any message eligible for removal by retention may be missing.
pub(crate) fn check_seeks(
    history: &History,
    is_corrupt: impl Fn(u32) -> bool,
    findings: &Findings,
) {
    let tolerance = history.tolerance_ms;
    let may_be_absent = |message: &PublishedMessage, when: u64| {
        let expired = message.expires_from().is_some_and(|from| from <= when + tolerance);
        let place = message.position();
        expired || place.is_some_and(|(_, offset)| history.may_be_compacted(message, offset, when))
    };
    for TimeLookup { topic, time_ms, start, found, at_ms } in &history.time_lookups {
        for (id, message) in history.published.iter().filter(|(_, one)| one.topic == *topic) {
            let Some((_, offset)) = message.position() else { continue };
            let passed = (*start..*found).contains(&offset);
            if passed && message.sent_ms > time_ms + tolerance && !may_be_absent(message, *at_ms) {
                let detail = format!(
                    "{id} at {topic}/{offset} was sent at {} ms, but a seek to {time_ms} ms \
                     returned the later offset {found}",
                    message.sent_ms
                );
                findings.violated("NoSkip", detail);
            }
        }
    }
    for (id, when) in &history.failed_id_lookups {
        let Some(message) = history.published.get(id) else { continue };
        let removed = message.position().is_none_or(|(_, at)| {
            let is_removed_by_now = at < history.start_of(message.topic);
            if is_corrupt(message.topic) {
                return is_removed_by_now || may_be_removed(history, message, at.0, *when);
            }
            is_removed_by_now && !history.was_retained_after(message.topic, at, *when)
        });
        let is_finished = message.finished_ms.is_some_and(|at| at <= *when);
        if !removed && !is_finished && !may_be_absent(message, *when) {
            let at = wording::optional(message.position().map(wording::position), "no offset");
            let detail = format!("{id} at {at} was not found by a lookup at {when} ms");
            findings.violated("NoSkip", detail);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{AttemptOutcome, MessageAttributes};
    use crate::plan::TopicPlan;

    fn page(from: u64, offsets: &[u64], next: u64) -> FetchPage {
        let seen = |&offset: &u64| ObservedMessage {
            offset: Offset(offset),
            ..ObservedMessage::default()
        };
        let messages = offsets.iter().map(seen).collect();
        FetchPage { topic: 0, from, messages, next, start: 2, end: 9 }
    }

    fn violations(page: &FetchPage, ttl_ms: Option<u64>) -> Vec<&'static str> {
        let mut history = history(ttl_ms);
        let findings = Findings::default();
        let asked = RequestWindow { to_ms: 3_000, ..RequestWindow::default() };
        check_page(&mut history, page, asked, &findings);
        check_skipped(&history, &findings);
        findings.violations().into_keys().collect()
    }

    #[test]
    fn pages_ascend() {
        assert_eq!(violations(&page(0, &[2, 3, 4, 5], 6), None), [""; 0]);
        assert_eq!(violations(&page(20, &[], 9), None), [""; 0]);
        assert_eq!(violations(&page(3, &[4, 3, 5], 6), None), ["MonotonicPoll"]);
        assert_eq!(violations(&page(4, &[3], 5), None), ["MonotonicPoll"]);
        assert_eq!(violations(&page(6, &[], 5), None), ["MonotonicPoll"]);
        assert_eq!(violations(&page(6, &[], 10), None), ["MonotonicPoll"]);
    }

    #[test]
    fn only_expired_messages_may_be_skipped() {
        assert_eq!(violations(&page(2, &[2, 3, 4, 6], 7), None), ["NoSkip"]);
        assert_eq!(violations(&page(2, &[2, 3, 4, 6], 7), Some(2_000)), [""; 0]);
        assert_eq!(violations(&page(2, &[2, 3, 4, 6], 7), Some(2_100)), ["NoSkip"]);
        assert_eq!(violations(&page(2, &[2, 3, 4], 5), None), [""; 0]);
    }

    fn history(ttl_ms: Option<u64>) -> History {
        let offset = Offset(5);
        let tries = vec![AttemptOutcome::Acknowledged { partition: 0, offset, duplicate: false }];
        let attributes = MessageAttributes { ttl_ms, ..MessageAttributes::default() };
        let message = PublishedMessage {
            sent_ms: 1_000,
            attempts: tries,
            attributes,
            ..PublishedMessage::default()
        };
        let mut history = History { tolerance_ms: 50, ..History::default() };
        history.published.insert("a".to_owned(), message);
        history
    }

    #[test]
    fn seek_by_time_skips_no_newer_message() {
        let violations = |time_ms, start, found, ttl_ms| {
            let mut history = history(ttl_ms);
            let findings = Findings::default();
            let start = Offset(start);
            let found = Offset(found);
            history.time_lookups.push(TimeLookup { topic: 0, time_ms, start, found, at_ms: 3_000 });
            check_seeks(&history, |_| false, &findings);
            findings.violations().into_keys().collect::<Vec<_>>()
        };
        assert_eq!(violations(900, 0, 6, None), ["NoSkip"]);
        assert_eq!(violations(900, 0, 5, None), [""; 0]);
        assert_eq!(violations(1_000, 0, 6, None), [""; 0], "it may have been stored then");
        assert_eq!(violations(900, 6, 7, None), [""; 0], "it was removed");
        assert_eq!(violations(900, 0, 6, Some(2_000)), [""; 0], "it had expired");
    }

    #[test]
    fn later_removal_does_not_excuse_a_failed_lookup() {
        let violations = |fetched_ms| {
            let mut history = history(None);
            let findings = Findings::default();
            history.failed_id_lookups.push(("a".to_owned(), 3_000));
            for (start, from_ms) in [(5, fetched_ms), (6, 9_000)] {
                let page = FetchPage { start, ..FetchPage::default() };
                let asked = RequestWindow { from_ms, to_ms: from_ms + 500, ..Default::default() };
                check_page(&mut history, &page, asked, &findings);
            }
            check_seeks(&history, |_| false, &findings);
            findings.violations().into_keys().collect::<Vec<_>>()
        };
        assert_eq!(violations(3_001), ["NoSkip"]);
        assert_eq!(violations(2_900), [""; 0], "the removal may have followed that fetch");
    }

    #[test]
    fn generated_id_is_found_until_its_batch_is_finished() {
        let violations = |finished_ms| {
            let mut history = history(None);
            let findings = Findings::default();
            history.published.values_mut().for_each(|one| one.finished_ms = Some(finished_ms));
            history.failed_id_lookups.push(("a".to_owned(), 3_000));
            check_seeks(&history, |_| false, &findings);
            findings.violations().into_keys().collect::<Vec<_>>()
        };
        assert_eq!(violations(3_000), [""; 0]);
        assert_eq!(violations(3_001), ["NoSkip"]);
    }

    #[test]
    fn stored_message_is_found_by_id() {
        let look = |start, ttl_ms, retention_ms, damaged| {
            let mut history = history(ttl_ms);
            let findings = Findings::default();
            history.topic_plans = vec![TopicPlan { retention_ms, ..TopicPlan::default() }];
            history.observe_start(0, Offset(start), 9_000);
            history.failed_id_lookups.push(("a".to_owned(), 3_000));
            check_seeks(&history, |_| damaged, &findings);
            findings.violations().into_keys().collect::<Vec<_>>()
        };
        let violations = |start, ttl_ms| look(start, ttl_ms, None, false);
        assert_eq!(
            look(0, None, Some(1_000), false),
            ["NoSkip"],
            "a reader would have seen the removal"
        );
        assert_eq!(
            look(0, None, Some(1_000), true),
            [""; 0],
            "the start of a corrupt topic is unknown"
        );
        assert_eq!(
            look(0, None, Some(9_000), true),
            ["NoSkip"],
            "the message was too young to be removed"
        );
        assert_eq!(look(0, None, None, true), ["NoSkip"], "the topic has no retention limit");
        assert_eq!(violations(0, None), ["NoSkip"]);
        assert_eq!(violations(6, None), [""; 0], "it was removed");
        assert_eq!(violations(0, Some(2_000)), [""; 0], "it had expired");
    }
}
