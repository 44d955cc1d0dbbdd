//! The bounds of a partition: ListOffsets, OffsetForLeaderEpoch and DeleteRecords.

use std::cmp::Reverse;

use anyhow::{Context as _, Result, ensure};
use kafka_protocol::ResponseError::{NotLeaderOrFollower, OffsetOutOfRange};
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{
    BrokerId, DeleteRecordsRequest, ListOffsetsRequest, OffsetForLeaderEpochRequest,
};
use tokio::time::{Instant, sleep};

use super::brokers::{BACKOFF, READY_LIMIT};
use super::model::{Address, Log, Place};
use super::{Answer, Client, by_topic, check_code, match_up};
use crate::worlds::cluster::protocols::{check_equal, pick_from};

/// The timestamps that stand for a question.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
/// Each of them, with the first version of ListOffsets that has it.
const QUESTIONS: [(i64, i16); 5] =
    [(LATEST, 0), (EARLIEST, 0), (MAX_TIMESTAMP, 7), (EARLIEST_LOCAL, 8), (LATEST_TIERED, 9)];
/// The first versions of ListOffsets with isolation levels, and with leader epochs.
const ISOLATION_VERSION: i16 = 2;
const EPOCHS_VERSION: i16 = 4;
/// The replica id of a consumer.
const CONSUMER: BrokerId = BrokerId(-1);
/// The offset with which DeleteRecords deletes all records.
const HIGH_WATERMARK: i64 = -1;

