//! Reads of topics for queries. They have the caller's permissions, and use its quotas.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use sprawl_core::broker::log::Record;
use sprawl_core::broker::origin_headers::is_for_other;
use sprawl_core::broker::request::{FetchFrom, Request};
use sprawl_core::broker::tombstone_copies::may_need_copies;
use sprawl_core::error::Refused;
use sprawl_core::ids::{NUMBER_MAX, Offset, PartitionId, TopicName};
use sprawl_core::key_order::KeyOrder;
use sprawl_server_service::groups::commands::{CHANGE_WAIT, CONCURRENT_COMMANDS_MAX};
use sprawl_server_service::messages::fetch::{FetchRequest, MESSAGES_MAX};
use sprawl_server_service::{Caller, ErrorKind, Page, ServiceError, response};
use tokio::time::{Instant, sleep};

use super::evaluator::QueryInput;
use super::history_merge::MergedPages;
use crate::Jobs;

/// The pause before a failed read is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The longest pause before a quota is checked again, because it may have been raised.
const QUOTA_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The offset in a partition below which a result reflects all messages.
#[derive(Clone, Debug)]
pub struct QueryPosition {
    /// The name of the topic.
    pub topic: TopicName,
    /// The number of the partition in its topic.
    pub partition: u32,
    /// The position in that partition.
    pub offset: Offset,
}

/// The place at which a query continues to read one partition.
#[derive(Clone, Debug)]
pub(super) struct PartitionCursor {
    pub(super) topic: TopicName,
    pub(super) partition: u32,
    /// A read fails if the partition has another id, because its topic was created again.
    pub(super) id: PartitionId,
    pub(super) next: Offset,
    /// The end of the partition when the query started.
    pub(super) end: Offset,
}

/// The messages that a topic had when a query started, in an order that keeps that of each key.
pub(super) struct History {
    /// The cursors, by the number of their partition.
    pub(super) cursors: Vec<PartitionCursor>,
    order: KeyOrder,
    /// Whether the view showed a move in the topic when `order` was read.
    has_barriers: bool,
    /// The messages below the cursors that wait for older ones, if the partitions are merged.
    merged: Option<MergedPages>,
}

impl History {
    /// Returns whether a topic that has not been read yet has lost its oldest messages.
    pub(super) fn is_trimmed(&self) -> bool {
        self.cursors.iter().any(|cursor| cursor.next.0 > 0)
    }

    pub(super) fn positions(&self) -> Vec<QueryPosition> {
        let position = |cursor: &PartitionCursor| QueryPosition {
            topic: cursor.topic.clone(),
            partition: cursor.partition,
            offset: self.position(cursor),
        };
        self.cursors.iter().map(position).collect()
    }

    /// Returns the offset below which the query has had the messages of a partition.
    fn position(&self, cursor: &PartitionCursor) -> Offset {
        let pages = self.merged.as_ref();
        pages.and_then(|pages| pages.first_offset(cursor.partition as usize)).unwrap_or(cursor.next)
    }

    /// Returns the offset from which the messages of a partition wait at a barrier.
    fn limit(&self, cursor: &PartitionCursor) -> Offset {
        let done_below = |number: u32| {
            let donor = self.cursors.get(number as usize);
            let unread = donor.filter(|one| self.position(one) < one.end);
            unread.map_or(KeyOrder::UNLIMITED, |donor| self.position(donor))
        };
        self.order.limit(cursor.partition, done_below)
    }

    /// Returns the first partition to fetch from, and the end of the messages to fetch. Merged
    /// partitions are fetched beyond their barriers, to learn the times of those messages.
    fn next_range(&self) -> Option<(usize, Offset)> {
        let is_due = |one: &&PartitionCursor| one.next < one.end && self.position(one) == one.next;
        self.cursors.iter().filter(is_due).find_map(|cursor| {
            let limit = if self.merged.is_some() { cursor.end } else { self.limit(cursor) };
            let end = cursor.end.min(limit);
            (cursor.next < end).then_some((cursor.partition as usize, end))
        })
    }

    /// Takes the oldest fetched messages of merged partitions.
    fn take_oldest(&mut self) -> Vec<(u32, Record)> {
        let limits: Vec<Offset> = self.cursors.iter().map(|cursor| self.limit(cursor)).collect();
        self.merged.as_mut().map(|pages| pages.take_oldest(&limits)).unwrap_or_default()
    }
}

impl Jobs {
    /// Starts to read a topic up to its current end.
    pub(super) async fn open_history(&self, topic: &TopicName) -> Result<History, ServiceError> {
        let cursors = self.open_cursors(topic).await?;
        let is_merged = may_need_copies(&self.service.view(), topic);
        let merged = is_merged.then(|| MergedPages::new(cursors.len()));
        let order = KeyOrder::default();
        let mut history = History { cursors, order, has_barriers: false, merged };
        self.order_history(topic, &mut history).await?;
        Ok(history)
    }

    async fn order_history(
        &self,
        topic: &TopicName,
        history: &mut History,
    ) -> Result<(), ServiceError> {
        let view = self.service.view();
        for cursor in &history.cursors {
            history.order.on_fetched(&view, topic, cursor.partition, cursor.end);
        }
        self.read_barriers(topic, &mut history.order).await?;
        history.has_barriers = KeyOrder::applies(&view, topic);
        Ok(())
    }

    /// Brings a topic's key order up to date, also during a failover.
    pub(super) async fn read_barriers(
        &self,
        topic: &TopicName,
        order: &mut KeyOrder,
    ) -> Result<(), ServiceError> {
        let deadline = Instant::now() + CHANGE_WAIT;
        loop {
            match self.service.sync_key_order(topic, order).await {
                Err(_) if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
                outcome => return outcome,
            }
        }
    }

