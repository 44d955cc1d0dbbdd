//! The committed messages of each partition, rebuilt from the entries that replicas write.

use std::collections::BTreeMap;

use sprawl_core::broker::log::Record;
use sprawl_core::ids::{EntryIndex, Epoch, Offset, PartitionId};

use crate::invariants::Findings;

/// Holds every message that was ever committed, including those that compaction has removed since.
#[derive(Debug, Default)]
pub(crate) struct CommittedLogs(BTreeMap<PartitionId, PartitionLog>);

#[derive(Debug, Default)]
struct PartitionLog {
    commit: EntryIndex,
    /// The entries above the commit index that some replica has written.
    written: BTreeMap<(EntryIndex, Epoch), Record>,
    /// The committed messages, by offset.
    messages: Vec<Record>,
}

impl CommittedLogs {
    pub(super) fn on_write(&mut self, partition: PartitionId, records: &[Record]) {
        let log = self.0.entry(partition).or_default();
        for record in records.iter().filter(|record| record.header().index > log.commit) {
            log.written.insert((record.header().index, record.header().epoch), record.clone());
        }
    }

    /// Advances to a replica's commit index, and returns the newly committed entries, expanded.
    pub(super) fn advance(
        &mut self,
        partition: PartitionId,
        commit: EntryIndex,
        epoch_at: impl Fn(EntryIndex) -> Option<Epoch>,
        findings: &Findings,
    ) -> Vec<Record> {
        let log = self.0.entry(partition).or_default();
        let mut committed = Vec::new();
        while log.commit < commit {
            let index = log.commit.next();
            log.commit = index;
            let Some(record) = epoch_at(index).and_then(|at| log.written.remove(&(index, at)))
            else {
                let detail = format!("partition {partition}: no disk has committed entry {index}");
                findings.violated("InSyncHoldsCommitted", detail);
                continue;
            };
            let offset = record.header().offset;
            let expected = log.messages.len() as u64;
            let messages = record.expand(partition).expect("a replica writes only valid packs");
            if record.header().is_message {
                if offset.0 != expected {
                    let detail =
                        format!("partition {partition}: offset {offset} after {expected} messages");
                    findings.violated("OffsetsDense", detail);
                }
                log.messages.extend_from_slice(&messages);
            }
            committed.extend(messages);
        }
        committed
    }

    /// Returns the committed messages of a partition, by offset.
    pub(crate) fn messages(&self, partition: PartitionId) -> &[Record] {
        self.0.get(&partition).map_or(&[], |log| &log.messages)
    }

    /// Returns the offset of a partition's next message.
    pub(crate) fn end(&self, partition: PartitionId) -> Offset {
        Offset(self.messages(partition).len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, P, new_message, sealed, violations_of};

    #[test]
    fn committed_entry_is_the_one_of_the_replicas_epoch() {
        let [lost, kept] = [1, 2].map(|epoch| sealed(epoch, 1, 0, new_message("a", None, "x")));
        let mut logs = CommittedLogs::default();
        logs.on_write(P, &[kept.clone(), lost]);
        let mut commit = |index| {
            violations_of(|found| logs.advance(P, EntryIndex(index), |_| Some(Epoch(2)), found))
        };
        assert_eq!(commit(1), HOLDS);
        assert_eq!(commit(2), ["InSyncHoldsCommitted"]);
        assert_eq!(logs.messages(P), [kept]);
    }
}