impl Client {
    pub(super) async fn list_offsets(&mut self) -> Result<()> {
        let broker = self.draw_leader();
        let version = self.version::<ListOffsetsRequest>();
        let is_committed = version >= ISOLATION_VERSION && self.rng.percent(50);
        let addresses = self.draw_addresses(Some(broker), false, true);
        let mut asked = Vec::new();
        for &address in &addresses {
            let epoch = if version >= EPOCHS_VERSION { self.draw_epoch(address) } else { -1 };
            asked.push((address, self.draw_timestamp(address, version), epoch));
        }
        let request = list_request(&asked).with_isolation_level(is_committed.into());
        let response = self.call(broker, &request, version).await?;
        let answers = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|one| Answer::named(&topic.name, one.partition_index, one))
        });
        for ((address, time, epoch), answer) in
            asked.into_iter().zip(match_up(&addresses, answers)?)
        {
            let errors = self.model.refusals(address, broker, epoch);
            let expected = match check_code(address, answer.error_code, &errors)? {
                true => find_offset(self.model.log(address)?, time, is_committed),
                false => (-1, -1),
            };
            self.stage.count_if(expected.1 >= 0, "Kafka offsets found by time");
            check_equal("the offset and timestamp", (answer.offset, answer.timestamp), expected)
                .with_context(|| format!("{address:?} at {time}, committed: {is_committed}"))?;
        }
        Ok(())
    }

    fn draw_timestamp(&mut self, address: Address, version: i16) -> i64 {
        let records = self.model.log(address).into_iter().flat_map(|log| &log.records);
        match pick_from(&mut self.rng, records).filter(|_| self.rng.percent(50)) {
            Some(stored) => (stored.record.timestamp + self.rng.pick(&[-1, 0, 0, 1])).max(0),
            None if self.rng.percent(40) => LATEST,
            None if self.rng.percent(15) => self.rng.pick(&[0, i64::MAX]),
            None => {
                let known = QUESTIONS.into_iter().filter(|(_, first)| version >= *first);
                pick_from(&mut self.rng, known).map_or(LATEST, |(question, _)| question)
            }
        }
    }

    /// Waits until the leader of every partition serves it, with all of its records.
    pub(super) async fn await_leaders(&mut self) -> Result<()> {
        for place in Vec::from_iter(self.model.logs().map(|(place, _)| place)) {
            self.await_end(place).await?;
        }
        Ok(())
    }

    /// Waits until the leader of a partition reports the end that the model has.
    pub(super) async fn await_end(&mut self, place: Place) -> Result<()> {
        let address = Address::named(place);
        let log = self.model.log(address)?;
        let broker = log.leader;
        let end = log.end();
        let deadline = Instant::now() + READY_LIMIT;
        loop {
            let version = self.version::<ListOffsetsRequest>();
            let response =
                self.call(broker, &list_request(&[(address, LATEST, -1)]), version).await?;
            let answer = response.topics.first().and_then(|topic| topic.partitions.first());
            let answer = answer.with_context(|| format!("{place:?} has no answer"))?;
            let found = (answer.error_code, answer.offset);
            if found == (0, end) {
                return Ok(());
            }
            let may_come = found.0 == NotLeaderOrFollower.code() || found.0 == 0 && found.1 < end;
            ensure!(
                may_come && Instant::now() < deadline,
                "{place:?} has the error and end {found:?}, but the model's end is {end}"
            );
            sleep(BACKOFF).await;
        }
    }

    pub(super) async fn offset_for_leader_epoch(&mut self) -> Result<()> {
        let broker = self.draw_leader();
        let version = self.version::<OffsetForLeaderEpochRequest>();
        let addresses = self.draw_addresses(Some(broker), false, true);
        let mut asked = Vec::new();
        for &address in &addresses {
            let current = self.model.log(address).map_or(0, |log| log.epoch);
            let partition = OffsetForLeaderPartition::default()
                .with_partition(address.index)
                .with_current_leader_epoch(self.draw_epoch(address))
                .with_leader_epoch(self.rng.pick(&[-1, current, current]));
            asked.push((address, partition));
        }
        let topics = by_topic(asked.clone(), |address, partitions| {
            OffsetForLeaderTopic::default().with_topic(address.name()).with_partitions(partitions)
        });
        let request = OffsetForLeaderEpochRequest::default().with_topics(topics);
        let response = self.call(broker, &request, version).await?;
        let answers = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|one| Answer::named(&topic.topic, one.partition, one))
        });
        for ((address, asked), answer) in asked.into_iter().zip(match_up(&addresses, answers)?) {
            let errors = self.model.refusals(address, broker, asked.current_leader_epoch);
            let expected = match check_code(address, answer.error_code, &errors)? {
                true if asked.leader_epoch >= 0 => {
                    (asked.leader_epoch, self.model.log(address)?.end())
                }
                _ => (-1, -1),
            };
            check_equal(
                "the epoch and its end",
                (answer.leader_epoch, answer.end_offset),
                expected,
            )?;
        }
        Ok(())
    }

    pub(super) async fn delete_records(&mut self) -> Result<()> {
        let broker = self.draw_leader();
        let version = self.version::<DeleteRecordsRequest>();
        let addresses = self.draw_addresses(Some(broker), false, true);
        let mut asked = Vec::new();
        for &address in &addresses {
            let [start, end] = self.model.log(address).map_or([0; 2], |log| [log.start, log.end()]);
            let offset = match self.rng.percent(25) {
                true => self.rng.pick(&[HIGH_WATERMARK, -2, 0, end, end + 1]),
                false => end.min(start + self.rng.range(0, 6) as i64),
            };
            let partition = DeleteRecordsPartition::default().with_partition_index(address.index);
            asked.push((address, partition.with_offset(offset)));
        }
        let topics = by_topic(asked.clone(), |address, partitions| {
            DeleteRecordsTopic::default().with_name(address.name()).with_partitions(partitions)
        });
        let request = DeleteRecordsRequest::default().with_topics(topics).with_timeout_ms(5_000);
        let response = self.call(broker, &request, version).await?;
        let answers = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|one| Answer::named(&topic.name, one.partition_index, one))
        });
        for ((address, asked), answer) in asked.into_iter().zip(match_up(&addresses, answers)?) {
            let mut errors = self.model.refusals(address, broker, -1);
            let end = self.model.log(address).map_or(0, Log::end);
            let offset = if asked.offset == HIGH_WATERMARK { end } else { asked.offset };
            errors.extend((!(0..=end).contains(&offset)).then_some(OffsetOutOfRange));
            let mut start = -1;
            if check_code(address, answer.error_code, &errors)? {
                let log = self.model.log_mut(address.place());
                self.stage.count_if(offset > log.start, "Kafka records deleted");
                log.start = log.start.max(offset);
                start = log.start;
            }
            check_equal("the start", answer.low_watermark, start)
                .with_context(|| format!("{address:?} before offset {}", asked.offset))?;
        }
        Ok(())
    }
}

/// Returns the offset and the timestamp with which ListOffsets answers.
fn find_offset(log: &Log, time: i64, is_committed: bool) -> (i64, i64) {
    let mut all = log.visible(is_committed).map(|(offset, one)| (offset, one.record.timestamp));
    let found = match time {
        LATEST => Some((log.readable_end(is_committed), -1)),
        EARLIEST | EARLIEST_LOCAL => Some((log.start, -1)),
        LATEST_TIERED => None,
        MAX_TIMESTAMP => all.min_by_key(|(_, timestamp)| Reverse(*timestamp)),
        _ => all.find(|(_, timestamp)| *timestamp >= time),
    };
    found.unwrap_or((-1, -1))
}

/// Builds a request from partitions, each with a timestamp and a leader epoch.
fn list_request(asked: &[(Address, i64, i32)]) -> ListOffsetsRequest {
    let partitions = asked.iter().map(|&(address, timestamp, epoch)| {
        let partition = ListOffsetsPartition::default().with_partition_index(address.index);
        (address, partition.with_timestamp(timestamp).with_current_leader_epoch(epoch))
    });
    let topics = by_topic(partitions, |address, partitions| {
        ListOffsetsTopic::default().with_name(address.name()).with_partitions(partitions)
    });
    ListOffsetsRequest::default().with_replica_id(CONSUMER).with_topics(topics)
}
