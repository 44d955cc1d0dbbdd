//! The state that a Kafka cluster must have after the requests so far.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use kafka_protocol::ResponseError::{
    self, FencedLeaderEpoch, NotLeaderOrFollower, UnknownLeaderEpoch, UnknownTopicId,
    UnknownTopicOrPartition,
};
use kafka_protocol::messages::TopicName;
use kafka_protocol::records::Compression;
use uuid::Uuid;

use super::configs::Configs;
use crate::worlds::cluster::kafka::connection::topic_name;
use crate::worlds::cluster::protocols::records::Record;

/// The name of a topic, and the number of a partition.
pub(super) type Place = (&'static str, i32);

/// A partition as a request names it. It need not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Address {
    pub(super) topic: &'static str,
    /// The id that the request has in place of the name, or nil.
    pub(super) id: Uuid,
    pub(super) index: i32,
}

#[derive(Default)]
pub(super) struct Model {
    pub(super) topics: BTreeMap<&'static str, Topic>,
    /// The id of the latest deleted topic of each name.
    pub(super) former_ids: BTreeMap<&'static str, Uuid>,
    /// The ids and epochs of the idempotent producers.
    pub(super) producers: Vec<(i64, i16)>,
    pub(super) transactional: BTreeMap<&'static str, TransactionalProducer>,
    pub(super) groups: BTreeMap<&'static str, Group>,
    /// The number of offsets that have been sent, which orders them.
    pub(super) commits: u64,
}

pub(super) struct Topic {
    /// Nil until a response has named it.
    pub(super) id: Uuid,
    pub(super) replication: i16,
    pub(super) configs: Configs,
    pub(super) partitions: Vec<Log>,
}

/// A partition. Transaction markers take no offset, so each offset has a record.
#[derive(Default)]
pub(super) struct Log {
    pub(super) leader: i32,
    pub(super) replicas: BTreeSet<i32>,
    pub(super) epoch: i32,
    pub(super) start: i64,
    /// The records from offset 0 on, including the deleted ones.
    pub(super) records: Vec<Stored>,
    pub(super) producers: BTreeMap<i64, ProducerState>,
}

pub(super) struct Stored {
    pub(super) record: Record,
    pub(super) is_append_time: bool,
    /// The first offset of the batch in which the record was sent.
    pub(super) batch: i64,
    /// The topic's compression type at the time of the append, or else the producer's.
    pub(super) compression: Compression,
    pub(super) fate: Fate,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Committed,
    Aborted,
    /// In the open transaction of this producer.
    Open(i64),
}

/// A producer's state in a partition.
#[derive(Default)]
pub(super) struct ProducerState {
    pub(super) epoch: i16,
    /// The first sequence number and the offsets of each batch of that epoch.
    pub(super) batches: Vec<(i32, Range<i64>)>,
}

/// The producer that has a transactional id.
#[derive(Clone)]
pub(super) struct TransactionalProducer {
    pub(super) id: i64,
    pub(super) epoch: i16,
    pub(super) timeout_ms: i32,
    /// Whether it uses the versions of KIP-890, in which each transaction has its own epoch.
    pub(super) is_kafka_4: bool,
    pub(super) open: Option<Transaction>,
    /// Whether its latest transaction was committed, if one has ended with or since InitProducerId.
    pub(super) outcome: Option<bool>,
}

#[derive(Clone, Default)]
pub(super) struct Transaction {
    /// The partitions, each with the id of its topic.
    pub(super) partitions: BTreeSet<(Place, Uuid)>,
    /// The groups, each with the offsets that wait for the commit.
    pub(super) groups: BTreeMap<&'static str, BTreeMap<Place, Commit>>,
}

#[derive(Default)]
pub(super) struct Group {
    pub(super) offsets: BTreeMap<Place, Commit>,
    pub(super) member: Option<Member>,
}

/// The only member of a group, once it has its assignment.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) id: String,
    pub(super) instance: Option<&'static str>,
    pub(super) generation: i32,
    pub(super) protocol_type: &'static str,
    pub(super) protocol: &'static str,
    pub(super) metadata: Bytes,
    pub(super) assignment: Bytes,
}

#[derive(Clone, Debug)]
pub(super) struct Commit {
    /// The value of [`Model::commits`] when it was sent.
    pub(super) number: u64,
    pub(super) offset: i64,
    pub(super) leader_epoch: i32,
    pub(super) metadata: Option<String>,
}

impl Address {
    pub(super) fn named((topic, index): Place) -> Self {
        Self { topic, id: Uuid::nil(), index }
    }

    pub(super) fn place(self) -> Place {
        (self.topic, self.index)
    }

    /// The name in a request or response, which is empty if that has the id.
    pub(super) fn name(self) -> TopicName {
        topic_name(if self.id.is_nil() { self.topic } else { "" })
    }
}

impl Model {
    pub(super) fn log(&self, address: Address) -> Result<&Log, ResponseError> {
        let topic = self.topics.get(address.topic);
        if !address.id.is_nil() && topic.is_none_or(|topic| topic.id != address.id) {
            return Err(UnknownTopicId);
        }
        let found = topic.and_then(|it| it.partitions.get(usize::try_from(address.index).ok()?));
        found.ok_or(UnknownTopicOrPartition)
    }

