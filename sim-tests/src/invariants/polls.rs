//! MonotonicPoll and NoSkip: a reader without a subscription gets ascending offsets, and skips no
//! message that it should have received. Jepsen calls the violations nonmonotonic-poll and
//! poll-skip.

use std::collections::BTreeMap;

use sprawl_core::ids::Offset;

use super::Findings;
use super::nothing_unexpired_deleted::may_be_gone;
use crate::history::{Asked, History, Published, Seen, Sought};

/// The response to one fetch.
#[derive(Debug, Default)]
pub(crate) struct Page {
    pub(crate) topic: u32,
    /// The requested offset.
    pub(crate) from: u64,
    pub(crate) messages: Vec<Seen>,
    /// The offset at which the reader should continue.
    pub(crate) next: u64,
    /// The first retained offset.
    pub(crate) start: u64,
    /// The offset that the next published message will get.
    pub(crate) end: u64,
}

/// Checks a page, and records the offsets that it skips. They are checked once all offsets are
/// known.
pub(crate) fn check_page(history: &mut History, page: &Page, asked: Asked, findings: &Findings) {
    let at = |what: &str| {
        let Page { topic, from, next, start, end, .. } = page;
        format!("fetch of topic {topic} from {from}: {what}; next {next}, log range {start}..{end}")
    };
    history.begins(page.topic, Offset(page.start), asked.to_ms);
    let mut least = page.from;
    for seen in &page.messages {
        if seen.offset.0 < least || seen.offset.0 >= page.next {
            let detail = at(&format!("{} is out of order at {}; the lowest offset allowed is {least}", seen.id, seen.offset));
            findings.violated("MonotonicPoll", detail);
        }
        least = seen.offset.0 + 1;
    }
    if page.next < page.from.min(page.end) || page.next > page.end {
        findings.violated("MonotonicPoll", at("the next offset moves back or past the end"));
    }
    let given: Vec<u64> = page.messages.iter().map(|seen| seen.offset.0).collect();
    for offset in page.from.max(page.start)..page.next {
        if given.binary_search(&offset).is_err() {
            history.skipped.entry((page.topic, Offset(offset))).or_insert(asked.to_ms);
        }
    }
}

/// Checks that every skipped message had expired or had been superseded.
pub(crate) fn check_skipped(history: &History, findings: &Findings) {
    let mut at: BTreeMap<(u32, Offset), &str> = BTreeMap::new();
    for (id, message) in &history.published {
        if let Some((_, offset)) = message.place() {
            at.insert((message.topic, offset), id);
        }
    }
    for ((topic, offset), &when) in &history.skipped {
        let Some(&id) = at.get(&(*topic, *offset)) else { continue };
        let Some(message) = history.published.get(id) else { continue };
        let expired = message.expires_from().is_some_and(|at| at <= when + history.tolerance_ms);
        if !expired && !history.gave_way(message, *offset, when) {
            let detail = format!("{id} at {topic}/{offset} was skipped by a fetch at {when} ms");
            findings.violated("NoSkip", detail);
        }
    }
}

