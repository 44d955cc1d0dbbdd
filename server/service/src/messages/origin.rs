//! The search for the messages that followed the original of a redriven message.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::log::{Message, Record};
use sprawl_core::broker::origin_headers::{Origin, redriven_from};
use sprawl_core::broker::request::{FetchFrom, Request};
use sprawl_core::cluster::topic::Routing;
use sprawl_core::ids::{NUMBER_MAX, Offset, TopicName};
use sprawl_core::key_order::KeyOrder;
use sprawl_core::time::WallTime;

use crate::{MESSAGES_MAX, Page, Service, ServiceError, response};

/// The time for which a search waits for the commit of a message or of its transaction.
const COMMIT_WAIT: Duration = Duration::from_secs(2);
/// The time for which producers may use an old partition count: Kafka's `metadata.max.age.ms`.
const GROWTH_SETTLES_MS: u64 = 300_000;

/// Whether a message is the newest of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recency {
    /// No later message has its key.
    Newest,
    /// A later message has its key.
    Outdated,
    /// The topic no longer has all later messages, or the key may have changed partitions.
    Unknown,
}

/// One pass over a topic that finds out which of several messages are outdated. The caller takes
/// each page, and reports the keys in it.
#[derive(Debug)]
pub struct RecencySearch {
    topic: TopicName,
    /// The end of each partition when the search began.
    ends: BTreeMap<u32, Offset>,
    /// The unread offsets of each partition.
    unread: BTreeMap<u32, (Offset, Offset)>,
    /// The messages in question, with the offsets from which each partition follows them.
    messages: Vec<(Recency, BTreeMap<u32, Offset>)>,
    by_key: BTreeMap<Bytes, Vec<usize>>,
    /// The position of the last redriven copy of each origin, among the keys in question.
    copies: BTreeMap<Origin, Origin>,
}

impl RecencySearch {
    /// Prepares a search that reads each partition up to its end or its `limit`.
    pub async fn start(
        service: &Service,
        topic: &TopicName,
        messages: Vec<(Bytes, Origin)>,
        limit: impl Fn(u32) -> Offset,
    ) -> Result<Self, ServiceError> {
        service.sync_catalog().await?;
        let mut order = KeyOrder::default();
        let mut ends = BTreeMap::new();
        for number in 0..service.partition_count(topic) {
            let end =
                peek(service, topic, number, FetchFrom::offset(Offset(NUMBER_MAX))).await?.end;
            order.on_fetched(&service.view(), topic, number, end);
            ends.insert(number, end);
        }
        service.sync_key_order(topic, &mut order).await?;
        let settled = settled_offsets(service, topic).await?;
        let topic = topic.clone();
        let (unread, by_key, copies) = Default::default();
        let mut search = Self { topic, ends, unread, messages: Vec::new(), by_key, copies };
        for (key, (partition, offset)) in messages {
            search.by_key.entry(key).or_default().push(search.messages.len());
            if search.ends.get(&partition).is_none_or(|end| offset >= *end) {
                search.messages.push((Recency::Unknown, BTreeMap::new()));
                continue;
            }
            let later = order.after(partition, offset);
            for (&number, &from) in &later {
                let end = search.first_end(number).min(limit(number));
                let (next, _) = search.unread.entry(number).or_insert((from, end));
                *next = from.min(*next);
            }
            let is_settled = settled.get(&partition).is_none_or(|from| offset >= *from);
            let recency = if is_settled { Recency::Newest } else { Recency::Unknown };
            search.messages.push((recency, later));
        }
        Ok(search)
    }

    /// Reads the next page, unless the search is complete.
    pub async fn next_page(&mut self, service: &Service) -> Result<Option<Page>, ServiceError> {
        let is_open = self.messages.iter().any(|(recency, _)| *recency != Recency::Outdated);
        let unread = self.unread.iter_mut().find(|(_, (next, end))| is_open && next < end);
        let Some((&partition, (next, end))) = unread else { return Ok(None) };
        let topic = self.topic.clone();
        let from = FetchFrom::offset(*next);
        let wait = COMMIT_WAIT;
        let request = Request::Fetch { topic, partition, from, count_max: MESSAGES_MAX, wait };
        let mut page = response::fetched(service.messages().read_from_leader(request, wait).await)?;
        for (recency, later) in &mut self.messages {
            let has_gap = later.get(&partition).is_some_and(|from| page.start > (*from).max(*next));
            if has_gap && *recency == Recency::Newest {
                *recency = Recency::Unknown;
            }
        }
        if page.next <= *next {
            let topic = &self.topic;
            let detail = format!("{topic}/{partition} cannot be read beyond offset {next} yet");
            return Err(ServiceError::Unavailable(detail));
        }
        page.records.retain(|record| record.header().offset < *end);
        *next = page.next.min(*end);
        Ok(Some(page))
    }

