//! The entries that the leaders of each partition have appended, and their fate.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::log::{Body, ControlRecord, Message, Record, Replica};
use sprawl_core::broker::replication::message::EntryId;
use sprawl_core::cluster::metadata::Partition;
use sprawl_core::cluster::topic::Durability;
use sprawl_core::ids::{EntryIndex, Epoch, MessageId, Offset, PartitionId, Sequence, TopicName};

use crate::time::elapsed;

/// The number of entries from which a log forgets its oldest committed ones.
const ENTRIES_MAX: usize = 2_048;

/// The logs of all partitions that have had a leader.
#[derive(Debug, Default)]
pub(super) struct Logs {
    pub(super) by_id: BTreeMap<PartitionId, Log>,
    /// The number and id of each partition of a topic, and of the deleted topics of that name.
    by_topic: BTreeMap<TopicName, Vec<(u32, PartitionId)>>,
}

#[derive(Debug, Default)]
pub(super) struct Log {
    /// The entries of all leaders, including those that were never committed.
    pub(super) entries: BTreeMap<EntryId, Entry>,
    /// The newest entry whose commit was found true.
    pub(super) committed: EntryId,
    /// The offset after the last committed message.
    pub(super) committed_end: Offset,
    /// The newest entry that was acknowledged because the whole ISR had received it.
    pub(super) acknowledged_on_receipt: EntryId,
    /// The first entry of each epoch in the log of each epoch's leader.
    pub(super) epoch_starts: BTreeMap<Epoch, Vec<(Epoch, EntryIndex)>>,
    /// Whether the recovery of any replica has stopped at corruption.
    pub(super) was_damaged: bool,
    /// The last entry that an uploaded checkpoint covers.
    pub(super) uploaded_checkpoint: EntryIndex,
    /// The time at which the newest forgotten entry was appended.
    pub(super) forgotten_until: Option<Duration>,
    /// The durability level in a leader's latest view.
    durability: Durability,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) record: Record,
    pub(super) appended_at: Duration,
    /// The weakest level that the topic has had between the append and the commit.
    pub(super) durability: Durability,
    pub(super) is_committed: bool,
    /// The messages, which are decoded only if a claim names one.
    messages: OnceCell<Vec<Content>>,
}

/// The parts of a message by which a checker recognizes it.
#[derive(Debug)]
pub(super) struct Content {
    id: Option<MessageId>,
    sequence: Option<Sequence>,
    pub(super) key: Option<Bytes>,
    pub(super) payload: Bytes,
}

impl Logs {
    /// Returns the log of a partition that a node leads, at the durability level of its view.
    pub(super) fn led(&mut self, partition: &Partition) -> &mut Log {
        let log = self.by_id.entry(partition.id).or_default();
        let names = self.by_topic.get(&partition.topic);
        if names.is_none_or(|names| !names.contains(&(partition.number, partition.id))) {
            let names = self.by_topic.entry(partition.topic.clone()).or_default();
            names.push((partition.number, partition.id));
        }
        log.set_durability(partition.config.durability);
        log
    }

    /// Returns the partitions that have had a topic's name and this number, newest first.
    pub(super) fn named(&self, topic: &TopicName, number: u32) -> Vec<PartitionId> {
        let all = self.by_topic.get(topic).into_iter().flatten().rev();
        all.filter(|(other, _)| *other == number).map(|(_, id)| *id).collect()
    }
}

impl Log {
    /// Adds an entry that its leader has passed to its disk. That leader may be deposed already.
    pub(super) fn append(&mut self, record: &Record) {
        // A repair passes old entries again.
        self.entries.entry(id_of(record)).or_insert_with(|| Entry {
            record: record.clone(),
            appended_at: elapsed(),
            durability: self.durability,
            is_committed: false,
            messages: OnceCell::new(),
        });
    }

    /// Marks an entry as committed, with those before it in the log of `replica`.
    pub(super) fn commit(&mut self, last: EntryId, replica: &Replica) {
        // A leader's log may have lost the epochs of entries that it has just trimmed.
        let is_in_log = |id: &EntryId| replica.epoch_at(id.index).is_none_or(|it| it == id.epoch);
        let entries = self.entries.range_mut(self.committed..=last);
        for (_, entry) in entries.filter(|(id, _)| id.index <= last.index && is_in_log(id)) {
            entry.is_committed = true;
        }
        self.committed = last;
        if let Some(entry) = self.entries.get(&last) {
            self.committed_end = self.committed_end.max(entry.record.end());
        }
        while self.entries.len() > ENTRIES_MAX
            && let Some(oldest) = self.entries.first_entry().filter(|it| *it.key() < last)
        {
            self.forgotten_until = Some(oldest.remove().appended_at);
        }
    }