/// Checks seeks by time and lookups by id.
///
/// A message stored after the requested time must be at or after the returned offset. A message
/// with a known offset must be found, unless it expired or was removed. The start of a corrupt
/// topic may be unknown, so there any message that retention may remove may be missing.
pub(crate) fn check_sought(
    history: &History,
    is_damaged: impl Fn(u32) -> bool,
    findings: &Findings,
) {
    let tolerance = history.tolerance_ms;
    let is_over = |message: &Published, when: u64| {
        let expired = message.expires_from().is_some_and(|from| from <= when + tolerance);
        let place = message.place();
        expired || place.is_some_and(|(_, offset)| history.gave_way(message, offset, when))
    };
    for Sought { topic, time_ms, start, found, at_ms } in &history.sought {
        for (id, message) in history.published.iter().filter(|(_, one)| one.topic == *topic) {
            let Some((_, offset)) = message.place() else { continue };
            let passed = (*start..*found).contains(&offset);
            if passed && message.sent_ms > time_ms + tolerance && !is_over(message, *at_ms) {
                let detail = format!(
                    "{id} at {topic}/{offset} was sent at {} ms, but a seek to {time_ms} ms returned the later offset {found}",
                    message.sent_ms
                );
                findings.violated("NoSkip", detail);
            }
        }
    }
    for (id, when) in &history.unfound {
        let Some(message) = history.published.get(id) else { continue };
        let removed = message.place().is_none_or(|(_, at)| {
            at < history.start_of(message.topic)
                || is_damaged(message.topic) && may_be_gone(history, message, at.0, *when)
        });
        if !removed && !is_over(message, *when) {
            let detail = format!("{id} at {:?} was not found by a lookup at {when} ms", message.place());
            findings.violated("NoSkip", detail);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Terms, Try};
    use crate::plan::Keeping;

    fn page(from: u64, offsets: &[u64], next: u64) -> Page {
        let seen = |&offset: &u64| Seen { offset: Offset(offset), ..Seen::default() };
        let messages = offsets.iter().map(seen).collect();
        Page { topic: 0, from, messages, next, start: 2, end: 9 }
    }

    fn broken(page: &Page, ttl_ms: Option<u64>) -> Vec<&'static str> {
        let (mut history, findings) = (history(ttl_ms), Findings::default());
        let asked = Asked { to_ms: 3_000, ..Asked::default() };
        check_page(&mut history, page, asked, &findings);
        check_skipped(&history, &findings);
        findings.violations().into_keys().collect()
    }

    #[test]
    fn pages_ascend() {
        assert_eq!(broken(&page(0, &[2, 3, 4, 5], 6), None), [""; 0]);
        assert_eq!(broken(&page(20, &[], 9), None), [""; 0]);
        assert_eq!(broken(&page(3, &[4, 3, 5], 6), None), ["MonotonicPoll"]);
        assert_eq!(broken(&page(4, &[3], 5), None), ["MonotonicPoll"]);
        assert_eq!(broken(&page(6, &[], 5), None), ["MonotonicPoll"]);
        assert_eq!(broken(&page(6, &[], 10), None), ["MonotonicPoll"]);
    }

    #[test]
    fn only_what_has_expired_is_passed_over() {
        assert_eq!(broken(&page(2, &[2, 3, 4, 6], 7), None), ["NoSkip"]);
        assert_eq!(broken(&page(2, &[2, 3, 4, 6], 7), Some(2_000)), [""; 0]);
        assert_eq!(broken(&page(2, &[2, 3, 4, 6], 7), Some(2_100)), ["NoSkip"]);
        assert_eq!(broken(&page(2, &[2, 3, 4], 5), None), [""; 0]);
    }

    fn history(ttl_ms: Option<u64>) -> History {
        let offset = Offset(5);
        let tries = vec![Try::Acknowledged { partition: 0, offset, duplicate: false }];
        let terms = Terms { ttl_ms, ..Terms::default() };
        let message = Published { sent_ms: 1_000, tries, terms, ..Published::default() };
        let mut history = History { tolerance_ms: 50, ..History::default() };
        history.published.insert("a".to_owned(), message);
        history
    }

    #[test]
    fn a_look_by_time_passes_nothing_that_is_younger() {
        let broken = |time_ms, start, found, ttl_ms| {
            let (mut history, findings) = (history(ttl_ms), Findings::default());
            let (start, found) = (Offset(start), Offset(found));
            history.sought.push(Sought { topic: 0, time_ms, start, found, at_ms: 3_000 });
            check_sought(&history, |_| false, &findings);
            findings.violations().into_keys().collect::<Vec<_>>()
        };
        assert_eq!(broken(900, 0, 6, None), ["NoSkip"]);
        assert_eq!(broken(900, 0, 5, None), [""; 0]);
        assert_eq!(broken(1_000, 0, 6, None), [""; 0], "it may have been stored then");
        assert_eq!(broken(900, 6, 7, None), [""; 0], "it was removed");
        assert_eq!(broken(900, 0, 6, Some(2_000)), [""; 0], "it had expired");
    }

    #[test]
    fn what_stands_somewhere_is_found_by_its_id() {
        let look = |start, ttl_ms, retention_ms, damaged| {
            let (mut history, findings) = (history(ttl_ms), Findings::default());
            history.keeping = vec![Keeping { retention_ms, ..Keeping::default() }];
            history.begins(0, Offset(start), 9_000);
            history.unfound.push(("a".to_owned(), 3_000));
            check_sought(&history, |_| damaged, &findings);
            findings.violations().into_keys().collect::<Vec<_>>()
        };
        let broken = |start, ttl_ms| look(start, ttl_ms, None, false);
        assert_eq!(look(0, None, Some(1_000), false), ["NoSkip"], "a reader would have seen the removal");
        assert_eq!(look(0, None, Some(1_000), true), [""; 0], "the start of a corrupt topic is unknown");
        assert_eq!(look(0, None, Some(9_000), true), ["NoSkip"], "the message was too young to be removed");
        assert_eq!(look(0, None, None, true), ["NoSkip"], "the topic has no retention limit");
        assert_eq!(broken(0, None), ["NoSkip"]);
        assert_eq!(broken(6, None), [""; 0], "it was removed");
        assert_eq!(broken(0, Some(2_000)), [""; 0], "it had expired");
    }
}
