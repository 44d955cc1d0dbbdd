//! JobErrorsOnce and TimelyRowIsNotLate: a job's errors topic has each invalid row once, and
//! otherwise only rows that may be late.

use std::collections::BTreeMap;

use sprawl_core::broker::log::Message;

use super::queries::{Excluded, ORDERS, Query};
use super::topics::{Event, Position, Topics, decode};
use crate::invariants::Findings;
use crate::invariants::wording::list;

const LATE: &str = "late";
const UNDECODABLE: &str = "undecodable";
const FAILED: &str = "failed";
const REASON_HEADER: &str = "sprawl-error-reason";
/// Each reason, with the name under which its rows are counted.
pub(crate) const ERROR_REASONS: [(&str, &str); 3] =
    [(LATE, "late rows"), (UNDECODABLE, "undecodable rows"), (FAILED, "failed rows")];

/// Checks the errors topic of a drained job, and returns the messages that it names.
pub(crate) fn check_error_rows(
    query: Query,
    grace_ms: u64,
    topics: &Topics,
    findings: &Findings,
) -> Excluded {
    let errors = query.errors_topic();
    let mut reasons = BTreeMap::new();
    let mut excluded = Excluded::new();
    let report = |detail| findings.violated("JobErrorsOnce", format!("{errors} {detail}"));
    let mut offsets_by_source: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (_, message) in topics.messages(&errors) {
        let Some(source @ (topic, (partition, offset))) = source_of(message) else {
            report("has a row that names no source".to_owned());
            continue;
        };
        offsets_by_source.entry((topic, partition)).or_default().push(offset);
        let reason = header(message, REASON_HEADER).unwrap_or("");
        if reasons.insert(source, reason).is_some() && query != Query::ReplacedTotals {
            report(format!("has {} twice", describe(source)));
        }
    }
    for ((topic, partition), offsets) in offsets_by_source {
        if query == Query::ReplacedTotals && !is_once_per_statement(&offsets) {
            let offsets = list(offsets);
            report(format!("has the offsets {offsets} of {topic}/{partition}, in this order"));
        }
    }
    // Behind another job, a row is late only if it was so in its first partition.
    let origins = topics.positions(ORDERS);
    for &topic in query.sources() {
        let mut newest_times = BTreeMap::new();
        for (position, message) in topics.messages(topic) {
            let source = (topic, position);
            let event = decode::<Event>(message);
            let reason = reasons.remove(&source);
            excluded.extend(reason.map(|_| source));
            let required = match event {
                None => Some(UNDECODABLE),
                Some(_) if !query.uses_event_time() => None,
                Some(event @ Event { ts: None, .. }) => query.keeps(&event).then_some(FAILED),
                Some(Event { ts: Some(ts), id, .. }) => {
                    let (partition, _) = origins.get(&id).copied().unwrap_or(position);
                    let newest = newest_times.entry(partition).or_insert(ts);
                    *newest = ts.max(*newest);
                    if reason == Some(LATE) && ts + grace_ms >= *newest {
                        let row = describe(source);
                        let detail = format!(
                            "{errors} has {row} with the time {ts}, although its \
                             partition had only reached {newest}"
                        );
                        findings.violated("TimelyRowIsNotLate", detail);
                    }
                    reason.filter(|reason| *reason == LATE)
                }
            };
            if reason != required {
                let reason = reason.unwrap_or("valid");
                let required = required.unwrap_or("valid");
                report(format!("treats {} as {reason} instead of {required}", describe(source)));
            }
        }
    }
    for source in reasons.into_keys() {
        report(format!("has {}, which does not exist", describe(source)));
    }
    excluded
}

/// A replaced table reads its input again from the start. So the old statement has reported the
/// first invalid rows of a partition, and then the new one all of them.
fn is_once_per_statement(offsets: &[u64]) -> bool {
    let passes: Vec<_> = offsets.chunk_by(|earlier, later| earlier < later).collect();
    match passes[..] {
        [] | [_] => true,
        [old, new] => new.starts_with(old),
        _ => false,
    }
}