    /// The offset of the next message that the leader of `epoch` appends.
    pub(super) fn end_in(&self, epoch: Epoch) -> Offset {
        let all = EntryId { epoch, index: EntryIndex(0) }..=EntryId {
            epoch,
            index: EntryIndex(u64::MAX),
        };
        self.entries.range(all).next_back().map_or(Offset(0), |(_, entry)| entry.record.end())
    }

    fn set_durability(&mut self, durability: Durability) {
        if std::mem::replace(&mut self.durability, durability) == durability {
            return;
        }
        for entry in self.entries.values_mut().filter(|entry| !entry.is_committed) {
            if strength(durability) < strength(entry.durability) {
                entry.durability = durability;
            }
        }
    }
}

impl Entry {
    /// Whether the entry has the message at this offset.
    pub(super) fn covers(&self, offset: Offset) -> bool {
        (self.record.header().offset..self.record.end()).contains(&offset)
    }

    pub(super) fn messages(&self, partition: PartitionId) -> &[Content] {
        self.messages.get_or_init(|| {
            let records = self.record.expand(partition).unwrap_or_default();
            let messages = records.iter().filter_map(|record| record.message().ok()?);
            messages.map(|message| Content::of_message(&message)).collect()
        })
    }

    /// The message at an offset that the entry covers.
    pub(super) fn message(&self, partition: PartitionId, offset: Offset) -> Option<&Content> {
        self.messages(partition).get((offset.0 - self.record.header().offset.0) as usize)
    }
}

impl Content {
    pub(super) fn of_message(message: &Message) -> Self {
        Self {
            id: message.id.clone(),
            sequence: message.sequence.clone(),
            key: message.key.clone(),
            payload: message.payload.clone().unwrap_or_default(),
        }
    }

    /// Whether a response for this message may name `stored`. The original of a duplicate needs
    /// only the same id or sequence number.
    pub(super) fn is_stored_as(&self, stored: &Self, is_duplicate: bool) -> bool {
        let has_same_number = self.sequence.is_some() && self.sequence == stored.sequence;
        let is_same = self.id.is_none() || self.id == stored.id || has_same_number;
        is_same && (is_duplicate || self.payload == stored.payload)
    }

    pub(super) fn name(&self) -> String {
        self.id.as_ref().map_or_else(|| "a message".to_owned(), MessageId::to_string)
    }
}

pub(super) fn id_of(record: &Record) -> EntryId {
    EntryId { epoch: record.header().epoch, index: record.header().index }
}

pub(super) fn control_record(record: &Record) -> Option<ControlRecord> {
    if record.header().is_message {
        return None;
    }
    let Ok(Body::Note(control)) = record.body() else { return None };
    Some(control)
}

/// Orders the durability levels by how much an acknowledgement promises.
pub(super) fn strength(durability: Durability) -> u8 {
    match durability {
        Durability::Leader => 0,
        Durability::Replicated => 1,
        Durability::Fsync => 2,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{new_message, sealed};

    #[test]
    fn only_a_duplicate_may_name_a_message_with_another_payload() {
        let content = |id, number, payload| Content::of_message(&new_message(id, number, payload));
        let stored = content("a", Some(7), "x");
        assert!(content("a", None, "x").is_stored_as(&stored, false));
        assert!(!content("a", None, "y").is_stored_as(&stored, false));
        assert!(content("a", None, "y").is_stored_as(&stored, true));
        assert!(content("b", Some(7), "x").is_stored_as(&stored, true));
        assert!(!content("b", Some(8), "x").is_stored_as(&stored, true));
        assert!(!content("b", None, "x").is_stored_as(&stored, false));
    }

    #[test]
    fn deposed_leader_appends_behind_the_commit_of_its_successor() {
        let committed = EntryId { epoch: Epoch(2), index: EntryIndex(2) };
        let mut log = Log { committed, ..Log::default() };
        log.append(&sealed(1, 2, 0, new_message("a", None, "x")));
        assert!(log.entries.values().any(|entry| entry.covers(Offset(0))));
    }

    #[test]
    fn change_of_the_durability_level_only_weakens_waiting_entries() {
        let mut log = Log::default();
        let levels = [Durability::Fsync, Durability::Leader, Durability::Replicated];
        for (index, level) in (1..).zip(levels) {
            log.set_durability(level);
            log.append(&sealed(1, index, index - 1, new_message("a", None, "x")));
        }
        let levels = Vec::from_iter(log.entries.values().map(|entry| entry.durability));
        assert_eq!(levels, [Durability::Leader, Durability::Leader, Durability::Replicated]);
        assert_eq!((log.end_in(Epoch(1)), log.end_in(Epoch(2))), (Offset(3), Offset(0)));
    }
}
