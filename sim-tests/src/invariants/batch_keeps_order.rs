//! BatchKeepsOrder: the messages that one batch stores in a partition are in the log in batch
//! order.

use std::collections::BTreeMap;

use sprawl_core::broker::request::Response;
use sprawl_core::ids::{Offset, TopicName};

use super::Findings;

/// Checks the responses to a batch, given as ids and their topics.
pub(crate) fn check_batch(
    batch: &[(String, TopicName)],
    outcomes: &[Response],
    findings: &Findings,
) {
    let mut newest: BTreeMap<(&TopicName, u32), Offset> = BTreeMap::new();
    for ((id, topic), outcome) in batch.iter().zip(outcomes) {
        if let Response::Published { partition, offset, duplicate: false } = outcome
            && let Some(before) = newest.insert((topic, *partition), *offset)
            && before > *offset
        {
            let detail = format!(
                "{id} is at {offset} in '{topic}', but an earlier message of its batch is at \
                 {before}"
            );
            findings.violated("BatchKeepsOrder", detail);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};

    #[test]
    fn batch_order_applies_per_partition_and_ignores_duplicates() {
        let second = |topic, partition, offset, duplicate| {
            let batch = ["t", topic]
                .map(|name| (String::new(), name.parse().expect("the topic name is valid")));
            let first = Response::Published { partition: 0, offset: Offset(5), duplicate: false };
            let second = Response::Published { partition, offset: Offset(offset), duplicate };
            violations_of(|findings| check_batch(&batch, &[first, second], findings))
        };
        assert_eq!([second("t", 0, 6, false), second("t", 0, 4, true)], [HOLDS; 2]);
        assert_eq!([second("u", 0, 4, false), second("t", 1, 4, false)], [HOLDS; 2]);
        assert_eq!(second("t", 0, 4, false), ["BatchKeepsOrder"]);
    }
}
