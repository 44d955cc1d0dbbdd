//! The search for the messages that followed the original of a redriven message.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::log::ExtendedMessage;
use sprawl_core::broker::origin_headers::{Origin, redriven_from};
use sprawl_core::broker::request::{FetchFrom, Request};
use sprawl_core::ids::{NUMBER_MAX, Offset, TopicName};
use sprawl_core::key_order::KeyOrder;

use crate::{MESSAGES_MAX, Page, Service, ServiceError, response};

/// The time for which a search waits for the commit of a message or of its transaction.
const COMMIT_WAIT: Duration = Duration::from_secs(2);

/// Whether a message is the newest of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recency {
    /// No later message has its key.
    Newest,
    /// A later message has its key.
    Outdated,
    /// The topic no longer has all later messages.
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
        let (mut order, mut ends) = (KeyOrder::default(), BTreeMap::new());
        for number in 0..service.partition_count(topic) {
            let end = fetch(service, topic, number, Offset(NUMBER_MAX), Duration::ZERO).await?.end;
            order.on_fetched(&service.view(), topic, number, end);
            ends.insert(number, end);
        }
        service.sync_key_order(topic, &mut order).await?;
        let (unread, by_key) = (BTreeMap::new(), BTreeMap::new());
        let mut search = Self { topic: topic.clone(), ends, unread, messages: Vec::new(), by_key };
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
            search.messages.push((Recency::Newest, later));
        }
        Ok(search)
    }

    /// Reads the next page, unless the search is complete.
    pub async fn next_page(&mut self, service: &Service) -> Result<Option<Page>, ServiceError> {
        let is_open = self.messages.iter().any(|(recency, _)| *recency != Recency::Outdated);
        let unread = self.unread.iter_mut().find(|(_, (next, end))| is_open && next < end);
        let Some((&number, (next, end))) = unread else { return Ok(None) };
        let mut page = fetch(service, &self.topic, number, *next, COMMIT_WAIT).await?;
        for (recency, later) in &mut self.messages {
            let has_gap = later.get(&number).is_some_and(|from| page.start > (*from).max(*next));
            if has_gap && *recency == Recency::Newest {
                *recency = Recency::Unknown;
            }
        }
        if page.next <= *next {
            let topic = &self.topic;
            let detail = format!("{topic}/{number} cannot be read beyond offset {next} yet");
            return Err(ServiceError::Unavailable(detail));
        }
        page.records.retain(|record| record.header().offset < *end);
        *next = page.next.min(*end);
        Ok(Some(page))
    }

    /// Notes a message of a page, with its key and position.
    pub fn observe(&mut self, key: &[u8], message: &ExtendedMessage, position: Origin) {
        let (partition, offset) = redriven_from(message, &self.topic).unwrap_or(position);
        let is_new = (partition, offset) == position && offset >= self.first_end(partition);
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
    /// that it has reached there, or `None` if the message with this index is outdated.
    pub(super) async fn advance(
        &mut self,
        service: &Service,
        index: usize,
        (number, end): (u32, Offset),
    ) -> Result<Option<Offset>, ServiceError> {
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
        Ok((self.messages[index].0 != Recency::Outdated).then_some(self.unread[&number].1))
    }

    fn first_end(&self, number: u32) -> Offset {
        self.ends.get(&number).copied().unwrap_or_default()
    }
}

/// Whether compaction has removed the message at a position.
pub(super) async fn is_superseded(
    service: &Service,
    topic: &TopicName,
    position: Option<Origin>,
) -> Result<bool, ServiceError> {
    let position = position.filter(|(number, _)| *number < service.partition_count(topic));
    let Some((number, offset)) = position else { return Ok(false) };
    let page = fetch(service, topic, number, offset, Duration::ZERO).await?;
    let next = page.records.first().map_or(page.next, |record| record.header().offset);
    Ok(page.start <= offset && offset < next)
}

async fn fetch(
    service: &Service,
    topic: &TopicName,
    partition: u32,
    from: Offset,
    wait: Duration,
) -> Result<Page, ServiceError> {
    let (topic, from) = (topic.clone(), FetchFrom::Offset(from));
    let request = Request::Fetch { topic, partition, from, count_max: MESSAGES_MAX, wait };
    response::fetched(service.read_from_leader(request, wait).await)
}
