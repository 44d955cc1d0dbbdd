//! Fetch sessions (KIP-227), with which requests and responses name only what has changed.
//!
//! A session belongs to its connection and ends with it, so no client can use or evict another's.
//!
//! A partition that returns records moves to the end of the order of reads. Otherwise the first
//! partitions could fill every response, and the later ones would starve.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{FetchRequest, FetchResponse, TopicName};
use sprawl_core::zoo::is_planted;
use uuid::Uuid;

use crate::context::text;

/// The epoch of a request that opens a session.
pub(super) const INITIAL_EPOCH: i32 = 0;
/// The epoch of a request that uses no session.
pub(super) const FINAL_EPOCH: i32 = -1;
/// The maximum number of partitions in a session: as many as one request can name.
const PARTITIONS_MAX: usize = 100_000;
/// The approximate memory that a topic takes besides its name, and that a partition takes.
const TOPIC_BYTES: usize = 1_024;
const PARTITION_BYTES: usize = 128;

/// The partitions that a consumer fetches, and what it knows about them.
#[derive(Debug)]
pub(super) struct FetchSession {
    id: i32,
    /// The epoch of the next request.
    epoch: i32,
    /// The topics by name or, in later versions, by id.
    topics: BTreeMap<(TopicName, Uuid), BTreeMap<i32, Member>>,
    last_turn: u64,
}

#[derive(Debug, Default)]
struct Member {
    offset: i64,
    bytes_max: i32,
    leader_epoch: i32,
    /// The place in the order of reads.
    turn: u64,
    /// The start, stable and end offsets in the last response, unless that was an error.
    reported: Option<[i64; 3]>,
}

impl FetchSession {
    /// Creates an empty session, whose id derives from a random number.
    pub(super) fn new(random: u64) -> Self {
        let id = ((random >> 33) as i32).max(1);
        Self { id, epoch: INITIAL_EPOCH, topics: BTreeMap::new(), last_turn: 0 }
    }

    /// Applies the changes in the session's next request.
    pub(super) fn update(&mut self, request: &FetchRequest) -> Result<(), ResponseError> {
        if self.epoch != INITIAL_EPOCH && request.session_id != self.id {
            return Err(ResponseError::FetchSessionIdNotFound);
        }
        if request.session_epoch != self.epoch {
            return Err(ResponseError::InvalidFetchSessionEpoch);
        }
        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
        for topic in &request.topics {
            // A copy, because the decoded name would keep the whole frame in memory.
            let name = TopicName(text(topic.topic.as_str()));
            let members = self.topics.entry((name, topic.topic_id)).or_default();
            for one in &topic.partitions {
                self.last_turn += 1;
                let new = Member { turn: self.last_turn, ..Member::default() };
                let member = members.entry(one.partition).or_insert(new);
                member.offset = one.fetch_offset;
                member.bytes_max = one.partition_max_bytes;
                member.leader_epoch = one.current_leader_epoch;
            }
        }
        for topic in &request.forgotten_topics_data {
            let Some(members) = self.topics.get_mut(&(topic.topic.clone(), topic.topic_id)) else {
                continue;
            };
            for index in &topic.partitions {
                members.remove(index);
            }
        }
        self.topics.retain(|_, members| !members.is_empty());
        let count: usize = self.topics.values().map(BTreeMap::len).sum();
        if count > PARTITIONS_MAX { Err(ResponseError::FetchSessionIdNotFound) } else { Ok(()) }
    }

    /// Returns all partitions, in the order in which to read them.
    pub(super) fn partitions(&self) -> Vec<FetchTopic> {
        let mut all = Vec::new();
        for (topic, members) in &self.topics {
            all.extend(members.iter().map(|(index, member)| (topic, *index, member)));
        }
        all.sort_unstable_by_key(|(.., member)| member.turn);
        let runs = all.chunk_by(|one, next| one.0 == next.0).map(|run| {
            let partitions = run.iter().map(|(_, index, member)| {
                FetchPartition::default()
                    .with_partition(*index)
                    .with_current_leader_epoch(member.leader_epoch)
                    .with_fetch_offset(member.offset)
                    .with_partition_max_bytes(member.bytes_max)
            });
            let (name, id) = run[0].0.clone();
            FetchTopic::default()
                .with_topic(name)
                .with_topic_id(id)
                .with_partitions(partitions.collect())
        });
        runs.collect()
    }

    /// Removes the partitions without news from a response, and names the session in it.
    pub(super) fn trim(&mut self, response: &mut FetchResponse) {
        response.session_id = self.id;
        for topic in &mut response.responses {
            let Some(members) = self.topics.get_mut(&(topic.topic.clone(), topic.topic_id)) else {
                continue;
            };
            topic.partitions.retain(|data| {
                let member = members.get_mut(&data.partition_index);
                member.is_none_or(|member| member.report(data, &mut self.last_turn))
            });
        }
        response.responses.retain(|topic| !topic.partitions.is_empty());
    }

    /// Returns the approximate memory that the session takes; zero if it has no partition.
    pub(super) fn footprint(&self) -> usize {
        let topics = self.topics.iter();
        topics.map(|((name, _), all)| TOPIC_BYTES + name.len() + all.len() * PARTITION_BYTES).sum()
    }
}

impl Member {
    /// Records a result, and returns whether the consumer must get it.
    fn report(&mut self, data: &PartitionData, last_turn: &mut u64) -> bool {
        let has_records = data.records.as_ref().is_some_and(|records| !records.is_empty());
        if has_records {
            *last_turn += 1;
            self.turn = *last_turn;
        }
        let is_served = data.error_code == 0 && data.preferred_read_replica.0 < 0;
        let bounds = [data.log_start_offset, data.last_stable_offset, data.high_watermark];
        let before = std::mem::replace(&mut self.reported, is_served.then_some(bounds));
        if is_planted("fetch-session-hides-bounds") {
            return has_records || !is_served || before.is_none();
        }
        has_records || !is_served || before != self.reported
    }
}