    /// Returns a cursor at the start of each partition of a topic. A read beyond the end needs
    /// proof of leadership (rule R9), so no end is stale.
    pub(super) async fn open_cursors(
        &self,
        topic: &TopicName,
    ) -> Result<Vec<PartitionCursor>, ServiceError> {
        let cursors = stream::iter(0..self.service.partition_count(topic));
        let cursors = cursors.map(|partition| self.open_cursor(topic, partition));
        let commands_max = CONCURRENT_COMMANDS_MAX.get();
        cursors.buffered(commands_max).try_collect().await
    }

    /// Reads the next messages of a history. Returns `None` at its end. An open transaction ends
    /// its partition.
    pub(super) async fn read_history(
        &self,
        caller: &Caller,
        history: &mut History,
        deadline: Instant,
    ) -> Result<Option<VecDeque<QueryInput>>, ServiceError> {
        let Some(topic) = history.cursors.first().map(|cursor| cursor.topic.clone()) else {
            return Ok(None);
        };
        let input = |(partition, record)| QueryInput::Message(topic.clone(), partition, record);
        while let Some((index, end)) = history.next_range() {
            let records = self.read_range(caller, history, index, end, deadline).await?;
            let Some(pages) = &mut history.merged else {
                let records = records.into_iter().map(|record| (index as u32, record));
                return Ok(Some(records.map(input).collect()));
            };
            pages.fill(index, records);
        }
        let oldest = history.take_oldest();
        Ok((!oldest.is_empty()).then(|| oldest.into_iter().map(input).collect()))
    }

    /// Reads the next page of the partition with this index, up to `end`.
    async fn read_range(
        &self,
        caller: &Caller,
        history: &mut History,
        index: usize,
        end: Offset,
        deadline: Instant,
    ) -> Result<Vec<Record>, ServiceError> {
        let cursor = &mut history.cursors[index];
        let page_size = history.merged.as_ref().map_or(MESSAGES_MAX, |it| it.count_max(index));
        let count_max = (end.0 - cursor.next.0).min(page_size as u64) as usize;
        let page =
            self.read_page(caller, cursor, count_max, Duration::ZERO, Some(deadline)).await?;
        if page.next <= cursor.next {
            cursor.end = cursor.next;
            return Ok(Vec::new());
        }
        if !history.has_barriers && KeyOrder::applies(&self.service.view(), &cursor.topic) {
            // The view was too old to show a move, so the page may span a barrier.
            let topic = cursor.topic.clone();
            self.order_history(&topic, history).await?;
            return Ok(Vec::new());
        }
        cursor.next = page.next.min(end);
        Ok(page.records.into_iter().filter(|one| one.header().offset < end).collect())
    }

    /// Reads the messages at a cursor. Waits for the caller's quota, but not beyond `deadline`.
    pub(super) async fn read_page(
        &self,
        caller: &Caller,
        cursor: &PartitionCursor,
        count_max: usize,
        wait: Duration,
        deadline: Option<Instant>,
    ) -> Result<Page, ServiceError> {
        let PartitionCursor { topic, partition, id, next, .. } = cursor;
        let fetch = || {
            let topic = topic.clone();
            let partition = *partition;
            let from = FetchFrom::offset(*next);
            let from = KeyOrder::guard(&self.service.view(), &topic, from);
            let partition_id = Some(id.0);
            self.service.messages().fetch(
                caller,
                FetchRequest { topic, partition, from, partition_id, count_max, wait },
            )
        };
        let mut page = self.retry_read(topic, deadline, fetch).await?;
        page.records.retain(|record| !is_for_other(record, None));
        Ok(page)
    }

    /// Repeats a read during a failover, and while a quota is used up.
    pub(super) async fn retry_read<T, F: Future<Output = Result<T, ServiceError>>>(
        &self,
        topic: &TopicName,
        deadline: Option<Instant>,
        mut read: impl FnMut() -> F,
    ) -> Result<T, ServiceError> {
        let mut first_failure = None;
        loop {
            let error = match read().await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            let quota_wait = error.rate_limit_wait();
            let pause = quota_wait.unwrap_or_default().max(RETRY_INTERVAL);
            let may_retry = quota_wait.is_some()
                || self.is_transient_read_error(topic, &error)
                    && first_failure.get_or_insert_with(Instant::now).elapsed() < CHANGE_WAIT;
            if !may_retry || deadline.is_some_and(|deadline| Instant::now() + pause >= deadline) {
                return Err(error);
            }
            sleep(pause.min(QUOTA_PAUSE_MAX)).await;
        }
    }

    async fn open_cursor(
        &self,
        topic: &TopicName,
        partition: u32,
    ) -> Result<PartitionCursor, ServiceError> {
        let read = || async move {
            let topic = topic.clone();
            let from = FetchFrom::offset(Offset(NUMBER_MAX));
            let wait = Duration::ZERO;
            let request = Request::Fetch { topic, partition, from, count_max: 1, wait };
            response::fetched(self.service.request(request, wait).await)
        };
        let Page { partition_id: id, start, end, .. } = self.retry_read(topic, None, read).await?;
        Ok(PartitionCursor { topic: topic.clone(), partition, id, next: start, end })
    }

    fn is_transient_read_error(&self, topic: &TopicName, error: &ServiceError) -> bool {
        use ErrorKind::{OutcomeUnknown, OverQuota, Overloaded, Unavailable};
        // A leader that does not find the topic may have an older view than this node.
        let is_missing =
            matches!(error, ServiceError::Refused(Refused::NoTopic(_) | Refused::NoPartition(..)));
        matches!(error.kind(), OutcomeUnknown | OverQuota | Overloaded | Unavailable)
            || is_missing && self.service.view().topics.contains_key(topic)
    }
}