fn describe(source: (&str, Position)) -> String {
    let (topic, (partition, offset)) = source;
    format!("the row at offset {offset} of {topic}/{partition}")
}

/// Returns the number of rows that a job has rejected for a reason.
pub(crate) fn count_errors(query: Query, reason: &str, topics: &Topics) -> usize {
    let rows = topics.messages(&query.errors_topic());
    rows.filter(|(_, message)| header(message, REASON_HEADER) == Some(reason)).count()
}

/// Returns each late row of a job, with the watermark that its error names.
pub(super) fn watermarks_of_late_rows(query: Query, topics: &Topics) -> Vec<(Event, u64)> {
    let late = topics.messages(&query.errors_topic()).filter_map(|(_, message)| {
        let (_, rest) = header(message, "sprawl-error")?.split_once("behind the watermark ")?;
        Some((decode::<Event>(message)?, rest.split(';').next()?.parse::<u64>().ok()?))
    });
    late.collect()
}

fn source_of(message: &Message) -> Option<(&str, Position)> {
    let partition = header(message, "sprawl-source-partition")?.parse().ok()?;
    let offset = header(message, "sprawl-source-offset")?.parse().ok()?;
    Some((header(message, "sprawl-source-topic")?, (partition, offset)))
}

fn header<'a>(message: &'a Message, name: &str) -> Option<&'a str> {
    let (_, value) = message.headers.iter().find(|(other, _)| other == name)?;
    str::from_utf8(value.as_ref()?).ok()
}

#[cfg(test)]
mod tests {
    use super::super::topics::event_at;
    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};

    /// Checks an errors topic, given as offsets of orders with their reasons.
    fn check(errors: &[(u64, &str)]) -> Vec<&'static str> {
        let orders = [event_at(1_000), event_at(900), event_at(899), "{".to_owned()];
        let mut topics = Topics::default().with(ORDERS, 0, &orders);
        for (at, (offset, reason)) in (0..).zip(errors) {
            let headers = [
                (REASON_HEADER, reason.to_string()),
                ("sprawl-source-topic", ORDERS.to_owned()),
                ("sprawl-source-partition", "0".to_owned()),
                ("sprawl-source-offset", offset.to_string()),
            ];
            let headers = headers.map(|(name, value)| (name.to_owned(), Some(value.into()))).into();
            let message = Message { headers, ..Message::default() };
            topics.insert(&Query::Tumbling.errors_topic(), (0, at), message);
        }
        violations_of(|findings| check_error_rows(Query::Tumbling, 100, &topics, findings))
    }

    #[test]
    fn only_a_row_beyond_the_grace_period_may_be_late() {
        assert_eq!(check(&[(3, UNDECODABLE)]), HOLDS);
        assert_eq!(check(&[(2, LATE), (3, UNDECODABLE)]), HOLDS);
        assert_eq!(check(&[(1, LATE), (3, UNDECODABLE)]), ["TimelyRowIsNotLate"]);
    }

    #[test]
    fn replaced_table_reports_a_row_once_for_each_statement() {
        for valid in [&[2, 5][..], &[2, 2, 5], &[2, 5, 2, 5]] {
            assert!(is_once_per_statement(valid), "{valid:?}");
        }
        for invalid in [&[2, 5, 5][..], &[2, 2, 5, 5], &[2, 5, 2]] {
            assert!(!is_once_per_statement(invalid), "{invalid:?}");
        }
    }

    #[test]
    fn invalid_row_appears_once_with_its_reason() {
        let undecodable = (3, UNDECODABLE);
        let others = [undecodable, (0, FAILED), (4, LATE)].map(|other| vec![undecodable, other]);
        for errors in others.into_iter().chain([vec![], vec![(3, LATE)]]) {
            assert_eq!(check(&errors), ["JobErrorsOnce"], "{errors:?}");
        }
    }
}
