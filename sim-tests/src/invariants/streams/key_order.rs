//! JobsKeepKeyOrder: a customer's orders from one partition pass a resized topic in their order.

use std::collections::BTreeMap;

use super::queries::ORDERS;
use super::topics::{Event, Position, Topics, decode};
use crate::invariants::{Findings, wording};

/// Checks the copies of the orders in a topic. `waits` tells whether a barrier keeps readers from
/// its second position until they have passed its first.
pub(crate) fn check_key_order(
    topic: &str,
    topics: &Topics,
    waits: impl Fn(Position, Position) -> bool,
    findings: &Findings,
) {
    let copies = topics.positions(topic);
    let mut previous = BTreeMap::new();
    for ((partition, _), message) in topics.messages(ORDERS) {
        let Some(Event { id, customer, .. }) = decode(message) else { continue };
        let Some(&at) = copies.get(&id) else { continue };
        let Some(earlier) = previous.insert((partition, customer), at) else { continue };
        let is_ordered = if earlier.0 == at.0 { earlier < at } else { waits(earlier, at) };
        if !is_ordered {
            let detail = format!(
                "order {id} at {} of '{topic}' does not follow the customer's earlier order at {}",
                wording::position(at),
                wording::position(earlier)
            );
            findings.violated("JobsKeepKeyOrder", detail);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::topics::event_at;
    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};

    #[test]
    fn copy_follows_its_predecessor_in_its_partition_or_behind_a_barrier() {
        let check = |copies: [(u32, u64); 2], waits: bool| {
            let mut topics = Topics::default().with(ORDERS, 0, &[event_at(1), event_at(2)]);
            for (partition, id) in copies {
                topics = topics.with("copies", partition, &[event_at(id)]);
            }
            violations_of(|findings| check_key_order("copies", &topics, |_, _| waits, findings))
        };
        assert_eq!(check([(0, 1), (0, 2)], false), HOLDS);
        assert_eq!(check([(0, 1), (1, 2)], true), HOLDS);
        assert_eq!(check([(0, 2), (0, 1)], true), ["JobsKeepKeyOrder"]);
        assert_eq!(check([(0, 1), (1, 2)], false), ["JobsKeepKeyOrder"]);
    }
}
