//! The first position of a redriven message, and the search for the messages that followed it.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::log::ExtendedMessage;
use sprawl_core::broker::request::{FetchFrom, Request};
use sprawl_core::ids::{NUMBER_MAX, Offset, TopicName};
use sprawl_core::key_order::KeyOrder;

use crate::{MESSAGES_MAX, Page, Service, ServiceError, response};

/// The header with `TOPIC/PARTITION/OFFSET` of the message that was first dead-lettered.
pub(super) const REDRIVEN_FROM: &str = "Sprawl-Redriven-From";
/// The header with the connector that could not write the message.
pub const REDRIVEN_CONNECTOR: &str = "Sprawl-Redriven-Connector";

/// The partition and offset at which a message was first stored.
pub type Origin = (u32, Offset);

/// Returns the origin of a message of `topic`, if it was redriven.
#[must_use]
pub fn redriven_from(message: &ExtendedMessage, topic: &TopicName) -> Option<Origin> {
    let rest = header(message, REDRIVEN_FROM)?.strip_prefix(topic.as_str())?.strip_prefix('/')?;
    let (partition, offset) = rest.split_once('/')?;
    let offset = offset.parse::<u64>().ok().filter(|offset| *offset < NUMBER_MAX)?;
    Some((partition.parse().ok()?, Offset(offset)))
}

/// Returns the first header with this name, if its value is text.
#[must_use]
pub fn header<'a>(message: &'a ExtendedMessage, name: &str) -> Option<&'a str> {
    let (_, value) = message.headers.iter().find(|(one, _)| one == name)?;
    std::str::from_utf8(value.as_deref()?).ok()
}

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
            let end = fetch(service, topic, number, Offset(NUMBER_MAX)).await?.end;
            order.on_fetched(&service.view(), topic, number, end);
            ends.insert(number, end);
        }
        service.sync_key_order(topic, &mut order).await?;
        let (unread, by_key) = (BTreeMap::new(), BTreeMap::new());
        let mut search = Self { topic: topic.clone(), unread, messages: Vec::new(), by_key };
        for (key, (partition, offset)) in messages {
            if ends.get(&partition).is_none_or(|end| offset >= *end) {
                search.messages.push((Recency::Unknown, BTreeMap::new()));
                continue;
            }
            let later = order.after(partition, offset);
            for (&number, &from) in &later {
                let end = ends.get(&number).copied().unwrap_or_default().min(limit(number));
                let (next, _) = search.unread.entry(number).or_insert((from, end));
                *next = from.min(*next);
            }
            search.by_key.entry(key).or_default().push(search.messages.len());
            search.messages.push((Recency::Newest, later));
        }
        Ok(search)
    }

    /// Reads the next page, unless the search is complete.
    pub async fn next_page(&mut self, service: &Service) -> Result<Option<Page>, ServiceError> {
        let is_open = self.messages.iter().any(|(recency, _)| *recency != Recency::Outdated);
        let unread = self.unread.iter_mut().find(|(_, (next, end))| is_open && next < end);
        let Some((&number, (next, end))) = unread else { return Ok(None) };
        let mut page = fetch(service, &self.topic, number, *next).await?;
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
        *next = page.next;
        Ok(Some(page))
    }

    /// Notes a message of a page, with its key and position.
    pub fn observe(&mut self, key: &[u8], message: &ExtendedMessage, position: Origin) {
        let (partition, offset) = redriven_from(message, &self.topic).unwrap_or(position);
        for index in self.by_key.get(key).into_iter().flatten() {
            let (recency, later) = &mut self.messages[*index];
            if later.get(&partition).is_some_and(|from| offset >= *from) {
                *recency = Recency::Outdated;
            }
        }
    }

    /// Returns the results in the order of the messages.
    pub fn finish(self) -> impl Iterator<Item = Recency> {
        self.messages.into_iter().map(|(recency, _)| recency)
    }
}

async fn fetch(
    service: &Service,
    topic: &TopicName,
    partition: u32,
    from: Offset,
) -> Result<Page, ServiceError> {
    let (topic, from, wait) = (topic.clone(), FetchFrom::Offset(from), Duration::ZERO);
    let request = Request::Fetch { topic, partition, from, count_max: MESSAGES_MAX, wait };
    response::fetched(service.read_from_leader(request, wait).await)
}