    /// Notes a message of a page, with its key and position.
    pub fn observe(&mut self, key: &[u8], message: &Message, position: Origin) {
        let (partition, offset) = redriven_from(message, &self.topic).unwrap_or(position);
        let is_new = (partition, offset) == position && offset >= self.first_end(partition);
        if (partition, offset) != position && self.by_key.contains_key(key) {
            self.copies.insert((partition, offset), position);
        }
        for index in self.by_key.get(key).into_iter().flatten() {
            let (recency, later) = &mut self.messages[*index];
            if is_new || later.get(&partition).is_some_and(|from| offset >= *from) {
                *recency = Recency::Outdated;
            }
        }
    }

    /// Returns the results in the order of the messages.
    pub fn finish(self) -> impl Iterator<Item = Recency> {
        self.messages.into_iter().map(|(recency, _)| recency)
    }

    /// Searches by message key, and in partition `number` at least up to `end`. Returns the offset
    /// that it has reached there.
    pub(super) async fn advance(
        &mut self,
        service: &Service,
        number: u32,
        end: Offset,
    ) -> Result<Offset, ServiceError> {
        let first = self.first_end(number);
        let (_, known) = self.unread.entry(number).or_insert((first, first));
        *known = end.max(*known);
        while let Some(page) = self.next_page(service).await? {
            for record in &page.records {
                if let Some(message) = record.message()?
                    && let Some(key) = &message.key
                {
                    self.observe(key, &message, (page.partition, record.header().offset));
                }
            }
        }
        Ok(self.unread[&number].1)
    }

    /// Returns the result so far for the message with this index in a compacted topic.
    ///
    /// Compaction may remove a later message without a trace, but never before the earlier ones of
    /// its key (rule K2). So a message is the newest only if it is still there after the search.
    pub(super) async fn verify(
        &self,
        service: &Service,
        index: usize,
        message: &Message,
    ) -> Result<Recency, ServiceError> {
        let recency = self.messages[index].0;
        if recency != Recency::Newest {
            return Ok(recency);
        }
        let topic = &self.topic;
        let Some(origin) = redriven_from(message, topic) else { return Ok(recency) };
        let (number, offset) = self.copies.get(&origin).copied().unwrap_or(origin);
        let page = peek(service, topic, number, FetchFrom::offset(offset)).await?;
        let record = page.records.first().filter(|record| record.header().offset == offset);
        let stored = record.map(Record::message).transpose()?.flatten();
        // The offset may belong to another message if the topic was created again.
        let is_there = stored.is_some_and(|it| {
            // A sink's dead letter of a published tombstone has a null payload.
            let are_tombstones = it.is_tombstone() && message.is_tombstone();
            it.key == message.key && (it.payload == message.payload || are_tombstones)
        });
        let has_grown = service.partition_count(topic) as usize != self.ends.len();
        Ok(if is_there && !has_grown { Recency::Newest } else { Recency::Unknown })
    }

    fn first_end(&self, number: u32) -> Offset {
        self.ends.get(&number).copied().unwrap_or_default()
    }
}

/// For a topic with modulo routing that has grown, returns the offset in each partition from which
/// no key has moved. Kafka producers move keys at their own time, so no barrier marks it. The
/// growth precedes every message of the last partition.
async fn settled_offsets(
    service: &Service,
    topic: &TopicName,
) -> Result<BTreeMap<u32, Offset>, ServiceError> {
    let last = service.partition_count(topic).saturating_sub(1);
    let view = service.view();
    let mut offsets = BTreeMap::new();
    if view.settings.routing(topic) != Routing::Modulo || !view.has_added_partitions(topic) {
        return Ok(offsets);
    }
    let oldest = peek(service, topic, last, FetchFrom::offset(Offset(0))).await?;
    let grown =
        oldest.records.first().map_or(service.cluster_time(), |record| record.header().time);
    for number in 0..=last {
        let from = FetchFrom::Time(WallTime(grown.0 + GROWTH_SETTLES_MS));
        let page = peek(service, topic, number, from).await?;
        offsets.insert(number, page.records.first().map_or(page.end, |it| it.header().offset));
    }
    Ok(offsets)
}

/// Reads at most one message, without waiting.
pub(crate) async fn peek(
    service: &Service,
    topic: &TopicName,
    partition: u32,
    from: FetchFrom,
) -> Result<Page, ServiceError> {
    let topic = topic.clone();
    let wait = Duration::ZERO;
    let request = Request::Fetch { topic, partition, from, count_max: 1, wait };
    response::fetched(service.messages().read_from_leader(request, wait).await)
}
