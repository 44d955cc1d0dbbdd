//! The partitions that a live query follows, merged by the time at which messages were stored.
//! Each key keeps its order across moves of its range (rule V10).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use sprawl_core::broker::log::Record;
use sprawl_core::ids::{Offset, TopicName};
use sprawl_core::key_order::KeyOrder;
use sprawl_core::small_limits::Limit;
use sprawl_core::tasks::INPUTS_MAX;
use sprawl_core::time::WallTime;
use sprawl_server_service::messages::fetch::MESSAGES_MAX;
use sprawl_server_service::{Caller, Page, ServiceError};
use tokio::time::{Instant, timeout};

use super::evaluator::QueryInput;
use super::history::PartitionCursor;
use crate::Jobs;

/// The time for which a fetch waits for a message.
const FETCH_WAIT: Duration = Duration::from_secs(1);
/// The time without messages after which a partition no longer holds back the watermark.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time by which a message's timestamp may precede its arrival in an idle partition.
const ARRIVAL_DELAY_MAX: Duration = Duration::from_secs(2);
/// The bytes that a fetch aims at, judging by the sizes of the partition's previous messages.
const PAGE_BYTES: Limit<usize> = Limit::new(256 << 10, "live-query-page-bytes", &[200, 2_000]);
/// The number of messages of a partition's first fetch.
const FIRST_PAGE_MESSAGES: usize = 16;
/// The pause before the writer of a topic is asked for its progress again.
pub(super) const SURVEY_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct LiveInputs {
    /// A joined table that has a writer, and the time up to which it is complete, if any. The later
    /// messages of other topics wait (rule F4b).
    pub(super) table: Option<(TopicName, Option<WallTime>)>,
    jobs: Jobs,
    caller: Caller,
    topics: BTreeMap<TopicName, KeyOrder>,
    inputs: Vec<Input>,
    /// At most one fetch for each input, with the input's index.
    fetches: FuturesUnordered<BoxFuture<'static, (usize, Result<Page, ServiceError>)>>,
}

struct Input {
    cursor: PartitionCursor,
    records: VecDeque<Record>,
    /// The offset from which `records` wait at a barrier.
    limit: Offset,
    count_max: usize,
    /// The start of the fetch in progress. A slow client delays its completion.
    fetched_at: Option<WallTime>,
    /// Whether the partition is known to have messages after `records`.
    is_behind: bool,
    last_message: Instant,
    /// The start of the latest fetch, if it found the partition idle.
    idle_at: Option<WallTime>,
}

/// The state of the inputs that the watermark depends on.
pub(super) struct InputActivity {
    /// For each partition, its topic, its number and whether it is idle.
    pub(super) partitions: Vec<(TopicName, u32, bool)>,
    /// The time before which no message is expected, if all partitions are idle.
    pub(super) quiet_until: WallTime,
}

impl LiveInputs {
    /// Follows all partitions of the topics, from these cursors on.
    pub(super) fn new(jobs: &Jobs, caller: &Caller, cursors: Vec<PartitionCursor>) -> Self {
        let topics = cursors.iter().map(|one| (one.topic.clone(), KeyOrder::default())).collect();
        let inputs = cursors.into_iter().map(Input::new).collect();
        let jobs = jobs.clone();
        let caller = caller.clone();
        Self { table: None, jobs, caller, topics, inputs, fetches: FuturesUnordered::new() }
    }

    /// Adds the partitions by which the topics have grown. Returns the partition count of each.
    pub(super) fn follow_growth(&mut self) -> Result<Vec<(TopicName, u32)>, ServiceError> {
        let view = self.jobs.service.view();
        let mut counts = Vec::new();
        for topic in self.topics.keys() {
            let known = self.inputs.iter().filter(|input| input.cursor.topic == *topic);
            let mut partition = known.count() as u32;
            while let Some(id) = view.partition_number(topic, partition).map(|found| found.id) {
                let topic = topic.clone();
                self.inputs.push(Input::new(PartitionCursor {
                    topic,
                    partition,
                    id,
                    next: Offset(0),
                    end: Offset(0),
                }));
                partition += 1;
            }
            counts.push((topic.clone(), partition));
        }
        check_partition_count(self.inputs.len()).map(|()| counts)
    }

    /// Returns the next messages. Returns none if a fetch has ended without making any available.
    pub(super) async fn next_batch(&mut self) -> Result<VecDeque<QueryInput>, ServiceError> {
        self.start_fetches();
        self.update_limits().await?;
        let wait = if self.awaits_table() { SURVEY_INTERVAL } else { 2 * FETCH_WAIT };
        if self.oldest().is_none()
            && let Ok(Some((index, page))) = timeout(wait, self.fetches.next()).await
        {
            self.inputs[index].accept(page?);
        }
        while let Some(Some((index, page))) = self.fetches.next().now_or_never() {
            self.inputs[index].accept(page?);
        }
        self.update_limits().await?;
        let mut batch = VecDeque::new();
        while batch.len() < MESSAGES_MAX
            && let Some(Input { cursor, records, .. }) = self.oldest()
            && let Some(record) = records.pop_front()
        {
            batch.push_back(QueryInput::Message(cursor.topic.clone(), cursor.partition, record));
        }
        Ok(batch)
    }

