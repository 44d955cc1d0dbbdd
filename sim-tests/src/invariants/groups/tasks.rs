//! TableIsFoldOfLog and DeposedTaskCommitsNothing, checked on the committed logs of `_sys` topics.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sprawl_core::broker::log::{Message, Record};
use sprawl_core::ids::{Epoch, Offset, PartitionId};
use sprawl_core::tasks::{Table, TaskStatus, batch_epoch};

use crate::invariants::Findings;

/// Compares the tables of running tasks with their logs.
#[derive(Debug, Default)]
pub(crate) struct TaskChecker {
    /// The tables that were compared, each as its partition, epoch, log end and checksum.
    compared: BTreeSet<(PartitionId, Epoch, Offset, u64)>,
    /// The latest fold of each log, from which the next one goes on.
    folds: BTreeMap<PartitionId, Fold>,
}

/// The rows after the first `end` messages of a log.
#[derive(Debug, Default)]
struct Fold {
    rows: BTreeMap<Bytes, Bytes>,
    end: usize,
}

impl TaskChecker {
    /// Checks a task's table against the committed messages of its partition. `whole` returns the
    /// table with its paged rows.
    pub(super) fn on_step(
        &mut self,
        task: TaskStatus<'_>,
        whole: impl FnOnce() -> Table,
        log: &[Record],
        findings: &Findings,
    ) {
        let TaskStatus { partition, epoch, table, end } = task;
        if !self.compared.insert((partition, epoch, end, table.checksum())) {
            return;
        }
        let fold = self.folds.entry(partition).or_default();
        if !log.get(..end.0 as usize).is_some_and(|log| whole().iter().eq(fold.rows_after(log))) {
            let detail = format!(
                "the task of partition {partition} in epoch {epoch} has another table than the \
                 messages below offset {end}"
            );
            findings.violated("TableIsFoldOfLog", detail);
        }
    }

    /// Returns the number of tasks that loaded a table with rows.
    pub(crate) fn reloads(&self) -> u64 {
        let mut loaded = BTreeMap::new();
        for &(partition, epoch, end, _) in &self.compared {
            loaded.entry((partition, epoch)).or_insert(end);
        }
        loaded.values().filter(|end| end.0 > 0).count() as u64
    }
}

impl Fold {
    fn rows_after(&mut self, log: &[Record]) -> &BTreeMap<Bytes, Bytes> {
        if log.len() < self.end {
            *self = Self::default();
        }
        for message in log[self.end..].iter().filter_map(|record| record.message().ok()?) {
            let Message { key: Some(key), payload, .. } = message else { continue };
            match payload {
                Some(value) => self.rows.insert(key, value),
                None => self.rows.remove(&key),
            };
        }
        self.end = log.len();
        &self.rows
    }
}

/// Checks that a committed entry of a task's log was written by the task of the entry's epoch.
pub(super) fn check_writer(partition: PartitionId, entry: &Record, findings: &Findings) {
    let message = entry.message().ok().flatten();
    let epoch = entry.header().epoch;
    if let Some(writer) = message.as_ref().and_then(batch_epoch).filter(|writer| *writer != epoch) {
        let detail =
            format!("partition {partition}: the task of epoch {writer} committed in epoch {epoch}");
        findings.violated("DeposedTaskCommitsNothing", detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, P, new_message, sealed, violations_of};

    #[test]
    fn table_holds_exactly_the_messages_below_its_end() {
        let row = |offset: u64| {
            let mut message = new_message("id", None, &offset.to_string());
            message.key = Some("key".into());
            sealed(1, offset + 1, offset, message)
        };
        let log = [row(0), row(1)];
        let mut table = Table::default();
        table.apply(&log[0].message().ok().flatten().expect("the entry is a message"));
        let found = [1, 2, 3].map(|end| {
            let task =
                TaskStatus { partition: P, epoch: Epoch(1), table: &table, end: Offset(end) };
            violations_of(|findings| {
                TaskChecker::default().on_step(task, || table.clone(), &log, findings)
            })
        });
        assert_eq!(found[0], HOLDS);
        assert_eq!(found[1..], [["TableIsFoldOfLog"]; 2]);
    }
}
