//! BatchIsAtomic and WriterHasNoGap, checked on the committed messages of atomic appends.

use std::collections::BTreeMap;
use std::fmt;

use sprawl_core::broker::log::{Message, Record};
use sprawl_core::ids::{Offset, PartitionId};

use crate::invariants::{Findings, wording};

/// The identity of a batch. Each of its messages has it as its key, followed by its own index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BatchTag {
    pub(crate) client: u64,
    /// The writer's epoch, or 0 if the batch names no writer.
    pub(crate) epoch: u64,
    /// The sequence number of the first message.
    pub(crate) sequence: u64,
    pub(crate) count: u64,
}

impl BatchTag {
    /// Returns the key of the message at `index`. It is not valid UTF-8 for most numbers.
    pub(crate) fn key(self, index: u64) -> Vec<u8> {
        let numbers = [self.client, self.epoch, self.sequence, self.count, index];
        numbers.into_iter().flat_map(|number| (!number).to_be_bytes()).collect()
    }

    /// Whether a message of the topic of atomic appends is not the last of its batch.
    pub(crate) fn continues_after(record: &Record) -> bool {
        let message = record.message().ok().flatten();
        message.as_ref().and_then(Self::of).is_some_and(|(tag, index)| index + 1 < tag.count)
    }

    fn of(message: &Message) -> Option<(Self, u64)> {
        let (numbers, _) = message.key.as_ref()?.as_chunks::<8>();
        let numbers: Vec<u64> = numbers.iter().map(|bytes| !u64::from_be_bytes(*bytes)).collect();
        let [client, epoch, sequence, count, index] = numbers.try_into().ok()?;
        Some((Self { client, epoch, sequence, count }, index))
    }
}

impl fmt::Display for BatchTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { client, epoch, sequence, count } = self;
        write!(
            f,
            "the batch of {count} messages from client {client} (epoch {epoch}, sequence \
             {sequence})"
        )
    }
}

/// Follows the batches and writers in the committed logs.
#[derive(Debug, Default)]
pub(crate) struct BatchChecker {
    /// The unfinished batch of each partition, and the index of its next message.
    open: BTreeMap<PartitionId, (BatchTag, u64)>,
    /// The first offset of each batch.
    stored: BTreeMap<BatchTag, Offset>,
    /// The epoch and next sequence number of each writer.
    writers: BTreeMap<u64, (u64, u64)>,
}

/// Checks that `what` does not end with `last` in the middle of a batch. A crash or failover at
/// that moment would keep a part of the batch.
pub(super) fn check_boundary(what: &str, last: Option<&Record>, findings: &Findings) {
    if let Some(last) = last.filter(|last| last.is_continued()) {
        let detail = format!("{what} ends inside a batch, at entry {}", last.header().index);
        findings.violated("BatchIsAtomic", detail);
    }
}

impl BatchChecker {
    pub(super) fn on_commit(&mut self, partition: PartitionId, entry: &Record, found: &Findings) {
        let message = entry.message().ok().flatten();
        self.on_entry(
            partition,
            entry.header().offset,
            message.as_ref().and_then(BatchTag::of),
            found,
        );
    }

    /// Checks a committed entry, given as its batch and index unless it is a control record.
    fn on_entry(
        &mut self,
        partition: PartitionId,
        offset: Offset,
        entry: Option<(BatchTag, u64)>,
        findings: &Findings,
    ) {
        let expected = self.open.remove(&partition);
        if entry.filter(|(_, index)| *index > 0) != expected {
            let describe = |(tag, index): (BatchTag, u64)| format!("message {index} of {tag}");
            let found = wording::optional(entry.map(describe), "an entry of no batch");
            let due = wording::optional(expected.map(describe), "the start of a batch");
            let detail =
                format!("offset {offset} of partition {partition} holds {found} instead of {due}");
            findings.violated("BatchIsAtomic", detail);
        }
        let Some((tag, index)) = entry else { return };
        self.open.extend((index + 1 < tag.count).then_some((partition, (tag, index + 1))));
        if index > 0 {
            return;
        }
        if let Some(before) = self.stored.insert(tag, offset) {
            let detail = format!("{tag} is stored at both offsets {before} and {offset}");
            findings.violated("BatchIsAtomic", detail);
        } else if tag.epoch > 0 {
            let next = (tag.epoch, tag.sequence + tag.count);
            let (epoch, sequence) = self.writers.insert(tag.client, next).unwrap_or_default();
            if tag.epoch < epoch || tag.sequence != if tag.epoch == epoch { sequence } else { 0 } {
                let detail = format!("{tag} is stored after sequence {sequence} of epoch {epoch}");
                findings.violated("WriterHasNoGap", detail);
            }
        }
    }

    /// Returns the first offset of a batch, if it is committed.
    pub(crate) fn offset(&self, tag: BatchTag) -> Option<Offset> {
        self.stored.get(&tag).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, P, violations_of};

    /// Commits messages of batches of two, each given as its epoch, sequence and index.
    fn committed(messages: &[(u64, u64, u64)]) -> Vec<&'static str> {
        violations_of(|findings| {
            let mut checker = BatchChecker::default();
            for (offset, &(epoch, sequence, index)) in (0..).zip(messages) {
                let key = BatchTag { client: 1, epoch, sequence, count: 2 }.key(index);
                let message = Message { key: Some(key.into()), ..Default::default() };
                checker.on_entry(P, Offset(offset), BatchTag::of(&message), findings);
            }
        })
    }

    #[test]
    fn batch_is_whole_and_stored_once() {
        assert_eq!(committed(&[(0, 4, 0), (0, 4, 1), (0, 0, 0), (0, 0, 1)]), HOLDS);
        assert_eq!(committed(&[(0, 0, 0), (0, 2, 0)]), ["BatchIsAtomic"]);
        assert_eq!(committed(&[(0, 0, 1)]), ["BatchIsAtomic"]);
        assert_eq!(committed(&[(1, 0, 0), (1, 0, 1), (1, 0, 0)]), ["BatchIsAtomic"]);
    }

    #[test]
    fn writer_continues_its_sequence_or_starts_a_later_epoch() {
        let after_first =
            |epoch, sequence| committed(&[(2, 0, 0), (2, 0, 1), (epoch, sequence, 0)]);
        assert_eq!([after_first(2, 2), after_first(3, 0)], [HOLDS; 2]);
        let broken = [after_first(2, 4), after_first(3, 2), after_first(1, 0)];
        assert_eq!(broken, [["WriterHasNoGap"]; 3]);
    }
}
