//! SinkNeverGoesBack, SinkWritesOnce, SinkInsertsOnce, RedriveIsNewest and ConnectorsDrain: what
//! the destinations of sinks and redrives hold.
//!
//! The changes of the source are numbered, and change `n` sets the row `n % ROWS` to `n`.

use std::collections::{BTreeMap, BTreeSet};

use super::{Findings, wording};

/// The number of rows that the source changes in turn.
pub(crate) const ROWS: u64 = 12;

/// The partition and the offset range of a batch.
pub(crate) type ObjectName = (u32, u64, u64);

/// A table, a ledger that only takes inserts, and a bucket.
#[derive(Default)]
pub(crate) struct Destinations {
    table: BTreeMap<u64, u64>,
    ledger: BTreeSet<u64>,
    /// The object and the offset of each change.
    objects: BTreeMap<u64, (ObjectName, u64)>,
}

impl Destinations {
    /// Applies changes to the table in one transaction.
    pub(crate) fn commit(&mut self, changes: &[u64], findings: &Findings) {
        let mut rows = BTreeMap::<u64, u64>::new();
        rows.extend(changes.iter().map(|change| (change % ROWS, *change)));
        for (row, change) in rows {
            if let Some(newer) = self.table.insert(row, change).filter(|old| *old > change) {
                let detail = format!("change {change} of row {row} replaces change {newer}");
                findings.violated("SinkNeverGoesBack", detail);
            }
        }
    }

    /// Adds a row for a change to the ledger.
    pub(crate) fn insert(&mut self, change: u64, findings: &Findings) {
        if !self.ledger.insert(change) {
            findings.violated("SinkInsertsOnce", format!("change {change} is inserted twice"));
        }
    }

    /// Notes that an object holds a change, from the message with an offset.
    pub(crate) fn store(&mut self, change: u64, place: (ObjectName, u64), findings: &Findings) {
        if let Some(other) = self.objects.insert(change, place).filter(|old| *old != place) {
            let detail = format!(
                "change {change} is written twice: {}, and {}",
                describe_place(other),
                describe_place(place)
            );
            findings.violated("SinkWritesOnce", detail);
        }
    }

    /// Describes what is missing of the first `count` changes.
    pub(crate) fn missing(&self, count: u64) -> Option<String> {
        if let Some(change) = (0..count).find(|change| !self.objects.contains_key(change)) {
            return Some(format!("no object has change {change} of {count}"));
        }
        if let Some(change) = (0..count).find(|change| !self.ledger.contains(change)) {
            return Some(format!("the ledger lacks change {change} of {count}"));
        }
        let mut newest = count.saturating_sub(ROWS)..count;
        let change = newest.find(|change| self.table.get(&(change % ROWS)) != Some(change))?;
        Some(format!("the table lacks change {change} of {count}"))
    }
}

/// Checks the messages of one key in a compacted topic, given the offsets that they first had.
pub(crate) fn check_redrives(origins: &[u64], findings: &Findings) {
    if !origins.is_sorted() {
        let detail = format!(
            "a copy follows a newer message; the first offsets are {}",
            wording::list(origins)
        );
        findings.violated("RedriveIsNewest", detail);
    }
}

fn describe_place(place: (ObjectName, u64)) -> String {
    let ((partition, start, end), offset) = place;
    format!(
        "from offset {offset} to the object for offsets {start} to {end} of partition {partition}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};

    #[test]
    fn change_is_inserted_once() {
        let insert = |changes: [u64; 2]| {
            violations_of(|findings| {
                let mut destinations = Destinations::default();
                changes.iter().for_each(|change| destinations.insert(*change, findings));
            })
        };
        assert_eq!(insert([1, 0]), HOLDS);
        assert_eq!(insert([1, 1]), ["SinkInsertsOnce"]);
    }

    #[test]
    fn copy_may_not_follow_a_newer_message() {
        let check = |origins: [u64; 3]| violations_of(|found| check_redrives(&origins, found));
        assert_eq!(check([0, 0, 2]), HOLDS);
        assert_eq!(check([0, 1, 0]), ["RedriveIsNewest"]);
    }

    #[test]
    fn batch_may_be_repeated_only_as_a_whole() {
        let repeat = |changes: &[u64], name: ObjectName| {
            violations_of(|findings| {
                let mut destinations = Destinations::default();
                for (changes, name) in [(&[0, ROWS][..], (0, 0, 1)), (changes, name)] {
                    destinations.commit(changes, findings);
                    destinations.store(0, (name, 0), findings);
                }
            })
        };
        assert_eq!(repeat(&[0, ROWS], (0, 0, 1)), HOLDS);
        assert_eq!(repeat(&[0], (0, 0, 1)), ["SinkNeverGoesBack"]);
        assert_eq!(repeat(&[0, ROWS], (0, 0, 2)), ["SinkWritesOnce"]);
    }
}
