//! Committed readers, and offset fetches.

use std::collections::BTreeMap;

use futures_util::future::join;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{FetchRequest, GroupId, OffsetFetchRequest};
use sprawl_io::memory::Pressure;

use super::batches::decode_batches;
use super::client::{BACKOFF_MS, Client, Target};
use super::connection::{text, topic_name};
use super::{GROUP, INPUT, transactional_id};
use crate::invariants::kafka::{EVEN_IDS, FetchedRecord, RESULTS, TopicPartition};
use crate::time::elapsed;

/// The isolation level `read_committed`.
const READ_COMMITTED: i8 = 1;
/// Percentage of fetches that start at an earlier offset, and that follow a compaction request.
const REWIND_PERCENT: u64 = 15;
const COMPACTION_PERCENT: u64 = 3;

/// The result of a fetch.
pub(super) struct FetchedPage {
    pub(super) records: Vec<FetchedRecord>,
    /// The offset of the next fetch.
    pub(super) next: i64,
    /// The first retained offset, the last stable offset and the high watermark.
    pub(super) start: i64,
    pub(super) stable: i64,
    pub(super) end: i64,
}

impl Client {
    /// Follows all partitions, and sometimes reads them again.
    pub(super) async fn read_committed(mut self) {
        let mut positions: BTreeMap<TopicPartition, i64> = BTreeMap::new();
        while self.next_round().await {
            let partition = self.rng.pick(&self.shared.partitions());
            let mut from = positions.get(&partition).copied().unwrap_or(0);
            if self.rng.percent(REWIND_PERCENT) {
                from = self.rng.range(0, from as u64) as i64;
            }
            if self.rng.percent(COMPACTION_PERCENT) {
                self.request_compaction();
            }
            if let Some(page) = self.fetch(partition, from).await {
                positions.insert(partition, page.next);
            }
        }
    }

    /// While a node's memory is exhausted, sends the same fetch as `rival`. The node starts both,
    /// but the first response uses up its rate of reads, so it must withhold the other one.
    pub(super) async fn read_in_pairs(mut self, mut rival: Self) {
        while self.pause(BACKOFF_MS).await {
            if self.is_memory_exhausted() {
                let partition = self.rng.pick(&self.shared.partitions());
                join(self.fetch(partition, 0), rival.fetch(partition, 0)).await;
            }
        }
    }

    fn is_memory_exhausted(&self) -> bool {
        let machines = self.shared.endpoints.all();
        machines.iter().any(|machine| machine.memory.pressure() == Pressure::Exhausted)
    }

    /// Fetches the offsets of all groups.
    pub(super) async fn watch_offsets(mut self) {
        while self.next_round().await {
            match self.rng.range(0, self.shared.plan.transactional_ids).checked_sub(1) {
                Some(producer) => self.check_stable_offset(producer).await,
                None => self.check_group_offset().await,
            };
        }
    }

    /// Checks the offset of a transactional producer's group. Returns whether it was fetched.
    pub(super) async fn check_stable_offset(&mut self, producer: u64) -> bool {
        let group = transactional_id(producer);
        let sent = elapsed();
        let Some(offset) = self.stable_offset(&group, INPUT).await else { return false };
        self.shared.state().records.on_stable_offset(producer, offset, sent, &self.shared.findings);
        true
    }

    /// Checks the offset of the members' group. Returns whether it was fetched.
    pub(super) async fn check_group_offset(&mut self) -> bool {
        let sent = elapsed();
        let Some(offset) = self.stable_offset(GROUP, INPUT).await else { return false };
        self.shared.state().generations.on_fetched(offset, sent, &self.shared.findings);
        true
    }

    /// Fetches committed records, and checks them.
    pub(super) async fn fetch(
        &mut self,
        partition: TopicPartition,
        from: i64,
    ) -> Option<FetchedPage> {
        let position = FetchPartition::default()
            .with_partition(partition.1)
            .with_fetch_offset(from)
            .with_partition_max_bytes(self.rng.pick(&[500, 1 << 20, 1 << 20]));
        let topic = FetchTopic::default()
            .with_topic(topic_name(partition.0))
            .with_partitions(vec![position]);
        // A fetch that waits for more holds its records, while the memory for them may be taken.
        let min_bytes = if self.is_memory_exhausted() { 1 << 20 } else { 1 };
        let request = FetchRequest::default()
            .with_max_wait_ms(100)
            .with_min_bytes(min_bytes)
            .with_isolation_level(READ_COMMITTED)
            .with_topics(vec![topic]);
        let response = self.call(&Target::Leader(partition), &request).await?;
        let data = response.responses.first()?.partitions.first()?;
        let is_out_of_range = data.error_code == ResponseError::OffsetOutOfRange.code();
        if data.error_code != 0 && !is_out_of_range {
            return None;
        }
        // Like `auto.offset.reset=earliest`. The read-back notices any record that this skips.
        let from = if is_out_of_range { from.max(data.log_start_offset) } else { from };
        let (records, next) = decode_batches(data.records.clone().unwrap_or_default(), from);
        // These two hold copies of other records, which the read-back compares with the originals.
        if ![RESULTS, EVEN_IDS].contains(&partition.0) {
            let history = &mut self.shared.state().records;
            history.on_read(partition, &records, &self.shared.findings);
            history.on_page(partition, data.log_start_offset, from..next, &records);
        }
        self.shared.count("records read", records.len());
        Some(FetchedPage {
            records,
            next,
            start: data.log_start_offset,
            stable: data.last_stable_offset,
            end: data.high_watermark,
        })
    }

    /// Returns a group's stable offset, or -1.
    pub(super) async fn stable_offset(&mut self, group: &str, of: TopicPartition) -> Option<i64> {
        let topic = OffsetFetchRequestTopic::default()
            .with_name(topic_name(of.0))
            .with_partition_indexes(vec![of.1]);
        let request = OffsetFetchRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(Some(vec![topic]))
            .with_require_stable(true);
        let response = self.attempt(&Target::GroupCoordinator(group.to_owned()), &request).await?;
        self.shared.count("offset fetches", 1);
        Some(response.topics[0].partitions[0].committed_offset)
    }
}
