//! SourceOnceInOrder: the topic of a source connector has each committed position once.

use std::collections::{BTreeMap, BTreeSet};

use super::topics::{Topics, decode};
use crate::invariants::{Findings, wording};

/// Checks a topic whose payloads are source positions. It must have those below the checkpoint and
/// no others, in ascending order within each partition.
pub(crate) fn check_source_positions(
    topic: &str,
    checkpoint: u64,
    topics: &Topics,
    findings: &Findings,
) {
    let report = |detail| findings.violated("SourceOnceInOrder", format!("{topic} {detail}"));
    let mut missing = (0..checkpoint).collect::<BTreeSet<_>>();
    let mut previous = BTreeMap::new();
    for (at, message) in topics.messages(topic) {
        let position = decode::<u64>(message);
        if !position.is_some_and(|position| missing.remove(&position)) {
            report(format!(
                "has {} at {}, but each position must be new and below {checkpoint}",
                describe(position),
                wording::position(at)
            ));
        }
        if let Some(earlier) = previous.insert(at.0, position).filter(|other| *other > position) {
            report(format!(
                "has {} at {}, after {}",
                describe(position),
                wording::position(at),
                describe(earlier)
            ));
        }
    }
    if let Some(position) = missing.first() {
        report(format!("lacks the position {position}, which is below {checkpoint}"));
    }
}

fn describe(position: Option<u64>) -> String {
    wording::optional(position.map(|number| format!("the position {number}")), "no valid position")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};

    #[test]
    fn partitions_together_have_each_position_once_and_in_order() {
        let check = |first: &[u64], second: &[u64]| {
            let topics = Topics::default().with("t", 0, first).with("t", 1, second);
            violations_of(|findings| check_source_positions("t", 3, &topics, findings))
        };
        assert_eq!(check(&[0, 2], &[1]), HOLDS);
        for first in [&[2, 0][..], &[0], &[0, 1, 2], &[0, 2, 3]] {
            assert_eq!(check(first, &[1]), ["SourceOnceInOrder"], "{first:?}");
        }
    }
}
