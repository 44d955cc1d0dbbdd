//! SourceMatchesTable: a source's topic has every row of its database's log, and each truncation
//! or reload has tombstones for exactly the rows that it removed.
//!
//! Each message names the statement that caused it, so a later truncation hides no earlier miss.

use std::collections::BTreeSet;
use std::fmt;

/// A transaction in the log of the simulated database.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LogEntry {
    /// A new row, or a row of a reload's snapshot.
    Row { key: u64, statement: u64 },
    /// The removal of all rows but those of the same statement. A truncation has none.
    Sweep { statement: u64, is_reload: bool },
    /// A change of a table that the source does not publish.
    Other,
}

/// A message in the source's topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Published {
    pub(crate) key: u64,
    pub(crate) statement: u64,
    pub(crate) is_row: bool,
}

impl fmt::Display for Published {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_row { "row" } else { "tombstone" };
        write!(f, "the {kind} with key {} from statement {}", self.key, self.statement)
    }
}

/// Returns the keys of the table after `log`, and the messages that the topic must have.
pub(crate) fn replay(log: &[LogEntry]) -> (BTreeSet<u64>, BTreeSet<Published>) {
    let mut keys = BTreeSet::<u64>::new();
    let mut messages = BTreeSet::new();
    for entry in log {
        match *entry {
            LogEntry::Row { key, statement } => {
                keys.insert(key);
                messages.insert(Published { key, statement, is_row: true });
            }
            LogEntry::Sweep { statement, .. } => keys.retain(|&key| {
                let is_row = messages.contains(&Published { key, statement, is_row: true });
                messages.insert(Published { key, statement, is_row });
                is_row
            }),
            LogEntry::Other => {}
        }
    }
    (keys, messages)
}

/// Describes a difference between the log and the topic.
pub(crate) fn mismatch(log: &[LogEntry], topic: &BTreeSet<Published>) -> Option<String> {
    let (_, expected) = replay(log);
    if let Some(missing) = expected.difference(topic).next() {
        return Some(format!("the topic lacks {missing}"));
    }
    // After a split, a row that is gone may get another tombstone. Keys are never used again.
    let is_repeat = |extra: &Published| {
        let mut tombstones = expected.iter().filter(|one| !one.is_row && one.key == extra.key);
        !extra.is_row && tombstones.any(|one| one.statement < extra.statement)
    };
    let extra = topic.difference(&expected).find(|extra| !is_repeat(extra))?;
    Some(format!("the log does not explain {extra}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reload_must_delete_exactly_the_rows_that_it_lacks() {
        let rows = [(1, 1), (2, 2), (2, 3)];
        let mut log = rows.map(|(key, statement)| LogEntry::Row { key, statement }).to_vec();
        log.push(LogEntry::Sweep { statement: 3, is_reload: true });
        let holds = |deleted: &[u64]| {
            let rows = rows.map(|(key, statement)| Published { key, statement, is_row: true });
            let gone = deleted.iter().map(|&key| Published { key, statement: 3, is_row: false });
            mismatch(&log, &gone.chain(rows).collect()).is_none()
        };
        assert_eq!([holds(&[1]), holds(&[]), holds(&[1, 2])], [true, false, false]);
    }
}