    pub(super) fn activity(&self) -> InputActivity {
        let describe = |Input { cursor, idle_at, .. }: &Input| {
            (cursor.topic.clone(), cursor.partition, idle_at.is_some())
        };
        let earliest = self.inputs.iter().filter_map(|input| input.idle_at).min();
        let delay = ARRIVAL_DELAY_MAX.as_millis() as u64;
        InputActivity {
            partitions: self.inputs.iter().map(describe).collect(),
            quiet_until: WallTime(earliest.map_or(0, |time| time.0.saturating_sub(delay))),
        }
    }

    /// Whether a fetched message waits for the joined table.
    pub(super) fn awaits_table(&self) -> bool {
        self.inputs.iter().any(|input| input.awaits(self.table.as_ref()))
    }

    /// The time at which the newest buffered message was stored.
    pub(super) fn newest_fetched(&self) -> WallTime {
        let records = self.inputs.iter().flat_map(|input| &input.records);
        records.map(|record| record.header().time).max().unwrap_or_default()
    }

    /// Whether all messages below the end of a cursor were passed on.
    pub(super) fn has_read(&self, of: &PartitionCursor) -> bool {
        self.inputs.iter().any(|input| input.cursor.id == of.id && input.position() >= of.end)
    }

    async fn update_limits(&mut self) -> Result<(), ServiceError> {
        let view = self.jobs.service.view();
        for (topic, order) in &mut self.topics {
            let mut positions = BTreeMap::new();
            for input in &self.inputs {
                let cursor = &input.cursor;
                if cursor.topic == *topic {
                    order.on_fetched(&view, topic, cursor.partition, cursor.end);
                    positions.insert(cursor.partition, input.position());
                }
            }
            self.jobs.read_barriers(topic, order).await?;
            let done_below = |number: u32| positions.get(&number).copied().unwrap_or_default();
            for input in self.inputs.iter_mut().filter(|input| input.cursor.topic == *topic) {
                input.limit = order.limit(input.cursor.partition, done_below);
            }
        }
        Ok(())
    }

    /// Returns the input with the oldest buffered message, unless an older one may be on its way.
    fn oldest(&mut self) -> Option<&mut Input> {
        if self.inputs.iter().any(|input| input.is_behind && input.records.is_empty()) {
            return None;
        }
        let buffered = self.inputs.iter_mut().filter(|input| {
            input.records.front().is_some_and(|record| record.header().offset < input.limit)
                && !input.awaits(self.table.as_ref())
        });
        buffered.min_by_key(|input| input.records[0].header().time)
    }

    fn start_fetches(&mut self) {
        for (index, input) in self.inputs.iter_mut().enumerate() {
            if !input.records.is_empty() || input.fetched_at.is_some() {
                continue;
            }
            input.fetched_at = Some(self.jobs.service.cluster_time());
            let jobs = self.jobs.clone();
            let caller = self.caller.clone();
            let cursor = input.cursor.clone();
            let count_max = input.count_max;
            self.fetches.push(Box::pin(async move {
                (index, jobs.read_page(&caller, &cursor, count_max, FETCH_WAIT, None).await)
            }));
        }
    }
}

impl Input {
    fn new(cursor: PartitionCursor) -> Self {
        Self {
            is_behind: cursor.next < cursor.end,
            cursor,
            records: VecDeque::new(),
            limit: KeyOrder::UNLIMITED,
            count_max: FIRST_PAGE_MESSAGES,
            fetched_at: None,
            last_message: Instant::now(),
            idle_at: None,
        }
    }

    fn position(&self) -> Offset {
        self.records.front().map_or(self.cursor.next, |record| record.header().offset)
    }

    fn awaits(&self, table: Option<&(TopicName, Option<WallTime>)>) -> bool {
        let stored = self.records.front().map(|record| record.header().time);
        table.is_some_and(|(topic, until)| self.cursor.topic != *topic && stored > *until)
    }

    fn accept(&mut self, page: Page) {
        let bytes: usize = page.records.iter().map(Record::len).sum();
        let page_bytes = PAGE_BYTES.applied_to(bytes);
        if let Some(count) = (page_bytes * page.records.len()).checked_div(bytes) {
            self.count_max = count.clamp(1, MESSAGES_MAX);
            self.last_message = Instant::now();
        }
        // The messages after an open transaction cannot be read yet.
        self.is_behind = page.next < page.end && !page.records.is_empty();
        let is_idle = page.next >= page.end && self.last_message.elapsed() >= IDLE_TIMEOUT;
        let fetched_at = self.fetched_at.take();
        self.idle_at = if is_idle { fetched_at } else { None };
        self.cursor.end = page.end;
        self.cursor.next = page.next;
        self.records = page.records.into();
    }
}

/// Checks the number of partitions that a live query follows.
pub(super) fn check_partition_count(count: usize) -> Result<(), ServiceError> {
    if count <= INPUTS_MAX {
        return Ok(());
    }
    Err(ServiceError::Invalid(format!(
        "a live query can follow {INPUTS_MAX} partitions, but its topics have {count}"
    )))
}