    pub(super) fn log_mut(&mut self, (topic, index): Place) -> &mut Log {
        &mut self.topics.get_mut(topic).expect("the topic exists").partitions[index as usize]
    }

    /// Returns all partitions.
    pub(super) fn logs(&self) -> impl Iterator<Item = (Place, &Log)> {
        self.topics.iter().flat_map(|(name, topic)| {
            (0..).zip(&topic.partitions).map(|(index, log)| ((*name, index), log))
        })
    }

    /// Returns the reasons why a broker cannot serve a partition to a client with this leader
    /// epoch, which is -1 if it has none.
    pub(super) fn refusals(&self, address: Address, broker: i32, epoch: i32) -> Vec<ResponseError> {
        let log = match self.log(address) {
            Ok(log) => log,
            Err(error) => return vec![error],
        };
        let reasons = [
            (log.leader != broker, NotLeaderOrFollower),
            ((0..log.epoch).contains(&epoch), FencedLeaderEpoch),
            (epoch > log.epoch, UnknownLeaderEpoch),
        ];
        applicable(reasons)
    }

    pub(super) fn add_topic(&mut self, name: &'static str, topic: Topic) {
        assert!(self.topics.insert(name, topic).is_none(), "{name} is new");
    }

    /// Deletes a topic, with the offsets that groups have in it.
    pub(super) fn delete_topic(&mut self, name: &'static str) {
        let topic = self.topics.remove(name).expect("the topic exists");
        self.former_ids.insert(name, topic.id);
        let open = self.transactional.values_mut().filter_map(|one| one.open.as_mut());
        let pending = open.flat_map(|transaction| transaction.groups.values_mut());
        for offsets in self.groups.values_mut().map(|group| &mut group.offsets).chain(pending) {
            offsets.retain(|(topic, _), _| *topic != name);
        }
    }

    /// Ends the open transaction of a transactional id, if it has one.
    pub(super) fn end_transaction(&mut self, id: &str, commits: bool) {
        let Some(producer) = self.transactional.get_mut(id) else { return };
        producer.outcome = Some(commits);
        let Some(transaction) = producer.open.take() else { return };
        let logs = self.topics.values_mut().flat_map(|topic| &mut topic.partitions);
        for stored in logs.flat_map(|log| &mut log.records) {
            if stored.fate == Fate::Open(producer.id) {
                stored.fate = if commits { Fate::Committed } else { Fate::Aborted };
            }
        }
        for (group, pending) in transaction.groups.into_iter().filter(|_| commits) {
            let offsets = &mut self.groups.entry(group).or_default().offsets;
            for (place, commit) in pending {
                // The offset that was sent last counts, and not the one that is committed last.
                if offsets.get(&place).is_none_or(|other| other.number < commit.number) {
                    offsets.insert(place, commit);
                }
            }
        }
    }

    /// Returns the partitions in which the commit of a transaction would change a group's offset.
    pub(super) fn unstable(&self, group: &str) -> BTreeSet<Place> {
        let current = |place: &Place| self.groups.get(group)?.offsets.get(place);
        let pending = self.pending(group).flatten();
        let newer = pending.filter(|(place, commit)| {
            current(place).is_none_or(|other: &Commit| other.number < commit.number)
        });
        newer.map(|(place, _)| *place).collect()
    }

    /// Returns the offsets of a group that wait in open transactions.
    pub(super) fn pending(&self, group: &str) -> impl Iterator<Item = &BTreeMap<Place, Commit>> {
        self.transactional.values().filter_map(move |one| one.open.as_ref()?.groups.get(group))
    }
}

impl Topic {
    pub(super) fn new(partitions: i32, replication: i16, configs: Configs) -> Self {
        let partitions = (0..partitions).map(|_| Log::default()).collect();
        Self { id: Uuid::nil(), replication, configs, partitions }
    }
}

impl Log {
    pub(super) fn end(&self) -> i64 {
        self.records.len() as i64
    }

    /// The last stable offset. Deleted records do not hold it back.
    pub(super) fn stable(&self) -> i64 {
        let open = self.visible(false).find(|(_, one)| matches!(one.fate, Fate::Open(_)));
        open.map_or(self.end(), |(offset, _)| offset)
    }

    /// The offset at which a reader stops.
    pub(super) fn readable_end(&self, is_committed: bool) -> i64 {
        if is_committed { self.stable() } else { self.end() }
    }

    /// Returns the records that a reader gets, with their offsets.
    pub(super) fn visible(&self, is_committed: bool) -> impl Iterator<Item = (i64, &Stored)> {
        let offsets = self.start..self.readable_end(is_committed);
        let all = offsets.map(|offset| (offset, &self.records[offset as usize]));
        all.filter(move |(_, stored)| !is_committed || stored.fate == Fate::Committed)
    }
}

impl ProducerState {
    /// The sequence number of the next batch. The numbers wrap around to 0.
    pub(super) fn next(&self) -> i32 {
        self.batches.last().map_or(0, |(first, offsets)| {
            first.wrapping_add((offsets.end - offsets.start) as i32) & i32::MAX
        })
    }
}

/// Returns the errors whose conditions hold.
pub(super) fn applicable(
    reasons: impl IntoIterator<Item = (bool, ResponseError)>,
) -> Vec<ResponseError> {
    reasons.into_iter().filter_map(|(applies, error)| applies.then_some(error)).collect()
}
