//! JobResultsOnce, JobMatchesBatch and LookupMatchesBatch: the output of a drained job equals the
//! batch result.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde_json::Value;

use super::queries::{ORDERS, Query};
use super::topics::{Topics, decode};
use crate::invariants::{Findings, wording};

/// Checks a job's output topic against the expected rows. For a table, the newest row of each key
/// counts.
pub(crate) fn check_results(query: Query, topics: &Topics, batch: &[Value], findings: &Findings) {
    let name = query.name();
    let mut seen = BTreeMap::new();
    let mut rows = Vec::new();
    let mut newest = BTreeMap::<&Option<Bytes>, _>::new();
    for (position, message) in topics.messages(name) {
        if matches!(query, Query::Tiers | Query::ReplacedTotals) && message.payload.is_none() {
            newest.remove(&&message.key);
            continue;
        }
        let row: Value = decode(message).unwrap_or_default();
        let identity = query.identity().map(|column| row[column].to_string());
        if let Some((first, earlier)) = seen.insert(identity, (position, row.clone())) {
            let detail = format!(
                "{name} has a result twice: {earlier} at {}, and {row} at {}",
                wording::position(first),
                wording::position(position)
            );
            findings.violated("JobResultsOnce", detail);
        }
        match query.is_table() {
            true => drop(newest.insert(&message.key, row)),
            false => rows.push(row),
        }
    }
    rows.extend(newest.into_values());
    if let Some(difference) = difference(&rows, batch) {
        findings.violated("JobMatchesBatch", format!("{name} {difference}"));
    }
}

/// Checks the rows that a request to a table returned against the expected rows.
pub(crate) fn check_lookup(request: &str, rows: &[Value], batch: &[Value], findings: &Findings) {
    let repeats = (rows.len() != batch.len()).then(|| "repeats a row".to_owned());
    if let Some(difference) = difference(rows, batch).or(repeats) {
        findings.violated("LookupMatchesBatch", format!("the answer to {request} {difference}"));
    }
}

/// Checks the answer to a lookup of a whole table: its rows must be the batch result over the
/// messages below its positions. This holds only for a table with one task.
pub(crate) fn check_lookup_positions(answer: &Value, topics: &Topics, findings: &Findings) {
    let list = |field: &str| answer[field].as_array().cloned().unwrap_or_default();
    let positions = list("positions");
    let is_read = |(partition, offset): (u32, u64)| {
        let position = positions.iter().find(|position| position["partition"] == partition);
        position.is_some_and(|position| Some(offset) < position["offset"].as_u64())
    };
    let unread = topics.messages(ORDERS).filter(|(at, _)| !is_read(*at));
    let batch = Query::Totals.evaluate(topics, &unread.map(|(at, _)| (ORDERS, at)).collect());
    check_lookup(&format!("a lookup at {}", answer["positions"]), &list("rows"), &batch, findings);
}

/// Describes how two sets of rows differ.
fn difference(found: &[Value], expected: &[Value]) -> Option<String> {
    let sorted_columns = |row: &Value| {
        let mut row = row.clone();
        row.sort_all_objects();
        row.to_string()
    };
    let [found, expected] =
        [found, expected].map(|rows| rows.iter().map(sorted_columns).collect::<BTreeSet<_>>());
    let describe = |verb, rows: Vec<&String>| {
        Some(format!("{verb} {} ({} such rows)", rows.first()?, rows.len()))
    };
    let extra = describe("has the unexpected row", found.difference(&expected).collect());
    let missing = describe("lacks the row", expected.difference(&found).collect());
    extra.into_iter().chain(missing).reduce(|extra, missing| format!("{extra}, and {missing}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::topics::event_at;
    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};

    fn total(n: u64) -> Value {
        json!({"customer": "a", "n": n})
    }

    fn check(query: Query, output: &[Value], batch: &[Value]) -> Vec<&'static str> {
        let topics = Topics::default().with(query.name(), 0, output);
        violations_of(|findings| check_results(query, &topics, batch, findings))
    }

    #[test]
    fn stream_has_each_expected_row_once() {
        let first = || json!({"id": 1});
        let second = || json!({"id": 2});
        let check = |output: &[Value]| check(Query::Filter, output, &[first(), second()]);
        assert_eq!(check(&[second(), first()]), HOLDS);
        assert_eq!(check(&[first()]), ["JobMatchesBatch"]);
        assert_eq!(check(&[first(), second(), json!({"id": 3})]), ["JobMatchesBatch"]);
        assert_eq!(check(&[first(), second(), first()]), ["JobResultsOnce"]);
    }

    #[test]
    fn table_ends_with_the_expected_row_and_repeats_no_update() {
        let check = |counts: [u64; 3]| check(Query::Totals, &counts.map(total), &[total(3)]);
        assert_eq!(check([1, 2, 3]), HOLDS);
        assert_eq!(check([1, 3, 2]), ["JobMatchesBatch"]);
        assert_eq!(check([1, 1, 3]), ["JobResultsOnce"]);
    }

    #[test]
    fn lookup_reflects_exactly_the_messages_below_its_positions() {
        let topics = Topics::default().with(ORDERS, 0, &[event_at(1), event_at(2)]);
        let check = |offset: u64| {
            let rows = [json!({"customer": "a", "n": 1, "total": 50, "newest": 1})];
            let answer = json!({"rows": rows, "positions": [{"partition": 0, "offset": offset}]});
            violations_of(|findings| check_lookup_positions(&answer, &topics, findings))
        };
        assert_eq!(check(1), HOLDS);
        assert_eq!([check(0), check(2)], [["LookupMatchesBatch"]; 2]);
    }

    #[test]
    fn lookup_returns_exactly_the_expected_rows() {
        let check =
            |rows: &[Value]| violations_of(|found| check_lookup("a", rows, &[total(2)], found));
        assert_eq!(check(&[total(2)]), HOLDS);
        assert_eq!(check(&[total(1)]), ["LookupMatchesBatch"]);
        assert_eq!(check(&[total(2), total(2)]), ["LookupMatchesBatch"]);
    }
}
